//! Converts between configuration files and keys.
//!
//! Each setting becomes one key, and the names of nested maps are joined with `/`. A list becomes one
//! JSON value. Other values keep their spelling, unless [`Options::typed`] is set, and are JSON if
//! that spelling allows it. Messages name lines and keys but never values, which may be secrets.

#![forbid(unsafe_code)]

mod csv;
mod documents;
mod env;
mod exports;
mod folders;
mod json;
mod properties;
mod scalar;
mod toml;
mod tree;
mod warnings;
mod yaml;

use std::fmt;
use std::path::Path;

use api::document::{Map, Value};
use api::text::{NO_BREAK_SPACE, NotText, read_text};
pub use env::needs_shell;
pub use exports::{
    format_unless_export, is_ambiguous, is_map_of_strings, is_nested_json, repeated_name,
    wrapped_names,
};
use folders::Item;
pub use scalar::is_word_for_false;
pub use warnings::name_keys;
use warnings::{Warning, Warnings};

/// The largest file, in bytes.
pub const FILE_MAX: usize = 16 << 20;
/// The deepest nesting of maps and lists.
pub const DEPTH_MAX: usize = 32;

/// A format that can be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Nested JSON, which may have comments and trailing commas.
    Json,
    /// YAML.
    Yaml,
    /// TOML.
    Toml,
    /// `NAME=value` lines.
    Env,
    /// Java properties.
    Properties,
    /// A table with the columns `key` and `value`.
    Csv,
}

impl Format {
    /// The format with this name or file extension, in any case.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Some(match name.to_ascii_lowercase().as_str() {
            "json" | "jsonc" => Self::Json,
            "yaml" | "yml" => Self::Yaml,
            "toml" => Self::Toml,
            "env" => Self::Env,
            "properties" => Self::Properties,
            "csv" | "tsv" => Self::Csv,
            _ => return None,
        })
    }

    /// Whether the format has maps, and tells strings from other values.
    #[must_use]
    pub fn has_types(self) -> bool {
        matches!(self, Self::Json | Self::Yaml | Self::Toml)
    }

    /// The format that a file's name implies. `.env.production` counts as `.env`.
    #[must_use]
    pub fn of_path(path: &Path) -> Option<Self> {
        let name = path.file_name()?.to_string_lossy();
        let (_, extension) = name.rsplit_once('.')?;
        Self::named(extension).or(name.starts_with(".env.").then_some(Self::Env))
    }
}

/// A format that can be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writable {
    /// Nested JSON.
    Json,
    /// YAML.
    Yaml,
    /// Assignments that a POSIX shell can source.
    Env,
}

impl Writable {
    /// The format with this name, in any case.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        match Format::named(name)? {
            Format::Json => Some(Self::Json),
            Format::Yaml => Some(Self::Yaml),
            Format::Env => Some(Self::Env),
            Format::Toml | Format::Properties | Format::Csv => None,
        }
    }
}

/// One setting of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    /// The key, without a prefix.
    pub key: String,
    /// The value. A string is without quotes and escapes.
    pub value: String,
    /// Whether the value is JSON rather than a string.
    pub is_json: bool,
    /// The line of the setting, from 1.
    pub line: usize,
}

impl Setting {
    /// The content type with which the value is stored.
    #[must_use]
    pub fn content_type(&self) -> &'static str {
        if self.is_json { "application/json" } else { "text/plain; charset=utf-8" }
    }
}

/// How to read a file.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options<'a> {
    /// Return settings from which [`api::document::assemble`] rebuilds the file's data. Otherwise
    /// values keep their spelling, and one such as `1.10` becomes a string.
    pub typed: bool,
    /// The documents to merge, counted from 1. A file with several documents requires this.
    pub documents: &'a [usize],
}

/// The content of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parsed {
    /// The settings. Their keys are distinct.
    pub settings: Vec<Setting>,
    /// What the reader guessed or left out.
    pub warnings: Vec<String>,
}

/// A file that was written from keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// The file's content.
    pub text: String,
    /// The keys whose JSON is written as a string, because it would not load back as the same key,
    /// bytes and type. Empty for [`Writable::Env`], which has only strings.
    pub quoted: Vec<String>,
}

/// Why a file cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invalid {
    message: String,
    cause: Cause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    /// The message already points at the no-break space.
    NoBreakSpace,
    Other,
}

impl Invalid {
    fn new(message: String) -> Self {
        Self { message, cause: Cause::Other }
    }

    fn caused_by(self, cause: Cause) -> Self {
        Self { cause, ..self }
    }

    fn at(line: usize, why: impl fmt::Display) -> Self {
        Self::new(format!("line {line}: {why}"))
    }

    fn set_twice(name: &str, first: usize, second: usize) -> Self {
        let earlier = if first == second { String::new() } else { format!("on line {first} and ") };
        Self::new(format!("{name:?} is set twice, {earlier}on line {second}; remove one"))
    }

    /// Points out what copying from a web page leaves in a file.
    fn with_paste_hint(self, text: &str) -> Self {
        if text.trim_start().starts_with("```") {
            Self::new(format!("{self}; remove the Markdown fence around the text"))
        } else if self.cause != Cause::NoBreakSpace
            && let Some(at) = text.find(NO_BREAK_SPACE)
        {
            Self::new(format!("{self}; note the no-break space on line {}", Lines::of(text).at(at)))
        } else {
            self
        }
    }

    fn too_deep(line: usize) -> Self {
        Self::at(line, format!("maps and lists are nested more than {DEPTH_MAX} levels deep"))
    }
}

impl fmt::Display for Invalid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Invalid {}

/// Why keys cannot be written as a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unwritable {
    /// The format cannot hold this key or its value.
    Key {
        /// The key, as it was passed.
        key: Vec<u8>,
        /// The cause.
        why: &'static str,
    },
    /// The file would exceed [`FILE_MAX`].
    TooLarge,
}

/// Reads the settings of a file.
///
/// # Errors
/// The file is malformed or exceeds a limit, or two settings have the same key.
pub fn read(format: Format, bytes: &[u8], options: Options<'_>) -> Result<Parsed, Invalid> {
    let is_latin1 = format == Format::Properties
        && bytes.len() <= FILE_MAX
        && matches!(read_text(bytes), Err(NotText::Other { .. }));
    let latin1: Option<String> = is_latin1.then(|| bytes.iter().copied().map(char::from).collect());
    let text = decode(latin1.as_ref().map_or(bytes, String::as_bytes))?;
    let mut warnings = Warnings::default();
    let single = |document| vec![(1, document)];
    let documents = match format {
        Format::Json => json::read(&text).map(single),
        Format::Yaml => yaml::read(&text, options.typed),
        Format::Toml => toml::read(&text, options.typed, &mut warnings).map(single),
        Format::Env => env::read(&text, options.typed, &mut warnings).map(single),
        Format::Properties => properties::read(&text),
        Format::Csv => csv::read(&text).map(single),
    }
    .map_err(|why| why.with_paste_hint(&text))?;
    let document = documents::select(&documents, options.documents)?;
    let settings = tree::flatten(&document, format, options.typed, &mut warnings)?;
    for Setting { key, value, .. } in &settings {
        if is_latin1 && !(key.is_ascii() && value.is_ascii()) {
            warnings.add(Warning::Latin1, key);
        }
    }
    Ok(Parsed { settings, warnings: warnings.messages() })
}

/// Writes a typed document as YAML that has the same meaning in versions 1.1 and 1.2.
#[must_use]
pub fn to_yaml(document: &Map) -> String {
    yaml::write(document, yaml::Numbers::Portable)
}

/// Writes a typed document as indented JSON.
#[must_use]
pub fn to_json(document: &Map) -> String {
    serde_json::to_string_pretty(document).expect("all names are strings") + "\n"
}

/// Whether a file can have this value both with and without quotes, so that [`read`] returns it as a
/// string or as JSON. This holds for `false`, `5` and `[1,2]`, but not for `1.10` or `{"a":1}`.
#[must_use]
pub fn can_be_unquoted(value: &[u8]) -> bool {
    let Ok(text) = str::from_utf8(value) else { return false };
    Value::read(value, "").is_ok_and(|json| folders::loads_back("", text, &json))
}

/// Writes a file from which [`read`] returns exactly these keys and bytes. `entries` has keys, values
/// and content types, sorted by key.
///
/// # Errors
/// The format cannot hold one of the keys, or the file would be too large to read.
pub fn write<'a>(
    format: Writable,
    entries: impl IntoIterator<Item = (&'a [u8], &'a [u8], &'a str)>,
) -> Result<Written, Unwritable> {
    let (mut pairs, mut values) = (Vec::new(), Vec::new());
    for (key, value, content_type) in entries {
        let unfit = |why| Unwritable::Key { key: key.into(), why };
        let name = str::from_utf8(key).map_err(|_| unfit("its name is not UTF-8 text"))?;
        let text = str::from_utf8(value).map_err(|_| unfit("its value is not UTF-8 text"))?;
        if format == Writable::Env {
            env::check(name, text).map_err(unfit)?;
        }
        pairs.push((name, text));
        values.push(match Value::read(value, content_type) {
            Ok(json) if !matches!(&json, Value::Text(it) if it == text) => Some(json),
            Ok(_) | Err(_) => None,
        });
    }
    let items = pairs.iter().zip(&values).map(|(&(key, text), json)| {
        let json = json.as_ref().filter(|json| folders::loads_back(key, text, json));
        Item { key, text, json }
    });
    let mut items: Vec<_> = items.collect();
    let text = match format {
        Writable::Json => json::write(&items).unwrap_or_else(|| {
            items.iter_mut().for_each(|it| it.json = None);
            json::write_export(&items)
        }),
        Writable::Yaml => yaml::write(&folders::nest(&items), yaml::Numbers::Verbatim),
        Writable::Env => env::write(&pairs),
    };
    if text.len() > FILE_MAX {
        return Err(Unwritable::TooLarge);
    }
    let mut quoted = Vec::new();
    for (item, json) in items.iter().zip(&values) {
        if format != Writable::Env && json.is_some() && item.json.is_none() {
            quoted.push(item.key.to_owned());
        }
    }
    Ok(Written { text, quoted })
}

/// The file's text without byte-order marks, and with LF as its only line ending.
fn decode(bytes: &[u8]) -> Result<String, Invalid> {
    if bytes.len() > FILE_MAX {
        return Err(Invalid::new(format!(
            "a configuration file may have at most {} MiB",
            FILE_MAX >> 20
        )));
    }
    if bytes.starts_with(b"PK\x03\x04") {
        return Err(Invalid::new("this is a ZIP archive or a spreadsheet; save it as CSV".into()));
    }
    let text = read_text(bytes).map_err(|why| Invalid::new(why.to_string()))?.replace("\r\n", "\n");
    // The YAML parser would take a NUL for the end of the file.
    match text.find('\0') {
        Some(at) => {
            Err(Invalid::at(Lines::of(&text).at(at), "a NUL byte; this is not a text file"))
        }
        None => Ok(text),
    }
}

/// The offsets of a text's line ends.
struct Lines(Vec<usize>);

impl Lines {
    fn of(text: &str) -> Self {
        Self(text.match_indices('\n').map(|(at, _)| at).collect())
    }

    /// The number of the line that contains this offset, from 1.
    fn at(&self, offset: usize) -> usize {
        1 + self.0.partition_point(|end| *end < offset)
    }
}
