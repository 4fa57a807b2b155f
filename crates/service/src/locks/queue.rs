//! Waiting for a lock.
//!
//! The queue is part of the replicated state, so a waiting request only reads this replica each
//! time its place may change. [`QueuedLock`] owns the place in the queue and releases it however
//! the wait ends, unless the client gets the lock or asked to stay queued. A lease that was created
//! for the lock is kept alive during the wait, since the client does not know it yet. If this node
//! crashes, the lease ends, and the place in the queue with it.
//!
//! If this node hangs, the client retries on another node and resumes the same place in the queue.
//! When this node recovers and finds the client gone, it must not release that place.

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::LockOptions;
use crate::error::ApiError;
use crate::{RequestContext, log_late};
use replica::node::{Handle, ReadError, WriteError};
use replica::tasks;
use state::{Applied, Awaited, Claim, Command};

/// Pause before the next attempt to leave the queue, if the node could not take the command.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// A node that notices a timeout this late was hung. No client retries on another node sooner.
const LATE: Duration = Duration::from_secs(1);
/// How long a node needs after a hang to detect disconnected clients.
const NOTICE: Duration = Duration::from_millis(500);

/// A place in the queue of a lock. It is released on drop.
pub(crate) struct QueuedLock {
    handle: Handle,
    name: Bytes,
    ticket: u64,
    lease: u64,
    /// When the wait is over.
    deadline: Instant,
    /// From then on, the client may have retried on another node.
    late_at: Instant,
    /// Set if an earlier request with the same idempotency key has taken the place.
    replayed_at: Option<Instant>,
    /// How long releasing the place may take.
    release_timeout: Duration,
    /// The client is responsible for the place, so it is not released on drop.
    is_claimed: bool,
}

/// Why a wait ended without the lock.
pub(crate) enum WaitError {
    /// The lease expired, or another request has released the place or taken it over.
    Removed,
    TimedOut,
    Disconnected,
    /// This node is shutting down.
    Draining,
    /// The client may not take the lock any more.
    Revoked(ApiError),
    /// This node cannot read its database, or its clients have to use another one.
    Unreadable(ApiError),
}

impl QueuedLock {
    pub(crate) fn new(
        context: &RequestContext,
        name: Bytes,
        (ticket, lease): (u64, u64),
        wait: Duration,
        options: &LockOptions,
    ) -> Self {
        let now = Instant::now();
        Self {
            handle: context.handle.clone(),
            name,
            ticket,
            lease,
            deadline: now + wait,
            // The node may have hung while it proposed the request.
            late_at: options.asked_at + wait + LATE,
            replayed_at: context.origin.replay.get().map(|_| now),
            release_timeout: context.config.limits.request_timeout,
            is_claimed: options.stay_queued,
        }
    }

    /// Whether the client may have resumed the place on another node. If this node hung before it
    /// read the request, only the replay shows that, with a client that is gone at once.
    fn is_late(&self) -> bool {
        let now = Instant::now();
        now > self.late_at || self.replayed_at.is_some_and(|at| now < at + NOTICE)
    }

    /// Waits until the place is at the head of the queue, which makes the client the holder.
    /// `new_lease_ttl` is set if the lease was created for the lock.
    pub(crate) async fn wait(
        &self,
        new_lease_ttl: Option<Duration>,
        disconnected: impl Future<Output = ()>,
        leaving: impl Future<Output = ReadError>,
    ) -> Result<Claim, WaitError> {
        let mut disconnected = pin!(disconnected);
        let ended = tokio::select! {
            biased;
            result = self.watch() => result,
            why = leaving => Err(WaitError::Unreadable(why.into())),
            () = &mut disconnected => Err(WaitError::Disconnected),
            () = sleep_until(self.deadline) => Err(WaitError::TimedOut),
            never = self.keep_alive(new_lease_ttl) => match never {},
        };
        let is_gone = matches!(ended, Err(WaitError::Disconnected));
        let timed_out = matches!(ended, Err(WaitError::TimedOut));
        if self.is_late() && (is_gone || timed_out && timeout(NOTICE, disconnected).await.is_ok()) {
            return Err(WaitError::Removed);
        }
        ended
    }

    async fn watch(&self) -> Result<Claim, WaitError> {
        let mut applied = self.handle.applied();
        // Until then this replica does not know the place.
        if applied.wait_for(|applied| *applied >= self.ticket).await.is_err() {
            return Err(WaitError::Draining);
        }
        loop {
            let place = Awaited::QueuedClaim { name: &self.name, ticket: self.ticket };
            let written = self.handle.next_write(place);
            match self.read_claim() {
                Ok(None) => return Err(WaitError::Removed),
                Ok(Some(claim)) if claim.token != 0 => return Ok(claim),
                Ok(Some(_)) => {}
                Err(error) => return Err(WaitError::Unreadable(error)),
            }
            written.await;
        }
    }

    fn read_claim(&self) -> Result<Option<Claim>, ApiError> {
        Ok(self.handle.local_view()?.claim(&self.name, self.ticket)?)
    }

    async fn keep_alive(&self, ttl: Option<Duration>) -> Infallible {
        let Some(ttl) = ttl else { return std::future::pending().await };
        loop {
            sleep(ttl / 3).await;
            let command = Command::KeepAlive { ids: vec![self.lease] };
            // If this keeps failing, the lease ends and the wait notices it.
            drop(self.handle.propose(command, ttl).await);
        }
    }

    /// Leaves the lock to the client, which now owns it.
    pub(crate) fn claim(mut self) {
        self.is_claimed = true;
    }

    /// Leaves the queue, or releases the lock if the client got it just now.
    pub(crate) async fn leave(mut self) -> Result<(), WriteError> {
        let released = self.release().await;
        // A retry on drop would not help either. The place ends with its lease.
        self.is_claimed = true;
        released
    }

    /// Retries until `release_timeout`. Releasing a place twice does no harm.
    fn release(&self) -> impl Future<Output = Result<(), WriteError>> + use<> {
        let (handle, name, ticket) = (self.handle.clone(), self.name.clone(), self.ticket);
        let deadline = Instant::now() + self.release_timeout;
        async move {
            loop {
                let command = Command::Unlock { name: name.clone(), ticket };
                let left = deadline.saturating_duration_since(Instant::now());
                match handle.propose(command, left).await {
                    Ok(Applied::Unlocked { .. } | Applied::NoLock) => return Ok(()),
                    Ok(_) => return Err(WriteError::Unknown("the leader did not understand")),
                    Err(error) if Instant::now() + RETRY_PAUSE >= deadline => return Err(error),
                    Err(WriteError::Draining) => return Err(WriteError::Draining),
                    Err(_) => sleep(RETRY_PAUSE).await,
                }
            }
        }
    }
}

impl Drop for QueuedLock {
    fn drop(&mut self) {
        if !self.is_claimed
            && !self.is_late()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let release = self.release();
            let trace = self.handle.trace();
            tasks::spawn_on(&runtime, async move {
                if let Err(error) = release.await {
                    log_late!(
                        WARN, trace, %error,
                        "a queued lock request could not be released; it expires with its lease"
                    );
                }
            });
        }
    }
}
