//! `mmapctl apply` and `import`: make a prefix match a directory or a configuration file.

mod diff;
mod file;
mod filter;
mod source;

use std::collections::BTreeSet;
use std::path::PathBuf;

use bytes::Bytes;
use clap::Args;
use tokio::task::block_in_place;

use super::key_file::{FormatArgs, Options};
use super::plan::{self, Change, Plan};
use super::retyping::{InvalidJson, Retyping};
use super::shape::FileShape;
use super::{Common, Failure, Output, folder, show};
use api::document::Kind;
use api::exported::Exported;
use client::{Cmp, Compare, Entry};
use filter::Exclusions;
use formats::name_keys;
use source::{Source, Wanted};

/// The most keys that a writing transaction can compare.
const COMPARED_MAX: usize = 100_000;

const EXCLUDED: &str = "excluded";

const IMPORT_HELP: &str = "\
Each setting becomes a key, and nested names are joined with /. Strings are stored as text, and all
other values as JSON. A list is one value, as is a map with a slash in a name. The format comes from
the file's extension or --format.

All changes form one revision, which `undo` reverses. If they do not fit in one transaction (2048 by
default), nothing is written; `apply --typed` splits them instead.

Values are shown only on a terminal, and only if the variable CI is not set.";

/// Store a configuration file's settings with their types, atomically.
#[derive(Args, Debug)]
#[command(after_help = IMPORT_HELP)]
#[command(mut_arg("path", |it| {
    it.value_name("FILE").help("A JSON, YAML, TOML, .env, properties or CSV file; - for standard input")
}))]
#[command(mut_arg("prune", |it| it.help("Delete keys that are not in the file")))]
#[command(mut_arg("typed", |it| it.hide(true)))]
pub struct Import {
    #[command(flatten)]
    apply: Apply,
}

impl Import {
    pub(super) async fn run(self, common: &Common) -> Result<(), Failure> {
        Apply { typed: true, is_import: true, ..self.apply }.run(common).await
    }
}

/// Make a prefix match a directory or a configuration file.
#[derive(Args, Debug)]
pub struct Apply {
    /// A directory, whose files become keys, or a file as for `load`, whose settings do.
    path: PathBuf,
    /// The folder of keys, such as config/; a missing final slash is added.
    #[arg(long, value_parser = folder::prefix())]
    prefix: Bytes,
    #[command(flatten)]
    format: FormatArgs,
    /// Read the file as `mmapctl import` does, instead of keeping the spelling of its values.
    #[arg(long)]
    typed: bool,
    #[arg(skip)]
    is_import: bool,
    /// Delete keys that have no file or setting.
    #[arg(long)]
    prune: bool,
    /// Like --dry-run, but exit with code 1 if there are changes.
    #[arg(long)]
    check: bool,
    #[command(flatten)]
    exclusions: Exclusions,
    #[command(flatten)]
    options: plan::Apply,
}

impl Apply {
    pub(super) async fn run(mut self, common: &Common) -> Result<(), Failure> {
        let unchanged = |failure: Failure| failure.more("nothing was changed");
        let is_directory = self.path.is_dir();
        let (mut source, retyping) = self.read(is_directory).map_err(unchanged)?;
        // Unless this holds, an existing key keeps its content type.
        let changes_type = |wanted: &Wanted, current: &Entry| {
            retyping.applies(&wanted.value, &wanted.content_type, current)
        };
        let item = if is_directory { "file" } else { "setting" };
        if !source.skipped.is_empty() && !self.exclusions.gitignore {
            show::aside(&format!("skipping what git ignores: {}", name_keys(&source.skipped)));
        }
        let mut files = std::mem::take(&mut source.files);
        if self.prune && files.is_empty() {
            return Err(Failure::other(format!(
                "{} has no {item}s, so --prune would delete every key; use `del --prefix` for that",
                self.path.display()
            )));
        }
        let key_of = |path: &[u8]| [&self.prefix[..], path].concat();
        let settings = files.iter().map(|(path, it)| (key_of(path), &*it.value, &*it.content_type));
        let shape = self.typed.then(|| FileShape::of(settings));
        let listing = common.client()?.list().prefix(&self.prefix).all().await;
        let listing = listing.map_err(Failure::of_read).map_err(unchanged)?;
        let prefix_guard = self.prefix_guard(&listing, files.len());
        let mut puts = Vec::new();
        let mut deletes = Vec::new();
        let mut kept = Vec::new();
        let mut stale = BTreeSet::new();
        for current in listing {
            let path = self.path_of(&current.key);
            match files.remove(path) {
                Some(wanted)
                    if wanted.value == current.value
                        && !expires(&current)
                        && !changes_type(&wanted, &current) => {}
                Some(wanted) => puts.push((current.key.clone(), wanted, Some(current))),
                None if source.is_excluded(path).map_err(unchanged)? => {
                    if !self.exclusions.gitignore && source.is_stale(path, &current.value) {
                        stale.insert(path.to_vec());
                    }
                    kept.push((current, EXCLUDED.to_owned()));
                }
                None if self.prune => deletes.push(current),
                None => kept.push((current, format!("no {item}; --prune deletes it"))),
            }
        }
        if !stale.is_empty() {
            return Err(Failure::other(format!(
                "git ignores files that differ from their keys: {}; nothing was changed. Store one \
                 with --exclude '!NAME', or keep their keys with --gitignore",
                name_keys(&stale)
            )));
        }
        if let Some(shape) = shape {
            shape.check(kept.iter().map(|(entry, _)| entry))?;
            shape
                .warn_about_emptied(kept.iter().filter(|(_, why)| why != EXCLUDED).map(|it| &it.0));
        }
        let skipped = kept.into_iter().map(|(entry, why)| (entry.key, why)).collect();
        let mut plan = Plan { skipped, is_atomic: self.is_import, prefix_guard, ..Plan::default() };
        puts.extend(files.into_iter().map(|(path, wanted)| (key_of(&path).into(), wanted, None)));
        puts.sort_by(|a, b| a.0.cmp(&b.0));

        let shows_values = show::may_show_values(common.output);
        let mut diff = |key: &[u8], old: &[u8], new: &[u8]| {
            if !shows_values {
                String::new()
            } else if source.is_secret(self.path_of(key)) {
                "  not shown, because git ignores the file\n".into()
            } else {
                diff::unified(old, new, is_directory)
            }
        };
        let (mut untyped, mut malformed) = (Vec::new(), Vec::new());
        for (key, mut wanted, current) in puts {
            let mut detail =
                diff(&key, current.as_ref().map_or(&[], |it| &it.value), &wanted.value);
            if common.output == Output::Table && current.as_ref().is_some_and(expires) {
                detail += "  the key will no longer expire\n";
            }
            if let Some(current) = &current
                && !changes_type(&wanted, current)
            {
                wanted.content_type.clone_from(&current.content_type);
            }
            let Wanted { value, mut content_type } = wanted;
            match InvalidJson::of(&value, &content_type, current.as_ref()) {
                Some(InvalidJson::StoreAsText) => {
                    content_type = Exported::new(Vec::new(), value.to_vec()).content_type;
                }
                Some(InvalidJson::StoreUntyped) => {
                    content_type.clear();
                    untyped.push(key.clone());
                }
                Some(InvalidJson::Reject) => malformed.push(key.clone()),
                None => {}
            }
            if let Some(current) = &current
                && common.output == Output::Table
            {
                let [old, new] = [&current.content_type, &content_type].map(|it| type_name(it));
                if old != new {
                    detail += &format!("  the type changes from {old} to {new}\n");
                }
            }
            let change = Change::put(plan::new_entry(key, value, content_type), current.as_ref());
            plan.steps.push(vec![change.with_detail(detail)]);
        }
        if !malformed.is_empty() {
            return Err(Failure::other(format!(
                "{}: the key holds a JSON object or array, but the new value is not valid JSON; nothing \
                 was changed. Correct the value, or delete the key first",
                name_keys(&malformed)
            )));
        }
        show::warn_about(untyped, "the value is not valid JSON, so it gets no content type");
        // If the plan needs several transactions, a renamed key is never missing.
        for current in deletes {
            let detail = diff(&current.key, &current.value, &[]);
            plan.steps.push(vec![Change::delete(&current).with_detail(detail)]);
        }

        let has_drift = !plan.steps.is_empty();
        self.options.dry_run |= self.check;
        plan.run(common, &self.options, "run the command again").await?;
        if self.check && has_drift {
            return Err(Failure::other(format!("the keys differ from {}", self.path.display())));
        }
        Ok(())
    }

    fn read(&self, is_directory: bool) -> Result<(Source, Retyping), Failure> {
        if !is_directory {
            let options = Options {
                args: &self.format,
                typed: self.typed,
                shape: None,
                prefix: &self.prefix,
            };
            let (settings, retyping) = block_in_place(|| file::read(&self.path, options))?;
            Ok((Source::of_file(&self.path, settings, &self.exclusions)?, retyping))
        } else if self.typed || self.format.is_given() {
            Err(Failure::usage(
                "this needs a file, not a directory; `apply` without --typed, --format or --document \
                 stores each file of a directory as one key",
            ))
        } else {
            Ok((Source::read(&self.path, &self.exclusions)?, Retyping::Never))
        }
    }

    /// Keeps two imports that change different keys from leaving a mixture of their files.
    fn prefix_guard(&self, stored: &[Entry], settings: usize) -> Option<Compare> {
        let newest = stored.iter().map(|it| it.mod_revision).max().unwrap_or(0);
        // Each change has its own guard too.
        let fits = 2 * stored.len() + settings <= COMPARED_MAX;
        (self.is_import && fits)
            .then(|| Compare::mod_revision(&self.prefix, Cmp::Lt, newest + 1).with_prefix())
    }

    fn path_of<'a>(&self, key: &'a [u8]) -> &'a [u8] {
        key.get(self.prefix.len()..).unwrap_or_default()
    }
}

pub(crate) fn expires(entry: &Entry) -> bool {
    entry.lease.is_some() || entry.ttl.is_some()
}

fn type_name(content_type: &str) -> &'static str {
    match Kind::of(content_type) {
        Kind::Json => "JSON",
        Kind::Untyped => "none",
        Kind::Text => "text",
    }
}
