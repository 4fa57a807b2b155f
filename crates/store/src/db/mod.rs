//! The database: a copy-on-write B+tree in one mapped file. It is a cache of the applied log.
//!
//! * A batch of entries is one [`Txn`]. Its changes stay on the heap. A commit publishes a
//!   [`Snapshot`], which readers share and which never changes.
//! * A checkpoint writes the pages that are only on the heap to the file, and then a meta page with
//!   the roots of the trees and the last applied entry (`checkpoint.rs`).
//! * After a crash the last durable checkpoint is complete, and the log is applied from
//!   [`Db::durable`] on. The checkpoint before it also stays intact, in case the newer meta page is
//!   corrupt. Hence the log must be kept from [`Db::log_needed_from`] on.
//!
//! Out of scope: durability of single commits, which the log provides, and conflicting
//! transactions: there is one writer, which applies the entries in order.

pub(crate) mod allocator;
pub(crate) mod arena;
pub(crate) mod check;
pub(crate) mod checkpoint;
mod count;
pub mod defrag;
mod file_scan;
pub(crate) mod frozen;
mod layout;
pub(crate) mod meta;
pub(crate) mod newest;
pub(crate) mod page;
pub mod page_check;
mod page_counts;
pub(crate) mod pair_stream;
mod patch;
mod patch_writer;
pub(crate) mod pinned;
mod pool;
pub(crate) mod prefetch;
pub mod preload;
pub(crate) mod probe;
mod promise;
pub mod quarantine;
mod read_ahead;
mod rebalance;
pub mod salvage;
pub mod scan;
pub mod snapshot;
mod steps;
pub(crate) mod tree;
pub(crate) mod txn;
mod waiters;
pub mod walk;

use std::borrow::Cow;
use std::collections::VecDeque;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwap;

use super::disk::heap::HeapPages;
use super::disk::map::{FileWriter, PAGE, PageMap, Pin};
use super::disk::page_cache::PageCache;
use super::disk::{Disk, FileKind, Region, beside, parent};
use super::error::StoreError;
use crate::checksum::crc32c;
pub use crate::disk::draft::discard;
use crate::disk::draft::{abandon, publish, write_draft};
use crate::identity::Identity;
use allocator::{Allocator, Bitmap, PageTable};
use checkpoint::{CheckpointProgress, WrittenSums};
use frozen::Preserved;
use meta::{BitmapRun, Meta, ROOTS, Root, SLOTS};
use newest::NewestCheckpoint;
use page::{OverflowRun, View};
use patch::Patches;
use pool::Pool;
use promise::PromisedRules;
use raft::types::{LogId, Rules};
use scan::Scan;
use tree::{PageSource, corrupt};
use txn::Txn;

pub use checkpoint::{CheckpointDone, CheckpointJob};
pub use meta::DbState;
pub use page::{KEY_MAX, VALUE_MAX};
pub use steps::Steps;
pub use waiters::NextWrite;
use waiters::{Waiters, WrittenKeys};

/// The trees of a database. Their number is fixed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Tree {
    /// Keys and their newest values.
    Kv = 0,
    /// Changes by revision.
    History = 1,
    /// Keys by expiry time.
    Ttl = 2,
    /// Outcomes of recent requests, for retries.
    Session = 3,
    /// Everything else.
    Meta = 4,
    /// Deleted keys and the time of their deletion.
    Deleted = 5,
    /// Previous versions of long values.
    Replaced = 6,
}

impl Tree {
    /// All trees.
    pub const ALL: [Self; 7] = [
        Self::Kv,
        Self::History,
        Self::Ttl,
        Self::Session,
        Self::Meta,
        Self::Deleted,
        Self::Replaced,
    ];

    /// The trees with past changes and outcomes, as opposed to current data.
    pub const PAST: [Self; 4] = [Self::History, Self::Session, Self::Deleted, Self::Replaced];
}

/// Settings of a database.
#[derive(Clone, Debug)]
pub struct DbOptions {
    /// The database file.
    pub path: PathBuf,
    /// Address space to reserve, which is also the maximum file size. Allow a few times the size of
    /// the live data.
    pub map_max: u64,
    /// The file grows by multiples of this.
    pub grow_step: u64,
    /// When the file is truncated.
    pub shrink: Shrink,
    /// From this many keys on, overwrites are appended as patches and merged into their leaves later.
    pub patch_from: u64,
}

/// The usual [`DbOptions::patch_from`]. In smaller stores, most overwrites under load hit a leaf
/// that is dirty anyway.
pub const PATCH_FROM: u64 = 200_000;

/// How much must be free at the end of the file before it is truncated. Both conditions must hold.
#[derive(Clone, Copy, Debug)]
pub struct Shrink {
    /// Minimum in bytes.
    pub least: u64,
    /// Minimum as a fraction of the file: 4 means a quarter.
    pub part: u64,
}

impl Default for Shrink {
    fn default() -> Self {
        Self { least: 64 << 20, part: 4 }
    }
}

/// A durable checkpoint, whose pages must not be overwritten.
#[derive(Debug)]
pub(super) struct DurableCheckpoint {
    pub(super) meta: Meta,
    pub(super) bitmap: Arc<Bitmap>,
}

/// Pages and runs that were replaced by a batch, with the newest pin that may read them. In the
/// order of the batches.
pub(super) type Retired = VecDeque<(u64, Vec<(u64, u64)>)>;

/// The database. One thread owns it; readers use [`Published`].
#[derive(Debug)]
pub struct Db {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) options: DbOptions,
    identity: Identity,
    pub(super) published: Published,
    pub(super) current: Arc<Snapshot>,
    pub(super) map: Arc<PageMap>,
    pub(super) space: Allocator,
    /// `None` while a checkpoint is being written.
    pub(super) writer: Option<FileWriter>,
    /// Empty while a checkpoint is being written.
    written: WrittenSums,
    /// Pages that exist only on the heap, each with its length in pages (more than 1 for a run).
    pub(super) dirty: PageTable<u64>,
    pub(super) dirty_pages: u64,
    /// See [`Db::dirty_puts`].
    pub(super) dirty_puts: u64,
    /// Changes that the rolling merge has yet to make up for. Negative if it is ahead.
    merge_due: i64,
    /// Dirty pages that the running checkpoint has not written yet.
    pub(super) writing: Arc<CheckpointProgress>,
    /// Heap pages to be reused by the next batch.
    pub(super) pool: Pool,
    /// Replaced pages that snapshots may still read.
    pub(super) retired: Retired,
    /// Replaced pages that the running checkpoint may still read. They move to `retired` when it is
    /// finished.
    pub(super) withheld: Retired,
    pub(super) withheld_pages: u64,
    /// Replaced pages that no snapshot reads any more, but a defragmentation may.
    preserved: Preserved,
    pub(super) durable: DurableCheckpoint,
    /// `durable`, for other threads.
    newest: NewestCheckpoint,
    pub(super) previous: Option<DurableCheckpoint>,
    /// Where the bitmap of the last checkpoint is on disk. The next checkpoint frees these pages.
    pub(super) bitmap: BitmapRun,
    /// Counts how often the file was replaced. A checkpoint of an earlier file is ignored.
    pub(super) generation: u64,
    /// The newest rules that the meta pages promise. The running checkpoint shares it.
    pub(super) promise: PromisedRules,
    /// A copy of the value in `promise`, to be read without a lock.
    pub(super) promised: Rules,
}

/// A handle to the newest snapshot. Cloning it is cheap.
#[derive(Clone, Debug)]
pub struct Published {
    newest: Arc<ArcSwap<Snapshot>>,
    withheld: Arc<AtomicBool>,
    written_pages: Arc<AtomicU64>,
    waiters: Waiters,
}

impl Published {
    /// The newest snapshot. This takes no lock.
    #[must_use]
    pub fn snapshot(&self) -> Arc<Snapshot> {
        self.newest.load_full()
    }

    /// Marks the state as incomplete while it is rebuilt. Reads must not be served from it.
    pub fn withhold(&self, withheld: bool) {
        if self.withheld.swap(withheld, Ordering::AcqRel) != withheld {
            self.waiters.wake_all();
        }
    }

    /// Whether the state is incomplete, so that reads must not be served from it.
    #[must_use]
    pub fn is_withheld(&self) -> bool {
        self.withheld.load(Ordering::Acquire)
    }

    /// Bytes of all pages that were written since the start. As long as a snapshot is in use, the
    /// pages that are written after it stay in memory, and the file can grow by as much.
    #[must_use]
    pub fn written_bytes(&self) -> u64 {
        self.written_pages.load(Ordering::Relaxed) * PAGE as u64
    }

    /// Waits for a snapshot in which this key may differ from the newest one.
    pub fn next_write(&self, tree: Tree, key: &[u8]) -> NextWrite {
        self.waiters.add_for_key(tree, key)
    }

    /// Like [`Self::next_write`], for any key with this prefix.
    pub fn next_write_below(&self, tree: Tree, prefix: &[u8]) -> NextWrite {
        self.waiters.add_for_prefix(tree, prefix)
    }

    /// Publishes a snapshot in which any key may have changed.
    pub(super) fn set(&self, snapshot: Arc<Snapshot>) {
        self.newest.store(snapshot);
        self.waiters.wake_all();
    }

    /// Publishes the result of a batch.
    fn advance(&self, snapshot: Arc<Snapshot>, written: &WrittenKeys) {
        // A deferred deletion hides keys before it removes them.
        if snapshot.state.deletions > 0 {
            return self.set(snapshot);
        }
        self.newest.store(snapshot);
        self.waiters.wake(written);
    }
}

/// The state of the database after a batch. Readers share it; it never changes.
#[derive(Debug)]
pub struct Snapshot {
    pub(super) pin: Pin,
    pub(super) roots: [Root; ROOTS],
    pub(super) state: DbState,
}

impl PageSource for Pin {
    #[inline]
    fn page(&self, page: u64, crc: u32) -> Result<&[u8], StoreError> {
        let Some((bytes, verified)) = self.bytes(page, PAGE) else {
            return Err(corrupt(self.name(), page, "a page in use cannot be read"));
        };
        if !verified {
            if !View::new(bytes).is_intact(page, crc) {
                return Err(damaged(self, page));
            }
            self.set_verified(page);
        }
        Ok(bytes)
    }

    fn run(&self, run: &OverflowRun) -> Result<&[u8], StoreError> {
        let Some((bytes, verified)) = self.bytes(run.page, run.len) else {
            return Err(corrupt(self.name(), run.page, "a run in use cannot be read"));
        };
        if !verified {
            if crc32c(bytes) != run.crc {
                return Err(damaged(self, run.page));
            }
            self.set_verified(run.page);
        }
        Ok(bytes)
    }

    fn name(&self) -> &str {
        self.map().name()
    }
}

fn damaged(pin: &Pin, page: u64) -> StoreError {
    pin.map().suspect();
    corrupt(pin.name(), page, "the checksum does not match")
}

impl PageSource for Snapshot {
    #[inline]
    fn page(&self, page: u64, crc: u32) -> Result<&[u8], StoreError> {
        self.pin.page(page, crc)
    }

    fn run(&self, run: &OverflowRun) -> Result<&[u8], StoreError> {
        self.pin.run(run)
    }

    fn name(&self) -> &str {
        self.pin.name()
    }

    fn cache_of(&self, page: u64) -> Option<PageCache<'_>> {
        self.pin.is_in_file(page).then(|| self.pin.map().cache())
    }
}

impl Snapshot {
    /// The state of a checkpoint whose pages are in the file.
    pub(super) fn at(map: &Arc<PageMap>, meta: &Meta) -> Self {
        Self { pin: map.pin(), roots: meta.roots, state: meta.state.clone() }
    }

    pub(super) fn root(&self, tree: Tree) -> &Root {
        &self.roots[tree as usize]
    }

    fn patches(&self, tree: Tree) -> Patches {
        Patches::of(&self.roots, tree)
    }

    /// Bytes of a tree's pages. In a file from before 0.3.0, only [`Tree::PAST`] is counted, and the
    /// other trees report 0 until a defragmentation.
    #[must_use]
    pub fn tree_bytes(&self, tree: Tree) -> u64 {
        self.root(tree).pages.saturating_mul(PAGE as u64)
    }

    /// Bytes of the pages that hold patches. Defragmentation frees them.
    #[must_use]
    pub fn patch_bytes(&self) -> u64 {
        let Patches { index, log } = self.patches(Tree::Kv);
        index.pages.saturating_add(log.pages).saturating_mul(PAGE as u64)
    }

    /// The value of a key, borrowed from the map or the heap. Some values between 4 and 36 KiB are
    /// stored in two parts, and are copied.
    pub fn get(&self, tree: Tree, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, StoreError> {
        let found = self.patches(tree).find(self, self.root(tree), key)?;
        found.map(|value| tree::whole_value(self, &value)).transpose()
    }

    /// Iterates over the keys between two bounds, in ascending order or in reverse.
    #[must_use]
    pub fn scan(
        &self,
        tree: Tree,
        low: Bound<&[u8]>,
        high: Bound<&[u8]>,
        reverse: bool,
    ) -> Scan<'_> {
        Scan::new(self, tree, (low, high), reverse)
    }

    /// Counts the keys between two bounds, without their values.
    pub fn count(
        &self,
        tree: Tree,
        low: Bound<&[u8]>,
        high: Bound<&[u8]>,
    ) -> Result<u64, StoreError> {
        count::count(self, self.root(tree), (low, high), u64::MAX)
    }

    /// The state of the state machine, except for its trees.
    #[must_use]
    pub fn state(&self) -> &DbState {
        &self.state
    }

    /// Number of keys in a tree.
    #[must_use]
    pub fn entries(&self, tree: Tree) -> u64 {
        self.root(tree).entries
    }
}

/// The result of [`open_file`].
struct Opened {
    writer: FileWriter,
    durable: DurableCheckpoint,
    previous: Option<DurableCheckpoint>,
    promised: Rules,
}

/// The result of [`open_metas`].
struct WithMetas {
    region: Box<dyn Region>,
    /// The intact meta pages.
    metas: Vec<Meta>,
    /// The newest rules that they promise.
    promised: Rules,
}

/// Opens a database file and reads its meta pages; `None`: the file does not exist.
///
/// An earlier process may have left pages in the cache that are not on the disk, because a failed
/// sync marks them clean. Meta pages are therefore read with direct I/O. All other pages can come
/// from the cache: an intact meta page references them, and it was written only after they had been
/// synced. If the file system does not support direct I/O, the file is dropped from the cache and
/// read again.
fn open_metas(disk: &dyn Disk, path: &Path, map_max: u64) -> Result<Option<WithMetas>, StoreError> {
    let Some(mut region) = disk.open_proven(path, FileKind::Db, map_max)? else { return Ok(None) };
    // An earlier process may have crashed between a write and its sync. Sync first, so that the
    // data read now cannot be lost later.
    region.sync_all()?;
    let mut metas = Vec::new();
    let mut unknown = None;
    let mut promised = Rules::FIRST;
    let mut page = vec![0; PAGE];
    for slot in SLOTS {
        if region.len() >= (slot + 1) * PAGE as u64 {
            if !region.read_disk(slot * PAGE as u64, &mut page)? {
                drop(region);
                let Some(again) = disk.open(path, FileKind::Db, map_max)? else { return Ok(None) };
                region = again;
                region.read_at(slot * PAGE as u64, &mut page)?;
            }
            metas.extend(Meta::decode(&page));
            unknown = unknown.or_else(|| Meta::refusal(&page, region.name()));
            promised = promised.max(Meta::promised(&page).unwrap_or_default());
        }
    }
    if let Some(refusal) = unknown {
        return Err(refusal);
    }
    Ok(Some(WithMetas { region, metas, promised }))
}

/// Opens a database file; `None`: it does not exist.
fn open_file(
    disk: &dyn Disk,
    path: &Path,
    map_max: u64,
    identity: Identity,
) -> Result<Option<Opened>, StoreError> {
    let Some(WithMetas { region, mut metas, promised }) = open_metas(disk, path, map_max)? else {
        return Ok(None);
    };
    let read = |offset: u64, len: usize| {
        let mut bytes = vec![0; len];
        region.read_at(offset, &mut bytes).map(|()| bytes)
    };
    metas.sort_by_key(|meta| meta.seq);
    let kept = |meta: Meta| {
        let run = meta.bitmap;
        let end = run.page.checked_add(run.pages).filter(|end| *end <= meta.pages);
        let fits = meta.pages.checked_mul(PAGE as u64).is_some_and(|len| len <= region.len());
        if end.is_none() || !fits {
            return Err(corrupt(region.name(), meta.slot(), "the file is too short"));
        }
        let len = usize::try_from(run.pages * PAGE as u64).expect("checked against the file");
        let bytes = read(run.page * PAGE as u64, len)?;
        let bitmap = Bitmap::from_bytes(&bytes);
        if crc32c(&bytes) != run.crc || bitmap.iter().any(|page| page >= meta.pages) {
            return Err(corrupt(region.name(), run.page, "the bitmap is corrupt"));
        }
        Ok(DurableCheckpoint { meta, bitmap: Arc::new(bitmap) })
    };
    let Some(newest) = metas.pop() else {
        return Err(corrupt(region.name(), 0, "neither meta page is intact"));
    };
    let (wanted, found) = (identity, newest.identity);
    if (wanted.cluster, wanted.node) != (found.cluster, found.node) {
        let of = |who: Identity| format!("node {} of cluster {}", who.node.0, who.cluster);
        let file = region.name().to_owned();
        return Err(StoreError::Foreign {
            file,
            found: of(found),
            wanted: of(wanted),
            from_cluster_id: false,
        });
    }
    let previous = metas.pop().filter(|older| older.seq + 1 == newest.seq);
    // The older checkpoint is only a spare. Without an intact bitmap it is ignored.
    let previous = match previous.map(kept).transpose() {
        Ok(previous) => previous,
        Err(StoreError::Corrupt { .. }) => None,
        Err(error) => return Err(error),
    };
    let durable = kept(newest)?;
    let run = durable.meta.bitmap;
    let bitmap = Arc::clone(&durable.bitmap);
    let tree_pages = bitmap
        .iter()
        .filter(|page| !SLOTS.contains(page) && !(run.page..run.page + run.pages).contains(page));
    let writer = PageMap::open(region, tree_pages);
    Ok(Some(Opened { writer, durable, previous, promised }))
}

/// The name of a new database file until it is complete and renamed to `path`.
#[must_use]
pub fn unfinished(path: &Path) -> PathBuf {
    beside(path, "new")
}

/// Creates an empty database atomically, by writing a temporary file and renaming it.
fn create_file(
    disk: &dyn Disk,
    options: &DbOptions,
    identity: Identity,
    promised: Rules,
) -> Result<(), StoreError> {
    let draft = unfinished(&options.path);
    write_draft(disk, &draft, || write_empty(disk, &draft, options.map_max, identity, promised))?;
    publish(disk, &draft, &options.path)
}

/// Creates the file `path` with an empty database, and syncs it.
fn write_empty(
    disk: &dyn Disk,
    path: &Path,
    map_max: u64,
    identity: Identity,
    promised: Rules,
) -> Result<(), StoreError> {
    let region = disk.create(path, FileKind::Db, map_max)?;
    let mut bitmap = Bitmap::default();
    let run = BitmapRun { page: 1, pages: 1, crc: 0 };
    for page in [SLOTS[0], SLOTS[1], run.page] {
        bitmap.set(page);
    }
    let mut writer = PageMap::open(region, std::iter::empty());
    let pages = SLOTS[1] + 1;
    writer.grow(pages * PAGE as u64)?;
    let bytes = bitmap.to_bytes(run.pages);
    writer.write(run.page, &bytes)?;
    let bitmap = BitmapRun { crc: crc32c(&bytes), ..run };
    let roots = [Root::default(); ROOTS];
    let state = DbState::default();
    let meta = Meta { seq: 0, identity, pages, bitmap, roots, state };
    writer.write(meta.slot(), &meta.encode(promised))?;
    writer.sync(0, pages * PAGE as u64)
}

impl Db {
    /// Opens the database at its last durable checkpoint. Creates it if the file does not exist.
    ///
    /// # Errors
    /// `Foreign` if it belongs to another node, cluster or version of mmapd, `Corrupt`, `Io`.
    pub fn open(
        disk: Arc<dyn Disk>,
        options: DbOptions,
        identity: Identity,
    ) -> Result<Self, StoreError> {
        Self::open_beside(disk, options, identity, Rules::FIRST)
    }

    /// As [`Db::open`], for a log that needs these rules. The file then promises them.
    ///
    /// # Errors
    /// As for [`Db::open`].
    pub fn open_beside(
        disk: Arc<dyn Disk>,
        options: DbOptions,
        identity: Identity,
        rules: Rules,
    ) -> Result<Self, StoreError> {
        let opened = match open_file(&*disk, &options.path, options.map_max, identity)? {
            Some(opened) => opened,
            None => {
                create_file(&*disk, &options, identity, rules)?;
                open_file(&*disk, &options.path, options.map_max, identity)?
                    .ok_or_else(|| corrupt(&options.path.display().to_string(), 0, "vanished"))?
            }
        };
        let mut db = Self::assemble(disk, options, identity, opened);
        db.promise(rules)?;
        Ok(db)
    }

    /// Opens a database that belongs to another cluster or incarnation of this node, as a restored
    /// backup does. The next checkpoint gives it the new identity.
    ///
    /// # Errors
    /// As for [`Db::open`].
    pub fn take_over(
        disk: Arc<dyn Disk>,
        options: DbOptions,
        identity: Identity,
    ) -> Result<Self, StoreError> {
        let metas = open_metas(&*disk, &options.path, options.map_max)?.map(|file| file.metas);
        let newest = metas.into_iter().flatten().max_by_key(|meta| meta.seq);
        let found = newest.map_or(identity, |meta| meta.identity);
        let mut db = Self::open(disk, options, Identity { node: identity.node, ..found })?;
        db.identity = identity;
        Ok(db)
    }

    fn assemble(
        disk: Arc<dyn Disk>,
        options: DbOptions,
        identity: Identity,
        opened: Opened,
    ) -> Self {
        let Opened { writer, durable, previous, promised } = opened;
        let map = Arc::clone(writer.map());
        let meta = &durable.meta;
        let step = (options.grow_step / PAGE as u64).max(1);
        let live = Bitmap::clone(&durable.bitmap);
        let file_pages = map.len() / PAGE as u64;
        let mut space = Allocator::new(live, file_pages, map.capacity(), step);
        let kept = [Some(&durable), previous.as_ref()];
        space.keep(kept.into_iter().flatten().map(|kept| Arc::clone(&kept.bitmap)).collect());
        let current = Arc::new(Snapshot::at(&map, meta).with_page_counts(meta.pages));
        let published = Published {
            waiters: Waiters::default(),
            newest: Arc::new(ArcSwap::new(Arc::clone(&current))),
            withheld: Arc::new(AtomicBool::new(false)),
            written_pages: Arc::new(AtomicU64::new(0)),
        };
        Self {
            disk,
            options,
            identity,
            published,
            current,
            newest: NewestCheckpoint::new(&map, &durable),
            map,
            space,
            writer: Some(writer),
            written: WrittenSums::default(),
            dirty: PageTable::default(),
            dirty_pages: 0,
            dirty_puts: 0,
            merge_due: 0,
            writing: Arc::default(),
            pool: Pool::default(),
            retired: Retired::new(),
            withheld: Retired::new(),
            withheld_pages: 0,
            preserved: Preserved::default(),
            bitmap: meta.bitmap,
            durable,
            previous,
            generation: 0,
            promise: PromisedRules::of(promised),
            promised,
        }
    }

    /// The newest state of the state machine, except for its trees.
    #[must_use]
    pub fn state(&self) -> &DbState {
        &self.current.state
    }

    /// The last entry in the last durable checkpoint. A crash cannot undo it.
    #[must_use]
    pub fn durable(&self) -> LogId {
        self.durable.meta.state.applied
    }

    /// The last entry in the checkpoint before the last one. The log must keep all entries after
    /// it.
    #[must_use]
    pub fn log_needed_from(&self) -> LogId {
        self.previous.as_ref().unwrap_or(&self.durable).meta.state.applied
    }

    /// Begins a batch.
    pub fn begin(&mut self) -> Txn<'_> {
        Txn::new(self)
    }

    /// A handle that always gives the newest snapshot.
    #[must_use]
    pub fn published(&self) -> Published {
        self.published.clone()
    }

    /// Bytes of changed pages for the next checkpoint.
    #[must_use]
    pub fn dirty_bytes(&self) -> u64 {
        self.dirty_pages * PAGE as u64
    }

    /// Number of puts into [`Tree::Kv`] since the last checkpoint began, excluding patches.
    #[must_use]
    pub fn dirty_puts(&self) -> u64 {
        self.dirty_puts
    }

    /// Did a reader find a corrupt page?
    #[must_use]
    pub fn is_suspect(&self) -> bool {
        self.map.is_suspect()
    }

    /// Length of the file.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.map.len()
    }

    /// See [`PageMap::first_reads`].
    #[must_use]
    pub fn first_reads(&self) -> usize {
        self.map.first_reads()
    }

    /// Free bytes on the database's file system, if known.
    #[must_use]
    pub fn free_bytes(&self) -> Option<u64> {
        self.disk.free_bytes(&parent(&self.options.path))
    }

    /// By how many bytes the state can grow before the disk or the map is full.
    #[must_use]
    pub fn free_space(&self) -> u64 {
        let end = self.free_bytes().map_or(u64::MAX, |free| free.saturating_add(self.size_bytes()));
        end.min(self.options.map_max).saturating_sub(self.live_bytes())
    }

    /// Bytes used by the newest state.
    #[must_use]
    pub fn live_bytes(&self) -> u64 {
        self.space.live_pages() * PAGE as u64
    }

    /// Counts how often the file was replaced by another one.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// A file next to the database with this extension.
    #[must_use]
    pub fn beside(&self, extension: &str) -> PathBuf {
        beside(&self.options.path, extension)
    }

    /// The node and cluster that own the database.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.identity
    }

    /// Replaces the database by the file `from` in the same directory, which was verified before.
    /// Snapshots and streams of the old database stay readable until they are dropped. Returns the old
    /// database; dropping it may take a while.
    ///
    /// # Errors
    /// As for [`Db::open`]. Until the rename, an error leaves the old database in place.
    pub fn install(&mut self, from: &Path) -> Result<Self, StoreError> {
        self.prepare_install(from, |_| Ok(()))?;
        self.finish_install(from)
    }

    /// The first half of [`Db::install`]: checks the file's identity, and gives it this database's
    /// promise. Returns what `read` finds in the file's state.
    ///
    /// # Errors
    /// As for [`Db::open`]. On a full disk the file is removed.
    pub fn prepare_install<T>(
        &self,
        from: &Path,
        read: impl FnOnce(&Snapshot) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let disk = &*self.disk;
        let absent = || corrupt(&from.display().to_string(), 0, "there is no such database");
        let prepare = || {
            let opened = open_file(disk, from, self.options.map_max, self.identity)?;
            let opened = opened.ok_or_else(absent)?;
            let found = read(&Snapshot::at(opened.writer.map(), &opened.durable.meta))?;
            drop(opened);
            promise::write(disk, from, self.promised)?;
            Ok(found)
        };
        prepare().map_err(|error| abandon(disk, from, error))
    }

    /// The second half of [`Db::install`], which renames the file. Nothing may have been promised
    /// since the first.
    ///
    /// # Errors
    /// As for [`Db::open`]. After [`crate::is_no_space`], both files are still in place.
    pub fn finish_install(&mut self, from: &Path) -> Result<Self, StoreError> {
        self.rename_over(from)?;
        self.reopen()
    }

    /// Opens the file that has replaced the current one, and returns the old database.
    fn reopen(&mut self) -> Result<Self, StoreError> {
        let disk = Arc::clone(&self.disk);
        let options = self.options.clone();
        let absent = || corrupt(&options.path.display().to_string(), 0, "vanished");
        let opened = open_file(&*disk, &options.path, options.map_max, self.identity)?;
        let opened = opened.ok_or_else(absent)?;
        Ok(self.become_other(Self::assemble(disk, options, self.identity, opened)))
    }

    /// Publishes this database to all readers that have a clone of `published`.
    pub(super) fn publish_as(&mut self, published: Published) {
        // A snapshot of the old database pins that entire file, so count its pages as written.
        let old = published.snapshot().pin.map().len() / PAGE as u64;
        self.space.count_from(published.written_pages.load(Ordering::Relaxed) + old);
        published.written_pages.store(self.space.allocated(), Ordering::Relaxed);
        published.set(Arc::clone(&self.current));
        self.published = published;
    }

    /// Publishes the newest state again under a new pin, which reaches only the pages that are
    /// readable now.
    pub(super) fn renew_pin(&mut self) {
        let Snapshot { roots, state, .. } = &*self.current;
        self.current =
            Arc::new(Snapshot { pin: self.map.pin(), roots: *roots, state: state.clone() });
        self.published.set(Arc::clone(&self.current));
    }

    /// Releases the pages that were kept only for the checkpoint that has ended.
    pub(super) fn release_withheld(&mut self) {
        self.retired.append(&mut self.withheld);
        self.retired.make_contiguous().sort_by_key(|(pin, _)| *pin);
        self.withheld_pages = 0;
        self.hide_unread();
    }

    /// Removes replaced pages from the map if no snapshot can read them any more.
    fn hide_unread(&mut self) {
        let oldest = self.map.oldest_pin();
        while self.retired.front().is_some_and(|(pin, _)| *pin < oldest) {
            let Some((_, mut pages)) = self.retired.pop_front() else { break };
            self.preserved.take_from(&mut pages);
            self.map.hide(pages);
        }
        if let Some(pages) = self.preserved.release() {
            self.map.hide(pages);
        }
    }

    /// Frees all pages that no snapshot and no pin can reach any more.
    pub(super) fn reclaim(&mut self) -> HeapPages {
        self.hide_unread();
        let space = &mut self.space;
        self.published.written_pages.store(space.allocated(), Ordering::Relaxed);
        self.map.reclaim(|page, pages| space.free(page, pages))
    }
}
