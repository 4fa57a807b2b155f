//! The scrubber: reads all durable data of a running node from the disk, not from the page cache,
//! and verifies its checksums.
//!
//! A bit on the disk can flip while the cache still has the intact page. Without the scrubber that
//! is noticed only when the cache has dropped the page, and by then the copies of the other nodes
//! may be corrupt too.
//!
//! It reads `hard.state`, and the headers, batches and frames of all segments of the log, up to the
//! segment that was open when the pass began. Then it reads the database (`scrub_db.rs`).
//!
//! It repairs nothing.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;

use super::scrub_db::DbScrub;
use crate::checksum::crc32c_append;
use crate::db::Db;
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
    /// The last segment to read. The log may grow faster than the pass reads it.
    last_number: u32,
    segment: Option<ScrubbedSegment>,
    db: DbScrub,
    done: ScrubProgress,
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
pub(super) fn is_lost(error: &StoreError) -> bool {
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
    /// A new pass over a log and a database.
    #[must_use]
    pub fn new(log: &Log, db: &Db) -> Self {
        let reader = log.reader();
        let (last_number, _) = reader.lock().durable;
        Self {
            hard_state: Some(log.hard_state_file()),
            log: reader,
            number: Some(0),
            last_number,
            segment: None,
            db: DbScrub::new(db.newest_checkpoint()),
            done: ScrubProgress::default(),
        }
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
            } else {
                self.db.step(budget, &mut self.done)?;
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
        let Some((number, map, durable)) = found.filter(|it| it.0 <= self.last_number) else {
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
