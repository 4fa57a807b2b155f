//! Locks that are released when their guard is dropped.

use tokio::sync::watch;
use tokio::time::Instant;

use super::clock;
use super::error::{Error, OTHER_CLUSTER};
use super::eviction::HeldLock;
use super::locks::{Lock, LockOptions, TTL};
use super::session::Session;
use super::task::{Task, locked};
use super::transport::Client;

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
        let start = Instant::now();
        let ttl = how.ttl.unwrap_or(TTL);
        let mut wait = how.wait;
        loop {
            let session = match how.lease {
                Some(_) => None,
                None => Some(self.session(ttl).await?),
            };
            let lease = how.lease.or(session.as_ref().map(Session::lease));
            let valid_until = lease.and_then(|id| locked(&self.inner.sessions).get(&id).cloned());
            let lock = self
                .lock_with_origin(name.as_ref(), &LockOptions { lease, wait, ..how.clone() })
                .await;
            wait = how.wait.map(|wait| wait.saturating_sub(start.elapsed()));
            // An outage during the wait can end the session. Then queue again with a new one.
            let is_replaced = lock.as_ref().is_err_and(|it| it.is(OTHER_CLUSTER));
            let is_lost = session.as_ref().is_some_and(|it| is_replaced || !it.is_alive());
            let is_answered =
                lock.as_ref().err().is_none_or(|it| it.is("conflict") || it.is("not-found"));
            if !(is_lost && is_answered && wait.is_some_and(|wait| !wait.is_zero())) {
                let (lock, origin) = lock?;
                let held = HeldLock { client: self.clone(), lock, origin, valid_until };
                let (sender, evicted) = watch::channel(false);
                let monitor = Some(Task::spawn(held.without_timeout().monitor(ttl, sender)));
                return Ok(LockGuard { held, monitor, evicted, session, is_released: false });
            }
        }
    }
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
