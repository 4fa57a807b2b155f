//! The queues in which keys and leases wait for their expiry. Both are in [`Tree::Ttl`], with empty values:
//!
//! | queue | key |
//! |---|---|
//! | keys | expiry time, 0, key |
//! | keys | expiry time, 1, lease |
//! | leases | eight bytes 0xff, 2, expiry time, lease |
//!
//! From [`rules::LEASE_QUEUE`] on, a grant or a renewal puts its lease into the second queue. A sweep has a
//! budget for each queue, so no number of expired keys delays such a lease.

use std::ops::Bound;

use super::deletions::DeleteBudget;
use super::digest::digest;
use super::history::reason::Reason;
use super::leases::ENDING;
use super::rules;
use super::state::State;
use super::trees::{as_slices, corrupt, tree_key};
use store::{Pairs, Snapshot, StoreError, Tree};

/// Sorts after every time that the clock can reach.
const LEASES: [u8; 9] = [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 2];

#[derive(Clone, Copy, Debug)]
pub(super) enum Queue {
    Leases,
    Keys,
}

impl Queue {
    /// The queues that exist in this state, in the order in which a sweep serves them.
    pub(super) fn all(state: &store::DbState) -> &'static [Self] {
        if state.rules >= rules::LEASE_QUEUE { &[Self::Leases, Self::Keys] } else { &[Self::Keys] }
    }

    /// The part of the queue that expires from `first_ms` up to and including `last_ms`.
    pub(super) fn between(self, first_ms: u64, last_ms: u64) -> (Bound<Vec<u8>>, Bound<Vec<u8>>) {
        let prefix: &[u8] = match self {
            Self::Leases => &LEASES,
            Self::Keys => &[],
        };
        let at = |time_ms: u64| tree_key(&[prefix, &time_ms.to_be_bytes()]);
        (Bound::Included(at(first_ms)), Bound::Excluded(at(last_ms.saturating_add(1))))
    }
}

/// What a key of [`Tree::Ttl`] refers to.
pub(super) enum Expiring<'a> {
    Key(&'a [u8]),
    Lease(u64),
}

/// Splits a key of [`Tree::Ttl`] into the expiry time and what expires.
pub(super) fn decode(stored_key: &[u8]) -> Option<(u64, Expiring<'_>)> {
    let lease = |id: &[u8]| Some(Expiring::Lease(u64::from_be_bytes(id.try_into().ok()?)));
    if let Some(queued) = stored_key.strip_prefix(&LEASES) {
        let (time, id) = queued.split_first_chunk()?;
        return Some((u64::from_be_bytes(*time), lease(id)?));
    }
    let (time, rest) = stored_key.split_first_chunk()?;
    let expiring = match rest {
        [0, key @ ..] => Expiring::Key(key),
        [1, id @ ..] => lease(id)?,
        _ => return None,
    };
    Some((u64::from_be_bytes(*time), expiring))
}

pub(super) fn key_expiry_key(expiry_ms: u64, key: &[u8]) -> Vec<u8> {
    tree_key(&[&expiry_ms.to_be_bytes(), &[0], key])
}

/// A lease's place in [`Queue::Keys`].
pub(super) fn lease_expiry_key(expiry_ms: u64, id: u64) -> [u8; 17] {
    let mut key = [1; 17];
    key[..8].copy_from_slice(&expiry_ms.to_be_bytes());
    key[9..].copy_from_slice(&id.to_be_bytes());
    key
}

/// A lease's place in [`Queue::Leases`].
fn lease_queue_key(expiry_ms: u64, id: u64) -> [u8; 25] {
    let mut key = [0; 25];
    key[..9].copy_from_slice(&LEASES);
    key[9..17].copy_from_slice(&expiry_ms.to_be_bytes());
    key[17..].copy_from_slice(&id.to_be_bytes());
    key
}

/// The earliest expiry from `first_ms` up to and including `now_ms`.
pub(super) fn first_due(
    snapshot: &Snapshot,
    first_ms: u64,
    now_ms: u64,
) -> Result<Option<u64>, StoreError> {
    if snapshot.entries(Tree::Ttl) == 0 || now_ms < first_ms {
        return Ok(None);
    }
    let mut earliest = None;
    for queue in Queue::all(snapshot.state()) {
        let bounds = queue.between(first_ms, earliest.unwrap_or(now_ms));
        let (start, end) = as_slices(&bounds);
        if let Some((stored_key, _)) = snapshot.scan(Tree::Ttl, start, end, false).next()? {
            earliest = Some(decode(stored_key).ok_or_else(|| corrupt("expiry"))?.0);
        }
    }
    Ok(earliest)
}

/// How long ago the oldest key or lease that still exists should have expired, or 0.
pub fn overdue_ms(snapshot: &Snapshot, now_ms: u64) -> Result<u64, StoreError> {
    Ok(first_due(snapshot, ENDING + 1, now_ms)?.map_or(0, |expiry_ms| now_ms - expiry_ms))
}

impl State<'_, '_> {
    pub(super) fn enqueue_lease(&mut self, id: u64, expiry_ms: u64) -> Result<(), StoreError> {
        if self.txn.state().rules >= rules::LEASE_QUEUE {
            self.set(Tree::Ttl, &lease_queue_key(expiry_ms, id), &[], None)
        } else {
            self.set(Tree::Ttl, &lease_expiry_key(expiry_ms, id), &[], None)
        }
    }

    /// Removes a lease from the queue that has it.
    pub(super) fn dequeue_lease(&mut self, id: u64, expiry_ms: u64) -> Result<(), StoreError> {
        let queued = lease_queue_key(expiry_ms, id);
        if self.txn.state().rules >= rules::LEASE_QUEUE && self.txn.delete(Tree::Ttl, &queued)? {
            let state = self.txn.state_mut();
            state.digest = state.digest.wrapping_sub(digest(Tree::Ttl, &queued, &[]));
            return Ok(());
        }
        self.unset(Tree::Ttl, &lease_expiry_key(expiry_ms, id), &[])
    }

    /// Deletes expired leases and keys. Returns whether more may remain.
    pub(super) fn expire(&mut self) -> Result<bool, StoreError> {
        if !self.defers() {
            return self.expire_undeferred();
        }
        let mut more = false;
        for queue in Queue::all(self.txn.state()) {
            // With a shared budget, large deletions or the other queue could starve this one.
            self.budget = DeleteBudget::new(self.limits);
            more |= self.expire_some(*queue)?;
        }
        Ok(more)
    }

    fn due(&mut self, queue: Queue) -> Result<Pairs, StoreError> {
        let bounds = queue.between(0, self.now_ms);
        self.txn.collect(Tree::Ttl, as_slices(&bounds), self.limits.sweep_pairs)
    }

    /// Deletes what has expired in one queue, within the budget. Returns whether more may remain.
    fn expire_some(&mut self, queue: Queue) -> Result<bool, StoreError> {
        let due = self.due(queue)?;
        let more = due.len() == self.limits.sweep_pairs;
        for (at, _) in due {
            if self.budget.is_used_up() {
                return Ok(true);
            }
            match decode(&at).ok_or_else(|| corrupt("expiry"))?.1 {
                Expiring::Key(key) => {
                    let Some(current) = self.current(key)? else { continue };
                    if !self.budget.take(current.len()) {
                        return Ok(true);
                    }
                    self.erase(key, &current, Reason::Ttl)?;
                }
                Expiring::Lease(id) => {
                    if !self.deletions.has_lease(id) && self.end(id)?.is_none() {
                        return Err(corrupt("expiry"));
                    }
                    // Expiring a large lease uses no delete budget, but may use a whole budget of
                    // steps.
                    if self.is_bounded() && self.deletions.has_at(self.revision) {
                        return Ok(true);
                    }
                }
            }
        }
        Ok(more)
    }

    /// Deletes expired keys and leases under rules 1 and 2.
    fn expire_undeferred(&mut self) -> Result<bool, StoreError> {
        let due = self.due(Queue::Keys)?;
        let more = due.len() == self.limits.sweep_pairs;
        let mut budget = self.limits.expire_keys as u64;
        for (at, _) in due {
            if budget == 0 {
                return Ok(true);
            }
            match decode(&at).ok_or_else(|| corrupt("expiry"))?.1 {
                Expiring::Key(key) => {
                    let current = self.current(key)?.ok_or_else(|| corrupt("expiry"))?;
                    self.erase(key, &current, Reason::Ttl)?;
                    budget -= 1;
                }
                Expiring::Lease(id) => {
                    let most = usize::try_from(budget).unwrap_or(usize::MAX);
                    let Some(deleted) = self.end_lease(id, most)? else {
                        return Ok(true);
                    };
                    budget -= deleted;
                }
            }
        }
        Ok(more)
    }
}
