//! Changes of the membership, and operator requests that are forwarded to another node.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};

use super::{Consistency, Handle, ReadError, wait_for_leader};
use crate::node::runtime::task::{Task, Waiter};
use crate::peers::{RelayError, Relayed};
use engine::bootstrap::StoredData;
use engine::{Event, MemberChange, MembershipError};
use raft::types::{Index, NodeId};

impl Handle {
    /// Whether a server responds at `url`, even one that is waiting for its cluster.
    pub async fn is_listening(&self, url: &str) -> bool {
        self.shared.peers.is_listening(url).await
    }

    /// Forwards an operator's request to another node and returns its response.
    pub async fn relay(
        &self,
        to: NodeId,
        method: &str,
        path: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Relayed, RelayError> {
        self.relay_as(None, to, method, path, body, timeout).await
    }

    /// Like [`Handle::relay`], with a value for the header [`crate::peers::AUTHOR`].
    pub async fn relay_as(
        &self,
        author: Option<&str>,
        to: NodeId,
        method: &str,
        path: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Relayed, RelayError> {
        let origin = (self.trace.as_deref(), author);
        self.shared.peers.relay(to, method, path, body, timeout, origin).await
    }

    /// Whether `tls.extra_hosts` has this host, according to the local state.
    #[must_use]
    pub fn has_extra_host(&self, host: &str) -> bool {
        self.shared.settings.has_extra_host(host)
    }

    /// The incarnation of this node's data directory, and what the directory holds.
    pub(crate) fn stored_data(&self) -> (u64, StoredData) {
        let commit = self.status().commit_index;
        let chain = self.shared.archive_log.chain(commit);
        (self.shared.us.incarnation, StoredData { cluster: self.cluster_id(), commit, chain })
    }

    /// Waits until the leader changes, or for a short while.
    pub async fn wait_for_leader_change(&self, deadline: Instant) {
        let mut leader = self.shared.leader.clone();
        leader.mark_unchanged();
        wait_for_leader(&mut leader, deadline).await;
    }

    /// Waits until the status reflects all acknowledged membership changes. The status can lag the
    /// state by a few ticks.
    pub async fn wait_for_members(&self, timeout: Duration) -> Result<(), ReadError> {
        let (deadline, mut status) = (Instant::now() + timeout, self.shared.status.clone());
        let applied = self.view(Consistency::Linearizable, timeout).await?.applied().0;
        match timeout_at(deadline, status.wait_for(|it| it.applied_index >= applied)).await {
            Ok(reached) => reached.map(drop).map_err(|_| ReadError::Draining),
            Err(_) => Err(ReadError::TimedOut),
        }
    }

    /// Checks that every voter whose address changes responds at the new one. A voter with a wrong
    /// address cannot contribute to a quorum, and without a quorum the change cannot be reverted.
    pub async fn check_addresses(&self, change: &MemberChange) -> Result<(), MembershipError> {
        let members = self.shared.status.borrow().members.clone();
        for (id, url) in change.addresses() {
            let moves = members.iter().any(|it| it.id == id.0 && it.voter && it.url != url);
            if moves && let Err(why) = self.shared.peers.check_address(id, url).await {
                return Err(MembershipError::Refused(format!(
                    "{why}, so node {} would be lost; if that is its address and the node is \
                     stopped, repeat this with \"force\": true",
                    id.0
                )));
            }
        }
        Ok(())
    }

    /// Changes the membership if this node leads. Returns when the change is complete, including
    /// both steps of a joint one. `false`: the membership already matched.
    ///
    /// # Errors
    /// See [`MembershipError`]; all but `Unknown` mean that nothing was changed.
    pub async fn change_members(
        &self,
        change: MemberChange,
        author: &str,
        timeout: Duration,
    ) -> Result<bool, MembershipError> {
        let deadline = Instant::now() + timeout;
        let mut status = self.shared.status.clone();
        let mut leader = self.shared.leader.clone();
        let index = loop {
            leader.mark_unchanged();
            match self.change_once(change.clone(), author, deadline).await {
                Ok(index) => break index,
                Err(MembershipError::Unchanged) => return Ok(false),
                // Both conditions are transient.
                Err(MembershipError::Busy(_) | MembershipError::NotLeader(None))
                    if wait_for_leader(&mut leader, deadline).await => {}
                Err(why) => return Err(why),
            }
        };
        let done =
            status.wait_for(|status| status.applied_index >= index.0 && status.joint.is_none());
        match timeout_at(deadline, done).await {
            Ok(Ok(_)) => Ok(true),
            Ok(Err(_)) | Err(_) => Err(MembershipError::Unknown("its last step is in progress")),
        }
    }

    async fn change_once(
        &self,
        change: MemberChange,
        author: &str,
        deadline: Instant,
    ) -> Result<Index, MembershipError> {
        let (waiter, answer) = Waiter::new(Waiter::Change);
        let stopped = MembershipError::Unknown("the node stopped");
        // The rest of the time is for the commit, or for a rejection to reach the client.
        let patience = deadline.saturating_duration_since(Instant::now()) / 4 * 3;
        let task = Task::Event(Event::ChangeMembers(waiter, change, author.to_owned(), patience));
        if self.shared.inbox.send(task).await.is_err() {
            return Err(MembershipError::NotLeader(None));
        }
        match timeout_at(deadline, answer).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) => Err(stopped),
            Err(_) => Err(MembershipError::Unknown("timed out")),
        }
    }
}
