//! Graceful shutdown: transfers leadership, then ends the streams of clients and peers.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{Consistency, Handle, ReadError};
use crate::node::runtime::status::{RoleName, Status};
use crate::node::runtime::task::Task;
use crate::tasks;
use engine::Event;
use raft::Standing;
use raft::types::NodeId;
use state::Command;

/// How long a former leader keeps serving after it learns of the next leader. Other nodes may learn
/// of it later, or still have commands in flight to this node.
const LEADER_SPREAD: Duration = Duration::from_millis(100);
/// A restart may prolong TTLs by this much, so a shutdown soon after a write needs no entry of its own.
const UNSAVED_MAX_MS: u64 = 1000;
/// How long a shutdown waits for its entry.
const LAST_ENTRY_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a node with watches waits for the end of an election. Operators often transfer leadership just
/// before a stop, and the new leader may still be connecting.
const ELECTION_WAIT: Duration = Duration::from_millis(500);
/// How long a leader waits for its successor. If the transfer fails, Raft aborts it and the other nodes
/// elect a leader.
const HANDOVER_WAIT: Duration = Duration::from_secs(2);
/// How much longer it waits for the witness's record without which its partner cannot lead alone.
const PAIRING_WAIT: Duration = Duration::from_secs(4);
/// A draining node keeps its clients only while it applies the leader's changes within this time.
const STALENESS_MAX: Duration = Duration::from_secs(1);

impl Handle {
    /// Prepares the shutdown: `/readyz` fails and leadership is handed over, so that clients find a leader
    /// on their next node. Requests are still served, for as long as this node has a leader. If no other
    /// node leads, watches end at once. Otherwise the caller may take its time: see [`Self::until_outdated`].
    ///
    /// If this node led, it returns only when its followers had time to learn of the next leader.
    /// If they still had commands on the way to this node when its connections close, the outcome
    /// of those commands would be unknown.
    pub async fn drain(&self) {
        self.shared.draining_since.get_or_init(Instant::now);
        if self.shared.changes.has_watches() {
            let mut leader = self.shared.leader.clone();
            drop(tokio::time::timeout(ELECTION_WAIT, leader.wait_for(Option::is_some)).await);
        }
        self.write_last_entry().await;
        self.give_up_leadership().await;
        if !self.is_other_node(*self.shared.leader.borrow()) {
            self.release_clients();
        }
        let (mut leader, batches) = (self.shared.leader.clone(), Arc::clone(&self.shared.batches));
        tasks::spawn(async move {
            // The first error means that the node is gone, and the second that it was drained before.
            drop(leader.wait_for(Option::is_none).await);
            let _ = batches.isolated.set(());
        });
    }

    /// Waits until the clients of a draining node would be better off elsewhere, because it follows no
    /// leader or does not receive its changes. The leader cannot replace a broken connection any more.
    pub async fn until_outdated(&self) {
        let mut leader = self.shared.leader.clone();
        let falls_behind = async {
            while self.view(Consistency::Linearizable, STALENESS_MAX).await.is_ok() {
                tokio::time::sleep(STALENESS_MAX / 4).await;
            }
        };
        tokio::select! {
            biased;
            _ = self.leaving() => {}
            _ = leader.wait_for(|leader| !self.is_other_node(*leader)) => {}
            () = falls_behind => {}
        }
    }

    /// Ends the remaining watches. If this node was elected as the last resort since [`Self::drain`], it
    /// hands over again.
    pub async fn finish_drain(&self) {
        let has_followed = !*self.shared.released.borrow();
        self.release_clients();
        if self.is_draining() && has_followed && self.status().role == RoleName::Leader {
            self.give_up_leadership().await;
        }
    }

    fn is_other_node(&self, leader: Option<NodeId>) -> bool {
        leader.is_some_and(|leader| leader != self.shared.us.node)
    }

    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.draining_since().is_some()
    }

    #[must_use]
    pub fn draining_since(&self) -> Option<Instant> {
        self.shared.draining_since.get().copied()
    }

    /// Waits until all clients have to use another node, because this one shuts down or is unavailable.
    pub async fn leaving(&self) -> ReadError {
        let (mut released, mut unavailable) =
            (self.shared.released.subscribe(), self.availability());
        tokio::select! {
            // An error means that the node is gone.
            _ = released.wait_for(|released| *released) => ReadError::Draining,
            why = unavailable.wait_for(Option::is_some) => {
                why.ok().and_then(|why| *why).map_or(ReadError::Draining, ReadError::Unavailable)
            }
        }
    }

    /// Waits until the node stops.
    pub async fn stopped(&self) {
        let mut stopping = self.shared.stopping.subscribe();
        // An error means that the node is gone.
        drop(stopping.wait_for(|stopping| *stopping).await);
    }

    /// Ends watches and the streams of peers. They would otherwise never end by themselves, and the
    /// listener waits for all connections.
    pub fn end_streams(&self) {
        self.release_clients();
        self.shared.stopping.send_replace(true);
    }

    fn release_clients(&self) {
        self.shared.changes.end();
        self.shared.released.send_replace(true);
    }

    /// An empty entry stores the replicated clock. Followers do this too, because the leader has no quorum
    /// if it is the last node to stop.
    ///
    /// In an idle cluster, it also makes the leader connect before the port closes. Watches need that
    /// connection until they are released.
    async fn write_last_entry(&self) {
        let needs_connection =
            self.shared.changes.has_watches() && self.is_other_node(*self.shared.leader.borrow());
        let is_due = needs_connection || self.stale_view().unsaved_ms() > UNSAVED_MAX_MS;
        if is_due && self.status().leader.is_some() && self.unavailable().is_none() {
            // A failure only prolongs TTLs, as a crash does, or ends the watches sooner.
            let arrived = async {
                drop(self.propose(Command::Batch(Vec::new()), LAST_ENTRY_TIMEOUT).await);
                drop(self.view(Consistency::Linearizable, LAST_ENTRY_TIMEOUT).await);
            };
            drop(tokio::time::timeout(LAST_ENTRY_TIMEOUT, arrived).await);
        }
    }

    async fn give_up_leadership(&self) {
        let led = self.status().role == RoleName::Leader;
        let step_down = Task::Event(Event::StepDown);
        if self.shared.inbox.send(step_down).await.is_err() {
            return;
        }
        let mut status = self.shared.status.clone();
        let alone = |status: &Arc<Status>| status.members.iter().filter(|m| m.voter).count() < 2;
        let is_over = |status: &Arc<Status>| {
            let another = status.role != RoleName::Leader && (!led || status.leader.is_some());
            another || alone(status)
        };
        drop(tokio::time::timeout(HANDOVER_WAIT, status.wait_for(is_over)).await);
        let paired = status.wait_for(|status| is_over(status) || !awaits_paired_record(status));
        drop(tokio::time::timeout(PAIRING_WAIT, paired).await);
        let last = Arc::clone(&status.borrow());
        if led && is_over(&last) && !alone(&last) {
            tokio::time::sleep(LEADER_SPREAD).await;
        }
    }
}

/// Whether this node leads with a partner that the witness would not elect yet. A stopping leader stays solo
/// only if its partner does not respond.
fn awaits_paired_record(status: &Status) -> bool {
    status.witness.as_ref().is_some_and(|witness| {
        matches!(witness.standing, Some(Standing::Pairing | Standing::Paired))
            && !witness.names_both
    })
}
