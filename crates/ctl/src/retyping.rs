//! Decides whether an existing key takes the content type that a file gives it.

use api::document::{Kind, Value};
use client::Entry;

/// How much a file says about the types of its values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retyping {
    /// Nothing, as a directory, an export, or an env, properties or CSV file.
    Never,
    /// JSON, YAML or TOML whose values keep their spelling. It tells `false` from `"false"`, but must
    /// give `1.10` and a JSON document as strings.
    WhereStated,
    /// A typed read gives each value its type.
    Always,
}

impl Retyping {
    /// `value` and `content_type` are those of the file.
    pub(super) fn applies(self, value: &[u8], content_type: &str, stored: &Entry) -> bool {
        match (self, Kind::of(&stored.content_type), Kind::of(content_type)) {
            (Self::Always, old, new) => old != new,
            (Self::WhereStated, Kind::Text, Kind::Json) => true,
            (Self::WhereStated, Kind::Json, Kind::Text) => {
                match Value::read(value, &stored.content_type) {
                    Err(_) => true,
                    Ok(_) if formats::can_be_unquoted(value) => true,
                    // As JSON, a version that goes from 3.9 to 3.10 would be read as 3.1.
                    Ok(Value::Literal(_)) => value != stored.value,
                    Ok(Value::Null | Value::Text(_) | Value::List(_) | Value::Map(_)) => false,
                }
            }
            // A key without a type is read as JSON if it parses.
            (Self::WhereStated | Self::Never, ..) => false,
        }
    }
}

/// What to do with a value that would get a JSON type but is not JSON. One such key makes every typed
/// read of its folder fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InvalidJson {
    /// It replaces a scalar, as `auto` does `4`.
    StoreAsText,
    /// It replaces no valid JSON, as a file with comments does. Without a type, a later version is
    /// read as JSON if it parses.
    StoreUntyped,
    /// It replaces a map or a list, so it is probably malformed.
    Reject,
}

impl InvalidJson {
    /// Returns `None` if `value` can have this content type.
    pub(super) fn of(value: &[u8], content_type: &str, stored: Option<&Entry>) -> Option<Self> {
        if Kind::of(content_type) != Kind::Json || Value::read(value, content_type).is_ok() {
            return None;
        }
        Some(match stored.map(|it| Value::read(&it.value, &it.content_type)) {
            Some(Ok(Value::Null | Value::Literal(_) | Value::Text(_))) => Self::StoreAsText,
            Some(Ok(Value::List(_) | Value::Map(_))) => Self::Reject,
            Some(Err(_)) | None => Self::StoreUntyped,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::new_entry;

    #[test]
    fn a_key_changes_its_type_only_where_the_file_states_one() {
        let [json, text, none] = ["application/json", "text/plain", "application/octet-stream"];
        for (old, old_type, new, new_type, changes) in [
            ("false", text, "false", json, true),
            ("false", none, "false", json, false),
            ("false", none, "false", text, false),
            ("1234", json, "1234", text, true),
            ("1234", json, "auto", text, true),
            ("3.9", json, "3.10", text, true),
            ("3.10", json, "3.10", text, false),
            ("{\"a\":1}", json, "{\"a\":2}", text, false),
            ("a: 1", "application/yaml", "a: 2", text, false),
        ] {
            let stored = new_entry("k".into(), old.into(), old_type.into());
            let applies = |it: Retyping| it.applies(new.as_bytes(), new_type, &stored);
            assert_eq!(applies(Retyping::WhereStated), changes, "{old} ({old_type}) to {new}");
            assert!(!applies(Retyping::Never));
        }
    }
}
