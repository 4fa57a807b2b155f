//! Java properties, by the rules of `java.util.Properties.load`. Dots stay in the keys.

use crate::Invalid;
use crate::tree::{Member, Node};

const BLANK: [char; 3] = [' ', '\t', '\x0c'];
const SEPARATORS: [char; 2] = ['=', ':'];

/// Returns the first line and the content of each document.
pub(crate) fn read(text: &str) -> Result<Vec<(usize, Node)>, Invalid> {
    documents(text)?.into_iter().map(|members| Ok((members[0].line, Node::map(members)?))).collect()
}

/// The non-empty documents. Spring separates them with `#---` or `!---`, except within a comment.
fn documents(text: &str) -> Result<Vec<Vec<Member>>, Invalid> {
    let (mut documents, mut members) = (Vec::new(), Vec::new());
    let mut previous = "";
    let mut lines = text.lines().zip(1..);
    while let Some((raw, number)) = lines.next() {
        if matches!(raw.trim_end(), "#---" | "!---") && !previous.starts_with(&raw[..1]) {
            documents.push(std::mem::take(&mut members));
        }
        let mut part = raw.trim_start_matches(BLANK);
        previous = part;
        if matches!(part, "" | "\\") || part.starts_with(['#', '!']) {
            continue;
        }
        let mut line = String::new();
        while (part.len() - part.trim_end_matches('\\').len()) % 2 == 1 {
            line.push_str(&part[..part.len() - 1]);
            part = lines.next().map_or("", |(next, _)| next.trim_start_matches(BLANK));
        }
        line.push_str(part);
        if line.starts_with('[') && line.trim_end().ends_with(']') && !line.contains(SEPARATORS) {
            return Err(Invalid::at(number, "properties have no [sections]; is this an INI file?"));
        }
        let (name, value) = split(&line);
        let (name, value) = unescape(name).zip(unescape(value)).ok_or_else(|| {
            Invalid::at(number, "a \\u escape is not a valid character; write \\\\ for a backslash")
        })?;
        members.push(Member::text(&name, number, &value));
    }
    documents.push(members);
    documents.retain(|members| !members.is_empty());
    Ok(documents)
}

/// The name ends at the first separator or blank that is not escaped.
fn split(line: &str) -> (&str, &str) {
    let mut is_escaped = false;
    let end = line.find(|letter| {
        let ends = !is_escaped && (SEPARATORS.contains(&letter) || BLANK.contains(&letter));
        is_escaped = !is_escaped && letter == '\\';
        ends
    });
    let (name, rest) = line.split_at(end.unwrap_or(line.len()));
    let rest = rest.trim_start_matches(BLANK);
    (name, rest.strip_prefix(SEPARATORS).unwrap_or(rest).trim_start_matches(BLANK))
}

/// A `\u` escape is a UTF-16 code unit, so one character may take two of them.
fn unescape(text: &str) -> Option<String> {
    let mut units = Vec::new();
    let mut letters = text.chars();
    while let Some(mut letter) = letters.next() {
        if letter == '\\' {
            letter = match letters.next()? {
                'u' => {
                    let unit =
                        (0..4).try_fold(0, |sum, _| Some(sum * 16 + letters.next()?.to_digit(16)?));
                    units.push(u16::try_from(unit?).ok()?);
                    continue;
                }
                't' => '\t',
                'n' => '\n',
                'r' => '\r',
                'f' => '\x0c',
                other => other,
            };
        }
        units.extend_from_slice(letter.encode_utf16(&mut [0; 2]));
    }
    String::from_utf16(&units).ok()
}
