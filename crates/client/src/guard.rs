//! Locks that are released when their guard is dropped.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::Instant;

use super::clock;
use super::error::{Error, OTHER_CLUSTER};
use super::eviction::HeldLock;
use super::keys::none_if_missing;
use super::locks::{Acquired, Lock, LockOptions, TTL, Wanted};
use super::session::{NewLease, Session, trusted};
use super::task::{Task, locked};
use super::transport::Client;
use super::types::Entry;

/// Further options for [`Client::hold_with`]. Only `any` can be combined with [`LockOptions::lease`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct HoldOptions {
    /// Lengthens the lease, to leave time for a shutdown when renewals fail; see [`Deadlines`].
    pub grace: Duration,
    /// Also queues for etcd's lock or election of the same name, whose observers see this value. etcd's
    /// clients then wait for this one instead of getting an error. It
    /// needs read and write permission on `NAME/`, where every key must have a lease.
    pub etcd: Option<Bytes>,
    /// Takes the name as a prefix, and locks the first key with it that nobody has locked; see
    /// [`LockGuard::entry`]. So the keys can be the jobs of a queue, or the slots of a semaphore. It needs
    /// read and lock permission on the whole prefix, and cannot be combined with `etcd`.
    pub any: bool,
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
    /// The lease was created for the lock, so it ends with the lock's release.
    has_own_lease: bool,
    entry: Option<Entry>,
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
        if options.any && options.etcd.is_some() {
            return Err(Error::Invalid("`any` cannot be combined with `etcd`".into()));
        }
        if options.any {
            return self.hold_any(name.as_ref(), how, options).await;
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

    /// Only a caller that must wait needs a session first.
    async fn hold_any(
        &self,
        prefix: &[u8],
        how: &LockOptions,
        options: &HoldOptions,
    ) -> Result<LockGuard, Error> {
        let start = Instant::now();
        let left = || how.wait.map(|wait| wait.saturating_sub(start.elapsed()));
        let mut needs_session = how.lease.is_some();
        loop {
            let guard = if needs_session {
                self.acquire_guard(prefix, &LockOptions { wait: left(), ..how.clone() }, options)
                    .await?
            } else {
                match self.hold_free_key(prefix, how, options.grace).await {
                    Ok(Some(guard)) => guard,
                    Err(error)
                        if !error.is("conflict") || how.wait.is_none_or(|wait| wait.is_zero()) =>
                    {
                        return Err(error);
                    }
                    Ok(None) | Err(_) => {
                        needs_session = true;
                        continue;
                    }
                }
            };
            if guard.entry.is_some() {
                return Ok(guard);
            }
            // The key was deleted after the grant.
            guard.release().await?;
        }
    }

    /// Locks a key with one request, which also creates the lease. `None`: the response came so late that the
    /// lease had expired.
    async fn hold_free_key(
        &self,
        prefix: &[u8],
        how: &LockOptions,
        grace: Duration,
    ) -> Result<Option<LockGuard>, Error> {
        let ttl = how.ttl.unwrap_or(TTL);
        let since = clock::now();
        let request = LockOptions { ttl: Some(ttl + grace), wait: None, ..how.clone() };
        let acquired = self.lock_with_origin(prefix, &request, Wanted::AnyKey).await?;
        let lease = NewLease { id: acquired.lock.lease, origin: acquired.origin.clone(), since };
        let Some(session) = none_if_missing(self.adopt(lease, ttl, grace).await)? else {
            return Ok(None);
        };
        let mut guard = self.guard(acquired, Some(session), ttl);
        guard.has_own_lease = true;
        Ok(Some(guard))
    }

    fn guard(&self, acquired: Acquired, session: Option<Session>, ttl: Duration) -> LockGuard {
        let Acquired { lock, origin, entry } = acquired;
        let valid_until = match &session {
            Some(session) => Some(session.until.clone()),
            None => locked(&self.inner.sessions).get(&lock.lease).cloned(),
        };
        let held =
            HeldLock { client: self.without_deadline(), lock, origin, valid_until, etcd_key: None };
        let (monitor, evicted) = monitor(&held, ttl);
        LockGuard {
            held,
            monitor,
            evicted,
            session,
            has_own_lease: false,
            entry,
            is_released: false,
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
        let wanted = match options {
            HoldOptions { any: true, .. } => Wanted::AnyKey,
            HoldOptions { etcd: Some(_), .. } => Wanted::NameWithEtcd,
            HoldOptions { .. } => Wanted::Name,
        };
        let left = || how.wait.map(|wait| wait.saturating_sub(start.elapsed()));
        loop {
            let session = match how.lease {
                Some(_) => None,
                None => Some(self.session_with_grace(ttl, options.grace).await?),
            };
            let lease = how.lease.or(session.as_ref().map(Session::lease));
            // The session may have waited for the end of an outage.
            let request = LockOptions { lease, wait: left(), ..how.clone() };
            let lock = self.lock_with_origin(name, &request, wanted).await;
            // An outage during the wait can end the session. Then queue again with a new one.
            let is_replaced = lock.as_ref().is_err_and(|it| it.is(OTHER_CLUSTER));
            let is_lost = session.as_ref().is_some_and(|it| is_replaced || !it.is_alive());
            let is_answered =
                lock.as_ref().err().is_none_or(|it| it.is("conflict") || it.is("not-found"));
            if !(is_lost && is_answered && left().is_some_and(|wait| !wait.is_zero())) {
                return Ok(self.guard(lock?, session, ttl));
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

    /// The key that [`HoldOptions::any`] has locked, as it was read after the grant.
    #[must_use]
    pub fn entry(&self) -> Option<&Entry> {
        self.entry.as_ref()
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
        match self.session.take() {
            Some(session) if was_held && self.has_own_lease => session.forget(),
            Some(session) => session.end().await?,
            None => {}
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
