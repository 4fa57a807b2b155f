//! Bounds the number of requests in progress, and so the number of connections.
//!
//! A request's deadline restarts whenever one ahead of it gets a response. A burst of any size
//! therefore succeeds, while an outage fails the whole queue after one deadline.

use std::pin::pin;
use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout, timeout_at};

use super::task::locked;

/// A renewal or probe with less time left does not wait for its turn.
const URGENT: Duration = Duration::from_secs(2);
const TURN_WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct RequestQueue {
    permits: Semaphore,
    periodic: Semaphore,
    last_response: Mutex<Instant>,
}

impl RequestQueue {
    pub(super) fn new(permits: usize) -> Self {
        let permits = Semaphore::new(permits.clamp(1, Semaphore::MAX_PERMITS));
        Self { permits, periodic: Semaphore::new(1), last_response: Mutex::new(Instant::now()) }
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

    /// Lets renewals and probes take turns, so that they need only one connection although a busy node
    /// delays them. After a twentieth of the time that is `left`, the request goes without its turn.
    pub(super) async fn periodic_turn(&self, left: Duration) -> Option<SemaphorePermit<'_>> {
        if left < URGENT {
            return None;
        }
        timeout(TURN_WAIT_MAX.min(left / 20), self.periodic.acquire()).await.ok()?.ok()
    }

    pub(super) fn record_response(&self) {
        *locked(&self.last_response) = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll, Waker};

    use super::*;

    #[tokio::test]
    async fn periodic_requests_take_turns_for_a_part_of_their_time() {
        let (queue, hour) = (RequestQueue::new(1), Duration::from_hours(1));
        let mut context = Context::from_waker(Waker::noop());
        let first = queue.periodic_turn(hour).await.expect("nobody has the turn");
        assert!(queue.periodic_turn(URGENT).await.is_none(), "the wait ends without the turn");
        let urgent = pin!(queue.periodic_turn(URGENT / 2));
        assert!(matches!(urgent.poll(&mut context), Poll::Ready(None)));
        let mut second = pin!(queue.periodic_turn(hour));
        assert!(second.as_mut().poll(&mut context).is_pending());
        drop(first);
        assert!(matches!(second.poll(&mut context), Poll::Ready(Some(_))));
    }
}
