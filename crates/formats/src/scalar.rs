//! The types of unquoted scalars.

use api::document::Value;
use serde::de::IgnoredAny;

use crate::Format;

pub(crate) enum Scalar {
    /// A number, a Boolean or null, in JSON's spelling.
    Json(String),
    /// A number in YAML 1.2 that may be meant as text, such as the commit hash `1234e56`.
    AmbiguousNumber,
    Text,
    /// Kept as a string, because parsers disagree about its type, or JSON lacks that type.
    Ambiguous,
}

/// YAML follows the core schema of version 1.2, except for numbers with a leading zero.
pub(crate) fn resolve(format: Format, text: &str) -> Scalar {
    match text {
        _ if format == Format::Json => Scalar::Json(text.into()),
        "" | "~" | "null" | "Null" | "NULL" => Scalar::Json("null".into()),
        "true" | "True" | "TRUE" | "false" | "False" | "FALSE" => Scalar::Json(text.to_lowercase()),
        _ if format == Format::Toml => {
            number(&text.replace('_', "")).map_or(Scalar::Ambiguous, Scalar::Json)
        }
        _ => match number(text).filter(|_| !text.starts_with("0b")) {
            Some(_) if !text.contains(['.', '+', '-', 'x']) && text.contains(['e', 'E', 'o']) => {
                Scalar::AmbiguousNumber
            }
            Some(json) => Scalar::Json(json),
            None if has_type_in_yaml_1_1(text) => Scalar::Ambiguous,
            None => Scalar::Text,
        },
    }
}

/// Whether this is a Boolean, null or number of JSON that every client prints as it is written, unlike
/// `1.10` or an integer above 2^53.
pub(crate) fn reads_back(text: &str) -> bool {
    match Value::read(text.as_bytes(), "") {
        Ok(Value::Null) => text == "null",
        Ok(Value::Literal(raw)) => text == raw.get(),
        Ok(Value::Text(_) | Value::List(_) | Value::Map(_)) | Err(_) => false,
    }
}

/// Whether this is a word that people write for `false`, but that is not JSON. Programs take it for true
/// if it is stored as a string.
#[must_use]
pub fn is_word_for_false(text: &[u8]) -> bool {
    matches!(text, b"False" | b"FALSE" | b"no" | b"No" | b"off" | b"Off")
}

fn number(text: &str) -> Option<String> {
    for (prefix, radix) in [("0x", 16), ("0o", 8), ("0b", 2)] {
        if let Some(digits) = text.strip_prefix(prefix).filter(|it| !it.starts_with('+')) {
            return u128::from_str_radix(digits, radix).ok().map(|it| it.to_string());
        }
    }
    // This also keeps a commit hash such as 695e0514 from becoming infinity.
    text.parse::<f64>().ok().filter(|it| it.is_finite())?;
    let sign = if text.starts_with('-') { "-" } else { "" };
    let unsigned = text.trim_start_matches(['+', '-']);
    let (digits, exponent) = unsigned.split_at(unsigned.find(['e', 'E']).unwrap_or(unsigned.len()));
    let before = if digits.starts_with('.') { "0" } else { "" };
    let after = if digits.ends_with('.') { "0" } else { "" };
    let json = [sign, before, digits, after, exponent].concat();
    serde_json::from_str::<IgnoredAny>(&json).is_ok().then_some(json)
}

fn has_type_in_yaml_1_1(text: &str) -> bool {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text).replace('_', "");
    let is_keyword = ["y", "n", "yes", "no", "on", "off"].contains(&&*text.to_lowercase())
        || [".inf", ".nan"].contains(&&*unsigned.to_lowercase());
    let is_number = unsigned.parse::<f64>().is_ok() || number(&unsigned).is_some();
    let is_base_60 = unsigned.split_once(':').is_some_and(|(first, rest)| {
        first.parse::<u64>().is_ok()
            && rest.split(':').all(|it| it.parse::<f64>().is_ok_and(|it| it < 60.0))
    });
    let is_date = matches!(text.as_bytes(), [a, b, c, d, b'-', e, f, b'-', g, h, rest @ ..]
        if [a, b, c, d, e, f, g, h].iter().all(|it| it.is_ascii_digit())
            && matches!(rest, [] | [b'T' | b't' | b' ', b'0'..=b'9', ..]));
    let starts_with_digit = unsigned.starts_with(|it: char| it.is_ascii_digit());
    is_keyword || is_date || (starts_with_digit && (is_number || is_base_60))
}
