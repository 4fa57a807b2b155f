//! Locks with a queue and with fencing tokens. A client may be paused while its lock passes to
//! another client. So its writes carry the token of the lock, and the state machine rejects them if
//! the token is no longer current.
//!
//! A queue has no holder only while its first claim waits for etcd's clients: see `contenders.rs`.

use super::allowance::{LEASE_BYTES, claim_bytes};
use super::claims::{
    Claim, lease_lock_key, lease_locks_prefix, lock_key, queue_prefix, waiting_key,
};
use crate::command::{Applied, Fence};
use crate::rules;
use crate::state::State;
use crate::trees::corrupt;
use store::{StoreError, Tree};

impl State<'_, '_> {
    fn claim(&mut self, stored_key: &[u8]) -> Result<Option<Claim>, StoreError> {
        let Some(bytes) = self.txn.get(Tree::Meta, stored_key)? else { return Ok(None) };
        Claim::parse(&bytes).map(Some)
    }

    /// The holder of a lock, after releasing any claims of revoked leases.
    pub(super) fn holder(&mut self, name: &[u8]) -> Result<Option<Claim>, StoreError> {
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
    pub(crate) fn release_if_ended(&mut self, lease: u64, name: &[u8]) -> Result<(), StoreError> {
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
    pub(crate) fn fenced(&mut self, fence: &Fence) -> Result<Result<(), Option<u64>>, StoreError> {
        let token = self.holder(&fence.name)?.map(|claim| claim.token);
        Ok(if token == Some(fence.token) { Ok(()) } else { Err(token) })
    }

    /// Applies [`Command::Lock`](crate::Command::Lock). A repeated request with the same lease
    /// returns the existing claim.
    pub(crate) fn lock(
        &mut self,
        name: &[u8],
        lease: u64,
        ttl_ms: u64,
        owner: &str,
        queue: bool,
        etcd: bool,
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
        if !queue && let Some(held) = &held {
            return Ok(Applied::Held { token: held.token });
        }
        let waits_for_etcd = held.is_none()
            && self.knows_contenders()
            && (self.first_waiter(name)?.is_some() || self.waits_for_etcd(name, etcd)?);
        if waits_for_etcd && !queue {
            return Ok(Applied::HeldByEtcd);
        }
        let ticket = self.revision;
        let bytes = claim_bytes(name, owner);
        let lease = match self.lease_for_claim(lease, ttl_ms, bytes)? {
            Ok(lease) => lease,
            Err(rejection) => return Ok(rejection),
        };
        if self.deletions.has_keys_of(lease) {
            // An earlier lease with this id may still be in the queue.
            self.release_if_ended(lease, name)?;
        }
        let token = if held.is_some() || waits_for_etcd { 0 } else { ticket };
        let owner = owner.to_owned();
        let since_ms = self.claim_time();
        let claim = Claim { ticket, token, lease, owner, since_ms, etcd, prefix_len: None };
        let at = if token == 0 { waiting_key(name, ticket) } else { lock_key(name) };
        self.set(Tree::Meta, &at, &claim.encode(), None)?;
        let owned = lease_lock_key(lease, name);
        self.set(Tree::Meta, &owned, &ticket.to_le_bytes(), None)?;
        self.charge_for(&owned, bytes)?;
        if waits_for_etcd && !self.deletions.is_empty() {
            // The claim ahead may have been that of the earlier lease.
            self.grant_if_free(name)?;
        }
        Ok(Applied::Locked { ticket, token: (token != 0).then_some(token), lease })
    }

    /// The lease for a new claim of `bytes`, which is created if `lease` is 0.
    pub(super) fn lease_for_claim(
        &mut self,
        lease: u64,
        ttl_ms: u64,
        bytes: u64,
    ) -> Result<Result<u64, Applied>, StoreError> {
        let ticket = self.revision;
        // `unlock` revokes a lease whose id was generated from the ticket, so a client-chosen id
        // must not collide with those.
        if self.lease_ids(ticket).any(|id| id == lease) {
            return Ok(Err(Applied::LeaseExists { id: ticket }));
        }
        let growth = if lease == 0 { bytes + LEASE_BYTES } else { bytes };
        if let Some(rejection) = self.check_allowance(growth)? {
            return Ok(Err(rejection));
        }
        if lease != 0 {
            return Ok(Ok(lease));
        }
        let Some(id) = self.draw_lease_id()? else {
            return Ok(Err(Applied::LeaseExists { id: ticket }));
        };
        Ok(Ok(self.grant(id, ttl_ms)?.id))
    }

    /// Ends the lease of a removed claim, if it was created for that claim.
    pub(super) fn end_own_lease(&mut self, claim: &Claim) -> Result<(), StoreError> {
        if self.lease_ids(claim.ticket).any(|id| id == claim.lease) {
            self.end(claim.lease)?;
        }
        Ok(())
    }

    /// Applies [`Command::Unlock`](crate::Command::Unlock).
    pub(crate) fn unlock(&mut self, name: &[u8], ticket: u64) -> Result<Applied, StoreError> {
        let held = self.holder(name)?.filter(|held| held.ticket == ticket || held.token == ticket);
        let claim = match held {
            Some(held) => Some(held),
            None => self.claim(&waiting_key(name, ticket))?,
        };
        let Some(claim) = claim.filter(|claim| !self.deletions.has_claim(claim)) else {
            return Ok(Applied::NoLock);
        };
        self.release(name, &claim)?;
        self.end_own_lease(&claim)?;
        Ok(Applied::Unlocked { revision: self.revision })
    }

    /// Removes a claim. If it held the lock, the first client in the queue acquires it.
    fn release(&mut self, name: &[u8], claim: &Claim) -> Result<(), StoreError> {
        let owned = lease_lock_key(claim.lease, name);
        self.unset(Tree::Meta, &owned, &claim.ticket.to_le_bytes())?;
        self.refund(&owned)?;
        if claim.token != 0 {
            return self.grant_next(name, Some(claim));
        }
        self.unset(Tree::Meta, &waiting_key(name, claim.ticket), &claim.encode())?;
        self.grant_if_free(name)
    }

    /// Gives a lock without a holder to the first claim in its queue, unless that must still wait.
    pub(super) fn grant_if_free(&mut self, name: &[u8]) -> Result<(), StoreError> {
        if self.knows_contenders() && self.txn.size(Tree::Meta, &lock_key(name))?.is_none() {
            self.grant_next(name, None)?;
        }
        Ok(())
    }

    /// Replaces the `previous` holder with the first claim in the queue, or with none if that must wait.
    fn grant_next(&mut self, name: &[u8], previous: Option<&Claim>) -> Result<(), StoreError> {
        let lock = lock_key(name);
        let previous = previous.map(Claim::encode);
        if let Some(next) = self.first_waiter(name)?
            && !self.waits_for_etcd(name, next.etcd)?
        {
            self.unset(Tree::Meta, &waiting_key(name, next.ticket), &next.encode())?;
            let next = Claim { token: self.revision, since_ms: self.claim_time(), ..next };
            return self.set(Tree::Meta, &lock, &next.encode(), previous.as_deref());
        }
        if let Some(previous) = previous {
            self.unset(Tree::Meta, &lock, &previous)?;
        }
        Ok(())
    }

    fn first_waiter(&mut self, name: &[u8]) -> Result<Option<Claim>, StoreError> {
        let first = self.collect_prefix(Tree::Meta, &queue_prefix(name), 1)?.pop();
        first.map(|(_, stored)| Claim::parse(&stored)).transpose()
    }

    /// Removes up to `most` claims of a lease that has ended, and as many of its places in lines.
    pub(crate) fn release_claims(&mut self, lease: u64, most: usize) -> Result<(), StoreError> {
        let prefix = lease_locks_prefix(lease);
        for (stored_key, _) in self.collect_prefix(Tree::Meta, &prefix, most)? {
            let name = stored_key.get(prefix.len()..).unwrap_or_default();
            let claim = self.claim_of(lease, name)?.ok_or_else(|| corrupt("lock"))?;
            self.release(name, &claim)?;
        }
        self.leave_lines(lease, most)
    }
}
