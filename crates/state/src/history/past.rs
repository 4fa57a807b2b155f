//! Historical queries over key ranges. Each reads the events of the history once, so its cost does
//! not depend on the number of keys.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;

use super::reason::{Cause, Reason};
use crate::command::KeyRange;
use crate::history::{self, Before, History, Kind, end_of, event_key};
use crate::record::Record;
use crate::trees::Budgeted;
use crate::view::View;
use store::{Arena, StoreError, Tree};

/// What one revision did to a range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevisionSummary {
    pub revision: u64,
    /// See [`Change::wall_ms`](crate::Change::wall_ms).
    pub wall_ms: u64,
    /// How many keys it wrote.
    pub puts: u64,
    /// How many keys it deleted.
    pub deletes: u64,
    /// The smallest of these keys.
    pub first: Vec<u8>,
    /// The largest of these keys.
    pub last: Vec<u8>,
    /// Why the first key changed.
    pub reason: Reason,
    /// See [`Change::by`](crate::Change::by).
    pub by: Option<String>,
}

impl RevisionSummary {
    /// Starts with one key, which is not counted yet.
    fn new(revision: u64, key: &[u8], cause: Cause<'_>) -> Self {
        Self {
            revision,
            wall_ms: cause.wall_ms,
            puts: 0,
            deletes: 0,
            first: key.to_vec(),
            last: key.to_vec(),
            reason: cause.reason,
            by: cause.by(),
        }
    }

    fn extend_to(&mut self, key: &[u8], reason: Reason) {
        if key < &self.first[..] {
            key.clone_into(&mut self.first);
            self.reason = reason;
        } else if key > &self.last[..] {
            key.clone_into(&mut self.last);
        }
    }
}

/// Defines a point in time, for the history and for archives: it is the state before the first
/// change for which this holds. Stamps come from different nodes' clocks, so they are not sorted.
/// An unknown stamp is 0.
#[must_use]
pub fn is_stamped_after(stamp_ms: u64, time_ms: u64) -> bool {
    stamp_ms > time_ms
}

impl View {
    /// The revision before the history's first change that [`is_stamped_after`] `time_ms`, and that
    /// change's revision. Each is `None` if the history has no such change. The search ends
    /// early, with a meaningless result, once `proceed` returns `false`.
    pub fn changes_around(
        &self,
        time_ms: u64,
        proceed: &mut dyn FnMut() -> bool,
    ) -> Result<(Option<u64>, Option<u64>), StoreError> {
        const PAGE: usize = 512;
        let mut before = None;
        loop {
            let page =
                self.revisions(&KeyRange::ALL, (before.unwrap_or(0), u64::MAX), false, PAGE)?;
            for change in &page {
                if is_stamped_after(change.wall_ms, time_ms) {
                    return Ok((before, Some(change.revision)));
                }
                before = Some(change.revision);
            }
            if page.len() < PAGE || !proceed() {
                return Ok((before, None));
            }
        }
    }

    /// The latest stamp of the history's last 256 revisions up to and including `revision`; 0 if
    /// none has one. Earlier revisions do not count, so a wrong stamp soon ceases to matter.
    pub fn newest_stamp_ms(&self, revision: u64) -> Result<u64, StoreError> {
        const REVISIONS: usize = 256;
        let history = History::new(&self.snapshot)?;
        let start = event_key(end_of(self.compact_revision()));
        let mut stamps = BTreeMap::new();
        let mut end = end_of(revision);
        // All changes of a revision have the same stamp, and there can be millions of them.
        while stamps.len() < REVISIONS {
            let high = event_key(end);
            let mut events = self.snapshot.scan(
                Tree::History,
                Bound::Excluded(&start),
                Bound::Excluded(&high),
                true,
            );
            let Some((id, stored)) = events.next()? else { break };
            let ((at, _), event) = history::decode(id, stored)?;
            stamps.insert(at, history.stamp_ms(at, &event)?);
            end = (at, 0);
        }
        let deletions = history.deletions();
        for (at, _) in deletions.after(self.compact_revision()) {
            if at <= revision {
                stamps.insert(at, deletions.wall_ms(at));
            }
        }
        Ok(stamps.into_values().rev().take(REVISIONS).max().unwrap_or(0))
    }

    /// The stamp of the history's first change after `revision`; 0 if there is none, or it has no
    /// stamp. The cost does not depend on the size of that change.
    pub fn first_stamp_ms(&self, revision: u64) -> Result<u64, StoreError> {
        let history = History::new(&self.snapshot)?;
        let deletions = history.deletions();
        let deferred = deletions.after(revision).next().map(|(at, _)| (at, deletions.wall_ms(at)));
        let mut events = history.scan_from((revision.saturating_add(1), 0));
        let mut stored = None;
        if let Some((id, bytes)) = events.next()? {
            let ((at, _), event) = history::decode(id, bytes)?;
            stored = Some((at, history.stamp_ms(at, &event)?));
        }
        Ok(deferred.into_iter().chain(stored).min().map_or(0, |(_, stamp_ms)| stamp_ms))
    }

    /// The number of keys in each range after `revision`. The ranges are in order and do not
    /// overlap. The caller has checked the revision with [`View::kept`].
    pub fn counts_at(&self, ranges: &[KeyRange], revision: u64) -> Result<Vec<u64>, StoreError> {
        if ranges.is_empty() {
            return Ok(Vec::new());
        }
        let history = History::new(&self.snapshot)?;
        let stored = |range| {
            history.deletions().count_at(&mut Budgeted::unlimited(&self.snapshot), range, revision)
        };
        let mut counts = ranges.iter().map(stored).collect::<Result<Vec<_>, _>>()?;
        history.each_after(revision, |_, event| {
            let next = ranges.partition_point(|range| &range.start[..] <= event.key);
            let Some(at) = next.checked_sub(1).filter(|at| ranges[*at].contains(event.key)) else {
                return Ok(());
            };
            // The oldest event is undone first, so a count may be below zero in between.
            counts[at] = counts[at].wrapping_add_signed(match (event.kind, event.before) {
                (Kind::Delete, _) => 1,
                (Kind::Put, Before::Nothing | Before::Deleted(_)) => -1,
                (Kind::Put, Before::Stored(_) | Before::Moved { .. }) => 0,
            });
            Ok(())
        })?;
        Ok(counts)
    }

    /// The first `most` keys of a range that were written or deleted after the revision `from`, up
    /// to and including `to`. The caller has checked `from` with [`View::kept`].
    pub fn changed_between(
        &self,
        range: &KeyRange,
        (from, to): (u64, u64),
        most: usize,
    ) -> Result<BTreeSet<Bytes>, StoreError> {
        let mut keys = BTreeSet::<Bytes>::new();
        // Returns whether the key is among the first ones so far.
        let mut offer = |key: &[u8]| {
            let is_early = keys.len() < most || keys.last().is_some_and(|last| key <= &last[..]);
            if is_early && !keys.contains(key) {
                keys.insert(Bytes::copy_from_slice(key));
                if keys.len() > most {
                    keys.pop_last();
                }
            }
            is_early
        };
        let history = History::new(&self.snapshot)?;
        let mut events = history.scan_from((from.saturating_add(1), 0));
        while let Some((id, stored)) = events.next()? {
            let ((revision, _), event) = history::decode(id, stored)?;
            if revision > to {
                break;
            }
            if range.contains(event.key) {
                offer(event.key);
            }
        }
        let deletions = history.deletions();
        let unfinished = deletions.after(from).take_while(|(revision, _)| *revision <= to);
        for part in unfinished.flat_map(|(_, parts)| parts) {
            part.visit(
                deletions,
                &mut Budgeted::unlimited(&self.snapshot),
                range,
                &mut |key, _| offer(key),
            )?;
        }
        Ok(keys)
    }

    /// [`Change::reason`](crate::Change::reason) and [`Change::by`](crate::Change::by) of a key's
    /// last change up to and including `revision`. `None`: the history has no such change.
    pub fn last_cause(
        &self,
        key: &[u8],
        revision: u64,
    ) -> Result<Option<(Reason, Option<String>)>, StoreError> {
        let history = History::new(&self.snapshot)?;
        let arena = Arena::default();
        Ok(history.last_cause(key, revision, &arena)?.map(|cause| (cause.reason, cause.by())))
    }

    /// The revisions after `from`, up to and including `to`, that changed a range: the oldest
    /// `most` in order, or the newest in `reverse` order.
    pub fn revisions(
        &self,
        range: &KeyRange,
        (from, to): (u64, u64),
        reverse: bool,
        most: usize,
    ) -> Result<Vec<RevisionSummary>, StoreError> {
        let history = History::new(&self.snapshot)?;
        let from = from.max(self.compact_revision());
        let mut found = BTreeMap::<u64, RevisionSummary>::new();
        let [start, end] = [from, to.max(from)].map(|revision| event_key(end_of(revision)));
        let mut events = self.snapshot.scan(
            Tree::History,
            Bound::Excluded(&start),
            Bound::Included(&end),
            reverse,
        );
        while let Some((id, stored)) = events.next()? {
            let ((revision, _), event) = history::decode(id, stored)?;
            if found.len() >= most && !found.contains_key(&revision) {
                break;
            }
            if !range.contains(event.key) {
                continue;
            }
            let summary = match found.entry(revision) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => {
                    let summary = RevisionSummary::new(revision, event.key, event.cause);
                    let wall_ms = history.stamp_ms(revision, &event)?;
                    new.insert(RevisionSummary { wall_ms, ..summary })
                }
            };
            summary.extend_to(event.key, event.cause.reason);
            match event.kind {
                Kind::Put => summary.puts += 1,
                Kind::Delete => summary.deletes += 1,
            }
        }
        let deletions = history.deletions();
        let source = &mut Budgeted::unlimited(&self.snapshot);
        for (revision, parts) in deletions.after(from).take_while(|(at, _)| *at <= to) {
            for part in parts {
                let mut left = part.left_in(deletions, source, range)?;
                let cause = deletions.cause(part.place);
                let mut end = |key: &[u8], _: Record<'_>| {
                    let new = || RevisionSummary::new(revision, key, cause);
                    let summary = found.entry(revision).or_insert_with(new);
                    summary.extend_to(key, cause.reason);
                    summary.deletes += std::mem::take(&mut left);
                    false
                };
                for from_end in [false, true] {
                    part.visit_in_order(deletions, source, range, from_end, &mut end)?;
                }
            }
        }
        let next = || if reverse { found.pop_last() } else { found.pop_first() };
        Ok(std::iter::from_fn(next).take(most).map(|(_, summary)| summary).collect())
    }
}
