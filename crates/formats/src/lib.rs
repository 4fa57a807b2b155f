//! Converts between configuration files and keys.
//!
//! Each setting becomes one key, and the names of nested maps are joined with `/`. Values keep
//! their spelling, so no reader converts a number or a date, or expands a variable. A list becomes
//! one JSON value. Error messages name lines and keys but never values, which may be secrets.

#![forbid(unsafe_code)]

mod csv;
mod env;
mod exports;
mod folders;
mod json;
mod properties;
mod toml;
mod tree;
mod yaml;

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use api::text::read_text;
pub use exports::{is_ambiguous, read_unless_export, repeated_name};

/// The largest file, in bytes.
pub const FILE_MAX: usize = 16 << 20;
/// The deepest nesting of maps and lists.
pub const DEPTH_MAX: usize = 32;

/// A format that can be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Nested JSON.
    Json,
    /// One YAML document.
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
            "json" => Self::Json,
            "yaml" | "yml" => Self::Yaml,
            "toml" => Self::Toml,
            "env" => Self::Env,
            "properties" => Self::Properties,
            "csv" | "tsv" => Self::Csv,
            _ => return None,
        })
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
    /// Nested JSON whose values are strings.
    Json,
    /// YAML whose values are strings.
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
    /// The value as it was written, without quotes and escapes.
    pub value: String,
    /// Whether the value is the JSON of a list or an empty map.
    pub is_json: bool,
    /// The line of the setting, from 1.
    pub line: usize,
}

/// Why a file cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invalid(String);

impl Invalid {
    fn at(line: usize, why: impl fmt::Display) -> Self {
        Self(format!("line {line}: {why}"))
    }

    fn set_twice(name: &str, first: usize, second: usize) -> Self {
        let earlier = if first == second { String::new() } else { format!("on line {first} and ") };
        Self(format!("{name:?} is set twice, {earlier}on line {second}; remove one"))
    }

    fn too_deep(line: usize) -> Self {
        Self::at(line, format!("maps and lists are nested more than {DEPTH_MAX} levels deep"))
    }
}

impl fmt::Display for Invalid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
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

/// Reads the settings of a file. Their keys are distinct.
///
/// # Errors
/// The file is malformed or exceeds a limit, or two settings have the same key.
pub fn read(format: Format, bytes: &[u8]) -> Result<Vec<Setting>, Invalid> {
    let text = decode(bytes)?;
    tree::flatten(&match format {
        Format::Json => json::read(&text)?,
        Format::Yaml => yaml::read(&text)?,
        Format::Toml => toml::read(&text)?,
        Format::Env => env::read(&text)?,
        Format::Properties => properties::read(&text)?,
        Format::Csv => csv::read(&text)?,
    })
}

/// Writes a file from which [`read`] returns exactly these keys and values.
///
/// # Errors
/// The format cannot hold one of the keys, or the file would be too large to read.
pub fn write(format: Writable, keys: &BTreeMap<Vec<u8>, Vec<u8>>) -> Result<String, Unwritable> {
    let mut pairs = Vec::with_capacity(keys.len());
    for (key, value) in keys {
        let unfit = |why| Unwritable::Key { key: key.clone(), why };
        let name = str::from_utf8(key).map_err(|_| unfit("its name is not UTF-8 text"))?;
        let value = str::from_utf8(value).map_err(|_| unfit("its value is not UTF-8 text"))?;
        if format == Writable::Env {
            env::check(name, value).map_err(unfit)?;
        }
        pairs.push((name, value));
    }
    let text = match format {
        Writable::Json => json::write(&pairs),
        Writable::Yaml => yaml::write(&pairs),
        Writable::Env => env::write(&pairs),
    };
    if text.len() > FILE_MAX { Err(Unwritable::TooLarge) } else { Ok(text) }
}

/// The file's text without byte-order marks, and with LF as its only line ending.
fn decode(bytes: &[u8]) -> Result<String, Invalid> {
    if bytes.len() > FILE_MAX {
        return Err(Invalid(format!(
            "a configuration file may have at most {} MiB",
            FILE_MAX >> 20
        )));
    }
    if bytes.starts_with(b"PK\x03\x04") {
        return Err(Invalid("this is a ZIP archive or a spreadsheet; save it as CSV".into()));
    }
    let text = read_text(bytes).map_err(|why| Invalid(why.to_string()))?.replace("\r\n", "\n");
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
