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

use super::{Acquired, LockOptions};
use crate::error::ApiError;
use crate::lock_lines::{Lines, RETRY_PAUSE};
use crate::{RequestContext, log_late};
use replica::node::{Handle, ReadError, WriteError};
use replica::tasks;
use state::{Applied, Awaited, Claim, Command, View};
use store::StoreError;

/// A node that notices a timeout this late was hung. No client retries on another node sooner.
const LATE: Duration = Duration::from_secs(1);
/// How long a node needs after a hang to detect disconnected clients.
const NOTICE: Duration = Duration::from_millis(500);

/// A place in the queue of a lock, or in the line of a prefix.
pub(super) struct Place {
    pub(super) name: Bytes,
    pub(super) ticket: u64,
    pub(super) lease: u64,
    pub(super) is_in_line: bool,
}

impl Place {
    /// What changes when the place gets its lock or is removed.
    fn awaited(&self) -> Awaited<'_> {
        let Self { name, ticket, .. } = self;
        if self.is_in_line {
            Awaited::PlaceInLine { prefix: name, ticket: *ticket }
        } else {
            Awaited::QueuedClaim { name, ticket: *ticket }
        }
    }

    /// The claim, and the name of its lock or line.
    fn read(&self, view: &View) -> Result<Option<(Bytes, Claim)>, StoreError> {
        if !self.is_in_line {
            return Ok(view
                .claim(&self.name, self.ticket)?
                .map(|claim| (self.name.clone(), claim)));
        }
        let found = view.claim_below(&self.name, self.lease)?;
        let own = found.filter(|(_, claim)| claim.ticket == self.ticket);
        Ok(own.map(|(key, claim)| (key.unwrap_or_else(|| self.name.clone()), claim)))
    }

    fn release(&self) -> Command {
        let Self { ticket, lease, .. } = *self;
        if self.is_in_line {
            Command::LeaveLine { prefix: self.name.clone(), lease, ticket }
        } else {
            Command::Unlock { name: self.name.clone(), ticket }
        }
    }
}

/// Owns a place, and releases it on drop.
pub(crate) struct QueuedLock {
    handle: Handle,
    place: Place,
    /// When the wait is over.
    deadline: Instant,
    /// From then on, the client may have retried on another node.
    late_at: Instant,
    /// Set if an earlier request with the same idempotency key has taken the place.
    replayed_at: Option<Instant>,
    /// How long the node's own commands may take.
    command_timeout: Duration,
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
    pub(super) fn new(
        context: &RequestContext,
        place: Place,
        wait: Duration,
        options: &LockOptions,
    ) -> Self {
        let now = Instant::now();
        Self {
            handle: context.handle.clone(),
            place,
            deadline: now + wait,
            // The node may have hung while it proposed the request.
            late_at: options.asked_at + wait + LATE,
            replayed_at: context.origin.replay.get().map(|_| now),
            command_timeout: context.config.limits.request_timeout,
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
        lines: &Lines,
        new_lease_ttl: Option<Duration>,
        disconnected: impl Future<Output = ()>,
        leaving: impl Future<Output = ReadError>,
    ) -> Result<Acquired, WaitError> {
        let mut disconnected = pin!(disconnected);
        let ended = tokio::select! {
            biased;
            result = self.watch(lines) => result,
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

    async fn watch(&self, lines: &Lines) -> Result<Acquired, WaitError> {
        let Place { name, ticket, is_in_line, .. } = &self.place;
        let mut applied = self.handle.applied();
        // Until then this replica does not know the place.
        if applied.wait_for(|applied| applied >= ticket).await.is_err() {
            return Err(WaitError::Draining);
        }
        tokio::select! {
            biased;
            acquired = self.until_acquired() => acquired,
            never = lines.serve(&self.handle, name, self.command_timeout), if *is_in_line => match never {},
        }
    }

    async fn until_acquired(&self) -> Result<Acquired, WaitError> {
        loop {
            let written = self.handle.next_write(self.place.awaited());
            let found = self.read_claim().map_err(WaitError::Unreadable)?;
            let (name, Claim { ticket, token, lease, owner, .. }) =
                found.ok_or(WaitError::Removed)?;
            if token != 0 {
                return Ok(Acquired { name, ticket, token, lease, owner });
            }
            written.await;
        }
    }

    fn read_claim(&self) -> Result<Option<(Bytes, Claim)>, ApiError> {
        Ok(self.place.read(&self.handle.local_view()?)?)
    }

    async fn keep_alive(&self, ttl: Option<Duration>) -> Infallible {
        let Some(ttl) = ttl else { return std::future::pending().await };
        loop {
            sleep(ttl / 3).await;
            let command = Command::KeepAlive { ids: vec![self.place.lease] };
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

    /// Retries until `command_timeout`. Releasing a place twice does no harm.
    fn release(&self) -> impl Future<Output = Result<(), WriteError>> + use<> {
        let (handle, command) = (self.handle.clone(), self.place.release());
        let deadline = Instant::now() + self.command_timeout;
        async move {
            loop {
                let left = deadline.saturating_duration_since(Instant::now());
                match handle.propose(command.clone(), left).await {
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
