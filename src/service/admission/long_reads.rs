//! Reads whose work is not bounded by a few pages: listings, counts, transactions and long values.
//!
//! They may take seconds, and they wait for the disk. On the threads that serve connections they
//! would delay all other requests, the probes and the heartbeats. So they run on threads of their
//! own, a few at a time, in the order of their arrival. A read that takes longer than [`SLICE`]
//! should stop there and run again for the rest, so that others get their turn.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;

use crate::service::error::ApiError;
use crate::tasks;

/// The time slice of an interruptible read.
pub(crate) const SLICE: Duration = Duration::from_millis(50);
/// The bounds on concurrent long reads, which default to one per CPU. A read that waits for the
/// disk must not block all others, and each needs memory for its response.
const TURNS: (usize, usize) = (2, 4);

/// The permits for long reads.
#[derive(Clone, Debug)]
pub(crate) struct LongReads(Arc<Semaphore>);

impl LongReads {
    pub(crate) fn new() -> Self {
        let processors = std::thread::available_parallelism().map_or(TURNS.0, usize::from);
        Self(Arc::new(Semaphore::new(processors.clamp(TURNS.0, TURNS.1))))
    }

    /// Waits for its turn and runs `read`. If the caller is dropped meanwhile, the read still keeps
    /// its place until it ends.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let turn = self.0.clone().acquire_owned().await.map_err(|_| ApiError::shutting_down())?;
        let run = move || {
            let _turn = turn;
            read()
        };
        tasks::spawn_blocking(run).await.map_err(|_| ApiError::shutting_down())?
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn a_read_whose_caller_is_gone_keeps_its_place_until_it_ends() {
        let reads = LongReads(Arc::new(Semaphore::new(1)));
        let (go, wait) = mpsc::channel::<()>();
        let (begun, has_begun) = tokio::sync::oneshot::channel();
        let first = reads.clone();
        let first = tokio::spawn(async move {
            let read = move || {
                begun.send(()).expect("the test waits");
                Ok(wait.recv().is_err())
            };
            first.run(read).await
        });
        has_begun.await.expect("it begins");
        first.abort();
        assert!(first.await.is_err(), "its caller is gone");
        assert_eq!(reads.0.available_permits(), 0);
        drop(go);
        assert_eq!(reads.run(|| Ok(7)).await, Ok(7));
    }
}
