//! etcd's clients as contenders for a lock, so that one name has one holder whichever API asks.
//!
//! An etcd client contends for `NAME` by creating the key `NAME/LEASE` under its lease, with the ID in
//! hex, and holds the lock while its key is the oldest below `NAME/`. It looks only at keys, so the state
//! machine keeps the two kinds of client apart, from [`rules::CONTENDERS`] on:
//!
//! - A claim stays in the queue while the name has a contender.
//! - A new contender is rejected while a claim holds the lock.
//!
//! A claim with [`Claim::etcd`] is exempt from both, because its client also queues as etcd's clients do.
//!
//! Service registries write keys of the same shape, and `NAME/` may have millions of keys. So a contender is
//! only a key that a transaction creates after comparing its create revision with 0. It is recorded
//! then, until it is deleted or leaves its lease:
//!
//! | key in `Meta` | value |
//! |---|---|
//! | `e`, length of the name (u16), the contender's key | nothing |

use std::collections::BTreeSet;

use bytes::Bytes;

use super::claims::Claim;
use crate::command::{Applied, KeyRange, LOCK_NAME_MAX, Lifetime, Op};
use crate::deletions::{Deletions, PIECE};
use crate::meta_prefix::MetaPrefix;
use crate::rules;
use crate::state::State;
use crate::trees::{Source, as_slices, prefix_bounds, tree_key};
use store::{StoreError, Tree};

/// The key with which a lease contends for a lock. etcd's lease IDs are signed.
#[must_use]
pub fn contender_key(name: &[u8], lease: u64) -> Bytes {
    let lease = lease.cast_signed();
    let suffix = format!("/{}{:x}", if lease < 0 { "-" } else { "" }, lease.unsigned_abs());
    [name, suffix.as_bytes()].concat().into()
}

/// A key that has the shape of a contender.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Contender<'a> {
    name: &'a [u8],
    key: &'a [u8],
    lease: u64,
}

impl<'a> Contender<'a> {
    pub(crate) fn of(key: &'a [u8], lease: u64) -> Option<Self> {
        let (name, suffix) = key.split_at(key.iter().rposition(|byte| *byte == b'/')?);
        let id = i64::from_str_radix(str::from_utf8(suffix.get(1..)?).ok()?, 16).ok()?;
        let is_contender = id.cast_unsigned() == lease && name.len() <= LOCK_NAME_MAX;
        is_contender.then_some(Self { name, key, lease })
    }

    pub(crate) fn stored_key(self) -> Vec<u8> {
        tree_key(&[&name_prefix(self.name), self.key])
    }
}

fn name_prefix(name: &[u8]) -> [u8; 3] {
    let [high, low] = u16::try_from(name.len()).expect("names are short").to_be_bytes();
    [MetaPrefix::Contender as u8, high, low]
}

/// Whether an etcd client holds or awaits the lock. To bound the work, many contenders that a deferred
/// deletion covers count as one until sweeps have removed them.
pub(crate) fn has_contender(
    source: &mut impl Source,
    deletions: &Deletions,
    name: &[u8],
) -> Result<bool, StoreError> {
    let prefix = name_prefix(name);
    let bounds = prefix_bounds(&tree_key(&[&prefix, name]));
    let most = if deletions.is_empty() { 1 } else { PIECE };
    let mut keys = Vec::new();
    source.visit_pairs(Tree::Meta, as_slices(&bounds), false, |stored_key, _| {
        keys.push(KeyRange::key(stored_key.get(prefix.len()..).unwrap_or_default()));
        keys.len() < most
    })?;
    let mut is_found = keys.len() == most;
    for key in &keys {
        if is_found {
            break;
        }
        deletions.visit::<StoreError>(source, key, |_, _| {
            is_found = true;
            Ok(false)
        })?;
    }
    Ok(is_found)
}

impl State<'_, '_> {
    pub(super) fn knows_contenders(&self) -> bool {
        self.txn.state().rules >= rules::CONTENDERS
    }

    /// Whether a claim with this value of [`Claim::etcd`] must wait for contenders.
    pub(super) fn waits_for_etcd(&mut self, name: &[u8], etcd: bool) -> Result<bool, StoreError> {
        Ok(!etcd && self.knows_contenders() && has_contender(self.txn, &self.deletions, name)?)
    }

    /// Returns the contenders that the steps of a transaction create, or the rejection of the first
    /// that is excluded. `compared` has the keys whose create revision it has compared with 0.
    pub(crate) fn new_contenders<'a>(
        &mut self,
        steps: &[&'a Op],
        compared: &BTreeSet<&Bytes>,
    ) -> Result<Result<Vec<Contender<'a>>, Applied>, StoreError> {
        let mut contenders = Vec::new();
        if compared.is_empty() || !self.knows_contenders() {
            return Ok(Ok(contenders));
        }
        for step in steps {
            if let Op::Put { key, content, .. } = step
                && let Lifetime::Lease(lease) = content.lifetime
                && let Some(contender) = Contender::of(key, lease)
                && compared.contains(key)
                && self.current(key)?.is_none()
            {
                if let Some(holder) = self.holder(contender.name)?
                    && self.excludes(&holder, contender)?
                {
                    let name = Bytes::copy_from_slice(contender.name);
                    return Ok(Err(Applied::Excluded { name }));
                }
                contenders.push(contender);
            }
        }
        Ok(Ok(contenders))
    }

    /// Whether a contender would take the lock for its own. If the holder has a key in etcd's queue, the
    /// contender waits behind that.
    fn excludes(&mut self, holder: &Claim, contender: Contender<'_>) -> Result<bool, StoreError> {
        if holder.etcd || holder.lease == contender.lease {
            return Ok(false);
        }
        let mut is_queued = false;
        let key = KeyRange::key(&contender_key(contender.name, holder.lease));
        self.deletions.visit::<StoreError>(self.txn, &key, |_, record| {
            is_queued = record.lease == holder.lease;
            Ok(false)
        })?;
        Ok(!is_queued)
    }

    /// Records a contender before any step of its transaction runs. Otherwise a step that deletes the
    /// last contender would pass the lock to a claim.
    pub(crate) fn add_contender(&mut self, contender: Contender<'_>) -> Result<(), StoreError> {
        self.set(Tree::Meta, &contender.stored_key(), &[], None)
    }

    /// Called when a key leaves its lease. If it was the last contender, the first claim gets the lock.
    pub(crate) fn remove_contender(&mut self, key: &[u8], lease: u64) -> Result<(), StoreError> {
        if !self.knows_contenders() {
            return Ok(());
        }
        let Some(contender) = Contender::of(key, lease) else { return Ok(()) };
        // A deletion costs the same steps whatever its keys are.
        self.unmetered(|state| {
            let stored_key = contender.stored_key();
            if state.txn.size(Tree::Meta, &stored_key)?.is_none() {
                return Ok(());
            }
            state.unset(Tree::Meta, &stored_key, &[])?;
            state.grant_if_free(contender.name)
        })
    }
}
