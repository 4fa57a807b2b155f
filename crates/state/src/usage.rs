//! How much space keys take. Quotas and usage reports measure it in the same way.

use std::ops::{Add, Sub};

use super::command::KeyRange;
use super::view::{Range, View};
use store::{StoreError, Tree};

/// A number of keys and their size: that of the keys and their stored records, without history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub bytes: u64,
    pub keys: u64,
}

impl Usage {
    pub const NONE: Self = Self { bytes: 0, keys: 0 };
    pub const UNLIMITED: Self = Self { bytes: u64::MAX, keys: u64::MAX };

    /// The usage of one key.
    #[must_use]
    pub fn of(key: &[u8], record_len: usize) -> Self {
        Self { bytes: (key.len() + record_len) as u64, keys: 1 }
    }
}

impl Add for Usage {
    type Output = Self;

    fn add(self, Self { bytes, keys }: Self) -> Self {
        Self { bytes: self.bytes.saturating_add(bytes), keys: self.keys.saturating_add(keys) }
    }
}

/// Saturates at zero.
impl Sub for Usage {
    type Output = Self;

    fn sub(self, Self { bytes, keys }: Self) -> Self {
        Self { bytes: self.bytes.saturating_sub(bytes), keys: self.keys.saturating_sub(keys) }
    }
}

impl View {
    /// Calls `visit` with each key of `range` and its usage, in order, until it returns `false`.
    pub fn scan_usage(
        &self,
        range: &KeyRange,
        mut visit: impl FnMut(&[u8], Usage) -> bool,
    ) -> Result<(), StoreError> {
        // Only a key's record tells whether a deferred deletion covers it.
        if self.snapshot.state().deletions > 0 {
            return self.scan(&Range::of(range), |item| {
                visit(item.key, Usage::of(item.key, item.record.encoded_len()))
            });
        }
        let (start, end) = range.bounds();
        let mut scan = self.snapshot.scan(Tree::Kv, start, end, false);
        while scan.next_size()?.is_some_and(|(key, len)| visit(key, Usage::of(key, len))) {}
        Ok(())
    }
}
