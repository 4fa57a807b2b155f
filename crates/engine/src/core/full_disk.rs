//! Keeps a node serving while its disk is full. `space.rs` decides when it is, and which writes are rejected.
//!
//! * A leader offers its leadership to each fit voter once (`leadership`).
//! * The log drops all entries that a restart does not need. Lagging followers get a snapshot.
//! * Work that finds no space waits, and the node claims nothing of it meanwhile. On a copy-on-write
//!   file system, any write can fail in this way:
//!
//! | work | while it waits |
//! |---|---|
//! | entries, term, vote, marks | They stay staged, and Raft withholds the messages that depend on them. A leader sends its entries from memory, so that it can transfer leadership. |
//! | a repair of the log | The copies stay in memory. |
//! | the installation of a snapshot | The old database and log stay in use, and Raft accepts no entries. |
//! | the quarantine of a database | Nothing is applied or read. |
//! | a marker file | A process that must exit waits for it. |
//! | the removal of a segment | Later segments stay too. |

use std::collections::BTreeMap;

use super::Core;
use crate::data_dir::Marker;
use crate::messages::Actions;
use store::disk::marker::write_marker;
use store::{StoreError, unless_full};

/// The most ticks between retries on a full disk.
const RETRY_TICKS: u64 = 40;

/// The kinds of work in the module's table. Each has its own retries, because the log and the
/// database may be on different disks, and a removal may succeed where a write fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Work {
    Log,
    Repair,
    Installation,
    Quarantine,
    Markers,
    Removal,
}

/// The first retry comes at the next tick, because the first failure releases the reserve. The pause
/// then doubles.
#[derive(Clone, Copy, Debug)]
struct Backoff {
    pause: u64,
    retry_at: u64,
}

#[derive(Debug, Default)]
pub(super) struct DiskSpace {
    is_full: bool,
    /// The work whose last attempt ran out of space.
    waiting: BTreeMap<Work, Backoff>,
    /// The content of marker files that are not written yet, by extension.
    markers: BTreeMap<&'static str, Vec<u8>>,
}

impl<W> Core<W> {
    pub fn set_full(&mut self, is_full: bool) {
        self.disk_space.is_full = is_full;
    }

    /// Whether this node is still the leader with a full disk, because no other node took over.
    pub fn must_lead_although_full(&self) -> bool {
        self.disk_space.is_full && self.has_no_target()
    }

    /// Whether any work of the core waits for disk space.
    pub fn waits_for_space(&self) -> bool {
        !self.disk_space.waiting.is_empty()
    }

    pub(super) fn is_disk_full(&self) -> bool {
        self.disk_space.is_full
    }

    /// Runs at every tick.
    pub(super) fn reclaim_space_when_full(
        &mut self,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        if self.waits_for_space() {
            // Work that is not retried has become unnecessary.
            let ticks = self.ticks;
            self.disk_space.waiting.retain(|_, backoff| ticks < backoff.retry_at + RETRY_TICKS);
        }
        if !self.disk_space.is_full {
            return Ok(());
        }
        if self.ticks.is_multiple_of(RETRY_TICKS) {
            self.truncate_log(actions)?;
            // A write normally requests the next segment, but writes are being rejected.
            if actions.spare.is_none() {
                actions.spare = self.log.spare_wanted();
            }
        }
        Ok(())
    }

    pub(super) fn is_waiting(&self, work: Work) -> bool {
        self.disk_space.waiting.contains_key(&work)
    }

    /// Whether `work` may be attempted now.
    pub(super) fn may_try(&self, work: Work) -> bool {
        self.disk_space.waiting.get(&work).is_none_or(|backoff| self.ticks >= backoff.retry_at)
    }

    /// Takes the result of an attempt. `None`: the disk is full, and the caller must keep the work for
    /// a retry.
    pub(super) fn attempted<T>(
        &mut self,
        work: Work,
        result: Result<T, StoreError>,
    ) -> Result<Option<T>, StoreError> {
        let done = unless_full(result)?;
        let last = self.disk_space.waiting.remove(&work);
        if done.is_none() {
            let pause = last.map_or(1, |last| RETRY_TICKS.min(2 * last.pause));
            self.disk_space.waiting.insert(work, Backoff { pause, retry_at: self.ticks + pause });
        }
        Ok(done)
    }

    /// Writes a marker file now, or as soon as there is space.
    pub(super) fn save_marker(
        &mut self,
        marker: Marker,
        content: Vec<u8>,
    ) -> Result<(), StoreError> {
        self.disk_space.markers.insert(marker.extension(), content);
        self.write_markers()
    }

    pub(super) fn has_unwritten_markers(&self) -> bool {
        !self.disk_space.markers.is_empty()
    }

    pub(super) fn write_markers(&mut self) -> Result<(), StoreError> {
        while let Some((extension, content)) = self.disk_space.markers.first_key_value()
            && self.may_try(Work::Markers)
        {
            let written = write_marker(&*self.disk, &self.db.beside(extension), content);
            if self.attempted(Work::Markers, written)?.is_some() {
                self.disk_space.markers.pop_first();
            }
        }
        Ok(())
    }
}
