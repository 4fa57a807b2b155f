//! Checkpoints: make the newest snapshot durable while batches go on.
//!
//! 1. [`Db::begin_checkpoint`] takes the snapshot, its bitmap, and the list of pages that are only
//!    on the heap. From now on no page of the snapshot is reused.
//! 2. [`CheckpointJob::run`], on any thread, writes the pages and the bitmap, extending the file if
//!    needed, and syncs them and the new length. Only then does it write and sync the meta page.
//!    Readers switch to the file once a page is synced, and its heap memory is freed.
//! 3. [`Db::finish_checkpoint`] releases the pages of the checkpoint before the previous one.
//!
//! **Crashes.** A checkpoint writes only to pages that belong to neither of the last two durable
//! checkpoints. So the last one is intact, wherever a crash happens.
//!
//! **Checksums.** A branch has the checksums of its children. They are all calculated before the
//! first page is written, so that pages can be written in the order of the file. While a child is
//! on the heap, its cell in the branch has the checksum 0. If a batch copies the branch at that
//! time and a checkpoint then writes the child, the copy keeps the 0. In that case the checksum is
//! taken from [`WrittenSums`].
//!
//! **Memory.** A checkpoint takes a while, and meanwhile each batch copies the branches that it
//! changes. So the job holds a pin only while it copies a few pages. Pages that are created and
//! replaced during the checkpoint can then be freed. The database withholds only replaced pages
//! that existed when the checkpoint began.
//!
//! **Truncation.** A file with free space at the end is truncated in two steps. First, a checkpoint
//! records the shorter length in its meta page, and no page beyond it is allocated any more. When
//! the next checkpoint is durable, both meta pages have the shorter length, and its job truncates
//! the file. So whichever meta page is used after a crash, the file has all pages that it
//! references.
//!
//! **Counts.** After an upgrade, pages of format 2 lack key counts. At its end the job looks for
//! some of these pages, and [`Db::finish_checkpoint`] counts them (`count.rs`).
//!
//! A [`Throttle`] limits how fast the job writes, and lets it wait when the disk is full.
//!
//! In a large store, nearly every random insert or delete dirties a leaf of its own, so a checkpoint
//! writes about one page for each. Overwrites avoid that with patches (`patch.rs`).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use super::allocator::{Bitmap, PageTable};
use super::count::{Uncounted, find_uncounted, has_counts};
use super::meta::{BitmapRun, Meta};
use super::page::{self, Child, Kind, View};
use super::promise::PromisedRules;
use super::tree::{PageSource, corrupt, load};
use super::{Db, DurableCheckpoint, Snapshot, Tree};
use crate::checksum::crc32c;
use crate::disk::heap::HeapPages;
use crate::disk::map::{FileWriter, PAGE, PageMap, Pin};
use crate::disk::throttle::{Throttle, ThrottledWriter, Unthrottled, WRITE, retry_when_full};
use crate::error::{StoreError, unless_full};

/// Checksums to compute between two pauses. Computing all at once would take a CPU core away from
/// clients for milliseconds.
const SUMS_IN_A_ROW: usize = 128;
/// After a checkpoint of this size, disk space is traded for longer writes, if there is plenty.
const HEAVY_BYTES: u64 = 16 << 20;

/// Writes one checkpoint. It may run on any thread.
#[derive(Debug)]
pub struct CheckpointJob {
    snapshot: Arc<Snapshot>,
    writer: FileWriter,
    written: WrittenSums,
    dirty: PageTable<u64>,
    writing: Arc<CheckpointProgress>,
    bitmap: Arc<Bitmap>,
    meta: Meta,
    promise: PromisedRules,
    /// Length of the file in pages according to the previous checkpoint.
    pages_before: u64,
    generation: u64,
}

/// The checksum of the tree page that this process last wrote at each page number. Reading it from
/// the page would cost a cache miss, and often a page fault.
#[derive(Debug, Default)]
pub(crate) struct WrittenSums(Vec<u32>);

impl WrittenSums {
    fn set(&mut self, page: u64, crc: u32) {
        let page = usize::try_from(page).expect("page fits memory");
        if page >= self.0.len() {
            self.0.resize(page + 1, 0);
        }
        self.0[page] = crc;
    }

    fn get(&self, page: u64) -> Option<u32> {
        self.0.get(usize::try_from(page).ok()?).copied().filter(|crc| *crc != 0)
    }
}

/// How far a checkpoint has got. The job shares it with the database.
#[derive(Debug, Default)]
pub(crate) struct CheckpointProgress {
    /// The pages that it has yet to write. They are on the heap until then.
    unwritten_pages: AtomicU64,
    /// The pages whose checksum it has computed.
    summed_pages: AtomicU64,
    /// Its runs of checksums and its writes so far.
    steps: AtomicU64,
}

impl CheckpointProgress {
    fn of(pages: u64) -> Arc<Self> {
        Arc::new(Self { unwritten_pages: AtomicU64::new(pages), ..Self::default() })
    }

    fn step(&self) {
        self.steps.fetch_add(1, Ordering::Relaxed);
    }

    fn summed(&self, pages: u64) {
        self.summed_pages.store(pages, Ordering::Relaxed);
        self.step();
    }

    fn settled(&self, pages: u64) {
        self.unwritten_pages.fetch_sub(pages, Ordering::Relaxed);
        self.step();
    }
}

/// The result of a [`CheckpointJob`]: the checkpoint is durable.
#[derive(Debug)]
pub struct CheckpointDone {
    writer: FileWriter,
    written: WrittenSums,
    kept: DurableCheckpoint,
    uncounted: Uncounted,
    generation: u64,
}

impl CheckpointDone {
    /// The last entry in the checkpoint.
    #[must_use]
    pub fn applied(&self) -> raft::types::LogId {
        self.kept.meta.state.applied
    }
}

impl Db {
    /// Bytes of replaced pages that readers can still reach, excluding those held for the running
    /// checkpoint or a defragmentation. While a snapshot is in use this grows with every batch, in
    /// memory and in the file. If it gets large, wait for the checkpoint before applying more.
    #[must_use]
    pub fn held_bytes(&self) -> u64 {
        self.space.busy_pages().saturating_sub(self.withheld_pages + self.preserved.pages)
            * PAGE as u64
    }

    /// Dirty bytes that the running checkpoint has not written yet. They stay in memory until then.
    #[must_use]
    pub fn writing_bytes(&self) -> u64 {
        self.writing.unwritten_pages.load(Ordering::Relaxed) * PAGE as u64
    }

    /// Bytes of the pages whose checksums the running checkpoint has computed. That precedes its writes.
    #[must_use]
    pub fn summed_bytes(&self) -> u64 {
        self.writing.summed_pages.load(Ordering::Relaxed) * PAGE as u64
    }

    /// A number that grows while the running checkpoint makes progress.
    #[must_use]
    pub fn checkpoint_steps(&self) -> u64 {
        self.writing.steps.load(Ordering::Relaxed)
    }

    /// Prepares a checkpoint of the newest state. `None`: nothing changed since the last one. The
    /// job must be run and its result passed to [`Db::finish_checkpoint`]. If the job fails or is
    /// dropped, the database can be read but no longer made durable, so the process must exit.
    ///
    /// # Errors
    /// `Full` if there is no space for the bitmap.
    ///
    /// # Panics
    /// If another checkpoint is running.
    pub fn begin_checkpoint(&mut self) -> Result<Option<CheckpointJob>, StoreError> {
        let current = Arc::clone(&self.current);
        let durable = &self.durable.meta;
        if self.dirty.is_empty() && *current.state() == durable.state {
            return Ok(None);
        }
        let seq = durable.seq + 1;
        let identity = self.identity();
        let pages_before = durable.pages;
        let old = self.bitmap;
        let has_space = || self.free_bytes().is_none_or(|free| free / 4 >= self.size_bytes());
        let skips = self.dirty_bytes() >= HEAVY_BYTES && has_space();
        self.space.skip_holes(skips);
        self.space.lower(self.options.shrink.least / PAGE as u64, self.options.shrink.part);
        let full = || StoreError::Full { limit: self.map.capacity() * PAGE as u64 };
        // The bitmap itself needs pages. If they extend the file, the bitmap may need another one.
        let bits = PAGE as u64 * 8;
        let mut pages = self.space.limit().div_ceil(bits);
        let mut page = self.space.allocate(pages).ok_or_else(full)?;
        while self.space.limit() > pages * bits {
            self.space.untake(page, pages);
            pages = self.space.limit().div_ceil(bits);
            page = self.space.allocate(pages).ok_or_else(full)?;
        }
        let writer = self.writer.take().expect("one checkpoint at a time");
        self.bitmap = BitmapRun { page, pages, crc: 0 };
        // Never readable through the map, and kept by the durable checkpoint.
        self.space.untake(old.page, old.pages);
        let bitmap = Arc::new(self.space.live().clone());
        let kept = [Some(&self.durable), self.previous.as_ref()];
        let kept = kept.into_iter().flatten().map(|kept| Arc::clone(&kept.bitmap));
        self.space.keep(kept.chain([Arc::clone(&bitmap)]).collect());
        self.writing = CheckpointProgress::of(std::mem::take(&mut self.dirty_pages));
        self.dirty_puts = 0;
        Ok(Some(CheckpointJob {
            meta: Meta {
                seq,
                identity,
                pages: self.space.limit(),
                bitmap: self.bitmap,
                roots: current.roots,
                state: current.state().clone(),
            },
            snapshot: current,
            writer,
            written: std::mem::take(&mut self.written),
            dirty: std::mem::take(&mut self.dirty),
            writing: self.writing.clone(),
            promise: self.promise.clone(),
            bitmap,
            pages_before,
            generation: self.generation,
        }))
    }

    /// Records that a checkpoint is durable. Returns heap pages that are no longer needed; dropping
    /// them may take a while.
    pub fn finish_checkpoint(&mut self, done: CheckpointDone) -> Result<HeapPages, StoreError> {
        if done.generation != self.generation {
            return Ok(HeapPages::default()); // of a file that was replaced meanwhile
        }
        let CheckpointDone { writer, written, kept, uncounted, .. } = done;
        self.written = written;
        self.writer = Some(writer);
        self.previous = Some(std::mem::replace(&mut self.durable, kept));
        self.newest.set(&self.map, &self.durable);
        let kept = [Some(&self.durable), self.previous.as_ref()];
        let kept = kept.into_iter().flatten().map(|kept| Arc::clone(&kept.bitmap)).collect();
        self.space.keep(kept);
        self.release_withheld();
        // Republish the state under a new pin, so that heap pages are freed as soon as the old
        // pin's readers finish instead of after the next batch.
        self.renew_pin();
        self.count_leaves(&uncounted)?;
        let mut unused = self.reclaim();
        if self.dirty.is_empty() {
            // The database was idle during the checkpoint, so release the pooled pages too.
            self.pool.empty_into(&mut unused);
        }
        Ok(unused)
    }
}

impl CheckpointJob {
    /// Writes the checkpoint without throttling. Takes two syncs.
    ///
    /// # Errors
    /// `Io` or `Corrupt`; then the process must exit.
    pub fn run(self) -> Result<CheckpointDone, StoreError> {
        self.run_at(&Unthrottled)
    }

    /// Writes the checkpoint with a throttle. `None`: the disk was full until the throttle ended
    /// the wait. The database can no longer be made durable, but the node can still shut down
    /// cleanly, because the log has everything.
    ///
    /// # Errors
    /// `Io` or `Corrupt`; then the process must exit.
    pub fn run_throttled(
        self,
        throttle: &dyn Throttle,
    ) -> Result<Option<CheckpointDone>, StoreError> {
        unless_full(self.run_at(throttle))
    }

    /// Writes the checkpoint with a throttle. Fails if the disk is full and the throttle does not
    /// wait for space.
    ///
    /// # Errors
    /// As for [`CheckpointJob::run`].
    pub fn run_at(self, throttle: &dyn Throttle) -> Result<CheckpointDone, StoreError> {
        let Self {
            snapshot,
            writer,
            mut written,
            dirty,
            writing,
            bitmap,
            mut meta,
            promise,
            pages_before,
            generation,
        } = self;
        let map = Arc::clone(snapshot.pin.map());
        drop(snapshot);
        let mut out = ThrottledWriter::new(writer, throttle);
        let grows = map.len() < meta.pages * PAGE as u64;
        let mut checkpoint = CheckpointWriter {
            map: &map,
            seq: meta.seq,
            dirty: &dirty,
            sums: PageTable::default(),
            written: &mut written,
            progress: &writing,
            throttle,
            rested: Instant::now(),
        };
        let mut scratch = Vec::with_capacity(PAGE);
        for root in &mut meta.roots {
            if dirty.contains_key(&root.page) {
                root.crc = checkpoint.checksum_below(root.page, root.height, &mut scratch)?;
            } else if root.page != 0 && root.crc == 0 {
                root.crc = checkpoint.final_crc(&checkpoint.short_pin(), root.page)?;
            }
        }
        let mut unsettled = checkpoint.write(&mut out)?;
        drop(checkpoint);
        let bytes = bitmap.to_bytes(meta.bitmap.pages);
        meta.bitmap.crc = crc32c(&bytes);
        out.extend(meta.bitmap.page, &bytes)?;
        out.extend(meta.pages, &[])?;
        if grows {
            out.sync_all()?;
        } else {
            out.sync(meta.pages)?;
        }
        settle(&mut out.writer, &mut unsettled, &writing);

        // The lock is released between attempts, because the node's thread may need it.
        retry_when_full(&throttle, || {
            let promised = promise.lock();
            out.writer.write(meta.slot(), &meta.encode(*promised))?;
            out.writer.sync(meta.slot() * PAGE as u64, PAGE as u64)
        })?;
        // If the truncation finds no space, the next checkpoint repeats it.
        unless_full(out.writer.shrink(meta.pages.max(pages_before)))?;
        let mut uncounted = Uncounted::new();
        for (tree, root) in Tree::ALL.into_iter().zip(&meta.roots) {
            if has_counts(tree, meta.state.rules) {
                // Ignore errors: the checkpoint is durable, and a reader that needs a corrupt page
                // reports it.
                let keys = find_uncounted(&map, root, throttle).unwrap_or_default();
                uncounted.extend(keys.into_iter().map(|key| (tree, key)));
            }
        }
        Ok(CheckpointDone {
            writer: out.writer,
            written,
            kept: DurableCheckpoint { meta, bitmap },
            uncounted,
            generation,
        })
    }
}

/// Copies the pages of a checkpoint to the file.
struct CheckpointWriter<'a> {
    map: &'a Arc<PageMap>,
    seq: u64,
    dirty: &'a PageTable<u64>,
    /// Final checksums of the tree pages that are on the heap.
    sums: PageTable<u32>,
    written: &'a mut WrittenSums,
    progress: &'a CheckpointProgress,
    throttle: &'a dyn Throttle,
    /// When the last pause between checksums ended.
    rested: Instant,
}

impl CheckpointWriter<'_> {
    /// Takes a pin that the caller must drop soon. The checkpoint's pages stay readable between
    /// pins, whereas a long-lived pin would also keep all other pages from being freed.
    fn short_pin(&self) -> Pin {
        self.map.pin()
    }

    /// Calculates the final checksums of a heap page and of all heap pages below it. Returns that
    /// of the page.
    fn checksum_below(
        &mut self,
        page: u64,
        level: u16,
        scratch: &mut Vec<u8>,
    ) -> Result<u32, StoreError> {
        if level > 1 {
            for child in self.heap_children(page, level)? {
                self.checksum_below(child, level - 1, scratch)?;
                if self.sums.len().is_multiple_of(SUMS_IN_A_ROW) {
                    self.progress.summed(self.sums.len() as u64);
                    self.throttle.rest(self.rested.elapsed());
                    self.rested = Instant::now();
                }
            }
        }
        let pin = self.short_pin();
        let (view, kind) = load(&pin, page, 0, level)?;
        let crc = if kind == Kind::Branch {
            scratch.clear();
            scratch.extend_from_slice(view.bytes());
            self.fill_checksums(&pin, page, scratch)?;
            page::sum(scratch, self.seq)
        } else {
            page::sum(view.bytes(), self.seq)
        };
        let crc = crc.ok_or_else(|| self.bad_cell(page))?;
        self.sums.insert(page, crc);
        self.written.set(page, crc);
        Ok(crc)
    }

    /// The children of a branch that are on the heap. Their cells have no checksum yet.
    fn heap_children(&self, page: u64, level: u16) -> Result<Vec<u64>, StoreError> {
        let pin = self.short_pin();
        let (view, _) = load(&pin, page, 0, level)?;
        let mut heap_children = Vec::new();
        for index in 0..view.count() {
            let Child { page: child, crc, .. } =
                view.child(index).ok_or_else(|| self.bad_cell(page))?;
            debug_assert!(crc == 0 || !self.dirty.contains_key(&child), "unknown yet");
            if crc == 0 && self.dirty.contains_key(&child) {
                heap_children.push(child);
            }
        }
        Ok(heap_children)
    }

    /// Fills in the missing checksums in the cells of a branch.
    fn fill_checksums(&self, pin: &Pin, page: u64, branch: &mut [u8]) -> Result<(), StoreError> {
        for index in 0..View::new(branch).count() {
            let child = View::new(branch).child(index).ok_or_else(|| self.bad_cell(page))?;
            if child.crc == 0 {
                let child = Child { crc: self.final_crc(pin, child.page)?, ..child };
                page::set_child(branch, index, child).ok_or_else(|| self.bad_cell(page))?;
            }
        }
        Ok(())
    }

    /// The final checksum of a page that was written by this process.
    fn final_crc(&self, pin: &Pin, page: u64) -> Result<u32, StoreError> {
        if let Some(crc) = self.written.get(page).or_else(|| self.sums.get(&page).copied()) {
            return Ok(crc);
        }
        // An earlier checkpoint has written the page, and its checksum happens to be 0.
        let missing = || corrupt(self.map.name(), page, "has no checksum");
        View::new(pin.page(page, 0)?).stored_crc().ok_or_else(missing)
    }

    fn bad_cell(&self, page: u64) -> StoreError {
        corrupt(self.map.name(), page, "a cell is out of bounds")
    }

    /// Writes all heap pages in the order of the file, consecutive ones together, so that the disk
    /// gets few and long writes. Returns the pages that are not synced yet.
    fn write(&self, out: &mut ThrottledWriter<&dyn Throttle>) -> Result<Pages, StoreError> {
        let mut all: Pages = self.dirty.iter().map(|(at, len)| (*at, *len)).collect();
        all.sort_unstable();
        let mut bytes: Vec<u8> = Vec::with_capacity(WRITE);
        let mut left = &all[..];
        let mut unsettled = Pages::new();
        while let Some((first, _)) = left.first() {
            let (together, others) = left.split_at(neighbours(left));
            bytes.clear();
            self.gather(together, &mut bytes)?;
            out.extend(*first, &bytes)?;
            self.progress.step();
            unsettled.extend_from_slice(together);
            if out.is_synced() {
                settle(&mut out.writer, &mut unsettled, self.progress);
            }
            left = others;
        }
        Ok(unsettled)
    }

    /// Appends pages and runs to `to` as they will be in the file.
    fn gather(&self, pages: &[(u64, u64)], to: &mut Vec<u8>) -> Result<(), StoreError> {
        let pin = self.short_pin();
        for &(page, pages) in pages {
            let start = to.len();
            let len = usize::try_from(pages).expect("a run fits memory") * PAGE;
            let unreadable = || corrupt(self.map.name(), page, "a page in use cannot be read");
            let (bytes, _) = pin.bytes(page, len).ok_or_else(unreadable)?;
            to.extend_from_slice(bytes);
            // Overflow pages have no checksum here. They are written as they are.
            if let Some(crc) = self.sums.get(&page) {
                let copy = &mut to[start..];
                if View::new(copy).kind() == Some(Kind::Branch) {
                    self.fill_checksums(&pin, page, copy)?;
                }
                debug_assert_eq!(page::sum(copy, self.seq), Some(*crc), "it cannot change");
                page::stamp(copy, self.seq, *crc).ok_or_else(|| self.bad_cell(page))?;
            }
        }
        Ok(())
    }
}

/// Pages and runs: first page and length.
type Pages = Vec<(u64, u64)>;

/// Lets readers use the file for pages that are durable, and frees their heap memory. This must not
/// happen before the sync: if a write fails, the cache may lose the page before the sync reports
/// it.
fn settle(writer: &mut FileWriter, durable: &mut Pages, writing: &CheckpointProgress) {
    for (page, pages) in durable.drain(..) {
        // This includes pages that were replaced in the meantime. They are withheld, so they are
        // neither hidden nor reused.
        assert!(writer.settle(page, pages), "page {page} was on the heap");
        writing.settled(pages);
    }
}

/// How many of these pages and runs are consecutive and fit one write. At least one.
fn neighbours(all: &[(u64, u64)]) -> usize {
    let Some((first, _)) = all.first() else { return 0 };
    let mut end = *first;
    let follows = |&(page, pages): &(u64, u64)| {
        let fits = (page + pages - first) * PAGE as u64 <= WRITE as u64;
        let follows = page == end && (fits || page == *first);
        end = page + pages;
        follows
    };
    all.iter().copied().take_while(follows).count()
}
