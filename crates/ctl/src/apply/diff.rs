//! Shows how a value changes.

use std::time::Duration;

use similar::TextDiff;

use crate::show;

/// After this time the search for the shortest diff settles for a longer one.
const SEARCH: Duration = Duration::from_millis(500);

/// The hunks of a unified diff, indented, or the sizes if a value is binary. Unlike a file, a
/// setting is not expected to end with a newline.
pub(super) fn unified(old: &[u8], new: &[u8], is_file: bool) -> String {
    let Some((old_text, new_text)) = as_text(old).zip(as_text(new)) else {
        let [old, new] = [old, new].map(|value| show::size(value.len() as u64));
        return format!("  binary, {old} -> {new}\n");
    };
    let diff = TextDiff::configure().timeout(SEARCH).diff_lines(old_text, new_text);
    let hint = is_file || old.ends_with(b"\n") || new.ends_with(b"\n");
    let hunks = diff.unified_diff().missing_newline_hint(hint).to_string();
    hunks.split_terminator('\n').map(|line| format!("  {}\n", visible(line))).collect()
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
