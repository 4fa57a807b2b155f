//! Rebuilds a nested, typed document from the keys of a folder.
//!
//! The Python and TypeScript clients and the dashboard implement the same rules. All are tested with
//! `tests/fixtures/typed-values.json`.

use std::fmt;

use indexmap::IndexMap;
use serde::Serialize;
use serde_json::value::RawValue;

/// The most names in a key.
const NAMES_MAX: usize = 32;
/// The deepest nesting within one JSON value.
const NESTING_MAX: usize = 128;

/// How a content type says to read a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The value must be JSON.
    Json,
    /// The writer chose no type. The value is JSON if it parses, and otherwise a string.
    Untyped,
    /// The value is a string.
    Text,
}

impl Kind {
    /// Classifies a content type, ignoring its case and parameters.
    #[must_use]
    pub fn of(content_type: &str) -> Self {
        match &*content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase() {
            "" | "application/octet-stream" | "application/x-www-form-urlencoded" => Self::Untyped,
            name if name == "application/json" || name.ends_with("+json") => Self::Json,
            _ => Self::Text,
        }
    }
}

/// The members of a map, in their original order.
pub type Map = IndexMap<String, Value>;

/// A JSON value that keeps the digits of its numbers and the order of its names.
#[derive(Clone, Debug, Serialize)]
#[serde(untagged)]
pub enum Value {
    /// JSON's `null`.
    Null,
    /// A number or a Boolean, as it was written.
    Literal(Box<RawValue>),
    /// A string.
    Text(String),
    /// An array.
    List(Vec<Value>),
    /// An object.
    Map(Map),
}

impl Value {
    /// Interprets a stored value.
    ///
    /// # Errors
    /// The value is not UTF-8, or is invalid JSON under a JSON type. The message never quotes it.
    pub fn read(bytes: &[u8], content_type: &str) -> Result<Self, &'static str> {
        let text = str::from_utf8(bytes).map_err(|_| "its value is not UTF-8 text")?;
        let json = text.strip_prefix('\u{feff}').unwrap_or(text);
        let parse = || Self::parse(serde_json::from_str(json).ok()?, 0);
        let parsed = match Kind::of(content_type) {
            Kind::Json => {
                return parse().ok_or("its type is JSON, but its value is not valid JSON");
            }
            Kind::Untyped => parse().filter(|value| !value.changes_as_double()),
            Kind::Text => None,
        };
        Ok(parsed.unwrap_or_else(|| Self::Text(text.into())))
    }

    fn parse(raw: &RawValue, depth: usize) -> Option<Self> {
        let json = raw.get();
        let inner = |raw| Self::parse(raw, depth + 1);
        Some(match json.as_bytes().first()? {
            b'{' | b'[' if depth == NESTING_MAX => return None,
            b'{' => {
                let fields: IndexMap<String, &RawValue> = serde_json::from_str(json).ok()?;
                let members = fields.into_iter().map(|(name, raw)| Some((name, inner(raw)?)));
                Self::Map(members.collect::<Option<_>>()?)
            }
            b'[' => {
                let items: Vec<&RawValue> = serde_json::from_str(json).ok()?;
                Self::List(items.into_iter().map(inner).collect::<Option<_>>()?)
            }
            b'"' => Self::Text(serde_json::from_str(json).ok()?),
            b'n' => Self::Null,
            _ => Self::Literal(raw.to_owned()),
        })
    }

    /// Whether this is a number that JavaScript would print differently, such as `1.10`.
    fn changes_as_double(&self) -> bool {
        let Self::Literal(raw) = self else { return false };
        let Ok(number) = raw.get().parse::<f64>() else { return false };
        let printed = match number.abs() {
            0.0 => "0".to_owned(),
            1e-6..1e21 => number.to_string(),
            1e21.. => format!("{number:e}").replace('e', "e+"),
            _ => format!("{number:e}"),
        };
        printed != raw.get()
    }
}

/// A key that cannot be part of a document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidKey {
    /// The key, including its folder.
    pub key: Vec<u8>,
    /// The cause.
    pub why: &'static str,
}

impl fmt::Display for InvalidKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "key {:?}: {}", String::from_utf8_lossy(&self.key), self.why)
    }
}

/// Whether this is one of the empty keys with which Consul marks a folder.
#[must_use]
pub fn is_folder_marker(key: &[u8], value: &[u8]) -> bool {
    value.is_empty() && (key.is_empty() || key.ends_with(b"/"))
}

/// Adds a missing final slash, so that `app` does not cover the keys of `apple/`.
#[must_use]
pub fn folder_of(prefix: &[u8]) -> Vec<u8> {
    let is_folder = prefix.is_empty() || prefix.ends_with(b"/");
    [prefix, if is_folder { b"" } else { b"/" }].concat()
}

/// Nests the keys in `folder` at their slashes. `entries` has keys, values and content types, sorted
/// by key. A folder's keys are laid over an object or null of the same name.
///
/// # Errors
/// The first key that is invalid, or lies below any other value.
pub fn assemble<'a>(
    folder: &[u8],
    entries: impl IntoIterator<Item = (&'a [u8], &'a [u8], &'a str)>,
) -> Result<Map, InvalidKey> {
    let mut root = Map::new();
    for (key, value, content_type) in entries {
        if let Some(path) = key.strip_prefix(folder).filter(|_| !is_folder_marker(key, value)) {
            Value::read(value, content_type)
                .and_then(|value| insert(&mut root, path, value))
                .map_err(|why| InvalidKey { key: key.into(), why })?;
        }
    }
    Ok(root)
}

fn insert(mut map: &mut Map, path: &[u8], value: Value) -> Result<(), &'static str> {
    let mut names = str::from_utf8(path).map_err(|_| "its name is not UTF-8 text")?.split('/');
    if names.clone().count() > NAMES_MAX {
        return Err("it is nested more than 32 levels deep");
    }
    let last = names.next_back().unwrap_or_default();
    for name in names {
        let parent = map.entry(name.into()).or_insert(Value::Null);
        if matches!(parent, Value::Null) {
            *parent = Value::Map(Map::new());
        }
        let Value::Map(inner) = parent else {
            return Err("one of its folders is also a value that is not a map; delete one of them");
        };
        map = inner;
    }
    map.insert(last.into(), value);
    Ok(())
}
