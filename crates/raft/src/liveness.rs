//! Stalled disks, idle nodes, and leaders whose process has ended.
//!
//! *A stalled disk* (hashicorp/raft#503). A leader whose disk hangs still commits entries with the
//! disks of the others. But it applies only what is on its own disk, so it completes no writes,
//! while its heartbeats keep other nodes from leading. Once its oldest write is older than an
//! election timeout, the leader therefore transfers leadership to the voter with the longest log,
//! and steps down after one more timeout without success. It does so only if the others have
//! committed entries meanwhile. If all disks are slow, no other leader would do better, and
//! leadership would rotate endlessly. A driver that knows more about the other nodes' disks can
//! replace this rule.
//!
//! A node with a stalled disk does not campaign, because its own vote would not become durable. A
//! follower needs no other rule: its responses are late, and the others do not need them.
//!
//! *An idle node.* Waking an idle node for each tick costs more than the work of the tick. So the
//! protocol reports how many of the next ticks only advance timers.
//!
//! *A leader whose process has exited.* Its connections close long before the election timeout. A
//! follower that notices this campaigns in its turn: the voters take turns in the order of their IDs,
//! because random delays would split the vote in about one failover of ten. If the leader is in fact
//! alive, the nodes in contact with it reject the pre-vote, and the next heartbeat makes the node a
//! follower again.
//!
//! *Early elections.* A long election timeout protects a slow leader, so it serves no purpose after
//! a start or the leader's exit. The node then uses a timeout of a few heartbeats, or of a single
//! heartbeat after an exit. Each campaign doubles it, because votes may take longer, and the next
//! leader restores it.

use super::message::Effects;
use super::progress::Progress;
use super::types::NodeId;
use super::{Raft, Role};

/// Ticks between the campaigns of two voters after their leader's exit. Their ticks are not aligned, so
/// this leaves at least one for a pre-vote and a sync.
const TURN_TICKS: u32 = 2;

impl Raft {
    /// Is the oldest write older than an election timeout?
    #[must_use]
    pub fn is_disk_stalled(&self) -> bool {
        self.writes.oldest_age() >= self.config.election_ticks
    }

    /// How many upcoming ticks will have no effect, provided no other input arrives first. The
    /// driver may deliver them late and all at once. Returns 0 if uncertain.
    #[must_use]
    pub fn quiet_ticks(&self) -> u32 {
        if self.writes.oldest_last().is_some() || self.read_requests.is_waiting() {
            return 0;
        }
        match &self.role {
            Role::Follower { leader: Some(_) } if !self.is_alone() => {
                self.timeout.saturating_sub(self.elapsed).saturating_sub(1)
            }
            Role::Follower { .. } | Role::PreCandidate { .. } | Role::Candidate { .. } => 0,
            Role::Leader(leader) => {
                let next = leader.ticks_to_heartbeat(self.config.heartbeat_ticks);
                // No follower has been silent for so long that the leader must act soon.
                let is_calm = leader.progress.values().all(|progress| {
                    progress.knows_commit(self.commit)
                        && progress.silent_ticks + next < self.config.election_ticks
                });
                let is_changing = leader.transfer.is_some()
                    || !leader.leaving.is_empty()
                    || !self.members.current().promote.is_empty();
                if is_calm && !is_changing { next.saturating_sub(1) } else { 0 }
            }
        }
    }

    /// Switches off the rule for a leader with a stalled disk.
    pub fn leave_stalls_to_driver(&mut self) {
        self.driver_judges_stalls = true;
    }

    /// Hands over leadership if this node's disk is stalled and those of the others are not.
    pub(super) fn tick_stall(&mut self, out: &mut Effects) {
        let Role::Leader(leader) = &self.role else { return };
        let others_work = self.writes.oldest_last().is_some_and(|last| self.commit >= last);
        if self.driver_judges_stalls || !self.is_disk_stalled() || !others_work {
            return;
        }
        if self.writes.oldest_age() >= self.config.election_ticks.saturating_mul(2) {
            self.become_follower(self.hard.term, None, out);
        } else if leader.transfer.is_none()
            && let Some(to) = self.most_caught_up()
        {
            self.transfer(to, out);
        }
    }

    /// The best transfer target by [`Progress::rank`], among the voters that responded within an election timeout.
    #[must_use]
    pub fn most_caught_up(&self) -> Option<NodeId> {
        self.most_caught_up_among(|_, _| true)
    }

    /// The same among the voters that `is_eligible` accepts.
    pub(super) fn most_caught_up_among(
        &self,
        is_eligible: impl Fn(NodeId, &Progress) -> bool,
    ) -> Option<NodeId> {
        self.heard_voters()
            .filter(|(id, progress)| is_eligible(*id, progress))
            .max_by_key(|(_, progress)| progress.rank())
            .map(|(id, _)| id)
    }

    /// Tells a leader its round trip to a follower, in any unit.
    pub fn set_distance(&mut self, follower: NodeId, distance: u64) {
        if let Role::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress.get_mut(&follower)
        {
            progress.distance = distance;
        }
    }

    /// Tells a leader whether a follower could take over. Until then, it assumes so.
    pub fn set_fit(&mut self, follower: NodeId, is_fit: bool) {
        if let Role::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress.get_mut(&follower)
        {
            progress.is_fit = is_fit;
        }
    }

    /// The other voters that have responded within an election timeout.
    fn heard_voters(&self) -> impl Iterator<Item = (NodeId, &Progress)> {
        let voters = &self.members.current().voters;
        self.progress().filter(|(id, _)| voters.contains(id) && self.is_heard(*id))
    }

    /// Shortens the election timeout, because the process of the leader `peer` has ended.
    pub(super) fn leader_gone(&mut self, peer: NodeId) {
        let follows =
            matches!(self.role, Role::Follower { leader: Some(leader) } if leader == peer);
        // A voter that granted a lease must wait for it to expire: see `lease`.
        if !follows || self.config.lease.is_some() {
            return;
        }
        if self.timeout_min < self.config.election_ticks {
            return; // each connection that ends may report it
        }
        self.timeout_min = self.config.heartbeat_ticks;
        // Treat the leader as unreachable, so that this node does not reject candidates that
        // noticed first.
        self.elapsed = self.elapsed.max(self.config.election_ticks);
        let voters = self.members.current().voters.iter();
        let earlier = voters.filter(|id| **id < self.config.id && **id != peer).count();
        self.timeout = self.elapsed + TURN_TICKS * u32::try_from(earlier).expect("few voters");
    }
}
