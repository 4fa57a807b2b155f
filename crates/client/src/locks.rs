//! Locks with fencing tokens. The service rejects writes with a stale token.

use std::time::Duration;

use bytes::Bytes;
use reqwest::Method;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::call::{Call, Kind, QueueKey};
use super::error::Error;
use super::grace::Grace;
use super::keys::none_if_missing;
use super::origin::{ClusterId, Grant, Use};
use super::path;
use super::transport::{Client, WAIT_MAX};
use super::types::{Entry, bytes_of};
use api::answers::{self, LockHeld, LockPage};
use api::headers::ETCD_QUEUE;
use api::requests::LockRequest;

/// The default time to live of the lease that holds a lock.
pub(super) const TTL: Duration = Duration::from_secs(30);
/// The length of one request within a long wait. A hung node is noticed only after this time.
const POLL: Duration = Duration::from_secs(10);
/// The same after a rejection, to learn soon whether the credentials are accepted again.
const SHORT_POLL: Duration = Duration::from_millis(100);

/// A lock that a client holds.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "LockHeld")]
pub struct Lock {
    /// The name of the lock.
    pub name: Bytes,
    /// The fencing token, which grows each time the lock changes hands. Pass it to
    /// [`Client::fenced`].
    pub token: u64,
    /// The revision of the request, which identifies it in the queue.
    pub ticket: u64,
    /// The lease that holds the lock. Renew it to keep the lock.
    pub lease: u64,
    /// The description of the owner.
    pub owner: String,
}

impl TryFrom<LockHeld> for Lock {
    type Error = Error;

    fn try_from(answer: LockHeld) -> Result<Self, Error> {
        Ok(Self {
            name: bytes_of(answer.name, answer.name_b64, "name")?,
            token: answer.token,
            ticket: answer.ticket,
            lease: answer.lease,
            owner: answer.owner,
        })
    }
}

/// The state of a lock.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(try_from = "answers::LockInfo")]
pub struct LockInfo {
    /// The revision of the store when this was read.
    pub revision: u64,
    /// The current holder.
    pub holder: Lock,
    /// The length of the queue. The service counts up to 1000.
    pub queue: u64,
    /// The queue, in order.
    pub waiting: Vec<Waiter>,
}

/// A client that waits for a lock.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Waiter {
    /// The revision at which the client joined the queue.
    pub ticket: u64,
    /// The waiting client's lease. The client leaves the queue when the lease expires or is
    /// revoked.
    pub lease: u64,
    /// The description that the client gave.
    pub owner: String,
}

impl TryFrom<answers::LockInfo> for LockInfo {
    type Error = Error;

    fn try_from(answer: answers::LockInfo) -> Result<Self, Error> {
        let answers::LockInfo { revision, holder, queue, waiting } = answer;
        let waiter = |answers::Waiter { ticket, lease, owner, .. }| Waiter { ticket, lease, owner };
        let waiting = waiting.into_iter().map(waiter).collect();
        Ok(Self { revision, holder: holder.try_into()?, queue, waiting })
    }
}

/// One page of held locks, ordered by name.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(try_from = "LockPage")]
pub struct Locks {
    /// The revision of the store when the page was read.
    pub revision: u64,
    /// The locks of this page.
    pub locks: Vec<Lock>,
    /// Are there more pages?
    pub more: bool,
}

impl TryFrom<LockPage> for Locks {
    type Error = Error;

    fn try_from(answer: LockPage) -> Result<Self, Error> {
        let LockPage { revision, locks, more, next: _ } = answer;
        let locks = locks.into_iter().map(Lock::try_from).collect::<Result<_, _>>()?;
        Ok(Self { revision, locks, more })
    }
}

/// Options for acquiring a lock.
#[derive(Clone, Debug, Default)]
pub struct LockOptions {
    /// The time to live of the lease that is created for the lock. The default is 30 s.
    pub ttl: Option<Duration>,
    /// An existing lease that holds the lock instead, such as that of a [`super::Session`].
    pub lease: Option<u64>,
    /// How long to wait in the queue. `None`: do not wait. [`Duration::MAX`]: no limit.
    /// [`Client::lock`] without a `lease` can wait for at most `limits.max_timeout`.
    pub wait: Option<Duration>,
    /// A human-readable description of the owner.
    pub owner: Option<String>,
}

/// What a request asks for, apart from its [`LockOptions`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wanted {
    Name,
    /// The caller will also join etcd's queue of that name.
    NameWithEtcd,
    /// The first free key with the name as its prefix.
    AnyKey,
}

/// A lock, with the other parts of its response.
#[derive(Debug)]
pub(super) struct Acquired {
    pub(super) lock: Lock,
    pub(super) origin: Option<ClusterId>,
    /// For [`Wanted::AnyKey`], unless the key is gone.
    pub(super) entry: Option<Entry>,
}

/// What all requests for one acquisition have in common.
#[derive(Clone, Copy)]
struct Target<'a> {
    /// The full name.
    name: &'a [u8],
    /// The cluster that granted the lease.
    origin: Option<&'a ClusterId>,
    wanted: Wanted,
}

fn request(target: Target<'_>, how: &LockOptions, stay_queued: bool) -> Call {
    let Target { name, origin, wanted } = target;
    let ttl = how.lease.is_none().then(|| how.ttl.unwrap_or(TTL).into());
    let (lease, owner, wait) = (how.lease, how.owner.clone(), how.wait.map(Into::into));
    let any = wanted == Wanted::AnyKey;
    // Only a guard asks for any key, and it renews a lease that the request creates.
    let will_renew = any && lease.is_none();
    let body = LockRequest { ttl, lease, owner, wait, stay_queued, any, will_renew };
    let mut call = Call::new(Method::POST, path::of_lock(name), Kind::Write);
    if wanted == Wanted::NameWithEtcd {
        call = call.header(ETCD_QUEUE, "true");
    }
    let wait = how.wait.unwrap_or_default().min(WAIT_MAX);
    Call { wait, ..call.json(&body).origin(Use::Grant, origin.cloned()).urgent() }
}

/// Releases the lock or queue position of a lock request whose future was dropped. The service does
/// that itself when the connection closes, but a load balancer may keep the connection open.
struct Cancelled<'a> {
    client: &'a Client,
    /// The same request without waiting. `None` once the original request has completed.
    again: Option<Call>,
    place: String,
}

impl Drop for Cancelled<'_> {
    fn drop(&mut self) {
        let Some(again) = self.again.take() else { return };
        let client = self.client.without_timeout();
        self.client.give_back(std::mem::take(&mut self.place), async move {
            // If this fails, the queue position is released when its lease expires.
            if let Ok(Acquired { lock, origin, .. }) =
                client.send_lock(again.for_latest_place()).await
            {
                drop(client.unlock_at(&lock, origin).await);
            }
        });
    }
}

impl Client {
    /// Acquires a lock.
    ///
    /// ```no_run
    /// # async fn example(client: mmapd_client::Client) -> Result<(), mmapd_client::Error> {
    /// use std::time::Duration;
    /// use mmapd_client::LockOptions;
    /// let wait = Some(Duration::from_secs(10));
    /// let lock = client.lock("jobs", &LockOptions { wait, ..LockOptions::default() }).await?;
    /// // The service refuses this write once another client holds the lock.
    /// client.fenced("jobs", lock.token).put("jobs/last", "7").await?;
    /// client.unlock(&lock).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// If you drop the future before it is ready, the client leaves the queue in the background, or
    /// releases the lock. [`Client::hold`] returns a guard that does the same for a lock that you
    /// hold.
    ///
    /// # Errors
    /// See [`Error`]; `conflict` if another client holds the lock.
    pub async fn lock(&self, name: impl AsRef<[u8]>, how: &LockOptions) -> Result<Lock, Error> {
        self.lock_with_origin(name.as_ref(), how, Wanted::Name).await.map(|it| it.lock)
    }

    pub(super) async fn lock_with_origin(
        &self,
        name: &[u8],
        how: &LockOptions,
        wanted: Wanted,
    ) -> Result<Acquired, Error> {
        let is_prefix = wanted == Wanted::AnyKey;
        let name = &if is_prefix { self.scope.full(name) } else { self.scope.nonempty(name) };
        let origin = how.lease.and_then(|id| self.lease_origin(id));
        let target = Target { name, origin: origin.as_ref(), wanted };
        let mut call = self.named(request(target, how, false));
        call.queue_key = call.has_header("idempotency-key").then(QueueKey::default);
        let place = format!("{} {:?}", call.path, how.lease);
        if how.lease.is_some() {
            // A new request with the same lease gets the same queue position, so wait for any
            // pending release of it.
            self.released_one(&place).await;
        }
        // The service deduplicates retries, so this request immediately returns the queue position
        // or the lock of the original one.
        let now = LockOptions { wait: how.wait.map(|_| Duration::ZERO), ..how.clone() };
        let (headers, queue_key) = (call.headers.clone(), call.queue_key.clone());
        let again = Call { headers, queue_key, ..request(target, &now, false) };
        // Without an idempotency key or a lease, the service would treat the retry as a new
        // request.
        let is_known = again.has_header("idempotency-key");
        let again = (is_known || how.lease.is_some()).then_some(again);
        let mut cancelled = Cancelled { client: self, again, place };
        let pollable_wait = how.wait.filter(|wait| how.lease.is_some() && !wait.is_zero());
        let mut answer = None;
        // A single request would lose its place in the queue when its credentials expire.
        if pollable_wait.is_none() || !self.reloads_credentials() {
            answer = Some(self.send_lock(call.clone()).await);
        }
        // The wait may also exceed what the server allows for one request.
        if let Some(wait) = pollable_wait
            && answer.as_ref().is_none_or(|it| it.as_ref().is_err_and(|it| it.is("bad-request")))
        {
            match self.poll_lock(target, how, wait).await {
                // The request is invalid anyway, or the server does not know `stay_queued`.
                Err(error) if error.is("bad-request") => {}
                // Dropping `cancelled` leaves the queue.
                Err(error) if error.is_retryable() || error.is("unauthenticated") => {
                    return Err(error);
                }
                polled => answer = Some(polled),
            }
        }
        let answer = match answer {
            Some(answer) => answer,
            None => self.send_lock(call).await,
        };
        cancelled.again = None;
        answer
    }

    async fn send_lock(&self, call: Call) -> Result<Acquired, Error> {
        let answer = self.answer(call).await?;
        let mut held: LockHeld = answer.read()?;
        let mut entry = held.entry.take().flatten().map(Entry::try_from).transpose()?;
        self.scope.strip_entries(&mut entry);
        let mut lock = Lock::try_from(held)?;
        self.scope.strip(&mut lock.name);
        for grant in [Grant::Lease(lock.lease), self.lock_grant(&lock.name, lock.token)] {
            self.clusters().remember(grant, answer.cluster.as_ref());
        }
        Ok(Acquired { lock, origin: answer.cluster, entry })
    }

    /// Waits for a lock with a series of requests, which share the lease's place in the queue.
    async fn poll_lock(
        &self,
        target: Target<'_>,
        how: &LockOptions,
        wait: Duration,
    ) -> Result<Acquired, Error> {
        let start = Instant::now();
        let mut grace = Grace::default();
        loop {
            let left = wait.saturating_sub(start.elapsed());
            let poll = if grace.has_begun() { SHORT_POLL } else { POLL };
            let how = LockOptions { wait: Some(left.min(poll)), ..how.clone() };
            let call = request(target, &how, !left.is_zero());
            match self.send_lock(Call { kind: Kind::Repeatable, ..call }).await {
                Err(error) if error.is("still-queued") => grace = Grace::default(),
                Err(error) if !left.is_zero() => grace.pause(self, error).await?,
                answer => return answer,
            }
        }
    }

    /// Releases a lock. Returns whether the lock was still held. If so, it was held without
    /// interruption, because each token is used only once.
    pub async fn unlock(&self, lock: &Lock) -> Result<bool, Error> {
        let origin = self.clusters().origin_of(self.lock_grant(&lock.name, lock.token));
        self.unlock_at(lock, origin).await
    }

    fn release_call(&self, name: &[u8], origin: Option<ClusterId>) -> Call {
        let path = path::of_lock(&self.scope.nonempty(name));
        Call::new(Method::DELETE, path, Kind::Write).origin(Use::Grant, origin).urgent()
    }

    pub(super) async fn unlock_at(
        &self,
        lock: &Lock,
        origin: Option<ClusterId>,
    ) -> Result<bool, Error> {
        let call = self.release_call(&lock.name, origin);
        let answer = none_if_missing(self.answer(call.number("token", lock.token)).await)?;
        Ok(answer.is_some())
    }

    /// Leaves the queue of a lock, or releases the lock if it was acquired meanwhile.
    ///
    /// # Errors
    /// See [`Error`]; `not-found` if the ticket is not valid.
    pub async fn give_up(&self, name: impl AsRef<[u8]>, ticket: u64) -> Result<(), Error> {
        let call = self.release_call(name.as_ref(), self.cluster_id());
        self.answer(call.number("ticket", ticket)).await.map(drop)
    }

    /// Returns the holder and the queue of a lock; `None`: the lock is free.
    pub async fn lock_info(&self, name: impl AsRef<[u8]>) -> Result<Option<LockInfo>, Error> {
        let mut info: Option<LockInfo> =
            none_if_missing(self.json(self.lock_info_call(name.as_ref())).await)?;
        if let Some(info) = &mut info {
            self.scope.strip(&mut info.holder.name);
        }
        Ok(info)
    }

    pub(super) fn lock_info_call(&self, name: &[u8]) -> Call {
        Call::new(Method::GET, path::of_lock(&self.scope.nonempty(name)), Kind::Read)
    }

    /// Returns up to `limit` held locks with names above `after`.
    pub async fn locks(&self, after: impl AsRef<[u8]>, limit: u64) -> Result<Locks, Error> {
        let mut call = Call::new(Method::GET, "/v1/locks", Kind::Read).number("limit", limit);
        let after = self.scope.full(after);
        if !after.is_empty() {
            call = call.query("after", after);
        }
        let mut page: Locks = self.json(call).await?;
        let listed = page.locks.len();
        page.locks.retain_mut(|lock| self.scope.strip(&mut lock.name));
        page.more &= page.locks.len() == listed;
        Ok(page)
    }
}
