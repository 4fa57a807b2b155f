//! Starts checkpoints, and sends them as snapshots.

use super::Core;
use super::checkpoints::Usage;
use crate::archive_log::ArchiveLog;
use crate::messages::{Actions, SnapshotTransfer};
use raft::message::{Input, SnapshotMeta};
use raft::types::{Index, NodeId};
use store::{Frozen, PinnedCheckpoint, StoreError};

impl<W> Core<W> {
    /// Would [`Core::checkpoint_when_due`] begin a checkpoint now?
    pub(super) fn is_checkpoint_due(&self) -> bool {
        self.checkpoints.is_due(Usage::from(&self.db), self.ticks, self.ticks - self.wrote_at_tick)
            && !self.is_swapping()
            && self.arrived.is_none()
            && self.has_usable_database()
    }

    pub(super) fn checkpoint_when_due(
        &mut self,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        let usage = Usage::from(&self.db);
        if !self.is_checkpoint_due() {
            self.checkpoints.skip(usage);
            return Ok(());
        }
        self.checkpoints.start(usage, self.ticks, self.db.free_bytes());
        match self.db.begin_checkpoint()? {
            Some(job) => actions.checkpoint = Some(job),
            None => self.checkpoints.finish(),
        }
        Ok(())
    }

    /// Pins the last durable checkpoint if it contains entry `upto`. Otherwise it returns `None`,
    /// and a new checkpoint is made soon.
    pub fn pin_for_backup(&mut self, upto: Index) -> Option<PinnedCheckpoint> {
        if self.db.durable().index < upto || self.is_rebuilding() {
            self.checkpoints.request();
            return None;
        }
        self.db.pin()
    }

    /// The newest state, for a reader that takes long. `None` while the database is being rebuilt.
    pub fn freeze(&mut self) -> Option<Frozen> {
        (!self.is_rebuilding()).then(|| self.db.freeze())
    }

    /// Gives the archiver access to the log.
    pub fn archive_log(&mut self) -> ArchiveLog {
        self.archive_log.get_or_insert_with(|| ArchiveLog::new(self.reader.clone())).clone()
    }

    /// Sends the last checkpoint to a peer, if the peer may get it and knows its rules.
    pub(super) fn send_snapshot(
        &mut self,
        to: NodeId,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        let knows = self.known_rules(to).unwrap_or_default();
        let may_send = self.may_send_to(to) && !self.is_rebuilding();
        let pinned = if may_send { self.db.pin() } else { None };
        let pinned = pinned.filter(|pinned| pinned.state().rules <= knows);
        let Some(pinned) = pinned else {
            self.transfers.end(to);
            return self.step_raft(Input::SnapshotSent { to, installed: None }, actions);
        };
        let state = pinned.state();
        let membership = self.raft.membership_at(state.applied.index).clone();
        let meta = SnapshotMeta { last: state.applied, membership };
        self.transfers.begin(to);
        self.transfers.ends_with(to, meta.last.index);
        actions.snapshots.push(SnapshotTransfer { to, term: self.raft.term(), meta, pinned });
        Ok(())
    }
}
