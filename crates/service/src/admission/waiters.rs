//! The order in which requests wait for memory: first come, first served, for each caller.
//!
//! Only a caller's first waiter tries again when memory is released. The pools decide between
//! callers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::tenant::TenantId;

type Queues = BTreeMap<TenantId, CallerQueue>;

#[derive(Debug)]
struct CallerQueue {
    waiters: usize,
    /// The one permit to be the first.
    first: Arc<Semaphore>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Waiters(Arc<Mutex<Queues>>);

/// A place in a caller's queue, until it is dropped.
#[derive(Debug)]
pub(super) struct Place {
    of: Waiters,
    caller: TenantId,
    first: Option<OwnedSemaphorePermit>,
}

impl Waiters {
    fn queues(&self) -> MutexGuard<'_, Queues> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn has(&self, caller: TenantId) -> bool {
        self.queues().contains_key(&caller)
    }

    /// Waits until the caller's earlier waiters have left.
    pub(super) async fn until_first(&self, caller: TenantId) -> Place {
        let first = {
            let mut queues = self.queues();
            let queue = queues
                .entry(caller)
                .or_insert_with(|| CallerQueue { waiters: 0, first: Arc::new(Semaphore::new(1)) });
            queue.waiters += 1;
            Arc::clone(&queue.first)
        };
        let mut place = Place { of: self.clone(), caller, first: None };
        place.first = first.acquire_owned().await.ok();
        place
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut queues = self.of.queues();
        match queues.get_mut(&self.caller) {
            Some(queue) if queue.waiters > 1 => queue.waiters -= 1,
            _ => drop(queues.remove(&self.caller)),
        }
    }
}
