//! The bounds and the direction of a scan.

use std::ops::Bound;

use bytes::Bytes;

use crate::command::KeyRange;
use store::db::scan::prefix_end;

/// A range of keys with a direction.
#[derive(Clone, Debug)]
pub struct Range {
    pub start: Bound<Vec<u8>>,
    pub end: Bound<Vec<u8>>,
    /// Read from the upper bound down.
    pub reverse: bool,
}

impl Range {
    /// All keys that begin with `prefix`. An empty prefix means all keys.
    #[must_use]
    pub fn prefix(prefix: &[u8]) -> Self {
        Self { start: Bound::Included(prefix.to_vec()), end: prefix_end(prefix), reverse: false }
    }

    /// The same range, read upwards.
    #[must_use]
    pub fn of(range: &KeyRange) -> Self {
        let (start, end) = range.bounds();
        let owned = |bound: Bound<&[u8]>| bound.map(<[u8]>::to_vec);
        Self { start: owned(start), end: owned(end), reverse: false }
    }

    /// The same keys, without a direction.
    #[must_use]
    pub fn keys(&self) -> KeyRange {
        let after = |key: &[u8]| Bytes::from([key, &[0]].concat());
        let start = match &self.start {
            Bound::Included(start) => start.clone().into(),
            Bound::Excluded(start) => after(start),
            Bound::Unbounded => Bytes::new(),
        };
        let end = match &self.end {
            Bound::Included(end) => Some(after(end)),
            Bound::Excluded(end) => Some(end.clone().into()),
            Bound::Unbounded => None,
        };
        KeyRange { start, end }
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        let after = match &self.start {
            Bound::Included(start) => key >= &start[..],
            Bound::Excluded(start) => key > &start[..],
            Bound::Unbounded => true,
        };
        let before = match &self.end {
            Bound::Included(end) => key <= &end[..],
            Bound::Excluded(end) => key < &end[..],
            Bound::Unbounded => true,
        };
        after && before
    }
}
