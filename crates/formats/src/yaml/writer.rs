//! Writes YAML in block style.

use std::fmt::Write as _;

use api::document::{Map, Value};

/// YAML limits a name without the `?` indicator to 1024 characters.
const NAME_MAX: usize = 1000;

/// How to write a number with an exponent.
#[derive(Clone, Copy)]
pub(crate) enum Numbers {
    /// So that YAML 1.1 reads it as a number too.
    Portable,
    /// So that it loads back as the same bytes.
    Verbatim,
}

pub(crate) fn write(document: &Map, numbers: Numbers) -> String {
    let mut out = String::from(if document.is_empty() { "{}\n" } else { "" });
    write_map(document, "", "", numbers, &mut out);
    out
}

/// `start` takes the place of the first line's indentation.
fn write_map(map: &Map, start: &str, indent: &str, numbers: Numbers, out: &mut String) {
    for (nth, (name, value)) in map.iter().enumerate() {
        out.push_str(if nth == 0 { start } else { indent });
        let name = scalar(name);
        if name.len() > NAME_MAX {
            out.extend(["? ", &name, "\n", indent, ":"]);
        } else {
            out.extend([&name, ":"]);
        }
        let indent = format!("{indent}  ");
        write_value(value, &format!("\n{indent}"), &indent, numbers, out);
    }
}

/// Continues a line after its `:` or `-`. `start` precedes the first item of a map or a list.
fn write_value(value: &Value, start: &str, indent: &str, numbers: Numbers, out: &mut String) {
    match value {
        Value::Null => out.push_str(" null\n"),
        Value::Literal(raw) => match numbers {
            Numbers::Portable => out.extend([" ", &literal(raw.get()), "\n"]),
            Numbers::Verbatim => out.extend([" ", raw.get(), "\n"]),
        },
        Value::Text(text) => out.extend([" ", &scalar(text), "\n"]),
        Value::Map(map) if map.is_empty() => out.push_str(" {}\n"),
        Value::List(items) if items.is_empty() => out.push_str(" []\n"),
        Value::Map(map) => write_map(map, start, indent, numbers, out),
        Value::List(items) => {
            for (nth, item) in items.iter().enumerate() {
                out.extend([if nth == 0 { start } else { indent }, "-"]);
                write_value(item, " ", &format!("{indent}  "), numbers, out);
            }
        }
    }
}

/// YAML 1.1 reads `1e3` as a string: an exponent needs a sign, and a decimal point before it.
fn literal(json: &str) -> String {
    match json.split_once(['e', 'E']).filter(|_| !matches!(json, "true" | "false")) {
        Some((digits, exponent)) => {
            let point = if digits.contains('.') { "" } else { ".0" };
            let sign = if exponent.starts_with(['+', '-']) { "" } else { "+" };
            format!("{digits}{point}e{sign}{exponent}")
        }
        None => json.into(),
    }
}

/// Quotes all text that a parser of YAML 1.1 or 1.2 might not read as this string.
fn scalar(text: &str) -> String {
    let keywords = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];
    let is_word = text.starts_with(|it: char| it.is_ascii_alphabetic())
        && text.chars().all(|it| it.is_ascii_alphanumeric() || "_-./".contains(it))
        && !keywords.iter().any(|it| it.eq_ignore_ascii_case(text));
    if is_word {
        return text.into();
    }
    let mut out = String::from('"');
    for letter in text.chars() {
        if matches!(letter, '"' | '\\' | '\n' | '\r' | '\t') {
            out.extend(letter.escape_default());
        } else if letter.is_control() || "\u{2028}\u{2029}\u{feff}\u{fffe}\u{ffff}".contains(letter)
        {
            let _ = write!(out, "\\u{:04x}", u32::from(letter));
        } else {
            out.push(letter);
        }
    }
    out + "\""
}
