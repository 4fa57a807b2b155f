//! The document that every reader produces, and its conversion to settings.

use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;

use api::document::assemble;
use serde::de::IgnoredAny;

use crate::json::quoted;
use crate::scalar::{Scalar, is_word_for_false, reads_back, resolve};
use crate::warnings::{Warning, Warnings};
use crate::{FILE_MAX, Format, Invalid, Setting};

/// The most bytes in all keys and values. Each key repeats the names of the maps around it, so the
/// keys of a small file can be large.
const SETTINGS_MAX: usize = 4 * FILE_MAX;

/// Clones share their content, which keeps YAML's aliases cheap.
#[derive(Clone)]
pub(crate) enum Node {
    /// A string.
    Text(Rc<str>),
    /// An unquoted scalar, such as `1.10` or `no`.
    Bare(Rc<str>),
    List(Rc<[Node]>),
    Map(Rc<[Member]>),
}

#[derive(Clone)]
pub(crate) struct Member {
    pub(crate) name: Rc<str>,
    pub(crate) line: usize,
    pub(crate) value: Node,
}

impl Member {
    pub(crate) fn text(name: &str, line: usize, value: &str) -> Self {
        Self { name: name.into(), line, value: Node::Text(value.into()) }
    }
}

impl Node {
    /// Rejects a name that occurs twice.
    pub(crate) fn map(members: Vec<Member>) -> Result<Self, Invalid> {
        let mut lines = HashMap::new();
        for Member { name, line, .. } in &members {
            if let Some(first) = lines.insert(name, line) {
                return Err(Invalid::set_twice(name, *first, *line));
            }
        }
        Ok(Self::Map(members.into()))
    }
}

pub(crate) fn flatten(
    document: &Node,
    format: Format,
    typed: bool,
    warnings: &mut Warnings,
) -> Result<Vec<Setting>, Invalid> {
    let Node::Map(members) = document else {
        return Err(Invalid::new("the top level must be a map of names and values".into()));
    };
    let mut flattener = Flattener {
        format,
        typed,
        warnings,
        settings: Vec::new(),
        path: Vec::new(),
        origins: HashMap::new(),
        bytes: 0,
        misread: BTreeSet::new(),
    };
    flattener.add_members(members)?;
    flattener.check_misread()?;
    if typed && members.iter().any(|it| it.name.contains('/')) {
        check_readable(&flattener.settings)?;
    }
    Ok(flattener.settings)
}

/// Rejects settings such as `a: 1` and `a/b: 2`, which no typed reader could nest.
fn check_readable(settings: &[Setting]) -> Result<(), Invalid> {
    let entries =
        settings.iter().map(|it| (it.key.as_bytes(), it.value.as_bytes(), it.content_type()));
    let mut entries: Vec<_> = entries.collect();
    entries.sort_unstable();
    assemble(b"", entries).map(drop).map_err(|why| Invalid::new(why.to_string()))
}

/// What is wrong with one member, or with the items of its list.
#[derive(Default)]
struct Noted {
    warnings: BTreeSet<Warning>,
    is_misread: bool,
}

struct Flattener<'a> {
    format: Format,
    typed: bool,
    warnings: &'a mut Warnings,
    settings: Vec<Setting>,
    /// The names that lead to the current member.
    path: Vec<&'a str>,
    /// The path and the line of each key.
    origins: HashMap<String, (Vec<&'a str>, usize)>,
    bytes: usize,
    /// The keys with a value that would very likely be read as something else.
    misread: BTreeSet<String>,
}

impl<'a> Flattener<'a> {
    fn add_members(&mut self, members: &'a [Member]) -> Result<(), Invalid> {
        for Member { name, line, value } in members {
            self.path.push(name);
            let mut noted = Noted::default();
            if name.contains('/') && self.path.len() > 1 {
                noted.warnings.insert(Warning::NestedSlash);
            } else if name.contains('/') && self.typed && self.format.has_types() {
                noted.warnings.insert(Warning::TopLevelSlash);
            }
            match value {
                Node::Map(inner) if self.is_folder(inner) => self.add_members(inner)?,
                Node::Text(text) => self.add(text.to_string(), false, *line)?,
                Node::Bare(text) => {
                    let json = self.scalar(text, &mut noted);
                    let is_json = json.is_some();
                    self.add(json.unwrap_or_else(|| text.to_string()), is_json, *line)?;
                }
                Node::Map(_) | Node::List(_) => {
                    let mut json = String::new();
                    self.write_json(value, &mut json, &mut noted);
                    self.add(json, true, *line)?;
                }
            }
            self.record(noted);
            self.path.pop();
        }
        Ok(())
    }

    /// Whether a map's members become keys. Otherwise the map is one JSON value.
    fn is_folder(&self, members: &[Member]) -> bool {
        let fits_key = |it: &Member| !it.name.is_empty() && !it.name.contains('/');
        !members.is_empty() && (!self.typed || members.iter().all(fits_key))
    }

    /// The JSON of an unquoted scalar, unless it is stored as a string.
    fn scalar(&self, text: &str, noted: &mut Noted) -> Option<String> {
        match resolve(self.format, text) {
            Scalar::Json(json) if self.typed || reads_back(text) => return Some(json),
            Scalar::Json(json) if matches!(&*json, "true" | "false") => noted.is_misread = true,
            Scalar::AmbiguousNumber if self.typed => noted.is_misread = true,
            Scalar::Json(_) | Scalar::AmbiguousNumber => {
                noted.warnings.insert(Warning::TypeLost);
            }
            Scalar::Ambiguous if is_word_for_false(text.as_bytes()) => {
                noted.is_misread = true;
            }
            Scalar::Ambiguous if self.typed => {
                noted.warnings.insert(Warning::AmbiguousType);
            }
            Scalar::Ambiguous | Scalar::Text => {}
        }
        None
    }

    fn write_json(&self, node: &Node, out: &mut String, noted: &mut Noted) {
        match node {
            Node::Bare(text) if matches!(&**text, "" | "~") => out.push_str("null"),
            Node::Bare(text) if !self.typed && serde_json::from_str::<IgnoredAny>(text).is_ok() => {
                out.push_str(text);
            }
            Node::Bare(text) => {
                let json = self.scalar(text, noted);
                out.push_str(&json.unwrap_or_else(|| quoted(text)));
            }
            Node::Text(text) => out.push_str(&quoted(text)),
            Node::List(items) => {
                out.push('[');
                for (nth, item) in items.iter().enumerate() {
                    out.push_str(if nth == 0 { "" } else { "," });
                    self.write_json(item, out, noted);
                }
                out.push(']');
            }
            Node::Map(members) => {
                out.push('{');
                for (nth, member) in members.iter().enumerate() {
                    out.extend([if nth == 0 { "" } else { "," }, &quoted(&member.name), ":"]);
                    self.write_json(&member.value, out, noted);
                }
                out.push('}');
            }
        }
    }

    fn record(&mut self, noted: Noted) {
        for warning in noted.warnings {
            self.warnings.add(warning, &self.path.join("/"));
        }
        if noted.is_misread {
            self.misread.insert(self.path.join("/"));
        }
    }

    /// Names all misread keys, so that one edit suffices.
    fn check_misread(&self) -> Result<(), Invalid> {
        if self.misread.is_empty() {
            return Ok(());
        }
        let why = if self.typed {
            "no and off would be stored as strings, which programs take for true, and 12e34 and 0o17 \
             as numbers; write false or a decimal number, or add quotes"
        } else {
            "no, off, False and True would be stored as strings, which programs take for true; write \
             false or true, or add quotes. `mmapctl import` also accepts False and True"
        };
        let keys: Vec<_> = self.misread.iter().map(|key| format!("{key:?}")).collect();
        Err(Invalid::new(format!("{}: {why}", keys.join(", "))))
    }

    fn add(&mut self, value: String, is_json: bool, line: usize) -> Result<(), Invalid> {
        let key = self.path.join("/");
        self.bytes += key.len() + value.len();
        if self.bytes > SETTINGS_MAX {
            let why = format!("the keys and values exceed {} MiB", SETTINGS_MAX >> 20);
            return Err(Invalid::at(line, why));
        }
        if let Some((path, first)) = self.origins.insert(key.clone(), (self.path.clone(), line)) {
            return Err(Invalid::new(format!(
                "{} on line {first} and {} on line {line} would both become the key {key:?}; \
                 rename one",
                dotted(&path),
                dotted(&self.path),
            )));
        }
        self.settings.push(Setting { key, value, is_json, line });
        Ok(())
    }
}

fn dotted(path: &[&str]) -> String {
    path.iter().map(|name| format!("{name:?}")).collect::<Vec<_>>().join(".")
}
