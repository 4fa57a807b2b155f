//! `mmapctl diff`.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry as Slot;
use std::ops::ControlFlow;
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;
use clap::Args;

use super::archives::FromArchive;
use super::history::author;
use super::past::When;
use super::plan::same_content;
use super::prefix::Prefix;
use super::{ArchiveReader, ArchivedChange, Common, Failure, Output, advice, show};
use client::{Difference, Entry};
use keyrange::KeyRange;

/// How many rows are collected before the widths of the columns are set.
const ROWS: usize = 1000;

/// Show the keys that changed since an earlier time or revision.
#[derive(Args, Debug)]
#[command(mut_arg("prefix", |it| it.help("Compare only keys with this prefix [default: all keys]")))]
pub struct Diff {
    #[command(flatten)]
    prefix: Prefix,
    #[command(flatten)]
    when: When,
    /// Compare with this revision instead of the newest.
    #[arg(long, value_name = "N")]
    to: Option<u64>,
    #[command(flatten)]
    archive: FromArchive,
}

impl Diff {
    pub(super) fn asks_a_cluster(&self) -> bool {
        self.archive.url.is_none()
    }

    pub(super) async fn run(
        &self,
        common: &Common,
        reader: &dyn ArchiveReader,
    ) -> Result<(), Failure> {
        if self.when.revision.or(self.when.at).is_none() {
            return Err(When::missing());
        }
        let prefix = self.prefix.get()?.unwrap_or_default().as_bytes();
        show::warn_if_final_wildcard(prefix);
        let Some(url) = &self.archive.url else {
            return advice::or_archive(self.in_history(common, prefix).await, common, self.when)
                .await;
        };
        let mut differences = Differences::default();
        let query = self.archive.query(self.when.revision, self.when.at, KeyRange::prefix(prefix));
        let period =
            reader.read_changes(url, query, self.to, &mut |it| differences.add(it)).await?;
        show::aside(&format!("comparing the archive {period}"));
        let mut printer = Printer::new(common.output);
        differences.finish(same_content).try_for_each(|found| printer.print(&found))?;
        printer.finish()
    }

    async fn in_history(&self, common: &Common, prefix: &[u8]) -> Result<(), Failure> {
        let client = common.client()?;
        let from = self.when.require(client.list().prefix(prefix)).await?;
        let mut diff = client.diff(prefix, from, self.to);
        let mut printer = Printer::new(common.output);
        while !show::gone()
            && let Some(found) = diff.next().await.map_err(Failure::of_read)?
        {
            printer.print(&found)?;
        }
        printer.finish()
    }
}

/// Folds a sequence of changes into what `GET /v1/diff` returns for it. Its size depends on the
/// keys that exist at either end, not on the number of changes.
#[derive(Default)]
pub(super) struct Differences(BTreeMap<Bytes, Difference>);

impl Differences {
    pub(super) fn add(&mut self, change: ArchivedChange) -> ControlFlow<()> {
        let ArchivedChange { reason, by, key, before, after, .. } = change;
        let mut slot = match self.0.entry(key) {
            Slot::Occupied(slot) => slot,
            Slot::Vacant(slot) => {
                slot.insert_entry(Difference::new(before.map(|it| it.entry), None))
            }
        };
        let found = slot.get_mut();
        found.to = after.map(|it| it.entry);
        found.reason = Some(reason);
        found.by = by;
        if found.from.is_none() && found.to.is_none() {
            slot.remove();
        }
        ControlFlow::Continue(())
    }

    /// The differences in key order.
    pub(super) fn finish(
        self,
        is_same: fn(&Entry, &Entry) -> bool,
    ) -> impl Iterator<Item = Difference> {
        self.0.into_values().filter(move |found| match found {
            Difference { from: Some(from), to: Some(to), .. } => !is_same(from, to),
            Difference { .. } => true,
        })
    }
}

struct Printer {
    output: Output,
    table: show::Table,
    rows: Vec<Vec<String>>,
}

impl Printer {
    fn new(output: Output) -> Self {
        let table = show::Table::new(&["CHANGE", "KEY", "BEFORE", "AFTER", "BY"]);
        Self { output, table, rows: Vec::new() }
    }

    fn print(&mut self, found: &Difference) -> Result<(), Failure> {
        let Difference { from, to, .. } = found;
        let (change, key) = match (from, to) {
            (Some(_), Some(entry)) => ("changed", &entry.key),
            (None, Some(entry)) => ("created", &entry.key),
            (Some(entry), None) => ("deleted", &entry.key),
            (None, None) => return Ok(()),
        };
        let value =
            |side: &Option<Entry>| show::maybe(side.as_ref().map(|it| show::short(&it.value)));
        match self.output {
            Output::Json => show::json(found)?,
            Output::Raw => show::bytes(&[key, &b"\n"[..]].concat())?,
            Output::Table => {
                let by = author(found.by.as_deref(), found.reason);
                self.rows.push(vec![change.into(), show::text(key), value(from), value(to), by]);
            }
        }
        if self.rows.len() == ROWS {
            self.table.rows(&std::mem::take(&mut self.rows))?;
        }
        Ok(())
    }

    fn finish(mut self) -> Result<(), Failure> {
        if self.output == Output::Table { self.table.rows(&self.rows) } else { Ok(()) }
    }
}
