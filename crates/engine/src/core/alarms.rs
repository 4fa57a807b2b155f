//! The core's alarms, and the ticks that a node without work or alarms may skip.

use std::time::Duration;

use super::Core;
use crate::messages::APPLY_LAG_MAX;
use api::findings::Alarm;
use raft::types::Index;

/// Tolerated wall-clock skew between two nodes, including the latency of heartbeats.
const CLOCK_DIFFERENCE_MAX_MS: u64 = 5000;

/// Measures how long committed entries wait. A node that applies them too slowly is not corrupt, but its
/// clients wait.
#[derive(Debug, Default)]
pub(super) struct ApplyLag {
    /// A committed entry, and a time in microseconds at which it was still unapplied.
    unapplied: Option<(Index, u64)>,
}

impl ApplyLag {
    /// Runs at every tick.
    pub(super) fn observe(&mut self, applied: Index, commit: Index, now_us: u64) {
        if self.unapplied.is_none_or(|(index, _)| index <= applied) {
            self.unapplied = (commit > applied).then_some((commit, now_us));
        }
    }

    fn get(&self, applied: Index, now_us: u64) -> Duration {
        match self.unapplied {
            Some((index, since_us)) if index > applied => {
                Duration::from_micros(now_us.saturating_sub(since_us))
            }
            Some(_) | None => Duration::ZERO,
        }
    }
}

impl<W> Core<W> {
    /// The alarms that the core currently raises.
    pub fn alarms(&self) -> Vec<Alarm> {
        let alarms = [
            (Alarm::LogDamaged, self.log.damaged().is_some()),
            (Alarm::LogLost, self.raft.is_amnesiac()),
            (Alarm::DatabaseDamaged, self.db.is_suspect()),
            (Alarm::DatabaseRebuilding, self.is_rebuilding()),
            (Alarm::DiskDamage, self.findings.has_damage()),
            (Alarm::DigestMismatch, self.digests.is_disputed()),
            (Alarm::EntriesReplaced, !self.replaced().is_empty()),
            (Alarm::FilesDisplaced, self.is_displaced()),
            (Alarm::NotAMember, !self.is_member() && !self.replays_older_members()),
            (Alarm::ForeignMember, self.has_foreign_member() && !self.replays_older_members()),
            (Alarm::PeerSilent, self.silence.is_alarm()),
            (Alarm::SnapshotRefused, self.snapshot_transfers.is_alarm()),
            (Alarm::LearnerStalled, self.learners.is_alarm()),
            (Alarm::ApplyLag, self.apply_lag() >= APPLY_LAG_MAX),
            (Alarm::ClockDiffers, self.clock_differs()),
        ];
        alarms.into_iter().filter(|(_, raised)| *raised).map(|(alarm, _)| alarm).collect()
    }

    /// Do this node and its leader disagree about the wall-clock time?
    fn clock_differs(&self) -> bool {
        !self.raft.is_leader() && self.leader_ahead_ms.unsigned_abs() > CLOCK_DIFFERENCE_MAX_MS
    }

    /// A lower bound on how long the oldest unapplied committed entry has been waiting.
    pub fn apply_lag(&self) -> Duration {
        self.apply_lag.get(self.applied, self.now.mono_us)
    }

    /// How many upcoming ticks would be no-ops if no other event arrives. Other tick-driven work,
    /// such as periodic checkpoints and key expiry, tolerates that delay. Returns 0 while any work
    /// is in progress or anything is corrupt.
    pub fn quiet_ticks(&self) -> u32 {
        let is_busy = self.syncing
            || self.checkpoints.is_running()
            || self.defrag.is_some()
            || self.arrived_snapshot.is_some()
            || self.waits_for_space()
            || self.is_disk_full()
            || self.wants_to_hand_over()
            || self.can_apply()
            || self.page_reads.running() > 0
            || self.next_rules().is_some();
        // Clock skew and stalled learners need no repair work.
        let is_ill = self.rebuild.is_stateless()
            || self.findings.plans_database_rewrite()
            || self
                .alarms()
                .iter()
                .any(|it| ![Alarm::ClockDiffers, Alarm::LearnerStalled].contains(it));
        if is_busy || is_ill { 0 } else { self.raft.quiet_ticks().min(self.ticks_to_read()) }
    }
}
