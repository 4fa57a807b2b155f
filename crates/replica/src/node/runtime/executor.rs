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
//!
//! `tests/loom` compiles this file too, so it imports nothing else of this crate than `sync`.

use std::sync::OnceLock;
use std::sync::atomic::Ordering;
use std::time::Instant;

use crate::sync::thread::{self, Thread};
use crate::sync::{AtomicBool, AtomicU8, Mutex, MutexGuard, fence};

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
    type Ended;

    /// The latest time at which the node's own thread has to run a step.
    fn due(&self) -> Instant;
    /// Runs one step.
    fn run(&mut self, runner: Runner) -> Remaining;
    /// Which tasks may wait for a later step: [`COMMANDS`], [`READS`].
    fn batching(&self) -> u8;
    fn has_tasks(&self) -> bool;
    /// Why it ended; `None` while it runs. After the end no step is run.
    fn ended(&mut self) -> Option<Self::Ended>;
}

#[derive(Debug)]
pub(crate) struct Executor<T> {
    /// `None` before the start and after the end.
    node: Mutex<Option<T>>,
    /// A task may have been left in the inbox since this was last cleared. Every change is a swap,
    /// because a plain store would not guarantee that whoever clears it sees the callers' tasks.
    left: AtomicBool,
    /// What may wait for a later step, as of the end of the last one: [`COMMANDS`], [`READS`].
    batching: AtomicU8,
    node_thread: OnceLock<Thread>,
}

impl<T> Executor<T> {
    /// An executor without a node.
    pub(crate) fn new() -> Self {
        Self {
            node: Mutex::new(None),
            left: AtomicBool::new(false),
            batching: AtomicU8::new(0),
            node_thread: OnceLock::new(),
        }
    }

    /// May a task of this batch, which is already in the inbox, wait for another thread's step?
    pub(crate) fn is_batching(&self, batch: u8) -> bool {
        // The task is in the inbox before this reads what is batched: see `unlock`.
        fence(Ordering::SeqCst);
        self.batching.load(Ordering::SeqCst) & batch != 0
    }

    fn wake_node_thread(&self) {
        if let Some(thread) = self.node_thread.get() {
            thread.unpark();
        }
    }
}

impl<T: Runnable> Executor<T> {
    /// Runs a step unless another thread is running one.
    pub(crate) fn run_if_free(&self, runner: Runner) {
        let _on_panic = WakesNodeThread(self);
        self.left.swap(true, Ordering::SeqCst);
        for _ in 0..STEPS {
            fence(Ordering::SeqCst);
            let Some(mut guard) = self.try_lock() else { return };
            let Some(node) = guard.as_mut() else { return };
            self.left.swap(false, Ordering::SeqCst);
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
    pub(super) fn try_lock(&self) -> Option<MutexGuard<'_, Option<T>>> {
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

    /// The body of the node's own thread. `None`: a step has panicked.
    pub(crate) fn run_until_end(&self, node: T) -> Option<T::Ended> {
        // Set before the node is there, so that a caller that finds the node can wake this thread.
        drop(self.node_thread.set(thread::current()));
        *self.node.lock().ok()? = Some(node);
        loop {
            let mut guard = self.node.lock().ok()?;
            self.left.swap(false, Ordering::SeqCst);
            let node = guard.as_mut()?;
            let remaining = node.run(Runner::NodeThread);
            let due = node.due();
            if let Some(ended) = node.ended() {
                // This drops the receiving end of the inbox too, so senders get an error.
                *guard = None;
                return Some(ended);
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
