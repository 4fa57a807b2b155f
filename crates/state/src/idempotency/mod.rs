//! The outcomes of requests with an idempotency key. If a client retries a request, it gets the
//! first outcome, and the command is not applied again. This also works after a crash or a change
//! of the leader.
//!
//! Idempotency keys are scoped by token owner: see [`scoped`]. `retention.rs` decides how long an outcome is kept.
//!
//! | bytes | field |
//! |---|---|
//! | 0..16 | fingerprint of the request |
//! | 16..24 | revision |
//! | 24..32 | time in milliseconds of the replicated clock |
//! | 32.. | the outcome |

pub(super) mod retention;

use bytes::Bytes;

use super::command::query::Found;
use super::command::{Applied, Idempotency, OpResult, Request};
use super::rules::OPERATOR_RETRIES;
use super::state::State;
use super::trees::{corrupt, tree_key};
use super::view::View;
use store::db::VALUE_MAX;
use store::{StoreError, Tree};

const HEAD: usize = 32;
/// The first bytes of the keys that order outcomes: without an owner, and with one.
const SHARED: u8 = 1;
const OWNED: u8 = 3;
/// The first byte of [`usage_key`].
const USAGE: u8 = 2;
/// Longer outcomes are stored without values, so that a few of them do not displace all others.
const OUTCOME_MAX: usize = 64 << 10;

/// The stored form of an idempotency key: the owner, a zero byte, and the key. Neither contains a
/// zero. Keys are unscoped for callers that bypass ownership checks, and under the first rules.
pub(super) fn scoped(owner: Option<&Bytes>, key: &Bytes) -> Bytes {
    match owner {
        Some(owner) => tree_key(&[owner, &[0], key]).into(),
        None => key.clone(),
    }
}

pub(super) fn outcome_key(name: &[u8]) -> Vec<u8> {
    tree_key(&[&[0], name])
}

/// The owner in a [`scoped`] key.
pub(super) fn owner_of(name: &[u8]) -> Option<&[u8]> {
    name.iter().position(|byte| *byte == 0).map(|end| &name[..end])
}

/// The common prefix of [`order_key`] for an owner.
fn order_prefix(owner: &[u8]) -> Vec<u8> {
    tree_key(&[&[OWNED], owner, &[0]])
}

/// The key that orders the outcomes of one owner.
pub(super) fn order_key(name: &[u8], revision: u64) -> Vec<u8> {
    let prefix = owner_of(name).map_or_else(|| vec![SHARED], order_prefix);
    tree_key(&[&prefix, &revision.to_be_bytes()])
}

/// The pair with the size of all outcomes of an owner.
fn usage_key(owner: &[u8]) -> Vec<u8> {
    tree_key(&[&[USAGE], owner])
}

/// The size of a stored outcome with its keys, for `session_bytes`.
pub(super) fn weight(name: &[u8], stored: &[u8]) -> u64 {
    2 * name.len() as u64 + stored.len() as u64 + 64
}

/// The revision of the request that a stored outcome belongs to.
pub(super) fn revision(stored: &[u8]) -> Option<u64> {
    number(stored, 16)
}

fn number(stored: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*stored.get(at..)?.first_chunk()?))
}

/// Removes all values from an outcome that is too large to store. A retry then gets all numbers,
/// but no values that were read or replaced.
fn strip_values(outcome: &Applied) -> Applied {
    let mut outcome = outcome.clone();
    if let Applied::Put(written) = &mut outcome {
        written.prev = None;
    } else if let Applied::Deleted { prev, .. } = &mut outcome {
        *prev = None;
    } else if let Applied::Txn { results, .. } = &mut outcome {
        results.iter_mut().for_each(strip_result);
    }
    outcome
}

fn strip_result(result: &mut OpResult) {
    match result {
        OpResult::Put(written) => written.prev = None,
        OpResult::Deleted { prev, .. } => prev.clear(),
        OpResult::Got { items, more } | OpResult::Found(Found { items, more, .. }) => {
            *more |= !items.is_empty();
            items.clear();
        }
        OpResult::Granted(_) | OpResult::Incremented { .. } => {}
        OpResult::Txn { results, .. } => results.iter_mut().for_each(strip_result),
    }
}

impl<'t> State<'t, '_> {
    fn outcome_owner(&self) -> Option<&'t Bytes> {
        self.request.outcome_owner(self.txn.state().rules)
    }

    /// Returns the outcome of an earlier request with this idempotency key.
    pub(super) fn stored_outcome(
        &mut self,
        idempotency: &Idempotency,
    ) -> Result<Option<Applied>, StoreError> {
        let fingerprint = idempotency.fingerprint.to_le_bytes();
        let is_same = |stored: &[u8]| stored.first_chunk() == Some(&fingerprint);
        let name = scoped(self.outcome_owner(), &idempotency.key);
        let mut stored = self.txn.get(Tree::Session, &outcome_key(&name))?;
        if stored.as_deref().is_some_and(|stored| !is_same(stored)) {
            return Ok(Some(Applied::OtherRequest));
        }
        for former in self.former_owners() {
            if stored.is_some() {
                break;
            }
            let outcome =
                self.txn.get(Tree::Session, &outcome_key(&scoped(former, &idempotency.key)))?;
            stored = outcome.filter(|stored| is_same(stored));
        }
        let Some(stored) = stored else { return Ok(None) };
        let outcome = stored.get(HEAD..).map(Bytes::copy_from_slice);
        let first = outcome.and_then(|bytes| Applied::decode(&bytes));
        let first = first.ok_or_else(|| corrupt("outcome"))?;
        Ok(Some(Applied::Replayed(Box::new(first))))
    }

    /// The owners that the original request may have had instead. The caller may have gained or lost
    /// the right to bypass ownership checks since then, or the request may predate the scoping of keys
    /// or the caller's default owner.
    fn former_owners(&self) -> impl Iterator<Item = Option<&'t Bytes>> + use<'t> {
        let Request { owner, effective_owner, .. } = self.request;
        let finds_owner = self.txn.state().rules >= OPERATOR_RETRIES && effective_owner.is_some();
        let other_right = match owner {
            Some(_) => Some(None),
            None if finds_owner => Some(effective_owner.as_ref()),
            None => None,
        };
        let has_default = self.outcome_owner() != owner.as_ref();
        let before_default = if has_default { Some(owner.as_ref()) } else { None };
        other_right.into_iter().chain(before_default)
    }

    /// Stores the outcome of a request.
    pub(super) fn store_outcome(
        &mut self,
        idempotency: &Idempotency,
        outcome: &Applied,
    ) -> Result<(), StoreError> {
        let mut bytes = outcome.encode();
        if self.defers() && bytes.len() > OUTCOME_MAX {
            bytes = Applied::WithoutValues(Box::new(strip_values(outcome))).encode();
        } else if HEAD + bytes.len() > VALUE_MAX {
            bytes = strip_values(outcome).encode();
        }
        let stored = tree_key(&[
            &idempotency.fingerprint.to_le_bytes(),
            &self.revision.to_le_bytes(),
            &self.now_ms.to_le_bytes(),
            &bytes,
        ]);
        let name = scoped(self.outcome_owner(), &idempotency.key);
        self.set(Tree::Session, &outcome_key(&name), &stored, None)?;
        self.set(Tree::Session, &order_key(&name, self.revision), &name, None)?;
        let weight = weight(&name, &stored);
        if let Some(owner) = owner_of(&name) {
            self.count_bytes(owner, |bytes| bytes + weight)?;
        }
        self.txn.state_mut().session_bytes += weight;
        Ok(())
    }

    /// Adds to the size of an owner's outcomes.
    fn count_bytes(&mut self, owner: &[u8], change: impl Fn(u64) -> u64) -> Result<(), StoreError> {
        let at = usage_key(owner);
        let old = self.txn.get(Tree::Session, &at)?;
        let bytes = old.as_deref().and_then(|stored| number(stored, 0)).unwrap_or(0);
        match (change(bytes), old) {
            (0, Some(old)) => self.unset(Tree::Session, &at, &old),
            (bytes, old) => self.set(Tree::Session, &at, &bytes.to_le_bytes(), old.as_deref()),
        }
    }
}

impl View {
    /// Is an outcome stored for this idempotency key of [`Request::outcome_owner`]?
    pub fn has_outcome(&self, owner: Option<&Bytes>, key: &Bytes) -> Result<bool, StoreError> {
        Ok(self.snapshot.get(Tree::Session, &outcome_key(&scoped(owner, key)))?.is_some())
    }
}
