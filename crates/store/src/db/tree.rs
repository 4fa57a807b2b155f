//! The B+tree: how a key is found, and how a batch of changes makes new pages.
//!
//! Published pages never change. A batch copies each page that it touches once, to a new page
//! number, and then changes the copy in place. All pages on the path up to the root are copied as
//! well, because each has the number of its child.
//!
//! Pages split when they are full, unless a leaf can move cells to its siblings (`rebalance.rs`). A
//! page that is less than a quarter full is merged with a neighbour if both fit one page. If keys
//! arrive in ascending order, a full leaf is not split in half but followed by a new one.
//!
//! Long keys and values are in overflow pages (`page.rs`). Each run of overflow pages belongs to
//! exactly one cell.
//!
//! In trees that support range counts, a branch stores the number of keys below each child
//! ([`KeyCount`]). Each change updates the counts along its path, and a page is recounted when it
//! splits or merges. A database of format 2 has no counts; `count.rs` computes them after the
//! upgrade.
//!
//! Out of scope: parent pointers. The path is remembered on the way down.

#![deny(clippy::indexing_slicing)]

use std::borrow::Cow;
use std::cmp::Ordering;

use super::allocator::{Allocator, PageTable};
use super::layout::Layout;
use super::meta::Root;
use super::page::{
    self, CELL_SPACE, Cell, Change, Child, Key, KeyCount, Kind, OverflowRun, OwnedKey, Value, View,
};
use super::patch::Patches;
use super::pool::Pool;
use super::prefetch::Locations;
use super::rebalance::Surplus;
use crate::checksum::crc32c;
use crate::disk::heap::HeapPage;
use crate::disk::map::PAGE;
use crate::disk::page_cache::PageCache;
use crate::error::StoreError;

/// A page with fewer bytes in use is merged with a neighbour.
pub(super) const MERGE_BELOW: usize = CELL_SPACE / 4;
/// The greatest possible height: page numbers have 48 bits, and a branch has at least two children.
pub(crate) const HEIGHT_MAX: u16 = 48;

/// Gives access to pages: a snapshot, or a batch on top of it.
pub(crate) trait PageSource {
    /// The verified tree page `page`. Its checksum must be `crc` unless that is 0.
    fn page(&self, page: u64, crc: u32) -> Result<&[u8], StoreError>;
    /// The verified bytes of an overflow run.
    fn run(&self, run: &OverflowRun) -> Result<&[u8], StoreError>;
    /// File name, for messages.
    fn name(&self) -> &str;
    /// The cache through which this page is read. `None` if it is on the heap, or is not read ahead.
    fn cache_of(&self, _page: u64) -> Option<PageCache<'_>> {
        None
    }
}

/// The error for a corrupt page.
pub(crate) fn corrupt(name: &str, page: u64, why: &str) -> StoreError {
    StoreError::Corrupt {
        file: name.to_owned(),
        what: "page",
        offset: page.saturating_mul(PAGE as u64),
        why: why.to_owned(),
    }
}

/// All bytes of a key, from the cell or from overflow pages.
#[inline]
pub(crate) fn whole_key<'a, S: PageSource>(
    source: &'a S,
    key: &Key<'a>,
) -> Result<&'a [u8], StoreError> {
    match key {
        Key::Short(key) => Ok(key),
        Key::Long { run, .. } => source.run(run),
    }
}

/// All bytes of a value. Only a value with a tail is copied.
#[inline]
pub(crate) fn whole_value<'a, S: PageSource>(
    source: &'a S,
    value: &Value<'a>,
) -> Result<Cow<'a, [u8]>, StoreError> {
    Ok(match *value {
        Value::Short(value) => Cow::Borrowed(value),
        Value::Long(run, []) => Cow::Borrowed(source.run(&run)?),
        Value::Long(run, tail) => Cow::Owned([source.run(&run)?, tail].concat()),
    })
}

#[inline]
fn compare<S: PageSource>(
    source: &S,
    key: &Key<'_>,
    wanted: &[u8],
) -> Result<Ordering, StoreError> {
    match key {
        Key::Short(key) => Ok(compare_bytes(key, wanted)),
        Key::Long { prefix, run } => {
            let start = wanted.get(..prefix.len()).unwrap_or(wanted);
            match (*prefix).cmp(start) {
                Ordering::Equal => Ok(source.run(run)?.cmp(wanted)),
                different @ (Ordering::Less | Ordering::Greater) => Ok(different),
            }
        }
    }
}

/// Compares slices lexicographically. Most keys differ within a few words, so this is cheaper than
/// calling `memcmp`.
#[inline]
#[expect(clippy::big_endian_bytes, reason = "such words sort as their bytes do")]
fn compare_bytes(mut left: &[u8], mut right: &[u8]) -> Ordering {
    while let (Some((a, a_rest)), Some((b, b_rest))) =
        (left.split_first_chunk(), right.split_first_chunk())
    {
        if a != b {
            return u64::from_be_bytes(*a).cmp(&u64::from_be_bytes(*b));
        }
        (left, right) = (a_rest, b_rest);
    }
    left.iter().cmp(right)
}

/// Binary search for `wanted` among the cells of a page. `Ok(Err(index))`: not found, it would be
/// inserted at `index`.
#[inline]
pub(crate) fn search<S: PageSource>(
    source: &S,
    view: &View<'_>,
    kind: Kind,
    wanted: &[u8],
) -> Result<Result<usize, usize>, StoreError> {
    // The first key of a branch is empty and stands for everything below the second.
    let first = usize::from(kind == Kind::Branch);
    let offsets = view.offsets().ok_or_else(|| damaged(source, view))?;
    let (mut low, mut high) = (first.min(offsets.len()), offsets.len());
    while low < high {
        let middle = low.midpoint(high);
        let key = offsets.get(middle).and_then(|offset| view.key_at(*offset, kind));
        match compare(source, &key.ok_or_else(|| damaged(source, view))?, wanted)? {
            Ordering::Less => low = middle + 1,
            Ordering::Greater => high = middle,
            Ordering::Equal => return Ok(Ok(middle)),
        }
    }
    Ok(Err(low))
}

/// The index of the child that can contain `wanted`.
#[inline]
pub(crate) fn child_index<S: PageSource>(
    source: &S,
    view: &View<'_>,
    wanted: &[u8],
) -> Result<usize, StoreError> {
    Ok(match search(source, view, Kind::Branch, wanted)? {
        Ok(index) => index,
        Err(index) => index.saturating_sub(1),
    })
}

#[cold]
pub(crate) fn damaged<S: PageSource>(source: &S, view: &View<'_>) -> StoreError {
    corrupt(source.name(), view.page().unwrap_or(0), "a cell is out of bounds")
}

/// Reads a page and checks that it is a leaf on level 1 and a branch above.
#[inline]
pub(crate) fn load<S: PageSource>(
    source: &S,
    page: u64,
    crc: u32,
    level: u16,
) -> Result<(View<'_>, Kind), StoreError> {
    let view = View::new(source.page(page, crc)?);
    let kind = if level == 1 { Kind::Leaf } else { Kind::Branch };
    if view.kind() != Some(kind) {
        return Err(corrupt(source.name(), page, "is not the kind of page that was expected"));
    }
    Ok((view, kind))
}

/// The value that a key has in its leaf. For the current value, see [`Patches::find`].
pub(crate) fn find_unpatched<'a, S: PageSource>(
    source: &'a S,
    root: &Root,
    key: &[u8],
) -> Result<Option<Value<'a>>, StoreError> {
    Ok(locate(source, root, key)?.map(|located| located.stored))
}

/// Where a key is stored.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Located<'a> {
    pub(crate) leaf: View<'a>,
    /// The index of the key's cell in the leaf.
    pub(crate) cell: usize,
    /// The value in that cell. A patch may have replaced it.
    pub(crate) stored: Value<'a>,
}

/// Finds the cell of a key. Does not allocate.
pub(crate) fn locate<'a, S: PageSource>(
    source: &'a S,
    root: &Root,
    key: &[u8],
) -> Result<Option<Located<'a>>, StoreError> {
    if root.page == 0 {
        return Ok(None);
    }
    let (mut page, mut crc) = (root.page, root.crc);
    for level in (2..=root.height).rev() {
        let (view, _) = load(source, page, crc, level)?;
        let index = child_index(source, &view, key)?;
        let child = view.child(index).ok_or_else(|| damaged(source, &view))?;
        (page, crc) = (child.page, child.crc);
    }
    let (view, kind) = load(source, page, crc, 1)?;
    match search(source, &view, kind, key)? {
        Ok(index) => {
            let cell = view.leaf(index).ok_or_else(|| damaged(source, &view))?;
            Ok(Some(Located { leaf: view, cell: index, stored: cell.value }))
        }
        Err(_) => Ok(None),
    }
}

/// The private pages of a batch. Readers cannot see them yet.
#[derive(Debug, Default)]
pub(crate) struct PageBatch {
    /// Tree pages and overflow runs that the batch has made.
    pub(crate) pages: PageTable<Box<HeapPage>>,
    /// Memory for new pages.
    pub(crate) pool: Pool,
    /// Published pages and runs that the batch replaced: first page and length.
    pub(crate) freed: Vec<(u64, u64)>,
    /// The number of the last patch that the batch has written.
    pub(crate) last_patch: Option<u64>,
    pub(crate) locations: Locations,
    /// Pages that the running [`TreeWriter::change_tree`] has added to its tree and removed from it.
    pub(crate) added: u64,
    pub(crate) removed: u64,
}

/// Changes a tree: reads pages from the snapshot `base` and writes them to the batch.
pub(crate) struct TreeWriter<'a, B: PageSource> {
    pub(crate) base: &'a B,
    pub(crate) batch: &'a mut PageBatch,
    pub(crate) space: &'a mut Allocator,
    /// The published pages that the next checkpoint writes.
    pub(crate) dirty: &'a PageTable<u64>,
    pub(crate) layout: Layout,
    /// Whether branches store a key count for each child.
    pub(crate) has_counts: bool,
    /// Whether most new keys are greater than all others.
    pub(crate) is_queue: bool,
    pub(crate) patches: Patches,
}

impl<B: PageSource> PageSource for TreeWriter<'_, B> {
    fn page(&self, page: u64, crc: u32) -> Result<&[u8], StoreError> {
        match self.batch.pages.get(&page) {
            Some(bytes) => Ok(bytes),
            None => self.base.page(page, crc),
        }
    }

    fn run(&self, run: &OverflowRun) -> Result<&[u8], StoreError> {
        match self.batch.pages.get(&run.page) {
            Some(bytes) => bytes
                .get(..run.len)
                .ok_or_else(|| corrupt(self.base.name(), run.page, "the run is too short")),
            None => self.base.run(run),
        }
    }

    fn name(&self) -> &str {
        self.base.name()
    }
}

/// A value that no cell references. Its overflow pages belong to no tree until it is stored again.
#[derive(Debug)]
pub(crate) struct DetachedValue {
    run: Option<OverflowRun>,
    /// The bytes that were in the cell: the whole value, or its tail.
    inline: Vec<u8>,
}

impl DetachedValue {
    fn of(value: Value<'_>) -> Self {
        match value {
            Value::Short(value) => Self { run: None, inline: value.to_vec() },
            Value::Long(run, tail) => Self { run: Some(run), inline: tail.to_vec() },
        }
    }
}

/// What happens to a value when its key is overwritten or removed.
#[derive(Debug)]
pub(crate) enum OldValue<'a> {
    Free,
    /// It is passed to the caller.
    Detach(&'a mut Option<DetachedValue>),
}

impl OldValue<'_> {
    #[inline]
    fn take(&mut self, cell: &Cell<'_>) {
        if let Self::Detach(to) = self {
            **to = Some(DetachedValue::of(cell.value));
        }
    }
}

/// The path from the root to a leaf: for each branch its page and the index of the child that was
/// taken.
type Path = Vec<(u64, usize)>;

impl<B: PageSource> TreeWriter<'_, B> {
    /// Stores `value` under `key`.
    pub(crate) fn put(
        &mut self,
        root: &mut Root,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), StoreError> {
        self.put_value(root, key, Value::Short(value), OldValue::Free)
    }

    /// Stores a detached value under `key`, and reuses its overflow pages if possible.
    pub(crate) fn attach(
        &mut self,
        root: &mut Root,
        key: &[u8],
        value: &DetachedValue,
    ) -> Result<(), StoreError> {
        let Some(run) = value.run else { return self.put(root, key, &value.inline) };
        self.batch.added += run.pages();
        self.put_value(root, key, Value::Long(run, &value.inline), OldValue::Free)
    }

    /// Stores `value` under `key`. A [`Value::Short`] may have any length here.
    pub(crate) fn put_value(
        &mut self,
        root: &mut Root,
        key: &[u8],
        value: Value<'_>,
        mut old: OldValue<'_>,
    ) -> Result<(), StoreError> {
        if root.page == 0 {
            let page = self.new_page(Kind::Leaf)?;
            *root = Root { page, height: 1, ..Root::default() };
        }
        let (leaf, mut path) = self.descend(root, key)?;
        let view = View::new(self.page(leaf, 0)?);
        let found = if self.is_appended(&view, Kind::Leaf, key) {
            Err(view.count())
        } else {
            search(self, &view, Kind::Leaf, key)?
        };
        let (index, stored, old_len) = match found {
            Ok(index) => {
                let cell = view.leaf(index).ok_or_else(|| damaged(self, &view))?;
                old.take(&cell);
                if let (Value::Short(old), Value::Short(new)) = (cell.value, value)
                    && old.len() == new.len()
                {
                    return self.edit(leaf, |bytes| page::set_value(bytes, index, new));
                }
                let stored = OwnedKey::of(&cell);
                let len = cell.raw.len();
                self.release(value_run(&cell), &old);
                self.edit(leaf, |bytes| page::remove(bytes, index, Kind::Leaf))?;
                (index, stored, Some(len))
            }
            Err(index) => {
                root.entries += 1;
                (index, self.store_key(key)?, None)
            }
        };
        let cell = self.leaf_cell(&stored, value)?;
        path.push((leaf, index));
        if old_len.is_some_and(|len| cell.len() < len) {
            // Without merges, values of changing lengths would only ever split leaves.
            self.edit(leaf, |bytes| page::insert(bytes, index, &cell))?;
            return self.merge_upwards(root, path);
        }
        let unsplit = self.insert(root, path, cell)?;
        if old_len.is_none() { self.count_change(&unsplit, Change::Added) } else { Ok(()) }
    }

    /// Encodes the cell of a value, and writes the overflow pages that it needs.
    fn leaf_cell(&mut self, key: &OwnedKey, value: Value<'_>) -> Result<Vec<u8>, StoreError> {
        let layout = self.layout;
        match value {
            Value::Short(bytes) => layout.cell(key, bytes, |run| self.store_run(run)),
            Value::Long(_, tail) if layout.takes_tail(key, tail) => Ok(key.leaf(value)),
            // The value has moved to a longer key, which leaves no space for its tail.
            Value::Long(run, _) => {
                let bytes = whole_value(self, &value)?.into_owned();
                self.free(run.page, run.pages());
                layout.cell(key, &bytes, |run| self.store_run(run))
            }
        }
    }

    /// Removes the overflow pages of an old value from the tree.
    fn release(&mut self, run: Option<OverflowRun>, old: &OldValue<'_>) {
        match (run, old) {
            (Some(run), OldValue::Free) => self.free(run.page, run.pages()),
            (Some(run), OldValue::Detach(_)) => self.batch.removed += run.pages(),
            (None, _) => {}
        }
    }

    /// Removes `key` and returns whether it was there. Copies the pages on the way before it looks,
    /// because callers nearly always delete keys that exist.
    pub(crate) fn delete(&mut self, root: &mut Root, key: &[u8]) -> Result<bool, StoreError> {
        self.remove(root, key, OldValue::Free)
    }

    /// Removes the first `count` keys of a queue, a leaf at a time.
    pub(crate) fn delete_first(
        &mut self,
        root: &mut Root,
        mut count: usize,
    ) -> Result<(), StoreError> {
        assert!(!self.has_counts, "queues have no counts");
        while count > 0 && root.page != 0 {
            let (leaf, mut path) = self.descend(root, &[])?;
            let removed = count.min(View::new(self.page(leaf, 0)?).count());
            if removed == 0 {
                return Err(corrupt(self.name(), leaf, "has an invalid header"));
            }
            // In reverse, because removing the newest cell of a page moves no other.
            for index in (0..removed).rev() {
                self.remove_cell(leaf, index, OldValue::Free)?;
            }
            count -= removed;
            root.entries = root.entries.saturating_sub(removed as u64);
            path.push((leaf, 0));
            self.merge_upwards(root, path)?;
        }
        Ok(())
    }

    /// Removes a cell of a private leaf.
    fn remove_cell(
        &mut self,
        leaf: u64,
        index: usize,
        mut old: OldValue<'_>,
    ) -> Result<(), StoreError> {
        let view = View::new(self.page(leaf, 0)?);
        let cell = view.leaf(index).ok_or_else(|| damaged(self, &view))?;
        old.take(&cell);
        let (key, value) = (key_run(&cell), value_run(&cell));
        self.release(key, &OldValue::Free);
        self.release(value, &old);
        self.edit(leaf, |bytes| page::remove(bytes, index, Kind::Leaf))
    }

    /// Like [`TreeWriter::delete`], but the value can be kept.
    pub(crate) fn remove(
        &mut self,
        root: &mut Root,
        key: &[u8],
        old: OldValue<'_>,
    ) -> Result<bool, StoreError> {
        if root.page == 0 {
            return Ok(false);
        }
        let (leaf, mut path) = self.descend(root, key)?;
        let view = View::new(self.page(leaf, 0)?);
        let Ok(index) = search(self, &view, Kind::Leaf, key)? else { return Ok(false) };
        self.remove_cell(leaf, index, old)?;
        root.entries = root.entries.saturating_sub(1);
        self.count_change(&path, Change::Removed)?;
        path.push((leaf, 0));
        self.merge_upwards(root, path)?;
        Ok(true)
    }

    /// Runs a change of one tree, and updates its page count. Changes of other trees may nest.
    pub(super) fn change_tree<T>(
        &mut self,
        root: &mut Root,
        change: impl FnOnce(&mut Self, &mut Root) -> T,
    ) -> T {
        let before = *root;
        let outer_added = std::mem::take(&mut self.batch.added);
        let outer_removed = std::mem::take(&mut self.batch.removed);
        let result = change(self, root);
        if before.has_page_count() {
            root.pages =
                before.pages.saturating_add(self.batch.added).saturating_sub(self.batch.removed);
        }
        self.batch.added = outer_added;
        self.batch.removed = outer_removed;
        result
    }

    fn allocate(&mut self, pages: u64) -> Result<u64, StoreError> {
        self.batch.added += pages;
        self.space
            .allocate(pages)
            .ok_or(StoreError::Full { limit: self.space.limit().saturating_mul(PAGE as u64) })
    }

    /// Allocates an empty page.
    fn new_page(&mut self, kind: Kind) -> Result<u64, StoreError> {
        let page = self.allocate(1)?;
        let mut bytes = self.batch.pool.any();
        page::blank(&mut bytes, kind, page);
        self.batch.pages.insert(page, bytes);
        Ok(page)
    }

    /// Frees a page or an overflow run of the tree.
    pub(super) fn free(&mut self, page: u64, pages: u64) {
        self.batch.removed += pages;
        if let Some(bytes) = self.batch.pages.remove(&page) {
            self.batch.pool.give(bytes);
            self.space.untake(page, pages);
        } else {
            self.batch.freed.push((page, pages));
            self.batch.locations.invalidate(page);
        }
    }

    fn store_run(&mut self, bytes: &[u8]) -> Result<OverflowRun, StoreError> {
        let mut run = OverflowRun { page: 0, len: bytes.len(), crc: crc32c(bytes) };
        run.page = self.allocate(run.pages())?;
        self.batch.pages.insert(run.page, HeapPage::run(bytes));
        Ok(run)
    }

    pub(super) fn store_key(&mut self, key: &[u8]) -> Result<OwnedKey, StoreError> {
        if key.len() <= page::KEY_INLINE {
            return Ok(OwnedKey::short(key));
        }
        let run = self.store_run(key)?;
        Ok(OwnedKey::long(key, run))
    }

    /// Makes sure that `page` is private to the batch, by copying it if needed. Returns the number
    /// of the private page.
    fn make_private(&mut self, page: u64, crc: u32) -> Result<u64, StoreError> {
        if self.batch.pages.contains_key(&page) {
            return Ok(page);
        }
        let mut copy = self.batch.pool.copy(self.base.page(page, crc)?);
        if View::new(&copy).kind() == Some(Kind::Leaf) {
            self.apply_patches(page, &mut copy)?;
        }
        let owned = self.allocate(1)?;
        page::set_page(&mut copy, owned);
        self.batch.pages.insert(owned, copy);
        self.free(page, 1);
        Ok(owned)
    }

    /// Whether the next checkpoint writes this page, unless it is replaced before.
    pub(super) fn is_dirty(&self, page: u64) -> bool {
        self.batch.pages.contains_key(&page) || self.dirty.contains_key(&page)
    }

    /// Changes a private page.
    pub(super) fn edit<T>(
        &mut self,
        page: u64,
        change: impl FnOnce(&mut [u8]) -> Option<T>,
    ) -> Result<T, StoreError> {
        let changed = self.batch.pages.get_mut(&page).and_then(|bytes| change(bytes));
        changed.ok_or_else(|| corrupt(self.base.name(), page, "a cell is out of bounds"))
    }

    /// Makes the root of a tree that is not empty private.
    pub(crate) fn make_root_private(&mut self, root: &mut Root) -> Result<(), StoreError> {
        (root.page, root.crc) = (self.make_private(root.page, root.crc)?, 0);
        Ok(())
    }

    /// Finds the leaf for `key`, and makes all pages on the way private.
    pub(super) fn descend(
        &mut self,
        root: &mut Root,
        key: &[u8],
    ) -> Result<(u64, Path), StoreError> {
        self.make_root_private(root)?;
        let mut page = root.page;
        let mut path = Path::with_capacity(usize::from(root.height) + 1);
        for level in (2..=root.height).rev() {
            let (view, _) = load(self, page, 0, level)?;
            let index = if self.is_appended(&view, Kind::Branch, key) {
                view.count() - 1
            } else {
                child_index(self, &view, key)?
            };
            let child = view.child(index).ok_or_else(|| damaged(self, &view))?;
            let child = self.make_child_private(page, index, child)?;
            path.push((page, index));
            page = child;
        }
        load(self, page, 0, 1)?;
        Ok((page, path))
    }

    /// Whether this is a queue and `key` follows the page's last key, so that no search is needed.
    fn is_appended(&self, view: &View<'_>, kind: Kind, key: &[u8]) -> bool {
        let last = || view.key_at(*view.offsets()?.last()?, kind);
        self.is_queue
            && matches!(last(), Some(Key::Short(last)) if compare_bytes(last, key).is_lt())
    }

    /// Makes the child `index` of a private branch private.
    pub(super) fn make_child_private(
        &mut self,
        branch: u64,
        index: usize,
        child: Child,
    ) -> Result<u64, StoreError> {
        let page = self.make_private(child.page, child.crc)?;
        if page != child.page {
            let child = Child { page, crc: 0, ..child };
            self.edit(branch, |bytes| page::set_child(bytes, index, child))?;
        }
        Ok(page)
    }

    /// Updates the key counts of the branches on the path to a leaf.
    fn count_change(&mut self, path: &[(u64, usize)], change: Change) -> Result<(), StoreError> {
        if self.has_counts {
            for &(page, index) in path {
                self.edit(page, |bytes| page::count_change(bytes, index, change))?;
            }
        }
        Ok(())
    }

    /// Counts the keys below a page: those of a leaf, or the sum that a branch has.
    pub(super) fn keys_below(&self, page: u64, kind: Kind) -> Result<KeyCount, StoreError> {
        if !self.has_counts {
            return Ok(KeyCount::UNKNOWN);
        }
        let view = View::new(self.page(page, 0)?);
        view.keys(kind).ok_or_else(|| damaged(self, &view))
    }

    /// Counts the keys in the leaf for `key` and in its siblings, and updates the counts in their
    /// ancestors.
    pub(crate) fn count_leaves(&mut self, root: &mut Root, key: &[u8]) -> Result<(), StoreError> {
        if root.height < 2 {
            return Ok(());
        }
        let (_, path) = self.descend(root, key)?;
        let mut above = path.iter().rev();
        let Some(&(branch, _)) = above.next() else { return Ok(()) };
        for index in 0..View::new(self.page(branch, 0)?).count() {
            let view = View::new(self.page(branch, 0)?);
            let child = view.child(index).ok_or_else(|| damaged(self, &view))?;
            if child.keys == KeyCount::UNKNOWN {
                let (leaf, _) = load(self, child.page, child.crc, 1)?;
                let keys = KeyCount::of(leaf.count() as u64);
                self.edit(branch, |bytes| page::set_keys(bytes, index, keys))?;
            }
        }
        let mut below = branch;
        for &(branch, index) in above {
            let keys = self.keys_below(below, Kind::Branch)?;
            self.edit(branch, |bytes| page::set_keys(bytes, index, keys))?;
            below = branch;
        }
        Ok(())
    }

    /// Inserts a cell at the end of `path`. Rebalances or splits pages as needed, and counts their
    /// keys. Returns the part of the path above them, whose counts the caller corrects.
    fn insert(
        &mut self,
        root: &mut Root,
        mut path: Path,
        mut cell: Vec<u8>,
    ) -> Result<Path, StoreError> {
        let mut kind = Kind::Leaf;
        while let Some((page, index)) = path.pop() {
            let bytes = self.batch.pages.get_mut(&page);
            if bytes.is_some_and(|bytes| page::insert(bytes, index, &cell).is_some()) {
                break;
            }
            if kind == Kind::Leaf
                && let Some(&(parent, child)) = path.last()
                && self.rebalance(page, Surplus { parent, child, index, cell: &cell })?
            {
                path.pop();
                break;
            }
            let (separator, right) = self.split(page, index, &cell, kind)?;
            let left = Child { page, crc: 0, keys: self.keys_below(page, kind)? };
            let right = Child { page: right, crc: 0, keys: self.keys_below(right, kind)? };
            cell = separator.branch(right);
            kind = Kind::Branch;
            if let Some((parent, index)) = path.last_mut() {
                self.edit(*parent, |bytes| page::set_child(bytes, *index, left))?;
                *index += 1;
            } else {
                let top = self.new_page(Kind::Branch)?;
                let cells = [OwnedKey::default().branch(left), std::mem::take(&mut cell)];
                self.edit(top, |bytes| page::rebuild(bytes, Kind::Branch, &cells))?;
                root.page = top;
                root.height += 1;
            }
        }
        Ok(path)
    }

    /// Distributes the cells of a page and a new cell over two pages. Returns the key that
    /// separates them and the right page.
    fn split(
        &mut self,
        page: u64,
        index: usize,
        cell: &[u8],
        kind: Kind,
    ) -> Result<(OwnedKey, u64), StoreError> {
        let view = View::new(self.page(page, 0)?);
        let at_end = index == view.count();
        if at_end && kind == Kind::Leaf {
            return self.append_leaf(page, cell);
        }
        let mut cells = Vec::with_capacity(view.count() + 1);
        for at in 0..view.count() {
            let cell = view.cell(at, kind).ok_or_else(|| damaged(self, &view))?;
            cells.push(cell.raw.to_vec());
        }
        cells.insert(index.min(cells.len()), cell.to_vec());
        let middle = if at_end { cells.len() - 1 } else { middle(&cells) };
        let mut right_cells = cells.split_off(middle);
        let right = self.new_page(kind)?;
        let separator = match kind {
            Kind::Leaf => {
                let (left, right) = (cells.last(), right_cells.first());
                self.separator(left.map(Vec::as_slice), right.map(Vec::as_slice), page)?
            }
            Kind::Branch => self.take_separator(&mut right_cells, page)?,
        };
        self.edit(right, |bytes| page::rebuild(bytes, kind, &right_cells))?;
        self.edit(page, |bytes| page::rebuild(bytes, kind, &cells))?;
        Ok((separator, right))
    }

    /// Puts a cell that comes after all others of a full leaf into a new leaf. So keys in ascending
    /// order fill their pages, and no cell is moved.
    fn append_leaf(&mut self, page: u64, cell: &[u8]) -> Result<(OwnedKey, u64), StoreError> {
        let view = View::new(self.page(page, 0)?);
        let last = view.count().checked_sub(1).and_then(|last| view.leaf(last));
        let last = last.map(|last| last.raw.to_vec());
        let separator = self.separator(last.as_deref(), Some(cell), page)?;
        let right = self.new_page(Kind::Leaf)?;
        self.edit(right, |bytes| page::insert(bytes, 0, cell))?;
        Ok((separator, right))
    }

    /// The shortest key that separates two leaves, given the last cell of the left one and the
    /// first of the right one.
    fn separator(
        &mut self,
        left: Option<&[u8]>,
        right: Option<&[u8]>,
        page: u64,
    ) -> Result<OwnedKey, StoreError> {
        let wrong = || corrupt(self.base.name(), page, "a cell is out of bounds");
        let decoded = |cell: Option<_>| cell.and_then(|cell| page::decode_cell(cell, Kind::Leaf));
        let (left, right) = (decoded(left).ok_or_else(wrong)?, decoded(right).ok_or_else(wrong)?);
        let left = whole_key(self, &left.key)?;
        let between = page::separator(left, whole_key(self, &right.key)?).to_vec();
        self.store_key(&between)
    }

    /// Removes the key from the first of the branch cells and returns it. It separates the two
    /// branches from now on.
    fn take_separator(&self, cells: &mut [Vec<u8>], page: u64) -> Result<OwnedKey, StoreError> {
        let wrong = || corrupt(self.base.name(), page, "a cell is out of bounds");
        let first = cells.first_mut().ok_or_else(wrong)?;
        let cell = page::decode_cell(first, Kind::Branch).ok_or_else(wrong)?;
        let key = OwnedKey::of(&cell);
        let keyless = OwnedKey::default().branch(cell.child);
        *first = keyless;
        Ok(key)
    }

    /// Merges or removes pages after the page at the end of `path` has lost a cell.
    fn merge_upwards(&mut self, root: &mut Root, mut path: Path) -> Result<(), StoreError> {
        let mut kind = Kind::Leaf;
        while let Some((page, _)) = path.pop() {
            let view = View::new(self.page(page, 0)?);
            let used = view.used();
            let count = view.count();
            let Some(&(parent, index)) = path.last() else { break };
            if used >= MERGE_BELOW {
                return Ok(());
            }
            let siblings = View::new(self.page(parent, 0)?).count();
            if siblings > 1 {
                let left = if index == 0 { 0 } else { index - 1 };
                if !self.merge(parent, left, kind)? {
                    return Ok(());
                }
            } else if count == 0 {
                self.free(page, 1);
                self.edit(parent, |bytes| page::remove(bytes, 0, Kind::Branch))?;
            } else {
                return Ok(());
            }
            kind = Kind::Branch;
        }
        self.lower_root(root)
    }

    /// Removes an empty root, and a root with a single child.
    fn lower_root(&mut self, root: &mut Root) -> Result<(), StoreError> {
        while root.page != 0 {
            let view = View::new(self.page(root.page, root.crc)?);
            match (view.kind(), view.count()) {
                (_, 0) => {
                    self.free(root.page, 1);
                    *root = Root { entries: root.entries, ..Root::default() };
                }
                (Some(Kind::Branch), 1) => {
                    let cell = view.branch(0).ok_or_else(|| damaged(self, &view))?;
                    let Child { page, crc, .. } = cell.child;
                    let key = key_run(&cell);
                    assert!(key.is_none(), "the first key is empty");
                    self.free(root.page, 1);
                    (root.page, root.crc, root.height) = (page, crc, root.height - 1);
                }
                (Some(Kind::Leaf | Kind::Branch) | None, _) => break,
            }
        }
        Ok(())
    }

    /// Moves the cells of child `left + 1` to child `left`. `false`: they do not fit.
    fn merge(&mut self, parent: u64, left: usize, kind: Kind) -> Result<bool, StoreError> {
        if kind == Kind::Leaf {
            self.merge_child(parent, left)?;
            self.merge_child(parent, left + 1)?;
        }
        let view = View::new(self.page(parent, 0)?);
        let wrong = || damaged(self, &view);
        let (first, second) =
            (view.branch(left).ok_or_else(wrong)?, view.branch(left + 1).ok_or_else(wrong)?);
        let between = OwnedKey::of(&second);
        let between_run = key_run(&second);
        let (first, right) = (first.child, second.child);
        let to = View::new(self.page(first.page, first.crc)?);
        let from = View::new(self.page(right.page, right.crc)?);
        // When two branches merge, the key that separated them moves down, between their cells. If
        // one of them is empty there is nothing to separate. So an empty page is removed even if
        // its neighbour is full.
        let moves_down = kind == Kind::Branch && to.count() > 0 && from.count() > 0;
        let extra = if moves_down { between.raw_len() } else { 0 };
        if to.used() + from.used() + extra > CELL_SPACE {
            return Ok(false);
        }
        let mut cells = Vec::with_capacity(from.count());
        for index in 0..from.count() {
            let cell = from.cell(index, kind).ok_or_else(|| damaged(self, &from))?;
            cells.push(match (kind, index) {
                (Kind::Branch, 0) if moves_down => between.branch(cell.child),
                (Kind::Leaf | Kind::Branch, _) => cell.raw.to_vec(),
            });
        }
        let at = to.count();
        let to = self.make_child_private(parent, left, first)?;
        self.edit(to, |bytes| {
            let mut cells = cells.iter().enumerate();
            cells.try_for_each(|(index, cell)| page::insert(bytes, at + index, cell))
        })?;
        let keys = self.keys_below(to, kind)?;
        self.edit(parent, |bytes| page::set_keys(bytes, left, keys))?;
        self.free(right.page, 1);
        if !moves_down && let Some(run) = between_run {
            self.free(run.page, run.pages());
        }
        self.edit(parent, |bytes| page::remove(bytes, left + 1, Kind::Branch))?;
        Ok(true)
    }
}

/// The overflow pages of a long key.
pub(crate) fn key_run(cell: &Cell<'_>) -> Option<OverflowRun> {
    match cell.key {
        Key::Short(_) => None,
        Key::Long { run, .. } => Some(run),
    }
}

/// The overflow pages of a long value.
pub(crate) fn value_run(cell: &Cell<'_>) -> Option<OverflowRun> {
    match cell.value {
        Value::Short(_) => None,
        Value::Long(run, _) => Some(run),
    }
}

/// The index that divides the cells into two halves with about the same number of bytes. If any
/// division fits two pages, this one does.
pub(super) fn middle(cells: &[impl AsRef<[u8]>]) -> usize {
    let sizes = cells.iter().map(|cell| cell.as_ref().len() + 2);
    let total: usize = sizes.clone().sum();
    let mut left = 0;
    for (index, size) in sizes.enumerate() {
        left += size;
        if left > CELL_SPACE {
            return index;
        }
        if 2 * left >= total {
            return (index + 1).min(cells.len() - 1).max(1);
        }
    }
    cells.len() / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_the_order_of_their_bytes() {
        let mut keys = Vec::new();
        for len in 0..20 {
            keys.push(vec![0x80; len]);
            for (at, other) in (0..len).flat_map(|at| [(at, 0), (at, 0xff)]) {
                keys.push((0..len).map(|place| if place == at { other } else { 0x80 }).collect());
            }
        }
        for left in &keys {
            for right in &keys {
                assert_eq!(compare_bytes(left, right), left.cmp(right), "{left:?}, {right:?}");
            }
        }
    }
}
