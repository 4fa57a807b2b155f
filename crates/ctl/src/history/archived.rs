//! `mmapctl history --from`. An archive is read from its oldest change on, so only the newest rows
//! so far are kept in memory.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;

use super::{History, LIMIT, print_end, print_revisions, print_versions};
use crate::{
    ArchiveReader, ArchivedChange, ArchivedPeriod, ArchivedVersion, Failure, Output, show,
};
use api::encoding::encode_key;
use api::moment::{self, format_time};
use client::{Change, PastRevision, Reason, RevisionPage};
use keyrange::KeyRange;

/// The most bytes of values that one command lists. `--before` continues.
const VALUE_BYTES: usize = 64 << 20;

pub(super) async fn list(
    options: &History,
    url: &str,
    reader: &dyn ArchiveReader,
    output: Output,
) -> Result<(), Failure> {
    if options.limit == Some(0) || options.before == Some(0) {
        return Err(Failure::usage("--limit and --before must be at least 1"));
    }
    if let Some(at) = options.at {
        show::aside(&format!("reading the changes up to {}", moment::local(at)));
    }
    let key = options.target.name.as_bytes();
    let limit = usize::try_from(options.limit.unwrap_or(LIMIT)).unwrap_or(usize::MAX);
    let next_before = if options.target.is_prefix {
        let mut summaries = Newest::new(limit);
        let range = KeyRange::prefix(key);
        let period = read(options, url, reader, range, |it| summaries.count(it)).await?;
        summaries.print_as_revisions(&period, output)?
    } else {
        let mut versions = Newest::new(limit);
        let period = read(options, url, reader, KeyRange::key(key), |it| versions.add(it)).await?;
        if versions.rows.is_empty() {
            let key = show::text(key);
            return Err(Failure::not_found(format!("{key:?} did not change in that period")));
        }
        versions.print_as_versions(&period, output)?
    };
    print_end(next_before, None, output);
    Ok(())
}

/// Passes the range's changes to `add`, up to `--at` or `--before`.
async fn read(
    options: &History,
    url: &str,
    reader: &dyn ArchiveReader,
    range: KeyRange,
    mut add: impl FnMut(ArchivedChange),
) -> Result<ArchivedPeriod, Failure> {
    let mut visit = |change: ArchivedChange| {
        if options.at.is_some_and(|at| change.time_ms > at) {
            return ControlFlow::Break(());
        }
        add(change);
        ControlFlow::Continue(())
    };
    let (query, to) = (options.archive.query(None, None, range), options.before.map(|it| it - 1));
    let period = reader.read_changes(url, query, to, &mut visit).await?;
    show::aside(&format!("read all changes in the archive {period}"));
    Ok(period)
}

/// The newest rows that fit the limits, oldest first, each with its bytes of values.
struct Newest<T> {
    rows: VecDeque<(T, usize)>,
    limit: usize,
    bytes: usize,
    has_older: bool,
}

impl<T> Newest<T> {
    fn new(limit: usize) -> Self {
        Self { rows: VecDeque::new(), limit, bytes: 0, has_older: false }
    }

    fn push(&mut self, row: T, bytes: usize) {
        self.bytes += bytes;
        while (self.rows.len() >= self.limit || self.bytes > VALUE_BYTES)
            && let Some((_, dropped)) = self.rows.pop_front()
        {
            self.bytes -= dropped;
            self.has_older = true;
        }
        self.rows.push_back((row, bytes));
    }

    fn next_before(&self, revision: impl Fn(&T) -> u64) -> Option<u64> {
        self.rows.front().filter(|_| self.has_older).map(|(row, _)| revision(row))
    }

    fn into_newest_first(self) -> impl Iterator<Item = T> {
        self.rows.into_iter().rev().map(|(row, _)| row)
    }
}

impl Newest<Change> {
    fn add(&mut self, change: ArchivedChange) {
        let ArchivedChange { revision, time_ms, reason, by, key, before, after } = change;
        let prev_revision = before.as_ref().map(|it| it.entry.mod_revision);
        let listed = self.rows.back().map(|(last, _)| last.revision);
        // The replaced value may be older than the archive. Only its author is unknown then.
        if let Some(ArchivedVersion { entry, time_ms }) = before.filter(|_| prev_revision > listed)
        {
            self.push_change(Change::new(key.clone(), entry.mod_revision, Some(entry)), time_ms);
        }
        let mut change = Change::new(key, revision, after.map(|it| it.entry));
        change.prev_revision = prev_revision;
        change.reason = reason;
        change.by = by;
        self.push_change(change, time_ms);
    }

    fn push_change(&mut self, mut change: Change, time_ms: u64) {
        change.at = format_time(time_ms);
        let bytes = change.value.len();
        self.push(change, bytes);
    }

    /// Returns the value of `--before` that continues the list.
    fn print_as_versions(
        self,
        period: &ArchivedPeriod,
        output: Output,
    ) -> Result<Option<u64>, Failure> {
        let mut past = client::History::default();
        past.revision = period.to;
        past.oldest_revision = period.oldest_revision();
        past.next_before = self.next_before(|it| it.revision);
        past.complete_since = Some(moment::utc(period.from_ms));
        past.changes = self.into_newest_first().collect();
        print_versions(&past, output)?;
        Ok(past.next_before)
    }
}

/// What one revision did to the prefix.
struct Summary {
    revision: u64,
    time_ms: u64,
    by: Option<String>,
    puts: u64,
    deletes: u64,
    /// The smallest key, and why it changed.
    first: (Bytes, Reason),
    last: Bytes,
}

impl Summary {
    fn finish(self) -> PastRevision {
        let Self { revision, time_ms, by, puts, deletes, first: (first, reason), last } = self;
        let (key, key_b64) = encode_key(&first);
        let (last_key, last_key_b64) = if last == first { (None, None) } else { encode_key(&last) };
        let at = format_time(time_ms);
        PastRevision {
            revision,
            at,
            puts,
            deletes,
            key,
            key_b64,
            last_key,
            last_key_b64,
            reason,
            by,
        }
    }
}

impl Newest<Summary> {
    fn count(&mut self, change: ArchivedChange) {
        let ArchivedChange { revision, time_ms, reason, by, key, after, .. } = change;
        let (puts, deletes) = (u64::from(after.is_some()), u64::from(after.is_none()));
        let Some((summary, _)) = self.rows.back_mut().filter(|(it, _)| it.revision == revision)
        else {
            let first = (key.clone(), reason);
            return self
                .push(Summary { revision, time_ms, by, puts, deletes, first, last: key }, 0);
        };
        summary.puts += puts;
        summary.deletes += deletes;
        if key < summary.first.0 {
            summary.first = (key, reason);
        } else if key > summary.last {
            summary.last = key;
        }
    }

    /// Returns the value of `--before` that continues the list.
    fn print_as_revisions(
        self,
        period: &ArchivedPeriod,
        output: Output,
    ) -> Result<Option<u64>, Failure> {
        let next_before = self.next_before(|it| it.revision);
        let page = RevisionPage {
            revision: period.to,
            items: self.into_newest_first().map(Summary::finish).collect(),
            more: next_before.is_some(),
            next_before,
            oldest_revision: period.oldest_revision(),
            complete_since: Some(moment::utc(period.from_ms)),
        };
        print_revisions(&page, output)?;
        Ok(next_before)
    }
}
