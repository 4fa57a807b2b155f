//! Reading the log while it is written: frames for followers, entries for the state machine. Both
//! borrow their bytes from the map.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use bytes::Bytes;

use super::frame::{self, Frame, FrameHeader};
use crate::disk::map::AppendMap;
use raft::types::{EntryKind, Index, LogId, Term};

/// Where the frame of an entry begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FrameLocation {
    /// Number of the segment. Segments are counted from the first one that this process opened.
    pub(crate) segment: u32,
    /// Offset in the file in units of 8 bytes.
    pub(crate) eighths: u32,
}

/// What is known of a damaged entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Damaged {
    pub(crate) id: LogId,
    pub(crate) chain: Option<u64>,
    /// The header of its frame if that is intact.
    pub(crate) head: Option<FrameHeader>,
}

/// The location of each log entry. The log updates it under a briefly held write lock.
#[derive(Debug, Default)]
pub(crate) struct EntryTable {
    /// The entry before the first one of the log.
    pub(crate) base: LogId,
    /// The chain hash of `base`.
    pub(crate) base_chain: u64,
    /// One offset for each entry, in order.
    pub(crate) locations: VecDeque<FrameLocation>,
    /// The damaged entries. Their offsets have no meaning.
    pub(crate) damaged: BTreeMap<Index, Damaged>,
    /// The segments by number.
    pub(crate) segments: BTreeMap<u32, Arc<AppendMap>>,
    /// The segment that is being written, and how many bytes of it are durable. All earlier
    /// segments are durable.
    pub(crate) durable: (u32, u64),
}

impl EntryTable {
    /// The next segment from `number` on: its number, its map, and how many bytes of it are
    /// durable.
    pub(crate) fn durable_from(&self, number: u32) -> Option<(u32, Arc<AppendMap>, u64)> {
        let (&number, map) = self.segments.range(number..).next()?;
        let (open, durable) = self.durable;
        let durable = match number.cmp(&open) {
            std::cmp::Ordering::Less => map.written(),
            std::cmp::Ordering::Equal => durable,
            std::cmp::Ordering::Greater => 0,
        };
        Some((number, Arc::clone(map), durable))
    }

    pub(crate) fn last(&self) -> Index {
        Index(self.base.index.0 + self.locations.len() as u64)
    }

    pub(crate) fn location(&self, index: Index) -> Option<FrameLocation> {
        let at = index.0.checked_sub(self.base.index.0 + 1)?;
        self.locations.get(usize::try_from(at).ok()?).copied()
    }

    /// The entries whose frames begin in this part of a segment, as ranges of first and last index.
    pub(crate) fn runs_within(&self, segment: u32, bytes: Range<u64>) -> Vec<(Index, Index)> {
        let mut runs: Vec<(Index, Index)> = Vec::new();
        let first = self.base.index.0 + 1;
        for (index, location) in (first..).map(Index).zip(&self.locations) {
            if location.segment != segment || !bytes.contains(&(u64::from(location.eighths) * 8)) {
                continue;
            }
            match runs.last_mut() {
                Some((_, last)) if last.next() == index => *last = index,
                _ => runs.push((index, index)),
            }
        }
        runs
    }

    /// Removes the entry `first` and all after it.
    pub(crate) fn truncate(&mut self, first: Index) {
        let keep = first.0.saturating_sub(self.base.index.0 + 1);
        self.locations.truncate(usize::try_from(keep).unwrap_or(usize::MAX));
        self.damaged.split_off(&first);
    }

    /// Replaces a damaged entry by the intact copy at `location`.
    pub(crate) fn repair(&mut self, index: Index, location: FrameLocation) {
        let at = index.0.checked_sub(self.base.index.0 + 1);
        let slot = at.and_then(|at| self.locations.get_mut(usize::try_from(at).ok()?));
        if let Some(slot) = slot {
            *slot = location;
            self.damaged.remove(&index);
        }
    }

    /// The damaged entries as ranges of first and last index.
    pub(crate) fn damaged_runs(&self) -> Vec<(Index, Index)> {
        let mut runs: Vec<(Index, Index)> = Vec::new();
        for index in self.damaged.keys() {
            match runs.last_mut() {
                Some((_, last)) if last.next() == *index => *last = *index,
                _ => runs.push((*index, *index)),
            }
        }
        runs
    }

    fn frame(&self, index: Index) -> Option<(Frame<'_>, &Arc<AppendMap>, u64)> {
        if self.damaged.contains_key(&index) {
            return None;
        }
        let location = self.location(index)?;
        let map = self.segments.get(&location.segment)?;
        let at = u64::from(location.eighths) * 8;
        let header = map.bytes(at, frame::HEADER)?;
        let len = u32::from_le_bytes(*header.get(4..)?.first_chunk()?);
        let size = frame::size_of(usize::try_from(len).ok()?);
        let frame = frame::decode(map.bytes(at, size)?).ok()?;
        (frame.id.index == index).then_some((frame, map, at))
    }

    /// Id and chain hash of an entry, or of the one before the first. The hash of a damaged entry
    /// may be lost.
    pub(crate) fn id_at(&self, index: Index) -> Option<(LogId, Option<u64>)> {
        if index == self.base.index {
            return Some((self.base, Some(self.base_chain)));
        }
        if let Some(damaged) = self.damaged.get(&index) {
            return Some((damaged.id, damaged.chain));
        }
        self.frame(index).map(|(frame, ..)| (frame.id, Some(frame.chain)))
    }

    /// The chain hash that the next entry continues. Unlike [`EntryTable::id_at`], it does not read
    /// the payload. `None`: there is no such entry. `Some(None)`: its hash is lost.
    pub(crate) fn chain_at(&self, index: Index) -> Option<Option<u64>> {
        if index == self.base.index || self.damaged.contains_key(&index) {
            return self.id_at(index).map(|(_, chain)| chain);
        }
        self.head(index).map(|head| Some(head.chain))
    }

    /// As [`EntryTable::id_at`], but `None` if the hash is lost.
    pub(crate) fn id_and_chain_at(&self, index: Index) -> Option<(LogId, u64)> {
        self.id_at(index).and_then(|(id, chain)| Some((id, chain?)))
    }

    /// The header of an entry's frame, if it is intact.
    pub(crate) fn head(&self, index: Index) -> Option<FrameHeader> {
        if let Some(damaged) = self.damaged.get(&index) {
            return damaged.head;
        }
        let location = self.location(index)?;
        let map = self.segments.get(&location.segment)?;
        // The header has its own checksum, so it can be intact although the payload is damaged.
        let header = map.bytes(u64::from(location.eighths) * 8, frame::HEADER)?;
        frame::head(header).ok().filter(|head| head.id.index == index)
    }
}

/// An entry for the state machine. Its payload borrows from the map.
#[derive(Clone, Debug)]
pub struct Entry {
    /// Term and index.
    pub id: LogId,
    /// How to interpret the payload.
    pub kind: EntryKind,
    /// The leader's clock when the entry was proposed, in milliseconds.
    pub time_ms: u64,
    /// Hash over this entry and all before it.
    pub chain: u64,
    /// The command or configuration.
    pub payload: Bytes,
}

/// Reads all written entries, durable or not. Cloning it is cheap.
#[derive(Clone, Debug)]
pub struct LogReader {
    pub(crate) table: Arc<RwLock<EntryTable>>,
}

/// A byte range that keeps its segment mapped.
struct Slice {
    map: Arc<AppendMap>,
    at: u64,
    len: usize,
}

impl AsRef<[u8]> for Slice {
    fn as_ref(&self) -> &[u8] {
        self.map.bytes(self.at, self.len).unwrap_or_default()
    }
}

impl LogReader {
    pub(crate) fn lock(&self) -> RwLockReadGuard<'_, EntryTable> {
        self.table.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// The frames of the entries `first ..= last`, verbatim, and the last index among them. Stops
    /// after `max_bytes`, but returns at least one frame. Also stops at a damaged entry. `None`:
    /// `first` is damaged, or an entry was compacted away or is not written.
    #[must_use]
    pub fn frames(
        &self,
        first: Index,
        last: Index,
        max_bytes: usize,
    ) -> Option<(Vec<Bytes>, Index)> {
        let table = self.lock();
        let mut slices: Vec<Slice> = Vec::new();
        let (mut total, mut index) = (0, first);
        while index <= last {
            if total > 0 && table.damaged.contains_key(&index) {
                break;
            }
            let (frame, map, at) = table.frame(index)?;
            if total > 0 && total + frame.size > max_bytes {
                break;
            }
            total += frame.size;
            match slices.last_mut() {
                Some(slice)
                    if Arc::ptr_eq(&slice.map, map) && slice.at + slice.len as u64 == at =>
                {
                    slice.len += frame.size;
                }
                _ => slices.push(Slice { map: map.clone(), at, len: frame.size }),
            }
            index = index.next();
        }
        (total > 0).then(|| (slices.into_iter().map(Bytes::from_owner).collect(), index.prev()))
    }

    /// The term of an entry, or of the one before the first.
    #[must_use]
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.lock().id_at(index).map(|(id, _)| id.term)
    }

    /// Compares this log with another one, which has `run` after `prev`. Returns the first of those
    /// entries whose term is the same in both logs, but whose chain is not.
    #[must_use]
    pub fn first_fork(&self, prev: LogId, run: &frame::Verified<'_>) -> Option<Index> {
        let next = run.frames().first()?;
        let table = self.lock();
        let own_chain = |id: LogId| {
            let head = table.head(id.index).filter(|head| head.id == id);
            head.map(|head| head.chain).or((id == table.base).then_some(table.base_chain))
        };
        if own_chain(prev).is_some_and(|chain| !next.continues(chain)) {
            return Some(prev.index);
        }
        let mut shared = run.frames().iter().take_while(|it| it.id.index <= table.last());
        let fork = shared.find(|it| own_chain(it.id).is_some_and(|chain| chain != it.chain));
        fork.map(|it| it.id.index)
    }

    /// One entry; `None`: compacted away, not written, or damaged.
    #[must_use]
    pub fn entry(&self, index: Index) -> Option<Entry> {
        let table = self.lock();
        let (frame, map, at) = table.frame(index)?;
        let Frame { id, kind, time_ms, chain, payload, .. } = frame;
        let slice = Slice { map: map.clone(), at: at + frame::HEADER as u64, len: payload.len() };
        Some(Entry { id, kind, time_ms, chain, payload: Bytes::from_owner(slice) })
    }
}
