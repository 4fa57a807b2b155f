//! The file of keys that `load`, `apply` and `import` read: an export, or a configuration file.
//!
//! An export may have any size, so it is read once to check it and again for its keys. A
//! configuration file is limited in size, and its settings are held in memory.

use std::collections::{BTreeSet, HashSet};
use std::fs::File;
use std::hash::BuildHasher;
use std::io::{self, Read, Seek};
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use indicatif::ProgressBar;

use super::retyping::Retyping;
use super::{Failure, show};
use api::exported::{Exported, ReadError, Refusal, Shape, Summary, read_exported};
use api::text::{not_text, read_text};
use formats::{FILE_MAX, Format, Parsed, Setting};

/// The longest key that a node accepts.
const KEY_MAX: usize = 4096;
/// A larger export is not checked for a second reading as nested JSON.
const AMBIGUOUS_MAX: usize = 1 << 20;
/// Only this many keys of an export are checked for repeats, which bounds the memory.
const REMEMBERED_MAX: usize = 100_000;

#[derive(Args, Debug)]
#[group(skip)]
pub(super) struct FormatArgs {
    /// Read the file as json (nested), yaml, toml, env, properties or csv.
    #[arg(long, value_parser = parse_format)]
    format: Option<Format>,
    /// Merge these documents of a YAML or properties file in order, such as 1,3.
    #[arg(long = "document", value_name = "NUMBERS", value_delimiter = ',')]
    documents: Vec<usize>,
}

impl FormatArgs {
    pub(super) fn is_given(&self) -> bool {
        self.format.is_some() || !self.documents.is_empty()
    }
}

fn parse_format(name: &str) -> Result<Format, &'static str> {
    Format::named(name).ok_or("expected json, yaml, toml, env, properties or csv")
}

/// The options that choose how to read an ambiguous file.
#[derive(Args, Debug)]
pub struct ShapeArgs {
    /// Read a lone {"key":"a","value":"b"} as one key, named a.
    #[arg(long, conflicts_with = "map")]
    lines: bool,
    /// Read a lone {"key":"a","value":"b"} as two keys, named key and value.
    #[arg(long)]
    map: bool,
}

impl ShapeArgs {
    /// The reading that the user asked for.
    pub fn preferred(&self) -> Option<Shape> {
        self.lines.then_some(Shape::Lines).or(self.map.then_some(Shape::Map))
    }

    /// Tells the user which reading was guessed, and how to choose the other.
    pub fn explain(guessed: Shape) -> &'static str {
        match guessed {
            Shape::Lines => {
                "read the object as one key and its value; --map makes each field a key"
            }
            Shape::Map => "read each field of the object as a key; --lines reads it as one key",
        }
    }
}

/// How to read a file.
#[derive(Clone, Copy)]
pub(super) struct Options<'a> {
    pub(super) args: &'a FormatArgs,
    pub(super) typed: bool,
    pub(super) shape: Option<Shape>,
    /// Prepended to each key.
    pub(super) prefix: &'a [u8],
}

/// A file whose keys are all valid.
pub(super) struct KeyFile<'a> {
    path: &'a Path,
    options: Options<'a>,
    content: Content,
    pub(super) summary: Summary,
}

enum Content {
    Export {
        file: File,
        /// It may as well be a configuration file whose values are all strings.
        has_types: bool,
    },
    Settings(Vec<Setting>, Format),
}

impl<'a> KeyFile<'a> {
    /// Reads and checks the whole file. `-` is standard input.
    pub(super) fn open(path: &'a Path, options: Options<'a>) -> Result<Self, Failure> {
        let (content, summary) = Self::read(path, options).map_err(|why| failure(path, &why))?;
        Ok(Self { path, options, content, summary })
    }

    fn read(path: &Path, options: Options<'_>) -> Result<(Content, Summary), String> {
        let unreadable = |error: io::Error| error.to_string();
        let format = options.args.format;
        // A pipe may never end, so it is not copied if the format has a size limit.
        let limit = if format.is_some() { FILE_MAX as u64 + 1 } else { u64::MAX };
        let file = open_rewindable(path, limit).map_err(unreadable)?;
        if format.is_some() || (options.typed && options.shape.is_none()) {
            let bytes = start(&file, FILE_MAX).map_err(unreadable)?;
            if let Some(format) =
                format.or_else(|| formats::is_nested_json(&bytes).then_some(Format::Json))
            {
                return read_settings(format, &bytes, options);
            }
        }

        let mut repeats = Repeats::default();
        let export = read_exported::<()>(&file, options.shape, &mut |it| {
            repeats.see(&it.key);
            check_key(options.prefix, &it.key).map_err(Refusal::Unfit)
        });
        if let Ok(summary) = &export
            && (summary.keys > 0 || options.shape.is_some())
        {
            let bytes = start(&file, AMBIGUOUS_MAX).map_err(unreadable)?;
            warn_about_export(&bytes, summary, &repeats, options);
            let has_types = summary.guessed.is_none()
                && options.shape.is_none()
                && formats::is_map_of_strings(&bytes);
            return Ok((Content::Export { file, has_types }, summary.clone()));
        }
        let bytes = start(&file, FILE_MAX).map_err(unreadable)?;
        if options.shape.is_none()
            && let Some(format) = formats::format_unless_export(Format::of_path(path), &bytes)
        {
            return read_settings(format, &bytes, options);
        }
        // A corrupt export, or one that `start` has cut off, still gets advice.
        let text = read_text(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes));
        match export {
            Ok(summary) => Ok((Content::Export { file, has_types: false }, summary)),
            Err(ReadError::Content { .. }) if options.typed && !text.contains(['\0', '{']) => {
                Err("the format is unknown; pass --format yaml, toml, env, properties or csv"
                    .into())
            }
            Err(error @ ReadError::Content { .. }) => {
                Err(describe(&error) + &advice(&text, bytes.len()))
            }
            Err(error @ (ReadError::Input(_) | ReadError::Failed(()))) => Err(describe(&error)),
        }
    }

    pub(super) fn is_export(&self) -> bool {
        matches!(self.content, Content::Export { .. })
    }

    pub(super) fn retyping(&self) -> Retyping {
        let has_types = match self.content {
            Content::Export { has_types, .. } => has_types,
            Content::Settings(_, format) => format.has_types(),
        };
        match (self.options.typed, has_types) {
            (true, _) => Retyping::Always,
            (false, true) => Retyping::WhereStated,
            (false, false) => Retyping::Never,
        }
    }

    /// Calls `take` for each key, including its prefix.
    pub(super) fn for_each(
        self,
        bar: &ProgressBar,
        take: &mut dyn FnMut(Exported) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let Self { path, options, content, summary } = self;
        let mut take = |mut it: Exported| {
            if options.typed && summary.base64_key.is_some() {
                let value =
                    STANDARD.decode(&it.value).map_err(|why| failure(path, &why.to_string()))?;
                it = Exported::new(it.key, value);
            }
            bar.inc(1);
            take(Exported { key: [options.prefix, &it.key].concat(), ..it })
        };
        match content {
            Content::Settings(settings, _) => settings.into_iter().map(exported).try_for_each(take),
            Content::Export { mut file, .. } => {
                file.rewind().map_err(|error| failure(path, &error.to_string()))?;
                match read_exported(file, options.shape, &mut |it| {
                    take(it).map_err(Refusal::Failed)
                }) {
                    Ok(_) => Ok(()),
                    Err(ReadError::Failed(failure)) => Err(failure),
                    Err(error) => Err(failure(path, &describe(&error))),
                }
            }
        }
    }
}

fn read_settings(
    format: Format,
    bytes: &[u8],
    options: Options<'_>,
) -> Result<(Content, Summary), String> {
    let reading = formats::Options { typed: options.typed, documents: &options.args.documents };
    let Parsed { settings, warnings } =
        formats::read(format, bytes, reading).map_err(|why| why.to_string())?;
    for Setting { key, line, .. } in &settings {
        check_key(options.prefix, key.as_bytes()).map_err(|why| format!("line {line}: {why}"))?;
    }
    warnings.iter().for_each(|warning| show::aside(&format!("warning: {warning}")));
    if options.typed && format == Format::Env {
        let names = settings.iter().map(|it| &it.key);
        show::warn_about(
            names.filter(|name| name.bytes().any(|byte| byte.is_ascii_lowercase())),
            "`mmapctl run` converts names to upper case; use `mmapctl run --keep-case`",
        );
    }
    let summary = Summary { keys: settings.len() as u64, ..Summary::default() };
    Ok((Content::Settings(settings, format), summary))
}

/// Finds the keys that an export has more than once.
#[derive(Default)]
struct Repeats {
    hashes: HashSet<u64>,
    keys: BTreeSet<Vec<u8>>,
}

impl Repeats {
    fn see(&mut self, key: &[u8]) {
        let hash = self.hashes.hasher().hash_one(key);
        if self.hashes.contains(&hash) {
            self.keys.insert(key.into());
        } else if self.hashes.len() < REMEMBERED_MAX {
            self.hashes.insert(hash);
        }
    }
}

/// Released versions load these files, so none of this is an error. `bytes` is the file's start.
fn warn_about_export(bytes: &[u8], summary: &Summary, repeats: &Repeats, options: Options<'_>) {
    if summary.guessed.is_none() && options.shape.is_none() {
        let why = "read the file as an export; --format json makes each field a key";
        let wrapped = formats::wrapped_names(bytes);
        if wrapped.is_empty() && formats::is_ambiguous(bytes) {
            show::aside(why);
        }
        show::warn_about(wrapped, why);
    }
    match formats::repeated_name(bytes) {
        Some(why) => show::aside(&format!("warning: {why}")),
        None => show::warn_about(&repeats.keys, "set twice in the file; remove one"),
    }
    if options.typed {
        let why = "decoded this and all other values from base64, as Consul does; `load` stores them \
                   as they are";
        show::warn_about(&summary.base64_key, why);
    } else if let Some(warning) = summary.base64_warning() {
        show::aside(&format!("warning: {warning}"));
    }
}

/// Input that cannot be read twice is copied to a temporary file, up to `limit` bytes.
fn open_rewindable(path: &Path, limit: u64) -> io::Result<File> {
    let copied = |input: &mut dyn Read| {
        let mut copy = tempfile::tempfile()?;
        io::copy(&mut input.take(limit), &mut copy)?;
        copy.rewind()?;
        Ok(copy)
    };
    if path.as_os_str() == "-" {
        return copied(&mut io::stdin().lock());
    }
    let mut file = File::open(path)?;
    if file.metadata()?.is_file() { Ok(file) } else { copied(&mut file) }
}

/// The file's first `limit` bytes, and one more if the file is longer. Rewinds the file.
fn start(mut file: &File, limit: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.take(limit as u64 + 1).read_to_end(&mut bytes)?;
    file.rewind()?;
    Ok(bytes)
}

fn check_key(prefix: &[u8], key: &[u8]) -> Result<(), String> {
    match prefix.len() + key.len() {
        1..=KEY_MAX => Ok(()),
        len => Err(format!("a key has {len} bytes, and 1 to {KEY_MAX} are allowed")),
    }
}

fn exported(setting: Setting) -> Exported {
    Exported {
        content_type: setting.content_type().into(),
        key: setting.key.into(),
        value: setting.value.into(),
        ttl: None,
        leased: false,
    }
}

/// What to do if a file that failed as an export is a configuration file.
fn advice(text: &str, file_bytes: usize) -> String {
    match text.trim_start_matches(api::text::is_blank).chars().next() {
        _ if text.contains('\0') => String::new(),
        Some('{') if file_bytes > FILE_MAX => {
            format!(". Only exports may exceed {} MiB", FILE_MAX >> 20)
        }
        Some('{') => ". If the file is nested JSON and not an export, pass --format json".into(),
        Some(_) | None => {
            ". YAML, TOML, .env, properties and CSV need their extension or --format".into()
        }
    }
}

fn describe<E>(error: &ReadError<E>) -> String {
    match error {
        ReadError::Content { why, .. } => why.clone(),
        ReadError::Input(error) => {
            not_text(error).map_or_else(|| error.to_string(), |it| it.to_string())
        }
        ReadError::Failed(_) => "a key was not accepted".into(),
    }
}

/// A parser's message may quote a character of the file.
pub(super) fn failure(path: &Path, why: &str) -> Failure {
    Failure::other(show::text(format!("{}: {why}", path.display()).as_bytes()))
}
