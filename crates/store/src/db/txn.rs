//! A batch of applied entries. Its changes become visible all at once.
//!
//! Every read of a batch is charged in [`Steps`], so a caller can limit the work of any code that
//! reads through it. The cost depends only on keys and values, never on the page layout.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use super::count;
use super::layout::Layout;
use super::meta::{MEMBERSHIP_MAX, ROOTS, Root};
use super::page::{KEY_MAX, VALUE_MAX, Value};
use super::patch::Patches;
use super::patch_writer::PATCH_RULES;
use super::prefetch::Locations;
use super::scan::Cursor;
use super::steps::{LONG_VALUE, Steps, WRITTEN_BYTES_PER_STEP};
use super::tree::{self, DetachedValue, OldValue, PageBatch, TreeWriter};
use super::waiters::WrittenKeys;
use super::{Db, DbState, Snapshot, Tree};
use crate::disk::map::PAGE;
use crate::error::StoreError;
use raft::types::Rules;

/// A batch of changes. Dropping it without [`Txn::commit`] discards them.
#[derive(Debug)]
pub struct Txn<'a> {
    db: &'a mut Db,
    batch: PageBatch,
    roots: [Root; ROOTS],
    state: DbState,
    /// False once a change has failed halfway. Such a batch must not be published.
    whole: bool,
    steps: Steps,
    /// The cost of the changes so far, in steps. No budget includes it.
    written: u64,
    /// Keys of the long values already charged to the current budget. A value's checksum is
    /// verified only once.
    paid: BTreeSet<(u8, Vec<u8>)>,
    is_preview: bool,
    /// Puts and deletes in [`Tree::Kv`] since the last savepoint.
    changes: i64,
    /// The keys that were written since the last savepoint, to wake their waiters.
    written_keys: WrittenKeys,
}

/// Keys and their values.
pub type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

impl<'a> Txn<'a> {
    pub(crate) fn new(db: &'a mut Db) -> Self {
        let roots = db.current.roots;
        let state = db.current.state.clone();
        let mut batch = PageBatch { pool: std::mem::take(&mut db.pool), ..PageBatch::default() };
        // Even one write copies a path in two trees.
        batch.pages.reserve(8);
        Self {
            batch,
            roots,
            state,
            whole: true,
            steps: Steps::UNLIMITED,
            written: 0,
            paid: BTreeSet::new(),
            is_preview: false,
            changes: 0,
            written_keys: WrittenKeys::new(),
            db,
        }
    }
}

impl Txn<'_> {
    fn change<T>(
        &mut self,
        tree: Tree,
        change: impl FnOnce(&mut TreeWriter<'_, Snapshot>, &mut Root) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let Db { current, space, dirty, .. } = &mut *self.db;
        let has_counts = count::has_counts(tree, self.state.rules);
        let is_queue = matches!(tree, Tree::History | Tree::Replaced);
        let mut work = TreeWriter {
            base: &**current,
            batch: &mut self.batch,
            space,
            dirty,
            layout: Layout::of(self.state.rules),
            has_counts,
            is_queue,
            patches: Patches::of(&self.roots, tree),
        };
        let changed = work.change_tree(&mut self.roots[tree as usize], change);
        if tree == Tree::Kv {
            work.patches.store(&mut self.roots);
        }
        self.whole &= changed.is_ok();
        changed
    }

    /// The newest published state, which lacks the changes of this batch.
    #[inline]
    #[must_use]
    pub fn base(&self) -> &Snapshot {
        &self.db.current
    }

    /// The reads of this batch so far, and their limit.
    pub fn steps(&mut self) -> &mut Steps {
        &mut self.steps
    }

    /// The cost of this batch's reads and changes in steps, including those that were rolled back.
    #[inline]
    #[must_use]
    pub fn work(&self) -> u64 {
        self.steps.taken + self.written
    }

    /// Runs `work` with a budget of `steps`. A read beyond that fails with `OverBudget`, and the
    /// batch stays usable.
    pub fn within<T>(&mut self, steps: u64, work: impl FnOnce(&mut Self) -> T) -> T {
        let outer = self.steps.limit;
        self.steps.limit = outer.min(self.steps.taken.saturating_add(steps));
        let result = work(self);
        self.steps.limit = outer;
        if outer == u64::MAX {
            self.paid.clear();
        }
        result
    }

    /// The value of a key, including the changes of this batch.
    pub fn get(&mut self, tree: Tree, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.with_value(tree, key, <[u8]>::to_vec)
    }

    /// The length of the value of a key. Does not read a long value.
    pub fn size(&mut self, tree: Tree, key: &[u8]) -> Result<Option<usize>, StoreError> {
        self.find(tree, key, |_, value| Ok(value.len()))
    }

    /// Passes the value of a key to `look`. Copies it only if it has a tail.
    pub fn with_value<T>(
        &mut self,
        tree: Tree,
        key: &[u8],
        look: impl FnOnce(&[u8]) -> T,
    ) -> Result<Option<T>, StoreError> {
        self.find(tree, key, |work, value| Ok(look(&tree::whole_value(work, value)?)))
    }

    /// Looks up a key. Only [`Tree::Kv`] has patches and prefetched locations.
    fn find<T>(
        &mut self,
        tree: Tree,
        key: &[u8],
        read: impl FnOnce(&TreeWriter<'_, Snapshot>, &Value<'_>) -> Result<T, StoreError>,
    ) -> Result<Option<T>, StoreError> {
        self.steps.charge(Steps::SEEK)?;
        self.change(tree, |work, root| {
            let value = if tree == Tree::Kv {
                let Some((located, chain)) = work.locate_prefetched(root, key)? else {
                    return Ok(None);
                };
                work.patches.value(work, located, chain)?
            } else {
                let Some(value) = tree::find_unpatched(work, root, key)? else { return Ok(None) };
                value
            };
            read(work, &value).map(Some)
        })
    }

    /// Prefetches the pages of these keys and passes their inline values to `found`. Best effort:
    /// any key may be skipped, and the order is unspecified.
    pub fn prefetch(&mut self, tree: Tree, keys: &[impl AsRef<[u8]>], found: impl FnMut(&[u8])) {
        let locations = self.change(tree, |work, root| Ok(work.prefetch(root, keys, found)));
        if let (Tree::Kv, Ok(Some(locations))) = (tree, locations) {
            self.batch.locations = locations;
        }
    }

    /// Copies up to `most` keys between two bounds with their values, in order and including the
    /// changes of this batch.
    pub fn collect(
        &mut self,
        tree: Tree,
        bounds: (Bound<&[u8]>, Bound<&[u8]>),
        most: usize,
    ) -> Result<Pairs, StoreError> {
        let mut found = Vec::new();
        if most > 0 {
            self.visit(tree, bounds, false, |key, value| {
                found.push((key.to_vec(), value.to_vec()));
                found.len() < most
            })?;
        }
        Ok(found)
    }

    /// Calls `visit` with the keys between two bounds and their values, in order or in `reverse` and
    /// including the changes of this batch, until it returns `false`.
    pub fn visit(
        &mut self,
        tree: Tree,
        bounds: (Bound<&[u8]>, Bound<&[u8]>),
        reverse: bool,
        mut visit: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreError> {
        let mut steps = self.steps;
        let mut paid = std::mem::take(&mut self.paid);
        steps.charge(Steps::SEEK)?;
        self.change(tree, |work, root| {
            let mut walk = Cursor::new(work, *root, work.patches, bounds, reverse);
            while let Some((key, value)) = walk.next()? {
                let is_long = value.len() >= LONG_VALUE && steps.limit < u64::MAX;
                let is_paid = is_long && !paid.insert((tree as u8, key.to_vec()));
                let charged = if is_paid { &value[..LONG_VALUE] } else { value };
                if steps.charge_pair(charged).is_err() || !visit(key, value) {
                    break;
                }
            }
            Ok(())
        })?;
        self.steps = steps;
        self.paid = paid;
        self.steps.charge(0)
    }

    /// Calls `visit` with the keys between two bounds and the lengths of their values, like
    /// [`Txn::visit`]. Does not read long values.
    pub fn visit_sizes(
        &mut self,
        tree: Tree,
        bounds: (Bound<&[u8]>, Bound<&[u8]>),
        mut visit: impl FnMut(&[u8], usize) -> bool,
    ) -> Result<(), StoreError> {
        let mut steps = self.steps;
        steps.charge(Steps::SEEK)?;
        self.change(tree, |work, root| {
            let mut walk = Cursor::new(work, *root, work.patches, bounds, false);
            while let Some((key, value)) = walk.next_unread()? {
                if steps.charge(1).is_err() || !visit(key, value.len()) {
                    break;
                }
            }
            Ok(())
        })?;
        self.steps = steps;
        self.steps.charge(0)
    }

    /// Fills in the unknown key counts of the leaf for `key` and its siblings.
    pub(super) fn count_leaves(&mut self, tree: Tree, key: &[u8]) -> Result<(), StoreError> {
        self.change(tree, |work, root| work.count_leaves(root, key))
    }

    /// Counts the keys between two bounds, up to `most`.
    pub fn count(
        &mut self,
        tree: Tree,
        bounds: (Bound<&[u8]>, Bound<&[u8]>),
        most: u64,
    ) -> Result<u64, StoreError> {
        self.steps.charge(Steps::COUNT)?;
        self.change(tree, |work, root| count::count(work, root, bounds, most))
    }

    /// Number of keys in a tree, including the changes of this batch.
    #[must_use]
    pub fn entries(&self, tree: Tree) -> u64 {
        self.roots[tree as usize].entries
    }

    /// Stores a value.
    ///
    /// # Errors
    /// `Full` if the address space is used up, or `Corrupt`. The batch cannot be committed then.
    ///
    /// # Panics
    /// If the key is empty or longer than [`KEY_MAX`], or the value longer than [`VALUE_MAX`].
    pub fn put(&mut self, tree: Tree, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        self.note_put(tree, key, value);
        if tree == Tree::Kv {
            if self.patch(key, value)? {
                return Ok(());
            }
            self.db.dirty_puts += 1;
        }
        self.change(tree, |work, root| work.put(root, key, value))
    }

    fn note_put(&mut self, tree: Tree, key: &[u8], value: &[u8]) {
        assert!(!key.is_empty() && key.len() <= KEY_MAX, "the caller checks keys");
        assert!(value.len() <= VALUE_MAX, "the caller checks values");
        self.written += Steps::SEEK + (value.len() / WRITTEN_BYTES_PER_STEP) as u64;
        self.changes += i64::from(tree == Tree::Kv);
        self.written_keys.push(tree, key);
    }

    /// Returns whether the value was stored as a patch.
    fn patch(&mut self, key: &[u8], value: &[u8]) -> Result<bool, StoreError> {
        if self.state.rules < PATCH_RULES || self.entries(Tree::Kv) < self.db.options.patch_from {
            return Ok(false);
        }
        self.change(Tree::Kv, |work, root| work.patch(root, key, value))
    }

    /// Deletes a key and returns whether it was there.
    ///
    /// # Errors
    /// `Corrupt`, or `Full` when the address space is used up.
    pub fn delete(&mut self, tree: Tree, key: &[u8]) -> Result<bool, StoreError> {
        self.changes += i64::from(tree == Tree::Kv);
        self.written_keys.push(tree, key);
        self.written += Steps::SEEK;
        self.change(tree, |work, root| work.delete(root, key))
    }

    /// Deletes the `count` oldest events of [`Tree::History`].
    ///
    /// # Errors
    /// As for [`Txn::delete`].
    pub fn delete_oldest_events(&mut self, count: usize) -> Result<(), StoreError> {
        self.change(Tree::History, |work, root| work.delete_first(root, count))
    }

    /// Moves a value to another tree and key, normally without reading or writing its overflow
    /// pages. The old key gets the value `successor`, or is deleted. Returns whether it existed.
    /// Only the put of `successor` counts as [`Txn::work`].
    ///
    /// # Errors
    /// As for [`Txn::delete`].
    ///
    /// # Panics
    /// As for [`Txn::put`].
    pub fn move_value(
        &mut self,
        (from, key): (Tree, &[u8]),
        (to, new_key): (Tree, &[u8]),
        successor: Option<&[u8]>,
    ) -> Result<bool, StoreError> {
        assert!(!new_key.is_empty() && new_key.len() <= KEY_MAX, "the caller checks keys");
        self.written_keys.push(from, key);
        self.written_keys.push(to, new_key);
        let mut moved: Option<DetachedValue> = None;
        let old = OldValue::Detach(&mut moved);
        if let Some(value) = successor {
            self.note_put(from, key, value);
            self.db.dirty_puts += u64::from(from == Tree::Kv);
            self.change(from, |work, root| work.put_value(root, key, Value::Short(value), old))?;
        } else {
            self.change(from, |work, root| work.remove(root, key, old))?;
        }
        let Some(moved) = moved else { return Ok(false) };
        self.change(to, |work, root| work.attach(root, new_key, &moved))?;
        Ok(true)
    }

    /// Mutable access to the state that is published with this batch.
    pub fn state_mut(&mut self) -> &mut DbState {
        &mut self.state
    }

    /// The state that is published with this batch.
    #[must_use]
    pub fn state(&self) -> &DbState {
        &self.state
    }

    /// Publishes the batch.
    ///
    /// # Errors
    /// `Invalid` if a change failed half-way, or as for [`Txn::put`]. The batch is discarded then.
    ///
    /// # Panics
    /// If the membership is longer than 2 KiB.
    pub fn commit(mut self) -> Result<Arc<Snapshot>, StoreError> {
        self.publish()?;
        Ok(Arc::clone(&self.db.current))
    }

    /// Publishes the changes so far, and continues. [`Txn::roll_back`] returns to this point.
    ///
    /// # Errors
    /// As for [`Txn::commit`].
    pub fn savepoint(&mut self) -> Result<(), StoreError> {
        if !self.is_preview {
            self.publish()?;
            self.roll_back();
        }
        Ok(())
    }

    /// Turns this batch into a dry run, which is dropped instead of committed. Savepoints have no
    /// effect.
    #[must_use]
    pub fn preview(mut self) -> Self {
        self.is_preview = true;
        self
    }

    /// Discards the changes since the last savepoint, or since the batch began.
    pub fn roll_back(&mut self) {
        self.release_pages();
        self.batch.freed.clear();
        self.batch.locations = Locations::default();
        self.changes = 0;
        self.written_keys.clear();
        self.roots = self.db.current.roots;
        self.state = self.db.current.state.clone();
    }

    fn release_pages(&mut self) {
        for (page, bytes) in self.batch.pages.drain() {
            self.db.space.untake(page, (bytes.len() / PAGE) as u64);
            self.batch.pool.give(bytes);
        }
    }

    fn publish(&mut self) -> Result<(), StoreError> {
        assert!(self.state.membership.len() <= MEMBERSHIP_MAX, "the caller checks members");
        if !self.whole {
            let file = self.db.map.name().to_owned();
            let why = "a change of this batch failed half-way".to_owned();
            return Err(StoreError::Invalid { file, why });
        }
        if self.state.rules > Rules::FIRST && self.db.current.state.rules == Rules::FIRST {
            // Checkpoints count keys from now on (`count.rs`). Dirty one page to trigger the first
            // checkpoint even if no client writes.
            self.change(Tree::Kv, |work, root| match root.page {
                0 => Ok(()),
                _ => work.make_root_private(root),
            })?;
        }
        let due = self.db.merge_due + self.changes;
        self.db.merge_due = self.change(Tree::Kv, |work, root| work.roll(root, due))?;
        let state = std::mem::take(&mut self.state);
        let db = &mut *self.db;
        let batch = &mut self.batch;
        for (page, bytes) in batch.pages.drain() {
            let pages = (bytes.len() / PAGE) as u64;
            db.map.put(page, bytes);
            db.dirty.insert(page, pages);
            db.dirty_pages += pages;
        }
        let last = db.current.pin.id();
        let is_writing = db.writer.is_none();
        let (mut retired, mut withheld) = (Vec::new(), Vec::new());
        for (page, pages) in batch.freed.drain(..) {
            db.space.retire(page, pages);
            let heap_len = db.dirty.remove(&page);
            db.dirty_pages -= heap_len.unwrap_or(0);
            // A page that existed when the running checkpoint began may be part of it.
            let to = if is_writing && heap_len.is_none() { &mut withheld } else { &mut retired };
            to.push((page, pages));
        }
        db.retired.push_back((last, retired));
        if !withheld.is_empty() {
            db.withheld_pages += withheld.iter().map(|(_, pages)| pages).sum::<u64>();
            db.withheld.push_back((last, withheld));
        }
        db.current = Arc::new(Snapshot { pin: db.map.pin(), roots: self.roots, state });
        db.published.advance(Arc::clone(&db.current), &self.written_keys);
        batch.pool.take(db.reclaim());
        Ok(())
    }
}

impl Drop for Txn<'_> {
    fn drop(&mut self) {
        self.release_pages();
        self.db.pool = std::mem::take(&mut self.batch.pool);
    }
}
