//! The content of the files, line by line, for `mmapd dump`.
//!
//! The keys are those of the newest state known to be committed, as in `mmapd export`. If an entry
//! is corrupt, they are those before it. If the database is corrupt, they are what can be read of
//! the last checkpoint. In both cases the last line says so.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Files, Newest, absent, time_left};
use raft::types::{Index, LogId, NodeId};
use state::{Deletions, Item, Range, Record, View};
use store::inspect::{
    DbInspector, DbVisitor, Finding, Findings, LogReport, WhichCheckpoint, inspect_log,
};
use store::{DbState, Entry, StoreError, Tree};

/// One line of `mmapd dump`.
#[derive(Debug)]
pub enum Line<'a> {
    /// The log as a whole.
    Log(&'a LogReport),
    Entry(&'a Entry),
    /// An entry that cannot be read.
    Lost(Index, Option<LogId>),
    /// The state that the keys show, and how many keys it has.
    State(&'a DbState, u64),
    /// A key, its record, and its remaining TTL in milliseconds.
    Key(&'a [u8], Record<'a>, Option<u64>),
    /// Corruption of the database.
    Wrong(&'a Finding),
    End(Counts),
}

/// How many lines there were of each kind.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    pub entries: u64,
    pub keys: u64,
    /// Parts that cannot be read.
    pub damaged: u64,
    /// Whether the dump has all selected keys of the newest committed state.
    pub complete: bool,
}

/// What [`Files::dump`] should show.
#[derive(Clone, Debug, Default)]
pub struct Wanted {
    /// Whether to show the log.
    pub log: bool,
    /// Whether to show the database.
    pub db: bool,
    /// Only keys with this prefix are shown.
    pub prefix: Vec<u8>,
    /// The members of the cluster in case the files do not name them.
    pub members: BTreeMap<NodeId, String>,
    /// Address space for the database.
    pub map_max: u64,
}

/// Emits and counts lines until the consumer stops.
struct Lines<'s> {
    show: &'s mut dyn FnMut(Line<'_>) -> bool,
    counts: Counts,
    has_enough: bool,
}

impl Lines<'_> {
    /// Emits a line. Returns `false` once the consumer has stopped.
    fn show(&mut self, line: Line<'_>) -> bool {
        match line {
            Line::Entry(_) => self.counts.entries += 1,
            Line::Key(..) => self.counts.keys += 1,
            Line::Lost(..) | Line::Wrong(_) => self.counts.damaged += 1,
            Line::Log(_) | Line::State(..) | Line::End(_) => {}
        }
        self.has_enough |= !(self.show)(line);
        !self.has_enough
    }
}

impl Files {
    /// Shows the content of the files, entry by entry and key by key, until `show` returns `false`.
    /// Returns whether everything could be read.
    ///
    /// # Errors
    /// `Io` if the operating system refuses to read, or if the wanted file does not exist.
    /// Corruption is shown, not returned.
    pub fn dump(
        &self,
        wanted: &Wanted,
        show: &mut dyn FnMut(Line<'_>) -> bool,
    ) -> Result<bool, StoreError> {
        let mut lines = Lines { show, counts: Counts::default(), has_enough: false };
        let mut is_intact = true;
        if wanted.log {
            is_intact = self.dump_log(&mut lines)?;
        }
        if wanted.db && !lines.has_enough {
            self.dump_db(wanted, &mut lines)?;
        }
        if !lines.has_enough {
            let counts = lines.counts;
            lines.show(Line::End(counts));
        }
        Ok(is_intact && lines.counts.damaged == 0)
    }

    fn dump_log(&self, lines: &mut Lines<'_>) -> Result<bool, StoreError> {
        let report = inspect_log(&*self.disk, &self.log, &mut |_| {})?;
        if !report.found {
            return Err(absent(&self.log, "there is no log"));
        }
        lines.show(Line::Log(&report));
        for place in report.first().0..=report.last().index.0 {
            if lines.has_enough {
                break;
            }
            match report.entry(Index(place)) {
                Some(entry) => lines.show(Line::Entry(&entry)),
                None => {
                    let id = report.identity(Index(place)).map(|(id, _)| id);
                    lines.show(Line::Lost(Index(place), id))
                }
            };
        }
        Ok(report.findings.is_empty())
    }

    fn dump_db(&self, wanted: &Wanted, lines: &mut Lines<'_>) -> Result<(), StoreError> {
        let mut findings = Findings::default();
        let file = DbInspector::open(&*self.disk, &self.db, &mut findings)?;
        findings.list.iter().all(|finding| lines.show(Line::Wrong(finding)));
        let file = file.ok_or_else(|| absent(&self.db, "there is no database"))?;
        let mut pages = Pages { is_whole: true };
        file.walk(WhichCheckpoint::Newest, &mut pages);
        if pages.is_whole && file.state().is_some() {
            let newest = self.newest_readable(&wanted.members, wanted.map_max);
            let (newest, damage) = match newest {
                Ok((newest, damage)) => (Some(newest), damage),
                Err(error) => (None, Some(error)),
            };
            if let Some(error) = &damage {
                let (file, why) = (self.db.display().to_string(), error.to_string());
                let what = "newest state";
                lines.show(Line::Wrong(&Finding { file, what, why, ..Finding::default() }));
            }
            if let Some(newest) = newest {
                show_newest(&newest, &wanted.prefix, lines)?;
                lines.counts.complete &= damage.is_none();
                return Ok(());
            }
        }
        let snapshot = file.snapshot(WhichCheckpoint::Newest).map(Arc::new);
        let Some((state, snapshot)) = file.state().zip(snapshot) else { return Ok(()) };
        if lines.show(Line::State(state, state::keys(&snapshot))) {
            // If the deletions are unreadable, the walk reports the corruption.
            let deletions = Deletions::of(&snapshot).unwrap_or_default();
            let (prefix, view) = (&wanted.prefix[..], View::new(snapshot));
            let mut keys = ReadableKeys { prefix, deletions, view, lines };
            file.walk(WhichCheckpoint::Newest, &mut keys);
        }
        Ok(())
    }
}

fn show_newest(newest: &Newest, prefix: &[u8], lines: &mut Lines<'_>) -> Result<(), StoreError> {
    let mut failed = None;
    if lines.show(Line::State(&newest.state, newest.view.keys())) {
        newest.view.scan(&Range::prefix(prefix), |Item { key, record }| {
            match newest.time_left(&record) {
                Ok(left) => lines.show(Line::Key(key, record, left)),
                Err(error) => {
                    failed = Some(error);
                    false
                }
            }
        })?;
    }
    lines.counts.complete = failed.is_none();
    failed.map_or(Ok(()), Err)
}

/// Finds out whether all pages can be read.
struct Pages {
    is_whole: bool,
}

impl DbVisitor for Pages {
    fn pair(&mut self, tree: Tree, _: &[u8], value: &[u8]) -> bool {
        self.is_whole &= tree != Tree::Kv || Record::decode(value).is_some();
        self.is_whole
    }

    fn wrong(&mut self, _: Finding) -> bool {
        self.is_whole = false;
        false
    }

    fn read(&mut self, _: u64) {}
}

/// Shows the keys of a checkpoint, as far as its pages can be read.
struct ReadableKeys<'a, 'l, 's> {
    prefix: &'a [u8],
    deletions: Deletions,
    view: View,
    lines: &'l mut Lines<'s>,
}

impl DbVisitor for ReadableKeys<'_, '_, '_> {
    fn pair(&mut self, tree: Tree, key: &[u8], value: &[u8]) -> bool {
        if tree != Tree::Kv || !key.starts_with(self.prefix) {
            return true;
        }
        match Record::decode(value) {
            Some(record) if self.deletions.deleted_at(key, &record).is_some() => true,
            Some(record) => {
                // An unreadable lease cannot be renewed, so the key expires immediately.
                let left = time_left(&self.view, &record).unwrap_or(Some(1));
                self.lines.show(Line::Key(key, record, left))
            }
            None => {
                let why = format!("the value of key \"{}\" is not a record", key.escape_ascii());
                self.wrong(Finding { what: "record", why, ..Finding::default() })
            }
        }
    }

    fn wrong(&mut self, finding: Finding) -> bool {
        self.lines.show(Line::Wrong(&finding))
    }

    fn read(&mut self, _: u64) {}
}
