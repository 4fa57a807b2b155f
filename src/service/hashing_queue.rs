//! Limits the CPU time for password hashes, and the rate of guesses.
//!
//! One hash is computed at a time, on a blocking thread. Callers take turns, so a flood from one
//! address delays another address by one hash.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::Mutex as Turn;
use tokio::time::{sleep, timeout};

use super::error::ApiError;
use crate::tasks;

/// How long a caller's next attempt waits after a wrong password.
const PENALTY: Duration = Duration::from_millis(500);
/// The most requests that one caller may have waiting.
const QUEUED_MAX: usize = 64;
/// The most callers that may be waiting.
const CALLERS_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct HashingQueue {
    cpu: Arc<Turn<()>>,
    callers: Mutex<BTreeMap<String, Arc<Turn<()>>>>,
}

impl HashingQueue {
    /// Runs `hash` if the caller's turn comes within `wait`. `None` means a wrong password.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        caller: String,
        wait: Duration,
        hash: impl FnOnce() -> Option<T> + Send + 'static,
    ) -> Result<Option<T>, ApiError> {
        let own = self.queue_of(caller).ok_or(ApiError::Overloaded)?;
        let turns = async { (own.lock_owned().await, Arc::clone(&self.cpu).lock_owned().await) };
        let (own, cpu) = timeout(wait, turns).await.map_err(|_| ApiError::Overloaded)?;
        // The thread holds both turns, so a client gains nothing by disconnecting.
        let hashed = tasks::spawn_blocking(move || {
            let result = hash();
            drop(cpu);
            if result.is_none() {
                tasks::spawn(async move {
                    sleep(PENALTY).await;
                    drop(own);
                });
            }
            result
        });
        hashed.await.map_err(|_| ApiError::shutting_down())
    }

    fn queue_of(&self, caller: String) -> Option<Arc<Turn<()>>> {
        let mut callers = self.callers.lock().unwrap_or_else(PoisonError::into_inner);
        callers.retain(|_, queue| Arc::strong_count(queue) > 1);
        let queue = Arc::clone(callers.entry(caller).or_default());
        (callers.len() <= CALLERS_MAX && Arc::strong_count(&queue) <= QUEUED_MAX + 1)
            .then_some(queue)
    }
}
