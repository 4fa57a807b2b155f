//! How recovery reads the batches of one segment, intact and damaged ones.

use super::batches::Batches;
use super::frame::{self, Frame, Frames};
use super::hard_state::SavedState;
use super::reader::{Damaged, FrameLocation};
use super::recovery::{RecoveredLog, classify, corrupt, dirty_end};
use super::salvage::{self, SalvagedBatch};
use super::segment::{ALIGN, BATCH, BatchHeader, HEADER, SegmentHeader};
use crate::disk::map::AppendMap;
use crate::error::StoreError;
use raft::types::{EntryKind, HardState, Index, LogId, Rules};

/// A tail of the log whose entries were inferred, and that a later record must confirm.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unconfirmed {
    /// The first inferred entry.
    pub(crate) first: Index,
    /// The segment with that entry, as in [`RecoveredLog::reading`].
    pub(crate) segment: (u64, u64),
    pub(crate) need: Confirmation,
}

/// The evidence needed to confirm inferred entries.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Confirmation {
    /// An entry or a header that has the chain hash of the last entry.
    Chain,
    /// An entry of the same term as the last one. The entries without headers in between then have
    /// that term as well.
    Term,
    /// Any entry. The chain hash of the last one is lost, so no entry that was written later could
    /// continue it.
    Entry,
}

/// Where the batches of a segment end.
pub(crate) struct SegmentEnd {
    /// Offset in the file.
    pub(crate) at: u64,
    pub(crate) sealed: bool,
    /// Everything before this position is durable, as a batch of this segment says.
    pub(crate) proven: u64,
}

impl RecoveredLog {
    /// Reads all batches up to the end of the segment. Continues after a damaged batch if the ids
    /// of all its entries are known. `saved` is given for the newest segment, which may end in a
    /// torn batch.
    pub(crate) fn scan(
        &mut self,
        map: &AppendMap,
        header: &SegmentHeader,
        number: u32,
        saved: Option<&SavedState>,
    ) -> Result<SegmentEnd, StoreError> {
        let end = SegmentEnd { at: HEADER, sealed: false, proven: header.base };
        let (prev, chain) = (header.prev, header.prev_chain);
        let mut scan = SegmentScan { map, header, number, saved, end, prev, chain };
        loop {
            let start = scan.end.at.next_multiple_of(ALIGN);
            let batch = scan.batches().batch(start);
            if let Some((batch, _)) = batch
                && batch.is_seal()
            {
                self.confirm_previous(&mut scan, start, &batch)?;
                scan.end.at = start + BATCH as u64;
                scan.end.sealed = true;
                return Ok(scan.end);
            }
            let whole = match batch {
                Some((batch, frames)) => self.add_intact(&mut scan, start, &batch, frames)?,
                None => false,
            };
            if !whole && !self.read_damaged(&mut scan, start)? {
                return Ok(scan.end);
            }
        }
    }

    /// Adds an intact batch. `false`: it is not intact.
    fn add_intact(
        &mut self,
        scan: &mut SegmentScan<'_>,
        start: u64,
        batch: &BatchHeader,
        frames: &[u8],
    ) -> Result<bool, StoreError> {
        if batch.is_repair() {
            if !whole_copies(frames, batch.count) {
                return Ok(false);
            }
            self.apply_repair(scan, start, frames)?;
        } else if batch.is_mark() {
            self.confirm_previous(scan, start, batch)?;
        } else {
            self.rewind_to(scan, batch.first, start)?;
            let Some(entries) = whole(frames, batch, scan.prev, scan.chain) else {
                return Ok(false);
            };
            // Only now is it certain that the batch stays. A torn batch is cut off and would
            // confirm nothing at the next start.
            self.confirm_previous(scan, start, batch)?;
            self.add(scan, start, batch.first, SalvagedBatch { entries, resynced: false })?;
        }
        self.advance(scan, start, batch);
        Ok(true)
    }

    /// Advances past a batch with a valid header.
    fn advance(&mut self, scan: &mut SegmentScan<'_>, start: u64, batch: &BatchHeader) {
        let state = HardState { term: batch.term, vote: batch.vote };
        if state.term >= self.batch_state.term {
            self.batch_state = state;
        }
        self.commit = self.commit.max(batch.commit);
        scan.end.proven = scan.end.proven.max(batch.synced);
        scan.end.at = start + BATCH as u64 + u64::from(batch.bytes);
    }

    /// Makes the entry before `first` the last one. A batch either continues the log or replaces
    /// the end of it.
    pub(super) fn rewind_to(
        &self,
        scan: &mut SegmentScan<'_>,
        first: Index,
        at: u64,
    ) -> Result<(), StoreError> {
        if first.0.checked_sub(1) == Some(scan.prev.index.0) {
            return Ok(());
        }
        let before = first.prev();
        let known = if first == Index(0) {
            None
        } else if before == scan.header.prev.index {
            Some((scan.header.prev, scan.header.prev_chain))
        } else {
            self.lookup(before, scan)
        };
        match known {
            Some(found) => {
                (scan.prev, scan.chain) = found;
                Ok(())
            }
            None => Err(corrupt(scan.map.name(), at, "a batch leaves a hole in the log")),
        }
    }

    /// Checks the previous entry's chain hash against the copy in the batch header. If that entry
    /// is damaged, restores its hash from the header.
    fn confirm_previous(
        &mut self,
        scan: &mut SegmentScan<'_>,
        start: u64,
        batch: &BatchHeader,
    ) -> Result<(), StoreError> {
        let Some(chain) = batch.prev_chain else { return Ok(()) };
        let index = scan.prev.index;
        if batch.first.0.checked_sub(1) != Some(index.0) {
            let why = "batches before this one are missing";
            return Err(corrupt(scan.map.name(), start, why));
        }
        if scan.chain.is_some_and(|known| known != chain) {
            let why = "a batch does not continue the entry before it";
            return Err(corrupt(scan.map.name(), start, why));
        }
        scan.chain = Some(chain);
        if let Some(damaged) = self.table.damaged.get_mut(&index) {
            damaged.chain = Some(chain);
        }
        let last = index == self.table.last();
        self.unconfirmed = self
            .unconfirmed
            .filter(|unconfirmed| !last || matches!(unconfirmed.need, Confirmation::Term));
        Ok(())
    }

    /// Id and chain hash of an entry from this or an earlier segment. The table does not have the
    /// map of the segment that is being read.
    pub(super) fn lookup(
        &self,
        index: Index,
        scan: &SegmentScan<'_>,
    ) -> Option<(LogId, Option<u64>)> {
        match self.table.location(index) {
            Some(location)
                if location.segment == scan.number && !self.table.damaged.contains_key(&index) =>
            {
                let rest = scan.map.bytes(u64::from(location.eighths) * 8, frame::HEADER)?;
                frame::head(rest).ok().map(|head| (head.id, Some(head.chain)))
            }
            _ => self.table.id_at(index),
        }
    }

    /// Adds the entries of a batch. They replace the entry `first` and all after it.
    pub(super) fn add(
        &mut self,
        scan: &mut SegmentScan<'_>,
        start: u64,
        first: Index,
        walked: SalvagedBatch,
    ) -> Result<(), StoreError> {
        self.truncate(first);
        for entry in &walked.entries {
            let headless = entry.chain.is_none();
            if let Some(unconfirmed) = self.unconfirmed {
                let confirmed = match unconfirmed.need {
                    Confirmation::Chain => !headless,
                    Confirmation::Term => {
                        if headless {
                            entry.term_known
                        } else {
                            entry.id.term == scan.prev.term
                        }
                    }
                    Confirmation::Entry => true,
                };
                if confirmed {
                    self.unconfirmed = None;
                } else if !(headless && matches!(unconfirmed.need, Confirmation::Term)) {
                    let why = format!("the ids of entries from {} on are lost", unconfirmed.first);
                    return Err(corrupt(scan.map.name(), start, &why));
                }
            }
            if headless {
                let need = if entry.term_known { Confirmation::Entry } else { Confirmation::Term };
                let (first, segment) = (entry.id.index, self.reading);
                let unconfirmed = Unconfirmed { first, segment, need };
                self.unconfirmed =
                    Some(Unconfirmed { need, ..self.unconfirmed.unwrap_or(unconfirmed) });
            }
            self.push(scan, start, entry)?;
        }
        if walked.resynced {
            let first = walked.entries.iter().find(|entry| entry.chain.is_none());
            let first = first.map_or(first_of(&walked.entries), |entry| entry.id.index);
            self.unconfirmed =
                Some(Unconfirmed { first, segment: self.reading, need: Confirmation::Chain });
        }
        Ok(())
    }

    fn push(
        &mut self,
        scan: &mut SegmentScan<'_>,
        start: u64,
        entry: &ScannedEntry,
    ) -> Result<(), StoreError> {
        let location = scan.location(start, entry.at)?;
        self.table.locations.push_back(location);
        if let Some(damaged) = entry.damage {
            self.table.damaged.insert(entry.id.index, damaged);
        }
        self.record(entry);
        (scan.prev, scan.chain) = (entry.id, entry.chain);
        Ok(())
    }

    /// Uses the copies of damaged entries from a repair. They were checked before they were
    /// written.
    pub(super) fn apply_repair(
        &mut self,
        scan: &SegmentScan<'_>,
        start: u64,
        frames: &[u8],
    ) -> Result<(), StoreError> {
        let mut at = 0;
        while let Some(head) = frames.get(at..).and_then(|rest| frame::head(rest).ok()) {
            let index = head.id.index;
            let damaged = self.table.damaged.get(&index);
            let meant = damaged.is_some_and(|damaged| {
                damaged.id == head.id && damaged.chain.is_none_or(|chain| chain == head.chain)
            });
            if meant
                && let Some(bytes) = frames.get(at..at + head.size)
                && let Ok(frame) = frame::decode(bytes)
            {
                if let Some(effect) = AppendEffect::of(&frame) {
                    self.record_effect(index, &effect);
                }
                self.table.repair(index, scan.location(start, at as u64)?);
            }
            at += head.size;
        }
        Ok(())
    }

    /// Handles an offset `start` that holds no intact batch. Returns `Ok(false)` if the log ends
    /// there.
    fn read_damaged(&mut self, scan: &mut SegmentScan<'_>, start: u64) -> Result<bool, StoreError> {
        let SegmentScan { map, header, .. } = *scan;
        let dirty = dirty_end(map, scan.end.at);
        let why = match (scan.saved, dirty) {
            (Some(_), None) => return Ok(false),
            (Some(saved), Some(dirty)) => {
                let proven = scan.end.proven.max(saved.durable);
                match classify(map, header, scan.end.at, dirty, proven, saved.clean) {
                    None => return Ok(false),
                    Some(why) => format!("a corrupt batch that is not a torn tail: {why}"),
                }
            }
            (None, None) if self.repairable => {
                // Either only the seal is missing, or the next segment will not continue this one.
                scan.end.sealed = true;
                return Ok(false);
            }
            (None, _) => "a sealed segment ends early".to_owned(),
        };
        let dirty = dirty.unwrap_or(start);
        let Some((batch, frames)) = scan.batches().batch(start) else {
            if self.repairable
                && (self.read_headless(scan, start, dirty)? || self.count_on(scan, start, dirty)?)
            {
                return Ok(true);
            }
            let why = format!("{why}; entries after {} are lost", scan.prev.index);
            return Err(corrupt(map.name(), start, &why));
        };
        if batch.is_repair() {
            if !self.repairable {
                return Err(corrupt(map.name(), start, &why));
            }
            self.apply_repair(scan, start, frames)?;
            self.advance(scan, start, &batch);
            return Ok(true);
        }
        self.rewind_to(scan, batch.first, start)?;
        self.confirm_previous(scan, start, &batch)?;
        let before = (scan.prev, scan.chain);
        let walked = salvage::read_batch(frames, (batch.first, batch.count), before, batch.term)
            .map_err(|lost| corrupt(map.name(), start, &format!("{why}; {lost}")))?;
        if !self.repairable {
            let lost = names(&walked.entries);
            let why = format!("{why}; of entries {}, {lost} cannot be read", batch.entries());
            return Err(corrupt(map.name(), start, &why));
        }
        self.add(scan, start, batch.first, walked)?;
        self.advance(scan, start, &batch);
        Ok(true)
    }

    fn truncate(&mut self, first: Index) {
        self.table.truncate(first);
        while self.runs.last().is_some_and(|run| run.index >= first) {
            self.runs.pop();
        }
        self.configs.split_off(&first);
        self.rules.split_off(&first);
        if self.unconfirmed.is_some_and(|unconfirmed| unconfirmed.first >= first) {
            self.unconfirmed = None;
        }
    }

    fn record(&mut self, entry: &ScannedEntry) {
        if self.runs.last().is_none_or(|run| run.term != entry.id.term) {
            self.runs.push(entry.id);
        }
        if let Some(effect) = &entry.effect {
            self.record_effect(entry.id.index, effect);
        }
    }

    fn record_effect(&mut self, index: Index, effect: &AppendEffect) {
        match effect {
            AppendEffect::Config(config) => drop(self.configs.insert(index, config.clone())),
            AppendEffect::Rules(rules) => drop(self.rules.insert(index, *rules)),
        }
    }
}

/// A segment that is being read.
pub(super) struct SegmentScan<'a> {
    pub(super) map: &'a AppendMap,
    pub(super) header: &'a SegmentHeader,
    number: u32,
    saved: Option<&'a SavedState>,
    pub(super) end: SegmentEnd,
    /// The entry that was read last, and its chain.
    pub(super) prev: LogId,
    pub(super) chain: Option<u64>,
}

impl<'a> SegmentScan<'a> {
    pub(super) fn batches(&self) -> Batches<'a> {
        Batches::new(self.map, self.header)
    }

    fn location(&self, start: u64, at: u64) -> Result<FrameLocation, StoreError> {
        let eighths = u32::try_from((start + BATCH as u64 + at) / 8)
            .map_err(|_| corrupt(self.map.name(), start, "a frame lies beyond its segment"))?;
        Ok(FrameLocation { segment: self.number, eighths })
    }
}

/// What an entry changes as soon as it is in the log, before it is applied.
pub(crate) enum AppendEffect {
    Config(Vec<u8>),
    Rules(Rules),
}

impl AppendEffect {
    pub(crate) fn of(frame: &Frame<'_>) -> Option<Self> {
        match frame.kind {
            EntryKind::Config => Some(Self::Config(frame.payload.to_vec())),
            EntryKind::Rules => Rules::decode(frame.payload).map(Self::Rules),
            EntryKind::Noop | EntryKind::Command | EntryKind::Expire => None,
        }
    }
}

/// An entry as read from a segment.
pub(crate) struct ScannedEntry {
    pub(crate) id: LogId,
    /// `None`: the header of its frame is lost.
    pub(crate) chain: Option<u64>,
    /// Offset of its frame from the first frame of the batch.
    pub(crate) at: u64,
    pub(crate) effect: Option<AppendEffect>,
    /// Set if the entry cannot be read.
    pub(crate) damage: Option<Damaged>,
    /// Whether the term is certain, which it always is with an intact header.
    pub(crate) term_known: bool,
}

fn first_of(entries: &[ScannedEntry]) -> Index {
    entries.first().map_or(Index(0), |entry| entry.id.index)
}

/// The indexes of the damaged entries, for messages.
fn names(entries: &[ScannedEntry]) -> String {
    let damaged = entries.iter().filter(|entry| entry.damage.is_some());
    damaged.map(|entry| entry.id.index.to_string()).collect::<Vec<_>>().join(", ")
}

/// The entries of a batch, if all of them are intact and continue the log.
fn whole(
    frames: &[u8],
    batch: &BatchHeader,
    prev: LogId,
    chain: Option<u64>,
) -> Option<Vec<ScannedEntry>> {
    let held = run_of(frames, prev, chain)?;
    (held.len() == usize::try_from(batch.count).ok()? && first_of(&held) == batch.first)
        .then_some(held)
}

/// The entries of consecutive frames, at least one, if they continue the log.
pub(super) fn run_of(frames: &[u8], prev: LogId, chain: Option<u64>) -> Option<Vec<ScannedEntry>> {
    let mut held: Vec<ScannedEntry> = Vec::new();
    let mut at = 0;
    for frame in Frames::new(frames) {
        let frame = frame.ok()?;
        if held.is_empty()
            && (frame.id.index.0.checked_sub(1) != Some(prev.index.0)
                || frame.id.term < prev.term
                || !chain.is_none_or(|chain| frame.continues(chain)))
        {
            return None;
        }
        let (id, chain) = (frame.id, Some(frame.chain));
        held.push(ScannedEntry {
            id,
            chain,
            at,
            effect: AppendEffect::of(&frame),
            damage: None,
            term_known: true,
        });
        at += frame.size as u64;
    }
    (!held.is_empty()).then_some(held)
}

/// Are these exactly `count` intact frames? Their indexes do not matter.
fn whole_copies(frames: &[u8], count: u32) -> bool {
    let (mut rest, mut found) = (frames, 0);
    while let Ok(frame) = frame::decode(rest) {
        rest = rest.get(frame.size..).unwrap_or_default();
        found += 1;
    }
    rest.is_empty() && found == count && count > 0
}
