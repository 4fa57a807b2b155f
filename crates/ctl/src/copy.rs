//! `mmapctl cp` and `mv`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;
use clap::Args;

use super::missing_slash::Matches;
use super::past::only;
use super::plan::{Apply, Change, Plan, same_content};
use super::{Common, Failure, show};
use client::Entry;

#[derive(Args, Debug)]
pub struct Transfer {
    /// The existing key.
    source: OsString,
    /// The new key; it gets the same value, content type, and lease or time to live.
    destination: OsString,
    /// Treat both as prefixes.
    #[arg(long)]
    prefix: bool,
    /// Overwrite destination keys that have other values.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    apply: Apply,
}

impl Transfer {
    pub(super) async fn copy(&self, common: &Common) -> Result<(), Failure> {
        self.run(common, false).await
    }

    pub(super) async fn rename(&self, common: &Common) -> Result<(), Failure> {
        self.run(common, true).await
    }

    async fn run(&self, common: &Common, deletes_source: bool) -> Result<(), Failure> {
        let (from, to) = (self.source.as_bytes(), self.destination.as_bytes());
        // A second run would take the first run's results for sources.
        if from == to || (self.prefix && (from.starts_with(to) || to.starts_with(from))) {
            return Err(Failure::usage("the source and the destination overlap"));
        }
        let ends_in_word = String::from_utf8_lossy(to).ends_with(char::is_alphanumeric);
        if self.prefix && from.ends_with(b"/") && ends_in_word {
            let name = show::text(to);
            return Err(Failure::usage(format!(
                "the source is a folder, but its keys' names would be appended directly to \
                 {name:?}; add the final slash to the destination"
            )));
        }
        let client = common.client()?;
        let list =
            |name| if self.prefix { client.list().prefix(name) } else { only(&client, name) };
        let sources = list(from).all().await.map_err(Failure::of_read)?;
        if sources.is_empty() {
            show::warn_if_wildcard(from);
            return Err(Failure::not_found(format!("no key matches {:?}", show::text(from))));
        }
        Matches::default().with(from, sources.iter().map(|it| &*it.key)).check(from, "")?;
        let existing = list(to).all().await.map_err(Failure::of_read)?;
        let mut plan = Plan::default();
        for source in sources {
            let key = Bytes::from([to, source.key.get(from.len()..).unwrap_or_default()].concat());
            let current =
                existing.binary_search_by(|it| it.key.cmp(&key)).ok().map(|at| &existing[at]);
            let is_equal = current.map(|current| same_content(current, &source));
            if is_equal == Some(false) && !self.force {
                return Err(Failure::precondition(format!(
                    "key {:?} exists with another value, so nothing was changed: pass --force to overwrite it",
                    show::text(&key)
                )));
            }
            if deletes_source || is_equal != Some(true) {
                let delete = deletes_source.then(|| Change::delete(&source));
                let put = Change::put(Entry { key, ..source }, current);
                plan.steps.push([put].into_iter().chain(delete).collect());
            }
        }
        plan.run(common, &self.apply, "run the command again").await
    }
}
