//! Keeps keys, secrets and tokens out of messages and logs, also where people put them by mistake.

use super::jwt::is_jwt;
use super::token::MARK;

/// The digits of a token after [`MARK`].
const DIGITS: usize = 64;
/// Longer than the name of any setting.
const LONG: usize = 32;

/// Whether the text looks like a private key or a token. Secrets that people choose cannot be
/// recognized.
#[must_use]
pub fn is_secret(text: &str) -> bool {
    let digits = |rest: &str| rest.bytes().take_while(u8::is_ascii_hexdigit).count();
    let has_token = text.split(MARK).skip(1).any(|rest| digits(rest) >= DIGITS);
    has_token
        || is_jwt(text.trim())
        || api::enrollment::JoinToken::occurs_in(text)
        || text.contains("-----BEGIN")
        || text.lines().nth(1).is_some()
}

/// Formats a name from a file for an error message, unless it may be a secret.
pub(super) fn redacted(name: &str) -> String {
    if is_secret(name) { "(a secret)".into() } else { format!("{name:?}") }
}

/// The TOML parser's message without excerpts from the file, which may contain secrets.
#[must_use]
pub fn without_quotes(text: &str, error: &toml::de::Error) -> String {
    let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
    let line = before.matches('\n').count() + 1;
    // Unknown names are quoted with backticks instead of double quotes.
    let mut message = error.message().to_owned();
    for what in ["unknown variant", "unknown field", "duplicate field"] {
        if let Some(rest) = error.message().strip_prefix(what)
            && let Some((name, expected)) =
                rest.strip_prefix(" `").and_then(|rest| rest.split_once('`'))
        {
            let is_name = what != "unknown variant" && name.len() < LONG;
            let name = if is_name { format!(" `{name}`") } else { String::new() };
            message = format!("{what}{name}{expected}");
        }
    }
    let mut parts = message.split('"');
    let mut why = parts.next().unwrap_or_default().to_owned();
    while let Some(_found) = parts.next() {
        why.push_str("...");
        why.push_str(parts.next().unwrap_or_default());
    }
    format!("line {line}: {}", why.trim_end())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_told_from_paths_and_names() {
        let token = super::super::new_token().expect("chance");
        for secret in [
            token.as_str(),
            &format!("x{token}"),
            "-----BEGIN PRIVATE KEY----- MIG",
            "first line\nsecond line",
        ] {
            assert!(is_secret(secret) && redacted(secret) == "(a secret)", "{secret}");
        }
        let id = format!("mmapd_{}", "0123456789abcdef".repeat(2));
        for path in ["", "/etc/mmapd/key.pem", &id, "mmapd_token.toml", "db.mmapd\r"] {
            assert!(!is_secret(path), "{path}");
        }
    }
}
