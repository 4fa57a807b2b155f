//! Grants, renews and ends leases.

use super::allowance::LEASE_BYTES;
use super::{ENDING, Lease, attached_prefix, drawn_ids, lease_key};
use crate::command::{Applied, Granted, Request};
use crate::history::reason::Reason;
use crate::rules;
use crate::state::State;
use crate::trees::corrupt;
use store::{StoreError, Tree};

impl State<'_, '_> {
    /// Returns a lease of the caller that has not ended. An ended lease has lost some of its keys
    /// already, so it can no longer be renewed or used.
    pub(crate) fn lease(&mut self, id: u64) -> Result<Option<Lease>, StoreError> {
        let lease = self.any_lease(id)?.filter(|lease| lease.expiry_ms != ENDING);
        Ok(lease.filter(|lease| lease.belongs_to(self.request.lease_scope())))
    }

    /// The ids that the entry at `revision` could give a new lease. The first rules know only one.
    pub(crate) fn lease_ids(&self, revision: u64) -> impl Iterator<Item = u64> + use<> {
        let count = if self.defers() { usize::MAX } else { 1 };
        drawn_ids(revision).into_iter().take(count)
    }

    /// Picks the id for a new lease. Returns `None` if all candidates are taken.
    pub(crate) fn draw_lease_id(&mut self) -> Result<Option<u64>, StoreError> {
        for id in self.lease_ids(self.revision) {
            if self.any_lease(id)?.is_none() {
                return Ok(Some(id));
            }
        }
        Ok(None)
    }

    /// Returns a lease, even one that has ended but still has keys.
    pub(crate) fn any_lease(&mut self, id: u64) -> Result<Option<Lease>, StoreError> {
        let decoded = self.txn.with_value(Tree::Meta, &lease_key(id), Lease::decode)?;
        decoded.map(|lease| lease.ok_or_else(|| corrupt("lease"))).transpose()
    }

    /// Creates a lease. The caller has checked that the id is free, and the allowance.
    pub(crate) fn grant(&mut self, id: u64, ttl_ms: u64) -> Result<Granted, StoreError> {
        let Request { owner, effective_owner, .. } = self.request;
        let owner = effective_owner.as_ref().or(owner.as_ref()).cloned().unwrap_or_default();
        let lease = Lease { ttl_ms, expiry_ms: self.now_ms.saturating_add(ttl_ms), owner };
        self.new_lease = id;
        self.set(Tree::Meta, &lease_key(id), &lease.encode(), None)?;
        self.enqueue_lease(id, lease.expiry_ms)?;
        self.charge_for(&lease_key(id), LEASE_BYTES)?;
        Ok(Granted { id, ttl_ms })
    }

    /// Applies [`Command::Grant`](crate::Command::Grant).
    pub(crate) fn grant_as(&mut self, id: u64, ttl_ms: u64) -> Result<Applied, StoreError> {
        let id = if id == 0 {
            let Some(drawn) = self.draw_lease_id()? else {
                return Ok(Applied::LeaseExists { id: self.revision });
            };
            drawn
        } else if self.any_lease(id)?.is_some() {
            return Ok(Applied::LeaseExists { id });
        } else {
            id
        };
        if let Some(rejection) = self.check_allowance(LEASE_BYTES)? {
            return Ok(rejection);
        }
        self.grant(id, ttl_ms).map(Applied::Granted)
    }

    /// Applies [`Command::KeepAlive`](crate::Command::KeepAlive).
    pub(crate) fn keep_alive(&mut self, ids: &[u64]) -> Result<Applied, StoreError> {
        let rules = self.txn.state().rules;
        let mut ttls_ms = Vec::with_capacity(ids.len());
        for id in ids {
            let Some(old) = self.lease(*id)? else {
                ttls_ms.push(None);
                continue;
            };
            let expiry_ms = self.now_ms.saturating_add(old.ttl_ms);
            if (rules::RENEWAL_CREDIT..rules::EXACT_RENEWALS).contains(&rules) {
                let credit_ms = (old.ttl_ms / 20).min(50);
                self.end_at(*id, &old, expiry_ms.saturating_add(credit_ms))?;
            } else if rules < rules::RENEWAL_CREDIT || expiry_ms > old.expiry_ms {
                self.end_at(*id, &old, expiry_ms)?;
            }
            ttls_ms.push(Some(old.ttl_ms));
        }
        Ok(Applied::KeptAlive { ttls_ms })
    }

    pub(crate) fn end_at(
        &mut self,
        id: u64,
        old: &Lease,
        expiry_ms: u64,
    ) -> Result<(), StoreError> {
        self.dequeue_lease(id, old.expiry_ms)?;
        self.enqueue_lease(id, expiry_ms)?;
        self.set(Tree::Meta, &lease_key(id), &old.encode_with(expiry_ms), Some(&old.encode()))
    }

    /// Applies [`Command::Revoke`](crate::Command::Revoke). For all readers it deletes all keys of
    /// the lease at once.
    pub(crate) fn revoke(&mut self, id: u64) -> Result<Applied, StoreError> {
        let lease = self.any_lease(id)?;
        let is_own = lease.is_some_and(|lease| lease.belongs_to(self.request.lease_scope()));
        if !is_own {
            return Ok(Applied::NoLease { id });
        }
        let Some(deleted) = self.end(id)? else { return Ok(Applied::NoLease { id }) };
        Ok(Applied::Revoked { deleted, revision: self.store_revision() })
    }

    /// Deletes up to `most` keys of a lease, then the lease and its locks. Returns how many keys it
    /// deleted. `None` means that keys may be left, and that the lease is marked as [`ENDING`].
    pub(crate) fn end_lease(&mut self, id: u64, most: usize) -> Result<Option<u64>, StoreError> {
        let Some(lease) = self.any_lease(id)? else { return Ok(Some(0)) };
        let prefix = attached_prefix(id);
        let keys = self.collect_prefix(Tree::Meta, &prefix, most)?;
        let found = keys.len();
        let mut deleted = 0;
        for (stored_key, _) in keys {
            let key = stored_key.get(prefix.len()..).unwrap_or_default();
            // `current` removes a key whose deletion was deferred. Such a key does not count for
            // the lease.
            let Some(current) = self.current(key)? else { continue };
            self.erase(key, &current, Reason::Lease)?;
            deleted += 1;
        }
        if found >= most {
            self.end_at(id, &lease, ENDING)?;
            return Ok(None);
        }
        self.remove_lease_itself(id, &lease)?;
        self.release_claims(id, usize::MAX)?;
        Ok(Some(deleted))
    }

    /// Removes a lease that has no more keys.
    pub(crate) fn remove_lease_itself(&mut self, id: u64, lease: &Lease) -> Result<(), StoreError> {
        self.dequeue_lease(id, lease.expiry_ms)?;
        self.refund(&lease_key(id))?;
        self.unset(Tree::Meta, &lease_key(id), &lease.encode())
    }
}
