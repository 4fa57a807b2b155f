//! Checkpoints, and sending and installing snapshots.

use super::Core;
use super::checkpoints::Usage;
use crate::archive_log::ArchiveLog;
use crate::messages::{Actions, Answer, Arrived, Garbage, SnapshotTransfer};
use crate::write::WriteError;
use raft::message::{Input, SnapshotMeta};
use raft::types::{Index, NodeId};
use store::{Frozen, PendingInstall, PinnedCheckpoint, StoreError};

impl<W> Core<W> {
    /// Would [`Core::checkpoint_when_due`] begin a checkpoint now?
    pub(super) fn is_checkpoint_due(&self) -> bool {
        self.checkpoints.is_due(Usage::from(&self.db), self.ticks, self.ticks - self.wrote_at_tick)
            && !self.is_swapping()
            && self.arrived.is_none()
            && !self.health.stateless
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

    /// Installs a received snapshot as soon as no job is running, because log and database change
    /// together. If the process crashes in between, the next start completes the installation.
    pub(super) fn install_arrived(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        if self.syncing || self.checkpoints.is_running() || self.log.has_staged() {
            return Ok(());
        }
        let Some(arrived) = self.arrived.take() else { return Ok(()) };
        let Arrived { waiter, from, term, meta, chain, path } = arrived;
        if self.check_displaced() {
            actions.answers.push((waiter, Answer::Installed(None)));
            return Ok(());
        }
        if self.health.stateless && meta.last.index <= self.raft.commit() {
            return self.restore_state(Arrived { waiter, from, term, meta, chain, path }, actions);
        }
        if from == self.us.node {
            // This node salvaged the database itself, but has received a snapshot meanwhile.
            self.disk.remove(&path)?;
            actions.answers.push((waiter, Answer::Installed(None)));
            return Ok(());
        }
        self.effects().install = None;
        let input = Input::SnapshotReceived { from, term, meta: meta.clone() };
        self.step_raft(input, actions)?;
        let Some(Some(meta)) = self.effects().install.take() else {
            self.disk.remove(&path)?;
            actions.answers.push((waiter, Answer::Installed(None)));
            return Ok(());
        };
        self.log.begin_install(PendingInstall { last: meta.last, chain })?;
        actions.garbage.push(Garbage::Db(Box::new(self.db.install(&path)?)));
        if self.reader.term_at(meta.last.index) != Some(meta.last.term) {
            self.log.reset(meta.last, chain)?;
        }
        self.log.end_install()?;
        self.forget_uncommitted_start_time();
        self.applied = meta.last.index;
        self.health.stateless = false;
        self.commit = self.commit.max(self.applied);
        self.time_ms = self.time_ms.max(self.db.state().time_ms);
        self.clock.hear(self.time_ms);
        self.note_members()?;
        actions.measured.installed = true;
        self.answer_skipped(meta.last.index, actions);
        actions.answers.push((waiter, Answer::Installed(Some(meta.last))));
        self.step_raft(Input::SnapshotInstalled { meta }, actions)
    }

    /// Installs a snapshot in place of a lost database. The log is already past the snapshot and
    /// continues from there, so the protocol has nothing to decide.
    fn restore_state(
        &mut self,
        arrived: Arrived<W>,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        let Arrived { waiter, meta, chain, path, .. } = arrived;
        let last = meta.last;
        if self.reader.term_at(last.index) != Some(last.term) {
            // The snapshot ends before the first entry of the log. The next one will be newer.
            self.disk.remove(&path)?;
            actions.answers.push((waiter, Answer::Installed(None)));
            return Ok(());
        }
        self.log.begin_install(PendingInstall { last, chain })?;
        actions.garbage.push(Garbage::Db(Box::new(self.db.install(&path)?)));
        self.log.end_install()?;
        self.health.stateless = false;
        self.applied = last.index;
        self.time_ms = self.time_ms.max(self.db.state().time_ms);
        self.clock.hear(self.time_ms);
        self.note_members()?;
        actions.measured.installed = true;
        self.answer_skipped(last.index, actions);
        actions.answers.push((waiter, Answer::Installed(Some(last))));
        self.step_raft(Input::StateRestored { meta }, actions)?;
        self.report_health(actions)?; // damaged entries that the snapshot covers no longer matter
        if last.index > self.raft.applied() {
            self.step_raft(Input::Applied { index: last.index }, actions)?;
        }
        Ok(())
    }

    /// Answers the proposals that wait for entries covered by a snapshot. It is unknown whether the
    /// snapshot contains them.
    fn answer_skipped(&mut self, last: Index, actions: &mut Actions<W>) {
        while self.proposals.front().is_some_and(|first| first.id.index <= last) {
            let jumped = self.proposals.pop_front().expect("just seen");
            actions
                .answers
                .push((jumped.waiter, Answer::Write(Err(WriteError::LEADER_CHANGED), 0)));
        }
    }
}
