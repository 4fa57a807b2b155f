//! Leadership transfer (thesis 3.10).
//!
//! The leader rejects proposals, sends the chosen voter the rest of the log, and then asks it to
//! campaign at once. If no new leader appears within an election timeout, the old one accepts
//! proposals again.
//!
//! A leader that cannot send the rest of its log resigns instead. Its target has only a part of
//! that log, so it needs the votes of a quorum without the old leader.

use super::message::{Effects, Message};
use super::types::NodeId;
use super::witness::Reliance;
use super::{Raft, Role};

/// A transfer in progress.
#[derive(Debug)]
pub(super) struct Transfer {
    pub(super) to: NodeId,
    elapsed: u32,
    /// Whether `TimeoutNow` was sent to the target.
    asked: bool,
}

impl Raft {
    pub(super) fn transfer(&mut self, to: NodeId, out: &mut Effects) {
        let is_voter = self.members.current().voters.contains(&to);
        let Role::Leader(leader) = &mut self.role else { return };
        let is_same = leader.transfer.as_ref().is_some_and(|transfer| transfer.to == to);
        if to == self.config.id || !is_voter || is_same {
            return;
        }
        leader.transfer = Some(Transfer { to, elapsed: 0, asked: false });
        self.replicate(to, out);
        self.continue_transfer(to);
    }

    pub(super) fn resign(&mut self, to: NodeId, out: &mut Effects) {
        if !self.is_leader() {
            return;
        }
        self.become_follower(self.hard.term, None, out);
        self.has_resigned = true;
        if to != self.config.id {
            self.send(to, Message::TimeoutNow);
        }
    }

    /// Asks the chosen voter to campaign, once it has the whole log.
    pub(super) fn continue_transfer(&mut self, heard: NodeId) {
        let last = self.last().index;
        let Role::Leader(leader) = &mut self.role else { return };
        // Until the witness knows of the pairing, the target could not lead without this node.
        if !matches!(leader.reliance, Reliance::Paired { .. }) {
            return;
        }
        let Some(transfer) = &mut leader.transfer else { return };
        let matched = leader.progress.get(&heard).map(|progress| progress.matched);
        if transfer.to == heard && !transfer.asked && matched == Some(last) {
            transfer.asked = true;
            leader.lease.end();
            self.send(heard, Message::TimeoutNow);
        }
    }

    pub(super) fn tick_transfer(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(transfer) = &mut leader.transfer else { return };
        transfer.elapsed += 1;
        if transfer.elapsed >= self.config.election_ticks {
            leader.failed_targets.insert(transfer.to);
            leader.transfer = None;
        }
    }

    /// Transfers leadership if this leader has lost its state machine. The target may have lost its
    /// own too, so the voters are tried in turn.
    pub(super) fn pass_log_on(&mut self, out: &mut Effects) {
        if self.can_lead() || self.transferring_to().is_some() {
            return;
        }
        let Role::Leader(leader) = &self.role else { return };
        let untried = self.most_caught_up_among(|id, _| !leader.failed_targets.contains(&id));
        let Some(to) = untried.or_else(|| self.most_caught_up()) else { return };
        if let Role::Leader(leader) = &mut self.role
            && untried.is_none()
        {
            leader.failed_targets.clear();
        }
        self.transfer(to, out);
    }
}
