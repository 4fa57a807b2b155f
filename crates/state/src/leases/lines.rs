//! Locks the first free key under a prefix, which makes a work queue or a semaphore of the keys.
//!
//! The result is an ordinary lock that is named after its key. Clients that find no free key wait in the
//! prefix's *line*. That is not the queue of a lock named after the prefix, because a dead holder of that
//! lock would stop every client, and a key can have that name. A claim moves from the line to its key with
//! its ticket.
//!
//! Writes and releases do not look for lines, so they cost nothing more. Instead, each request serves the
//! line before its own caller, and a node with waiting requests proposes
//! [`Command::ServeLine`](crate::Command::ServeLine) when it sees a free key.
//!
//! | key in `Meta` | value |
//! |---|---|
//! | `r`, length of the prefix (u16), prefix, ticket | the [`Claim`] of a client in the line |
//! | `p`, lease, prefix | the ticket of that claim |

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;

use super::allowance::claim_bytes;
use super::claims::{Claim, lease_lock_key, lease_locks_prefix, lock_key, queue_prefix};
use super::contenders::has_contender;
use crate::command::{Applied, KeyLock, KeyRange};
use crate::deletions::Deletions;
use crate::limits::Limits;
use crate::meta_prefix::MetaPrefix;
use crate::state::State;
use crate::trees::{Budgeted, Source, as_slices, corrupt, prefix_bounds, tree_key};
use crate::view::View;
use store::{Steps, StoreError, Tree};

/// A search reads keys in pieces that double up to this size, so it reads few keys behind the free one.
const PIECE_MAX: usize = 512;

fn line_prefix(prefix: &[u8]) -> Vec<u8> {
    let len = u16::try_from(prefix.len()).expect("names are short");
    tree_key(&[&MetaPrefix::LineWaiter.bytes(), &len.to_be_bytes(), prefix])
}

pub(crate) fn place_key(prefix: &[u8], ticket: u64) -> Vec<u8> {
    tree_key(&[&line_prefix(prefix), &ticket.to_be_bytes()])
}

/// The common prefix of [`lease_place_key`] for all lines in which a lease waits.
pub(crate) fn lease_places_prefix(lease: u64) -> Vec<u8> {
    tree_key(&[&MetaPrefix::LeasePlace.bytes(), &lease.to_be_bytes()])
}

pub(crate) fn lease_place_key(lease: u64, prefix: &[u8]) -> Vec<u8> {
    tree_key(&[&lease_places_prefix(lease), prefix])
}

/// The value of the first pair in `Meta` whose key has this prefix.
fn first_value(source: &mut impl Source, prefix: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
    let mut first = None;
    source.visit_pairs(Tree::Meta, as_slices(&prefix_bounds(prefix)), false, |_, value| {
        first = Some(value.to_vec());
        false
    })?;
    Ok(first)
}

fn read_claim(source: &mut impl Source, stored_key: &[u8]) -> Result<Option<Claim>, StoreError> {
    source.value(Tree::Meta, stored_key)?.as_deref().map(Claim::parse).transpose()
}

/// The first key of a range whose lock has no holder with a live lease.
fn first_without_holder(
    source: &mut impl Source,
    deletions: &Deletions,
    range: &KeyRange,
) -> Result<Option<Vec<u8>>, StoreError> {
    let mut rest = range.clone();
    let mut piece = 2;
    loop {
        let mut keys = Vec::new();
        deletions.visit_keys(source, &rest, |key| {
            keys.push(key.to_vec());
            keys.len() < piece
        })?;
        let (Some(first), Some(last)) = (keys.first(), keys.last()) else { return Ok(None) };
        let bounds = (Bound::Included(lock_key(first)), Bound::Included(lock_key(last)));
        let mut held = BTreeSet::new();
        source.visit_pairs(Tree::Meta, as_slices(&bounds), false, |stored_key, stored| {
            let has_ended = !deletions.is_empty()
                && Claim::decode(stored).is_some_and(|claim| deletions.has_claim(&claim));
            if !has_ended {
                held.insert(stored_key.get(1..).unwrap_or_default().to_vec());
            }
            true
        })?;
        rest = rest.after(last);
        if let Some(key) = keys.into_iter().find(|key| !held.contains(key)) {
            return Ok(Some(key));
        }
        piece = PIECE_MAX.min(2 * piece);
    }
}

/// Whether a client of either API waits for this lock, or an etcd client holds it.
fn is_contested(
    source: &mut impl Source,
    deletions: &Deletions,
    name: &[u8],
) -> Result<bool, StoreError> {
    Ok(first_value(source, &queue_prefix(name))?.is_some()
        || has_contender(source, deletions, name)?)
}

/// The place of a lease in a line, even if that lease has ended.
fn place_of(
    source: &mut impl Source,
    lease: u64,
    prefix: &[u8],
) -> Result<Option<Claim>, StoreError> {
    let Some(ticket) = source.value(Tree::Meta, &lease_place_key(lease, prefix))? else {
        return Ok(None);
    };
    let ticket = u64::from_le_bytes(ticket.try_into().map_err(|_| corrupt("lock"))?);
    read_claim(source, &place_key(prefix, ticket))?.map(Some).ok_or_else(|| corrupt("lock"))
}

/// The claim of a lease that has asked for any key of a prefix. It has a key once it has left the line.
fn claim_below(
    source: &mut impl Source,
    deletions: &Deletions,
    lease: u64,
    prefix: &[u8],
) -> Result<Option<(Option<Bytes>, Claim)>, StoreError> {
    if let Some(place) = place_of(source, lease, prefix)?
        && !deletions.has_claim(&place)
    {
        return Ok(Some((None, place)));
    }
    let skipped = lease_locks_prefix(lease).len();
    let bounds = prefix_bounds(&lease_lock_key(lease, prefix));
    let mut names = Vec::new();
    source.visit_pairs(Tree::Meta, as_slices(&bounds), false, |stored_key, _| {
        names.push(Bytes::copy_from_slice(stored_key.get(skipped..).unwrap_or_default()));
        true
    })?;
    for name in names {
        if let Some(held) = read_claim(source, &lock_key(&name))?
            && held.lease == lease
            && held.prefix_len == Some(prefix.len())
            && !deletions.has_claim(&held)
        {
            return Ok(Some((Some(name), held)));
        }
    }
    Ok(None)
}

fn locked(name: Option<Bytes>, claim: &Claim) -> Applied {
    let lock = name.map(|name| KeyLock { name, token: claim.token });
    Applied::LockedAny { ticket: claim.ticket, lease: claim.lease, lock }
}

impl State<'_, '_> {
    /// Applies [`Command::LockAny`](crate::Command::LockAny). A repeated request with the same lease
    /// returns the existing claim.
    pub(crate) fn lock_any(
        &mut self,
        prefix: &[u8],
        lease: u64,
        ttl_ms: u64,
        owner: &str,
        queue: bool,
    ) -> Result<Applied, StoreError> {
        if lease != 0 && self.lease(lease)?.is_none() {
            return Ok(Applied::NoLease { id: lease });
        }
        let rest = self.serve_line(prefix)?;
        if lease != 0
            && let Some((name, ours)) = claim_below(self.txn, &self.deletions, lease, prefix)?
        {
            return Ok(locked(name, &ours));
        }
        let key = match rest {
            Some(rest) => self.first_free_key(rest)?,
            None => None,
        };
        if key.is_none() && !queue {
            return Ok(Applied::NoFreeKey);
        }
        let bytes = claim_bytes(key.as_deref().unwrap_or(prefix), owner);
        let lease = match self.lease_for_claim(lease, ttl_ms, bytes)? {
            Ok(lease) => lease,
            Err(rejection) => return Ok(rejection),
        };
        let mut claim = Claim {
            ticket: self.revision,
            token: 0,
            lease,
            owner: owner.to_owned(),
            since_ms: Some(self.now_ms),
            etcd: false,
            prefix_len: Some(prefix.len()),
        };
        let charged = if let Some(key) = &key {
            self.hold_key(key, &mut claim)?
        } else {
            self.leave_line_if_ended(lease, prefix)?;
            let owned = lease_place_key(lease, prefix);
            self.set(Tree::Meta, &place_key(prefix, claim.ticket), &claim.encode(), None)?;
            self.set(Tree::Meta, &owned, &claim.ticket.to_le_bytes(), None)?;
            owned
        };
        self.charge_for(&charged, bytes)?;
        Ok(locked(key.map(Bytes::from), &claim))
    }

    /// Gives free keys to a line's clients in the order of their arrival. If nobody waits any more, returns
    /// the keys that may still be free.
    pub(crate) fn serve_line(&mut self, prefix: &[u8]) -> Result<Option<KeyRange>, StoreError> {
        let mut rest = KeyRange::prefix(prefix);
        for _ in 0..self.limits.sweep_pairs {
            let Some(stored) = first_value(self.txn, &line_prefix(prefix))? else {
                return Ok(Some(rest));
            };
            let mut claim = Claim::parse(&stored)?;
            if self.deletions.has_claim(&claim) {
                self.cancel_place(prefix, &claim)?;
                continue;
            }
            let Some(key) = self.first_free_key(rest.clone())? else { break };
            rest = rest.after(&key);
            let place = self.remove_place(prefix, &claim)?;
            let owned = self.hold_key(&key, &mut claim)?;
            self.move_charge(&place, &owned, claim_bytes(&key, &claim.owner))?;
        }
        Ok(None)
    }

    /// Applies [`Command::LeaveLine`](crate::Command::LeaveLine).
    pub(crate) fn leave_line(
        &mut self,
        prefix: &[u8],
        lease: u64,
        ticket: u64,
    ) -> Result<Applied, StoreError> {
        match claim_below(self.txn, &self.deletions, lease, prefix)? {
            Some((Some(name), claim)) if claim.ticket == ticket => self.unlock(&name, ticket),
            Some((None, claim)) if claim.ticket == ticket => {
                self.cancel_place(prefix, &claim)?;
                self.end_own_lease(&claim)?;
                Ok(Applied::Unlocked { revision: self.revision })
            }
            Some(_) | None => Ok(Applied::NoLock),
        }
    }

    /// The first key of a range that a plain request could lock.
    fn first_free_key(&mut self, mut range: KeyRange) -> Result<Option<Vec<u8>>, StoreError> {
        while let Some(key) = first_without_holder(self.txn, &self.deletions, &range)? {
            // This releases the claims of ended leases, which may pass the lock on.
            if self.holder(&key)?.is_none() && !is_contested(self.txn, &self.deletions, &key)? {
                return Ok(Some(key));
            }
            range = range.after(&key);
        }
        Ok(None)
    }

    /// Makes a claim the holder of a free key. Returns the pair that its charge belongs to.
    fn hold_key(&mut self, key: &[u8], claim: &mut Claim) -> Result<Vec<u8>, StoreError> {
        claim.token = self.revision;
        claim.since_ms = Some(self.now_ms);
        let owned = lease_lock_key(claim.lease, key);
        self.set(Tree::Meta, &lock_key(key), &claim.encode(), None)?;
        self.set(Tree::Meta, &owned, &claim.ticket.to_le_bytes(), None)?;
        Ok(owned)
    }

    /// Returns the pair that the place's charge belongs to.
    fn remove_place(&mut self, prefix: &[u8], claim: &Claim) -> Result<Vec<u8>, StoreError> {
        let owned = lease_place_key(claim.lease, prefix);
        self.unset(Tree::Meta, &place_key(prefix, claim.ticket), &claim.encode())?;
        self.unset(Tree::Meta, &owned, &claim.ticket.to_le_bytes())?;
        Ok(owned)
    }

    fn cancel_place(&mut self, prefix: &[u8], claim: &Claim) -> Result<(), StoreError> {
        let owned = self.remove_place(prefix, claim)?;
        self.refund(&owned)
    }

    /// Removes the place that an ended lease with this ID has in a line, if there is one.
    pub(crate) fn leave_line_if_ended(
        &mut self,
        lease: u64,
        prefix: &[u8],
    ) -> Result<(), StoreError> {
        match place_of(self.txn, lease, prefix)? {
            Some(place) if self.deletions.has_claim(&place) => self.cancel_place(prefix, &place),
            Some(_) | None => Ok(()),
        }
    }

    /// The prefixes of up to `most` lines in which a lease waits.
    pub(crate) fn lines_of(&mut self, lease: u64, most: usize) -> Result<Vec<Vec<u8>>, StoreError> {
        if self.txn.state().rules < crate::rules::LOCK_ANY {
            return Ok(Vec::new());
        }
        let common = lease_places_prefix(lease);
        let places = self.collect_prefix(Tree::Meta, &common, most)?;
        Ok(places.into_iter().map(|(mut key, _)| key.split_off(common.len())).collect())
    }

    /// Removes up to `most` places of a lease that has ended.
    pub(crate) fn leave_lines(&mut self, lease: u64, most: usize) -> Result<(), StoreError> {
        for prefix in self.lines_of(lease, most)? {
            let place = place_of(self.txn, lease, &prefix)?.ok_or_else(|| corrupt("lock"))?;
            self.cancel_place(&prefix, &place)?;
        }
        Ok(())
    }
}

impl View {
    /// The claim of a lease that has asked for any key of a prefix, with its key once it has one.
    pub fn claim_below(
        &self,
        prefix: &[u8],
        lease: u64,
    ) -> Result<Option<(Option<Bytes>, Claim)>, StoreError> {
        let deletions = Deletions::of(&self.snapshot)?;
        claim_below(&mut Budgeted::unlimited(&self.snapshot), &deletions, lease, prefix)
    }

    /// Whether a client waits in the line of a prefix although one of its keys is free.
    ///
    /// # Errors
    /// `OverBudget` if an entry would not find the key either, and errors of the store.
    pub fn can_serve_line(&self, prefix: &[u8]) -> Result<bool, StoreError> {
        let steps = Steps::at_most(Limits::PRODUCTION.steps);
        let source = &mut Budgeted { snapshot: &self.snapshot, steps };
        if first_value(source, &line_prefix(prefix))?.is_none() {
            return Ok(false);
        }
        let deletions = Deletions::of(&self.snapshot)?;
        let mut range = KeyRange::prefix(prefix);
        while let Some(key) = first_without_holder(source, &deletions, &range)? {
            if !is_contested(source, &deletions, &key)? {
                return Ok(true);
            }
            range = range.after(&key);
        }
        Ok(false)
    }
}
