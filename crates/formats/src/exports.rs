//! Tells configuration files from the exports of [`api::exported`], which are JSON too.
//!
//! A file that reads as an export is one. A file that only resembles an export is a corrupt one, and
//! must not be loaded as settings with names such as `kvs`.

use std::collections::{BTreeMap, BTreeSet};

use api::exported::{Refusal, read_exported};
use serde_json::value::RawValue;

use crate::json::{Fields, without_comments};
use crate::{Format, Invalid, Options, Parsed, decode, read};

/// The fields of a record that describes one key.
const RECORD: &str = "key key_b64 value encoding content_type ttl lease flags type size version \
                      create_revision mod_revision";
/// The types of the lines of `mmapd dump`.
const DUMP_TYPES: &str = r#""hard_state" "entry" "damaged" "state" "key" "end""#;
/// The fields of a value that `mmapd export` writes as an object.
const WRAPPER: &str = "value base64 ttl";

/// The format of a file that could not be read as an export. `named` is the format that its name
/// implies. Returns `None` if the file resembles an export or has no known format.
#[must_use]
pub fn format_unless_export(named: Option<Format>, bytes: &[u8]) -> Option<Format> {
    let Ok(text) = decode(bytes) else { return named.filter(|it| *it != Format::Json) };
    if resembles_export(&text) {
        return None;
    }
    let is_json = match named {
        None => without_comments(&text).trim_start().starts_with('{'),
        Some(named) => text.trim_start().starts_with('{') && named != Format::Yaml,
    };
    if is_json { Some(Format::Json) } else { named }
}

/// Whether a file is one JSON object without the marks of a program's export. A typed read takes it
/// for settings, even if they have names such as `key`, `value` and `ttl`.
#[must_use]
pub fn is_nested_json(bytes: &[u8]) -> bool {
    let Ok(text) = decode(bytes) else { return false };
    let Ok(Fields(fields)) = serde_json::from_str(&text) else { return false };
    let has_layout = has_export_layout(text.trim());
    let has_key = fields.iter().any(|(name, _)| is_in("key key_b64", name));
    !fields.iter().any(|(name, raw)| {
        (has_key && name == "mod_revision")
            || (name == "header" && names(raw).iter().any(|it| it == "cluster_id"))
            || (has_layout && is_wrapper(&names(raw), true))
    })
}

/// Whether a file that reads as an export is an ordinary JSON object of strings, as a configuration
/// file may be. Its quotes then state a type, whereas `mmapd export` quotes every value.
#[must_use]
pub fn is_map_of_strings(bytes: &[u8]) -> bool {
    let Ok(text) = decode(bytes) else { return false };
    let Ok(Fields(fields)) = serde_json::from_str(&text) else { return false };
    !resembles_export(&text)
        && !has_export_layout(text.trim())
        && fields.iter().all(|(_, raw)| raw.get().starts_with('"'))
}

/// The top-level names that an export reads as one value, although they may be meant as maps.
#[must_use]
pub fn wrapped_names(bytes: &[u8]) -> Vec<String> {
    let text = decode(bytes).ok().filter(|_| is_nested_json(bytes)).unwrap_or_default();
    let fields = serde_json::from_str(&text).map(|Fields(fields)| fields).unwrap_or_default();
    let has_value = |raw| names(raw).iter().any(|name| name == "value");
    fields.into_iter().filter(|(_, raw)| has_value(raw)).map(|(name, _)| name).collect()
}

/// Whether a valid export might be meant as nested JSON, which has other keys.
#[must_use]
pub fn is_ambiguous(bytes: &[u8]) -> bool {
    decode(bytes).is_ok_and(|text| {
        !resembles_export(&text)
            && read(Format::Json, bytes, Options::default()).is_ok_and(
                |Parsed { settings, .. }| {
                    let pairs: Vec<_> = settings.iter().map(|it| (&*it.key, &*it.value)).collect();
                    exports_other_keys(&text, &pairs) == Some(true)
                },
            )
    })
}

/// Why a valid export that looks like nested JSON is not valid as such: it repeats a name.
#[must_use]
pub fn repeated_name(bytes: &[u8]) -> Option<Invalid> {
    let text = decode(bytes).ok().filter(|text| !resembles_export(text))?;
    let Fields(fields) = serde_json::from_str(&text).ok()?;
    let names: BTreeSet<_> = fields.iter().map(|(name, _)| name).collect();
    (names.len() < fields.len()).then(|| read(Format::Json, bytes, Options::default()).err())?
}

/// Whether this nested JSON would fail to load as `pairs`, unless its format is given.
pub(crate) fn is_taken_for_export(text: &str, pairs: &[(&str, &str)]) -> bool {
    exports_other_keys(text, pairs).unwrap_or_else(|| resembles_export(text))
}

/// Whether the text, read as an export, differs from `pairs`. `None` if it is not an export with keys.
fn exports_other_keys(text: &str, pairs: &[(&str, &str)]) -> Option<bool> {
    let mut expected = pairs.iter().map(|(key, value)| (key.as_bytes(), value.as_bytes()));
    let mut differs = false;
    let summary = read_exported(text.as_bytes(), None, &mut |it| {
        differs |= expected.next() != Some((&it.key, &it.value));
        Ok::<(), Refusal<()>>(())
    });
    (summary.ok()?.keys > 0).then(|| differs || expected.next().is_some())
}

fn resembles_export(text: &str) -> bool {
    let text = text.trim();
    if let Some(items) = text.strip_prefix('[') {
        // A TOML file may begin with a bracket too.
        return items.trim_start().starts_with(['{', ']']);
    }
    let mut objects = serde_json::Deserializer::from_str(text).into_iter::<Fields<'_>>();
    let Some(Ok(Fields(fields))) = objects.next() else { return false };
    let is_json_lines = text[objects.byte_offset()..].trim_start().starts_with('{');
    let fields: BTreeMap<_, _> = fields.iter().map(|(name, raw)| (name.as_str(), *raw)).collect();
    let is_flat = !fields.values().any(|raw| raw.get().starts_with('{'));
    let is_record = ["key", "key_b64"].iter().any(|name| fields.contains_key(name))
        && fields.keys().all(|name| is_in(RECORD, name));
    let is_dump = fields.get("type").is_some_and(|raw| is_in(DUMP_TYPES, raw.get()));
    let is_etcd = fields.get("kvs").is_some_and(|raw| raw.get().starts_with('['))
        || fields.get("header").is_some_and(|raw| names(raw).iter().any(|it| it == "cluster_id"));
    let has_export_layout = has_export_layout(text);
    is_json_lines
        || is_etcd
        || (is_flat && (is_record || is_dump))
        || fields.values().any(|raw| is_wrapper(&names(raw), has_export_layout))
}

/// `mmapd export` starts each key on a new line, and writes no spaces.
fn has_export_layout(text: &str) -> bool {
    text.starts_with("{\n\"") && !text.contains("\": ")
}

/// Whether an object with these fields is the value of one key in `mmapd export`.
fn is_wrapper(names: &[String], has_export_layout: bool) -> bool {
    let has = |name: &str| names.iter().any(|it| it == name);
    if has_export_layout {
        return names.iter().any(|name| is_in(WRAPPER, name));
    }
    names.iter().all(|name| is_in(WRAPPER, name)) && (has("base64") || (has("value") && has("ttl")))
}

/// The names of an object's fields; none for other values.
fn names(raw: &RawValue) -> Vec<String> {
    let fields = serde_json::from_str(raw.get()).map(|Fields(fields)| fields);
    fields.unwrap_or_default().into_iter().map(|(name, _)| name).collect()
}

fn is_in(words: &str, word: &str) -> bool {
    words.split(' ').any(|it| it == word)
}
