//! Batches whose headers are lost.
//!
//! Small batches share a sector, so one unreadable sector destroys several headers. The entries can
//! still be identified if all their frames are intact, or by counting up to the first index of the
//! next batch.

use super::frame;
use super::recovery::RecoveredLog;
use super::salvage::{self, SalvagedBatch};
use super::scan::{SegmentScan, run_of};
use super::segment::{ALIGN, BATCH};
use crate::disk::map::AppendMap;
use crate::error::StoreError;

impl RecoveredLog {
    /// Reads the frames of a batch whose header is lost. They suffice if all of them are intact.
    pub(super) fn read_headless(
        &mut self,
        scan: &mut SegmentScan<'_>,
        start: u64,
        dirty: u64,
    ) -> Result<bool, StoreError> {
        let next = scan.batches().behind(start, dirty).next().map(|(at, _)| at);
        let Some((frames, end)) = headless(scan.map, start, next, dirty) else {
            return Ok(false);
        };
        if let Ok(head) = frame::head(frames) {
            let index = head.id.index;
            // An index and a term identify an entry. So a second frame with both is a copy, written
            // by a repair.
            if self.lookup(index, scan).is_some_and(|(id, _)| id == head.id) {
                self.apply_repair(scan, start, frames)?;
            } else {
                self.rewind_to(scan, index, start)?;
                let Some(entries) = run_of(frames, scan.prev, scan.chain) else {
                    return Ok(false);
                };
                self.add(scan, start, index, SalvagedBatch { entries, resynced: false })?;
            }
        }
        scan.end.at = end;
        Ok(true)
    }

    /// Infers the ids of the entries between the last known entry and the next batch with an intact
    /// header. Returns `false` if that header does not determine them.
    ///
    /// A lost batch may have replaced entries that were read before. Then the next batch does not
    /// continue their chain, or the entry in it has another term than the last one that was read.
    /// Both are noticed when it is added: within one term nothing is ever replaced.
    pub(super) fn count_on(
        &mut self,
        scan: &mut SegmentScan<'_>,
        start: u64,
        dirty: u64,
    ) -> Result<bool, StoreError> {
        // A repair does not say where the log ended.
        let mut others = scan.batches().behind(start, dirty).filter(|(_, it)| !it.is_repair());
        let Some((next, batch)) = others.next() else { return Ok(false) };
        let first = scan.prev.index.next();
        let Some(lost) = batch.first.0.checked_sub(first.0) else { return Ok(false) };
        // If no entry is missing, both chain hashes are needed to prove that none was replaced.
        if batch.prev_chain.is_none() || (lost == 0 && scan.chain.is_none()) {
            return Ok(false);
        }
        if lost > 0 {
            let from = start + BATCH as u64;
            let len = usize::try_from(next.saturating_sub(from)).unwrap_or(usize::MAX);
            let (Some(frames), Ok(count)) = (scan.map.bytes(from, len), u32::try_from(lost)) else {
                return Ok(false);
            };
            let own = scan.map.bytes(next + BATCH as u64, frame::HEADER);
            let own = own.and_then(|bytes| frame::head(bytes).ok());
            let own = own.filter(|head| head.id.index == batch.first);
            let ceiling = own.map_or(batch.term, |head| head.id.term);
            let before = (scan.prev, scan.chain);
            let Ok(counted) = salvage::read_batch(frames, (first, count), before, ceiling) else {
                return Ok(false);
            };
            self.add(scan, start, first, counted)?;
        }
        scan.end.at = next;
        Ok(true)
    }
}

/// The frames between a lost batch header and the next valid one, or the end of the written bytes.
/// Also returns where they end. `None`: one of them is damaged.
fn headless(map: &AppendMap, start: u64, next: Option<u64>, dirty: u64) -> Option<(&[u8], u64)> {
    let from = start + BATCH as u64;
    let limit = next.unwrap_or_else(|| map.written());
    let bytes = map.bytes(from, usize::try_from(limit.checked_sub(from)?).ok()?)?;
    let mut at = 0;
    loop {
        let end = from + at as u64;
        let done = match next {
            Some(next) => end.next_multiple_of(ALIGN) == next,
            None => end >= dirty,
        };
        if done {
            return bytes.get(..at).map(|frames| (frames, end));
        }
        let rest = bytes.get(at..)?;
        if next.is_some() && rest.len() < BATCH * 8 && rest.iter().all(|byte| *byte == 0xff) {
            // The padding of a mark.
            return bytes.get(..at).map(|frames| (frames, limit));
        }
        at += frame::decode(rest).ok()?.size;
    }
}
