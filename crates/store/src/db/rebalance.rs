//! Moves cells from a full leaf to its siblings, so that it need not split.
//!
//! Splits alone leave leaves two thirds full if keys arrive in random order, and half full if they
//! arrive in nearly ascending order, as from several clients. So where inserts ascend, the leaves
//! on the left are filled completely, because few keys will follow there. Elsewhere a leaf and a
//! sibling share their cells evenly.
//!
//! A sibling that the next checkpoint writes anyway costs only CPU time. Any other costs a write,
//! and is used only if it has much free space.

#![deny(clippy::indexing_slicing)]

use std::ops::RangeInclusive;

use super::layout::Layout;
use super::page::{self, CELL_SPACE, Child, Kind, View};
use super::tree::{PageSource, TreeWriter, corrupt, damaged, key_run, load, middle, whole_key};
use crate::error::StoreError;

/// The free bytes that a sibling needs.
#[derive(Clone, Copy, Debug)]
struct Needed {
    dirty: usize,
    clean: usize,
}

impl Needed {
    /// With less, both leaves would soon be full again. A large store then writes about as many
    /// pages as with splits alone.
    const RANDOM: Self = Self { dirty: CELL_SPACE / 4, clean: CELL_SPACE * 12 / 25 };

    /// The left half of a split qualifies even if it is clean, so slow writers fill it too.
    fn ascending(cell: &[u8]) -> Self {
        Self { dirty: cell.len() + 2, clean: CELL_SPACE * 2 / 5 }
    }
}

/// A cell that does not fit its leaf.
#[derive(Clone, Copy, Debug)]
pub(super) struct Surplus<'a> {
    /// The leaf's parent, which is private.
    pub(super) parent: u64,
    /// The leaf's index in its parent.
    pub(super) child: usize,
    /// The cell's index in the leaf.
    pub(super) index: usize,
    pub(super) cell: &'a [u8],
}

#[derive(Clone, Copy, Debug)]
enum Fill {
    /// Each leaf takes as many cells as fit, from left to right.
    Left,
    /// Two leaves take about the same number of bytes.
    Even,
}

/// The new contents of adjacent leaves.
#[derive(Debug)]
struct Plan {
    /// All cells, concatenated.
    bytes: Vec<u8>,
    cell_lens: Vec<usize>,
    /// The number of cells in each leaf.
    counts: Vec<usize>,
    /// The keys between the leaves.
    separators: Vec<Vec<u8>>,
}

impl<B: PageSource> TreeWriter<'_, B> {
    /// Inserts a cell by moving others to the siblings of `leaf`, and updates the keys and counts
    /// in the parent. Returns `false` if the leaf must split instead.
    pub(super) fn rebalance(&mut self, leaf: u64, new: Surplus<'_>) -> Result<bool, StoreError> {
        // The leaves of a queue are full already.
        if self.layout == Layout::Classic || self.is_queue {
            return Ok(false);
        }
        let Surplus { parent, child, .. } = new;
        let is_last = child + 1 == View::new(self.page(parent, 0)?).count();
        let ascends = is_last || View::new(self.page(leaf, 0)?).ascends_to(new.index);
        let needed = if ascends { Needed::ascending(new.cell) } else { Needed::RANDOM };
        if ascends
            && child >= 2
            && self.is_dirty(self.child(parent, child - 1)?.page)
            && self.has_space(parent, child - 2, needed)?
            && self.redistribute(child - 2..=child, Fill::Left, new)?
        {
            return Ok(true);
        }
        let fill = if ascends { Fill::Left } else { Fill::Even };
        if child >= 1
            && self.has_space(parent, child - 1, needed)?
            && self.redistribute(child - 1..=child, fill, new)?
        {
            return Ok(true);
        }
        Ok(!is_last
            && self.has_space(parent, child + 1, needed)?
            && self.redistribute(child..=child + 1, Fill::Even, new)?)
    }

    fn child(&self, parent: u64, index: usize) -> Result<Child, StoreError> {
        let view = View::new(self.page(parent, 0)?);
        view.child(index).ok_or_else(|| damaged(self, &view))
    }

    fn has_space(&self, parent: u64, index: usize, needed: Needed) -> Result<bool, StoreError> {
        let Child { page, crc, .. } = self.child(parent, index)?;
        let needed = if self.is_dirty(page) { needed.dirty } else { needed.clean };
        Ok(load(self, page, crc, 1)?.0.used() + needed <= CELL_SPACE)
    }

    /// Distributes the cells of these children and the new one over the same children. `false`:
    /// they do not fit, or the parent has no space for the keys between them.
    fn redistribute(
        &mut self,
        children: RangeInclusive<usize>,
        fill: Fill,
        new: Surplus<'_>,
    ) -> Result<bool, StoreError> {
        let parent = new.parent;
        let first = *children.start();
        // A patch refers to a cell by its position, which is about to change.
        for index in children.clone() {
            self.merge_child(parent, index)?;
        }
        let Some(plan) = self.plan(children.clone(), fill, new)? else { return Ok(false) };
        let mut bytes = &plan.bytes[..];
        let mut cells = plan.cell_lens.iter().filter_map(|len| bytes.split_off(..*len));
        let mut leaves = Vec::with_capacity(plan.counts.len());
        for (index, count) in children.clone().zip(plan.counts) {
            let page = self.make_child_private(parent, index, self.child(parent, index)?)?;
            self.edit(page, |bytes| page::rebuild(bytes, Kind::Leaf, cells.by_ref().take(count)))?;
            leaves.push(Child { page, crc: 0, keys: self.keys_below(page, Kind::Leaf)? });
        }
        // All old keys are removed first, because a new one may need the space of several.
        for _ in &plan.separators {
            let view = View::new(self.page(parent, 0)?);
            let old = view.branch(first + 1).ok_or_else(|| damaged(self, &view))?;
            if let Some(run) = key_run(&old) {
                self.free(run.page, run.pages());
            }
            self.edit(parent, |bytes| page::remove(bytes, first + 1, Kind::Branch))?;
        }
        let mut separators = plan.separators.iter();
        for (index, leaf) in children.zip(leaves) {
            if index == first {
                self.edit(parent, |bytes| page::set_child(bytes, index, leaf))?;
            } else {
                let key = separators.next().expect("one between two leaves");
                let cell = self.store_key(key)?.branch(leaf);
                self.edit(parent, |bytes| page::insert(bytes, index, &cell))?;
            }
        }
        Ok(true)
    }

    fn plan(
        &self,
        children: RangeInclusive<usize>,
        fill: Fill,
        new: Surplus<'_>,
    ) -> Result<Option<Plan>, StoreError> {
        let parent = View::new(self.page(new.parent, 0)?);
        let mut parent_used = parent.used();
        let mut cells = Vec::with_capacity(64);
        for index in children.clone() {
            let Some(old) = parent.branch(index) else { return Err(damaged(self, &parent)) };
            if index != *children.start() {
                parent_used = parent_used.saturating_sub(old.raw_key.len());
            }
            let (leaf, _) = load(self, old.child.page, old.child.crc, 1)?;
            let start = cells.len();
            for at in 0..leaf.count() {
                cells.push(leaf.leaf(at).ok_or_else(|| damaged(self, &leaf))?.raw);
            }
            if index == new.child {
                cells.insert(start + new.index, new.cell);
            }
        }
        let Some(counts) = fill.counts(&cells, children.count()) else { return Ok(None) };
        let key = |at: usize| {
            let cell = cells.get(at).and_then(|cell| page::decode_cell(cell, Kind::Leaf));
            let wrong = || corrupt(self.name(), new.parent, "a cell is out of bounds");
            whole_key(self, &cell.ok_or_else(wrong)?.key)
        };
        let mut separators = Vec::with_capacity(2);
        let mut end = 0;
        for count in counts.iter().take(counts.len() - 1) {
            end += count;
            let separator = page::separator(key(end - 1)?, key(end)?);
            parent_used += page::stored_key_len(separator.len());
            separators.push(separator.to_vec());
        }
        Ok((parent_used <= CELL_SPACE).then(|| Plan {
            bytes: cells.concat(),
            cell_lens: cells.iter().map(|cell| cell.len()).collect(),
            counts,
            separators,
        }))
    }
}

impl Fill {
    /// How many of the cells each leaf gets: at least one. `None`: they do not fit.
    fn counts(self, mut cells: &[&[u8]], leaves: usize) -> Option<Vec<usize>> {
        let mut counts = Vec::with_capacity(leaves);
        for later in (0..leaves).rev() {
            let mut used = 0;
            let fits = |cell: &&&[u8]| {
                used += cell.len() + 2;
                used <= CELL_SPACE
            };
            let most = cells.iter().take_while(fits).count().min(cells.len().checked_sub(later)?);
            let count = match self {
                Self::Even if later > 0 && most > 0 => most.min(middle(cells)),
                Self::Even | Self::Left => most,
            };
            if count == 0 {
                return None;
            }
            cells = cells.get(count..)?;
            counts.push(count);
        }
        cells.is_empty().then_some(counts)
    }
}
