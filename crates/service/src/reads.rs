//! The only way in which an API reads the state.
//!
//! A [`Reader`] checks its permissions again for each view, with accounts that are at least as new
//! as that view. So no caller reads anything that was written after its access was revoked.

use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep, timeout_at};

use super::admission::{ByteShare, Slice, read_in_turn, wait_deadline, wait_for_share};
use super::auth::required_by;
use super::context::RequestContext;
use super::error::ApiError;
use super::history_start::HistoryStart;
use super::timings::Phase;
use credentials::auth::{Permission, Verb};
use replica::node::Consistency;
use state::{Applied, Command, Fence, KeyRange, Request, Txn, View};

/// How long a read of this replica waits for the writes that this node has acknowledged.
const OWN_WRITES_WAIT: Duration = Duration::from_millis(200);
/// A shorter read does not check whether its client has gone, which costs system calls.
const DISCONNECT_CHECK: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
pub struct ReadOptions {
    pub consistency: Consistency,
    pub min_revision: Option<u64>,
    pub timeout: Duration,
}

impl ReadOptions {
    #[inline]
    pub fn new(consistency: Consistency, timeout: Duration) -> Self {
        Self { consistency, min_revision: None, timeout }
    }
}

/// The permissions with which a request reads.
#[derive(Clone, Debug)]
pub struct Reader {
    permissions: Vec<Permission>,
}

impl Reader {
    /// Authorizes a read: see [`RequestContext::allow`].
    pub fn authorize(
        context: &RequestContext,
        permissions: impl Into<Vec<Permission>>,
    ) -> Result<Self, ApiError> {
        let permissions = permissions.into();
        context.allow(&permissions)?;
        Ok(Self { permissions })
    }

    /// Authorizes a read of these keys.
    #[inline]
    pub fn of_keys(context: &RequestContext, range: KeyRange) -> Result<Self, ApiError> {
        Self::authorize(context, [Permission::new(Verb::Read, range)])
    }

    /// For a step of a request that is audited and charged elsewhere, such as a read that precedes a
    /// write: see [`RequestContext::precheck`].
    pub fn for_step(
        context: &RequestContext,
        permissions: impl Into<Vec<Permission>>,
    ) -> Result<Self, ApiError> {
        let permissions = permissions.into();
        context.precheck(&permissions)?;
        Ok(Self { permissions })
    }

    /// For a caller that was authorized in another way, and may be anonymous.
    pub(super) fn without_permissions() -> Self {
        // An empty list would still require authentication. Everyone may probe.
        Self { permissions: vec![Permission::all(Verb::Probe)] }
    }

    /// Checks the permissions against the current accounts.
    #[inline]
    pub fn check(&self, context: &RequestContext) -> Result<(), ApiError> {
        context.check(&self.permissions)
    }

    /// Completes with the error once the caller loses these permissions.
    pub fn until_revoked(
        &self,
        context: &RequestContext,
    ) -> impl Future<Output = ApiError> + Send + use<> {
        context.until_revoked(self.permissions.clone())
    }

    /// The state to read from, with the consistency and the revision that the client asks for.
    pub async fn view(
        &self,
        context: &RequestContext,
        options: ReadOptions,
    ) -> Result<View, ApiError> {
        let ReadOptions { mut consistency, min_revision, timeout } = options;
        if consistency == Consistency::Lease && !context.config.raft.lease {
            return Err(ApiError::Unprocessable(
                "lease reads are not enabled; use linearizable or stale".into(),
            ));
        }
        if consistency == Consistency::Stale {
            if let Some(revision) = min_revision
                && !context.handle.reached(revision, timeout).await
            {
                return Err(ApiError::NoLeader(
                    "this replica has not applied that revision in time",
                ));
            }
            if !context.handle.is_initialized() {
                consistency = Consistency::Linearizable;
            }
        }
        let _timer =
            (consistency != Consistency::Stale).then(|| context.origin.timings.start(Phase::Raft));
        let view = context.handle.view(consistency, timeout).await?;
        self.check(context)?;
        // The response names this revision: a client that watched from a newer one would miss
        // changes.
        context.origin.viewed.set(view.revision());
        // A linearizable view holds everything that was acknowledged before the request came.
        if let Some(revision) = min_revision
            && view.applied().0 < revision
        {
            return Err(ApiError::Unprocessable(format!(
                "min_revision {revision} is in the future; {} is the newest",
                view.revision()
            )));
        }
        Ok(view)
    }

    /// A view that needs no quorum. It waits briefly for the writes that this node has acknowledged,
    /// because a follower acknowledges a forwarded write before it applies it.
    pub async fn local_view(
        &self,
        context: &RequestContext,
        timeout: Duration,
    ) -> Result<View, ApiError> {
        context.handle.reached(context.handle.known_revision(), OWN_WRITES_WAIT).await;
        self.view(context, ReadOptions::new(Consistency::Stale, timeout)).await
    }

    /// Runs `read` as a long read that grows `share` before it takes memory. If it fails after the
    /// share was refused, the request waits without its view, its thread and its partial result.
    /// Then `read` runs again, on a view that may be newer.
    pub async fn charged_read<T, E>(
        &self,
        context: &RequestContext,
        mut view: View,
        mut share: ByteShare,
        until: Instant,
        mut read: impl FnMut(&View, &mut ByteShare, &mut Slice) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<ApiError> + Send + 'static,
    {
        let left = || until.saturating_duration_since(Instant::now());
        let (deadline, body_bytes) = (wait_deadline(left()), share.bytes());
        loop {
            let min_revision = Some(view.revision());
            let attempt = move |slice: &mut Slice| {
                share.shrink_to(body_bytes);
                let result = read(&view, &mut share, slice);
                share.shrink_to(body_bytes);
                Ok((result, read, share))
            };
            match sliced_read(context, until, attempt).await? {
                (Err(_), again, refused) if refused.was_refused() => {
                    (read, share) = (again, refused);
                }
                (result, ..) => return result,
            }
            wait_for_share(context, &mut share, deadline).await?;
            let options =
                ReadOptions { consistency: Consistency::Stale, min_revision, timeout: left() };
            view = Box::pin(self.view(context, options)).await?;
        }
    }

    /// The newest local state, for a request that continues after its first view.
    pub fn newest_view(&self, context: &RequestContext) -> Result<View, ApiError> {
        if !context.handle.is_initialized() {
            return Err(ApiError::NOT_INITIALIZED);
        }
        let view = context.handle.local_view()?;
        self.check(context)?;
        Ok(view)
    }
}

/// Waits for all acknowledged writes, if a quorum confirms them within `timeout`.
pub async fn try_catch_up(context: &RequestContext, timeout: Duration) {
    if context.handle.status().leader.is_some() {
        drop(context.handle.view(Consistency::Linearizable, timeout).await);
    }
}

/// If keys are not cached, returns a future that reads their pages. A page fault would block all
/// connections of the calling thread.
pub fn pages_of<'a>(
    context: &'a RequestContext,
    view: &View,
    keys: &[&[u8]],
    timeout: Duration,
) -> Option<BoxFuture<'a, Result<(), ApiError>>> {
    if !keys.iter().any(|key| view.would_block(key)) {
        return None;
    }
    // A short timeout is meant for the leader. It must not fail a read that needs only this disk.
    let timeout = timeout.max(context.config.limits.request_timeout);
    Some(read_pages(context, view.clone(), keys.iter().map(|key| key.to_vec()).collect(), timeout))
}

pub(crate) fn read_pages(
    context: &RequestContext,
    view: View,
    keys: Vec<Vec<u8>>,
    timeout: Duration,
) -> BoxFuture<'_, Result<(), ApiError>> {
    let read = timeout_at(Instant::now() + timeout, context.handle.read_pages(view, keys));
    Box::pin(async { read.await.map_err(|_| ApiError::OutOfTime) })
}

/// Authorizes a read-only transaction.
pub fn txn_reader(
    context: &RequestContext,
    txn: &Txn,
    fence: Option<Fence>,
) -> Result<Reader, ApiError> {
    Reader::authorize(context, required_by(&Request { fence, ..Command::Txn(txn.clone()).into() }))
}

/// Checks that the fence's lock is held with its token.
pub fn check_fence(view: &View, fence: &Fence) -> Result<(), ApiError> {
    let current = view.lock(&fence.name, 0)?.map(|lock| lock.holder.token);
    if current != Some(fence.token) {
        return Err(ApiError::of(Applied::Fenced { current }));
    }
    Ok(())
}

/// Runs `read` on the threads for long reads, and fails at `until`.
///
/// # Errors
/// `OutOfTime`, or the error of `read`.
pub async fn long_read<T: Send + 'static>(
    context: &RequestContext,
    until: Instant,
    read: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
) -> Result<T, ApiError> {
    sliced_read(context, until, |_| read()).await
}

/// Like [`long_read`], for a read that calls [`Slice::proceed`].
pub async fn sliced_read<T: Send + 'static>(
    context: &RequestContext,
    until: Instant,
    read: impl FnOnce(&mut Slice) -> Result<T, ApiError> + Send + 'static,
) -> Result<T, ApiError> {
    while_wanted(context, until, read_in_turn(context, read)).await
}

/// Drops `read` at `until`, or when the client has gone.
pub async fn while_wanted<T>(
    context: &RequestContext,
    until: Instant,
    read: impl Future<Output = Result<T, ApiError>>,
) -> Result<T, ApiError> {
    let gone = async {
        sleep(DISCONNECT_CHECK).await;
        match context.origin.disconnect.clone() {
            Some(disconnect) => disconnect.wait().await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        biased;
        result = read => result,
        _ = timeout_at(until, gone) => Err(ApiError::OutOfTime),
    }
}

/// Checks that the state as of `revision` is still known, and that the revision exists.
#[inline]
pub fn check_kept(view: &View, revision: u64) -> Result<(), ApiError> {
    let limit = view.revision();
    if revision > limit {
        return Err(ApiError::Beyond { what: "revision", limit, actual: revision });
    }
    check_readable(view, revision)
}

/// Checks that the state after `revision` may still be read.
#[inline]
pub fn check_readable(view: &View, revision: u64) -> Result<(), ApiError> {
    check_not_before(view, revision, view.oldest_revision()?)
}

/// Checks that the history has the changes after `revision`. etcd's compaction keeps the changes of
/// its revision, so this can hold for one revision before [`check_readable`] does.
#[inline]
pub fn check_changes_after(view: &View, revision: u64) -> Result<(), ApiError> {
    check_not_before(view, revision, view.compact_revision())
}

#[inline]
fn check_not_before(view: &View, revision: u64, oldest: u64) -> Result<(), ApiError> {
    if revision < oldest {
        return Err(ApiError::Compacted(HistoryStart::after(view, oldest)?));
    }
    Ok(())
}
