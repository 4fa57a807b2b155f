//! The unit in which reads of the trees are charged: one step of a cursor.
//!
//! The cursor charges, so no command can scan without paying. The cost depends on the replicated
//! state and never on pages, so all nodes reject the same entries.

use crate::error::StoreError;

/// Reading a value costs one extra step per this many bytes, because its checksum is verified.
const BYTES_PER_STEP: usize = 1024;
/// Writing a value costs one extra step per this many bytes.
pub(super) const WRITTEN_BYTES_PER_STEP: usize = 256;
/// When a log entry visits a longer value again, it is charged for only this length.
pub(super) const LONG_VALUE: usize = 64 << 10;

/// The steps taken so far, and how many are allowed.
#[derive(Clone, Copy, Debug)]
pub struct Steps {
    pub(super) taken: u64,
    pub(super) limit: u64,
}

impl Steps {
    /// No limit.
    pub const UNLIMITED: Self = Self::at_most(u64::MAX);
    /// The cost of finding a key, or the start of a range.
    pub const SEEK: u64 = 16;
    /// The cost of counting the keys of a range.
    pub const COUNT: u64 = 32;

    /// A budget of `limit` steps.
    #[must_use]
    pub const fn at_most(limit: u64) -> Self {
        Self { taken: 0, limit }
    }

    /// The steps taken so far.
    #[must_use]
    pub fn taken(&self) -> u64 {
        self.taken
    }

    /// Charges `steps` to the budget, and fails with `OverBudget` if that exceeds the limit.
    #[inline]
    pub fn charge(&mut self, steps: u64) -> Result<(), StoreError> {
        self.taken += steps;
        if self.taken > self.limit { Err(StoreError::OverBudget) } else { Ok(()) }
    }

    /// Charges for visiting a pair with this value, as [`Steps::charge`] does.
    #[inline]
    pub fn charge_pair(&mut self, value: &[u8]) -> Result<(), StoreError> {
        self.charge(1 + (value.len() / BYTES_PER_STEP) as u64)
    }
}
