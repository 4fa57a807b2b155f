//! Gives readers a view of the local state, once it is as current as they require.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout_at};

use super::{Handle, wait_for_leader};
use crate::node::runtime::inbox::SubmitError;
use crate::node::runtime::task::{Readable, Task};
use engine::{Unavailable, WriteError, proven_rules};
use raft::types::Rules;
use state::{Awaited, View};
use store::{Frozen, NextWrite};

/// How current a read must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// Sees every write that any node acknowledged before the read began (thesis 6.4).
    #[default]
    Linearizable,
    /// The same guarantee without a round trip while the leader's lease is valid. That relies on
    /// clocks (thesis 6.4.1).
    Lease,
    /// Reads the local state, which may be out of date.
    Stale,
}

/// Why a read was not served.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("the cluster has no leader that this node can reach")]
    NoLeader,
    #[error("this node is shutting down")]
    Draining,
    #[error(transparent)]
    Unavailable(Unavailable),
    #[error("too many reads are in flight")]
    Overloaded,
    #[error("the read was not confirmed in time")]
    TimedOut,
    #[error("this node's database was corrupt and is being rebuilt")]
    Rebuilding,
    /// The accounts could not be read from the database.
    #[error("{0}")]
    Corrupt(String),
}

/// For a read that precedes a write. Nothing was proposed yet.
impl From<ReadError> for WriteError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Draining => Self::Draining,
            ReadError::Unavailable(why) => Self::Unavailable(why),
            ReadError::Overloaded => Self::Overloaded,
            ReadError::NoLeader
            | ReadError::TimedOut
            | ReadError::Rebuilding
            | ReadError::Corrupt(_) => Self::NoLeader,
        }
    }
}

impl Handle {
    /// Reads the keys' pages on another thread. Entries have their own readers, and never wait for these.
    pub async fn read_pages(&self, view: View, keys: Vec<Vec<u8>>) {
        telemetry::metrics::install().page_cache.read_misses.increment(1);
        self.shared.preloads.record_miss();
        let permit = self.shared.page_readers.clone().acquire_owned().await;
        let read = crate::tasks::spawn_blocking(move || {
            view.read_pages(&keys.iter().map(Vec::as_slice).collect::<Vec<_>>());
            drop(permit);
        });
        drop(read.await);
    }

    /// The state to read from. While no node leads, a linearizable read waits until `timeout`. The
    /// accounts are at least as new as the view.
    pub async fn view(
        &self,
        consistency: Consistency,
        timeout: Duration,
    ) -> Result<View, ReadError> {
        if consistency == Consistency::Stale {
            return self.local_view();
        }
        let deadline = Instant::now() + timeout;
        let mut leader = self.shared.leader.clone();
        loop {
            if self.is_blocked() {
                return Err(ReadError::Unavailable(Unavailable::Blocked));
            }
            leader.mark_unchanged();
            match timeout_at(deadline, self.shared.batches.confirm_read(consistency)).await {
                Ok(Ok(Readable::Yes)) => {
                    let view = self.local_view()?;
                    if !self.is_initialized() {
                        self.shared.is_initialized.store(true, Ordering::Release);
                    }
                    return Ok(view);
                }
                Ok(Ok(Readable::No)) => {}
                Ok(Err(SubmitError::Full)) => return Err(ReadError::Overloaded),
                Ok(Err(SubmitError::Stopped)) => return Err(ReadError::Draining),
                Err(_) if self.is_blocked() => {}
                Err(_) if leader.borrow().is_none() => return Err(ReadError::NoLeader),
                Err(_) => return Err(ReadError::TimedOut),
            }
            if let Some(why) = self.unavailable() {
                return Err(ReadError::Unavailable(why));
            }
            if !wait_for_leader(&mut leader, deadline).await {
                return Err(ReadError::NoLeader);
            }
        }
    }

    /// [`Self::view`] with [`Consistency::Stale`], which never waits.
    pub fn local_view(&self) -> Result<View, ReadError> {
        let view = self.shared.accounts.guarded_view();
        let view = view.map_err(|error| ReadError::Corrupt(error.to_string()))?;
        Ok(view.ok_or(ReadError::Rebuilding)?.at(self.shared.time_ms.load(Ordering::Relaxed)))
    }

    /// Whether this node has applied its own admission to the cluster and replayed its log, or has
    /// caught up with a leader. Until then, the absence of a key or of accounts means nothing.
    #[must_use]
    pub fn is_initialized(&self) -> bool {
        self.shared.is_initialized.load(Ordering::Acquire)
    }

    /// The feature version for a request that needs `wanted`. It is lower only if the cluster's was
    /// lower at some moment of this call: see [`proven_rules`].
    pub async fn rules_for(&self, wanted: Rules, timeout: Duration) -> Result<Rules, ReadError> {
        if let Some(rules) = proven_rules(&self.stale_view(), wanted) {
            return Ok(rules);
        }
        // Boxed, so that other requests do not pay for its size.
        Ok(Box::pin(self.view(Consistency::Linearizable, timeout)).await?.rules().min(wanted))
    }

    /// The local state, which may be empty, outdated or half rebuilt. Use it for estimates and for
    /// facts that stay true once seen, never for a response or to conclude that something is absent.
    #[must_use]
    pub fn stale_view(&self) -> View {
        View::new(self.shared.published.snapshot()).at(self.shared.time_ms.load(Ordering::Relaxed))
    }

    /// A snapshot of the local state for a long-running reader.
    pub async fn freeze(&self) -> Result<Frozen, ReadError> {
        let (reply, frozen) = oneshot::channel();
        self.shared.inbox.send(Task::Freeze(reply)).await.map_err(|_| ReadError::Draining)?;
        frozen.await.map_err(|_| ReadError::Draining)?.ok_or(ReadError::Rebuilding)
    }

    /// Waits until this replica has applied entry `revision`. Returns `false` if that takes longer
    /// than `timeout`.
    pub async fn reached(&self, revision: u64, timeout: Duration) -> bool {
        self.until(timeout, |view| view.applied().0 >= revision).await
    }

    /// Waits until `predicate` holds for the local state. Returns `false` on timeout.
    pub async fn until(&self, timeout: Duration, predicate: impl Fn(&View) -> bool) -> bool {
        if predicate(&self.stale_view()) {
            return true;
        }
        let (deadline, mut applied) = (Instant::now() + timeout, self.applied());
        while !predicate(&self.stale_view()) {
            if !matches!(timeout_at(deadline, applied.changed()).await, Ok(Ok(()))) {
                return false;
            }
        }
        true
    }

    /// Waits until `subject` may have changed. Other writes do not wake the caller.
    pub fn next_write(&self, subject: Awaited<'_>) -> NextWrite {
        subject.next_write(&self.shared.published)
    }

    /// Subscribes to the last applied index.
    #[must_use]
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.shared.applied.clone()
    }

    /// The newest revision that this node knows of. It has applied it, or a leader sent it along
    /// with the answer to a forwarded command.
    #[must_use]
    pub fn known_revision(&self) -> u64 {
        self.stale_view().revision().max(self.shared.leader_revision.load(Ordering::Relaxed))
    }
}
