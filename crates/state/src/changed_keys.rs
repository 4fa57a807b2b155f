//! The keys that differ between a view and a past revision. A scan of the past needs them in the
//! order of the keys, but the history has them in the order of the changes.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;

use super::history::History;
use super::view::Range;
use raft::types::Index;
use store::StoreError;

/// Roughly what a key takes in memory beside its bytes.
const OVERHEAD: usize = 64;

/// The keys of a range that changed after a revision. If they need too much memory, only the first
/// ones are known, in the direction of the range. Pass it to all scans of one listing: then the
/// history is read again only where the known keys end, or for another view.
#[derive(Clone, Debug)]
pub struct ChangedKeys {
    room: usize,
    /// The last entry of the view, and the past revision. `None`: nothing was read.
    of: Option<(Index, u64)>,
    keys: BTreeSet<Bytes>,
    has_more: bool,
}

/// For a scan that no client can hold up.
impl Default for ChangedKeys {
    fn default() -> Self {
        Self::with_room(4 << 20)
    }
}

impl ChangedKeys {
    /// Remembers keys in about `room` bytes.
    #[must_use]
    pub fn with_room(room: usize) -> Self {
        Self { room, of: None, keys: BTreeSet::new(), has_more: false }
    }

    /// The known keys of a range, in its direction.
    pub(super) fn within(&self, range: &Range) -> impl Iterator<Item = &[u8]> {
        // One bound only, because a set panics if the start is behind the end.
        let bounds = if range.reverse {
            (Bound::Unbounded, range.end.as_ref().map(Vec::as_slice))
        } else {
            (range.start.as_ref().map(Vec::as_slice), Bound::Unbounded)
        };
        let (mut keys, reverse) = (self.keys.range::<[u8], _>(bounds), range.reverse);
        let next = move || if reverse { keys.next_back() } else { keys.next() };
        std::iter::from_fn(next).map(|key| &key[..]).take_while(|key| range.contains(key))
    }

    /// Splits `range` where the known keys end. Reads the history if none of it is known.
    pub(super) fn split(
        &mut self,
        history: &History<'_>,
        of: (Index, u64),
        range: &Range,
    ) -> Result<(Range, Option<Range>), StoreError> {
        if self.of != Some(of) || self.farthest(range).is_some_and(|key| is_behind(key, range)) {
            self.read(history, of.1, range)?;
            self.of = Some(of);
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

    /// The last known key, if there are more.
    fn farthest(&self, range: &Range) -> Option<&Bytes> {
        let last = if range.reverse { self.keys.first() } else { self.keys.last() };
        last.filter(|_| self.has_more)
    }

    fn read(
        &mut self,
        history: &History<'_>,
        revision: u64,
        range: &Range,
    ) -> Result<(), StoreError> {
        let mut bytes = 0;
        (self.keys, self.has_more) = (BTreeSet::new(), false);
        history.each_after(revision, |_, event| {
            let is_beyond = |last: &Bytes| {
                if range.reverse { event.key < &last[..] } else { event.key > &last[..] }
            };
            let is_known = self.farthest(range).is_some_and(is_beyond);
            if is_known || !range.contains(event.key) || self.keys.contains(event.key) {
                return Ok(());
            }
            self.keys.insert(Bytes::copy_from_slice(event.key));
            bytes += event.key.len() + OVERHEAD;
            while bytes > self.room && self.keys.len() > 1 {
                let last = if range.reverse { self.keys.pop_first() } else { self.keys.pop_last() };
                bytes -= last.map_or(0, |last| last.len() + OVERHEAD);
                self.has_more = true;
            }
            Ok(())
        })
    }
}

/// Does the range begin behind this key, in its direction?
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
