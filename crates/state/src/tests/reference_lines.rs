//! A model of locks on any key of a prefix, and the clients that use them. The simulator shares it.
//!
//! Its leases have no keys and never expire.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::reference::Keys;
use super::{Applied, Command, Granted, KeyLock, KeyRange, StoreError, TTL_MAX_MS, View};
use testing::Rng;

/// Workers grant and revoke leases with these IDs again and again.
const WORKERS: std::ops::Range<u64> = 4_000_000..4_000_005;

#[derive(Clone, Debug)]
struct Claim {
    prefix: Bytes,
    ticket: u64,
    lease: u64,
    lock: Option<KeyLock>,
}

impl Claim {
    fn result(&self) -> Applied {
        Applied::LockedAny { ticket: self.ticket, lease: self.lease, lock: self.lock.clone() }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Lines {
    leases: BTreeSet<u64>,
    /// In the order of arrival.
    claims: Vec<Claim>,
}

impl Lines {
    /// A worker's next command.
    pub(super) fn draw(&self, rng: &mut Rng, prefixes: &[Bytes]) -> Command {
        let prefix = prefixes[rng.index(prefixes.len())].clone();
        let worker = WORKERS.start + rng.below(WORKERS.end - WORKERS.start);
        let claim = self.claims.get(rng.index(self.claims.len() + 1)).cloned();
        match (rng.below(12), claim) {
            (0, _) => Command::Revoke { id: worker },
            (1, _) => Command::ServeLine { prefix },
            (2, Some(Claim { prefix, lease, ticket, .. })) => {
                Command::LeaveLine { prefix, lease, ticket }
            }
            (3, Some(Claim { lock: Some(KeyLock { name, token }), .. })) => {
                Command::Unlock { name, ticket: token }
            }
            _ if !self.leases.contains(&worker) && rng.below(8) > 0 => {
                Command::Grant { id: worker, ttl_ms: TTL_MAX_MS }
            }
            _ => {
                let creates_lease = self.leases.len() < 8 && rng.below(4) == 0;
                let lease = if creates_lease { 0 } else { worker };
                let (owner, queue) = (String::new(), rng.below(4) > 0);
                Command::LockAny { prefix, lease, ttl_ms: TTL_MAX_MS, owner, queue }
            }
        }
    }

    /// `None`: the command is not a worker's. A revocation has revision 0.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the model knows only locks and leases")]
    pub(super) fn execute(
        &mut self,
        index: u64,
        keys: &Keys,
        command: &Command,
    ) -> Option<Applied> {
        Some(match *command {
            Command::Grant { id, ttl_ms } if WORKERS.contains(&id) => {
                if self.leases.insert(id) {
                    Applied::Granted(Granted { id, ttl_ms })
                } else {
                    Applied::LeaseExists { id }
                }
            }
            Command::Revoke { id } if WORKERS.contains(&id) => {
                if self.revoke(id) {
                    Applied::Revoked { deleted: 0, revision: 0 }
                } else {
                    Applied::NoLease { id }
                }
            }
            Command::LockAny { ref prefix, lease, queue, .. } => {
                self.lock(index, keys, prefix, lease, queue)
            }
            Command::ServeLine { ref prefix } => {
                self.serve(index, keys, prefix);
                Applied::LineServed
            }
            Command::LeaveLine { ticket, .. } => {
                self.release(index, |claim| claim.ticket == ticket)
            }
            Command::Unlock { ref name, ticket } => self.release(index, |claim| {
                let is_named = |lock: &KeyLock| {
                    lock.name == name && [lock.token, claim.ticket].contains(&ticket)
                };
                claim.lock.as_ref().is_some_and(is_named)
            }),
            _ => return None,
        })
    }

    fn revoke(&mut self, lease: u64) -> bool {
        self.claims.retain(|claim| claim.lease != lease);
        self.leases.remove(&lease)
    }

    fn release(&mut self, index: u64, selects: impl Fn(&Claim) -> bool) -> Applied {
        let Some(place) = self.claims.iter().position(selects) else { return Applied::NoLock };
        let claim = self.claims.remove(place);
        if claim.lease == claim.ticket {
            self.revoke(claim.lease);
        }
        Applied::Unlocked { revision: index }
    }

    fn free_key(&self, index: u64, keys: &Keys, prefix: &[u8]) -> Option<KeyLock> {
        let is_held =
            |key: &Bytes| self.claims.iter().flat_map(|it| &it.lock).any(|lock| lock.name == key);
        let name = keys.keys().find(|key| key.starts_with(prefix) && !is_held(key))?.clone();
        Some(KeyLock { name, token: index })
    }

    fn serve(&mut self, index: u64, keys: &Keys, prefix: &[u8]) {
        for place in 0..self.claims.len() {
            if self.claims[place].prefix == prefix && self.claims[place].lock.is_none() {
                self.claims[place].lock = self.free_key(index, keys, prefix);
            }
        }
    }

    fn lock(
        &mut self,
        index: u64,
        keys: &Keys,
        prefix: &Bytes,
        lease: u64,
        queue: bool,
    ) -> Applied {
        if lease != 0 && !self.leases.contains(&lease) {
            return Applied::NoLease { id: lease };
        }
        self.serve(index, keys, prefix);
        if let Some(ours) = self.claims.iter().find(|it| it.lease == lease && it.prefix == prefix) {
            return ours.result();
        }
        let lock = self.free_key(index, keys, prefix);
        if lock.is_none() && !queue {
            return Applied::NoFreeKey;
        }
        let lease = if lease == 0 { index } else { lease };
        let claim = Claim { prefix: prefix.clone(), ticket: index, lease, lock };
        self.leases.insert(lease);
        self.claims.push(claim.clone());
        claim.result()
    }

    /// Compares the claims on the keys of `range`, and whether a node would serve each line.
    pub(super) fn difference(
        &self,
        view: &View,
        keys: &Keys,
        range: &KeyRange,
    ) -> Result<Option<String>, StoreError> {
        for claim in &self.claims {
            let actual = view.claim_below(&claim.prefix, claim.lease)?.map(|(name, it)| {
                let lock = name.map(|name| KeyLock { name, token: it.token });
                Applied::LockedAny { ticket: it.ticket, lease: it.lease, lock }
            });
            if actual != Some(claim.result()) {
                return Ok(Some(format!("a claim is {actual:?}, not {claim:?}")));
            }
            let is_owed = claim.lock.is_none() && self.free_key(0, keys, &claim.prefix).is_some();
            if is_owed && !view.can_serve_line(&claim.prefix)? {
                return Ok(Some(format!("no node would give {claim:?} its free key")));
            }
        }
        let (actual, expected) =
            (view.locks(range, usize::MAX)?, self.claims.iter().flat_map(|it| &it.lock));
        Ok((actual.len() != expected.count())
            .then(|| format!("the locks are {actual:?}, not {self:?}")))
    }
}
