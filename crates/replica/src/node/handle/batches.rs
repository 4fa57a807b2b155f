//! Collects the reads or the commands of all ready connections, and submits them together.
//!
//! A round of heartbeats or of syncs costs the cluster several times as much as a request. The first
//! request therefore starts a task that lets the runtime run for as long as further requests join. After
//! a large batch, it also waits for that batch's responses, because their clients usually send more. So
//! only a busy node adds a delay.
//!
//! A batch is closed before it is submitted. So each read is confirmed by a round that began after
//! the read arrived, which linearizability requires. Commands keep their order.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime;
use tokio::sync::{SetOnce, oneshot};
use tokio::task::yield_now;
use tokio::time::{Instant, timeout_at};

use super::Consistency;
use crate::node::runtime::inbox::{Inbox, SubmitError};
use crate::node::runtime::task::{Readable, Task, Waiter};
use crate::tasks;
use engine::{WriteError, WriteResult};
use state::Applied;

/// After this time, a batch closes at its task's next turn.
const LINGER: Duration = Duration::from_millis(2);
/// A batch of so many requests is large.
const LARGE: usize = 8;
/// More requests would save little.
const FULL: usize = 200;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Commands,
    Reads(Consistency),
}

/// Requests that can share a batch. Its task runs on their runtime, so that clients never wait for the
/// thread of a backup.
type Key = (runtime::Id, Kind);

/// Each request holds its batch until it has its result.
#[derive(Debug)]
struct Batch {
    /// Commands have their own results instead.
    confirmed: SetOnce<Result<Readable, SubmitError>>,
    _served: oneshot::Sender<()>,
    /// Dropped with the batch, which tells the task of submitted reads that they have all given up.
    wanted: OnceLock<oneshot::Sender<()>>,
}

#[derive(Debug, Default)]
struct State {
    /// The batches that further requests can join.
    open: Vec<(Key, Open)>,
    /// The latest batch, if it was large. The channel closes when all its requests have their results.
    large: Vec<(Key, oneshot::Receiver<()>)>,
}

#[derive(Debug)]
struct Open {
    batch: Arc<Batch>,
    served: oneshot::Receiver<()>,
    commands: Vec<(Waiter, Bytes)>,
}

#[derive(Debug)]
pub(crate) struct Batches {
    inbox: Inbox,
    state: Mutex<State>,
    /// Set when the node has lost its leader during its shutdown. No other leader can connect to it.
    pub(super) isolated: SetOnce<()>,
}

impl Batches {
    pub(crate) fn new(inbox: Inbox) -> Arc<Self> {
        Arc::new(Self { inbox, state: Mutex::default(), isolated: SetOnce::new() })
    }

    /// Waits until the local state has all writes that were acknowledged before this call.
    pub(super) async fn confirm_read(
        self: &Arc<Self>,
        consistency: Consistency,
    ) -> Result<Readable, SubmitError> {
        self.join(Kind::Reads(consistency), None).confirmed.wait().await.clone()
    }

    /// Returns the command's result and its steps.
    pub(super) async fn propose(self: &Arc<Self>, payload: Bytes) -> WriteResult<(Applied, u64)> {
        let (waiter, result) = Waiter::new(Waiter::Command);
        let _batch = self.join(Kind::Commands, Some((waiter, payload)));
        result.await.unwrap_or(Err(WriteError::Unknown("the node stopped")))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn join(self: &Arc<Self>, kind: Kind, command: Option<(Waiter, Bytes)>) -> Arc<Batch> {
        let runtime = runtime::Handle::current();
        let key = (runtime.id(), kind);
        let mut state = self.state();
        if let Some((_, open)) = state.open.iter_mut().find(|(other, _)| *other == key) {
            open.commands.extend(command);
            return Arc::clone(&open.batch);
        }
        let (_served, served) = oneshot::channel();
        let batch = Arc::new(Batch { confirmed: SetOnce::new(), _served, wanted: OnceLock::new() });
        let commands = Vec::from_iter(command);
        state.open.push((key, Open { batch: Arc::clone(&batch), served, commands }));
        let previous = take(&mut state.large, key);
        drop(state);
        let (batches, members) = (Arc::clone(self), Arc::downgrade(&batch));
        tasks::spawn_on(&runtime, async move {
            linger(previous, || members.strong_count() - 1).await;
            batches.submit(key).await;
        });
        batch
    }

    fn close(&self, key: Key) -> Arc<Batch> {
        let mut state = self.state();
        let open = take(&mut state.open, key).expect("only its own task closes a batch");
        if Arc::strong_count(&open.batch) > LARGE {
            state.large.push((key, open.served));
        }
        // Under the lock, so that the next batch cannot overtake this one.
        for (waiter, payload) in open.commands {
            self.inbox.queue_command(waiter, payload);
        }
        open.batch
    }

    async fn submit(&self, key: Key) {
        let batch = self.close(key);
        let Kind::Reads(consistency) = key.1 else { return self.inbox.run_commands() };
        let (waiter, answer) = Waiter::new(Waiter::Read);
        let task = if consistency == Consistency::Lease { Task::LeaseRead } else { Task::Read };
        let (wanted, abandoned) = oneshot::channel();
        batch.wanted.set(wanted).expect("a batch is submitted once");
        let reads = Arc::downgrade(&batch);
        drop(batch);
        let result = match self.inbox.try_send(task(waiter)) {
            Ok(()) => tokio::select! {
                biased;
                _ = self.isolated.wait() => Err(SubmitError::Stopped),
                answer = answer => answer.map_err(|_| SubmitError::Stopped),
                _ = abandoned => return,
            },
            Err(error) => Err(error),
        };
        if let Some(batch) = reads.upgrade() {
            batch.confirmed.set(result).expect("a batch is submitted once");
        }
    }
}

/// Returns when a batch should close.
async fn linger(previous: Option<oneshot::Receiver<()>>, requests: impl Fn() -> usize) {
    let deadline = Instant::now() + LINGER;
    if let Some(served) = previous {
        drop(timeout_at(deadline, served).await);
    }
    yield_now().await;
    let mut seen = 1;
    while (seen + 1..FULL).contains(&requests()) && Instant::now() < deadline {
        seen = requests();
        // After a yield, tokio polls the sockets, but may resume this task before their connections.
        yield_now().await;
        yield_now().await;
    }
}

fn take<T>(all: &mut Vec<(Key, T)>, key: Key) -> Option<T> {
    let index = all.iter().position(|(other, _)| *other == key)?;
    Some(all.swap_remove(index).1)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use engine::Answer;

    fn started<F: Future>(future: F) -> std::pin::Pin<Box<F>> {
        let mut future = Box::pin(future);
        assert!((&mut future).now_or_never().is_none());
        future
    }

    #[tokio::test]
    async fn commands_arrive_together_and_in_order_and_the_rest_is_rejected() {
        let (inbox, mut node) = Inbox::new(3);
        let batches = Batches::new(inbox);
        let [.., last] = ["a", "b", "c", "d"].map(|it| started(batches.propose(it.into())));
        assert!(node.is_empty());
        assert!(matches!(last.await, Err(WriteError::Overloaded)));
        for expected in ["a", "b", "c"] {
            assert!(matches!(node.try_recv(), Ok(Task::Propose(_, it)) if it == expected));
        }
        drop(node);
        assert!(matches!(batches.propose(Bytes::new()).await, Err(WriteError::Draining)));
    }

    #[tokio::test]
    async fn a_late_read_gets_its_own_round_although_earlier_readers_are_stalled() {
        for (count, delay) in [(1, Duration::ZERO), (LARGE, LINGER)] {
            let (inbox, mut node) = Inbox::new(3);
            let batches = Batches::new(inbox);
            let read = || started(batches.confirm_read(Consistency::Linearizable));
            let start = Instant::now();
            let early: Vec<_> = (0..count).map(|_| read()).collect();
            let Some(Task::Read(first)) = node.recv().await else { panic!("no read") };
            let late = read();
            first.answer(Answer::Readable);
            let Some(Task::Read(second)) = node.recv().await else { panic!("no read") };
            assert!(start.elapsed() >= delay);
            second.answer(Answer::NotReadable(None));
            assert_eq!(late.await, Ok(Readable::No));
            for read in early {
                assert_eq!(read.await, Ok(Readable::Yes));
            }
        }
    }
}
