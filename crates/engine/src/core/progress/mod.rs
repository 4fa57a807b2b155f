//! Judges members by their work, because a node with a hung disk or a broken link still answers
//! heartbeats. Two rules hold:
//!
//! 1. A member counts only while it receives, syncs and applies entries.
//! 2. A node gives up its leadership or its clients only on evidence that another would do better.
//!
//! The evidence is a [`wire::Report`] in the periodic heartbeats and their replies (`reports`). Each of
//! these files has a type that takes facts and answers one question, and this file connects them:
//!
//! | file | answers |
//! |---|---|
//! | `own` | what does this node wait for? |
//! | `pace` | how soon would it commit as the leader? |
//! | `followers` | what has the leader observed? |
//! | `leader_reports` | what does the leader ask of this follower? |
//! | `handovers`, `cooldown` | may it hand over voluntarily? |
//! | `time` | how long has a wait lasted? |
//!
//! `leadership` decides what follows from these observations.

mod cooldown;
mod followers;
mod handovers;
mod leader_reports;
mod own;
mod pace;
mod reports;
mod time;

pub use followers::Stalled;
pub use own::Arrivals;
pub use pace::Bottleneck;
pub use time::stall_limit_us;

use super::Core;
use super::availability::STALL_US;
use super::leadership::{self, Cause};
use crate::messages::Actions;
use followers::{Followers, LeaderWork};
use handovers::PastHandovers;
use leader_reports::LeaderReports;
use own::OwnWork;
use pace::{Delay, Pace, SECOND_US};
use raft::types::{Index, NodeId};
use store::StoreError;
use time::TickingTime;
use wire::Resource;

/// Election timeouts for which the replicated clock runs while no entry is applied. Its next step
/// adds one more.
const CLOCK_TIMEOUTS: u64 = 3;

/// A leader that stays although another voter would be much faster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlowLeader {
    pub delay_us: u64,
    pub bottleneck: Bottleneck,
    pub faster: NodeId,
    pub faster_delay_us: u64,
}

#[derive(Debug)]
pub(super) struct WorkMonitor {
    time: TickingTime,
    arrivals: Arrivals,
    own: OwnWork,
    pace: Pace,
    followers: Followers,
    leader: LeaderReports,
    handovers: PastHandovers,
    /// The applied index at the end of the last second.
    applied_last: Index,
    /// The applied index at the end of the second before that.
    applied_earlier: Index,
}

impl WorkMonitor {
    pub(super) fn new(election_timeout_us: u64) -> Self {
        Self {
            time: TickingTime::new(election_timeout_us),
            arrivals: Arrivals::default(),
            own: OwnWork::default(),
            pace: Pace::default(),
            followers: Followers::default(),
            leader: LeaderReports::default(),
            handovers: PastHandovers::default(),
            applied_last: Index(0),
            applied_earlier: Index(0),
        }
    }
}

/// What the core tells the monitor.
impl<W> Core<W> {
    /// Runs at every tick.
    pub(super) fn observe_progress(&mut self) {
        self.monitor.time.tick(self.now.mono_us);
        let time = self.monitor.time;
        self.monitor.own.observe(self.own_facts(), time);
        self.monitor.followers.observe(&self.raft, self.log.written().index, time);
        let tick_us = time.timeouts_us(1) / u64::from(self.raft.config().election_ticks);
        if let Some(is_saturated) = self.monitor.pace.tick(time.now_us(), tick_us) {
            self.end_second(is_saturated);
        }
    }

    fn own_facts(&self) -> own::Facts {
        own::Facts {
            applied: self.applied,
            has_unapplied: self.raft.last().index > self.applied,
            is_log_busy: self.is_log_busy(),
            awaits_checkpoint: (self.applied < self.commit && self.is_ahead_of_the_disk())
                || (self.arrived_snapshot.is_some() && self.checkpoints.is_running()),
            checkpoint_steps: self.db.checkpoint_steps(),
            // Repairs of corrupt data have their own rules.
            awaits_entries: self.is_behind_leader()
                && self.applied == self.commit
                && !self.has_unsynced_entries()
                && !self.is_rebuilding()
                && self.log.damaged().is_none(),
            // On a full disk, each attempt to send a snapshot would look like progress.
            arrivals: if self.is_disk_full() { 0 } else { self.monitor.arrivals.count() },
        }
    }

    fn end_second(&mut self, is_saturated: bool) {
        self.monitor.applied_earlier = self.monitor.applied_last;
        self.monitor.applied_last = self.applied;
        let had_writes = self.raft.last().index > self.monitor.applied_earlier;
        if !self.raft.is_leader() || !had_writes {
            return;
        }
        // Another leader would be just as busy.
        let is_busy = is_saturated
            || self.ticks < self.costly_until_tick
            || self.page_reads.running() > 0
            || self.defrag.is_some();
        let own_us = if is_busy { None } else { self.commit_delay().map(|delay| delay.us) };
        self.monitor.followers.compare_delays(own_us, self.monitor.time);
    }

    /// A handle for the tasks that receive packets and snapshots.
    pub fn arrivals(&self) -> Arrivals {
        self.monitor.arrivals.clone()
    }

    pub(super) fn note_requests(&mut self, count: usize) {
        self.monitor.pace.record_requests(count);
    }

    pub(super) fn note_round_trip(&mut self, peer: NodeId, us: u64) {
        self.monitor.pace.record_round_trip(peer, us, self.ticking_us());
    }

    pub(super) fn note_sync_started(&mut self) {
        self.monitor.leader.sync_started();
    }

    pub(super) fn note_sync_completed(
        &mut self,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        self.monitor.own.record_sync();
        self.monitor.leader.sync_completed();
        self.monitor.pace.record_sync(self.now.mono_us.saturating_sub(self.wrote_at_us));
        // Under load, this is the only moment at which no entries wait behind a sync.
        if self.monitor.followers.has_faster() { self.judge_leadership(actions) } else { Ok(()) }
    }

    /// Records what later reports must say about a handover.
    pub(super) fn note_handover(&mut self, cause: Cause, to: NodeId) {
        let term = self.raft.term();
        let handovers = &mut self.monitor.handovers;
        match cause {
            Cause::Operator if to == self.us.node => handovers.record_choice(term, to),
            Cause::Operator => handovers.record_choice(term.next(), to),
            Cause::Stalled(Resource::Link) => handovers.record_bad_links(self.monitor.time),
            Cause::Stalled(Resource::Log) | Cause::Slow => {
                handovers.record_voluntary(term, self.now.mono_us)
            }
            Cause::Stopping
            | Cause::DiskFull
            | Cause::Displaced
            | Cause::Stalled(Resource::Database) => {}
        }
    }
}

/// What the monitor says about this node.
impl<W> Core<W> {
    /// The time for which this node has been ticking, without pauses of its process.
    pub(super) fn ticking_us(&self) -> u64 {
        self.monitor.time.now_us()
    }

    pub(super) fn is_log_busy(&self) -> bool {
        self.syncing || self.log.has_staged()
    }

    fn has_unsynced_entries(&self) -> bool {
        self.raft.durable() < self.raft.last().index
    }

    fn waiting(&self) -> Option<(Resource, u64)> {
        self.monitor.own.waiting(self.is_disk_full(), self.monitor.time)
    }

    /// What has stalled this node for seconds.
    pub(super) fn stalled_on(&self) -> Option<Resource> {
        let (resource, age_us) = self.waiting()?;
        (age_us >= self.monitor.time.stall_limit_us()).then_some(resource)
    }

    /// Whether a checkpoint without progress keeps this node from applying entries.
    pub(super) fn has_hung_checkpoint(&self) -> bool {
        let time = self.monitor.time;
        self.monitor.own.checkpoint_wait_us(time) >= time.stall_limit_us()
    }

    /// Like [`Self::has_hung_checkpoint`], but sooner. If all databases hang, the node that got furthest must
    /// not seem to work.
    pub(super) fn awaits_checkpoint(&self) -> bool {
        let time = self.monitor.time;
        self.monitor.own.checkpoint_wait_us(time) >= time.timeouts_us(1)
    }

    /// Whether this node follows a leader that has applied more entries.
    pub(super) fn is_behind_leader(&self) -> bool {
        let has_applied_more = match self.monitor.leader.applied_in(self.raft.term()) {
            Some(applied) => applied > self.applied,
            // A new leader may send no report before this node has recorded its term and responded.
            // But its election proves that the others' disks work.
            None => self.stalled_on() == Some(Resource::Log),
        };
        self.follows() && has_applied_more
    }

    /// The last time at which this leader is known to have served. Heartbeats do not prove that for
    /// long while entries wait, because no lease can be renewed then.
    pub(super) fn served_until(&self) -> Option<u64> {
        let time = self.monitor.time;
        let overdue_us =
            self.monitor.own.unapplied_us(time).saturating_sub(time.timeouts_us(CLOCK_TIMEOUTS));
        Some(self.raft.served_until()?.min(self.now.mono_us.saturating_sub(overdue_us)))
    }
}

/// How this leader compares with its followers.
impl<W> Core<W> {
    /// With `raft.lease` the leader's distance does not count, because its near clients read without
    /// a round trip.
    fn commit_delay(&self) -> Option<Delay> {
        if self.raft.config().lease.is_some() {
            Some(self.monitor.pace.own_delay())
        } else {
            self.monitor.pace.delay(self.us.node, self.raft.membership())
        }
    }

    /// This leader's commit delay, unless it is idle.
    fn leader_delay(&self) -> Option<Delay> {
        if self.monitor.followers.is_leader_idle(self.monitor.time) {
            return None;
        }
        self.commit_delay()
    }

    /// The number of the stalled sync, if the followers should prove that their disks work.
    fn sync_request(&self) -> Option<u64> {
        let timeout_us = self.monitor.time.timeouts_us(1);
        // If all its syncs are slow, requests would only slow down the followers too.
        let is_urgent = self.raft.last().index > self.applied
            && self.monitor.pace.sync_us() < timeout_us / 2
            && self.monitor.handovers.allows_voluntary(self.now.mono_us);
        let limit_us = if is_urgent { timeout_us } else { timeout_us.max(STALL_US) };
        self.monitor.own.overdue_sync(limit_us, self.monitor.time)
    }

    fn leader_work(&self) -> LeaderWork {
        LeaderWork {
            applied_earlier: self.monitor.applied_earlier,
            knows_delay: self.leader_delay().is_some(),
            sync_request: self.sync_request(),
        }
    }

    /// All followers, in Raft's order of preference, with the best one last.
    pub(super) fn observed_followers(&self) -> Vec<leadership::Follower> {
        self.monitor.followers.ranked(&self.raft, self.leader_work(), self.monitor.time)
    }

    pub(super) fn may_yield_to_faster(&self) -> bool {
        // Entries that wait behind a slow sync would let a transfer time out.
        let has_unsent = self.syncing && self.log.has_staged();
        self.monitor.handovers.allows_voluntary(self.now.mono_us)
            && !self.is_leader_chosen()
            && !has_unsent
    }

    fn is_leader_chosen(&self) -> bool {
        self.raft.leader().is_some_and(|id| self.monitor.handovers.is_chosen(self.raft.term(), id))
    }

    /// Set while another voter would be a much faster leader than this node.
    pub fn slow_leader(&self) -> Option<SlowLeader> {
        let followers = &self.monitor.followers;
        if !followers.has_faster() {
            return None;
        }
        let leader = self.leader_work();
        let with_delay =
            |id: &NodeId| Some((followers.better_delay_us(*id, leader, self.monitor.time)?, *id));
        let (faster_delay_us, faster) =
            self.raft.membership().voters.iter().filter_map(with_delay).min()?;
        let Delay { us: delay_us, bottleneck } = self.leader_delay()?;
        Some(SlowLeader { delay_us, bottleneck, faster, faster_delay_us })
    }

    /// Set if the work of this node, or of one of its followers, has made no progress for a
    /// second or more.
    pub fn stalled(&self, id: NodeId) -> Option<Stalled> {
        let stalled = if id == self.us.node {
            let (resource, duration_us) = self.waiting()?;
            Stalled { resource: Some(resource), duration_us }
        } else {
            self.monitor.followers.waiting(id, self.monitor.time)?
        };
        (stalled.duration_us >= SECOND_US).then_some(stalled)
    }

    /// The recent sync time of this node or of a follower, in microseconds.
    pub fn sync_us(&self, id: NodeId) -> Option<u64> {
        if id == self.us.node {
            return Some(self.monitor.pace.sync_us());
        }
        self.monitor.followers.fresh_report(id, self.monitor.time).map(|report| report.sync_us)
    }

    /// The recent round trip to another member, in microseconds.
    pub fn round_trip_us(&self, id: NodeId) -> Option<u64> {
        self.monitor.pace.round_trip_us(id)
    }
}
