//! Shows how a value changes.

use std::time::Duration;

use similar::TextDiff;

use crate::show;

/// After this time the search for the shortest diff settles for a longer one.
const SEARCH: Duration = Duration::from_millis(500);

/// Parts of the names of secrets, in lower case and without separators.
const SECRET_WORDS: [&str; 7] =
    ["password", "passwd", "secret", "token", "credential", "apikey", "privatekey"];

/// Whether the last part of a key suggests a secret, or a field of a list that it stores does.
pub(super) fn is_secret(key: &[u8], values: [&[u8]; 2]) -> bool {
    let name = key.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
    let mut documents = values.into_iter().filter_map(|it| serde_json::from_slice(it).ok());
    names_secret(&String::from_utf8_lossy(name)) || documents.any(|it| has_secret_field(&it))
}

/// Also recognizes `{"name": "DB_PASSWORD", "value": ...}`, as in a container's `env`.
fn has_secret_field(value: &serde_json::Value) -> bool {
    let mut fields = value.as_object().into_iter().flatten();
    fields.any(|(name, value)| names_secret(name) || has_secret_field(value))
        || value.get("value").and(value["name"].as_str()).is_some_and(names_secret)
        || value.as_array().is_some_and(|items| items.iter().any(has_secret_field))
}

fn names_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let name = name.replace("_key", "key").replace("-key", "key").replace(".key", "key");
    SECRET_WORDS.iter().any(|word| name.contains(word))
}

/// The hunks of a unified diff, indented, or the sizes if a value is binary. Unlike a file, a
/// setting is not expected to end with a newline.
pub(super) fn unified(old: &[u8], new: &[u8], is_file: bool, is_hidden: bool) -> String {
    let Some((old_text, new_text)) = as_text(old).zip(as_text(new)) else {
        let [old, new] = [old, new].map(|value| show::size(value.len() as u64));
        return format!("  binary, {old} -> {new}\n");
    };
    let diff = TextDiff::configure().timeout(SEARCH).diff_lines(old_text, new_text);
    let hint = is_file || old.ends_with(b"\n") || new.ends_with(b"\n");
    let hunks = diff.unified_diff().missing_newline_hint(hint).to_string();
    let shown = |line: &str| match line.chars().next() {
        Some(sign @ ('+' | '-' | ' ')) if is_hidden => format!("  {sign}(hidden)\n"),
        _ => format!("  {}\n", visible(line)),
    };
    hunks.split_terminator('\n').map(shown).collect()
}

fn as_text(value: &[u8]) -> Option<&str> {
    str::from_utf8(value).ok().filter(|text| !text.contains('\0'))
}

/// Escapes control characters other than tabs, and byte-order marks. A difference in line endings
/// would be invisible otherwise.
fn visible(line: &str) -> String {
    let parts: Vec<_> = line.split('\t').map(|part| show::text(part.as_bytes())).collect();
    parts.join("\t").replace('\u{feff}', "\\u{feff}")
}
