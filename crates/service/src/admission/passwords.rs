//! Limits the CPU time for password hashes, and the rate of guesses.
//!
//! A login passes three queues, each of which admits one request per lane. It keeps all its turns
//! until its password is verified.
//!
//! | lane | purpose |
//! |---|---|
//! | address, name and password | Clients that retry one outdated password take a single place in the next queue |
//! | address and name | Limits guesses: the lane stays blocked after a wrong password |
//! | address | A flood from one address delays another address by one hash |
//!
//! Logins with the same password do not share a verification. Otherwise a guess that matches a
//! waiting login would succeed without passing the second queue.

use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::sleep;

use super::pool::{Permit, Pool, counter};
use super::queue::Queue;
use super::tenant::TenantId;
use crate::error::ApiError;
use replica::tasks;

/// How long a wrong password blocks further logins with the same address and name.
const GUESS_DELAY: Duration = Duration::from_millis(500);
/// How much longer it blocks its own retries, which leaves this time to other passwords.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Requests of all addresses that wait for a hash.
const WAITING_MAX: u64 = 4096;
/// Hashes that are computed at the same time.
const THREADS: usize = 1;

#[derive(Debug)]
pub(super) struct Passwords {
    waiting: Arc<Pool>,
    by_password: Arc<Queue>,
    by_name: Arc<Queue>,
    by_caller: Arc<Queue>,
    threads: Arc<Semaphore>,
    /// Has a random key, so that clients cannot choose names that share another client's lane.
    lanes: RandomState,
}

impl Passwords {
    pub(super) fn new() -> Self {
        Self {
            waiting: counter(WAITING_MAX),
            by_password: Queue::new(1, 1),
            by_name: Queue::new(1, 1),
            by_caller: Queue::new(1, 1),
            threads: Arc::new(Semaphore::new(THREADS)),
            lanes: RandomState::new(),
        }
    }

    /// Runs `hash` on a blocking thread when it is the caller's turn.
    pub(super) async fn hash<T: Send + 'static>(
        &self,
        caller: TenantId,
        hash: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        let _permit = self.admit(caller)?;
        self.run(caller, hash).await
    }

    /// Like [`Self::hash`], within the limit on guesses. `verify` returns `None` for a wrong password.
    pub(super) async fn verify<T: Send + 'static>(
        &self,
        address: TenantId,
        name: &str,
        password: &str,
        verify: impl FnOnce() -> Option<T> + Send + 'static,
    ) -> Result<Option<T>, ApiError> {
        let _permit = self.admit(address)?;
        let password_turn = self.by_password.turn(self.lane((address.0, name, password))).await;
        let name_turn = self.by_name.turn(self.lane((address.0, name))).await;
        // The thread owns the turns, so a client gains nothing by disconnecting.
        let verify_and_delay = move || {
            let verified = verify();
            if verified.is_none() {
                tasks::spawn(async move {
                    sleep(GUESS_DELAY).await;
                    drop(name_turn);
                    sleep(RETRY_DELAY).await;
                    drop(password_turn);
                });
            }
            verified
        };
        self.run(address, verify_and_delay).await
    }

    fn admit(&self, caller: TenantId) -> Result<Permit, ApiError> {
        self.waiting.acquire(caller).ok_or(ApiError::Overloaded)
    }

    fn lane(&self, key: impl Hash) -> TenantId {
        TenantId(self.lanes.hash_one(key))
    }

    async fn run<T: Send + 'static>(
        &self,
        caller: TenantId,
        hash: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        let turn = self.by_caller.turn(caller).await;
        let thread = Arc::clone(&self.threads).acquire_owned().await;
        let hashed = tasks::spawn_blocking(move || {
            let _held = (thread, turn);
            hash()
        });
        hashed.await.map_err(|_| ApiError::shutting_down())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_flood_of_names_is_bounded_and_leaves_room_for_other_addresses() {
        let passwords = Passwords::new();
        let flooder = TenantId(1);
        let blocked = passwords.by_caller.turn(flooder).await;
        let names: Vec<String> = (0..WAITING_MAX).map(|number| number.to_string()).collect();
        let mut waiting = Vec::new();
        for name in &names {
            let mut login = Box::pin(passwords.verify(flooder, name, "guess", || None::<()>));
            match login.as_mut().now_or_never() {
                None => waiting.push(login),
                Some(result) => assert_eq!(result, Err(ApiError::Overloaded)),
            }
        }
        assert_eq!(waiting.len(), 3584);
        assert_eq!(passwords.verify(TenantId(2), "0", "right", || Some(())).await, Ok(Some(())));
        drop((waiting, blocked));
        assert_eq!(passwords.waiting.total(), 0);
    }
}
