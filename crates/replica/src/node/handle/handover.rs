//! Leadership transfers requested by an operator.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::Handle;
use crate::node::runtime::task::{Task, Waiter};
use crate::peers::TransferError;
use engine::Event;
use raft::types::NodeId;

/// Why leadership did not move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HandoverError {
    Refused(TransferError),
    /// No node leads, or this node cannot reach the leader.
    NoLeader,
    /// The transfer started, but its target did not become leader in time.
    TooLate(NodeId),
    Draining,
}

impl Handle {
    /// Moves leadership from this node to `to`, or to the voter that is most caught up. Returns
    /// which node is to lead.
    pub async fn hand_over(
        &self,
        to: Option<NodeId>,
        timeout: Duration,
    ) -> Result<NodeId, HandoverError> {
        let deadline = Instant::now() + timeout;
        let (waiter, answer) = Waiter::new(Waiter::Handover);
        let wish = Task::Event(Event::HandOver(to, waiter));
        self.shared.inbox.send(wish).await.map_err(|_| HandoverError::Draining)?;
        match timeout_at(deadline, answer).await {
            Ok(Ok(outcome)) => outcome.map_err(HandoverError::Refused),
            Ok(Err(_)) => Err(HandoverError::Draining),
            Err(_) => Err(HandoverError::NoLeader),
        }
    }

    /// Waits until this node knows that `target` leads.
    pub async fn wait_until_leads(
        &self,
        target: NodeId,
        timeout: Duration,
    ) -> Result<(), HandoverError> {
        let mut status = self.shared.status.clone();
        let leads = status.wait_for(|status| status.leader == Some(target.0));
        match tokio::time::timeout(timeout, leads).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(HandoverError::Draining),
            Err(_) => Err(HandoverError::TooLate(target)),
        }
    }
}
