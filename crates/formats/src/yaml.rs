//! YAML. The reader uses the parser's events, in which scalars are still text.

use std::collections::{HashMap, HashSet};
use std::fmt::Write as _;
use std::rc::Rc;
use std::str::Chars;

use yaml_rust2::parser::{Event, Parser, Tag};
use yaml_rust2::scanner::TScalarStyle;

use crate::folders::{Item, nest};
use crate::tree::{Member, Node};
use crate::{DEPTH_MAX, FILE_MAX, Invalid};

/// What a node adds to the size of an alias, in addition to its text.
const NODE_BYTES: usize = 16;
/// YAML limits a name without the `?` indicator to 1024 characters.
const NAME_MAX: usize = 1000;

pub(crate) fn read(text: &str) -> Result<Node, Invalid> {
    let mut reader = Reader {
        parser: Parser::new_from_str(text),
        line: 1,
        anchors: HashMap::new(),
        size: 0,
        aliased: 0,
        deepest: 0,
    };
    let mut document = None;
    loop {
        let event = reader.next()?;
        if event == Event::StreamEnd {
            return Ok(document.unwrap_or_else(|| Node::Map([].into())));
        }
        if matches!(event, Event::StreamStart | Event::DocumentStart | Event::DocumentEnd) {
            continue;
        }
        let line = reader.line;
        let node = reader.node(event, 1)?;
        let is_empty = matches!(&node, Node::Bare(text) if text.is_empty());
        if !is_empty && document.replace(node).is_some() {
            return Err(Invalid::at(line, "a second YAML document; load each from its own file"));
        }
    }
}

struct Anchor {
    node: Node,
    size: usize,
    /// The levels of maps and lists in the node.
    height: usize,
}

struct Reader<'a> {
    parser: Parser<Chars<'a>>,
    /// The line of the last event.
    line: usize,
    anchors: HashMap<usize, Anchor>,
    /// The size of all nodes so far, with aliases expanded.
    size: usize,
    /// The part of `size` that comes from aliases.
    aliased: usize,
    /// The deepest level of a map or list in the current node.
    deepest: usize,
}

impl Reader<'_> {
    fn next(&mut self) -> Result<Event, Invalid> {
        let (event, mark) = self.parser.next_token().map_err(|error| match error.info() {
            // The scanner looks ahead, so it can reach its own limit first.
            "recursion limit exceeded" => Invalid::too_deep(error.marker().line()),
            why => Invalid::at(error.marker().line(), why),
        })?;
        self.line = mark.line();
        Ok(event)
    }

    /// Reads the node that begins with `event`.
    fn node(&mut self, event: Event, depth: usize) -> Result<Node, Invalid> {
        let size_before = self.size;
        let deepest_before = std::mem::replace(&mut self.deepest, depth - 1);
        self.size += NODE_BYTES;
        let (node, anchor) = match event {
            Event::Alias(anchor) => (self.alias(anchor, depth)?, 0),
            Event::Scalar(text, style, anchor, tag) => {
                self.check_tag(tag.as_ref())?;
                self.size += text.len();
                let is_bare =
                    style == TScalarStyle::Plain && tag.is_none_or(|it| it.suffix != "str");
                (if is_bare { Node::Bare(text.into()) } else { Node::Text(text.into()) }, anchor)
            }
            Event::SequenceStart(anchor, tag) => {
                self.check_tag(tag.as_ref())?;
                (self.list(depth)?, anchor)
            }
            Event::MappingStart(anchor, tag) => {
                self.check_tag(tag.as_ref())?;
                (self.map(depth)?, anchor)
            }
            Event::Nothing
            | Event::StreamStart
            | Event::StreamEnd
            | Event::DocumentStart
            | Event::DocumentEnd
            | Event::SequenceEnd
            | Event::MappingEnd => return Err(Invalid::at(self.line, "a value is missing")),
        };
        if anchor != 0 {
            let (size, height) = (self.size - size_before, self.deepest + 1 - depth);
            self.anchors.insert(anchor, Anchor { node: node.clone(), size, height });
        }
        self.deepest = self.deepest.max(deepest_before);
        Ok(node)
    }

    /// Rejects tags that change the meaning of a value, such as `!include` or `!!binary`.
    fn check_tag(&self, tag: Option<&Tag>) -> Result<(), Invalid> {
        let Some(Tag { handle, suffix }) = tag else { return Ok(()) };
        let harmless = ["str", "int", "float", "bool", "null", "timestamp", "map", "seq"];
        let handle = handle.replace("tag:yaml.org,2002:", "!!");
        if handle == "!!" && harmless.contains(&suffix.as_str()) {
            return Ok(());
        }
        let why = "tags such as !include are not supported; quote a value that begins with !";
        Err(Invalid::at(self.line, why))
    }

    fn reach(&mut self, depth: usize) -> Result<(), Invalid> {
        self.deepest = self.deepest.max(depth);
        if depth > DEPTH_MAX { Err(Invalid::too_deep(self.line)) } else { Ok(()) }
    }

    fn alias(&mut self, anchor: usize, depth: usize) -> Result<Node, Invalid> {
        let Some(Anchor { node, size, height }) = self.anchors.get(&anchor) else {
            return Err(Invalid::at(self.line, "an alias refers to a value that contains it"));
        };
        let node = node.clone();
        self.size += size;
        self.aliased += size;
        self.reach(depth + height - 1)?;
        if self.aliased > FILE_MAX {
            let why = format!("the aliases expand to more than {} MiB", FILE_MAX >> 20);
            return Err(Invalid::at(self.line, why));
        }
        Ok(node)
    }

    fn list(&mut self, depth: usize) -> Result<Node, Invalid> {
        self.reach(depth)?;
        let mut items = Vec::new();
        loop {
            let event = self.next()?;
            if event == Event::SequenceEnd {
                return Ok(Node::List(items.into()));
            }
            items.push(self.node(event, depth + 1)?);
        }
    }

    fn map(&mut self, depth: usize) -> Result<Node, Invalid> {
        self.reach(depth)?;
        let (mut members, mut merged) = (Vec::new(), Vec::new());
        loop {
            let event = self.next()?;
            if event == Event::MappingEnd {
                break;
            }
            let line = self.line;
            let name = self.node(event, depth + 1)?;
            let event = self.next()?;
            let value = self.node(event, depth + 1)?;
            match name {
                Node::Bare(name) if &*name == "<<" => merged.extend(maps_to_merge(&value, line)?),
                Node::Bare(name) | Node::Text(name) => members.push(Member { name, line, value }),
                Node::List(_) | Node::Map(_) => {
                    let why = "a name is a list or a map; quote values such as {{ name }}";
                    return Err(Invalid::at(line, why));
                }
            }
        }
        // The map's own members take precedence, and then those of the earlier merged maps.
        let mut names: HashSet<_> = members.iter().map(|it| Rc::clone(&it.name)).collect();
        let inherited = merged.iter().flat_map(|map| map.iter());
        members.extend(inherited.filter(|it| names.insert(Rc::clone(&it.name))).cloned());
        Node::map(members)
    }
}

fn maps_to_merge(value: &Node, line: usize) -> Result<Vec<Rc<[Member]>>, Invalid> {
    let maps = if let Node::List(items) = value { items } else { std::slice::from_ref(value) };
    let members = |node: &Node| match node {
        Node::Map(members) => Ok(Rc::clone(members)),
        Node::Text(_) | Node::Bare(_) | Node::List(_) => {
            Err(Invalid::at(line, "<< needs a map or a list of maps"))
        }
    };
    maps.iter().map(members).collect()
}

pub(crate) fn write(pairs: &[(&str, &str)]) -> String {
    let mut out = String::from(if pairs.is_empty() { "{}\n" } else { "" });
    write_map(&nest(pairs), "", &mut out);
    out
}

fn write_map(items: &[(&str, Item<'_>)], indent: &str, out: &mut String) {
    for (name, item) in items {
        let name = scalar(name);
        if name.len() > NAME_MAX {
            out.extend([indent, "? ", &name, "\n", indent, ":"]);
        } else {
            out.extend([indent, &name, ":"]);
        }
        match item {
            Item::Value(value) => out.extend([" ", &scalar(value), "\n"]),
            Item::Folder(inner) => {
                out.push('\n');
                write_map(inner, &format!("{indent}  "), out);
            }
        }
    }
}

/// Quotes all text that a parser of YAML 1.1 or 1.2 might not read as this string.
fn scalar(text: &str) -> String {
    let keywords = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];
    let is_word = text.starts_with(|it: char| it.is_ascii_alphabetic())
        && text.chars().all(|it| it.is_ascii_alphanumeric() || "_-./".contains(it))
        && !keywords.iter().any(|it| it.eq_ignore_ascii_case(text));
    if is_word {
        return text.into();
    }
    let mut out = String::from('"');
    for letter in text.chars() {
        if matches!(letter, '"' | '\\' | '\n' | '\r' | '\t') {
            out.extend(letter.escape_default());
        } else if letter.is_control() || "\u{2028}\u{2029}\u{feff}\u{fffe}\u{ffff}".contains(letter)
        {
            let _ = write!(out, "\\u{:04x}", u32::from(letter));
        } else {
            out.push(letter);
        }
    }
    out + "\""
}
