//! The scrubber: reads all durable data of a running node from the disk, not from the page cache,
//! and verifies its checksums.
//!
//! A bit on the disk can flip while the cache still has the intact page. Without the scrubber that
//! is noticed only when the cache has dropped the page, and by then the copies of the other nodes
//! may be corrupt too.
//!
//! It reads `hard.state`, and the headers, batches and frames of all segments of the log, up to the
//! durable position. Of the database it reads the last durable checkpoint, which it pins. Every page
//! is compared with the checksum in its parent: after a lost write the disk has an old page, whose
//! own checksum matches.
//!
//! It repairs nothing.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::checksum::crc32c_append;
use crate::db::meta::Meta;
use crate::db::page::{Child, Kind, OverflowRun, View};
use crate::db::snapshot::PinnedCheckpoint;
use crate::db::tree::{HEIGHT_MAX, key_run, value_run};
use crate::disk::Region;
use crate::disk::map::{AppendMap, PAGE};
use crate::error::StoreError;
use crate::log::frame::FrameHeader;
use crate::log::reader::LogReader;
use crate::log::segment::{ALIGN, BATCH, BatchHeader, HEADER, SegmentHeader};
use crate::log::{Log, frame, hard_state};
use raft::types::Index;

/// Bytes to read at a time.
const WINDOW: usize = 256 << 10;

/// Damage on the disk: a wrong checksum, or bytes that cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// In a segment of the log.
    Log {
        /// The file.
        file: String,
        /// Offset of the damage.
        offset: u64,
        /// The first entry that may be affected.
        first: Index,
        /// The last entry that may be affected. Below `first` if there is none.
        last: Index,
    },
    /// In `hard.state`.
    HardState {
        /// The file.
        file: String,
        /// Offset of the first corrupt slot.
        offset: u64,
    },
    /// In a page or an overflow run of the database.
    Db {
        /// The file.
        file: String,
        /// The first page.
        page: u64,
        /// Number of pages.
        pages: u64,
    },
    /// In the meta page of the last durable checkpoint.
    Meta {
        /// The file.
        file: String,
        /// The page number of its slot.
        slot: u64,
    },
    /// In one of the marker files beside the database.
    Marker {
        /// The file.
        file: String,
    },
}

impl Finding {
    /// The corrupt file.
    #[must_use]
    pub fn file(&self) -> &str {
        match self {
            Self::Log { file, .. }
            | Self::HardState { file, .. }
            | Self::Db { file, .. }
            | Self::Meta { file, .. }
            | Self::Marker { file } => file,
        }
    }

    /// Offset of the damage in the file.
    #[must_use]
    pub fn offset(&self) -> u64 {
        match self {
            Self::Log { offset, .. } | Self::HardState { offset, .. } => *offset,
            Self::Marker { .. } => 0,
            Self::Db { page, .. } | Self::Meta { slot: page, .. } => {
                page.saturating_mul(PAGE as u64)
            }
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is corrupt on disk at byte {}: ", self.file(), self.offset())?;
        match self {
            Self::Log { first, last, .. } if first > last => write!(f, "no entry is affected"),
            Self::Log { first, last, .. } => write!(f, "entries {} to {}", first.0, last.0),
            Self::Db { page, pages, .. } => write!(f, "{pages} pages from page {page}"),
            Self::HardState { .. } => write!(f, "a copy of the term and vote"),
            Self::Meta { .. } => write!(f, "the meta page"),
            Self::Marker { .. } => write!(f, "the marker file"),
        }
    }
}

/// The result of one step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScrubProgress {
    /// Bytes read from the log.
    pub log_bytes: u64,
    /// Bytes read from the database.
    pub db_bytes: u64,
    /// Damage that was found.
    pub findings: Vec<Finding>,
    /// Some bytes may have come from the page cache, because the file system does not support
    /// direct I/O.
    pub cached: bool,
    /// Everything was read.
    pub done: bool,
}

/// One pass over log and database. Between steps it keeps its position and a limited list of pages.
#[derive(Debug)]
pub struct Scrub {
    /// The name of `hard.state` and the file, until it is read.
    hard_state: Option<(String, Arc<dyn Region>)>,
    log: LogReader,
    /// The next segment; `None`: the log is finished.
    number: Option<u32>,
    segment: Option<ScrubbedSegment>,
    checkpoint: Option<PinnedCheckpoint>,
    todo: Vec<PendingRead>,
    done: ScrubProgress,
}

/// A part of the checkpoint that has yet to be read.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PendingRead {
    Meta,
    Page {
        page: u64,
        crc: u32,
        level: u16,
    },
    /// Whole pages; the first `len` bytes have this checksum.
    Overflow(OverflowRun),
}

/// Reads bytes of the database file from an offset on.
pub(crate) type ReadFile<'r> = &'r mut dyn FnMut(u64, &mut [u8]) -> Result<(), StoreError>;

impl PendingRead {
    /// The roots of all trees.
    pub(crate) fn roots(meta: &Meta) -> impl Iterator<Item = Self> {
        let roots = meta.roots.iter().filter(|root| root.page != 0);
        roots.map(|root| Self::Page { page: root.page, crc: root.crc, level: root.height })
    }
}

/// The position in a segment.
#[derive(Debug)]
struct ScrubbedSegment {
    number: u32,
    map: Arc<AppendMap>,
    durable: u64,
    header: SegmentHeader,
    at: u64,
    batch: Option<BatchHeader>,
    /// The end of the frames of `batch`, and the index of the next frame.
    end: u64,
    next: Index,
    window: Vec<u8>,
    window_at: u64,
}

/// The name of a segment. The map still has the name under which this process created the file.
fn name_of(map: &AppendMap) -> String {
    Path::new(map.name()).with_extension("seg").display().to_string()
}

/// The offset of the first slot of `hard.state` that is corrupt or missing.
fn find_corrupt_slot(region: &dyn Region) -> Result<Option<u64>, StoreError> {
    let is_intact = |offset| {
        hard_state::is_slot_intact(region, offset)
            .or_else(|error| if is_lost(&error) { Ok(false) } else { Err(error) })
    };
    for offset in hard_state::slot_offsets() {
        // The first read may have overlapped a save.
        if !is_intact(offset)? && !is_intact(offset)? {
            return Ok(Some(offset));
        }
    }
    Ok(None)
}

/// Does the file end before these bytes?
fn is_lost(error: &StoreError) -> bool {
    match error {
        StoreError::Io { source, .. } => source.kind() == io::ErrorKind::UnexpectedEof,
        StoreError::Full { .. }
        | StoreError::Corrupt { .. }
        | StoreError::Foreign { .. }
        | StoreError::Outdated { .. }
        | StoreError::Replaced { .. }
        | StoreError::Duplicate { .. }
        | StoreError::Locked { .. }
        | StoreError::BeingRead { .. }
        | StoreError::Invalid { .. }
        | StoreError::OverBudget
        | StoreError::Ended => false,
    }
}

impl Scrub {
    /// A new pass over a log and a checkpoint.
    #[must_use]
    pub fn new(log: &Log, checkpoint: Option<PinnedCheckpoint>) -> Self {
        let mut todo = Vec::new();
        if let Some(PinnedCheckpoint { meta, .. }) = &checkpoint {
            todo.extend(PendingRead::roots(meta));
            let (run, bytes) = (meta.bitmap, meta.bitmap.pages.saturating_mul(PAGE as u64));
            let len = usize::try_from(bytes).unwrap_or(usize::MAX);
            todo.push(PendingRead::Overflow(OverflowRun { page: run.page, len, crc: run.crc }));
            todo.push(PendingRead::Meta);
        }
        let (number, done) = (Some(0), ScrubProgress::default());
        let hard_state = Some(log.hard_state_file());
        Self { hard_state, log: log.reader(), number, segment: None, checkpoint, todo, done }
    }

    /// Reads about `budget` bytes, or less if nothing is left.
    ///
    /// # Errors
    /// `Io` if reading fails for another reason than damage.
    pub fn step(&mut self, budget: u64) -> Result<ScrubProgress, StoreError> {
        while self.done.log_bytes + self.done.db_bytes < budget && !self.done.done {
            if let Some((file, region)) = self.hard_state.take() {
                let found = find_corrupt_slot(&*region)?;
                self.done.findings.extend(found.map(|offset| Finding::HardState { file, offset }));
            } else if self.number.is_some() {
                self.log_step()?;
            } else if let Some(todo) = self.todo.pop() {
                self.db_step(todo)?;
            } else {
                self.checkpoint = None;
                self.done.done = true;
            }
        }
        let progress = ScrubProgress { done: self.done.done, ..ScrubProgress::default() };
        Ok(std::mem::replace(&mut self.done, progress))
    }

    fn log_step(&mut self) -> Result<(), StoreError> {
        let Some(mut segment) = self.segment.take() else { return self.open_segment() };
        match segment.next(&mut self.done) {
            Ok(StepResult::More) => self.segment = Some(segment),
            Ok(StepResult::End) => {}
            Ok(StepResult::Damaged { offset, last }) => {
                self.report(&segment, offset);
                segment.next = last.map_or(segment.next, Index::next);
                self.segment = (segment.at < segment.durable).then_some(segment);
            }
            Err(error) if is_lost(&error) => {
                let at = segment.at;
                segment.skip();
                self.report(&segment, at);
                self.segment = (segment.at < segment.durable).then_some(segment);
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Reports corruption from `offset` to the segment's current position, but only if live frames
    /// are affected. Entries there may have been superseded, repaired elsewhere or truncated.
    fn report(&mut self, segment: &ScrubbedSegment, offset: u64) {
        let file = name_of(&segment.map);
        let runs = self.log.lock().runs_within(segment.number, offset..segment.at);
        for (first, last) in runs {
            let file = file.clone();
            self.done.findings.push(Finding::Log { file, offset, first, last });
        }
    }

    fn open_segment(&mut self) -> Result<(), StoreError> {
        let found = self.number.and_then(|number| self.log.lock().durable_from(number));
        let Some((number, map, durable)) = found else {
            self.number = None;
            return Ok(());
        };
        self.number = number.checked_add(1);
        if durable < HEADER {
            return Ok(());
        }
        let mut bytes = [0; PAGE];
        self.done.log_bytes += PAGE as u64;
        let on_disk = match map.read_disk(0, &mut bytes) {
            Ok(direct) => {
                self.done.cached |= !direct;
                SegmentHeader::decode(&bytes)
            }
            Err(error) if is_lost(&error) => None,
            Err(error) => return Err(error),
        };
        // Continuing needs the salt, which may still be intact in the page cache.
        let mapped = map.bytes(0, PAGE).and_then(SegmentHeader::decode);
        let damaged = on_disk.is_none();
        let Some(header) = on_disk.or(mapped) else {
            self.report_header(number, &map);
            return Ok(());
        };
        let next = header.prev.index.next();
        let (window, end) = (Vec::new(), HEADER);
        let at = HEADER;
        let batch = None;
        let segment = ScrubbedSegment {
            number,
            map,
            durable,
            header,
            at,
            batch,
            end,
            next,
            window,
            window_at: 0,
        };
        if damaged {
            self.report_header(number, &segment.map);
        }
        self.segment = Some(segment);
        Ok(())
    }

    /// Reports that both copies of a segment header are corrupt. That affects all entries of the
    /// segment.
    fn report_header(&mut self, number: u32, map: &AppendMap) {
        let runs = self.log.lock().runs_within(number, 0..u64::MAX);
        for (first, last) in runs {
            let file = name_of(map);
            self.done.findings.push(Finding::Log { file, offset: 0, first, last });
        }
    }

    fn db_step(&mut self, todo: PendingRead) -> Result<(), StoreError> {
        let Some(pinned) = &self.checkpoint else { return Ok(()) };
        let file = pinned.map.name().to_owned();
        // Reads a second time before it reports damage, because a single transfer may fail.
        for _ in 0..2 {
            let done = &mut self.done;
            let mut read = |at, into: &mut [u8]| {
                done.cached |= !pinned.map.read_disk(at, into)?;
                done.db_bytes += into.len() as u64;
                Ok(())
            };
            let whole = match todo {
                PendingRead::Meta => meta_is_whole(pinned, done),
                PendingRead::Overflow(run) => run_is_whole(&run, &mut read),
                PendingRead::Page { page, crc, level } => {
                    page_below((page, crc, level), &mut self.todo, &mut read)
                }
            };
            match whole {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(error) if is_lost(&error) => {}
                Err(error) => return Err(error),
            }
        }
        self.done.findings.push(match todo {
            PendingRead::Meta => Finding::Meta { file, slot: pinned.meta.slot() },
            PendingRead::Page { page, .. } => Finding::Db { file, page, pages: 1 },
            PendingRead::Overflow(run) => Finding::Db { file, page: run.page, pages: run.pages() },
        });
        Ok(())
    }
}

/// Is the meta page intact, or replaced by that of a later checkpoint?
fn meta_is_whole(pinned: &PinnedCheckpoint, done: &mut ScrubProgress) -> Result<bool, StoreError> {
    let mut bytes = [0; PAGE];
    let at = pinned.meta.slot() * PAGE as u64;
    done.db_bytes += PAGE as u64;
    let read = pinned.map.read_disk(at, &mut bytes);
    let good = |bytes: &[u8]| Meta::decode(bytes).filter(|meta| meta.seq >= pinned.meta.seq);
    match read {
        Ok(direct) => done.cached |= !direct,
        Err(error) if is_lost(&error) => return Ok(false),
        Err(error) => return Err(error),
    }
    if good(&bytes).is_some_and(|meta| meta.seq > pinned.meta.seq || meta == pinned.meta) {
        return Ok(true);
    }
    // A later checkpoint may be writing the page right now. A write changes the cache before it
    // changes the disk. So if the cache still has the old page, no write was in progress and the
    // disk is corrupt.
    pinned.map.read_at(at, &mut bytes)?;
    Ok(good(&bytes).is_some_and(|meta| meta.seq > pinned.meta.seq))
}

/// Verifies consecutive pages against their checksum.
pub(crate) fn run_is_whole(run: &OverflowRun, read: ReadFile<'_>) -> Result<bool, StoreError> {
    let mut bytes = vec![0; run.len.min(WINDOW)];
    let Some(start) = run.page.checked_mul(PAGE as u64) else { return Ok(false) };
    let (mut crc, mut at) = (0, 0);
    while at < run.len {
        let part = bytes.get_mut(..(run.len - at).min(WINDOW)).unwrap_or_default();
        let Some(from) = start.checked_add(at as u64) else { return Ok(false) };
        read(from, part)?;
        crc = crc32c_append(crc, part);
        at += part.len();
    }
    Ok(crc == run.crc)
}

/// Verifies a page against the checksum in its parent, and queues the pages that it references.
pub(crate) fn page_below(
    (page, crc, level): (u64, u32, u16),
    todo: &mut Vec<PendingRead>,
    read: ReadFile<'_>,
) -> Result<bool, StoreError> {
    let mut bytes = [0; PAGE];
    let Some(at) = page.checked_mul(PAGE as u64) else { return Ok(false) };
    read(at, &mut bytes)?;
    let (view, kind) = (View::new(&bytes), if level == 1 { Kind::Leaf } else { Kind::Branch });
    if view.stored_crc() != Some(crc) || !view.is_intact(page, 0) || view.kind() != Some(kind) {
        return Ok(false);
    }
    if level == 0 || level > HEIGHT_MAX {
        return Ok(false);
    }
    let before = todo.len();
    for index in 0..view.count() {
        let Some(cell) = view.cell(index, kind) else {
            todo.truncate(before);
            return Ok(false);
        };
        todo.extend(
            [key_run(&cell), value_run(&cell)].into_iter().flatten().map(PendingRead::Overflow),
        );
        if kind == Kind::Branch {
            let level = level.saturating_sub(1);
            let Child { page, crc, .. } = cell.child;
            todo.push(PendingRead::Page { page, crc, level });
        }
    }
    Ok(true)
}

/// What was found next in a segment.
enum StepResult {
    /// Intact data.
    More,
    /// The end of the segment.
    End,
    /// Corruption, which ends at `at`. `last` is the last affected entry, if known.
    Damaged { offset: u64, last: Option<Index> },
}

impl ScrubbedSegment {
    /// Bytes from the disk; `None`: they are not durable yet.
    fn bytes(
        &mut self,
        at: u64,
        len: usize,
        done: &mut ScrubProgress,
    ) -> Result<Option<&[u8]>, StoreError> {
        if at.checked_add(len as u64).is_none_or(|end| end > self.durable) {
            return Ok(None);
        }
        let inside = |window: &[u8], window_at: u64| {
            let from = usize::try_from(at.checked_sub(window_at)?).ok()?;
            (from.checked_add(len)? <= window.len()).then_some(from)
        };
        if inside(&self.window, self.window_at).is_none() {
            let left = usize::try_from(self.durable - at).unwrap_or(usize::MAX);
            self.window.resize(left.min(WINDOW.max(len)), 0);
            self.window_at = at;
            let read = self.map.read_disk(at, &mut self.window);
            match read {
                Ok(direct) => done.cached |= !direct,
                Err(error) => {
                    self.window.clear();
                    return Err(error);
                }
            }
            done.log_bytes += self.window.len() as u64;
        }
        let from = inside(&self.window, self.window_at);
        Ok(from.and_then(|from| self.window.get(from..from + len)))
    }

    /// Skips the rest of the batch. Returns its last entry if that is known.
    fn skip(&mut self) -> Option<Index> {
        let batch = self.batch.take();
        self.at = if batch.is_some() { self.end } else { self.durable };
        let batch = batch?;
        Some(Index((batch.first.0).saturating_add(u64::from(batch.count)).saturating_sub(1)))
    }

    fn next(&mut self, done: &mut ScrubProgress) -> Result<StepResult, StoreError> {
        match self.batch {
            Some(_) if self.at < self.end => self.frame(done),
            Some(_) | None => self.batch(done),
        }
    }

    fn batch(&mut self, done: &mut ScrubProgress) -> Result<StepResult, StoreError> {
        self.batch = None;
        let start = self.at.next_multiple_of(ALIGN);
        let (salt, base) = (self.header.salt, self.header.base);
        let decode = |bytes: &[u8], at: u64| {
            let batch = BatchHeader::decode(bytes, salt, base.checked_add(at)?)?;
            Some(batch)
        };
        let Some(bytes) = self.bytes(start, BATCH, done)? else { return Ok(StepResult::End) };
        let (blank, found) = (bytes.iter().all(|byte| *byte == 0), decode(bytes, start));
        if let Some(batch) = found {
            if batch.is_seal() {
                return Ok(StepResult::End);
            }
            let end = (start + BATCH as u64).checked_add(u64::from(batch.bytes));
            self.at = start + BATCH as u64;
            self.end = end.unwrap_or(u64::MAX).min(self.durable);
            if batch.is_mark() {
                // Padding follows a mark.
                self.at = self.end;
                return Ok(StepResult::More);
            }
            (self.batch, self.next) = (Some(batch), batch.first);
            return Ok(StepResult::More);
        }
        // A crash can leave a segment without a seal, and zeros follow its last batch. If the map
        // has a batch there, the zeros are a lost write.
        let mapped = self.map.bytes(start, BATCH).and_then(|bytes| decode(bytes, start));
        if blank && mapped.is_none() {
            return Ok(StepResult::End);
        }
        let mut at = start + ALIGN;
        while let Some(bytes) = self.bytes(at, BATCH, done)? {
            if let Some(later) = decode(bytes, at) {
                self.at = at;
                let last = (!later.is_seal()).then(|| later.first.prev());
                return Ok(StepResult::Damaged { offset: start, last });
            }
            at += ALIGN;
        }
        self.at = self.durable;
        Ok(StepResult::Damaged { offset: start, last: None })
    }

    fn frame(&mut self, done: &mut ScrubProgress) -> Result<StepResult, StoreError> {
        let (start, wanted) = (self.at, self.next);
        let bytes = self.bytes(start, frame::HEADER, done)?;
        let head = bytes.and_then(|bytes| frame::head(bytes).ok());
        let inside = |size: usize| start.saturating_add(size as u64) <= self.end;
        // The entries of a repair need not be consecutive.
        let any = self.batch.is_some_and(|batch| batch.is_repair());
        let follows = |index: Index| index == wanted || (any && index > wanted);
        let Some(FrameHeader { id, len, pcrc, .. }) =
            head.filter(|head| follows(head.id.index) && inside(head.size))
        else {
            // The start of the next frame is unknown.
            return Ok(StepResult::Damaged { offset: start, last: self.skip() });
        };
        let len = usize::try_from(len).unwrap_or(usize::MAX);
        let (mut crc, mut padded) = (0, true);
        let mut at = frame::HEADER;
        while at < frame::size_of(len) {
            let from = start + at as u64;
            let payload = (frame::HEADER + len).saturating_sub(at);
            let left = if payload == 0 { frame::size_of(len) - at } else { payload };
            let Some(part) = self.bytes(from, left.min(WINDOW), done)? else { break };
            if payload == 0 {
                padded = part.iter().all(|byte| *byte == 0);
            } else {
                crc = crc32c_append(crc, part);
            }
            at += part.len();
        }
        self.at = start + frame::size_of(len) as u64;
        if crc == pcrc && padded && at == frame::size_of(len) {
            self.next = id.index.next();
            return Ok(StepResult::More);
        }
        Ok(StepResult::Damaged { offset: start, last: Some(id.index) })
    }
}
