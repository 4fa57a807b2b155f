//! Catches a `put` whose value applications will read differently than its author meant. A certain
//! mistake is rejected before the write, and a probable one gets a warning after it. No message
//! contains the value.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use serde::de::IgnoredAny;
use tokio::time::timeout;

use super::{ATTEMPT, Failure, show};
use api::document::{Kind, Value};
use client::{CallerRight, Client};
use files::shell_word;

/// A longer value is not taken for a setting, and is neither parsed nor downloaded.
const SETTING_MAX: u64 = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Type {
    Null,
    Boolean,
    Number,
    String,
    List,
    Map,
}

impl Type {
    fn of(value: &[u8], content_type: &str) -> Result<Self, &'static str> {
        Ok(match Value::read(value, content_type)? {
            Value::Null => Self::Null,
            Value::Literal(raw) if raw.get().starts_with(['t', 'f']) => Self::Boolean,
            Value::Literal(_) => Self::Number,
            Value::Text(_) => Self::String,
            Value::List(_) => Self::List,
            Value::Map(_) => Self::Map,
        })
    }

    fn name(self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Boolean => "a Boolean",
            Self::Number => "a number",
            Self::String => "a string",
            Self::List => "a list",
            Self::Map => "a map",
        }
    }
}

/// Rejects text that is declared as JSON but is not, because `export` would fail for its folder.
pub(super) fn check_json(value: &[u8], content_type: &str) -> Result<(), Failure> {
    if Kind::of(content_type) == Kind::Json
        && let Ok(text) = str::from_utf8(value)
        && let Err(error) = serde_json::from_str::<IgnoredAny>(text.trim_start_matches('\u{feff}'))
    {
        return Err(Failure::usage(format!(
            "the value is not valid JSON at line {}, column {}; correct it, or pass another \
             --content-type",
            error.line(),
            error.column()
        )));
    }
    Ok(())
}

/// Rejects an untyped word for "false" in place of a Boolean, because programs take a string for true.
/// It passes if the current value cannot be read.
pub(super) async fn check_boolean(
    client: &Client,
    key: &[u8],
    value: &[u8],
) -> Result<(), Failure> {
    let word = value.trim_ascii();
    // An import accepts `NO` and `OFF` as text, such as a country code. In place of a Boolean they mean false.
    if !formats::is_word_for_false(word) && !matches!(word, b"NO" | b"OFF") {
        return Ok(());
    }
    let current_type = async {
        if !may_read(client, key).await {
            return None;
        }
        let current = client.get(key).raw().part(0..SETTING_MAX).await.ok()??;
        Type::of(&current.bytes, &current.meta.content_type).ok()
    };
    if timeout(ATTEMPT, current_type).await == Ok(Some(Type::Boolean)) {
        return Err(Failure::usage(
            "the key holds a Boolean, and programs would take this string for true; write false, or \
             pass --content-type text/plain to store the word",
        ));
    }
    Ok(())
}

/// A successful `put`.
pub(super) struct Written<'a> {
    pub(super) key: &'a [u8],
    pub(super) value: &'a [u8],
    pub(super) content_type: Option<&'a str>,
    pub(super) is_piped: bool,
    /// The last revision of the replaced value, if there was one.
    pub(super) replaced_at: Option<u64>,
    /// The command line that repeats the write, up to its key.
    pub(super) command: String,
}

impl Written<'_> {
    pub(super) async fn warn(&self, client: &Client) {
        let Self { key, value, .. } = self;
        if value.len() as u64 > SETTING_MAX || str::from_utf8(value).is_err() {
            return;
        }
        let Ok(new) = Type::of(value, self.content_type.unwrap_or_default()) else { return };
        // A content type states the intent, and null is a placeholder for any type.
        let old = match self.content_type {
            Some(_) => None,
            None => timeout(ATTEMPT, self.replaced_type(client, new)).await.ok().flatten(),
        };
        let old = old.filter(|old| *old != new && *old != Type::Null);
        let is_one_line = value.strip_suffix(b"\n").is_some_and(|line| !line.contains(&b'\n'));
        let has_newline = self.is_piped && is_one_line && !matches!(new, Type::List | Type::Map);
        if old.is_none() && !has_newline {
            return;
        }
        let command = self.command_for(old, has_newline);
        let why = match old.map(Type::name) {
            None => "the value ends with a newline; to store it without one".to_owned(),
            Some(old) => format!(
                "the value was {old}, and now reads as {}{}; if it should stay {old}",
                new.name(),
                if has_newline { " and ends with a newline" } else { "" }
            ),
        };
        show::warn_about([key], &format!("{why}, run: {command}"));
    }

    /// The command line that repeats the write with this type, and a placeholder for the value.
    fn command_for(&self, wanted: Option<Type>, is_piped: bool) -> String {
        const JSON: &str = " --content-type application/json";
        let (option, placeholder) = match wanted {
            None => ("", "VALUE"),
            Some(Type::String) => (" --content-type text/plain", "VALUE"),
            Some(Type::Boolean) => (JSON, "VALUE  # true or false"),
            Some(Type::Null | Type::Number | Type::List | Type::Map) => (JSON, "JSON"),
        };
        let separator = if self.key.starts_with(b"-") { " --" } else { "" };
        let key = show::text(shell_word(OsStr::from_bytes(self.key)).as_bytes());
        let command = format!("{}{option}{separator} {key}", self.command);
        if is_piped {
            format!("printf %s VALUE | {command}")
        } else {
            format!("{command} {placeholder}")
        }
    }

    async fn replaced_type(&self, client: &Client, new: Type) -> Option<Type> {
        let read = client.get(self.key).at_revision(self.replaced_at?).raw().part(0..SETTING_MAX);
        if !may_read(client, self.key).await {
            return None;
        }
        match read.await {
            Ok(old) => {
                let old = old.filter(|it| it.meta.size <= SETTING_MAX)?;
                // An untyped `False` is the mistake that this write corrects.
                let is_word = |word: &[u8]| old.bytes.trim_ascii().eq_ignore_ascii_case(word);
                if new == Type::Boolean
                    && (is_word(b"true") || is_word(b"false"))
                    && Type::of(b"true", &old.meta.content_type) == Ok(Type::Boolean)
                {
                    return None;
                }
                Type::of(&old.bytes, &old.meta.content_type).ok()
            }
            // The value was empty.
            Err(error) => error.is("range-not-satisfiable").then_some(Type::String),
        }
    }
}

/// Asks before a read, because a denied one would appear in the audit log.
async fn may_read(client: &Client, key: &[u8]) -> bool {
    client.whoami().await.is_ok_and(|caller| caller.rights.iter().any(|it| allows_reading(it, key)))
}

/// Ignores a permission whose scope is not UTF-8.
fn allows_reading(right: &CallerRight, key: &[u8]) -> bool {
    let binary = [&right.key_b64, &right.prefix_b64, &right.start_b64, &right.end_b64];
    right.verbs.iter().any(|verb| verb == "read")
        && binary.into_iter().all(Option::is_none)
        && right.key.as_ref().is_none_or(|it| key == it.as_bytes())
        && right.prefix.as_ref().is_none_or(|it| key.starts_with(it.as_bytes()))
        && right.start.as_ref().is_none_or(|it| key >= it.as_bytes())
        && right.end.as_ref().is_none_or(|it| key < it.as_bytes())
}
