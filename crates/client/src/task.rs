//! Background tasks that end with their owner, and the state that tasks share.

use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::task::JoinHandle;

use super::error::Error;

/// Locks a mutex, even if another task has panicked with it.
pub(super) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A task that is aborted when this handle is dropped.
#[derive(Debug)]
pub(super) struct Task<T>(JoinHandle<Result<T, Error>>);

impl<T: Send + 'static> Task<T> {
    pub(super) fn spawn(work: impl Future<Output = Result<T, Error>> + Send + 'static) -> Self {
        Self(tokio::spawn(work))
    }

    /// Waits for the task's result and empties the slot, or waits forever if it is empty. Cancel
    /// safe: the task keeps running.
    pub(super) async fn finish(slot: &mut Option<Self>) -> Result<T, Error> {
        let Some(task) = slot else { return std::future::pending().await };
        let result = (&mut task.0).await;
        *slot = None;
        result.map_err(|error| Error::Broken(error.to_string()))?
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}
