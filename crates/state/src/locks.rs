//! Locks with a queue and with fencing tokens. A client may be paused while its lock passes to
//! another client. So its writes carry the token of the lock, and the state machine rejects them if
//! the token is no longer current.
//!
//! In the tree `Meta`:
//!
//! | key | value |
//! |---|---|
//! | `l`, name | the [`Claim`] of the holder |
//! | `q`, length of the name (u16), name, ticket | the [`Claim`] of a client in the queue |
//! | `o`, lease, name | the ticket of the lease's claim |
//!
//! A claim is its ticket, its token and its lease (u64, little-endian), and then its owner. Since
//! rules 4 the byte [`TIMED`] and a time (u64) come before the owner.

use super::command::{Applied, Fence};
use super::leases::corrupt;
use super::rules;
use super::state::{State, tree_key};
use store::{StoreError, Tree};

/// Marks a claim with a timestamp. The byte is invalid in UTF-8, so no owner starts with it.
const TIMED: u8 = 0xff;

/// The holder of a lock, or a client in its queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The revision of the request. It orders the queue.
    pub ticket: u64,
    /// The revision at which the lock was acquired; 0: still in the queue.
    pub token: u64,
    /// The claim ends with this lease.
    pub lease: u64,
    /// A description of the client, for people.
    pub owner: String,
    /// The replicated time at which the client acquired the lock or joined the queue. `None` for
    /// claims from before rules 4.
    pub since_ms: Option<u64>,
}

impl Claim {
    fn encode(&self) -> Vec<u8> {
        let numbers = [self.ticket, self.token, self.lease].map(u64::to_le_bytes);
        let time = self.since_ms.map(|ms| [&[TIMED][..], &ms.to_le_bytes()].concat());
        [numbers.as_flattened(), &time.unwrap_or_default(), self.owner.as_bytes()].concat()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (ticket, rest) = bytes.split_first_chunk::<8>()?;
        let (token, rest) = rest.split_first_chunk::<8>()?;
        let (lease, rest) = rest.split_first_chunk::<8>()?;
        let (since_ms, owner) = match rest.strip_prefix(&[TIMED]) {
            Some(rest) => {
                let (time, owner) = rest.split_first_chunk::<8>()?;
                (Some(u64::from_le_bytes(*time)), owner)
            }
            None => (None, rest),
        };
        Some(Self {
            ticket: u64::from_le_bytes(*ticket),
            token: u64::from_le_bytes(*token),
            lease: u64::from_le_bytes(*lease),
            owner: String::from_utf8(owner.to_vec()).ok()?,
            since_ms,
        })
    }
}

/// The pair that contains the holder of a lock.
pub(super) fn lock_key(name: &[u8]) -> Vec<u8> {
    tree_key(&[b"l", name])
}

/// The common prefix of [`waiting_key`] for the queue of a lock.
pub(super) fn queue_prefix(name: &[u8]) -> Vec<u8> {
    let len = u16::try_from(name.len()).expect("names are short");
    tree_key(&[b"q", &len.to_be_bytes(), name])
}

/// The pair that contains a client in the queue.
pub(super) fn waiting_key(name: &[u8], ticket: u64) -> Vec<u8> {
    tree_key(&[&queue_prefix(name), &ticket.to_be_bytes()])
}

/// The common prefix of [`lease_lock_key`] for all locks of a lease.
pub(super) fn lease_locks_prefix(lease: u64) -> Vec<u8> {
    tree_key(&[b"o", &lease.to_be_bytes()])
}

pub(super) fn lease_lock_key(lease: u64, name: &[u8]) -> Vec<u8> {
    tree_key(&[b"o", &lease.to_be_bytes(), name])
}

impl State<'_, '_> {
    fn claim(&mut self, stored_key: &[u8]) -> Result<Option<Claim>, StoreError> {
        let Some(bytes) = self.txn.get(Tree::Meta, stored_key)? else { return Ok(None) };
        Claim::decode(&bytes).map(Some).ok_or_else(|| corrupt("lock"))
    }

    /// The holder of a lock, after releasing any claims of revoked leases.
    fn holder(&mut self, name: &[u8]) -> Result<Option<Claim>, StoreError> {
        loop {
            match self.claim(&lock_key(name))? {
                Some(held) if self.deletions.has_claim(&held) => self.release(name, &held)?,
                held => return Ok(held),
            }
        }
    }

    /// The claim that a lease has on a lock.
    fn claim_of(&mut self, lease: u64, name: &[u8]) -> Result<Option<Claim>, StoreError> {
        let Some(ticket) = self.txn.get(Tree::Meta, &lease_lock_key(lease, name))? else {
            return Ok(None);
        };
        let ticket = u64::from_le_bytes(ticket.try_into().map_err(|_| corrupt("lock"))?);
        match self.claim(&lock_key(name))?.filter(|held| held.ticket == ticket) {
            Some(held) => Ok(Some(held)),
            None => {
                self.claim(&waiting_key(name, ticket))?.map(Some).ok_or_else(|| corrupt("lock"))
            }
        }
    }

    /// Releases the claim that an ended lease with this id has on a lock, if there is one.
    pub(super) fn release_if_ended(&mut self, lease: u64, name: &[u8]) -> Result<(), StoreError> {
        match self.claim_of(lease, name)? {
            Some(claim) if self.deletions.has_claim(&claim) => self.release(name, &claim),
            Some(_) | None => Ok(()),
        }
    }

    /// The time of a claim that begins with this entry.
    fn claim_time(&self) -> Option<u64> {
        (self.txn.state().rules >= rules::LOCK_TIMESTAMPS).then_some(self.now_ms)
    }

    /// Is the lock held with the token of this fence? The error is the current token.
    pub(super) fn fenced(&mut self, fence: &Fence) -> Result<Result<(), Option<u64>>, StoreError> {
        let token = self.holder(&fence.name)?.map(|claim| claim.token);
        Ok(if token == Some(fence.token) { Ok(()) } else { Err(token) })
    }

    /// Applies [`Command::Lock`](super::Command::Lock). A repeated request with the same lease
    /// returns the existing claim.
    pub(super) fn lock(
        &mut self,
        name: &[u8],
        lease: u64,
        ttl_ms: u64,
        owner: &str,
        queue: bool,
    ) -> Result<Applied, StoreError> {
        if lease != 0 && self.lease(lease)?.is_none() {
            return Ok(Applied::NoLease { id: lease });
        }
        let held = self.holder(name)?;
        if lease != 0
            && let Some(ours) = self.claim_of(lease, name)?
            && !self.deletions.has_claim(&ours)
        {
            let token = (ours.token != 0).then_some(ours.token);
            return Ok(Applied::Locked { ticket: ours.ticket, token, lease });
        }
        if let Some(held) = held.as_ref().filter(|_| !queue) {
            return Ok(Applied::Held { token: held.token });
        }
        let ticket = self.revision;
        // `unlock` revokes a lease whose id was generated from the ticket, so a client-chosen id
        // must not collide with those.
        if self.lease_ids(ticket).any(|id| id == lease) {
            return Ok(Applied::LeaseExists { id: ticket });
        }
        let lease = if lease != 0 {
            lease
        } else if let Some(id) = self.draw_lease_id()? {
            self.grant(id, ttl_ms)?.id
        } else {
            return Ok(Applied::LeaseExists { id: ticket });
        };
        if self.deletions.has_keys_of(lease) {
            // An earlier lease with this id may still be in the queue.
            self.release_if_ended(lease, name)?;
        }
        let token = if held.is_some() { 0 } else { ticket };
        let claim =
            Claim { ticket, token, lease, owner: owner.to_owned(), since_ms: self.claim_time() };
        let at = if token == 0 { waiting_key(name, ticket) } else { lock_key(name) };
        self.set(Tree::Meta, &at, &claim.encode(), None)?;
        self.set(Tree::Meta, &lease_lock_key(lease, name), &ticket.to_le_bytes(), None)?;
        Ok(Applied::Locked { ticket, token: (token != 0).then_some(token), lease })
    }

    /// Applies [`Command::Unlock`](super::Command::Unlock).
    pub(super) fn unlock(&mut self, name: &[u8], ticket: u64) -> Result<Applied, StoreError> {
        let held = self.holder(name)?.filter(|held| held.ticket == ticket || held.token == ticket);
        let claim = match held {
            Some(held) => Some(held),
            None => self.claim(&waiting_key(name, ticket))?,
        };
        let Some(claim) = claim.filter(|claim| !self.deletions.has_claim(claim)) else {
            return Ok(Applied::NoLock);
        };
        self.release(name, &claim)?;
        if self.lease_ids(claim.ticket).any(|id| id == claim.lease) {
            // The lease was created for this lock.
            self.end(claim.lease)?;
        }
        Ok(Applied::Unlocked { revision: self.revision })
    }

    /// Removes a claim. If it held the lock, the first client in the queue acquires it.
    fn release(&mut self, name: &[u8], claim: &Claim) -> Result<(), StoreError> {
        let owned = lease_lock_key(claim.lease, name);
        self.unset(Tree::Meta, &owned, &claim.ticket.to_le_bytes())?;
        if claim.token == 0 {
            return self.unset(Tree::Meta, &waiting_key(name, claim.ticket), &claim.encode());
        }
        let lock = lock_key(name);
        let Some((at, waiting)) = self.collect_prefix(Tree::Meta, &queue_prefix(name), 1)?.pop()
        else {
            return self.unset(Tree::Meta, &lock, &claim.encode());
        };
        let next = Claim::decode(&waiting).ok_or_else(|| corrupt("lock"))?;
        let next = Claim { token: self.revision, since_ms: self.claim_time(), ..next };
        self.unset(Tree::Meta, &at, &waiting)?;
        self.set(Tree::Meta, &lock, &next.encode(), Some(&claim.encode()))
    }

    /// Removes up to `most` claims of a lease that has ended.
    pub(super) fn release_claims(&mut self, lease: u64, most: usize) -> Result<(), StoreError> {
        let prefix = lease_locks_prefix(lease);
        for (stored_key, _) in self.collect_prefix(Tree::Meta, &prefix, most)? {
            let name = stored_key.get(prefix.len()..).unwrap_or_default();
            let claim = self.claim_of(lease, name)?.ok_or_else(|| corrupt("lock"))?;
            self.release(name, &claim)?;
        }
        Ok(())
    }
}
