//! The keys that differ between a view and a past revision. A scan of the past needs them in the
//! order of the keys, but the history has them in the order of the changes.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;

use super::History;
use crate::keys::range::Range;
use raft::types::Index;
use store::StoreError;

/// Approximate memory overhead per key.
const OVERHEAD: usize = 64;

/// Caches the keys of a range that changed after a revision. If they exceed the memory limit, only
/// the first ones in scan order are kept. Share it between all scans of a listing, so that the
/// history is reread only past the cached keys or for another view.
#[derive(Clone, Debug)]
pub struct ChangedKeys {
    max_bytes: usize,
    valid_for: Option<Comparison>,
    keys: BTreeSet<Bytes>,
    has_more: bool,
}

/// The two states whose differences are cached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Comparison {
    /// The last entry in the view.
    pub(crate) applied: Index,
    pub(crate) past_revision: u64,
}

/// A generous limit, for scans that a slow client cannot prolong.
impl Default for ChangedKeys {
    fn default() -> Self {
        Self::with_capacity(4 << 20)
    }
}

impl ChangedKeys {
    /// Limits the cache to about `max_bytes` bytes.
    #[must_use]
    pub fn with_capacity(max_bytes: usize) -> Self {
        Self { max_bytes, valid_for: None, keys: BTreeSet::new(), has_more: false }
    }

    /// The known keys of a range, in its direction.
    pub(crate) fn within(&self, range: &Range) -> impl Iterator<Item = &[u8]> {
        // Use only one bound, because `BTreeSet::range` panics if start > end.
        let bounds = if range.reverse {
            (Bound::Unbounded, range.end.as_ref().map(Vec::as_slice))
        } else {
            (range.start.as_ref().map(Vec::as_slice), Bound::Unbounded)
        };
        let mut keys = self.keys.range::<[u8], _>(bounds);
        let reverse = range.reverse;
        let next = move || if reverse { keys.next_back() } else { keys.next() };
        std::iter::from_fn(next).map(|key| &key[..]).take_while(|key| range.contains(key))
    }

    /// Splits `range` where the cached keys end. Refills the cache if it covers none of the range.
    pub(crate) fn split(
        &mut self,
        history: &History<'_>,
        comparison: Comparison,
        range: &Range,
    ) -> Result<(Range, Option<Range>), StoreError> {
        if self.valid_for != Some(comparison)
            || self.farthest(range).is_some_and(|key| is_behind(key, range))
        {
            self.read(history, comparison.past_revision, range)?;
            self.valid_for = Some(comparison);
        }
        let Some(last) = self.farthest(range).map(|key| key.to_vec()) else {
            return Ok((range.clone(), None));
        };
        let (mut known, mut rest) = (range.clone(), range.clone());
        if range.reverse {
            known.start = Bound::Included(last.clone());
            rest.end = Bound::Excluded(last);
        } else {
            known.end = Bound::Included(last.clone());
            rest.start = Bound::Excluded(last);
        }
        Ok((known, Some(rest)))
    }

    /// The last cached key, if the cache is incomplete.
    fn farthest(&self, range: &Range) -> Option<&Bytes> {
        if !self.has_more {
            return None;
        }
        if range.reverse { self.keys.first() } else { self.keys.last() }
    }

    fn read(
        &mut self,
        history: &History<'_>,
        revision: u64,
        range: &Range,
    ) -> Result<(), StoreError> {
        let mut bytes = 0;
        self.keys = BTreeSet::new();
        self.has_more = false;
        history.each_after(revision, |_, event| {
            let is_beyond = |last: &Bytes| {
                if range.reverse { event.key < &last[..] } else { event.key > &last[..] }
            };
            let is_cut_off = self.farthest(range).is_some_and(is_beyond);
            if is_cut_off || !range.contains(event.key) || self.keys.contains(event.key) {
                return Ok(());
            }
            self.keys.insert(Bytes::copy_from_slice(event.key));
            bytes += event.key.len() + OVERHEAD;
            while bytes > self.max_bytes && self.keys.len() > 1 {
                let last = if range.reverse { self.keys.pop_first() } else { self.keys.pop_last() };
                bytes -= last.map_or(0, |last| last.len() + OVERHEAD);
                self.has_more = true;
            }
            Ok(())
        })
    }
}

/// Whether the range starts after `key` in scan order.
fn is_behind(key: &Bytes, range: &Range) -> bool {
    let first = if range.reverse { &range.end } else { &range.start };
    match first {
        Bound::Unbounded => false,
        Bound::Excluded(first) if first == key => true,
        Bound::Included(first) | Bound::Excluded(first) => {
            if range.reverse {
                first[..] < key[..]
            } else {
                first[..] > key[..]
            }
        }
    }
}
