//! Runs the node on whichever thread has a task for it.
//!
//! The node is one state machine behind a mutex. Waking a dedicated thread cost more than handling
//! most requests. So the thread that submits a task runs the node itself if no other thread is
//! running it (flat combining). A command is then in the log and on its way to the followers
//! without a context switch, and a single node answers a read at once. If another thread is running
//! the node, the task stays in the inbox and that thread looks for it before it leaves.
//!
//! A caller runs one short step. The node's own thread does what takes longer, keeps the time, and
//! wakes when a caller leaves work or brings its next deadline forward.
//!
//! No task is missed. A caller sets `left` before it tries the lock, and the thread that runs the
//! node reads `left` after it has released the lock. So at least one of the two sees the other.
//!
//! While the disk of a leader is busy, commands need no step of their own: the step that handles
//! the finished sync writes all of them as one batch. The same holds for reads while a round of
//! heartbeats is in progress. Such tasks wait in the inbox and wake no thread. This is group
//! commit.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering, fence};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::thread::{self, Thread};
use std::time::Instant;

use bytes::Bytes;
use tokio::sync::mpsc::{self, error::TrySendError};

use super::task::{Task, Waiter};
use super::threads::{Ended, NodeLoop};
use engine::{Answer, WriteError};

/// Commands wait for the next batch.
pub(crate) const COMMANDS: u8 = 1;
/// Reads wait for the next round.
pub(crate) const READS: u8 = 2;

/// Steps that a caller runs in a row when new tasks arrived during the first.
const STEPS: u32 = 2;

/// Which thread runs the node, and therefore how much of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Runner {
    /// The node's own thread: the whole step.
    NodeThread,
    /// A thread that submitted a task and has other things to do.
    Caller,
    /// The thread that syncs the log: the first half only, so that its next sync begins soon.
    SyncThread,
}

/// What is left to do after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Remaining {
    Nothing,
    /// New tasks arrived.
    Tasks,
    /// Work that takes too long for a caller.
    Work,
}

/// A state machine that the executor can run: the node, or a simple model of it in tests.
pub(crate) trait Runnable {
    /// The latest time at which the node's own thread has to run a step.
    fn due(&self) -> Instant;
    /// Runs one step.
    fn run(&mut self, runner: Runner) -> Remaining;
    /// Which tasks may wait for a later step: [`COMMANDS`], [`READS`].
    fn batching(&self) -> u8;
    fn has_tasks(&self) -> bool;
    /// Why it ended; `None` while it runs. After the end no step is run.
    fn ended(&mut self) -> Option<Ended>;
}

#[derive(Debug)]
struct Executor<T> {
    /// `None` before the start and after the end.
    node: Mutex<Option<T>>,
    /// A task may have been left in the inbox since this was last cleared.
    left: AtomicBool,
    /// What may wait for a later step, as of the end of the last one: [`COMMANDS`], [`READS`].
    batching: AtomicU8,
    node_thread: OnceLock<Thread>,
}

/// Submits tasks to a node. Cheap to clone.
#[derive(Debug)]
pub(crate) struct Inbox<T = NodeLoop> {
    sender: mpsc::Sender<Task>,
    executor: Arc<Executor<T>>,
}

impl<T> Clone for Inbox<T> {
    fn clone(&self) -> Self {
        Self { sender: self.sender.clone(), executor: self.executor.clone() }
    }
}

/// Why a task was rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SubmitError {
    Full,
    Stopped,
}

#[derive(Debug)]
pub(crate) struct Stopped;

impl<T: Runnable> Inbox<T> {
    /// An executor without a node, and the receiving end of its inbox.
    pub(crate) fn new(capacity: usize) -> (Self, mpsc::Receiver<Task>) {
        let (sender, receiver) = mpsc::channel(capacity);
        let executor = Executor {
            node: Mutex::new(None),
            left: AtomicBool::new(false),
            batching: AtomicU8::new(0),
            node_thread: OnceLock::new(),
        };
        (Self { sender, executor: Arc::new(executor) }, receiver)
    }

    /// Submits a task and waits while the inbox is full.
    pub(crate) async fn send(&self, task: Task) -> Result<(), Stopped> {
        let batch = batch_of(&task);
        self.sender.send(task).await.map_err(|_| Stopped)?;
        self.run_unless_batched(batch);
        Ok(())
    }

    /// Submits a task unless the inbox is full.
    pub(crate) fn try_send(&self, task: Task) -> Result<(), SubmitError> {
        let batch = batch_of(&task);
        self.sender.try_send(task).map_err(|error| match error {
            TrySendError::Full(_) => SubmitError::Full,
            TrySendError::Closed(_) => SubmitError::Stopped,
        })?;
        self.run_unless_batched(batch);
        Ok(())
    }

    /// Queues a command for [`Inbox::run_commands`], or rejects it.
    pub(crate) fn queue_command(&self, waiter: Waiter, payload: Bytes) {
        let error = match self.sender.try_reserve() {
            Ok(room) => return room.send(Task::Propose(waiter, payload)),
            Err(TrySendError::Full(())) => WriteError::Overloaded,
            Err(TrySendError::Closed(())) => WriteError::Draining,
        };
        waiter.answer(Answer::Write(Err(error), 0));
    }

    pub(crate) fn run_commands(&self) {
        self.run_unless_batched(COMMANDS);
    }

    /// Like [`Inbox::send`], for threads outside the runtime.
    pub(crate) fn blocking_send(&self, task: Task) -> Result<(), Stopped> {
        self.blocking_send_as(Runner::Caller, task)
    }

    /// Like [`Inbox::blocking_send`], for the thread that syncs the log.
    pub(crate) fn synced(&self, task: Task) -> Result<(), Stopped> {
        self.blocking_send_as(Runner::SyncThread, task)
    }

    fn blocking_send_as(&self, runner: Runner, task: Task) -> Result<(), Stopped> {
        // tokio's `blocking_send` sets up an executor even if the channel has room.
        match self.sender.try_reserve() {
            Ok(room) => room.send(task),
            Err(_) => self.sender.blocking_send(task).map_err(|_| Stopped)?,
        }
        self.executor.run_if_free(runner);
        Ok(())
    }

    fn run_unless_batched(&self, batch: u8) {
        if !self.can_wait(batch) {
            self.executor.run_if_free(Runner::Caller);
        }
    }

    /// May a task that is in the inbox wait for a step that another thread will run?
    fn can_wait(&self, batch: u8) -> bool {
        // The task is in the inbox before this reads what is batched: see `unlock`.
        fence(Ordering::SeqCst);
        let can_wait = self.executor.batching.load(Ordering::SeqCst) & batch != 0;
        // Batched tasks must not fill the inbox and lock out all others.
        can_wait && self.sender.capacity() >= self.sender.max_capacity() / 2
    }

    /// The body of the node's own thread: runs the node until it ends.
    pub(crate) fn run_until_end(&self, node: T) -> Ended {
        self.executor.run_until_end(node)
    }
}

/// The batch that a task may wait for; 0: none.
fn batch_of(task: &Task) -> u8 {
    match task {
        Task::Propose(..) => COMMANDS,
        Task::Read(_) => READS,
        Task::LeaseRead(_)
        | Task::Event(_)
        | Task::Backup(..)
        | Task::Freeze(_)
        | Task::MemberRecord(..)
        | Task::Refused(..)
        | Task::ThreadHook(_)
        | Task::Stop => 0,
    }
}

impl<T> Executor<T> {
    fn wake_node_thread(&self) {
        if let Some(thread) = self.node_thread.get() {
            thread.unpark();
        }
    }
}

impl<T: Runnable> Executor<T> {
    /// Runs a step unless another thread is running one.
    fn run_if_free(&self, runner: Runner) {
        let _on_panic = WakesNodeThread(self);
        self.left.store(true, Ordering::SeqCst);
        for _ in 0..STEPS {
            fence(Ordering::SeqCst);
            let Some(mut guard) = self.try_lock() else { return };
            let Some(node) = guard.as_mut() else { return };
            self.left.store(false, Ordering::SeqCst);
            let remaining = node.run(runner);
            match self.unlock(guard, remaining) {
                Remaining::Nothing => return,
                Remaining::Tasks => {}
                Remaining::Work => break,
            }
        }
        self.wake_node_thread();
    }

    /// `None` while another thread runs the node, and for good after a step has panicked: then the
    /// process is about to end.
    fn try_lock(&self) -> Option<MutexGuard<'_, Option<T>>> {
        self.node.try_lock().ok()
    }

    /// Releases the node, and answers what is left to do.
    fn unlock(&self, guard: MutexGuard<'_, Option<T>>, remaining: Remaining) -> Remaining {
        let mut missed = false;
        if let Some(node) = guard.as_ref() {
            let batching = node.batching();
            let before = self.batching.swap(batching, Ordering::SeqCst);
            fence(Ordering::SeqCst);
            // A caller that still saw the old value has left its task in the inbox.
            missed = before & !batching != 0 && node.has_tasks();
        }
        drop(guard);
        fence(Ordering::SeqCst);
        match remaining {
            Remaining::Nothing if missed || self.left.load(Ordering::SeqCst) => Remaining::Tasks,
            Remaining::Nothing | Remaining::Tasks | Remaining::Work => remaining,
        }
    }

    fn run_until_end(&self, node: T) -> Ended {
        // Set before the node is there, so that a caller that finds the node can wake this thread.
        drop(self.node_thread.set(thread::current()));
        match self.node.lock() {
            Ok(mut guard) => *guard = Some(node),
            Err(_) => return Ended::Panicked,
        }
        loop {
            let Ok(mut guard) = self.node.lock() else { return Ended::Panicked };
            self.left.store(false, Ordering::SeqCst);
            let Some(node) = guard.as_mut() else { return Ended::Panicked };
            let remaining = node.run(Runner::NodeThread);
            let due = node.due();
            if let Some(ended) = node.ended() {
                // This drops the receiving end of the inbox too, so senders get an error.
                *guard = None;
                return ended;
            }
            if self.unlock(guard, remaining) == Remaining::Nothing {
                thread::park_timeout(due.saturating_duration_since(Instant::now()));
            }
        }
    }
}

/// Wakes the node's own thread if a caller panics, so that it sees the poisoned lock and ends.
struct WakesNodeThread<'a, T>(&'a Executor<T>);

impl<T> Drop for WakesNodeThread<'_, T> {
    fn drop(&mut self) {
        if thread::panicking() {
            self.0.wake_node_thread();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc as std_mpsc;
    use std::time::Duration;

    use super::*;
    use engine::Event;

    /// No deadline wakes the node in this test, so an overlooked task would wait for ever.
    const NEVER: Duration = Duration::from_secs(3600);

    /// A model of the node: it answers reads at once, and commands when its "disk" has synced them.
    struct Toy {
        inbox: mpsc::Receiver<Task>,
        disk: std_mpsc::Sender<()>,
        syncing: Vec<Waiter>,
        batched: Vec<Waiter>,
        stopped: bool,
        runs: [u64; 3],
    }

    impl Runnable for Toy {
        fn due(&self) -> Instant {
            Instant::now() + NEVER
        }

        fn run(&mut self, runner: Runner) -> Remaining {
            self.runs[runner as usize] += 1;
            while let Ok(task) = self.inbox.try_recv() {
                match task {
                    Task::Propose(waiter, _) => self.batched.push(waiter),
                    Task::Read(waiter) | Task::LeaseRead(waiter) => {
                        waiter.answer(Answer::Readable);
                    }
                    Task::Event(Event::StepDown) => {
                        for waiter in self.syncing.drain(..) {
                            waiter.answer(Answer::Write(Err(WriteError::Overloaded), 0));
                        }
                    }
                    Task::Stop => self.stopped = true,
                    Task::Event(_)
                    | Task::Backup(..)
                    | Task::Freeze(_)
                    | Task::MemberRecord(..)
                    | Task::Refused(..)
                    | Task::ThreadHook(_) => {
                        unreachable!("no test sends these")
                    }
                }
            }
            if self.syncing.is_empty() && !self.batched.is_empty() {
                self.syncing.append(&mut self.batched);
                self.disk.send(()).expect("the disk is there");
            }
            // Now and then a caller leaves work to the node thread, which finds nothing to do.
            let leaves = runner != Runner::NodeThread && (self.stopped || self.runs[0] % 64 == 63);
            if leaves { Remaining::Work } else { Remaining::Nothing }
        }

        fn batching(&self) -> u8 {
            if self.syncing.is_empty() { 0 } else { COMMANDS }
        }

        fn has_tasks(&self) -> bool {
            !self.inbox.is_empty()
        }

        fn ended(&mut self) -> Option<Ended> {
            self.stopped.then_some(Ended::Stopped)
        }
    }

    impl Toy {
        /// The node, its inbox, and the syncs that it starts.
        fn new() -> (Self, Inbox<Self>, std_mpsc::Receiver<()>) {
            let (inbox, receiver) = Inbox::new(64);
            let (disk, jobs) = std_mpsc::channel();
            let toy = Self {
                inbox: receiver,
                disk,
                syncing: Vec::new(),
                batched: Vec::new(),
                stopped: false,
                runs: [0; 3],
            };
            (toy, inbox, jobs)
        }
    }

    #[test]
    fn concurrent_commands_share_a_sync() {
        let (toy, inbox, _jobs) = Toy::new();
        *inbox.executor.node.lock().expect("no panic") = Some(toy);
        let finish_sync = || inbox.synced(Task::Event(Event::StepDown)).expect("the node is there");
        let syncing = || {
            let node = inbox.executor.node.lock().expect("no panic");
            node.as_ref().expect("the node is there").syncing.len()
        };

        for count in [3, 2, 1] {
            for _ in 0..count {
                inbox.queue_command(Waiter::new(Waiter::Command).0, Bytes::new());
            }
            inbox.run_commands();
            assert_eq!(syncing(), count, "they share a sync");
            finish_sync();
        }
    }

    #[test]
    fn no_task_is_overlooked() {
        let (toy, inbox, jobs) = Toy::new();
        let node_thread = {
            let inbox = inbox.clone();
            thread::spawn(move || inbox.run_until_end(toy))
        };
        let sync_thread = {
            let inbox = inbox.clone();
            thread::spawn(move || {
                for () in jobs {
                    inbox.synced(Task::Event(Event::StepDown)).expect("the node is there");
                }
            })
        };
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(3)
            .enable_time()
            .build()
            .expect("a runtime");
        runtime.block_on(async {
            let clients = (0..8_u32).map(|client| {
                let inbox = inbox.clone();
                tokio::spawn(async move {
                    for request in 0..20_000 {
                        let (reader, was_read) = Waiter::new(Waiter::Read);
                        let (writer, was_written) = Waiter::new(Waiter::Command);
                        let reads = (request + client) % 3 == 0;
                        let task = if reads {
                            Task::Read(reader)
                        } else {
                            Task::Propose(writer, Bytes::new())
                        };
                        let answer = async {
                            if reads {
                                was_read.await.map(drop)
                            } else {
                                was_written.await.map(drop)
                            }
                        };
                        if request % 2 == 0 {
                            inbox.try_send(task).expect("there is room");
                        } else {
                            inbox.send(task).await.expect("the node is there");
                        }
                        let answered = tokio::time::timeout(Duration::from_secs(60), answer).await;
                        answered.expect("its task was overlooked").expect("it was dropped");
                    }
                })
            });
            for client in clients.collect::<Vec<_>>() {
                client.await.expect("all its requests were answered");
            }
            inbox.send(Task::Stop).await.expect("the node is there");
        });
        assert!(matches!(node_thread.join().expect("it did not panic"), Ended::Stopped));
        sync_thread.join().expect("it did not panic");
        assert_eq!(
            inbox.try_send(Task::Stop),
            Err(SubmitError::Stopped),
            "a late caller gets an error"
        );
    }

    /// Panics when a caller runs a step.
    struct Fragile(#[expect(dead_code, reason = "keeps the inbox open")] mpsc::Receiver<Task>);

    impl Runnable for Fragile {
        fn due(&self) -> Instant {
            Instant::now() + NEVER
        }

        fn run(&mut self, runner: Runner) -> Remaining {
            assert!(runner == Runner::NodeThread, "on purpose");
            Remaining::Nothing
        }

        fn batching(&self) -> u8 {
            0
        }

        fn has_tasks(&self) -> bool {
            false
        }

        fn ended(&mut self) -> Option<Ended> {
            None
        }
    }

    #[test]
    fn a_panic_of_a_caller_ends_the_node() {
        let (inbox, receiver) = Inbox::<Fragile>::new(64);
        let node_thread = {
            let inbox = inbox.clone();
            thread::spawn(move || inbox.run_until_end(Fragile(receiver)))
        };
        let caller = {
            let inbox = inbox.clone();
            // Until the node is there, this does nothing.
            thread::spawn(move || {
                loop {
                    inbox.executor.run_if_free(Runner::Caller);
                }
            })
        };
        assert!(caller.join().is_err(), "it panics");
        assert!(matches!(node_thread.join().expect("it did not panic"), Ended::Panicked));
    }
}
