//! Inspection of files that are not in use and may be damaged: `log.rs` reads a log, `db.rs` a
//! database. Neither writes to the files. Neither stops at damage, so that everything wrong is
//! reported and everything intact can be read. `scrub.rs` compares the files of a running node with
//! their checksums.
//!
//! Repair, and judging the effect on the cluster, belong to the node's offline tools.

mod db;
mod log;
pub mod readonly;
pub(crate) mod scrub;
mod scrub_db;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::disk::map::AppendMap;
use super::log::frame;
use super::log::frame::FrameHeader;
use super::log::hard_state::{PendingInstall, SavedState};
use super::log::reader::{Entry, FrameLocation};
use crate::identity::Identity;
use raft::types::{HardState, Index, LogId};

pub use crate::db::walk::{Checkpoint, DbVisitor};
pub use crate::finding::{Finding, Findings, Severity};
pub use db::{DbInspector, MetaSlot, WhichCheckpoint};
pub use log::inspect_log;

/// The placeholder location of an unreadable entry.
pub(super) const LOST: FrameLocation = FrameLocation { segment: u32::MAX, eighths: 0 };

/// An intact slot of `hard.state`.
#[derive(Clone, Copy, Debug)]
pub struct Slot {
    /// Grows with every save.
    pub sequence: u64,
    /// The node and cluster that own the files.
    pub identity: Identity,
    /// Term and vote.
    pub hard: HardState,
    /// Position up to which the log is durable.
    pub durable: u64,
    /// The last entry before that position.
    pub last: LogId,
    /// Whether the node shut down cleanly.
    pub clean: bool,
    /// The snapshot whose installation was interrupted.
    pub install: Option<PendingInstall>,
}

/// A segment of the log.
#[derive(Clone, Debug, Default)]
pub struct Segment {
    /// File name.
    pub file: String,
    /// Its sequence number.
    pub sequence: u64,
    /// Length of the file.
    pub bytes: u64,
    /// Bytes in use.
    pub used: u64,
    /// Number of intact batches.
    pub batches: u64,
    /// Number of intact entries, including those that were superseded later.
    pub entries: u64,
    /// The first intact entry.
    pub first: Option<LogId>,
    /// The last intact entry.
    pub last: Option<LogId>,
    /// Whether the segment is sealed, so that the log continues in the next one.
    pub sealed: bool,
}

/// The content of a log.
#[derive(Debug, Default)]
pub struct LogReport {
    /// The directory.
    pub dir: String,
    /// Does the directory contain a log?
    pub found: bool,
    /// The slots of `hard.state`; `None` stands for a damaged slot.
    pub slots: Vec<Option<Slot>>,
    /// The segments in order.
    pub segments: Vec<Segment>,
    /// The entry before the first one of the log.
    pub base: LogId,
    /// The chain hash of `base`.
    pub base_chain: u64,
    /// The newest commit index in a batch.
    pub commit: Index,
    /// The newest term and vote in the slots and batches.
    pub hard: HardState,
    /// A description of the torn tail. This is not corruption, because none of its entries was
    /// acknowledged.
    pub torn: Option<String>,
    /// Number of entries that cannot be read.
    pub lost: u64,
    /// Observations that do not indicate corruption.
    pub notes: Vec<String>,
    /// All corruption found.
    pub findings: Findings,
    pub(super) locations: VecDeque<FrameLocation>,
    pub(super) maps: Vec<Arc<AppendMap>>,
    pub(super) last: LogId,
}

impl Slot {
    pub(super) fn of(sequence: u64, saved: &SavedState) -> Self {
        let SavedState { identity, hard, durable, last, clean, install, chain: _, amnesia: _ } =
            *saved;
        Self { sequence, identity, hard, durable, last, clean, install }
    }
}

impl LogReport {
    /// The newest intact slot.
    #[must_use]
    pub fn saved(&self) -> Option<&Slot> {
        self.slots.iter().flatten().max_by_key(|slot| slot.sequence)
    }

    /// The index of the first entry.
    #[must_use]
    pub fn first(&self) -> Index {
        self.base.index.next()
    }

    /// The last entry. Its term is 0 if it cannot be read.
    #[must_use]
    pub fn last(&self) -> LogId {
        self.last
    }

    /// Id and chain hash of an entry, or of the one before the first, even if its payload is
    /// damaged. `None`: unknown.
    #[must_use]
    pub fn identity(&self, index: Index) -> Option<(LogId, u64)> {
        if index == self.base.index {
            return Some((self.base, self.base_chain));
        }
        let (_, _, head) = self.head(index)?;
        Some((head.id, head.chain))
    }

    fn head(&self, index: Index) -> Option<(&Arc<AppendMap>, u64, FrameHeader)> {
        let at = index.0.checked_sub(self.base.index.0.checked_add(1)?)?;
        let location = *self.locations.get(usize::try_from(at).ok()?)?;
        let map = self.maps.get(usize::try_from(location.segment).ok()?)?;
        let at = u64::from(location.eighths) * 8;
        let head = frame::head(map.bytes(at, frame::HEADER)?).ok()?;
        (head.id.index == index).then_some((map, at, head))
    }

    /// One entry; `None`: compacted away, missing, or damaged.
    #[must_use]
    pub fn entry(&self, index: Index) -> Option<Entry> {
        let (map, at, head) = self.head(index)?;
        let frame = frame::decode(map.bytes(at, head.size)?).ok()?;
        Some(Entry {
            id: frame.id,
            kind: frame.kind,
            time_ms: frame.time_ms,
            chain: frame.chain,
            payload: Bytes::copy_from_slice(frame.payload),
        })
    }
}
