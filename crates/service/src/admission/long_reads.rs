//! Reads whose work is not bounded by a few pages: listings, counts, transactions and long values.
//!
//! They may take seconds, and they wait for the disk. On the threads that serve connections they
//! would delay all other requests, the probes and the heartbeats. So they run on threads of their
//! own. A read that may take longer than [`SLICE`] either returns there and runs again for the rest,
//! or calls [`Slice::proceed`] as it goes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::pool::{Pool, counter};
use super::queue::{Queue, Turn};
use super::tenant::TenantId;
use crate::error::ApiError;
use replica::tasks;

/// The time slice of an interruptible read.
pub const SLICE: Duration = Duration::from_millis(50);
/// The bounds on a lone caller's concurrent reads, which default to one per CPU. A read that waits
/// for the disk must not block all others, and each needs memory for its response.
const TURNS_MIN: usize = 2;
const TURNS_MAX: usize = 4;
/// Concurrent reads of all callers.
const THREADS: usize = 8;
/// Reads that wait for their next slice. Each keeps its thread.
const SUSPENDED: u64 = 32;

#[derive(Debug)]
pub(super) struct LongReads {
    queue: Arc<Queue>,
    threads: Arc<Semaphore>,
    suspended: Arc<Pool>,
}

/// What a read holds while it runs.
#[derive(Debug)]
struct Running {
    _turn: Turn,
    _thread: OwnedSemaphorePermit,
}

impl LongReads {
    pub(super) fn new() -> Arc<Self> {
        let processors = std::thread::available_parallelism().map_or(TURNS_MIN, usize::from);
        let turns = processors.clamp(TURNS_MIN, TURNS_MAX) as u64;
        Arc::new(Self {
            queue: Queue::new(turns, turns),
            threads: Arc::new(Semaphore::new(THREADS)),
            suspended: counter(SUSPENDED),
        })
    }

    async fn turn(&self, caller: TenantId) -> Option<Running> {
        let _turn = self.queue.turn(caller).await;
        let _thread = self.threads.clone().acquire_owned().await.ok()?;
        Some(Running { _turn, _thread })
    }

    /// Waits for the caller's turn and runs `read`, which keeps the turn until it returns.
    pub(super) async fn run<T: Send + 'static>(
        self: Arc<Self>,
        caller: TenantId,
        read: impl FnOnce(&mut Slice) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let running = self.turn(caller).await;
        let (awaited, _awaiting) = oneshot::channel();
        let mut slice = Slice { reads: self, caller, running, start: Instant::now(), awaited };
        tasks::spawn_blocking(move || read(&mut slice))
            .await
            .map_err(|_| ApiError::shutting_down())?
    }
}

/// The turn of a running read.
#[derive(Debug)]
pub struct Slice {
    reads: Arc<LongReads>,
    caller: TenantId,
    running: Option<Running>,
    start: Instant,
    /// Closed when the result is no longer wanted.
    awaited: oneshot::Sender<()>,
}

impl Slice {
    /// At the end of a slice, blocks until the waiting reads have had theirs. Returns `false` if the
    /// request has timed out or its client has gone.
    pub fn proceed(&mut self) -> bool {
        if self.start.elapsed() >= SLICE {
            if let Some(_suspended) = self.reads.suspended.acquire(self.caller) {
                self.running = None;
                self.running = Handle::current().block_on(async {
                    tokio::select! {
                        running = self.reads.turn(self.caller) => running,
                        () = self.awaited.closed() => None,
                    }
                });
            }
            self.start = Instant::now();
        }
        !self.awaited.is_closed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn endless_reads_take_turns_and_stop_when_they_are_abandoned() {
        let (reads, caller) = (LongReads::new(), TenantId(1));
        let (started, mut starts) = tokio::sync::mpsc::unbounded_channel();
        let mut requests = tokio::task::JoinSet::new();
        for _ in 0..=TURNS_MAX {
            let started = started.clone();
            requests.spawn(reads.clone().run(caller, move |slice| {
                started.send(()).unwrap();
                while slice.proceed() {}
                Ok(())
            }));
            starts.recv().await.unwrap();
        }
        assert_eq!(reads.run(caller, |_| Ok(7)).await, Ok(7));
        drop((requests, started));
        assert_eq!(starts.recv().await, None, "all reads have returned");
    }
}
