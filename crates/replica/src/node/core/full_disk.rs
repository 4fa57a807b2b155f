//! What a node does while its disk is full, so that it goes on to serve.
//!
//! * A leader offers its place to the voter that is most caught up, once. Its disk may have room.
//! * The log gives up all entries that no restart needs. Followers that lack them get a snapshot.
//! * If the log cannot continue, what is staged waits. Nothing of it was acknowledged.

use super::Core;
use crate::node::messages::Actions;
use raft::message::Input;
use store::StoreError;

/// Ticks between two attempts to find room.
const RETRY_TICKS: u64 = 40;

/// What the core knows about the room on its disk.
#[derive(Debug, Default)]
pub(super) struct Room {
    /// The disk is full.
    is_full: bool,
    /// The tick of the offer to the other voters, since the disk is full.
    offered_at: Option<u64>,
    /// The log has no room for what is staged, and tries again at this tick.
    write_at: Option<u64>,
}

impl<W> Core<W> {
    /// Notes whether the disk is full.
    pub fn set_full(&mut self, is_full: bool) {
        self.room.is_full = is_full;
        if !is_full {
            self.room.offered_at = None;
        }
    }

    /// Is the disk full, and did nobody else take over the lead?
    pub fn must_lead_although_full(&self) -> bool {
        let patience = u64::from(self.options.active_ticks);
        let offered = self.room.offered_at.is_some_and(|at| self.ticks >= at + patience);
        self.room.is_full && self.raft.is_leader() && (offered || self.others().is_empty())
    }

    /// Does the log wait for room?
    pub fn log_waits_for_room(&self) -> bool {
        self.room.write_at.is_some()
    }

    pub(super) fn is_disk_full(&self) -> bool {
        self.room.is_full
    }

    /// Runs at every tick.
    pub(super) fn make_room_when_full(
        &mut self,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        if !self.room.is_full {
            return Ok(());
        }
        if self.ticks.is_multiple_of(RETRY_TICKS) {
            self.compact(actions)?;
            // Nobody may write, so no write asks for the next segment.
            if actions.spare.is_none() {
                actions.spare = self.log.spare_wanted();
            }
        }
        if self.raft.is_leader()
            && self.room.offered_at.is_none()
            && let Some(to) = self.raft.most_caught_up()
        {
            self.room.offered_at = Some(self.ticks);
            telemetry::log!(WARN, %to, "the disk is full: another node is asked to lead");
            self.step_raft(Input::Transfer { to }, actions)?;
        }
        Ok(())
    }

    /// May the log try to write what is staged?
    pub(super) fn may_write(&self) -> bool {
        self.room.write_at.is_none_or(|at| self.ticks >= at)
    }

    /// Notes whether the log had room for the last write.
    pub(super) fn found_room(&mut self, found: bool) {
        self.room.write_at = (!found).then_some(self.ticks + RETRY_TICKS);
    }
}
