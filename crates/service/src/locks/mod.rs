//! Acquiring and releasing locks with a fair queue and fencing tokens.

mod queue;

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::context::RequestContext;
use crate::error::ApiError;
use crate::release::Releasing;
use crate::writes::{Committed, WriteOptions, propose, typed};
use credentials::auth::{Permission, Verb};
use queue::{QueuedLock, WaitError};
use state::{Applied, Claim, Command, KeyRange};

/// How long a conflict waits for this replica to learn the holder, in order to name it.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(1);

/// A validated request for a lock.
#[derive(Debug)]
pub struct LockOptions {
    /// 0: create a lease.
    pub lease: u64,
    /// The TTL of the created lease.
    pub ttl_ms: u64,
    pub owner: String,
    pub wait: Option<Duration>,
    /// The place in the queue outlives the request.
    pub stay_queued: bool,
    /// See [`Claim::etcd`].
    pub etcd: bool,
    /// A retry finds the same lease and the same place in the queue.
    pub has_idempotency_key: bool,
    /// When this node received the request.
    pub asked_at: Instant,
}

/// The leader's result for a lock request.
#[derive(Clone, Copy, Debug)]
pub enum Attempt {
    /// Another client holds the lock, and the caller does not wait.
    Held { token: u64 },
    /// The caller is in the queue. With a `token` it holds the lock.
    Queued { ticket: u64, token: Option<u64>, lease: u64 },
}

/// Requests a lock. [`claim`] then waits for it.
pub async fn request(
    context: &RequestContext,
    options: WriteOptions,
    name: &Bytes,
    lock: &LockOptions,
) -> Result<Committed<Attempt>, ApiError> {
    let command = Command::Lock {
        name: name.clone(),
        lease: lock.lease,
        ttl_ms: lock.ttl_ms,
        owner: lock.owner.clone(),
        queue: lock.wait.is_some(),
        etcd: lock.etcd,
    };
    let committed = propose(context, options, command).await?;
    typed!(committed,
        Applied::Held { token } => Attempt::Held { token },
        Applied::Locked { ticket, token, lease } => Attempt::Queued { ticket, token, lease })
}

/// Releases a lock or leaves its queue, and returns the revision. `ticket` may also be the token.
pub async fn release(
    context: &RequestContext,
    options: WriteOptions,
    name: Bytes,
    ticket: u64,
) -> Result<Committed<u64>, ApiError> {
    let committed = propose(context, options, Command::Unlock { name, ticket }).await?;
    typed!(committed, Applied::Unlocked { revision } => revision)
}

/// Turns the leader's answer into the claim, after a wait if the client is in the queue.
pub async fn claim(
    context: &RequestContext,
    name: &Bytes,
    options: LockOptions,
    attempt: Attempt,
    disconnected: impl Future<Output = ()>,
) -> Result<Claim, ApiError> {
    let (ticket, token, lease) = match attempt {
        Attempt::Queued { ticket, token, lease } => (ticket, token, lease),
        Attempt::Held { token } => {
            context.handle.reached(token, HOLDER_TIMEOUT).await;
            return Err(conflict(context, name, Some(token)));
        }
    };
    match (token, options.wait) {
        (Some(token), _) => Ok(Claim {
            ticket,
            token,
            lease,
            owner: options.owner,
            since_ms: None,
            etcd: options.etcd,
        }),
        // Another request with the same lease is waiting.
        (None, None) => Err(conflict(context, name, None)),
        (None, Some(wait)) => {
            let queued = QueuedLock::new(context, name.clone(), (ticket, lease), wait, &options);
            wait_in_queue(context, queued, name, &options, disconnected).await
        }
    }
}

async fn wait_in_queue(
    context: &RequestContext,
    queued: QueuedLock,
    name: &[u8],
    options: &LockOptions,
    disconnected: impl Future<Output = ()>,
) -> Result<Claim, ApiError> {
    let new_lease_ttl = (options.lease == 0).then(|| Duration::from_millis(options.ttl_ms));
    let permissions = vec![Permission::new(Verb::Lock, KeyRange::key(name))];
    let leaving = context.leaving(Releasing::Requests);
    let waited = tokio::select! {
        biased;
        error = context.until_revoked(permissions) => Err(WaitError::Revoked(error)),
        waited = queued.wait(new_lease_ttl, disconnected, leaving) => waited,
    };
    let wait_error = match waited {
        Ok(claim) => {
            queued.claim();
            return Ok(claim);
        }
        Err(WaitError::Removed) => {
            queued.claim();
            return Err(ApiError::Conflict(
                "the request is no longer queued: its lease expired, it was released, or its node \
                 stopped. To queue again, use a new idempotency key"
                    .into(),
            ));
        }
        Err(wait_error) => wait_error,
    };
    let stays = if matches!(wait_error, WaitError::Revoked(_)) {
        // The client retries with its next token. If not, nothing renews a new lease any more.
        let can_retry = new_lease_ttl.is_some() && options.has_idempotency_key;
        context.is_superseded() && (options.stay_queued || can_retry)
    } else {
        options.stay_queued
    };
    let why = match wait_error {
        WaitError::Unreadable(error) | WaitError::Revoked(error) => error,
        WaitError::Draining => ApiError::shutting_down(),
        WaitError::TimedOut if stays => ApiError::StillQueued,
        WaitError::Removed | WaitError::TimedOut | WaitError::Disconnected => {
            conflict(context, name, None)
        }
    };
    if stays {
        queued.claim();
        return Err(why);
    }
    queued.leave().await.map_err(|_| {
        ApiError::OutcomeUnknown("the request stays queued until its lease expires")
    })?;
    Err(why)
}

/// A conflict that names the holder, if this replica knows it. `token` is the one that the
/// leader gave.
fn conflict(context: &RequestContext, name: &[u8], token: Option<u64>) -> ApiError {
    let view = context.handle.local_view().ok();
    let holder = view.as_ref().and_then(|view| view.lock(name, 0).ok()?).map(|lock| lock.holder);
    if token.is_none()
        && holder.is_none()
        && view.is_some_and(|view| view.has_contender(name).unwrap_or(false))
    {
        return ApiError::of(Applied::HeldByEtcd);
    }
    let holder = holder.filter(|holder| token.is_none_or(|token| token == holder.token));
    let token = token.or(holder.as_ref().map(|holder| holder.token));
    let owner = holder.map(|holder| holder.owner).filter(|owner| !owner.is_empty());
    ApiError::Conflict(match (token, owner) {
        (Some(token), Some(owner)) => {
            format!("{owner:?} holds this lock, with token {token}")
        }
        (Some(token), None) => format!("another client holds this lock, with token {token}"),
        (None, _) => "another client held this lock".into(),
    })
}
