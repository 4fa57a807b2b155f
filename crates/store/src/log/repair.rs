//! Repair of damaged entries with copies from other nodes, and the record that acknowledged entries
//! are lost permanently (*amnesia*).
//!
//! A copy may come from any node and is checked before it is used. It is the original if its chain
//! hash equals the one in the damaged entry's header, or if the next entry continues from it: the
//! hash covers all entries up to this one. So copies are checked from the last to the first, each
//! with its successor at hand.

use std::collections::{BTreeMap, BTreeSet};

use super::Log;
use super::append::Batch;
use super::frame::{self, FrameHeader};
use super::reader::{Damaged, EntryTable};
use super::segment::{ALIGN, BATCH, REPAIR};
use crate::error::StoreError;
use raft::types::{HardState, Index, LogId};

/// Copies by index, each with its header.
type Copies<'a> = BTreeMap<Index, Vec<(FrameHeader, &'a [u8])>>;

impl Log {
    /// The first range of damaged entries.
    #[must_use]
    pub fn damaged(&self) -> Option<(Index, Index)> {
        self.damaged.first().copied()
    }

    /// The first range of damaged entries that ends at or after `index`, clamped to start no
    /// earlier than `index`.
    #[must_use]
    pub fn damaged_from(&self, index: Index) -> Option<(Index, Index)> {
        let at = self.damaged.partition_point(|(_, last)| *last < index);
        self.damaged.get(at).map(|(first, last)| ((*first).max(index), *last))
    }

    /// Updates the list of damaged ranges after a change.
    pub(crate) fn count_damaged(&mut self) {
        let table = self.reader.lock();
        let runs = table.damaged_runs();
        drop(table);
        self.damaged = runs;
    }

    /// Marks entries that were found damaged on the disk while the node runs. Their ids come from
    /// the map, which still has them. No reader gets these entries until they are repaired. An
    /// entry whose header is also damaged in the map is skipped, because its id is unknown.
    pub fn mark_damaged(&mut self, first: Index, last: Index) {
        {
            let mut table = self.table_mut();
            let last = last.min(table.last());
            let mut index = first.max(table.base.index.next());
            while index <= last {
                if !table.damaged.contains_key(&index)
                    && let Some(head) = table.head(index)
                {
                    let (id, chain) = (head.id, Some(head.chain));
                    table.damaged.insert(index, Damaged { id, chain, head: Some(head) });
                }
                index = index.next();
            }
        }
        self.count_damaged();
    }

    /// Repairs damaged entries from other nodes' frames, which may come from anywhere in the log.
    /// Durably writes those that are proven identical to the originals, and returns how many.
    /// Ignores the other frames, and stops at the first bytes that do not decode.
    ///
    /// # Errors
    /// `Io`. No entry is repaired then.
    ///
    /// # Panics
    /// If entries are staged or a batch is being synced.
    pub fn repair(&mut self, frames: &[u8]) -> Result<u64, StoreError> {
        let proven = {
            let table = self.reader.lock();
            prove(&table, &offered(&table, frames))
        };
        self.write_copies(&proven)
    }

    /// Durably writes entries again that are corrupt on the disk and intact in memory, and returns
    /// how many. They stay readable meanwhile. Ignores those that cannot be read.
    ///
    /// # Errors
    /// As for [`Log::repair`].
    ///
    /// # Panics
    /// As for [`Log::repair`].
    pub fn rewrite(&mut self, indexes: &BTreeSet<Index>) -> Result<u64, StoreError> {
        let read = |index: &Index| {
            let (frames, _) = self.reader.frames(*index, *index, usize::MAX)?;
            Some((*index, frames.concat()))
        };
        let frames: Vec<(Index, Vec<u8>)> = indexes.iter().filter_map(read).collect();
        self.write_copies(&frames.iter().map(|(index, frame)| (*index, &frame[..])).collect())
    }

    /// Durably appends verified copies of entries, and reads these entries there from now on.
    fn write_copies(&mut self, copies: &BTreeMap<Index, &[u8]>) -> Result<u64, StoreError> {
        assert!(self.syncing.is_none() && !self.has_staged(), "nothing else is being written");
        let Some((&first, _)) = copies.first_key_value() else { return Ok(0) };
        let mut frames = Vec::new();
        let mut starts = Vec::new();
        for (index, copy) in copies {
            starts.push((*index, frames.len()));
            frames.extend_from_slice(copy);
        }
        let behind = self.reader.lock().last().next();
        self.ensure_space(behind, frames.len() as u64 + BATCH as u64 + ALIGN)?;
        // The copies do not follow each other, so there is no entry before them.
        let batch =
            Batch { first, prev_chain: None, count: copies.len(), flags: REPAIR, frames: &frames };
        let appended = self.append(&[batch])?;
        appended.sync()?;
        self.synced = self.position();
        {
            let mut table = self.table_mut();
            for (index, start) in starts {
                table.repair(index, appended.location(start));
            }
        }
        for copy in copies.values().filter_map(|copy| frame::decode(copy).ok()) {
            self.note_rules(copy.id.index, copy.kind, copy.payload);
        }
        self.count_damaged();
        Ok(copies.len() as u64)
    }

    /// Stages an empty batch as proof that the batch before it was durable. Without it, later
    /// damage of that batch could be taken for an interrupted write. `false`: there is nothing to
    /// prove.
    pub fn stage_mark(&mut self) -> bool {
        if self.syncing.is_none() && !self.has_staged() && self.active.is_some() {
            self.mark_staged = self.unproven > self.proven;
        }
        self.mark_staged
    }

    /// Call it after each sync. `true`: recovery would take any damage of that batch for a torn
    /// write, because it has a sector of zeros. Do not acknowledge it before the next write is
    /// durable, which is a mark unless entries are staged.
    pub fn stage_needed_proof(&mut self) -> bool {
        self.mark_staged |= self.has_zero_sector;
        std::mem::take(&mut self.has_zero_sector)
    }

    /// Term and vote, including staged changes.
    #[must_use]
    pub fn hard_state(&self) -> HardState {
        self.hard.saved.hard
    }

    /// Set while acknowledged entries may be missing. None of them is later than this one.
    #[must_use]
    pub fn amnesia(&self) -> Option<LogId> {
        self.hard.saved.amnesia
    }

    /// Records with the next write of term and vote that acknowledged entries up to `lost` are
    /// missing.
    pub fn stage_amnesia(&mut self, lost: LogId) {
        self.hard.saved.amnesia = Some(lost);
    }

    /// Records durably that acknowledged entries may be missing, and moves on to a new term.
    ///
    /// # Errors
    /// `Io`: the process must exit.
    pub fn begin_amnesia(&mut self) -> Result<(), StoreError> {
        let newest = self.written().term;
        self.note_durable();
        self.hard.begin_amnesia(newest, None, self.synced)
    }

    /// Records durably that no acknowledged entry is missing any more.
    ///
    /// # Errors
    /// `Io`. The record is then staged for the next write.
    pub fn end_amnesia(&mut self) -> Result<(), StoreError> {
        self.hard.saved.amnesia = None;
        self.note_durable();
        self.save_hard_state()
    }
}

/// The frames that are copies of damaged entries.
fn offered<'a>(table: &EntryTable, frames: &'a [u8]) -> Copies<'a> {
    let mut copies = Copies::new();
    let mut rest = frames;
    while let (Ok(head), Ok(frame)) = (frame::head(rest), frame::decode(rest)) {
        let (bytes, behind) = rest.split_at(frame.size);
        if table.damaged.get(&head.id.index).is_some_and(|damaged| damaged.id == head.id) {
            copies.entry(head.id.index).or_default().push((head, bytes));
        }
        rest = behind;
    }
    copies
}

/// The copies that are proven to be the originals.
fn prove<'a>(table: &EntryTable, copies: &Copies<'a>) -> BTreeMap<Index, &'a [u8]> {
    let mut proven = BTreeMap::new();
    let mut after: Option<FrameHeader> = None;
    for (index, candidates) in copies.iter().rev() {
        let next = index.next();
        if after.is_none_or(|head| head.id.index != next) {
            after = table.head(next);
        }
        let Some(damaged) = table.damaged.get(index) else { continue };
        let before = table.id_at(index.prev()).and_then(|(_, chain)| chain);
        let original = candidates.iter().find(|(head, _)| {
            let named = match damaged.chain {
                Some(chain) => head.chain == chain,
                None => after.is_some_and(|after| after.continues(head.chain)),
            };
            named && before.is_none_or(|before| head.continues(before))
        });
        if let Some((head, bytes)) = original {
            proven.insert(*index, *bytes);
            after = Some(*head);
        }
    }
    proven
}
