//! Reads of a range that filter, sort and count, and their results.

use std::ops::RangeInclusive;

use bytes::Bytes;

use super::KeyRange;
use crate::record::OwnedRecord;

/// Which keys to read, and in which order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Query {
    pub range: KeyRange,
    /// The most keys to return; 0: only count.
    pub limit: u64,
    /// The sort field. Ties stay in ascending key order.
    pub order: Order,
    /// The largest first.
    pub descending: bool,
    /// Leave out the values.
    pub keys_only: bool,
    /// A filter on the create revision.
    pub created: RangeInclusive<u64>,
    /// A filter on the modification revision.
    pub modified: RangeInclusive<u64>,
}

/// What a [`Query`] sorts by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    Key,
    /// The number of writes since its creation.
    Version,
    /// The revision that created it.
    CreateRevision,
    /// The revision that last wrote it.
    ModRevision,
    /// Its value, byte by byte.
    Value,
}

impl Order {
    /// Indexed by the encoded value.
    pub(crate) const ALL: [Self; 5] =
        [Self::Key, Self::Version, Self::CreateRevision, Self::ModRevision, Self::Value];
}

/// The result of a [`Query`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// The keys with their records.
    pub items: Vec<(Bytes, OwnedRecord)>,
    /// The number of keys in the range, whatever the limit and the filters are.
    pub count: u64,
    /// Did the limit leave out keys? Never if the query only counts.
    pub more: bool,
}

impl Query {
    /// All keys of a range, in order.
    #[must_use]
    pub fn all(range: KeyRange) -> Self {
        Self {
            range,
            limit: u64::MAX,
            order: Order::Key,
            descending: false,
            keys_only: false,
            created: 0..=u64::MAX,
            modified: 0..=u64::MAX,
        }
    }
}
