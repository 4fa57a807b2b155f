//! Takes part in etcd's locks and elections: each client writes `NAME/LEASE`, with the lease in hex,
//! and the oldest key below `NAME/` wins.
//!
//! This uses plain keys, as etcd's libraries do. A request to `/v3/election/campaign` would lose its
//! place with its connection, and would not notice a hung node.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout};

use super::error::{Error, Problem};
use super::eviction::HeldLock;
use super::grace::Grace;
use super::keys::none_if_missing;
use super::leases::keep_alive;
use super::types::Entry;

const POLL: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

fn queue_key(name: &[u8], lease: u64) -> Vec<u8> {
    [name, format!("/{lease:x}").as_bytes()].concat()
}

impl HeldLock {
    /// Waits until this lock's lease also holds etcd's lock, and returns its full key.
    pub(super) async fn campaign(&self, value: &Bytes, wait: Duration) -> Result<Vec<u8>, Error> {
        let key = queue_key(&self.lock.name, self.lock.lease);
        let start = Instant::now();
        let left = || wait.saturating_sub(start.elapsed());
        let mut grace = Grace::default();
        loop {
            let polled = match self.predecessor(&key, value).await {
                Ok(None) => return Ok(self.client.scope.full(key)),
                Ok(Some(_)) if left().is_zero() => {
                    let detail = "an etcd client holds this lock".into();
                    return Err(Error::Refused(Box::new(Problem {
                        detail,
                        ..Problem::new("conflict", 409)
                    })));
                }
                Ok(Some(ahead)) => {
                    let changed = self.client.changed(&ahead.key, ahead.mod_revision, POLL);
                    timeout(left(), changed).await.map_or(Ok(None), none_if_missing)
                }
                Err(error) => Err(error),
            };
            match polled {
                Ok(_) => grace = Grace::default(),
                Err(error) if left().is_zero() => return Err(error),
                Err(error) if error.is_retryable() => sleep(RETRY_PAUSE).await,
                Err(error) => grace.pause(&self.client, error).await?,
            }
        }
    }

    /// Joins the queue if necessary, and returns the key just ahead.
    async fn predecessor(&self, key: &[u8], value: &Bytes) -> Result<Option<Entry>, Error> {
        let prefix = [&self.lock.name[..], b"/"].concat();
        loop {
            let queue = self.client.list().prefix(&prefix).keys_only().all().await?;
            if let Some(permanent) = queue.iter().find(|it| it.lease.is_none()) {
                return Err(Error::Invalid(format!(
                    "the key {:?} has no lease, and would block etcd's lock forever; move it, or \
                     choose another lock name",
                    String::from_utf8_lossy(&permanent.key)
                )));
            }
            let Some(own) = queue.iter().find(|it| it.key == key) else {
                self.fenced().put(key, value.clone()).lease(self.lock.lease).await?;
                continue;
            };
            let older = queue.iter().filter(|it| it.create_revision < own.create_revision);
            let ahead = older.max_by_key(|it| it.create_revision).cloned();
            if ahead.is_none() {
                // Somebody may have released our lock during the wait.
                self.fenced().answer(keep_alive(self.lock.lease, self.origin.clone())).await?;
            }
            return Ok(ahead);
        }
    }
}
