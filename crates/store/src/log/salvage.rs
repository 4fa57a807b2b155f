//! Salvages entries from a damaged part of the log.
//!
//! A damaged entry is not lost as long as its id (term and index) is known. It remains part of the
//! log, and a copy from another node can be checked against the id. The id is in the header of the
//! frame. If that is damaged too, it is inferred from the neighbours: the index follows by
//! counting. The term is known if the entries before and after have the same one, or if the entry
//! before has the term that the node was in when it wrote the batch.
//!
//! A client's value may contain bytes that look like frames. So frames after a damaged header are
//! only used if their chain reaches an entry that no client can forge. That is the first entry of
//! the next batch, whose header is keyed by the salt, or the entry that the header of the next
//! segment names.
//!
//! If ids are lost, the node has forgotten entries that it may have acknowledged. It first records
//! that in the hard state (*amnesia*). Then it moves the untrusted segments to the quarantine
//! directory, the newest first, so that a crash leaves no gap.

use std::collections::BTreeSet;
use std::path::Path;

use super::LogOptions;
use super::batches::Batches;
use super::frame::{self, FrameHeader, Frames, HEADER as FRAME};
use super::hard_state::HardStateFile;
use super::reader::Damaged;
use super::recovery::{self, RecoveredLog, RecoveryOutcome, dirty_end, open_segment};
use super::scan::{AppendEffect, ScannedEntry};
use super::segment::{ALIGN, BATCH, HEADER, SegmentHeader, path_of, sequence_of};
use crate::disk::Disk;
use crate::disk::map::AppendMap;
use crate::error::StoreError;
use raft::types::{Index, LogId, Term};

/// Maximum total size of consecutive entries with lost headers. They can only be verified together,
/// through the chain hash of the next entry, so all must fit in one response from another node.
const HEADLESS_MAX: usize = 256 << 10;

/// The part of the log that cannot be trusted.
#[derive(Debug)]
pub(crate) struct LostTail {
    /// Its first segment.
    pub(crate) sequence: u64,
    /// The position where it begins.
    pub(crate) position: u64,
    /// The newest term in any batch that was read.
    pub(crate) term: Term,
    /// The reason, for the operator.
    pub(crate) why: String,
}

/// The entries of a damaged batch.
pub(crate) struct SalvagedBatch {
    pub(crate) entries: Vec<ScannedEntry>,
    /// Whether entries were found after a damaged header. A later record must confirm those.
    pub(crate) resynced: bool,
}

/// Reads the frames of a damaged batch with `count` entries from `first` on; the gap behind them may
/// be included. `prev` and `chain`
/// belong to the entry before it, and no entry has a later term than `ceiling`. `Err`: why the
/// entries cannot be told apart.
pub(crate) fn read_batch(
    frames: &[u8],
    (first, count): (Index, u32),
    (prev, chain): (LogId, Option<u64>),
    ceiling: Term,
) -> Result<SalvagedBatch, &'static str> {
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    if count == 0 || count.checked_mul(FRAME).is_none_or(|least| least > frames.len()) {
        return Err("it is too small for its entries");
    }
    let last = Index(first.0 + (count as u64 - 1));
    let mut entries = Vec::new();
    let (end, before) =
        run(frames, 0, (first, last), (prev, chain), ceiling, &mut |entry| entries.push(entry));
    if is_end(frames, end) && before.0.index == last {
        return Ok(SalvagedBatch { entries, resynced: false });
    }
    let next = Index(first.0 + entries.len() as u64);
    let found = resync(frames, end, (next, last), before.0.term, ceiling);
    let (from, upto) = match &found {
        Some((at, head)) => (*at, head.id.index.prev()),
        None => (frames.len(), last),
    };
    let lost = upto.0 + 1 - next.0;
    if from < end || lost > (from - end) as u64 / FRAME as u64 {
        return Err("there is no space for the entries that are missing");
    }
    if lost > 1 && from - end > HEADLESS_MAX {
        return Err("too many headers in a row are lost");
    }
    let ceiling = found.as_ref().map_or(ceiling, |(_, head)| head.id.term);
    let known = ceiling == before.0.term;
    if found.is_some() && !known {
        return Err("the terms of entries without headers are lost");
    }
    for index in next.0..=upto.0 {
        let id = LogId { term: before.0.term, index: Index(index) };
        let damage = Some(Damaged { id, chain: None, head: None });
        entries.push(ScannedEntry {
            id,
            chain: None,
            at: 0,
            effect: None,
            damage,
            term_known: known,
        });
    }
    if let Some((at, head)) = &found {
        let prev = (LogId { term: before.0.term, index: upto }, None);
        let (first, ceiling) = (head.id.index, Term(u64::MAX));
        run(frames, *at, (first, last), prev, ceiling, &mut |entry| entries.push(entry));
    }
    Ok(SalvagedBatch { entries, resynced: found.is_some() })
}

/// Whether only the padding before the next batch remains.
fn is_end(frames: &[u8], at: usize) -> bool {
    let rest = frames.get(at..).unwrap_or_default();
    (rest.len() as u64) < ALIGN && rest.iter().all(|byte| *byte == 0xff)
}

/// Reads consecutive frames with intact headers. Returns the offset where they end, and the last
/// entry.
fn run(
    frames: &[u8],
    mut at: usize,
    (first, last): (Index, Index),
    (mut prev, mut chain): (LogId, Option<u64>),
    ceiling: Term,
    found: &mut dyn FnMut(ScannedEntry),
) -> (usize, (LogId, Option<u64>)) {
    let mut index = first;
    while index <= last
        && let Some(head) = frames.get(at..).and_then(|rest| frame::head(rest).ok())
        && head.id.index == index
        && (prev.term..=ceiling).contains(&head.id.term)
        && chain.is_none_or(|chain| head.continues(chain))
        && let Some(bytes) = frames.get(at..at + head.size)
    {
        found(ScannedEntry::of(&head, bytes, at as u64));
        (prev, chain) = (head.id, Some(head.chain));
        at += head.size;
        index = index.next();
    }
    (at, (prev, chain))
}

/// Finds the first frame after `from` from which intact headers continue to the end of the batch.
fn resync(
    frames: &[u8],
    from: usize,
    (next, last): (Index, Index),
    floor: Term,
    ceiling: Term,
) -> Option<(usize, FrameHeader)> {
    // If the headers from one frame on stop before the end, those from each later frame of that
    // sequence do as well. So no frame is read twice.
    let mut broken = BTreeSet::new();
    for at in (from.checked_add(FRAME)?..frames.len()).step_by(8) {
        let Ok(head) = frame::head(frames.get(at..)?) else { continue };
        let index = head.id.index;
        if index <= next || index > last || broken.contains(&at) {
            continue;
        }
        let mut starts = Vec::new();
        let prev = (LogId { term: floor, index: index.prev() }, None);
        let (end, _) =
            run(frames, at, (index, last), prev, ceiling, &mut |entry| starts.push(entry));
        if is_end(frames, end) && starts.last().is_some_and(|entry| entry.id.index == last) {
            return Some((at, head));
        }
        broken.extend(starts.iter().filter_map(|entry| usize::try_from(entry.at).ok()));
    }
    None
}

impl ScannedEntry {
    /// An entry from the header and the bytes of its frame.
    fn of(head: &FrameHeader, bytes: &[u8], at: u64) -> Self {
        let whole = frame::decode(bytes).ok();
        let effect = whole.as_ref().and_then(AppendEffect::of);
        let chain = Some(head.chain);
        let damage = Damaged { id: head.id, chain, head: Some(*head) };
        let damage = whole.is_none().then_some(damage);
        Self { id: head.id, chain, at, effect, damage, term_known: true }
    }
}

/// Recovers the log. Moves segments that cannot be trusted to the quarantine directory until the
/// rest can be read. Also returns the reason and the names of these files.
pub(crate) fn recover(
    disk: &dyn Disk,
    options: &LogOptions,
    hard: &mut HardStateFile,
) -> Result<(RecoveredLog, Option<String>, Vec<String>), StoreError> {
    let LogOptions { dir, repairable, .. } = options;
    let (mut why, mut quarantined) = (None, Vec::new());
    loop {
        match recovery::recover(disk, dir, &hard.saved, *repairable)? {
            RecoveryOutcome::Complete(found) => return Ok((*found, why, quarantined)),
            RecoveryOutcome::LostTail(lost) => {
                quarantined.append(&mut quarantine(disk, dir, hard, &lost)?);
                why = why.or(Some(lost.why));
            }
        }
    }
}

/// Records the amnesia and moves the untrusted segments away. Returns their names.
pub(crate) fn quarantine(
    disk: &dyn Disk,
    dir: &Path,
    hard: &mut HardStateFile,
    lost: &LostTail,
) -> Result<Vec<String>, StoreError> {
    let mut sequences: Vec<u64> = disk.list(dir)?.iter().filter_map(|n| sequence_of(n)).collect();
    sequences.sort_unstable();
    sequences.retain(|sequence| *sequence >= lost.sequence);
    let (mut newest, mut last) = (lost.term, None);
    for sequence in &sequences {
        let map = open_segment(disk, &path_of(dir, *sequence))?;
        newest = newest.max(newest_term(&map));
        last = last_entry(&map, hard.saved.durable);
    }
    hard.begin_amnesia(newest, last, lost.position)?;
    let aside = dir.join("quarantine");
    let mut moved = Vec::new();
    for sequence in sequences.into_iter().rev() {
        if moved.is_empty() {
            disk.make_dir(&aside)?;
        }
        let from = path_of(dir, sequence);
        let there = disk.list(&aside)?;
        // Do not overwrite an earlier quarantined file, which is evidence too.
        let name = (0_u32..)
            .map(|copy| match copy {
                0 => format!("{sequence:016x}.seg"),
                copy => format!("{sequence:016x}.seg.{copy}"),
            })
            .find(|name| !there.contains(name))
            .expect("numbers do not end");
        disk.rename(&from, &aside.join(&name))?;
        disk.sync_dir(&aside)?;
        disk.sync_dir(dir)?;
        moved.push(name);
    }
    Ok(moved)
}

/// The newest term in any readable header of a segment.
fn newest_term(map: &AppendMap) -> Term {
    let bytes = map.bytes(0, 4096).unwrap_or_default();
    let Some(header) = SegmentHeader::decode(bytes) else { return Term(0) };
    let batches = Batches::new(map, &header).behind(HEADER - ALIGN, map.written());
    batches.map(|(_, batch)| batch.term).fold(header.prev.term, Term::max)
}

/// An upper bound for the last entry of a log that ends in this segment. Returns `None` if data
/// after the last readable header is also lost. The log is known to have reached position
/// `durable`.
fn last_entry(map: &AppendMap, durable: u64) -> Option<LogId> {
    let header = SegmentHeader::decode(map.bytes(0, 4096)?)?;
    let (mut last, mut end) = (header.prev, HEADER);
    for (start, batch) in Batches::new(map, &header).behind(HEADER - ALIGN, map.written()) {
        end = start + BATCH as u64 + u64::from(batch.bytes);
        if batch.is_repair() {
            continue;
        }
        let index = Index(batch.first.0.checked_add(u64::from(batch.count))?.checked_sub(1)?);
        let frames = map.bytes(start + BATCH as u64, usize::try_from(batch.bytes).ok()?);
        let heads = Frames::new(frames?).filter_map(|frame| Some(frame.ok()?.id));
        let whole = heads.last().filter(|id| id.index == index);
        // A node never writes an entry with a term newer than its own.
        let bound = LogId { term: batch.term, index };
        last = whole.or((batch.count == 0 && last.index == index).then_some(last)).unwrap_or(bound);
    }
    let is_whole = dirty_end(map, end).is_none() && header.base + end >= durable;
    is_whole.then_some(last)
}
