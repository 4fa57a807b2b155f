//! Where a value is stored: in its cell, in overflow pages, or in both.
//!
//! The layout affects only what is written. Readers follow the flags of each cell, so a file may
//! have values of both layouts. Nothing outside the store can tell where a value is, except by the
//! number of pages: members with the same pairs may have different layouts.
//!
//! Reading a value that is in both places copies it, and a view keeps such copies until it is dropped.

use super::page::{self, CELL_SPACE, Cell, LEAF_HEAD, OwnedKey, RUN, VALUE_INLINE, Value};
use crate::disk::map::PAGE;
use raft::types::Rules;

/// The first rules under which every member can read [`Layout::Compact`].
const COMPACT_RULES: Rules = Rules(7);
/// The largest compact cell. With its offset it takes half a page, so a full page and one more cell
/// always fit two pages.
const HALF_PAGE: usize = CELL_SPACE / 2 - 2;
/// From this length on, values have no tail. It would save less than a tenth, and a value without a
/// tail is read without a copy.
const TAILLESS_FROM: usize = 9 * PAGE;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layout {
    /// Formats 2 to 4: a value above [`VALUE_INLINE`] is entirely in overflow pages.
    Classic,
    /// Format 6: a cell takes up to half a page. A longer value fills whole overflow pages, and its
    /// tail stays in the cell if it fits. Full leaves move cells to their siblings (`rebalance.rs`).
    Compact,
}

impl Layout {
    pub(crate) fn of(rules: Rules) -> Self {
        if rules < COMPACT_RULES { Self::Classic } else { Self::Compact }
    }

    /// Whether the cell of `key` has space for an overflow run and this tail.
    pub(crate) fn takes_tail(self, key: &OwnedKey, tail: &[u8]) -> bool {
        tail.is_empty() || self.fits_tail(key.raw_len(), tail.len())
    }

    fn fits_tail(self, key_len: usize, tail_len: usize) -> bool {
        self == Self::Compact && LEAF_HEAD + key_len + RUN + tail_len <= HALF_PAGE
    }

    /// The bytes of a long value that stay in its cell.
    #[inline]
    fn tail_len(self, key_len: usize, len: usize) -> usize {
        let has_tail = (PAGE..TAILLESS_FROM).contains(&len) && self.fits_tail(key_len, len % PAGE);
        if has_tail { len % PAGE } else { 0 }
    }

    fn takes_value(self, key_len: usize, len: usize) -> bool {
        match self {
            Self::Classic => len <= VALUE_INLINE && LEAF_HEAD + key_len + len <= page::CELL_MAX,
            Self::Compact => LEAF_HEAD + key_len + len <= HALF_PAGE,
        }
    }

    /// Encodes a leaf cell. `store_run` writes the part of the value that needs overflow pages.
    #[inline]
    pub(crate) fn cell<E>(
        self,
        key: &OwnedKey,
        value: &[u8],
        store_run: impl FnOnce(&[u8]) -> Result<page::OverflowRun, E>,
    ) -> Result<Vec<u8>, E> {
        if self.takes_value(key.raw_len(), value.len()) {
            return Ok(key.leaf(Value::Short(value)));
        }
        let (pages, tail) = value.split_at(value.len() - self.tail_len(key.raw_len(), value.len()));
        Ok(key.leaf(Value::Long(store_run(pages)?, tail)))
    }

    /// About the length of the cell that [`Layout::cell`] encodes.
    pub(super) fn cell_len(self, key_len: usize, len: usize) -> usize {
        let key_len = key_len.min(page::KEY_INLINE);
        if self.takes_value(key_len, len) {
            return LEAF_HEAD + key_len + len;
        }
        LEAF_HEAD + key_len + RUN + self.tail_len(key_len, len)
    }

    /// Whether a file of this layout may contain the leaf cell.
    pub(crate) fn allows(self, cell: &Cell<'_>) -> bool {
        match cell.value {
            Value::Short(value) => self.takes_value(cell.raw_key.len(), value.len()),
            Value::Long(_, []) => true,
            Value::Long(..) => self == Self::Compact && cell.raw.len() <= HALF_PAGE,
        }
    }
}
