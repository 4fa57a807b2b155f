//! The bounded queue of a node's tasks. Whoever adds a task lets the executor run the node.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::mpsc::{self, error::TrySendError};

use super::executor::{COMMANDS, Executor, READS, Runnable, Runner};
use super::task::{Task, Waiter};
use super::threads::NodeLoop;
use engine::{Answer, WriteError};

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
        (Self { sender, executor: Arc::new(Executor::new()) }, receiver)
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
        waiter.answer(Answer::failed_write(error));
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
        // Batched tasks must not fill the inbox and lock out all others.
        self.executor.is_batching(batch) && self.sender.capacity() >= self.sender.max_capacity() / 2
    }

    /// See [`Executor::run_until_end`].
    pub(crate) fn run_until_end(&self, node: T) -> Option<T::Ended> {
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

#[cfg(test)]
mod tests {
    use std::sync::mpsc as std_mpsc;
    use std::thread;
    use std::time::{Duration, Instant};

    use super::super::executor::Remaining;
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
        type Ended = ();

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
                            waiter.answer(Answer::failed_write(WriteError::Overloaded));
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

        fn ended(&mut self) -> Option<()> {
            self.stopped.then_some(())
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
        *inbox.executor.try_lock().expect("no step runs") = Some(toy);
        let finish_sync = || inbox.synced(Task::Event(Event::StepDown)).expect("the node is there");
        let syncing = || {
            let node = inbox.executor.try_lock().expect("no step runs");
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
        assert_eq!(node_thread.join().expect("it did not panic"), Some(()));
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
        type Ended = ();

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

        fn ended(&mut self) -> Option<()> {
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
        assert_eq!(node_thread.join().expect("it did not panic"), None);
    }
}
