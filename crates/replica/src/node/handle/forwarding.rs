//! Forwards a follower's writes to the leader.
//!
//! Renewals of one caller that are ready at the same time travel as one command. So the busier a
//! follower is, the less each renewal costs. No timer is involved, and a batch waits for the
//! previous one only if that was full.

use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};

use super::Handle;
use crate::peers::RelayError;
use crate::tasks;
use engine::{Attempt, PendingWrite, RenewalAuthority, RenewalQueue, WriteError, WriteReceipt};
use raft::types::NodeId;

/// The leader, the caller, and what the leader checks.
type Key = (NodeId, u64, RenewalAuthority);
/// The deadline of each request, and where its result goes.
type Queue = RenewalQueue<(Instant, oneshot::Sender<Attempt>)>;

/// The batches that further renewals can join.
#[derive(Debug, Default)]
pub(crate) struct ForwardedRenewals(Mutex<HashMap<Key, Queue>>);

impl ForwardedRenewals {
    fn open(&self) -> MutexGuard<'_, HashMap<Key, Queue>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Handle {
    pub(super) async fn forward(
        &self,
        leader: NodeId,
        write: &PendingWrite,
        caller: u64,
        deadline: Instant,
    ) -> Attempt {
        let Some(renewal) = write.renewal() else {
            return self.forward_one(leader, write, caller, deadline).await;
        };
        let key = (leader, caller, renewal.authority.clone());
        let (reply, attempt) = oneshot::channel();
        let is_first = {
            let mut open = self.shared.forwarded_renewals.open();
            open.entry(key.clone()).or_default().add(renewal.ids.clone(), (deadline, reply))
        };
        if is_first {
            tasks::spawn(self.clone().forward_renewals(key, write.clone()));
        }
        timeout_at(deadline, attempt).await.ok().and_then(Result::ok).ok_or(RelayError::Lost)?
    }

    async fn forward_renewals(self, key: Key, first: PendingWrite) {
        tokio::task::yield_now().await;
        let mut queue = self.shared.forwarded_renewals.open().remove(&key).unwrap_or_default();
        let (leader, caller, _) = key;
        loop {
            let (renewals, batch) = queue.take();
            let deadline = renewals.iter().map(|(_, (deadline, _))| *deadline).max();
            let Some(deadline) = deadline else { return };
            let attempt = self.forward_one(leader, &first.renewing(&batch), caller, deadline).await;
            let attempt = attempt.map(|(applied, receipt)| (batch.split(applied), receipt));
            for (ids, (_, reply)) in renewals {
                let own = attempt.as_ref().map_err(WriteError::clone);
                // The client may have disconnected.
                drop(
                    reply.send(
                        own.map(|(split, it)| (split(&ids), WriteReceipt { steps: 0, ..*it })),
                    ),
                );
            }
        }
    }

    async fn forward_one(
        &self,
        leader: NodeId,
        write: &PendingWrite,
        caller: u64,
        deadline: Instant,
    ) -> Attempt {
        let left = || deadline.saturating_duration_since(Instant::now());
        let mut known = self.shared.leader.clone();
        let permit = self.shared.peers.forward_permit(leader, caller, write.is_urgent());
        // A rejection is better than an unknown outcome, except for what is safe to repeat.
        let wait = if write.is_urgent() { left() } else { left() * 3 / 4 };
        let permit = tokio::select! {
            biased;
            permit = timeout(wait, permit) => permit.map_err(|_| WriteError::Overloaded)?,
            _ = known.wait_for(|known| *known != Some(leader)) => None,
        };
        let permit = permit.ok_or(WriteError::NotLeader(None))?;
        let attempt = tokio::select! {
            biased;
            attempt = permit.send(write.payload(), left(), self.trace.as_deref()) => attempt,
            Ok(_) = known.wait_for(|known| write.abandons_forward(leader, *known)) => {
                Err(WriteError::LEADER_CHANGED)
            }
        };
        if let Ok((_, seen)) = &attempt {
            self.shared.leader_revision.fetch_max(seen.revision, Ordering::Relaxed);
        }
        attempt
    }
}
