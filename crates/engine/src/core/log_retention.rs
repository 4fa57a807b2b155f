//! Decides how much of the log to keep.
//!
//! A restart and a defragmentation always get the entries that they need. Unless the disk is full, the
//! log also keeps, each within its limits, what members, snapshot receivers and continuous backups lack.

use super::Core;
use super::full_disk::Work;
use crate::messages::{Actions, Garbage};
use raft::message::Input;
use raft::types::Index;
use store::StoreError;

/// However small the store is, members may extend the log to this multiple of `log_retain_bytes`.
const RETAIN_TIMES: u64 = 4;

impl<W> Core<W> {
    /// Drops the segments that nobody needs. Their files are removed in later steps.
    pub(super) fn truncate_log(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        let retained = if self.is_disk_full() { 0 } else { self.options.log_retain_bytes };
        if self.log.size_bytes() <= retained {
            return Ok(());
        }
        let mut upto = self.db.log_needed_from().index;
        if let Some(needed) = self.defrag_needs() {
            upto = upto.min(needed);
        }
        if !self.is_disk_full() {
            let uploaded = self.archive_log.as_ref().and_then(|it| it.droppable(&self.log));
            let needed = [self.transfers_need(upto), self.members_need(), uploaded];
            upto = needed.into_iter().flatten().fold(upto, Index::min);
        }
        if let Some(base) = self.log.truncate_log(upto) {
            self.step_raft(Input::Compacted { upto: base }, actions)?;
        }
        Ok(())
    }

    /// The index after which the leader keeps entries for slow and absent members.
    fn members_need(&self) -> Option<Index> {
        let options = &self.options;
        let recent = self.raft.progress().filter(|(_, it)| it.silent_ticks < options.absent_ticks);
        // A new leader does not know what an absent member has, so 0 keeps everything. A member that
        // lacks more than the log has needs a snapshot anyway.
        let can_catch_up = |matched: &Index| matched.0 == 0 || matched.next() >= self.log.first();
        let needed = recent.map(|(_, it)| it.matched).filter(can_catch_up).min()?;
        // A snapshot is cheaper than a log that is longer than the store.
        let useful =
            self.db.live_bytes().max(options.log_retain_bytes.saturating_mul(RETAIN_TIMES));
        let limit = useful.min(options.log_max_bytes);
        (self.log.size_bytes() <= limit && self.log_leaves_disk_space()).then_some(needed)
    }

    /// Filling the disk is worse than sending a snapshot.
    pub(super) fn log_leaves_disk_space(&self) -> bool {
        self.log.free_bytes().is_none_or(|free| self.log.size_bytes() <= free / 2)
    }

    pub(super) fn can_remove_segment(&self) -> bool {
        self.log.has_obsolete() && self.may_try(Work::Removal)
    }

    /// Removes the file of one dropped segment, because each removal waits for a sync.
    pub(super) fn remove_segment(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        if self.can_remove_segment() {
            let removed = self.log.remove_obsolete();
            let map = self.attempted(Work::Removal, removed)?.flatten();
            actions.garbage.extend(map.map(Garbage::Segment));
        }
        Ok(())
    }
}
