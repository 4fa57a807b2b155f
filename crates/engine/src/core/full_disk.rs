//! Keeps a node serving while its disk is full.
//!
//! * A leader tries once to transfer leadership to the most caught-up voter, which may have space.
//! * The log drops all entries that a restart does not need. Lagging followers get a snapshot.
//! * If the log cannot grow, staged entries wait. None of them has been acknowledged.

use super::Core;
use crate::messages::Actions;
use raft::message::Input;
use store::StoreError;

/// Ticks between retries on a full disk.
const RETRY_TICKS: u64 = 40;

#[derive(Debug, Default)]
pub(super) struct DiskSpace {
    is_full: bool,
    /// The tick of the leadership transfer that was attempted after the disk filled up.
    offered_at: Option<u64>,
    /// Set if the last log write ran out of space: the tick at which to retry.
    write_at: Option<u64>,
}

impl<W> Core<W> {
    pub fn set_full(&mut self, is_full: bool) {
        self.disk_space.is_full = is_full;
        if !is_full {
            self.disk_space.offered_at = None;
        }
    }

    /// Whether this node is still the leader with a full disk, because no other node took over.
    pub fn must_lead_although_full(&self) -> bool {
        let timeout = u64::from(self.options.active_ticks);
        let offered = self.disk_space.offered_at.is_some_and(|at| self.ticks >= at + timeout);
        self.disk_space.is_full && self.raft.is_leader() && (offered || self.others().is_empty())
    }

    pub fn log_waits_for_space(&self) -> bool {
        self.disk_space.write_at.is_some()
    }

    pub(super) fn is_disk_full(&self) -> bool {
        self.disk_space.is_full
    }

    /// Runs at every tick.
    pub(super) fn reclaim_space_when_full(
        &mut self,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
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
        if self.raft.is_leader()
            && self.disk_space.offered_at.is_none()
            && let Some(to) = self.raft.most_caught_up()
        {
            self.disk_space.offered_at = Some(self.ticks);
            telemetry::log!(WARN, %to, "the disk is full: transferring leadership");
            self.step_raft(Input::Transfer { to }, actions)?;
        }
        Ok(())
    }

    /// May the log try to write what is staged?
    pub(super) fn may_write(&self) -> bool {
        self.disk_space.write_at.is_none_or(|at| self.ticks >= at)
    }

    pub(super) fn found_space(&mut self, found: bool) {
        self.disk_space.write_at = (!found).then_some(self.ticks + RETRY_TICKS);
    }
}
