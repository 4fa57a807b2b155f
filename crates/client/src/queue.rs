//! Bounds the number of requests in progress, and so the number of connections.
//!
//! A request's deadline restarts whenever one ahead of it gets a response. A burst of any size
//! therefore succeeds, while an outage fails the whole queue after one deadline.

use std::pin::pin;
use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout_at};

use super::task::locked;

#[derive(Debug)]
pub(super) struct RequestQueue {
    permits: Semaphore,
    last_response: Mutex<Instant>,
}

impl RequestQueue {
    pub(super) fn new(permits: usize) -> Self {
        let permits = Semaphore::new(permits.clamp(1, Semaphore::MAX_PERMITS));
        Self { permits, last_response: Mutex::new(Instant::now()) }
    }

    /// Waits for a permit, and also returns the time from which the request's deadline counts.
    /// `None`: no request got a response for `patience`.
    pub(super) async fn enter(&self, patience: Duration) -> Option<(SemaphorePermit<'_>, Instant)> {
        let entered = Instant::now();
        let start = || entered.max(*locked(&self.last_response));
        let mut permit = pin!(self.permits.acquire());
        loop {
            match timeout_at(start() + patience, &mut permit).await {
                Ok(permit) => return Some((permit.ok()?, start())),
                Err(_) if start().elapsed() >= patience => return None,
                Err(_) => {}
            }
        }
    }

    pub(super) fn record_response(&self) {
        *locked(&self.last_response) = Instant::now();
    }
}
