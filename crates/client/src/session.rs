//! Sessions: leases that a background task renews and finally revokes.
//!
//! The task also creates the lease, so it can revoke the lease even if the caller is cancelled
//! while the session is being created.

use std::collections::hash_map::{Entry, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{oneshot, watch};

use super::call::Call;
use super::clock;
use super::error::Error;
use super::keys::none_if_missing;
use super::leases::{grant, keep_alive, revoke};
use super::origin::{ClusterId, Grant};
use super::releases::Release;
use super::task::locked;
use super::transport::Client;
use super::types::Deleted;

/// Until when a session's lease is valid, by [`clock::now`]. It changes at each renewal, and is zero
/// once the lease may be lost.
pub(super) type ValidUntil = watch::Receiver<Duration>;

/// A client's running sessions by lease ID, for the guards of their locks.
pub(super) type Sessions = Mutex<HashMap<u64, ValidUntil>>;

pub(super) async fn expiry(mut until: ValidUntil) {
    // If the task has stopped, nobody renews the lease.
    let _ = until.wait_for(Duration::is_zero).await;
}

impl Client {
    /// Creates a lease and renews it in a background task until the session ends.
    ///
    /// ```no_run
    /// # async fn example(client: mmapd_client::Client) -> Result<(), mmapd_client::Error> {
    /// use std::time::Duration;
    /// let session = client.session(Duration::from_secs(10)).await?;
    /// client.put("workers/7", "here").lease(session.lease()).await?;
    /// tokio::select! {
    ///     () = session.lost() => println!("another worker may take over now"),
    ///     () = async { /* the work */ } => session.end().await?,
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub async fn session(&self, ttl: Duration) -> Result<Session, Error> {
        self.session_with_grace(ttl, Duration::ZERO).await
    }

    /// The lease lasts for `ttl + grace`, but is renewed as often as one of `ttl`.
    pub(super) async fn session_with_grace(
        &self,
        ttl: Duration,
        grace: Duration,
    ) -> Result<Session, Error> {
        let client = self.clone();
        self.start_session(async move { create(&client, ttl, grace).await }, ttl, grace).await
    }

    /// Starts a session with a lease of `ttl + grace` that another request has created.
    pub(super) async fn adopt(
        &self,
        lease: NewLease,
        ttl: Duration,
        grace: Duration,
    ) -> Result<Session, Error> {
        self.start_session(std::future::ready(Ok(lease)), ttl, grace).await
    }

    async fn start_session(
        &self,
        lease: impl Future<Output = Result<NewLease, Error>> + Send + 'static,
        ttl: Duration,
        grace: Duration,
    ) -> Result<Session, Error> {
        let (sender, session) = oneshot::channel();
        let creating = self.release("a new session".into());
        let client = self.clone();
        tokio::spawn(async move {
            match async { lease.await?.confirm(&client, ttl, grace).await }.await {
                Ok((lease, origin, until)) => {
                    let (valid_until, until) = watch::channel(until);
                    locked(&client.inner.sessions).insert(lease, until.clone());
                    let (end, ending) = oneshot::channel();
                    let renewal = Renewal { ttl, grace, error: Arc::default() };
                    let session = Session {
                        client: client.clone(),
                        lease,
                        until,
                        renewal: renewal.clone(),
                        end: Some(end),
                    };
                    // If the caller was cancelled, this drops the session, which revokes the lease.
                    drop(sender.send(Ok(session)));
                    drop(creating);
                    keep(&client.without_timeout(), lease, origin, &renewal, valid_until, ending)
                        .await;
                }
                Err(error) => drop(sender.send(Err(error))),
            }
        });
        let stopped = |_| Error::Broken("the runtime stopped".into());
        session.await.map_err(stopped)?
    }
}

/// How long the client relies on a renewal. The margin covers late timers and clock drift, so that
/// a loss is reported before the lease can have expired.
pub(super) fn trusted(ttl: Duration) -> Duration {
    ttl - ttl / 20
}

/// A lease that was just created.
#[derive(Debug)]
pub(super) struct NewLease {
    pub(super) id: u64,
    pub(super) origin: Option<ClusterId>,
    /// When the first attempt began. Any attempt may have created the lease, so its lifetime counts from then.
    pub(super) since: Duration,
}

async fn create(client: &Client, ttl: Duration, grace: Duration) -> Result<NewLease, Error> {
    let attempt = Some(client.share_of(ttl));
    let since = clock::now();
    let (lease, origin) = client.send_grant(Call { attempt, ..grant(ttl + grace, None) }).await?;
    Ok(NewLease { id: lease.id, origin, since })
}

impl NewLease {
    /// Renews the lease if that is due already. Returns its ID, its origin, and until when it is valid.
    async fn confirm(
        self,
        client: &Client,
        ttl: Duration,
        grace: Duration,
    ) -> Result<(u64, Option<ClusterId>, Duration), Error> {
        let Self { id, origin, mut since } = self;
        if clock::now() >= since + ttl / 3 {
            let attempt = Some(client.share_of(ttl));
            since = client.answer(Call { attempt, ..keep_alive(id, origin.clone()) }).await?.asked;
        }
        Ok((id, origin, since + trusted(ttl + grace)))
    }
}

/// What a session shares with its task.
#[derive(Clone, Debug)]
pub(super) struct Renewal {
    ttl: Duration,
    pub(super) grace: Duration,
    /// The error of the latest renewal.
    pub(super) error: Arc<Mutex<Option<Error>>>,
}

/// A request to end the session.
#[derive(Debug)]
struct End {
    /// Receives the result of the revocation, if a caller is waiting for it.
    answer: Option<oneshot::Sender<Result<(), Error>>>,
    release: Release,
}

/// A lease that a background task renews. Call [`Session::end`] to revoke it and get the result. If
/// you drop the session instead, the task revokes the lease; see [`Client::released`].
#[derive(Debug)]
pub struct Session {
    client: Client,
    lease: u64,
    pub(super) until: ValidUntil,
    pub(super) renewal: Renewal,
    end: Option<oneshot::Sender<End>>,
}

impl Session {
    /// The id of the lease. Attach keys and locks to it.
    #[must_use]
    pub fn lease(&self) -> u64 {
        self.lease
    }

    /// Is the lease still valid? This turns false 5% of the TTL before the lease can expire.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        clock::now() < *self.until.borrow()
    }

    /// Waits until the lease has expired or been revoked, or may have expired because it could not
    /// be renewed in time.
    pub async fn lost(&self) {
        expiry(self.until.clone()).await;
    }

    /// Revokes the lease. This deletes its keys and releases its locks.
    ///
    /// # Errors
    /// See [`Error`]. It is not an error if the lease no longer exists.
    pub async fn end(mut self) -> Result<(), Error> {
        let (sender, answer) = oneshot::channel();
        self.send_end(Some(sender));
        answer.await.map_err(|_| Error::Broken("the runtime stopped".into()))?
    }

    /// Ends a session whose lease is known to be revoked.
    pub(super) fn forget(mut self) {
        self.end = None;
    }

    fn send_end(&mut self, answer: Option<oneshot::Sender<Result<(), Error>>>) {
        if let Some(end) = self.end.take() {
            let release = self.client.release(format!("session {}", self.lease));
            // This fails only if the runtime has stopped.
            drop(end.send(End { answer, release }));
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.send_end(None);
    }
}

/// Renews the lease until the session ends, and then revokes the lease.
async fn keep(
    client: &Client,
    lease: u64,
    mut origin: Option<ClusterId>,
    renewal: &Renewal,
    valid_until: watch::Sender<Duration>,
    mut ending: oneshot::Receiver<End>,
) {
    let end = tokio::select! {
        end = &mut ending => end,
        why = renew(client, lease, &mut origin, renewal, &valid_until) => {
            log::warn!("lease {lease} is lost: {why}");
            valid_until.send_replace(Duration::ZERO);
            ending.await
        }
    };
    valid_until.send_replace(Duration::ZERO);
    // A session in another cluster may have got the same ID.
    if let Entry::Occupied(entry) = locked(&client.inner.sessions).entry(lease)
        && entry.get().borrow().is_zero()
    {
        entry.remove();
    }
    // A session sends `End` even when it is dropped, unless its lease is gone.
    let Ok(End { answer, release }) = end else { return };
    let ended = none_if_missing(client.json::<Deleted>(revoke(lease, origin)).await).map(drop);
    if let Some(answer) = answer {
        // The caller may have stopped waiting.
        drop(answer.send(ended));
    }
    drop(release);
}

/// Renews a lease until it is gone or may have expired, and returns the reason.
async fn renew(
    client: &Client,
    lease: u64,
    origin: &mut Option<ClusterId>,
    renewal: &Renewal,
    valid_until: &watch::Sender<Duration>,
) -> String {
    const LATE: &str = "it could not be renewed in time";
    let Renewal { ttl, grace, .. } = *renewal;
    let reloads_credentials = client.reloads_credentials();
    loop {
        let until = *valid_until.borrow();
        clock::sleep_until(until.saturating_sub(trusted(grace) + ttl * 2 / 3)).await;
        let turn = client.inner.queue.periodic_turn(until.saturating_sub(clock::now())).await;
        let left = until.saturating_sub(clock::now());
        if left.is_zero() {
            return LATE.into();
        }
        let attempt = Some(client.share_of(left.min(ttl * 2 / 3)));
        let answer = tokio::select! {
            answer = client.answer(Call { attempt, ..keep_alive(lease, origin.clone()) }) => answer,
            () = clock::sleep_until(until) => return LATE.into(),
        };
        drop(turn);
        *locked(&renewal.error) = answer.as_ref().err().cloned();
        match answer {
            Ok(answer) => {
                valid_until.send_replace(answer.asked + trusted(ttl + grace));
                // The server may have been upgraded since the grant.
                *origin = origin.take().or(answer.cluster);
                client.clusters().remember(Grant::Lease(lease), origin.as_ref());
            }
            // The lease is still valid, so keep trying beyond the client's deadline.
            Err(error)
                if error.is_retryable() || (reloads_credentials && error.is("unauthenticated")) =>
            {
                tokio::time::sleep(ttl / 20).await;
            }
            Err(error) => return error.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// A service that grants and renews every lease.
    async fn serve(listener: TcpListener) {
        let body = r#"{"id":7,"ttl":"30s"}"#;
        loop {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") && !request.ends_with(b"}") {
                assert_ne!(stream.read_buf(&mut request).await.expect("a request"), 0);
            }
            let head =
                format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}", body.len());
            let answer = format!("{head}\r\n\r\n{body}");
            stream.write_all(answer.as_bytes()).await.expect("a reader");
        }
    }

    #[tokio::test]
    async fn a_lease_ends_while_the_machine_is_suspended() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        tokio::spawn(serve(listener));
        let client = Client::new([url]).expect("a URL");
        let session = client.session(Duration::from_secs(30)).await.expect("a session");
        assert!(session.is_alive());
        clock::tests::SUSPENDED.set(Duration::from_secs(31));
        assert!(!session.is_alive());
        let lost = tokio::time::timeout(Duration::from_secs(10), session.lost()).await;
        lost.expect("it is noticed long before the next renewal");
        session.end().await.expect_err("the answer has no number of keys");
    }
}
