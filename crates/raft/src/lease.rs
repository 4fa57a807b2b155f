//! Leases: reads without a round trip, which depend on clocks (thesis 6.4.1). They are off unless
//! [`super::config::Config::lease`] sets their length.
//!
//! With every heartbeat the leader opens a round (see [`super::reads`]) and stores the time. A
//! follower that confirms the round promises not to vote for another node for the minimum election
//! timeout. Once a majority has confirmed, no other leader can be elected until that time after the
//! round was *sent*. So the leader may serve reads from its own state. The lease is shorter than
//! the promise, by as much as the clocks of two machines may drift apart meanwhile.
//!
//! For the leader:
//! * The driver reports the time ([`super::message::Input::Clock`]) after a read has arrived and
//!   before its step. This clock must keep running while the process or the machine sleeps. Ticks
//!   do not, so leases never use them.
//! * A new leader has no lease before an entry of its own term is committed.
//! * A transfer of leadership ends the lease before the chosen node is asked to campaign, because
//!   voters vote for that node in spite of their promises. The lease is never renewed, because the
//!   request may arrive at any later time.
//!
//! For a voter:
//! * The promise begins with the last message of a leader, *and* with the start of the voter, which
//!   may have promised just before it crashed.
//! * It survives every change of role and term.
//! * A voter ignores that the connections of its leader have ended ([`super::liveness`]), because
//!   that leader may still answer reads.
//!
//! Leases must be on for all nodes or for none. Otherwise some voters make no promise.
//!
//! The same rounds show when the leader last had a quorum ([`super::Raft::served_until`]). That
//! needs no promise from the voters, so rounds are also opened when leases are off.

use std::collections::VecDeque;

use super::message::Effects;
use super::{Raft, Role};

/// The lease of a leader.
#[derive(Debug, Default)]
pub(super) struct Lease {
    /// Rounds that no majority has confirmed yet, and when each was opened.
    sent: VecDeque<(u64, u64)>,
    /// When the newest round that a majority has confirmed was opened.
    since: Option<u64>,
    /// Another node was asked to campaign.
    ended: bool,
}

impl Lease {
    /// Records that round `seq` is sent after `now`.
    pub(super) fn opened(&mut self, seq: u64, now: u64) {
        self.sent.push_back((seq, now));
    }

    /// Does a round wait for a majority?
    pub(super) fn is_waiting(&self) -> bool {
        !self.sent.is_empty()
    }

    /// Records that a majority has confirmed round `seq`.
    pub(super) fn echoed(&mut self, seq: u64) {
        while let Some(&(round, opened)) = self.sent.front()
            && round <= seq
        {
            self.since = Some(opened);
            self.sent.pop_front();
        }
    }

    /// Ends the lease until a later round is confirmed.
    pub(super) fn forget_rounds(&mut self) {
        self.sent.clear();
        self.since = None;
    }

    /// Revokes the lease permanently, because leadership is being transferred.
    pub(super) fn end(&mut self) {
        self.ended = true;
    }
}

impl Raft {
    /// Serves a read immediately under a valid lease, and otherwise after a read round.
    pub(super) fn lease_read(&mut self, token: u64, out: &mut Effects) {
        if self.holds_lease() {
            out.reads.push((token, super::message::ReadOutcome::At(self.commit)));
        } else {
            self.read(token, out);
        }
    }

    /// Does the lease exclude any other leader at the time of the last
    /// [`super::message::Input::Clock`]?
    #[must_use]
    pub fn holds_lease(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let (Some(duration), Some(since)) = (self.config.lease, leader.lease.since) else {
            return false;
        };
        // A removed leader has no lease, because a sole remaining voter may campaign before the lease
        // expires.
        self.members.current().is_voter(self.config.id)
            && self.commit >= leader.first
            && leader.transfer.is_none()
            && !leader.lease.ended
            && self.clock < since.saturating_add(duration)
    }

    /// The latest time at which this leader is known to have been serving, on the clock of
    /// [`super::message::Input::Clock`]: a quorum acknowledged a heartbeat sent at that time.
    /// `None` if this node accepts no writes, because it is not the leader, has not committed an
    /// entry of its term, or is transferring leadership.
    #[must_use]
    pub fn served_until(&self) -> Option<u64> {
        let Role::Leader(leader) = &self.role else { return None };
        leader.lease.since.filter(|_| self.commit >= leader.first && leader.transfer.is_none())
    }

    /// Has this voter promised a leader not to vote for another one?
    #[must_use]
    pub fn grants_lease(&self) -> bool {
        self.config.lease.is_some() && self.lease_ticks < self.config.election_ticks
    }
}
