//! Deletes ranges and leases, either immediately or deferred to later sweeps.

use std::ops::Bound;

use bytes::Bytes;

use super::{Deletion, LATE, PIECE, Part, Place, UNCOUNTED, deletion_key};
use crate::command::KeyRange;
use crate::history::reason::{Cause, Reason};
use crate::keys::txn::Answers;
use crate::leases::claims::lease_locks_prefix;
use crate::leases::lines::lease_places_prefix;
use crate::leases::{ENDING, attached_prefix};
use crate::record::OwnedRecord;
use crate::state::{Current, State};
use crate::trees::{as_slices, corrupt, prefix_bounds};
use store::{StoreError, Tree};

/// The result of deleting a range.
#[derive(Default)]
pub(crate) struct DeletedKeys {
    pub(crate) count: u64,
    /// The previous records that fit in the response, if they were requested.
    pub(crate) prev: Vec<(Bytes, OwnedRecord)>,
}

/// What a revoked lease leaves to the sweeps.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Remains {
    Key,
    Claim,
    /// In a line: see `leases/lines.rs`.
    Place,
}

impl State<'_, '_> {
    /// Deletes a range. With `answers`, it also collects the previous records.
    pub(crate) fn delete_keys(
        &mut self,
        range: &KeyRange,
        mut answers: Option<&mut Answers>,
    ) -> Result<DeletedKeys, StoreError> {
        if range.is_empty() {
            return Ok(DeletedKeys::default());
        }
        if self.defers() && !self.has_budget_for(range)? {
            return self.delete_later(range, answers);
        }
        let mut deleted = 0;
        let mut before = Vec::new();
        loop {
            // The previous piece is deleted, so the next one begins at the start of the range.
            let mut keys = Vec::new();
            self.txn.visit_sizes(Tree::Kv, range.bounds(), |key, _| {
                keys.push(key.to_vec());
                keys.len() < PIECE
            })?;
            if keys.is_empty() {
                return Ok(DeletedKeys { count: deleted, prev: before });
            }
            for key in keys {
                let Some(current) = self.current(&key)? else { continue };
                if answers.as_mut().is_some_and(|answers| answers.fits(&key, current.len())) {
                    before.push((Bytes::copy_from_slice(&key), self.whole(&key, &current)?));
                }
                self.erase(&key, &current, Reason::Request)?;
                deleted += 1;
            }
        }
    }

    /// Whether the budget allows deleting the range immediately. If so, charges for it.
    fn has_budget_for(&mut self, range: &KeyRange) -> Result<bool, StoreError> {
        let most = self.budget.keys as u64;
        if range.only_key().is_none() && self.txn.count(Tree::Kv, range.bounds(), most + 1)? > most
        {
            return Ok(false);
        }
        let mut budget = self.budget;
        let mut fits = true;
        self.txn.visit_sizes(Tree::Kv, range.bounds(), |_, len| {
            fits = budget.take(len);
            fits
        })?;
        if fits {
            self.budget = budget;
        } else if self.is_bounded() {
            // Otherwise each step of a transaction could repeat this walk.
            self.budget.keys = 0;
        }
        Ok(fits)
    }

    /// Defers the deletion of a range.
    fn delete_later(
        &mut self,
        range: &KeyRange,
        answers: Option<&mut Answers>,
    ) -> Result<DeletedKeys, StoreError> {
        let mut before = Vec::new();
        if let Some(answers) = answers {
            self.deletions.visit::<StoreError>(self.txn, range, |key, record| {
                let fits = answers.fits(key, record.encoded_len());
                if fits {
                    before.push((Bytes::copy_from_slice(key), record.to_owned()));
                }
                Ok(fits)
            })?;
        }
        let mut deleted = 0;
        for segment in self.deletions.segments(self.txn, range, u64::MAX)? {
            let count = self.deletions.count(self.txn, &segment.range)?;
            deleted += count;
            // Ranges that do not overlap can be skipped and counted without reading their keys.
            if count > 0 && self.is_bounded() {
                self.defer_range(segment.range, count)?;
            }
        }
        // If `deleted` is 0, earlier deletions already cover all keys.
        if deleted > 0 && !self.is_bounded() {
            self.defer(Part::Range(range.clone()), deleted);
        }
        Ok(DeletedKeys { count: deleted, prev: before })
    }

    /// Defers a range, merging it with the previous one if they are adjacent.
    fn defer_range(&mut self, mut range: KeyRange, mut count: u64) -> Result<(), StoreError> {
        let revision = self.revision;
        let own = self.deletions.0.last_mut().filter(|last| last.revision == revision);
        if let Some(own) = own {
            if let Some(&(Part::Range(ref last), left)) = own.parts.last()
                && let Some(both) = last.join(&range)
            {
                own.parts.pop();
                self.txn.state_mut().deleted_keys -= left;
                range = both;
                count += left;
            }
        } else if self.deletions.len() >= self.limits.unfinished {
            // Every entry and every read decodes all unfinished deletions.
            return Err(StoreError::OverBudget);
        }
        self.defer(Part::Range(range), count);
        Ok(())
    }

    fn defer(&mut self, part: Part, count: u64) {
        let state = self.txn.state_mut();
        if count != UNCOUNTED {
            state.deleted_keys += count;
        }
        if count > 0 {
            state.revision = self.revision;
        }
        let revision = self.revision;
        let wall_ms = self.wall_ms;
        let deletions = &mut self.deletions.0;
        match deletions.last_mut() {
            Some(last) if last.revision == revision => last.parts.push((part, count)),
            Some(_) | None => {
                let parts = vec![(part, count)];
                let caller = self.request.caller.clone();
                deletions.push(Deletion {
                    revision,
                    wall_ms,
                    caller,
                    removed: 0,
                    parts,
                    stored: None,
                });
            }
        }
    }

    /// Cuts a key that is about to be created out of the deleted ranges, so that reads can still
    /// seek past the rest. The caller has removed its old record.
    pub(crate) fn exclude(&mut self, key: &[u8]) -> Result<(), StoreError> {
        if self.deletions.is_empty()
            || !self.is_bounded()
            || self.deletions.len() >= self.limits.split_unfinished
        {
            return Ok(());
        }
        for parts in self.deletions.0.iter_mut().map(|deletion| &mut deletion.parts) {
            let covers =
                |(part, _): &(Part, u64)| matches!(part, Part::Range(it) if it.contains(key));
            let Some(at) = parts.iter().position(covers) else { continue };
            let (part @ Part::Range(range), left) = &parts[at] else { continue };
            if !part.owns_all(*left, self.txn)? {
                continue;
            }
            let end = Some(Bytes::copy_from_slice(key));
            let below = KeyRange { start: range.start.clone(), end };
            let count = self.txn.count(Tree::Kv, below.bounds(), u64::MAX)?;
            let halves = [(below, count), (range.after(key), left - count)];
            let halves = halves.into_iter().filter(|(_, left)| *left > 0);
            parts.splice(at..=at, halves.map(|(range, left)| (Part::Range(range), left)));
        }
        Ok(())
    }

    /// Revokes a lease: deletes its keys and releases its locks. Returns the number of keys, or
    /// `None` if the lease does not exist or is already revoked.
    pub(crate) fn end(&mut self, id: u64) -> Result<Option<u64>, StoreError> {
        let Some(lease) = self.any_lease(id)? else { return Ok(None) };
        if self.deletions.has_lease(id) {
            return Ok(None);
        }
        if !self.defers() || self.has_budget_for_lease(id)? {
            return self.end_lease(id, usize::MAX);
        }
        if !self.is_bounded() {
            let count = self.deletions.count_lease(self.txn, id)?;
            self.end_at(id, &lease, ENDING)?;
            self.defer(Part::Lease { id, next: None }, count);
            return Ok(Some(count));
        }
        // Revocation must not fail, so the budget only limits the accuracy of the key count.
        let deletions = &self.deletions;
        let counted = self.txn.within(self.limits.steps, |txn| deletions.count_lease(txn, id));
        let (left, deleted) = match counted {
            Err(StoreError::OverBudget) => (UNCOUNTED, deletions.lease_keys_at_most(self.txn, id)?),
            Err(error) => return Err(error),
            Ok(count) => (count, count),
        };
        self.remove_lease_itself(id, &lease)?;
        self.release_claims(id, self.limits.delete_keys)?;
        self.defer(Part::Lease { id, next: Some(Bytes::new()) }, left);
        Ok(Some(deleted))
    }

    fn has_budget_for_lease(&mut self, id: u64) -> Result<bool, StoreError> {
        let prefix = attached_prefix(id);
        let mut budget = self.budget;
        for (attached, _) in self.collect_prefix(Tree::Meta, &prefix, budget.keys + 1)? {
            let key = attached.get(prefix.len()..).unwrap_or_default();
            let len = self.txn.size(Tree::Kv, key)?.unwrap_or(0);
            if !budget.take(len) {
                return Ok(false);
            }
        }
        let locks = self.collect_prefix(Tree::Meta, &lease_locks_prefix(id), budget.keys + 1)?;
        for _ in 0..locks.len() + self.lines_of(id, budget.keys + 1)?.len() {
            if !budget.take(0) {
                return Ok(false);
            }
        }
        self.budget = budget;
        Ok(true)
    }

    /// Physically removes a key whose deletion was deferred.
    pub(crate) fn remove_deleted(
        &mut self,
        place: Place,
        key: &[u8],
        current: &Current,
    ) -> Result<(), StoreError> {
        let deletion = &mut self.deletions.0[place.deletion];
        let at = (deletion.revision, LATE + deletion.removed);
        let wall_ms = deletion.wall_ms;
        let caller = deletion.caller.clone();
        deletion.removed += 1;
        let (part, left) = &mut deletion.parts[place.part];
        if *left != UNCOUNTED {
            *left = left.saturating_sub(1);
            let state = self.txn.state_mut();
            state.deleted_keys = state.deleted_keys.saturating_sub(1);
        }
        let cause = Cause::new(part.reason(), wall_ms, caller.as_deref());
        self.erase_at(at, cause, key, current)
    }

    /// Continues the deferred deletions, oldest first, within the budget. Returns whether work
    /// remains.
    pub(crate) fn continue_deletions(&mut self) -> Result<bool, StoreError> {
        while let Some(nth) = self.deletions.0.iter().position(|it| !it.parts.is_empty()) {
            let finished = match self.deletions.0[nth].parts[0].0.clone() {
                Part::Range(range) => self.remove_range(nth, &range)?,
                Part::Lease { id, next: None } => self.remove_lease(id)?,
                Part::Lease { id, next: Some(next) } => {
                    let next = self.remove_remains(id, next)?;
                    let is_finished = next.is_none();
                    self.deletions.0[nth].parts[0].0 = Part::Lease { id, next };
                    is_finished
                }
            };
            if !finished {
                return Ok(true);
            }
            self.deletions.0[nth].parts.remove(0);
        }
        Ok(false)
    }

    /// Removes keys of the first range of a deletion. Returns whether none is left.
    fn remove_range(&mut self, nth: usize, range: &KeyRange) -> Result<bool, StoreError> {
        let mut budget = self.budget;
        let mut keys = Vec::new();
        let mut fits = true;
        self.txn.visit_sizes(Tree::Kv, range.bounds(), |key, len| {
            fits = budget.take(len);
            if fits {
                keys.push(key.to_vec());
            }
            fits
        })?;
        self.budget = budget;
        for key in &keys {
            let Some(current) = self.unfiltered(key)? else { continue };
            let place = self.deletions.find(key, &current.record(key)?);
            // Other keys were written after the deletion.
            if let Some(place) = place {
                self.remove_deleted(place, key, &current)?;
            }
        }
        if let Some(last) = keys.pop() {
            let start = Bytes::from([&last[..], &[0]].concat());
            let end = range.end.clone();
            self.deletions.0[nth].parts[0].0 = Part::Range(KeyRange { start, end });
        }
        Ok(fits)
    }

    /// Removes a revoked lease's remaining keys and claims, starting at `next`. Returns where to
    /// resume, or `None` when done.
    fn remove_remains(&mut self, id: u64, mut next: Bytes) -> Result<Option<Bytes>, StoreError> {
        let indexes = [
            (attached_prefix(id), Remains::Key),
            (lease_locks_prefix(id), Remains::Claim),
            (lease_places_prefix(id), Remains::Place),
        ];
        for (prefix, kind) in indexes {
            let mut bounds = prefix_bounds(&prefix);
            loop {
                bounds.0 = Bound::Included(prefix.as_slice().max(&next[..]).to_vec());
                let pairs = self.txn.collect(Tree::Meta, as_slices(&bounds), PIECE)?;
                if pairs.is_empty() {
                    break;
                }
                for (stored_key, _) in pairs {
                    let name = stored_key.get(prefix.len()..).unwrap_or_default();
                    let current = if kind == Remains::Key { self.unfiltered(name)? } else { None };
                    if !self.budget.take(current.as_ref().map_or(0, Current::len)) {
                        return Ok(Some(next));
                    }
                    if kind == Remains::Claim {
                        self.release_if_ended(id, name)?;
                    } else if kind == Remains::Place {
                        self.leave_line_if_ended(id, name)?;
                    } else if let Some(current) = current
                        && let Some(place) = self.deletions.find(name, &current.record(name)?)
                    {
                        self.remove_deleted(place, name, &current)?;
                    }
                    next = [&stored_key[..], &[0]].concat().into();
                }
            }
        }
        Ok(None)
    }

    /// Removes keys and locks of a lease, and the lease after the last one. Returns whether it is
    /// gone.
    fn remove_lease(&mut self, id: u64) -> Result<bool, StoreError> {
        let prefix = attached_prefix(id);
        loop {
            let attached = self.collect_prefix(Tree::Meta, &prefix, PIECE)?;
            if attached.is_empty() {
                break;
            }
            for (attached, _) in attached {
                let key = attached.get(prefix.len()..).unwrap_or_default();
                let current = self.unfiltered(key)?.ok_or_else(|| corrupt("key of a lease"))?;
                if !self.budget.take(current.len()) {
                    return Ok(false);
                }
                let place = self.deletions.find(key, &current.record(key)?);
                let place = place.ok_or_else(|| corrupt("key of a lease"))?;
                self.remove_deleted(place, key, &current)?;
            }
        }
        while !self.collect_prefix(Tree::Meta, &lease_locks_prefix(id), 1)?.is_empty() {
            if !self.budget.take(0) {
                return Ok(false);
            }
            self.release_claims(id, 1)?;
        }
        let lease = self.any_lease(id)?.ok_or_else(|| corrupt("lease"))?;
        self.remove_lease_itself(id, &lease)?;
        Ok(true)
    }

    /// Stores what this entry has changed in the quotas, and in the trimmed and unfinished deletions.
    pub(crate) fn close(mut self) -> Result<(), StoreError> {
        self.store_quota_counters()?;
        self.store_trimmed()?;
        for deletion in std::mem::take(&mut self.deletions.0) {
            let stored_key = deletion_key(deletion.revision);
            let old = deletion.stored.as_deref();
            if deletion.parts.is_empty() {
                if let Some(old) = old {
                    self.unset(Tree::Meta, &stored_key, old)?;
                    self.txn.state_mut().deletions -= 1;
                }
                continue;
            }
            let new = deletion.encode();
            if old != Some(&new[..]) {
                self.set(Tree::Meta, &stored_key, &new, old)?;
                self.txn.state_mut().deletions += u32::from(old.is_none());
            }
        }
        Ok(())
    }
}
