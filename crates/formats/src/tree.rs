//! The document that every reader produces, and its conversion to settings.

use std::collections::HashMap;
use std::rc::Rc;

use serde::de::IgnoredAny;

use crate::json::quoted;
use crate::{FILE_MAX, Invalid, Setting};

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

    /// A bare scalar that JSON does not allow, such as `007`, becomes a string.
    fn write_json(&self, out: &mut String) {
        match self {
            Self::Bare(text) if matches!(&**text, "" | "~") => out.push_str("null"),
            Self::Bare(text) if serde_json::from_str::<IgnoredAny>(text).is_ok() => {
                out.push_str(text);
            }
            Self::Text(text) | Self::Bare(text) => out.push_str(&quoted(text)),
            Self::List(items) => {
                out.push('[');
                for (nth, item) in items.iter().enumerate() {
                    out.push_str(if nth == 0 { "" } else { "," });
                    item.write_json(out);
                }
                out.push(']');
            }
            Self::Map(members) => {
                out.push('{');
                for (nth, member) in members.iter().enumerate() {
                    out.extend([if nth == 0 { "" } else { "," }, &quoted(&member.name), ":"]);
                    member.value.write_json(out);
                }
                out.push('}');
            }
        }
    }
}

pub(crate) fn flatten(document: &Node) -> Result<Vec<Setting>, Invalid> {
    let Node::Map(members) = document else {
        return Err(Invalid("the top level must be a map of names and values".into()));
    };
    let mut flattener = Flattener::default();
    flattener.add_members(members)?;
    Ok(flattener.settings)
}

#[derive(Default)]
struct Flattener<'a> {
    settings: Vec<Setting>,
    /// The names that lead to the current member.
    path: Vec<&'a str>,
    /// The path and the line of each key.
    origins: HashMap<String, (Vec<&'a str>, usize)>,
    bytes: usize,
}

impl<'a> Flattener<'a> {
    fn add_members(&mut self, members: &'a [Member]) -> Result<(), Invalid> {
        for Member { name, line, value } in members {
            self.path.push(name);
            match value {
                Node::Map(inner) if !inner.is_empty() => self.add_members(inner)?,
                Node::Text(text) | Node::Bare(text) => self.add(text.to_string(), false, *line)?,
                Node::Map(_) | Node::List(_) => {
                    let mut json = String::new();
                    value.write_json(&mut json);
                    self.add(json, true, *line)?;
                }
            }
            self.path.pop();
        }
        Ok(())
    }

    fn add(&mut self, value: String, is_json: bool, line: usize) -> Result<(), Invalid> {
        let key = self.path.join("/");
        self.bytes += key.len() + value.len();
        if self.bytes > SETTINGS_MAX {
            let why = format!("the keys and values exceed {} MiB", SETTINGS_MAX >> 20);
            return Err(Invalid::at(line, why));
        }
        if let Some((path, first)) = self.origins.insert(key.clone(), (self.path.clone(), line)) {
            return Err(Invalid(format!(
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
