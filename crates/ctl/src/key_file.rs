//! The file of keys that `load` and `apply` read: an export, or a configuration file.
//!
//! An export may have any size, so it is read once to check it and again for its keys. A
//! configuration file is limited in size, and its settings are held in memory.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::path::Path;

use indicatif::ProgressBar;

use super::{Failure, show};
use api::exported::{Exported, ReadError, Refusal, Shape, Summary, read_exported};
use api::text::not_text;
use formats::{FILE_MAX, Format, Setting};

/// The longest key that a node accepts.
const KEY_MAX: usize = 4096;
/// A larger export is not checked for a second reading as nested JSON.
const AMBIGUOUS_MAX: usize = 1 << 20;

/// Parses `--format`.
pub(super) fn parse_format(name: &str) -> Result<Format, &'static str> {
    Format::named(name).ok_or("expected json, yaml, toml, env, properties or csv")
}

/// How to read a file.
#[derive(Clone, Copy)]
pub(super) struct Options<'a> {
    pub(super) format: Option<Format>,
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
    Export(File),
    Settings(Vec<Setting>),
}

impl<'a> KeyFile<'a> {
    /// Reads and checks the whole file. `-` is standard input.
    pub(super) fn open(path: &'a Path, options: Options<'a>) -> Result<Self, Failure> {
        let (content, summary) = Self::read(path, options).map_err(|why| failure(path, &why))?;
        Ok(Self { path, options, content, summary })
    }

    fn read(path: &Path, options: Options<'_>) -> Result<(Content, Summary), String> {
        let unreadable = |error: io::Error| error.to_string();
        let configuration = |settings: Result<Vec<Setting>, formats::Invalid>| {
            let settings = settings.map_err(|why| why.to_string())?;
            for Setting { key, line, .. } in &settings {
                check_key(options.prefix, key.as_bytes())
                    .map_err(|why| format!("line {line}: {why}"))?;
            }
            let summary = Summary { keys: settings.len() as u64, ..Summary::default() };
            Ok((Content::Settings(settings), summary))
        };
        // A pipe may never end, so it is not copied if the format has a size limit.
        let limit = if options.format.is_some() { FILE_MAX as u64 + 1 } else { u64::MAX };
        let file = open_rewindable(path, limit).map_err(unreadable)?;
        if let Some(format) = options.format {
            let bytes = start(&file, FILE_MAX).map_err(unreadable)?;
            return configuration(formats::read(format, &bytes));
        }

        let export = read_exported::<()>(&file, options.shape, &mut |it| {
            check_key(options.prefix, &it.key).map_err(Refusal::Unfit)
        });
        if let Ok(summary) = &export
            && (summary.keys > 0 || options.shape.is_some())
        {
            let bytes = start(&file, AMBIGUOUS_MAX).map_err(unreadable)?;
            let is_silent = summary.guessed.is_none() && options.shape.is_none();
            if is_silent && bytes.len() <= AMBIGUOUS_MAX && formats::is_ambiguous(&bytes) {
                show::aside("read the file as an export; --format json makes each field a key");
            }
            // Released versions load such a file, so this is not an error.
            if let Some(why) = formats::repeated_name(&bytes) {
                show::aside(&format!("warning: {}", show::text(why.to_string().as_bytes())));
            }
            return Ok((Content::Export(file), summary.clone()));
        }
        let bytes = start(&file, FILE_MAX).map_err(unreadable)?;
        if options.shape.is_none()
            && let Some(settings) = formats::read_unless_export(Format::of_path(path), &bytes)
        {
            return configuration(settings);
        }
        match export {
            Ok(summary) => Ok((Content::Export(file), summary)),
            Err(error @ ReadError::Content(_)) => Err(describe(&error) + &advice(&bytes)),
            Err(error @ (ReadError::Input(_) | ReadError::Failed(()))) => Err(describe(&error)),
        }
    }

    /// Calls `take` for each key, including its prefix.
    pub(super) fn for_each(
        self,
        bar: &ProgressBar,
        take: &mut dyn FnMut(Exported) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let Self { path, options, content, .. } = self;
        let mut take = |it: Exported| {
            bar.inc(1);
            take(Exported { key: [options.prefix, &it.key].concat(), ..it })
        };
        match content {
            Content::Settings(settings) => settings.into_iter().map(exported).try_for_each(take),
            Content::Export(mut file) => {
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

/// The file's first `limit` bytes, and one more if the file is longer.
fn start(mut file: &File, limit: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.take(limit as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn check_key(prefix: &[u8], key: &[u8]) -> Result<(), String> {
    match prefix.len() + key.len() {
        1..=KEY_MAX => Ok(()),
        len => Err(format!("a key has {len} bytes, and 1 to {KEY_MAX} are allowed")),
    }
}

fn exported(Setting { key, value, is_json, .. }: Setting) -> Exported {
    let content_type = if is_json { "application/json" } else { "text/plain; charset=utf-8" };
    Exported {
        key: key.into(),
        value: value.into(),
        content_type: content_type.into(),
        ttl: None,
        leased: false,
    }
}

/// What to do if a file that failed as an export is a configuration file.
fn advice(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    match text.trim_start_matches(api::text::is_blank).chars().next() {
        _ if text.contains('\0') => String::new(),
        Some('{') if bytes.len() > FILE_MAX => {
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
        ReadError::Content(why) => why.clone(),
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
