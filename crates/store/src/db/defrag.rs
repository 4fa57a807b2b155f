//! Defragmentation: writes the database to a new file, in key order and without holes, and then
//! replaces the old file.
//!
//! 1. [`Db::begin_defragment`] freezes the newest state (`frozen.rs`).
//! 2. [`DefragCopy::run`], on any thread, copies it to a file next to the database. All values
//!    get the current layout (`layout.rs`), overflow pages are consecutive, and page numbers follow
//!    the order of the keys. As for a checkpoint, the meta page is written after everything else is
//!    synced.
//! 3. The result is a database of its own. The caller applies to it what was applied to the old one
//!    in the meantime, compares the two, and passes it to [`Db::adopt`].
//!
//! Until the rename the old file is untouched, and after it the new one is complete. The log must
//! have all entries since the last checkpoint of either file. A crash leaves an unfinished file,
//! which the next start removes.
//!
//! The job needs memory for one page per level, one write, and the bitmap. The old file cannot
//! reuse the pages of the frozen state meanwhile, so it may grow by as much as they take.
//!
//! Out of scope: defragmenting in place, which would have to move pages that readers use.

use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::allocator::Bitmap;
use super::count::has_counts;
use super::frozen::Frozen;
use super::layout::Layout;
use super::meta::{BitmapRun, Meta, ROOTS, Root, SLOTS};
use super::page::{
    self, CELL_SPACE, Child, KEY_INLINE, KeyCount, Kind, OverflowRun, OwnedKey, View,
};
use super::tree::corrupt;
use super::{Db, DbOptions, DbState, Tree, discard};
use crate::checksum::crc32c;
use crate::disk::map::{PAGE, PageMap};
use crate::disk::throttle::{Throttle, ThrottledWriter, WRITE};
use crate::disk::{Disk, FileKind, beside, parent};
use crate::error::StoreError;
use crate::identity::Identity;
use raft::types::Rules;

/// Fill target of the classic layout, in bytes. The compact layout fills its pages completely, as
/// ascending inserts do, so that a copy is no larger than its original.
const FILL: usize = CELL_SPACE * 9 / 10;

/// Free disk space that must remain for other uses when defragmentation begins.
const SPARE: u64 = 64 << 20;

/// Bytes to copy before taking a fresh snapshot. A snapshot pins every page that is written while
/// it is held.
const IN_A_ROW: usize = 128 << 10;

/// The name of the new file until it replaces `path`.
#[must_use]
pub fn defrag_path(path: &Path) -> PathBuf {
    beside(path, "compact")
}

/// Writes the new file. It may run on any thread.
#[derive(Debug)]
pub struct DefragCopy {
    frozen: Box<Frozen>,
    disk: Arc<dyn Disk>,
    options: DbOptions,
    identity: Identity,
    seq: u64,
    live_bytes: u64,
}

impl Db {
    /// Prepares to defragment the newest state.
    #[must_use]
    pub fn begin_defragment(&mut self) -> DefragCopy {
        let path = defrag_path(&self.options.path);
        DefragCopy {
            frozen: Box::new(self.freeze()),
            disk: Arc::clone(&self.disk),
            options: DbOptions { path, ..self.options.clone() },
            identity: self.identity(),
            seq: self.durable.meta.seq + 1,
            live_bytes: self.live_bytes(),
        }
    }

    /// Replaces this database by `new`, a defragmented copy with the same state. Snapshots and
    /// streams of the old file stay readable until they are dropped. Returns the old database;
    /// dropping it may take a while.
    ///
    /// # Errors
    /// `Invalid` if the states differ; `new` is dropped then. `Io`; after [`crate::is_no_space`],
    /// this database is still in place.
    pub fn adopt(&mut self, mut new: Self) -> Result<Self, StoreError> {
        if new.state() != self.state() {
            let file = new.options.path.display().to_string();
            let why = "the compacted database differs from the one it came from".to_owned();
            return Err(StoreError::Invalid { file, why });
        }
        new.promise(self.promised).map_err(StoreError::of_draft)?;
        self.rename_over(&new.options.path)?;
        new.map.set_name(self.options.path.display().to_string());
        Ok(self.become_other(new))
    }

    /// Renames the file `from` to the name of this database, durably.
    pub(crate) fn rename_over(&self, from: &Path) -> Result<(), StoreError> {
        self.disk.rename(from, &self.options.path)?;
        self.disk.sync_dir(&parent(&self.options.path))
    }

    /// Switches to `new`, whose file has already been renamed into place. Readers get snapshots of
    /// `new` from now on.
    pub(crate) fn become_other(&mut self, mut new: Self) -> Self {
        new.options = self.options.clone();
        new.generation = self.generation + 1;
        new.publish_as(self.published());
        new.newest = self.newest.clone();
        new.newest.set(&new.map, &new.durable);
        std::mem::replace(self, new)
    }
}

impl DefragCopy {
    /// The last entry in the new file. The log must keep all entries after it.
    #[must_use]
    pub fn applied(&self) -> raft::types::LogId {
        self.frozen.state.applied
    }

    /// The new file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.options.path
    }

    /// Writes the file, makes it durable and opens it.
    ///
    /// # Errors
    /// `Ended` if the throttle stops the job, and `Io` if the disk is full, see
    /// [`crate::is_no_space`]. In both cases the unfinished file can be removed. After `Corrupt` or
    /// any other `Io` the process must exit.
    pub fn run(self, throttle: &dyn Throttle) -> Result<Db, StoreError> {
        let Self { frozen, disk, options, identity, seq, live_bytes } = self;
        discard(&*disk, &options.path)?;
        // The log and the old file grow meanwhile, so more space is needed than for the copy alone.
        let needed = live_bytes + live_bytes / 4 + SPARE;
        if disk.free_bytes(&parent(&options.path)).is_some_and(|free| free < needed) {
            let full = std::io::Error::from(std::io::ErrorKind::StorageFull);
            return Err(StoreError::io("create", options.path.display().to_string())(full));
        }
        let mut file = NewFile::create(&*disk, &options, throttle, seq)?;
        let mut roots = [Root::default(); ROOTS];
        for (tree, new) in Tree::ALL.into_iter().zip(&mut roots) {
            *new = copy_tree(&mut file, &frozen, tree)?;
        }
        file.finish(identity, roots, &frozen.state)?;
        // The file is opened again: a map knows only the pages that were in it when it was opened.
        drop((file, frozen));
        Db::open(disk, options, identity)
    }
}

fn copy_tree(file: &mut NewFile<'_>, frozen: &Frozen, tree: Tree) -> Result<Root, StoreError> {
    let mut new = NewTree::new(tree, frozen.state.rules);
    loop {
        let snapshot = frozen.snapshot();
        let from = if new.entries == 0 { Bound::Unbounded } else { Bound::Excluded(&new.last[..]) };
        let mut scan = snapshot.scan(tree, from, Bound::Unbounded, false);
        let mut copied = 0;
        while copied < IN_A_ROW
            && let Some((key, value)) = scan.next()?
        {
            new.add(file, key, value)?;
            copied += key.len() + value.len();
        }
        // If the tree's keys are out of order, the scans could loop forever.
        let root = snapshot.root(tree);
        if copied < IN_A_ROW || new.entries > root.entries {
            if new.entries != root.entries {
                return Err(corrupt(snapshot.pin.map().name(), root.page, "has lost entries"));
            }
            return new.finish(file);
        }
    }
}

/// A page that is still being filled.
#[derive(Debug)]
struct OpenPage {
    kind: Kind,
    cells: Vec<Vec<u8>>,
    used: usize,
    /// The key that separates it from the page before.
    low: OwnedKey,
}

impl OpenPage {
    fn new(kind: Kind, low: OwnedKey) -> Self {
        Self { kind, cells: Vec::new(), used: 0, low }
    }

    fn takes(&self, cell: &[u8], layout: Layout) -> bool {
        (layout == Layout::Compact || self.used < FILL) && self.used + cell.len() + 2 <= CELL_SPACE
    }

    fn push(&mut self, cell: Vec<u8>) {
        self.used += cell.len() + 2;
        self.cells.push(cell);
    }
}

/// A tree that only grows at its right edge. It has one open page per level, leaves first.
#[derive(Debug)]
pub(super) struct NewTree {
    /// Whether branches store a key count for each child.
    has_counts: bool,
    layout: Layout,
    levels: Vec<OpenPage>,
    last: Vec<u8>,
    entries: u64,
}

impl NewTree {
    pub(super) fn new(tree: Tree, rules: Rules) -> Self {
        Self {
            has_counts: has_counts(tree, rules),
            layout: Layout::of(rules),
            levels: Vec::new(),
            last: Vec::new(),
            entries: 0,
        }
    }

    /// The key that was added last.
    pub(super) fn last_key(&self) -> &[u8] {
        &self.last
    }

    /// Appends a key that is greater than all previous ones.
    pub(super) fn add(
        &mut self,
        file: &mut NewFile<'_>,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), StoreError> {
        let stored = file.key(key)?;
        let cell = self.layout.cell(&stored, value, |run| file.run(run))?;
        if self.levels.is_empty() {
            self.levels.push(OpenPage::new(Kind::Leaf, OwnedKey::default()));
        }
        if !self.levels[0].takes(&cell, self.layout) {
            let low = file.key(page::separator(&self.last, key))?;
            self.close(file, 0, low)?;
        }
        self.levels[0].push(cell);
        self.last.clear();
        self.last.extend_from_slice(key);
        self.entries += 1;
        Ok(())
    }

    /// Writes the open page of a level and begins the next one, whose keys start at `low`.
    fn close(
        &mut self,
        file: &mut NewFile<'_>,
        level: usize,
        low: OwnedKey,
    ) -> Result<(), StoreError> {
        let next = OpenPage::new(self.levels[level].kind, low);
        let open = std::mem::replace(&mut self.levels[level], next);
        let child = self.write(file, &open)?;
        self.add_child(file, level + 1, open.low, child)
    }

    fn write(&self, file: &mut NewFile<'_>, open: &OpenPage) -> Result<Child, StoreError> {
        let child = file.page(open)?;
        let keys = if self.has_counts { child.keys } else { KeyCount::UNKNOWN };
        Ok(Child { keys, ..child })
    }

    fn add_child(
        &mut self,
        file: &mut NewFile<'_>,
        level: usize,
        low: OwnedKey,
        child: Child,
    ) -> Result<(), StoreError> {
        if level == self.levels.len() {
            self.levels.push(OpenPage::new(Kind::Branch, OwnedKey::default()));
        }
        let cell = low.branch(child);
        if self.levels[level].cells.is_empty() {
            // The leftmost child of a level has no key: there is nothing to separate it from.
            self.levels[level].push(OwnedKey::default().branch(child));
        } else if self.levels[level].takes(&cell, self.layout) {
            self.levels[level].push(cell);
        } else {
            // The key moves up, because it separates two branches now.
            self.close(file, level, low)?;
            self.levels[level].push(OwnedKey::default().branch(child));
        }
        Ok(())
    }

    /// Writes the open pages.
    pub(super) fn finish(mut self, file: &mut NewFile<'_>) -> Result<Root, StoreError> {
        let mut level = 0;
        while level < self.levels.len() {
            let kind = self.levels[level].kind;
            let nothing = OpenPage::new(kind, OwnedKey::default());
            let open = std::mem::replace(&mut self.levels[level], nothing);
            let child = self.write(file, &open)?;
            level += 1;
            if level == self.levels.len() {
                let height = u16::try_from(level).expect("a tree of so many pages does not fit");
                let Child { page, crc, .. } = child;
                let pages = std::mem::take(&mut file.allocated);
                return Ok(Root { page, crc, height, entries: self.entries, pages });
            }
            self.add_child(file, level, open.low, child)?;
        }
        Ok(Root::default())
    }
}

/// A file that is written sequentially.
#[derive(Debug)]
pub(super) struct NewFile<'a> {
    out: ThrottledWriter<&'a dyn Throttle>,
    throttle: &'a dyn Throttle,
    seq: u64,
    step: u64,
    used: Bitmap,
    /// Pages allocated since the last tree was finished.
    allocated: u64,
    /// The next page to be allocated.
    next: u64,
    /// Consecutive pages for the next write. The first of them is `first`.
    gathered: Vec<u8>,
    first: u64,
}

impl<'a> NewFile<'a> {
    /// Creates the file, replacing an unfinished one.
    pub(super) fn create(
        disk: &dyn Disk,
        options: &DbOptions,
        throttle: &'a dyn Throttle,
        seq: u64,
    ) -> Result<Self, StoreError> {
        discard(disk, &options.path)?;
        let region = disk.create(&options.path, FileKind::Db, options.map_max)?;
        let writer = PageMap::open(region, std::iter::empty());
        let step = (options.grow_step / PAGE as u64).max(1);
        let out = ThrottledWriter::new(writer, throttle);
        let mut used = Bitmap::default();
        for slot in SLOTS {
            used.set(slot);
        }
        let gathered = Vec::with_capacity(WRITE);
        Ok(Self { out, throttle, seq, step, used, allocated: 0, next: 1, gathered, first: 1 })
    }

    /// Allocates `pages` consecutive pages.
    fn allocate(&mut self, pages: u64) -> Result<u64, StoreError> {
        let mut first = self.next;
        if (first..first + pages).contains(&SLOTS[1]) {
            first = SLOTS[1] + 1;
        }
        let capacity = self.out.writer.map().capacity();
        if first + pages > capacity {
            return Err(StoreError::Full { limit: capacity * PAGE as u64 });
        }
        for page in first..first + pages {
            self.used.set(page);
        }
        self.next = first + pages;
        self.allocated += pages;
        Ok(first)
    }

    fn key(&mut self, key: &[u8]) -> Result<OwnedKey, StoreError> {
        if key.len() <= KEY_INLINE {
            return Ok(OwnedKey::short(key));
        }
        let run = self.run(key)?;
        Ok(OwnedKey::long(key, run))
    }

    fn run(&mut self, bytes: &[u8]) -> Result<OverflowRun, StoreError> {
        let mut run = OverflowRun { page: 0, len: bytes.len(), crc: crc32c(bytes) };
        run.page = self.allocate(run.pages())?;
        for (piece, bytes) in (0..).zip(bytes.chunks(WRITE)) {
            self.gather(run.page + piece * (WRITE / PAGE) as u64, bytes)?;
        }
        Ok(run)
    }

    fn page(&mut self, open: &OpenPage) -> Result<Child, StoreError> {
        let page = self.allocate(1)?;
        let mut bytes = vec![0; PAGE];
        page::blank(&mut bytes, open.kind, page);
        let mut build = || {
            page::rebuild(&mut bytes, open.kind, &open.cells)?;
            let crc = page::seal(&mut bytes, self.seq)?;
            Some(Child { page, crc, keys: View::new(&bytes).keys(open.kind)? })
        };
        let name = self.out.writer.map().name();
        let child = build().ok_or_else(|| corrupt(name, page, "is filled beyond its end"))?;
        self.gather(page, &bytes)?;
        Ok(child)
    }

    /// Adds bytes to the next write, padded to whole pages.
    fn gather(&mut self, page: u64, bytes: &[u8]) -> Result<(), StoreError> {
        let follows = self.first + (self.gathered.len() / PAGE) as u64;
        // Buffering more than one chunk at a time would take a CPU core away from clients for
        // milliseconds.
        let piece = self.throttle.sync_every().min(WRITE as u64);
        if page != follows || (self.gathered.len() + bytes.len()) as u64 > piece {
            self.flush()?;
            self.first = page;
        }
        self.gathered.extend_from_slice(bytes);
        self.gathered.resize(self.gathered.len().next_multiple_of(PAGE), 0);
        Ok(())
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        if self.gathered.is_empty() {
            return Ok(());
        }
        if self.throttle.is_ending() {
            return Err(StoreError::Ended);
        }
        self.out.extend(self.first, &self.gathered)?;
        self.gathered.clear();
        Ok(())
    }

    /// Writes the bitmap and, once everything else is durable, the meta page. Both slots are
    /// written, so that losing one loses no data.
    pub(super) fn finish(
        &mut self,
        identity: Identity,
        roots: [Root; ROOTS],
        state: &DbState,
    ) -> Result<(), StoreError> {
        // The bitmap covers its own pages too, and a gap before them.
        let bits = PAGE as u64 * 8;
        let others = self.next + SLOTS[1];
        let pages = others.div_ceil(bits - 1);
        let page = self.allocate(pages)?;
        let bytes = self.used.to_bytes(pages);
        let bitmap = BitmapRun { page, pages, crc: crc32c(&bytes) };
        self.flush()?;
        self.out.extend(page, &bytes)?;
        let capacity = self.out.writer.map().capacity();
        // Preallocate blocks at the end of the file for the next changes.
        let pages = self.next.max(SLOTS[1] + 1).next_multiple_of(self.step).min(capacity);
        self.out.extend(pages, &[])?;
        self.out.sync_all()?;
        for seq in [self.seq, self.seq + 1] {
            let meta = Meta { seq, identity, pages, bitmap, roots, state: state.clone() };
            self.out.write(meta.slot(), &meta.encode(Rules::FIRST))?;
        }
        self.out.writer.sync(0, (SLOTS[1] + 1) * PAGE as u64)
    }
}
