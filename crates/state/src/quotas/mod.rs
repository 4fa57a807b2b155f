//! Storage quotas and their counters, from rules 6 on. `check.rs` enforces them.
//!
//! A counter changes when a record is written or physically removed, so it includes the keys of a
//! deferred deletion until sweeps reach them. Sweeps also count the keys that existed before the
//! quota, in slices. Meanwhile a write changes the counter only if its key is already counted.
//!
//! | key in `Meta` | value |
//! |---|---|
//! | `P` | one byte: 1 while a quota is being counted, else 0. Absent if there is no quota |
//! | `Q`, prefix | limit and usage, each as bytes and keys (u64, little-endian); while counting, 1 and the next key to count |

mod check;
mod counters;

use std::collections::BTreeMap;

use bytes::{Buf as _, Bytes};

use crate::command::KeyRange;
use crate::command::usage::Usage;
use crate::meta_prefix::MetaPrefix;
use crate::trees::{Budgeted, Source, as_slices, corrupt, prefix_bounds, tree_key};
use store::{Snapshot, StoreError, Tree};

/// The maximum number of quotas.
pub const QUOTAS_MAX: usize = 1024;

pub(crate) const SUMMARY: &[u8] = &MetaPrefix::QuotaSummary.bytes();
pub(crate) const QUOTAS: &[u8] = &MetaPrefix::Quota.bytes();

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
    pub(crate) fn encode(&self) -> Vec<u8> {
        let numbers = [self.limit.bytes, self.limit.keys, self.used.bytes, self.used.keys];
        let mut stored = numbers.map(u64::to_le_bytes).concat();
        if let Some(key) = &self.uncounted {
            stored.push(1);
            stored.extend_from_slice(key);
        }
        stored
    }

    pub(crate) fn decode(stored_key: &[u8], mut stored: &[u8]) -> Option<Self> {
        let mut usage = || {
            Some(Usage {
                bytes: stored.try_get_u64_le().ok()?,
                keys: stored.try_get_u64_le().ok()?,
            })
        };
        let limit = usage()?;
        let used = usage()?;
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

pub(crate) fn quota_key(prefix: &[u8]) -> Vec<u8> {
    tree_key(&[QUOTAS, prefix])
}

pub(crate) fn all(source: &mut impl Source) -> Result<Vec<Quota>, StoreError> {
    let mut found = Vec::new();
    source.visit_pairs(Tree::Meta, as_slices(&prefix_bounds(QUOTAS)), false, |key, stored| {
        found.push(Quota::decode(key, stored));
        true
    })?;
    found.into_iter().collect::<Option<_>>().ok_or_else(|| corrupt("quota"))
}

/// The prefix of the first quota whose counter disagrees with the keys.
pub(crate) fn first_inaccurate(snapshot: &Snapshot) -> Result<Option<Bytes>, StoreError> {
    for quota in all(&mut Budgeted::unlimited(snapshot))? {
        if !quota.is_accurate(snapshot)? {
            return Ok(Some(quota.prefix));
        }
    }
    Ok(None)
}

/// Whether a sweep has keys to count.
pub(crate) fn is_counting(snapshot: &Snapshot) -> Result<bool, StoreError> {
    Ok(snapshot.get(Tree::Meta, SUMMARY)?.as_deref() == Some(&[1]))
}

/// What one entry knows about the quotas.
#[derive(Debug, Default)]
pub(crate) struct QuotaCache {
    /// Whether there is any quota. `None`: not looked up yet.
    pub(crate) exist: Option<bool>,
    /// The quotas whose counters have changed, by prefix. Each is stored once per entry.
    pub(crate) changed: BTreeMap<Bytes, Quota>,
}
