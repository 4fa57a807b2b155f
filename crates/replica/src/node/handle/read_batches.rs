//! Lets the reads of all ready connections share one confirmation by the quorum.
//!
//! A round of heartbeats costs the cluster several times as much as a read. The first read therefore
//! starts a task that lets other ready requests run, and then submits one read for all of them. It
//! uses no timer, so an idle node adds no delay.
//!
//! A batch is closed before it is submitted. So each read is confirmed by a round that began after
//! the read arrived, which linearizability requires.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::watch;

use super::{Consistency, Handle, Shared};
use crate::node::runtime::executor::SubmitError;
use crate::node::runtime::task::{Readable, Task, Waiter};
use crate::tasks;

type Outcome = Result<Readable, SubmitError>;

/// The open batch of linearizable reads, and that of lease reads.
#[derive(Debug, Default)]
pub(crate) struct ReadBatches([Mutex<Option<watch::Receiver<Outcome>>>; 2]);

impl ReadBatches {
    fn open(&self, is_lease: bool) -> MutexGuard<'_, Option<watch::Receiver<Outcome>>> {
        self.0[usize::from(is_lease)].lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Handle {
    /// Waits until the local state has all writes that were acknowledged before this call.
    pub(super) async fn confirm_read(&self, consistency: Consistency) -> Outcome {
        let mut batch = self.join_batch(consistency == Consistency::Lease);
        batch.changed().await.map_err(|_| SubmitError::Stopped)?;
        batch.borrow().clone()
    }

    fn join_batch(&self, is_lease: bool) -> watch::Receiver<Outcome> {
        let mut open = self.shared.read_batches.open(is_lease);
        // A runtime that shuts down drops the task of an open batch.
        if let Some(batch) = open.as_ref().filter(|batch| batch.has_changed().is_ok()) {
            return batch.clone();
        }
        let (outcome, batch) = watch::channel(Ok(Readable::No));
        *open = Some(batch.clone());
        drop(open);
        tasks::spawn(run(Arc::clone(&self.shared), is_lease, outcome));
        batch
    }
}

async fn run(shared: Arc<Shared>, is_lease: bool, outcome: watch::Sender<Outcome>) {
    tokio::task::yield_now().await;
    shared.read_batches.open(is_lease).take();
    let (waiter, answer) = Waiter::new(Waiter::Read);
    let task = if is_lease { Task::LeaseRead(waiter) } else { Task::Read(waiter) };
    let result = match shared.inbox.try_send(task) {
        Ok(()) => answer.await.map_err(|_| SubmitError::Stopped),
        Err(error) => Err(error),
    };
    outcome.send_modify(|outcome| *outcome = result);
}
