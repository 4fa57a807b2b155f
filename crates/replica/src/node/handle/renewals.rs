//! Collects renewals of leases, so that the log gets one entry for many of them.
//!
//! The leader writes a renewal at once. Those that arrive while that entry is in flight share the
//! next one, which names each lease once. Each client is answered when the entry with its renewal
//! was applied. So no renewal is lost with the leader.
//!
//! A batch that the stored expiries already cover needs only a linearizable read. It is as safe as
//! a logged one, because every later leader has those expiries too.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::{Consistency, Handle};
use crate::node::runtime::status::RoleName;
use crate::peers::LeaderPosition;
use crate::tasks;
use engine::{RenewalBatch, WriteError, WriteResult};
use raft::types::NodeId;
use state::{Applied, Command, Request, Table, View};

/// Renewals that wait for the next entry.
#[derive(Debug, Default)]
pub(crate) struct Renewals(Mutex<Queue>);

#[derive(Debug, Default)]
struct Queue {
    waiting: VecDeque<Renewal>,
    /// A task is proposing renewals and will check the queue again.
    is_served: bool,
}

#[derive(Debug)]
struct Renewal {
    ids: Vec<u64>,
    deadline: Instant,
    reply: oneshot::Sender<WriteResult>,
}

impl Renewals {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a renewal. Returns whether the caller has to start the task that writes it.
    fn add(&self, renewal: Renewal) -> bool {
        let mut queue = self.queue();
        queue.waiting.push_back(renewal);
        !std::mem::replace(&mut queue.is_served, true)
    }

    /// Takes as many renewals as one entry may have. If there are none, the task has to end.
    fn take(&self) -> (Vec<Renewal>, RenewalBatch) {
        let (mut queue, mut batch) = (self.queue(), RenewalBatch::default());
        let count = queue.waiting.iter().take_while(|renewal| batch.add(&renewal.ids)).count();
        queue.is_served = count > 0;
        (queue.waiting.drain(..count).collect(), batch)
    }
}

/// No lease has this id.
const NO_LEASE: u64 = 0;

/// A request that only renews leases, so that it can share an entry with others.
#[derive(Debug)]
pub(super) struct PlainRenewal {
    ids: Vec<u64>,
    /// See [`Request::lease_scope`].
    scope: Option<Bytes>,
    accounts_version: Option<u64>,
}

impl PlainRenewal {
    pub(super) fn of(request: &Request) -> Option<Self> {
        let Request { idempotency: None, fence: None, command: Command::KeepAlive { ids }, .. } =
            request
        else {
            return None;
        };
        Some(Self {
            ids: ids.clone(),
            scope: request.lease_scope().cloned(),
            accounts_version: request.accounts_version,
        })
    }

    /// The rejection if the accounts in `view` are newer than those that authorized the renewal.
    fn outdated(&self, view: &View) -> Option<Applied> {
        let authorized = self.accounts_version?;
        let version = view.catalog_version(Table::Accounts).unwrap_or(u64::MAX);
        (version > authorized).then_some(Applied::AccountsChanged { version })
    }
}

impl Handle {
    /// The local state, if this node leads and has applied all entries of earlier leaders.
    fn leader_view(&self) -> Option<View> {
        let view = self.local_view().ok()?;
        let status = self.shared.status.borrow();
        (status.role == RoleName::Leader && view.applied_term() == status.term).then_some(view)
    }

    /// Renews leases in a shared entry. That entry names no caller, so the owner and the accounts are
    /// checked here instead of in the state machine. Returns `None` if this node's state is not
    /// current enough for that.
    pub(super) async fn renew_in_batch(
        &self,
        renewal: &PlainRenewal,
        deadline: Instant,
    ) -> Option<WriteResult> {
        let view = self.leader_view()?;
        if let Some(rejection) = renewal.outdated(&view) {
            return Some(Ok(rejection));
        }
        let scope = renewal.scope.as_ref();
        let own = |id: &u64| if view.is_foreign(*id, scope) { NO_LEASE } else { *id };
        let ids = renewal.ids.iter().map(own).collect();
        drop(view);
        let renewed = self.renew(ids, deadline).await;
        // A deposed leader can renew without the log, after it has caught up with its successor.
        Some(renewed.map(|renewed| renewal.outdated(&self.stale_view()).unwrap_or(renewed)))
    }

    /// Renews leases on the leader, together with the renewals of other clients.
    async fn renew(&self, ids: Vec<u64>, deadline: Instant) -> WriteResult {
        let (reply, outcome) = oneshot::channel();
        if self.shared.renewals.add(Renewal { ids, deadline, reply }) {
            // Use a separate task, because this future is dropped if the client disconnects.
            tasks::spawn(self.clone().write_renewals());
        }
        match timeout_at(deadline, outcome).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) => Err(WriteError::Unknown("the node stopped")),
            Err(_) => Err(WriteError::Unknown("not confirmed in time")),
        }
    }

    async fn renew_without_log(&self, batch: &RenewalBatch, deadline: Instant) -> Option<Applied> {
        let (ids, stale) = (batch.ids(), self.stale_view());
        // Most batches are not covered, and should not wait for a read first.
        stale.covered_renewal(&ids, stale.time_ms()).filter(|_| !ids.is_empty())?;
        drop(stale);
        let timeout = deadline.saturating_duration_since(Instant::now());
        let view = self.view(Consistency::Linearizable, timeout).await.ok()?;
        view.covered_renewal(&ids, self.shared.read_time_ms.load(Ordering::Relaxed))
    }

    async fn write_renewals(self) {
        loop {
            let (renewals, batch) = self.shared.renewals.take();
            let Some(deadline) = renewals.iter().map(|renewal| renewal.deadline).max() else {
                return;
            };
            let outcome = match self.renew_without_log(&batch, deadline).await {
                Some(applied) => Ok(applied),
                None => self.propose_here(batch.command().encode(), deadline).await,
            };
            let split = outcome.map(|applied| batch.split(applied));
            for Renewal { ids, reply, .. } in renewals {
                let own = split.as_ref().map(|split| split(&ids)).map_err(WriteError::clone);
                // The client may have disconnected.
                drop(reply.send(own));
            }
        }
    }

    /// Waits for a forwarded renewal. Returns [`WriteError::LEADER_CHANGED`], which the caller
    /// retries, if the outcome is unknown or another node becomes leader first.
    pub(super) async fn unless_lost(
        &self,
        forward: impl Future<Output = WriteResult<(Applied, LeaderPosition)>>,
        leader: NodeId,
    ) -> WriteResult<(Applied, LeaderPosition)> {
        let mut status = self.shared.status.clone();
        let replaced = status.wait_for(|status| status.leader.is_some_and(|new| new != leader.0));
        tokio::select! {
            biased;
            reply = forward => match reply {
                Err(WriteError::Unknown(_)) => Err(WriteError::LEADER_CHANGED),
                reply => reply,
            },
            _ = replaced => Err(WriteError::LEADER_CHANGED),
        }
    }
}
