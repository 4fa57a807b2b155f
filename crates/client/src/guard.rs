//! Locks that are released when their guard is dropped.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::Instant;

use super::clock;
use super::error::{Error, OTHER_CLUSTER};
use super::eviction::HeldLock;
use super::locks::{Lock, LockOptions, TTL};
use super::session::{Session, trusted};
use super::task::{Task, locked};
use super::transport::Client;

/// Further options for [`Client::hold_with`]. They cannot be combined with [`LockOptions::lease`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct HoldOptions {
    /// Lengthens the lease, to leave time for a shutdown when renewals fail; see [`Deadlines`].
    pub grace: Duration,
    /// Also queues for etcd's lock or election of the same name, whose observers see this value. etcd's
    /// clients then wait for this one instead of getting an error. It
    /// needs read and write permission on `NAME/`, where every key must have a lease.
    pub etcd: Option<Bytes>,
}

/// When the work under a lock must end unless the lease is renewed, by [`clock::now`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Deadlines {
    /// The start of [`HoldOptions::grace`].
    pub shutdown: Duration,
    /// Shortly before the lease can expire.
    pub expiry: Duration,
}

/// Holds a lock until it is dropped. Then the client releases the lock in the background; see
/// [`Client::released`]. Call [`LockGuard::release`] to wait for that.
#[derive(Debug)]
pub struct LockGuard {
    held: HeldLock,
    monitor: Option<Task<()>>,
    /// Closed when the monitor has ended.
    evicted: watch::Receiver<bool>,
    /// Renews the lease, unless the caller has given one.
    session: Option<Session>,
    is_released: bool,
}

impl Client {
    /// Acquires a lock and renews its lease until the guard is dropped. The lock is also released if
    /// you drop the future before it is ready.
    ///
    /// ```no_run
    /// # async fn example(client: mmapd_client::Client) -> Result<(), mmapd_client::Error> {
    /// use std::time::Duration;
    /// use mmapd_client::LockOptions;
    /// let wait = Some(Duration::from_secs(10));
    /// let guard = client.hold("jobs", &LockOptions { wait, ..LockOptions::default() }).await?;
    /// tokio::select! {
    ///     () = guard.lost() => println!("another client may hold the lock now"),
    ///     () = async { /* the work */ } => drop(guard.release().await?),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// With [`LockOptions::lease`] the guard holds the lock under that lease, and does not renew it.
    /// Unless the lease is a [`Session`] of this client, the guard checks for an eviction by reading the
    /// lock three times per [`LockOptions::ttl`].
    ///
    /// # Errors
    /// See [`Error`]; `conflict` if another client holds the lock.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub async fn hold(
        &self,
        name: impl AsRef<[u8]>,
        how: &LockOptions,
    ) -> Result<LockGuard, Error> {
        self.acquire_guard(name.as_ref(), how, &HoldOptions::default()).await
    }

    /// Like [`Client::hold`], with further options.
    pub async fn hold_with(
        &self,
        name: impl AsRef<[u8]>,
        how: &LockOptions,
        options: &HoldOptions,
    ) -> Result<LockGuard, Error> {
        if how.lease.is_some() && (options.etcd.is_some() || !options.grace.is_zero()) {
            return Err(Error::Invalid("`grace` and `etcd` cannot use an existing lease".into()));
        }
        let start = Instant::now();
        let left = || how.wait.map(|wait| wait.saturating_sub(start.elapsed()));
        loop {
            let how = LockOptions { wait: left(), ..how.clone() };
            let mut guard = self.acquire_guard(name.as_ref(), &how, options).await?;
            let Some(value) = &options.etcd else { return Ok(guard) };
            let won = tokio::select! {
                won = guard.held.campaign(value, left().unwrap_or_default()) => won,
                () = guard.lost() => Err(Error::Unreachable("the lease was lost during the wait".into())),
            };
            match won {
                Ok(key) => {
                    guard.held.etcd_key = Some(key);
                    (guard.monitor, guard.evicted) = monitor(&guard.held, how.ttl.unwrap_or(TTL));
                    return Ok(guard);
                }
                Err(error) => {
                    let is_lost = !guard.is_alive()
                        || error.is("precondition-failed")
                        || error.is("not-found");
                    if !is_lost || left().unwrap_or_default().is_zero() {
                        return Err(error);
                    }
                }
            }
        }
    }

    async fn acquire_guard(
        &self,
        name: &[u8],
        how: &LockOptions,
        options: &HoldOptions,
    ) -> Result<LockGuard, Error> {
        let start = Instant::now();
        let ttl = how.ttl.unwrap_or(TTL);
        let left = || how.wait.map(|wait| wait.saturating_sub(start.elapsed()));
        loop {
            let session = match how.lease {
                Some(_) => None,
                None => Some(self.session_with_grace(ttl, options.grace).await?),
            };
            let lease = how.lease.or(session.as_ref().map(Session::lease));
            let valid_until = lease.and_then(|id| locked(&self.inner.sessions).get(&id).cloned());
            // The session may have waited for the end of an outage.
            let request = LockOptions { lease, wait: left(), ..how.clone() };
            let lock = self.lock_with_origin(name, &request, options.etcd.is_some()).await;
            // An outage during the wait can end the session. Then queue again with a new one.
            let is_replaced = lock.as_ref().is_err_and(|it| it.is(OTHER_CLUSTER));
            let is_lost = session.as_ref().is_some_and(|it| is_replaced || !it.is_alive());
            let is_answered =
                lock.as_ref().err().is_none_or(|it| it.is("conflict") || it.is("not-found"));
            if !(is_lost && is_answered && left().is_some_and(|wait| !wait.is_zero())) {
                let (lock, origin) = lock?;
                let client = self.without_deadline();
                let held = HeldLock { client, lock, origin, valid_until, etcd_key: None };
                let (monitor, evicted) = monitor(&held, ttl);
                return Ok(LockGuard { held, monitor, evicted, session, is_released: false });
            }
        }
    }
}

fn monitor(held: &HeldLock, ttl: Duration) -> (Option<Task<()>>, watch::Receiver<bool>) {
    let (sender, evicted) = watch::channel(false);
    (Some(Task::spawn(held.without_timeout().monitor(ttl, sender))), evicted)
}

impl LockGuard {
    /// The lock, with the token for [`Client::fenced`].
    #[must_use]
    pub fn lock(&self) -> &Lock {
        &self.held.lock
    }

    /// Returns a client whose writes happen only while this lock is held; see [`Client::fenced`].
    #[must_use]
    pub fn fenced(&self) -> Client {
        self.held.fenced()
    }

    /// False once the lock may be lost; see [`Self::lost`].
    #[must_use]
    pub fn is_alive(&self) -> bool {
        let is_renewed =
            self.held.valid_until.as_ref().is_none_or(|it| clock::now() < *it.borrow());
        is_renewed && !self.is_evicted() && self.evicted.has_changed().is_ok()
    }

    /// Whether a check has shown that the lock is no longer held, as after a release by somebody else.
    #[must_use]
    pub fn is_evicted(&self) -> bool {
        *self.evicted.borrow()
    }

    /// Waits until the lock may be lost: somebody else has released it, its lease has ended, or the
    /// session could not renew the lease in time. A release is noticed within a third of the TTL.
    pub async fn lost(&self) {
        // The monitor also ends with the lease, and with its runtime.
        let _ = self.evicted.clone().wait_for(|evicted| *evicted).await;
    }

    /// Waits until the deadlines are later than `known`; pass the default to get the current ones. It
    /// never returns once the lease is lost, or if no session of this client renews it.
    pub async fn renewed(&self, known: Deadlines) -> Deadlines {
        let grace = self.session.as_ref().map_or(Duration::ZERO, |it| trusted(it.renewal.grace));
        if let Some(mut until) = self.held.valid_until.clone()
            && let Ok(expiry) = until.wait_for(|it| *it > known.expiry).await.map(|it| *it)
        {
            return Deadlines { shutdown: expiry.saturating_sub(grace), expiry };
        }
        std::future::pending().await
    }

    /// The error of the latest renewal, such as an expired token, if the guard has its own lease.
    #[must_use]
    pub fn renewal_error(&self) -> Option<Error> {
        locked(&self.session.as_ref()?.renewal.error).clone()
    }

    /// Releases the lock. Returns whether it was still held. If so, it was held without
    /// interruption.
    pub async fn release(mut self) -> Result<bool, Error> {
        self.monitor = None;
        let was_held = self.held.unlock().await?;
        self.is_released = true;
        if let Some(session) = self.session.take() {
            session.end().await?;
        }
        Ok(was_held)
    }
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        // Dropping the session revokes its lease, which releases the lock.
        if self.is_released || self.session.is_some() {
            return;
        }
        let held = self.held.without_timeout();
        self.held.client.give_back(format!("lock {}", held.lock.token), async move {
            // If this fails, the lock is released when its lease expires.
            drop(held.unlock().await);
        });
    }
}
