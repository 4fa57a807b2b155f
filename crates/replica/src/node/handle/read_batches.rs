//! Lets the reads of all ready connections share one confirmation by the quorum.
//!
//! A round of heartbeats costs the cluster several times as much as a read. The first read therefore
//! starts a task that lets other ready requests run, and then submits one read for all of them. It
//! uses no timer, so an idle node adds no delay.
//!
//! A batch is closed before it is submitted. So each read is confirmed by a round that began after
//! the read arrived, which linearizability requires.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::runtime;
use tokio::sync::watch;

use super::{Consistency, Handle, Shared};
use crate::node::runtime::executor::SubmitError;
use crate::node::runtime::task::{Readable, Task, Waiter};
use crate::tasks;

type Outcome = Result<Readable, SubmitError>;

/// Reads that can share a batch. Its task runs on their runtime, so that clients never wait for the
/// thread of a backup.
type Key = (runtime::Id, Consistency);
type Batch = watch::Receiver<Outcome>;

/// The batches that further reads can join.
#[derive(Debug, Default)]
pub(crate) struct ReadBatches(Mutex<Vec<(Key, Batch)>>);

impl ReadBatches {
    fn open(&self) -> MutexGuard<'_, Vec<(Key, Batch)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Handle {
    /// Waits until the local state has all writes that were acknowledged before this call.
    pub(super) async fn confirm_read(&self, consistency: Consistency) -> Outcome {
        let mut batch = self.join_batch(consistency);
        batch.changed().await.map_err(|_| SubmitError::Stopped)?;
        batch.borrow().clone()
    }

    fn join_batch(&self, consistency: Consistency) -> Batch {
        let runtime = runtime::Handle::current();
        let key = (runtime.id(), consistency);
        let mut open = self.shared.read_batches.open();
        if let Some((_, batch)) = open.iter().find(|(other, _)| *other == key) {
            return batch.clone();
        }
        let (outcome, batch) = watch::channel(Ok(Readable::No));
        open.push((key, batch.clone()));
        drop(open);
        tasks::spawn_on(&runtime, run(Arc::clone(&self.shared), key, outcome));
        batch
    }
}

async fn run(shared: Arc<Shared>, key: Key, outcome: watch::Sender<Outcome>) {
    tokio::task::yield_now().await;
    shared.read_batches.open().retain(|(other, _)| *other != key);
    let (waiter, answer) = Waiter::new(Waiter::Read);
    let task =
        if key.1 == Consistency::Lease { Task::LeaseRead(waiter) } else { Task::Read(waiter) };
    let result = match shared.inbox.try_send(task) {
        Ok(()) => answer.await.map_err(|_| SubmitError::Stopped),
        Err(error) => Err(error),
    };
    outcome.send_modify(|outcome| *outcome = result);
}
