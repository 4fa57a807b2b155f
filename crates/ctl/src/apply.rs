//! `mmapctl apply`: makes a prefix match a directory or a configuration file.

mod diff;
mod file;
mod filter;
mod source;

use std::collections::BTreeSet;
use std::path::PathBuf;

use bytes::Bytes;
use clap::Args;
use tokio::task::block_in_place;

use super::plan::{self, Change, Plan};
use super::{Common, Failure, Output, folder, key_file, show};
use client::Entry;
use filter::Exclusions;
use formats::Format;
use source::{Source, Wanted};

/// How many ignored files the warning names.
const NAMED_MAX: usize = 10;

/// Make a prefix match a directory or a configuration file.
#[derive(Args, Debug)]
pub struct Apply {
    /// A directory, whose files become keys, or a file as for `load`, whose settings do.
    path: PathBuf,
    /// The folder of keys, such as config/; a missing final slash is added.
    #[arg(long, value_parser = folder::prefix())]
    prefix: Bytes,
    /// Read the file as json (nested), yaml, toml, env, properties or csv.
    #[arg(long, value_parser = key_file::parse_format)]
    format: Option<Format>,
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
        let mut source = match (is_directory, self.format) {
            (true, None) => Source::read(&self.path, &self.exclusions),
            (true, Some(_)) => Err(Failure::usage("--format needs a file, not a directory")),
            (false, format) => block_in_place(|| file::read(&self.path, format, &self.prefix))
                .and_then(|keys| Source::of_file(&self.path, keys, &self.exclusions)),
        }
        .map_err(unchanged)?;
        let item = if is_directory { "file" } else { "setting" };
        warn_of_ignored(&source.ignored);
        let mut files = std::mem::take(&mut source.files);
        if self.prune && files.is_empty() {
            return Err(Failure::other(format!(
                "{} has no {item}s, so --prune would delete every key; use `del --prefix` for that",
                self.path.display()
            )));
        }
        let listing = common.client()?.list().prefix(&self.prefix).all().await;
        let mut puts = Vec::new();
        let mut deletes = Vec::new();
        let mut plan = Plan::default();
        for current in listing.map_err(Failure::of_read).map_err(unchanged)? {
            let path = self.path_of(&current.key);
            match files.remove(path) {
                Some(wanted) if wanted.value == current.value && !expires(&current) => {}
                Some(wanted) => puts.push((current.key.clone(), wanted, Some(current))),
                None if source.is_excluded(path).map_err(unchanged)? => {
                    plan.skipped.push((current.key, "excluded".into()));
                }
                None if self.prune => deletes.push(current),
                None => plan.skipped.push((current.key, format!("no {item}; --prune deletes it"))),
            }
        }
        let key_of = |path: Vec<u8>| Bytes::from([&self.prefix[..], &path].concat());
        puts.extend(files.into_iter().map(|(path, wanted)| (key_of(path), wanted, None)));
        puts.sort_by(|a, b| a.0.cmp(&b.0));

        let mut diff = |key: &[u8], old: &[u8], new: &[u8]| {
            if common.output != Output::Table {
                String::new()
            } else if source.is_secret(self.path_of(key)) {
                "  not shown, because git ignores the file\n".into()
            } else {
                diff::unified(old, new, is_directory)
            }
        };
        for (key, wanted, current) in puts {
            let mut detail =
                diff(&key, current.as_ref().map_or(&[], |it| &it.value), &wanted.value);
            if common.output == Output::Table && current.as_ref().is_some_and(expires) {
                detail += "  the key will no longer expire\n";
            }
            let change = Change::put(entry(key, wanted, current.as_ref()), current.as_ref());
            plan.steps.push(vec![change.with_detail(detail)]);
        }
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

    fn path_of<'a>(&self, key: &'a [u8]) -> &'a [u8] {
        key.get(self.prefix.len()..).unwrap_or_default()
    }
}

fn warn_of_ignored(paths: &BTreeSet<Vec<u8>>) {
    if paths.is_empty() {
        return;
    }
    let mut names: Vec<_> = paths.iter().take(NAMED_MAX).map(|path| show::text(path)).collect();
    if paths.len() > NAMED_MAX {
        names.push(format!("and {} more", paths.len() - NAMED_MAX));
    }
    show::aside(&format!(
        "warning: including files that git ignores: {}; pass --gitignore to skip them",
        names.join(", ")
    ));
}

fn expires(entry: &Entry) -> bool {
    entry.lease.is_some() || entry.ttl.is_some()
}

/// An existing key keeps its content type.
fn entry(key: Bytes, Wanted { value, content_type }: Wanted, current: Option<&Entry>) -> Entry {
    let content_type = current.map_or(content_type, |it| it.content_type.clone());
    Entry {
        size: value.len() as u64,
        key,
        value,
        content_type,
        create_revision: 0,
        mod_revision: 0,
        version: 0,
        lease: None,
        ttl: None,
    }
}
