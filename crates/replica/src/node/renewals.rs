//! Collects renewals of leases, so that the log gets one entry for many of them.
//!
//! Ten thousand services that renew their leases every ten seconds would be a thousand entries a
//! second. So the leader writes the first renewal at once, and those that arrive in the next moment
//! together. Each client is answered when the entry with its renewal was applied. So no renewal is
//! lost with the leader.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::handle::{Handle, WriteError};
use super::waiter::Proposed;
use crate::tasks;
use state::{Applied, Command, Request};

/// The pause between two entries with renewals.
const INTERVAL: Duration = Duration::from_millis(200);
/// Most leases in one entry. The next entry follows without a pause.
pub const RENEWALS_MAX: usize = 4096;

/// The outcome of a proposal on this node.
type Outcome = Result<Proposed, WriteError>;

/// Renewals that wait for the next entry.
#[derive(Debug, Default)]
pub(super) struct Renewals(Mutex<Queue>);

#[derive(Debug, Default)]
struct Queue {
    waiting: VecDeque<Renewal>,
    /// A task is writing renewals, and will look here again.
    is_served: bool,
}

#[derive(Debug)]
struct Renewal {
    ids: Vec<u64>,
    deadline: Instant,
    reply: oneshot::Sender<Outcome>,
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

    /// Takes as many renewals as one entry may have, and says whether some are left. If there are
    /// none, the task has to end.
    fn take(&self) -> (Vec<Renewal>, bool) {
        let mut queue = self.queue();
        let mut leases = 0;
        let fits = |renewal: &Renewal| {
            leases += renewal.ids.len();
            leases <= RENEWALS_MAX
        };
        let count = queue.waiting.iter().map(fits).take_while(|fits| *fits).count();
        let count = count.max(1).min(queue.waiting.len());
        queue.is_served = count > 0;
        let taken = queue.waiting.drain(..count).collect();
        (taken, !queue.waiting.is_empty())
    }
}

/// No lease has this id.
const NO_LEASE: u64 = 0;

impl Handle {
    /// The leases to renew, if the request does nothing else. The entry has no owner, so leases of
    /// others are left out here.
    pub(super) fn renewed_by(&self, request: &Request) -> Option<Vec<u64>> {
        let Request { once: None, fence: None, command: Command::KeepAlive { ids }, owner, .. } =
            request
        else {
            return None;
        };
        let view = self.stale_view();
        let own = |id: &u64| if view.is_foreign(*id, owner.as_ref()) { NO_LEASE } else { *id };
        Some(ids.iter().map(own).collect())
    }

    /// Renews leases on the leader, together with the renewals of other clients.
    pub(super) async fn renew(&self, ids: Vec<u64>, deadline: Instant) -> Outcome {
        let (reply, outcome) = oneshot::channel();
        if self.shared.renewals.add(Renewal { ids, deadline, reply }) {
            // A task of its own, because the client may close the connection.
            tasks::spawn(self.clone().write_renewals());
        }
        match timeout_at(deadline, outcome).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) => Err(WriteError::Unknown("the node stopped")),
            Err(_) => Err(WriteError::Unknown("not confirmed in time")),
        }
    }

    async fn write_renewals(self) {
        loop {
            let next = Instant::now() + INTERVAL;
            let (renewals, more) = self.shared.renewals.take();
            let Some(deadline) = renewals.iter().map(|renewal| renewal.deadline).max() else {
                return;
            };
            let ids = renewals.iter().flat_map(|renewal| renewal.ids.iter().copied()).collect();
            let command = Command::KeepAlive { ids };
            answer(renewals, &self.propose_here(command.encode(), deadline).await);
            if !more {
                sleep_until(next).await;
            }
        }
    }
}

/// Gives each client its part of the outcome.
fn answer(renewals: Vec<Renewal>, outcome: &Outcome) {
    let mut rest = match outcome {
        Ok(Proposed::Applied(Applied::KeptAlive { ttls_ms })) => Some(&ttls_ms[..]),
        Ok(_) | Err(_) => None,
    };
    for Renewal { ids, reply, .. } in renewals {
        let part = rest.and_then(|ttls| ttls.split_at_checked(ids.len()));
        rest = part.map(|(_, rest)| rest);
        let own = part
            .map(|(own, _)| Ok(Proposed::Applied(Applied::KeptAlive { ttls_ms: own.to_vec() })));
        // The client may have disconnected.
        drop(reply.send(own.unwrap_or_else(|| outcome.clone())));
    }
}
