//! Writes patches (`patch.rs`), and merges them into their leaves.
//!
//! Whenever a batch copies a leaf, the copy includes the leaf's patches, and the chain is removed.
//! So private leaves have no patches, and the tree code needs no other knowledge of them. A patch
//! is accepted only if the leaf has room for it, so this never splits a page.
//!
//! A **rolling merge** rewrites one leaf for every [`CHANGES_PER_LEAF`] changes. It takes the leaf
//! with the oldest patch together with its siblings, so that they share one write of their branch
//! and get consecutive pages. Merged patches are then dropped from the front of the log. The log
//! therefore has about that many patches per leaf, whatever the size of the store.

#![deny(clippy::indexing_slicing)]

use std::ops::Bound::Unbounded;

use super::Snapshot;
use super::meta::Root;
use super::page::{self, CELL_SPACE, Kind, OwnedKey, VALUE_INLINE, Value, View};
use super::patch::{
    CHAIN_BYTES, Chain, GROUP, PATCH_HEADER, Patch, Patches, chain_position, invalid, key_of,
    number_of,
};
use super::scan::Cursor;
use super::tree::{self, Located, PageSource, TreeWriter, damaged};
use crate::disk::map::PAGE;
use crate::error::StoreError;
use raft::types::Rules;

/// The first rules under which every member can read a database with patches.
pub(super) const PATCH_RULES: Rules = Rules(6);
/// More would save leaf writes, but lengthen the chains that reads follow, and enlarge the log.
const CHANGES_PER_LEAF: i64 = 5;
/// The merge pauses while the log has at most one patch for this many keys, or `UNMERGED_MIN` in
/// all, because it would find only one patch in each leaf.
const UNMERGED_PART: u64 = 16;
const UNMERGED_MIN: u64 = 32;
/// The next overwrite of a leaf with this many patches copies it.
const CHAIN_MAX: u8 = 10;
/// Dropping this many merged patches counts as one change in the pace of the merge.
const DROPS_PER_CHANGE: usize = 16;
/// The most patches that one step of the merge drops.
const DROPS_MAX: usize = 2048;
/// A batch stops merging after this many first reads of a page. The siblings of one leaf have
/// hundreds of scattered patches, and with a cold cache, reading them would delay the heartbeats.
const FIRST_READS_MAX: usize = 32;

impl<B: PageSource> TreeWriter<'_, B> {
    /// Overwrites a value with a patch. Returns `false` and changes nothing if that is impossible,
    /// or if the next checkpoint writes the leaf anyway.
    pub(super) fn patch(
        &mut self,
        root: &Root,
        key: &[u8],
        value: &[u8],
    ) -> Result<bool, StoreError> {
        if PATCH_HEADER + value.len() > VALUE_INLINE {
            return Ok(false);
        }
        let Some((located, chain)) = self.locate_prefetched(root, key)? else { return Ok(false) };
        let Located { leaf: view, cell: index, stored: Value::Short(stored) } = located else {
            return Ok(false);
        };
        let (Some(leaf), Some(cell)) = (view.page(), view.leaf(index)) else {
            return Err(damaged(self, &view));
        };
        if self.is_dirty(leaf) {
            return Ok(false);
        }
        let added = value.len().saturating_sub(stored.len());
        let growth = usize::from(chain.growth) + added;
        if chain.len >= CHAIN_MAX
            || view.used() + growth > CELL_SPACE
            || cell.raw.len() + added > page::CELL_MAX
        {
            return Ok(false);
        }
        let [cell, growth] = [index, growth].map(|it| u16::try_from(it).expect("within a page"));
        let newest = self.last_patch()? + 1;
        let patch = Patch { leaf, cell, previous: chain.newest, value }.encode();
        self.change_internal(|it| &mut it.log, |work, log| work.put(log, &key_of(newest), &patch))?;
        self.batch.last_patch = Some(newest);
        let mask = chain.mask | Chain::bit(index);
        self.set_chain(leaf, Chain { newest, mask, growth, len: chain.len + 1 })?;
        Ok(true)
    }

    fn log_cursor(&self, reverse: bool) -> Cursor<'_, Self> {
        Cursor::new(self, self.patches.log, Patches::default(), (Unbounded, Unbounded), reverse)
    }

    /// A number that no patch in the log exceeds.
    fn last_patch(&self) -> Result<u64, StoreError> {
        if let Some(number) = self.batch.last_patch {
            return Ok(number);
        }
        let Some((key, _)) = self.log_cursor(true).next()? else { return Ok(0) };
        number_of(key)
            .filter(|number| number >> 47 == 0)
            .ok_or_else(|| invalid(self, self.patches.log.page))
    }

    /// Changes the log or the index.
    fn change_internal<T>(
        &mut self,
        select: fn(&mut Patches) -> &mut Root,
        change: impl FnOnce(&mut TreeWriter<'_, B>, &mut Root) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let Self { base, batch, space, dirty, layout, patches, .. } = self;
        let mut work = TreeWriter {
            base: *base,
            batch,
            space,
            dirty,
            layout: *layout,
            has_counts: false,
            is_queue: true,
            patches: Patches::default(),
        };
        work.change_tree(select(patches), change)
    }

    fn set_chain(&mut self, leaf: u64, chain: Chain) -> Result<(), StoreError> {
        const EMPTY: [u8; GROUP * CHAIN_BYTES] = [0; _];
        self.batch.locations.invalidate(leaf);
        let (key, offset) = chain_position(leaf);
        let update = |work: &mut TreeWriter<'_, B>, index: &mut Root| {
            let mut group = EMPTY;
            let mut place = None;
            if index.page != 0 {
                let (page, _) = work.descend(index, &key)?;
                let view = View::new(work.page(page, 0)?);
                if let Ok(cell) = tree::search(work, &view, Kind::Leaf, &key)? {
                    let Some(Value::Short(stored)) = view.leaf(cell).map(|it| it.value) else {
                        return Err(invalid(work, leaf));
                    };
                    group = stored.try_into().map_err(|_| invalid(work, leaf))?;
                    place = Some((page, cell));
                }
            }
            page::put(&mut group, offset, &chain.encode()).expect("within the group");
            match place {
                _ if group == EMPTY => work.delete(index, &key).map(drop),
                Some((page, cell)) => work.edit(page, |bytes| page::set_value(bytes, cell, &group)),
                None => work.put(index, &key, &group),
            }
        };
        self.change_internal(|it| &mut it.index, update)
    }

    /// Moves the patches of `leaf` into `copy`, which replaces it.
    pub(super) fn apply_patches(&mut self, leaf: u64, copy: &mut [u8]) -> Result<(), StoreError> {
        let chain = self.patches.chain(self, leaf)?;
        if chain.is_empty() {
            return Ok(());
        }
        let patches: Vec<_> = self.patches.iter(self, leaf, chain).collect::<Result<_, _>>()?;
        for (_, patch) in patches.iter().rev() {
            apply(patch, copy).ok_or_else(|| invalid(self, leaf))?;
        }
        self.set_chain(leaf, Chain::default())
    }

    /// Merges the patches of a private branch's child into it. Returns whether it had any.
    pub(super) fn merge_child(&mut self, branch: u64, index: usize) -> Result<bool, StoreError> {
        let view = View::new(self.page(branch, 0)?);
        let child = view.child(index).ok_or_else(|| damaged(self, &view))?;
        let is_patched = !self.patches.chain(self, child.page)?.is_empty();
        if is_patched {
            self.make_child_private(branch, index, child)?;
        }
        Ok(is_patched)
    }
}

/// The start of the patch log.
struct LogFront {
    /// How many of the oldest patches are merged already.
    merged: usize,
    /// The leaf of the next patch. `None` if the search ended before an unmerged one.
    oldest_leaf: Option<u64>,
}

impl TreeWriter<'_, Snapshot> {
    /// Advances the rolling merge until it has made up for `due` changes. Returns the remainder,
    /// which is zero or negative.
    pub(super) fn roll(&mut self, root: &mut Root, mut due: i64) -> Result<i64, StoreError> {
        let unmerged = (root.entries / UNMERGED_PART).max(root.entries.min(UNMERGED_MIN));
        let limit = self.first_reads() + FIRST_READS_MAX;
        while due > 0 && self.patches.log.entries > unmerged && self.first_reads() < limit {
            let LogFront { merged, oldest_leaf } = self.log_front(limit)?;
            self.change_internal(|it| &mut it.log, |work, log| work.delete_first(log, merged))?;
            due -= i64::try_from(merged / DROPS_PER_CHANGE).expect("a small number");
            match oldest_leaf {
                Some(leaf) => due -= CHANGES_PER_LEAF * self.merge_siblings(root, leaf, limit)?,
                None => due -= 1,
            }
        }
        Ok(due.min(0))
    }

    fn first_reads(&self) -> usize {
        self.base.pin.map().first_reads()
    }

    /// Searches the log for its oldest unmerged patch.
    fn log_front(&self, reads_limit: usize) -> Result<LogFront, StoreError> {
        let mut cursor = self.log_cursor(false);
        let mut merged = 0;
        while merged < DROPS_MAX
            && self.first_reads() < reads_limit
            && let Some((key, value)) = cursor.next()?
        {
            let (Some(number), Some(Patch { leaf, previous, .. })) =
                (number_of(key), Patch::decode(value))
            else {
                return Err(invalid(self, self.patches.log.page));
            };
            // A patch with a predecessor was merged together with it.
            if previous == 0 {
                // The page may be another leaf by now, with a chain of its own.
                for item in self.patches.iter(self, leaf, self.patches.chain(self, leaf)?) {
                    if item?.0 == number {
                        return Ok(LogFront { merged, oldest_leaf: Some(leaf) });
                    }
                }
            }
            merged += 1;
        }
        Ok(LogFront { merged, oldest_leaf: None })
    }

    /// Merges the patches of `leaf` and of its siblings. Returns how many leaves that rewrote.
    fn merge_siblings(
        &mut self,
        root: &mut Root,
        leaf: u64,
        reads_limit: usize,
    ) -> Result<i64, StoreError> {
        // The leaf's checksum is in its parent, which is not known yet. So the key is only a hint,
        // and reading it must not mark the page as verified.
        let first = self.base.pin.bytes(leaf, PAGE).and_then(|(bytes, _)| View::new(bytes).leaf(0));
        let key = tree::whole_key(self.base, &first.ok_or_else(|| invalid(self, leaf))?.key)?;
        let (_, path) = self.descend(root, key)?;
        if !self.patches.chain(self, leaf)?.is_empty() {
            return Err(invalid(self, leaf));
        }
        let mut leaves = 1;
        if let Some(&(branch, _)) = path.last() {
            for index in 0..View::new(self.page(branch, 0)?).count() {
                if self.first_reads() >= reads_limit {
                    break;
                }
                leaves += i64::from(self.merge_child(branch, index)?);
            }
        }
        Ok(leaves)
    }
}

/// Writes a patch into its leaf. `None`: it does not belong there.
fn apply(patch: &Patch<'_>, leaf: &mut [u8]) -> Option<()> {
    let index = usize::from(patch.cell);
    let cell = View::new(leaf).leaf(index)?;
    let Value::Short(stored) = cell.value else { return None };
    if stored.len() == patch.value.len() {
        return page::set_value(leaf, index, patch.value);
    }
    let cell = OwnedKey::of(&cell).leaf(Value::Short(patch.value));
    page::remove(leaf, index, Kind::Leaf)?;
    page::insert(leaf, index, &cell)
}
