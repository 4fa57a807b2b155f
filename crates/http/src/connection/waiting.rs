//! Idle connections. At the connection limit, the one that has been idle longest is evicted for a
//! new one.
//!
//! A request costs two atomic writes here. All connections are scanned only when one must be
//! evicted, and each scan finds many candidates.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::OwnedSemaphorePermit;
use tokio::task::AbortHandle;
use tokio::time::Instant;

/// A request is in progress.
const BUSY: u64 = u64::MAX;
/// The connection is being evicted.
const CLOSED: u64 = u64::MAX - 1;
/// The number of eviction candidates that one scan keeps.
const REMEMBERED: usize = 256;

/// All connections that count against `limits.connections`.
#[derive(Clone, Debug)]
pub(crate) struct WaitingConnections(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    start: Instant,
    open: Mutex<Open>,
}

#[derive(Debug, Default)]
struct Open {
    next_id: u64,
    connections: HashMap<u64, Arc<Connection>>,
    /// The candidates from the last scan, with the start of their wait. The oldest is last.
    longest: Vec<(u64, Arc<Connection>)>,
}

/// The handle for evicting a connection.
#[derive(Debug)]
pub(crate) struct Connection {
    /// When it began to wait for a request head, in microseconds, or [`BUSY`] or [`CLOSED`].
    waits_since: AtomicU64,
    task: Mutex<Option<AbortHandle>>,
    permit: Mutex<Option<OwnedSemaphorePermit>>,
}

impl WaitingConnections {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Shared { start: Instant::now(), open: Mutex::default() }))
    }

    /// Adds a new connection, which waits for its first request.
    pub(crate) fn add(&self, permit: OwnedSemaphorePermit) -> Wait {
        let connection = Arc::new(Connection {
            waits_since: AtomicU64::new(self.0.now()),
            task: Mutex::default(),
            permit: Mutex::new(Some(permit)),
        });
        let mut open = self.0.open();
        let id = open.next_id;
        open.next_id += 1;
        open.connections.insert(id, connection.clone());
        Wait { of: self.0.clone(), id, connection }
    }

    /// Closes the connection that has waited longest, and returns its permit. `None`: none waits.
    pub(crate) fn close_longest(&self) -> Option<OwnedSemaphorePermit> {
        let mut open = self.0.open();
        // All candidates from the last scan may have received a request since.
        for _ in 0..2 {
            while let Some((since, connection)) = open.longest.pop() {
                if let Some(permit) = connection.close(since) {
                    return Some(permit);
                }
            }
            open.look();
        }
        None
    }
}

impl Shared {
    fn now(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_micros()).unwrap_or(CLOSED).min(CLOSED - 1)
    }

    fn open(&self) -> MutexGuard<'_, Open> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Open {
    fn look(&mut self) {
        let since = |connection: &Connection| connection.waits_since.load(Ordering::Relaxed);
        let all = self.connections.values().map(|connection| (since(connection), connection));
        let mut waiting: Vec<_> = all.filter(|(since, _)| *since < CLOSED).collect();
        if waiting.len() > REMEMBERED {
            waiting.select_nth_unstable_by_key(REMEMBERED, |(since, _)| *since);
            waiting.truncate(REMEMBERED);
        }
        waiting.sort_unstable_by_key(|(since, _)| Reverse(*since));
        self.longest = waiting.into_iter().map(|(since, it)| (since, it.clone())).collect();
    }
}

impl Connection {
    /// Registers the connection's first task, unless another already serves it. Only then is the
    /// connection evictable.
    pub(crate) fn begun_by(&self, task: AbortHandle) {
        self.task().get_or_insert(task);
    }

    /// Names the task that serves the connection from now on.
    pub(crate) fn served_by(&self, task: AbortHandle) {
        *self.task() = Some(task);
    }

    fn task(&self) -> MutexGuard<'_, Option<AbortHandle>> {
        self.task.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Closes the connection if it still waits since then, and returns its permit.
    fn close(&self, since: u64) -> Option<OwnedSemaphorePermit> {
        let task = self.task().clone()?;
        let order = Ordering::Relaxed;
        self.waits_since.compare_exchange(since, CLOSED, order, order).ok()?;
        task.abort();
        self.take_permit()
    }

    fn take_permit(&self) -> Option<OwnedSemaphorePermit> {
        self.permit.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

/// Reports whether one connection waits for a request. It keeps the permit of the connection until
/// it is dropped, or until a new connection gets the permit.
#[derive(Debug)]
pub(crate) struct Wait {
    of: Arc<Shared>,
    id: u64,
    connection: Arc<Connection>,
}

impl Wait {
    pub(crate) fn connection(&self) -> Arc<Connection> {
        self.connection.clone()
    }

    /// The connection waits for its next request.
    pub(crate) fn begin(&self) {
        self.connection.waits_since.store(self.of.now(), Ordering::Relaxed);
    }

    /// A complete head has arrived. `false`: the connection is being closed, so the request must not
    /// be handled.
    pub(crate) fn end(&self) -> bool {
        self.connection.waits_since.swap(BUSY, Ordering::Relaxed) != CLOSED
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        self.of.open().connections.remove(&self.id);
        // The list of candidates may keep a reference to the connection.
        drop(self.connection.take_permit());
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::Semaphore;

    use super::*;

    #[tokio::test]
    async fn the_longest_wait_ends_first_and_requests_are_left_alone() {
        let semaphore = Arc::new(Semaphore::new(1000));
        let waiting = WaitingConnections::new();
        let mut waits = Vec::new();
        for at in 0..1000 {
            let permit = semaphore.clone().try_acquire_owned().expect("a permit");
            let wait = waiting.add(permit);
            let task = tokio::spawn(std::future::pending::<()>());
            wait.connection().served_by(task.abort_handle());
            // The clock may stand still between two of them.
            wait.connection.waits_since.store(at, Ordering::Relaxed);
            waits.push((wait, task));
        }
        assert!(waits[1].0.end(), "a request");
        waits[0].0.connection.waits_since.store(1000, Ordering::Relaxed);
        // The third connection is the first to go, and the one that began anew is the last.
        for at in (2..1000).chain([0]) {
            let permit = waiting.close_longest().expect("one that waits");
            assert!(!waits[at].0.end(), "connection {at} is closed");
            assert_eq!(semaphore.available_permits(), 0, "the permit is handed on");
            permit.forget();
            assert!((&mut waits[at].1).await.expect_err("it never ends").is_cancelled());
        }
        assert!(waiting.close_longest().is_none(), "the only one left has a request");
        drop(waits);
        assert_eq!(semaphore.available_permits(), 1);
        assert!(waiting.0.open().connections.is_empty());
    }
}
