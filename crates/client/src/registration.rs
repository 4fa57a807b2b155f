//! Keys that exist while this process lives, for service discovery.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{oneshot, watch};

use super::call::Call;
use super::clock;
use super::error::Error;
use super::keys::none_if_missing;
use super::leases::{grant, keep_alive, revoke};
use super::origin::ClusterId;
use super::path::escape;
use super::session::trusted;
use super::task::Task;
use super::transport::Client;
use super::txn::Op;
use api::headers::{CHECK_KEY, KEY_STATE};

/// Keys on one lease, which a background task renews through outages.
///
/// A key is written again if it disappears with a lease, but not if somebody deletes or overwrites
/// it. A deleted key that is restored on the same lease, as by `mmapctl undo`, is registered again.
/// Dropping the registration removes the keys in the background; see [`Client::released`].
#[derive(Debug)]
pub struct Registration {
    client: Client,
    /// Whether the keys should exist.
    wanted: watch::Sender<bool>,
    status: watch::Receiver<Status>,
    /// The task removes the keys and ends when the sender is dropped.
    running: Option<(oneshot::Sender<()>, Task<()>)>,
}

#[derive(Debug, Default)]
struct Status {
    /// Until when the keys certainly exist, by [`clock::now`].
    valid_until: Duration,
    was_written: bool,
    /// The error of the latest request.
    error: Option<Error>,
}

impl Client {
    /// Writes a key, and keeps it until the registration ends, or until `ttl` after this process dies.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub async fn register(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> Result<Registration, Error> {
        let registration = self.registration([(key, value)], ttl);
        registration.publish();
        let written = registration.written(|_| true);
        let late = |_| Error::Broken("the request timed out".into());
        tokio::time::timeout(self.timeout.unwrap_or(Duration::MAX), written)
            .await
            .map_err(late)??;
        Ok(registration)
    }

    /// Prepares a registration of keys that appear and disappear together. Nothing is written before
    /// [`Registration::publish`].
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn registration(
        &self,
        entries: impl IntoIterator<Item = (impl AsRef<[u8]>, impl Into<Bytes>)>,
        ttl: Duration,
    ) -> Registration {
        let keys = entries.into_iter().map(|(key, value)| Key {
            name: key.as_ref().to_vec(),
            value: value.into(),
            state: KeyState::Unwritten,
        });
        let (wanted, wanted_receiver) = watch::channel(false);
        let (reports, status) = watch::channel(Status::default());
        let (end, ending) = oneshot::channel();
        let renewer = Renewer {
            client: self.without_timeout(),
            keys: keys.collect(),
            ttl,
            lease: None,
            lease_until: Duration::ZERO,
            status: reports,
        };
        let running = Some((end, Task::spawn(renewer.run(wanted_receiver, ending))));
        Registration { client: self.clone(), wanted, status, running }
    }
}

impl Registration {
    /// Writes the keys in the background, except those that somebody has deleted.
    pub fn publish(&self) {
        self.wanted.send_if_modified(|wanted| !std::mem::replace(wanted, true));
    }

    /// Removes the keys in the background, until the next [`Self::publish`].
    pub fn withdraw(&self) {
        self.wanted.send_if_modified(|wanted| std::mem::replace(wanted, false));
    }

    /// Whether a key existed at the last renewal, and the lease is certainly valid.
    #[must_use]
    pub fn is_active(&self) -> bool {
        *self.wanted.borrow() && clock::now() < self.status.borrow().valid_until
    }

    /// Waits until the keys have been written for the first time.
    ///
    /// # Errors
    /// An earlier error for which `is_fatal` returns true. The task keeps trying regardless.
    pub async fn written(&self, is_fatal: impl Fn(&Error) -> bool) -> Result<(), Error> {
        let mut status = self.status.clone();
        let status =
            status.wait_for(|it| it.was_written || it.error.as_ref().is_some_and(&is_fatal)).await;
        let status = status.map_err(|_| Error::Broken("the runtime stopped".into()))?;
        status.error.clone().filter(|_| !status.was_written).map_or(Ok(()), Err)
    }

    /// Removes the keys, except those that somebody has overwritten.
    pub async fn end(mut self) -> Result<(), Error> {
        Task::finish(&mut self.stop()).await
    }

    fn stop(&mut self) -> Option<Task<()>> {
        self.running.take().map(|(_end, task)| task)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        if let Some(task) = self.stop() {
            // If this fails, the keys expire with their lease.
            let removal = async { drop(Task::finish(&mut Some(task)).await) };
            self.client.give_back("a registration".into(), removal);
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyState {
    Unwritten,
    Attached,
    Replaced,
    Deleted,
}

struct Key {
    name: Vec<u8>,
    value: Bytes,
    state: KeyState,
}

impl Key {
    /// Applies the `Mmapd-Key-State` of a renewal.
    fn update(&mut self, reported: Option<&str>) {
        let name = String::from_utf8_lossy(&self.name);
        let was_replaced = self.state == KeyState::Replaced;
        let was_deleted = self.state == KeyState::Deleted;
        self.state = match reported {
            Some("attached") => {
                if was_deleted {
                    log::info!("the registered key {name:?} was restored");
                }
                KeyState::Attached
            }
            _ if was_deleted => KeyState::Deleted,
            Some("replaced") if !was_replaced => {
                log::warn!("another client has overwritten the registered key {name:?}");
                KeyState::Replaced
            }
            Some("expired") => KeyState::Unwritten,
            // With `missing`, the history no longer has the cause.
            Some("missing") if was_replaced => KeyState::Unwritten,
            Some("deleted" | "missing") => {
                log::warn!("the registered key {name:?} was deleted, and is not written again");
                KeyState::Deleted
            }
            _ => self.state,
        };
    }
}

struct Renewer {
    client: Client,
    keys: Vec<Key>,
    ttl: Duration,
    /// It is replaced only once it is gone. A delayed write could otherwise move the keys to an
    /// abandoned lease.
    lease: Option<(u64, Option<ClusterId>)>,
    /// Until when the lease certainly exists, even if all keys are deleted.
    lease_until: Duration,
    status: watch::Sender<Status>,
}

impl Renewer {
    async fn run(
        mut self,
        mut wanted: watch::Receiver<bool>,
        mut ending: oneshot::Receiver<()>,
    ) -> Result<(), Error> {
        loop {
            let is_wanted = *wanted.borrow_and_update();
            tokio::select! {
                biased;
                _ = &mut ending => return self.remove().await,
                Ok(()) = wanted.changed() => {}
                () = self.step(is_wanted) => {}
            }
        }
    }

    /// Moves towards the wanted state, and sleeps until there is more to do. Cancel safe.
    async fn step(&mut self, is_wanted: bool) {
        if self.lease.is_none() {
            // A deleted key can return only on its lease.
            self.keys.retain(|key| key.state != KeyState::Deleted);
        }
        let has_warned = self.status.borrow().error.is_some();
        let result = if is_wanted && !self.keys.is_empty() {
            self.refresh().await
        } else if self.lease.is_some() {
            self.withdraw().await
        } else {
            std::future::pending().await
        };
        match result {
            Ok(()) => {
                if has_warned {
                    log::info!("the registration is now up to date");
                }
                self.status.send_modify(|it| it.error = None);
                clock::sleep_until(self.lease_until.saturating_sub(self.ttl * 2 / 3)).await;
            }
            Err(error) if error.is("not-found") && self.lease.is_some() => {
                self.lease = None;
                self.mark_unwritten();
            }
            Err(error) => {
                let code = |error: &Error| error.problem().map(|it| it.status);
                if self.status.borrow().error.as_ref().map(code) != Some(code(&error)) {
                    // An attempt is too short for a node to report that it has no leader.
                    let timed_out = matches!(error, Error::Broken(_))
                        || error.is("outcome-unknown")
                        || error.is("out-of-time");
                    let hint = if timed_out { "; the cluster may have no quorum" } else { "" };
                    log::warn!("cannot update the registration: {error}{hint}");
                }
                let pause = self.ttl / if error.is_retryable() { 20 } else { 3 };
                self.status.send_modify(|it| it.error = Some(error));
                tokio::time::sleep(pause).await;
            }
        }
    }

    /// Renews the lease once for each selected key, because a renewal can check only one. Returns
    /// when the last was sent.
    async fn check_keys(
        &mut self,
        is_selected: fn(&Key) -> bool,
        time: Duration,
    ) -> Result<Duration, Error> {
        let mut asked = clock::now();
        let Some((lease, origin)) = &self.lease else { return Ok(asked) };
        let attempt = Some(self.client.share_of(time));
        for key in self.keys.iter_mut().filter(|key| is_selected(key)) {
            let call = Call { attempt, ..keep_alive(*lease, origin.clone()) };
            let name = escape(&self.client.scope.full(&key.name), false);
            let answer = self.client.answer(call.header(CHECK_KEY, name)).await?;
            asked = answer.asked;
            if key.state != KeyState::Unwritten {
                key.update(answer.text(KEY_STATE));
            }
        }
        Ok(asked)
    }

    /// Creates or renews the lease, and writes the keys that need it.
    async fn refresh(&mut self) -> Result<(), Error> {
        let client = self.client.clone();
        let mut asked = clock::now();
        let lease = if let Some((lease, _)) = self.lease {
            let left = self.lease_until.saturating_sub(asked);
            let _turn = client.inner.queue.periodic_turn(left).await;
            // The machine may have been suspended during that wait.
            let waited = (clock::now() - asked).min(self.ttl / 6);
            asked = self.check_keys(|_| true, self.ttl * 2 / 3 - waited).await?;
            lease
        } else {
            let attempt = Some(client.share_of(self.ttl * 2 / 3));
            let (lease, origin) =
                client.send_grant(Call { attempt, ..grant(self.ttl, None) }).await?;
            self.lease = Some((lease.id, origin));
            lease.id
        };
        let unwritten: Vec<_> =
            self.keys.iter_mut().filter(|key| key.state == KeyState::Unwritten).collect();
        if !unwritten.is_empty() {
            let puts = unwritten.iter().map(|key| Op::put(&key.name, &key.value).on_lease(lease));
            puts.fold(client.txn(), |txn, put| txn.then(put)).commit().await?;
            for key in unwritten {
                key.state = KeyState::Attached;
            }
        }
        let has_keys = self.keys.iter().any(|key| key.state != KeyState::Deleted);
        self.lease_until = asked + trusted(self.ttl);
        let valid_until = if has_keys { self.lease_until } else { Duration::ZERO };
        self.status.send_replace(Status { valid_until, was_written: true, error: None });
        Ok(())
    }

    /// Removes the keys for now. One that was restored since the last renewal must return with the others.
    async fn withdraw(&mut self) -> Result<(), Error> {
        self.check_keys(|key| key.state == KeyState::Deleted, self.ttl * 2 / 3).await?;
        self.remove().await
    }

    async fn remove(&mut self) -> Result<(), Error> {
        self.mark_unwritten();
        if let Some((lease, origin)) = self.lease.clone() {
            let attempt = Some(self.client.share_of(self.ttl / 3).max(Duration::from_secs(1)));
            none_if_missing(self.client.answer(Call { attempt, ..revoke(lease, origin) }).await)?;
            self.lease = None;
        }
        Ok(())
    }

    fn mark_unwritten(&mut self) {
        self.lease_until = Duration::ZERO;
        self.status.send_modify(|it| it.valid_until = Duration::ZERO);
        for key in self.keys.iter_mut().filter(|key| key.state != KeyState::Deleted) {
            key.state = KeyState::Unwritten;
        }
    }
}
