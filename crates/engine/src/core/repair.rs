//! Detects and repairs local corruption.
//!
//! * *Corrupt log entries*: the node still knows their indexes and terms, and requests their frames
//!   from one peer after the other (`frame_requests.rs`). The chain of checksums verifies the frames, so any peer will
//!   do. Until then the protocol knows about the corruption: the node acknowledges and applies
//!   nothing from the first corrupt entry on, and does not lead.
//! * *A lost database*: the file is moved away, and the state is rebuilt (`rebuild.rs`). If the log reaches back
//!   to the first entry, it is rebuilt from there, and otherwise from a snapshot of the leader.
//!   Meanwhile the node appends and votes, because its log is intact, but it answers no reads.
//! * *A different state*: a node that differs from a majority (`digests.rs`) treats its database as lost.
//!
//! A single node has no peer to ask, so there a store error ends the process.

use bytes::Bytes;

use super::Core;
use super::full_disk::Work;
use crate::messages::Actions;
use raft::message::Input;
use raft::types::{EntryKind, Index, NodeId};
use store::log::frame;
use store::{StoreError, unless_full};
use wire::Maintenance;

/// The reason for quarantining a database, as an error.
pub(super) fn bad_database(what: &'static str, why: String) -> StoreError {
    StoreError::Corrupt { file: "the database".into(), what, offset: 0, why }
}

impl<W> Core<W> {
    /// Repairs what can be repaired now, and reports to the protocol what is still missing. Runs at
    /// the start and the end of every step.
    pub(super) fn repair(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        self.quarantine_condemned(actions)?;
        self.rewrite_damaged_entries(actions)?;
        self.repair_from_frames(actions)?;
        if self.rebuild.is_stateless() && !self.lacks_entries() {
            self.rebuild.set_stateless(false); // a peer did have the frames
        }
        if self.amnesia_noted && !self.raft.is_amnesiac() {
            unless_full(self.log.end_amnesia())?;
            self.amnesia_noted = false;
        }
        if self.rebuild.try_finish(self.applied) {
            self.db.published().withhold(false);
        }
        self.report_health(actions)
    }

    /// Records that a snapshot has replaced the database.
    pub(super) fn note_database_installed(&mut self) {
        let was_condemned = self.rebuild.snapshot_installed();
        if was_condemned {
            self.digests.clear(); // they would condemn the new database too
        }
    }

    /// Whether copies of entries can be appended to the log now.
    pub(super) fn may_repair_log(&self) -> bool {
        !self.is_log_busy() && self.may_try(Work::Repair)
    }

    /// Repairs the log with the frames that a peer has sent.
    fn repair_from_frames(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        let Some(frames) = self.frame_requests.received() else { return Ok(()) };
        if !self.may_repair_log() {
            return Ok(());
        }
        let repaired = self.log.repair(&frames);
        let Some(repaired) = self.attempted(Work::Repair, repaired)? else { return Ok(()) };
        self.frame_requests.used(repaired);
        actions.measured.repaired += repaired;
        if repaired > 0 {
            self.report_repaired_configs(&frames, actions)?;
        }
        Ok(())
    }

    /// Reports repaired configurations to the protocol. When this node started, the protocol read
    /// the configurations in the log, except those in corrupt entries. It must know them before
    /// this node may lead again.
    fn report_repaired_configs(
        &mut self,
        frames: &Bytes,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        for entry in frame::Frames::new(frames).flatten() {
            let index = entry.id.index;
            let is_held = self.reader.term_at(index) == Some(entry.id.term);
            if entry.kind == EntryKind::Config
                && index > self.raft.applied()
                && is_held
                && let Ok(membership) = wire::decode_membership(entry.payload)
            {
                self.step_raft(Input::ConfigRepaired { index, membership }, actions)?;
            }
        }
        Ok(())
    }

    /// Whether the next entry to apply is truncated or corrupt.
    fn lacks_entries(&self) -> bool {
        let next = self.db.state().applied.index.next();
        self.log.first() > next || self.damaged_ahead() == Some(next)
    }

    /// The first entry that is not applied yet and cannot be read.
    pub(super) fn damaged_ahead(&self) -> Option<Index> {
        self.log.damaged_from(self.applied.next()).map(|(first, _)| first)
    }

    /// Whether this node has lost its database, and its log is empty after a snapshot. As a
    /// leader it would have nothing to pass on, and no time from which to continue the clock.
    pub(super) fn has_no_data(&self) -> bool {
        self.rebuild.is_stateless() && self.raft.last().index < self.log.first()
    }

    /// Begins the repairs that are due, and requests missing data from the peers. Runs at every
    /// tick.
    pub(super) fn begin_due_repairs(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        // A single node cannot get its database from a peer, so it continues with what it has.
        if self.db.is_suspect() && !self.others().is_empty() {
            let why = bad_database("page", "a read detected corruption".into());
            self.rebuild_database(why, actions)?;
        }
        if self.defrag.is_none() && self.findings.take_due_rewrite(self.ticks) {
            self.begin_defrag(None, actions);
        }
        self.request_repairs(actions);
        Ok(())
    }

    /// Requests missing frames or a whole database, if enough time has passed since the last
    /// request.
    fn request_repairs(&mut self, actions: &mut Actions<W>) {
        if let Some((first, last)) = self.log.damaged()
            && !self.is_waiting(Work::Repair)
            && let Some(to) = self.frame_requests.next_request(&self.others(), self.ticks)
        {
            let request = Maintenance::Fetch { first, last };
            actions.packets.push(self.maintenance_packet(to, request, Vec::new()));
        }
        // If no peer has the next entry any more, all of them have applied and truncated it, so a
        // snapshot contains it. `self.commit` stops before corrupt entries, so the commit index of
        // the protocol is used here.
        let cannot_apply = self.applied < self.raft.commit() && self.lacks_entries();
        if cannot_apply && self.frame_requests.is_hopeless(self.others().len()) {
            self.rebuild.set_stateless(true);
        }
        if let Some(leader) = self.raft.leader()
            && leader != self.us.node
            && self.rebuild.take_due_request(self.ticks)
        {
            actions.packets.push(self.maintenance_packet(
                leader,
                Maintenance::NeedState,
                Vec::new(),
            ));
        }
    }

    /// Responds to a peer that asks for the frames of its corrupt entries.
    pub(super) fn send_frames(
        &self,
        to: NodeId,
        first: Index,
        last: Index,
        actions: &mut Actions<W>,
    ) {
        if let Some((frames, _)) = self.reader.frames(first, last, self.options.batch_bytes) {
            actions.packets.push(self.maintenance_packet(to, Maintenance::Frames, frames));
        }
    }

    pub(super) fn receive_frames(&mut self, frames: Bytes) {
        if self.log.damaged().is_some() {
            self.frame_requests.receive(frames);
        }
    }

    /// Responds to a peer that has lost its database.
    pub(super) fn send_state(
        &mut self,
        to: NodeId,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        // The last checkpoint may be older than the start of the peer's log.
        if self.db.durable().index < self.applied {
            self.checkpoints.request();
        }
        if self.raft.is_leader() && self.snapshot_transfers.begin(to) {
            return self.send_snapshot(to, actions);
        }
        Ok(())
    }

    /// Moves the database away and begins to rebuild it, because it is corrupt or differs from that
    /// of a majority.
    ///
    /// # Errors
    /// `why` if there is no peer to rebuild it from; `Io`.
    pub(super) fn rebuild_database(
        &mut self,
        why: StoreError,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        if self.others().is_empty() {
            return Err(why);
        }
        self.rebuild.condemn(why.to_string(), self.applied);
        self.db.published().withhold(true);
        self.quarantine_condemned(actions)?;
        self.report_health(actions)
    }

    /// Replaces a condemned database with an empty one, unless a snapshot is about to replace it.
    fn quarantine_condemned(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        if !self.rebuild.is_condemned() || self.is_installing || !self.may_try(Work::Quarantine) {
            return Ok(());
        }
        let moved = self.db.quarantine();
        let Some(kept_in) = self.attempted(Work::Quarantine, moved)? else { return Ok(()) };
        let applied = self.db.state().applied.index;
        let is_stateless = self.log.first() > applied.next();
        let why = self.rebuild.quarantined(is_stateless);
        actions.measured.lost_databases.push(format!("{why}; it is kept in {}", kept_in.display()));
        if !is_stateless {
            self.applied = applied;
        }
        self.frame_requests.hurry();
        self.digests.clear();
        Ok(())
    }
}
