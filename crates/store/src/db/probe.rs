//! Lookups that never wait for the disk, but list the pages that they lack.
//!
//! A caller describes its reads once, as a function of a [`Probe`]. [`Snapshot::would_block`] runs that
//! function to find out whether any page is missing. [`read_pages`] runs it in rounds, and reads the
//! missing pages of each round together. A thousand lookups thus take one round for each level.
//!
//! All results are hints. Errors are left to the real lookup, and a page may be evicted again.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::ops::Bound;
use std::sync::Arc;

use super::allocator::PageTable;
use super::layout::Layout;
use super::page::{CELL_SPACE, Kind, OverflowRun, Value};
use super::patch::Patches;
use super::scan::Cursor;
use super::tree::{self, MERGE_BELOW, PageSource};
use super::{Snapshot, Tree};
use crate::disk::map::PAGE;
use crate::disk::page_cache::{DEPTH, Extent};
use crate::error::StoreError;

/// The most lookups and scanned keys of one probe.
const KEYS_MAX: usize = 32_768;
/// The most bytes of its pages. With more, the first ones might be evicted before they are used.
const BYTES_MAX: usize = 32 << 20;
/// The most rounds of [`read_pages`]. A scan advances by [`DEPTH`] leaves in each.
const ROUNDS_MAX: usize = 64;

/// Reads the cached pages of a snapshot.
#[derive(Debug)]
pub struct Probe<'a> {
    snapshot: &'a Snapshot,
    /// It lists all missing pages. Otherwise it checks a sample of the lookups, up to the first miss.
    is_complete: bool,
    /// Whether each page and run that was met is cached.
    known: RefCell<PageTable<bool>>,
    missing: RefCell<Vec<Extent>>,
    keys: Cell<usize>,
    bytes: Cell<usize>,
}

impl Snapshot {
    /// Whether these lookups are known to wait for the disk.
    #[inline]
    pub fn would_block(&self, lookups: impl FnOnce(&Probe<'_>)) -> bool {
        let probe = Probe::new(self, false);
        lookups(&probe);
        !probe.missing.into_inner().is_empty()
    }
}

/// Reads the pages of these lookups into the page cache. It holds no snapshot while it waits.
pub fn read_pages(snapshot: &dyn Fn() -> Arc<Snapshot>, lookups: &dyn Fn(&Probe<'_>)) {
    for _ in 0..ROUNDS_MAX {
        let (map, mut missing) = {
            let snapshot = snapshot();
            let probe = Probe::new(&snapshot, true);
            lookups(&probe);
            (Arc::clone(snapshot.pin.map()), probe.missing.into_inner())
        };
        if missing.is_empty() || !map.cache().read(&mut missing) {
            return;
        }
    }
}

impl<'a> Probe<'a> {
    #[inline]
    fn new(snapshot: &'a Snapshot, is_complete: bool) -> Self {
        Self {
            snapshot,
            is_complete,
            known: RefCell::default(),
            missing: RefCell::default(),
            keys: Cell::new(0),
            bytes: Cell::new(0),
        }
    }

    /// The probed state. Its own lookups may block.
    #[must_use]
    pub fn snapshot(&self) -> &'a Snapshot {
        self.snapshot
    }

    /// Whether the store seems to be cached, so that a sample of the lookups is enough.
    #[must_use]
    pub fn is_sampling(&self) -> bool {
        !self.is_complete && !self.snapshot.pin.map().cache().has_recent_miss()
    }

    /// Whether to probe the lookups of one more key.
    #[inline]
    pub fn sample_key(&self) -> bool {
        self.continues() && (self.is_complete || self.snapshot.pin.map().cache().sample_lookup())
    }

    #[inline]
    fn continues(&self) -> bool {
        self.keys.update(|keys| keys + 1);
        let is_decided = !self.is_complete && !self.missing.borrow().is_empty();
        !is_decided && self.keys.get() <= KEYS_MAX && self.bytes.get() <= BYTES_MAX
    }

    /// The value of a key. `None` if the key is absent, or a page is missing.
    pub fn get(&self, tree: Tree, key: &[u8]) -> Option<Cow<'_, [u8]>> {
        let value =
            self.snapshot.patches(tree).find(self, self.snapshot.root(tree), key).ok()??;
        tree::whole_value(self, &value).ok()
    }

    /// Probes what a put of `len` bytes, or a delete, reads besides the old value: the patches of the
    /// key's leaf, and its siblings if it becomes too full or too empty.
    pub fn change(&self, tree: Tree, key: &[u8], len: Option<usize>) -> Option<()> {
        let root = self.snapshot.root(tree);
        if root.page == 0 {
            return None;
        }
        let (mut view, _) = tree::load(self, root.page, root.crc, root.height).ok()?;
        let mut siblings = [None, None];
        for level in (1..root.height).rev() {
            let index = tree::child_index(self, &view, key).ok()?;
            let left = if index > 0 { view.child(index - 1) } else { None };
            let right = view.child(index + 1);
            siblings = [left, right];
            let child = view.child(index)?;
            (view, _) = tree::load(self, child.page, child.crc, level).ok()?;
        }
        let found = tree::search(self, &view, Kind::Leaf, key).ok()?.ok();
        let old = found.and_then(|index| view.leaf(index)).map_or(0, |cell| cell.raw.len());
        let layout = Layout::of(self.snapshot.state.rules);
        let new = len.map_or(0, |len| layout.cell_len(key.len(), len));
        let used = (view.used() + new).saturating_sub(old);
        if used > CELL_SPACE || (new < old && used < MERGE_BELOW) {
            for sibling in siblings.into_iter().flatten() {
                self.has(Extent { page: sibling.page, len: PAGE });
            }
        }
        let patches = self.snapshot.patches(tree);
        let chain = patches.chain_of(self, &view).ok()?;
        for patch in patches.iter(self, view.page()?, chain) {
            if patch.is_err() {
                return None;
            }
        }
        Some(())
    }

    /// Calls `visit` with the keys between two bounds, until it returns `false` or a leaf is missing.
    /// It also gets the value's length, and the value if that is in the leaf. Patches are ignored.
    pub fn scan(
        &self,
        tree: Tree,
        bounds: (Bound<&[u8]>, Bound<&[u8]>),
        reverse: bool,
        mut visit: impl FnMut(&[u8], usize, Option<&[u8]>) -> bool,
    ) {
        let root = *self.snapshot.root(tree);
        let mut cursor = Cursor::new(self, root, Patches::default(), bounds, reverse);
        while self.continues() {
            let continues = match cursor.next_unread() {
                Ok(Some((key, Value::Short(value)))) => visit(key, value.len(), Some(value)),
                Ok(Some((key, long))) => visit(key, long.len(), None),
                Ok(None) => false,
                Err(_) => {
                    for cell in cursor.following(Kind::Branch).take(DEPTH - 1) {
                        self.has(Extent { page: cell.child.page, len: PAGE });
                    }
                    false
                }
            };
            if !continues {
                return;
            }
        }
    }

    fn has(&self, extent: Extent) -> bool {
        let Some(cache) = self.snapshot.cache_of(extent.page) else { return true };
        *self.known.borrow_mut().entry(extent.page).or_insert_with(|| {
            self.bytes.update(|bytes| bytes + extent.len);
            let is_cached = cache.has(extent);
            if !is_cached {
                self.missing.borrow_mut().push(extent);
            }
            is_cached
        })
    }
}

/// A probe has no budget for reads of the disk.
impl PageSource for Probe<'_> {
    fn page(&self, page: u64, crc: u32) -> Result<&[u8], StoreError> {
        if self.has(Extent { page, len: PAGE }) {
            self.snapshot.page(page, crc)
        } else {
            Err(StoreError::OverBudget)
        }
    }

    fn run(&self, run: &OverflowRun) -> Result<&[u8], StoreError> {
        if self.has(run.into()) { self.snapshot.run(run) } else { Err(StoreError::OverBudget) }
    }

    fn name(&self) -> &str {
        self.snapshot.name()
    }
}
