//! Nested JSON. Values are parsed as `RawValue`, which keeps the digits of a number.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use crate::exports::is_taken_for_export;
use crate::folders::{Item, nest};
use crate::tree::{Member, Node};
use crate::{Cause, DEPTH_MAX, Invalid, Lines, to_json};

/// An object's fields in their order, including duplicates.
pub(crate) struct Fields<'a>(pub(crate) Vec<(String, &'a RawValue)>);

impl<'de> Deserialize<'de> for Fields<'de> {
    fn deserialize<D: Deserializer<'de>>(json: D) -> Result<Self, D::Error> {
        json.deserialize_map(Fields(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Fields<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<M: MapAccess<'de>>(mut self, mut map: M) -> Result<Self, M::Error> {
        while let Some(field) = map.next_entry()? {
            self.0.push(field);
        }
        Ok(self)
    }
}

pub(crate) fn read(text: &str) -> Result<Node, Invalid> {
    let json = without_comments(text);
    let document = serde_json::from_str(&json).map_err(|error| syntax_error(&json, &error))?;
    Reader { text: &json, lines: Lines::of(&json) }.node(document, 1)
}

/// Replaces comments and trailing commas with spaces. Everything else keeps its line and column.
pub(crate) fn without_comments(text: &str) -> String {
    let mut json = text.as_bytes().to_vec();
    if json_strip_comments::strip_slice(&mut json).is_err() {
        // It has erased a stray slash, which the JSON parser must report.
        let stray = text.rmatch_indices('/').find(|(at, _)| json[*at] != b'/');
        stray.into_iter().for_each(|(at, _)| json[at] = b'/');
    }
    text.match_indices('\n').for_each(|(at, _)| json[at] = b'\n');
    String::from_utf8_lossy(&json).into()
}

fn syntax_error(text: &str, error: &serde_json::Error) -> Invalid {
    if text.trim().is_empty() {
        return Invalid::new("the file is empty".into());
    }
    let invalid = Invalid::new(api::text::explain_json(error, text.as_bytes()));
    if api::text::is_at_no_break_space(error, text.as_bytes()) {
        return invalid.caused_by(Cause::NoBreakSpace);
    }
    invalid
}

struct Reader<'a> {
    text: &'a str,
    lines: Lines,
}

impl Reader<'_> {
    /// `raw` is a part of the text.
    fn line(&self, raw: &RawValue) -> usize {
        self.lines.at(raw.get().as_ptr().addr() - self.text.as_ptr().addr())
    }

    fn node(&self, raw: &RawValue, depth: usize) -> Result<Node, Invalid> {
        let (json, line) = (raw.get(), self.line(raw));
        // The syntax is checked already, except for the pairing of surrogates.
        let invalid = |_| Invalid::at(line, "a \\u escape is not a valid character");
        match json.as_bytes().first() {
            Some(b'{' | b'[') if depth > DEPTH_MAX => Err(Invalid::too_deep(line)),
            Some(b'{') => {
                let Fields(fields) = serde_json::from_str(json).map_err(invalid)?;
                let members = fields.into_iter().map(|(name, raw)| {
                    let value = self.node(raw, depth + 1)?;
                    Ok(Member { name: name.into(), line: self.line(raw), value })
                });
                Node::map(members.collect::<Result<_, _>>()?)
            }
            Some(b'[') => {
                let items: Vec<&RawValue> = serde_json::from_str(json).map_err(invalid)?;
                let items = items.into_iter().map(|raw| self.node(raw, depth + 1));
                Ok(Node::List(items.collect::<Result<_, _>>()?))
            }
            Some(b'"') => {
                Ok(Node::Text(serde_json::from_str::<String>(json).map_err(invalid)?.into()))
            }
            Some(_) | None => Ok(Node::Bare(json.into())),
        }
    }
}

pub(crate) fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// Nests the keys, unless `load` would take the result for an export, as it would the key `a/value`.
/// They are then written flat. Returns `None` if that looks like an export too.
pub(crate) fn write(items: &[Item<'_>]) -> Option<String> {
    let pairs: Vec<_> = items.iter().map(|it| (it.key, it.text)).collect();
    let flat = |items: &[Item<'_>]| items.iter().map(|it| (it.key.into(), it.value())).collect();
    let mut texts = [nest, flat].into_iter().map(|arrange| to_json(&arrange(items)));
    texts.find(|text| !is_taken_for_export(text, &pairs))
}

/// Writes all values as strings, in the layout of `mmapd export`, which holds any keys.
pub(crate) fn write_export(items: &[Item<'_>]) -> String {
    let lines = items.iter().map(|it| format!("{}:{}", quoted(it.key), quoted(it.text)));
    format!("{{\n{}\n}}\n", lines.collect::<Vec<_>>().join(",\n"))
}
