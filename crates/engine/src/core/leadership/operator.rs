//! Validates a leadership transfer that an operator requests.

use super::Cause;
use crate::core::Core;
use crate::core::availability::STALL_US;
use crate::membership::TransferError;
use crate::messages::{Actions, Answer};
use raft::message::Input;
use raft::progress::ReplicationState;
use raft::types::NodeId;
use store::StoreError;

/// A voter that lacks more entries than this can hardly catch up within an election timeout, and
/// writes have to wait meanwhile.
const BEHIND_MAX: u64 = 1024;

impl<W> Core<W> {
    /// Starts a leadership transfer and responds with its target. The caller learns whether it
    /// succeeded by watching who becomes leader.
    pub(in crate::core) fn hand_over(
        &mut self,
        to: Option<NodeId>,
        waiter: W,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        let outcome = self.requested_target(to);
        if let Ok(to) = outcome {
            self.begin_handover(Cause::Operator, to);
            self.step_raft(Input::Transfer { to }, actions)?;
        }
        actions.answers.push((waiter, Answer::HandingOver(outcome)));
        Ok(())
    }

    fn requested_target(&self, to: Option<NodeId>) -> Result<NodeId, TransferError> {
        if !self.raft.is_leader() {
            return Err(TransferError::NotLeader(self.raft.leader()));
        }
        let membership = self.raft.membership();
        let Some(to) = to else {
            let alone = membership.voters.iter().all(|id| *id == self.us.node);
            let why = if alone { TransferError::Alone } else { TransferError::AllUnreachable };
            let under_way = self.raft.transferring_to();
            return under_way
                .or_else(|| self.facts().best_target(Cause::Operator, None))
                .ok_or(why);
        };
        if to == self.us.node {
            return Ok(to); // this node leads already
        }
        if !membership.members().contains(&to) {
            return Err(TransferError::NotAMember(to));
        }
        if !membership.voters.contains(&to) {
            return Err(TransferError::Learner(to));
        }
        let Some((_, progress)) = self.raft.progress().find(|(id, _)| *id == to) else {
            return Err(TransferError::Unreachable(to));
        };
        if !self.raft.is_heard(to) {
            return Err(TransferError::Unreachable(to));
        }
        // A new leader does not know yet which entries its followers have. While it probes a
        // follower, it optimistically uses the probe position.
        let (holds, reachable) = match progress.flow {
            ReplicationState::Replicate { .. } => (progress.matched, true),
            ReplicationState::Probe { .. } => (progress.next.prev(), true),
            ReplicationState::Snapshot { .. } => (progress.matched, false),
        };
        let behind = self.raft.last().index.0.saturating_sub(holds.0);
        let is_stalled = self.stalled(to).is_some_and(|it| it.duration_us >= STALL_US);
        if behind > BEHIND_MAX || !reachable || is_stalled {
            return Err(TransferError::Behind(to, behind));
        }
        Ok(to)
    }
}
