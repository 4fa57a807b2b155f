//! Storage quotas and their counters, from rules 6 on. `quota_check.rs` enforces them.
//!
//! A counter changes when a record is written or physically removed, so it includes the keys of a
//! deferred deletion until sweeps reach them. Sweeps also count the keys that existed before the
//! quota, in slices. Meanwhile a write changes the counter only if its key is already counted.
//!
//! | key in `Meta` | value |
//! |---|---|
//! | `P` | one byte: 1 while a quota is being counted, else 0. Absent if there is no quota |
//! | `Q`, prefix | limit and usage, each as bytes and keys (u64, little-endian); while counting, 1 and the next key to count |

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::{Buf as _, Bytes};

use super::command::{Applied, KeyRange};
use super::deletion_reads::{Budgeted, Source};
use super::leases::corrupt;
use super::state::{State, as_slices, prefix_bounds, tree_key};
use super::usage::Usage;
use super::view::View;
use store::{Snapshot, Steps, StoreError, Tree};

/// The maximum number of quotas.
pub const QUOTAS_MAX: usize = 1024;
/// The longest prefix of a quota, in bytes.
pub const QUOTA_PREFIX_MAX: usize = 256;

const SUMMARY: &[u8] = b"P";
const QUOTAS: &[u8] = b"Q";

/// A limit on the keys with one prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quota {
    pub prefix: Bytes,
    /// `u64::MAX` means no limit.
    pub limit: Usage,
    pub used: Usage,
    /// `used` does not include the keys from this one on yet.
    pub uncounted: Option<Bytes>,
}

impl Quota {
    fn encode(&self) -> Vec<u8> {
        let numbers = [self.limit.bytes, self.limit.keys, self.used.bytes, self.used.keys];
        let mut stored = numbers.map(u64::to_le_bytes).concat();
        if let Some(key) = &self.uncounted {
            stored.push(1);
            stored.extend_from_slice(key);
        }
        stored
    }

    pub(super) fn decode(stored_key: &[u8], mut stored: &[u8]) -> Option<Self> {
        let mut usage = || {
            Some(Usage {
                bytes: stored.try_get_u64_le().ok()?,
                keys: stored.try_get_u64_le().ok()?,
            })
        };
        let (limit, used) = (usage()?, usage()?);
        let uncounted = match stored {
            [] => None,
            [1, key @ ..] => Some(Bytes::copy_from_slice(key)),
            _ => return None,
        };
        let prefix = Bytes::copy_from_slice(stored_key.strip_prefix(QUOTAS)?);
        Some(Self { prefix, limit, used, uncounted })
    }

    /// Recounts the keys, and returns whether `used` is right.
    fn is_accurate(&self, snapshot: &Snapshot) -> Result<bool, StoreError> {
        let counted = KeyRange { start: Bytes::new(), end: self.uncounted.clone() };
        let range = counted.common(&KeyRange::prefix(&self.prefix));
        let mut scan = snapshot.scan(Tree::Kv, range.bounds().0, range.bounds().1, false);
        let mut actual = Usage::NONE;
        while let Some((key, len)) = scan.next_size()? {
            actual = actual + Usage::of(key, len);
        }
        Ok(actual == self.used)
    }
}

fn quota_key(prefix: &[u8]) -> Vec<u8> {
    tree_key(&[QUOTAS, prefix])
}

fn all(source: &mut impl Source) -> Result<Vec<Quota>, StoreError> {
    let mut found = Vec::new();
    source.visit_pairs(Tree::Meta, as_slices(&prefix_bounds(QUOTAS)), false, |key, stored| {
        found.push(Quota::decode(key, stored));
        true
    })?;
    found.into_iter().collect::<Option<_>>().ok_or_else(|| corrupt("quota"))
}

/// The prefix of the first quota whose counter disagrees with the keys.
pub(super) fn first_inaccurate(snapshot: &Snapshot) -> Result<Option<Bytes>, StoreError> {
    for quota in all(&mut Budgeted::unlimited(snapshot))? {
        if !quota.is_accurate(snapshot)? {
            return Ok(Some(quota.prefix));
        }
    }
    Ok(None)
}

/// Whether a sweep has keys to count.
pub(super) fn is_counting(snapshot: &Snapshot) -> Result<bool, StoreError> {
    Ok(snapshot.get(Tree::Meta, SUMMARY)? == Some(&[1]))
}

/// What one entry knows about the quotas.
#[derive(Debug, Default)]
pub(super) struct QuotaCache {
    /// Whether there is any quota. `None`: not looked up yet.
    exist: Option<bool>,
    /// The quotas whose counters have changed, by prefix. Each is stored once per entry.
    changed: BTreeMap<Bytes, Quota>,
}

impl State<'_, '_> {
    /// Runs a lookup outside the entry's budget of steps, so that no quota makes a deletion fail.
    fn unmetered<T>(&mut self, lookup: impl FnOnce(&mut Self) -> T) -> T {
        let steps = std::mem::replace(self.txn.steps(), Steps::UNLIMITED);
        let result = lookup(self);
        *self.txn.steps() = steps;
        result
    }

    pub(super) fn has_quotas(&mut self) -> Result<bool, StoreError> {
        if let Some(exist) = self.quotas.exist {
            return Ok(exist);
        }
        let exist = self.txn.entries(Tree::Meta) > 0
            && self.unmetered(|state| state.txn.size(Tree::Meta, SUMMARY))?.is_some();
        Ok(*self.quotas.exist.insert(exist))
    }

    /// The quotas that cover `key`, innermost first.
    pub(super) fn quotas_of(&mut self, key: &[u8]) -> Result<Vec<Quota>, StoreError> {
        let (mut found, mut longest) = (Vec::new(), Some(key.len().min(QUOTA_PREFIX_MAX)));
        while let Some(len) = longest
            && let Some(quota) = self.unmetered(|state| state.last_quota_up_to(&key[..len]))?
        {
            // Any earlier quota that covers the key is a prefix of this quota too.
            let shared = quota.prefix.iter().zip(key).take_while(|(a, b)| a == b).count();
            longest = Some(shared);
            if shared == quota.prefix.len() {
                longest = shared.checked_sub(1);
                found.push(self.quotas.changed.get(&quota.prefix).cloned().unwrap_or(quota));
            }
        }
        Ok(found)
    }

    fn last_quota_up_to(&mut self, prefix: &[u8]) -> Result<Option<Quota>, StoreError> {
        let (end, mut found) = (quota_key(prefix), None);
        let bounds = (Bound::Included(QUOTAS), Bound::Included(&end[..]));
        self.txn.visit(Tree::Meta, bounds, true, |key, stored| {
            found = Some(Quota::decode(key, stored).ok_or_else(|| corrupt("quota")));
            false
        })?;
        found.transpose()
    }

    /// Updates the counters for a record that is written or removed.
    pub(super) fn account(&mut self, key: &[u8], old: Usage, new: Usage) -> Result<(), StoreError> {
        if old == new || !self.has_quotas()? {
            return Ok(());
        }
        for mut quota in self.quotas_of(key)? {
            if quota.uncounted.as_deref().is_none_or(|uncounted| key < uncounted) {
                quota.used = quota.used + new - old;
                self.quotas.changed.insert(quota.prefix.clone(), quota);
            }
        }
        Ok(())
    }

    pub(super) fn store_quota_counters(&mut self) -> Result<(), StoreError> {
        while let Some((_, quota)) = self.quotas.changed.pop_first() {
            self.store_quota(&quota)?;
        }
        Ok(())
    }

    fn store_quota(&mut self, quota: &Quota) -> Result<(), StoreError> {
        self.replace_meta(&quota_key(&quota.prefix), &quota.encode())
    }

    fn replace_meta(&mut self, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        let old = self.unmetered(|state| state.txn.get(Tree::Meta, key))?;
        self.set(Tree::Meta, key, value, old.as_deref())
    }

    /// Applies [`Command::Quota`](super::Command::Quota).
    pub(super) fn set_quota(
        &mut self,
        prefix: &Bytes,
        limit: Option<Usage>,
    ) -> Result<Applied, StoreError> {
        let quotas = all(self.txn)?;
        let old = quotas.iter().find(|quota| quota.prefix == prefix);
        match (limit, old) {
            (None, _) => self.discard(Tree::Meta, &quota_key(prefix))?,
            (Some(limit), Some(old)) => self.store_quota(&Quota { limit, ..old.clone() })?,
            (Some(_), None) if quotas.len() >= QUOTAS_MAX => return Ok(Applied::TooLarge),
            (Some(limit), None) => {
                let (prefix, uncounted) = (prefix.clone(), Some(prefix.clone()));
                self.store_quota(&Quota { prefix, limit, used: Usage::NONE, uncounted })?;
            }
        }
        self.count_slice()?;
        Ok(Applied::QuotaSet { existed: old.is_some() })
    }

    /// Continues to count new quotas. Returns whether work remains.
    pub(super) fn continue_counting(&mut self) -> Result<bool, StoreError> {
        let is_counting = self.has_quotas()?
            && self.txn.with_value(Tree::Meta, SUMMARY, |summary| summary == [1])? == Some(true);
        Ok(is_counting && self.count_slice()?)
    }

    /// Counts one slice of keys and updates the summary. Returns whether work remains.
    fn count_slice(&mut self) -> Result<bool, StoreError> {
        self.store_quota_counters()?;
        let (mut quotas, mut left) = (all(self.txn)?, self.limits.count_keys);
        for quota in &mut quotas {
            let Some(start) = quota.uncounted.take_if(|_| left > 0) else { continue };
            let range = KeyRange { start, ..KeyRange::prefix(&quota.prefix) };
            self.txn.visit_sizes(Tree::Kv, range.bounds(), |key, len| {
                if left == 0 {
                    quota.uncounted = Some(Bytes::copy_from_slice(key));
                    return false;
                }
                left -= 1;
                quota.used = quota.used + Usage::of(key, len);
                true
            })?;
            self.store_quota(quota)?;
        }
        let more = quotas.iter().any(|quota| quota.uncounted.is_some());
        if quotas.is_empty() {
            self.discard(Tree::Meta, SUMMARY)?;
        } else {
            self.replace_meta(SUMMARY, &[more.into()])?;
        }
        Ok(more)
    }
}

impl View {
    /// All storage quotas, ordered by prefix.
    pub fn quotas(&self) -> Result<Vec<Quota>, StoreError> {
        all(&mut Budgeted::unlimited(&self.snapshot))
    }
}
