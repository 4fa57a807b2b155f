//! YAML. The reader uses the parser's events, in which scalars are still text.

mod events;
mod writer;

use std::collections::{HashMap, HashSet};
use std::rc::Rc;

use crate::tree::{Member, Node};
use crate::{DEPTH_MAX, FILE_MAX, Invalid};
use events::{Event, Events, Kind};
pub(crate) use writer::{Numbers, write};

/// What a node adds to the size of an alias, in addition to its text.
const NODE_BYTES: usize = 16;

/// Returns the first line and the content of each non-empty document.
pub(crate) fn read(text: &str, typed: bool) -> Result<Vec<(usize, Node)>, Invalid> {
    let events = events::parse(text);
    let mut reader =
        Reader { events, typed, line: 1, anchors: HashMap::new(), size: 0, aliased: 0, deepest: 0 };
    let mut documents = Vec::new();
    while let Some(event) = reader.next()? {
        let line = reader.line;
        let node = reader.node(event, 1)?;
        if !matches!(&node, Node::Bare(text) if text.is_empty()) {
            documents.push((line, node));
        }
    }
    Ok(documents)
}

struct Anchor {
    node: Node,
    size: usize,
    /// The levels of maps and lists in the node.
    height: usize,
}

struct Reader<'a> {
    events: Events<'a>,
    typed: bool,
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
    /// Returns `None` at the end of a list, a map or the file.
    fn next(&mut self) -> Result<Option<Event>, Invalid> {
        let event = self.events.next().transpose()?;
        Ok(event.inspect(|it| self.line = it.line).filter(|it| !matches!(it.kind, Kind::End)))
    }

    /// Reads the node that begins with `event`.
    fn node(&mut self, event: Event, depth: usize) -> Result<Node, Invalid> {
        let Event { kind, anchor, tag, .. } = event;
        let tag = tag.as_deref().map(|tag| self.check_tag(tag)).transpose()?;
        let size_before = self.size;
        let deepest_before = std::mem::replace(&mut self.deepest, depth - 1);
        self.size += NODE_BYTES;
        let node = match kind {
            Kind::Alias(anchor) => self.alias(anchor, depth)?,
            Kind::Scalar { text, is_plain } => {
                self.size += text.len();
                let is_bare = tag.map_or(is_plain, |tag| tag != "str" && (is_plain || self.typed));
                if is_bare { Node::Bare(text.into()) } else { Node::Text(text.into()) }
            }
            Kind::ListStart => self.list(depth)?,
            Kind::MapStart => self.map(depth)?,
            Kind::End => unreachable!("`next` does not return it"),
        };
        if anchor != 0 {
            let (size, height) = (self.size - size_before, self.deepest + 1 - depth);
            self.anchors.insert(anchor, Anchor { node: node.clone(), size, height });
        }
        self.deepest = self.deepest.max(deepest_before);
        Ok(node)
    }

    /// Returns a standard tag's name. Rejects tags that change a value, such as `!include` or `!!binary`.
    fn check_tag<'t>(&self, tag: &'t str) -> Result<&'t str, Invalid> {
        let harmless = ["str", "int", "float", "bool", "null", "timestamp", "map", "seq"];
        let name = tag.strip_prefix("tag:yaml.org,2002:").or(tag.strip_prefix("!!"));
        let why = "tags such as !include are not supported; quote a value that begins with !";
        name.filter(|it| harmless.contains(it)).ok_or_else(|| Invalid::at(self.line, why))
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
        while let Some(event) = self.next()? {
            items.push(self.node(event, depth + 1)?);
        }
        Ok(Node::List(items.into()))
    }

    fn map(&mut self, depth: usize) -> Result<Node, Invalid> {
        self.reach(depth)?;
        let (mut members, mut merged) = (Vec::new(), Vec::new());
        while let Some(event) = self.next()? {
            let line = self.line;
            let name = self.node(event, depth + 1)?;
            let event = self.next()?.ok_or_else(|| Invalid::at(line, "a value is missing"))?;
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
