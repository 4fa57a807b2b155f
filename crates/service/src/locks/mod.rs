//! Acquiring and releasing locks with a fair queue and fencing tokens.

mod queue;

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::auth::required_for_any;
use crate::context::RequestContext;
use crate::error::ApiError;
use crate::release::Releasing;
use crate::writes::{Committed, WriteOptions, propose, typed};
use credentials::auth::{Permission, Verb};
use queue::{Place, QueuedLock, WaitError};
use state::{Applied, Command, KeyLock, KeyRange};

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
    /// See [`state::Claim::etcd`].
    pub etcd: bool,
    /// The name is a prefix, and the request locks its first free key.
    pub any: bool,
    /// A retry finds the same lease and the same place in the queue.
    pub has_idempotency_key: bool,
    /// When this node received the request.
    pub asked_at: Instant,
}

impl LockOptions {
    /// What the request needs, also while it waits.
    #[must_use]
    pub fn permissions(&self, name: &[u8]) -> Vec<Permission> {
        if self.any {
            return required_for_any(name);
        }
        vec![Permission::new(Verb::Lock, KeyRange::key(name))]
    }
}

/// The leader's result for a lock request.
#[derive(Clone, Debug)]
pub enum Attempt {
    /// Another client holds the lock, and the caller does not wait.
    Held { token: u64 },
    /// The caller is in the queue, or holds a `lock`.
    Queued { ticket: u64, lease: u64, lock: Option<KeyLock> },
}

/// A lock that the caller holds.
#[derive(Clone, Debug)]
pub struct Acquired {
    pub name: Bytes,
    pub ticket: u64,
    pub token: u64,
    pub lease: u64,
    pub owner: String,
}

/// Requests a lock. [`claim`] then waits for it.
pub async fn request(
    context: &RequestContext,
    options: WriteOptions,
    name: &Bytes,
    lock: &LockOptions,
) -> Result<Committed<Attempt>, ApiError> {
    let LockOptions { lease, ttl_ms, etcd, .. } = *lock;
    let (owner, queue) = (lock.owner.clone(), lock.wait.is_some());
    let command = if lock.any {
        Command::LockAny { prefix: name.clone(), lease, ttl_ms, owner, queue }
    } else {
        Command::Lock { name: name.clone(), lease, ttl_ms, owner, queue, etcd }
    };
    let committed = propose(context, options, command).await?;
    if lock.any && committed.result == Applied::TooLarge {
        let why = "too many keys with this prefix are locked: use several prefixes";
        return Err(ApiError::Unprocessable(why.into()));
    }
    typed!(committed,
    Applied::Held { token } => Attempt::Held { token },
    Applied::LockedAny { ticket, lease, lock } => Attempt::Queued { ticket, lease, lock },
    Applied::Locked { ticket, token, lease } => {
        let lock = token.map(|token| KeyLock { name: name.clone(), token });
        Attempt::Queued { ticket, lease, lock }
    })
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
) -> Result<Acquired, ApiError> {
    let (ticket, lease, lock) = match attempt {
        Attempt::Queued { ticket, lease, lock } => (ticket, lease, lock),
        Attempt::Held { token } => {
            context.handle.reached(token, HOLDER_TIMEOUT).await;
            return Err(conflict(context, name, Some(token)));
        }
    };
    match (lock, options.wait) {
        (Some(KeyLock { name, token }), _) => {
            Ok(Acquired { name, ticket, token, lease, owner: options.owner })
        }
        // Another request with the same lease is waiting.
        (None, None) => Err(not_acquired(context, name, &options)),
        (None, Some(wait)) => {
            let place = Place { name: name.clone(), ticket, lease, is_in_line: options.any };
            let queued = QueuedLock::new(context, place, wait, &options);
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
) -> Result<Acquired, ApiError> {
    let new_lease_ttl = (options.lease == 0).then(|| Duration::from_millis(options.ttl_ms));
    let leaving = context.leaving(Releasing::Requests);
    let waited = tokio::select! {
        biased;
        error = context.until_revoked(options.permissions(name)) => Err(WaitError::Revoked(error)),
        waited = queued.wait(&context.lines, new_lease_ttl, disconnected, leaving) => waited,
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
            not_acquired(context, name, options)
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

fn not_acquired(context: &RequestContext, name: &[u8], options: &LockOptions) -> ApiError {
    if options.any { ApiError::of(Applied::NoFreeKey) } else { conflict(context, name, None) }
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
