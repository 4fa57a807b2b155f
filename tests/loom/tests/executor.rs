//! The executor overlooks no task, whichever threads submit tasks and run the node.
//!
//! No deadline wakes the node's own thread here, so an overlooked task is a deadlock. The inbox is a
//! counter with the weakest orderings of a channel.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::time::Instant;

use loom::sync::atomic::AtomicUsize;
use loom::thread::spawn;
use mmapd_loom::sync;

use executor::{COMMANDS, Executor, Remaining, Runnable, Runner};

#[expect(dead_code, reason = "one kind of batch is enough")]
#[path = "../../../crates/replica/src/node/runtime/executor.rs"]
mod executor;

/// The tasks that were submitted so far.
#[derive(Default)]
struct Inbox {
    commands: AtomicUsize,
    syncs: AtomicUsize,
}

/// A node that ends when it has handled all the tasks that it expects.
struct Toy {
    inbox: Arc<Inbox>,
    /// Commands and finished syncs.
    expected: (usize, usize),
    handled: (usize, usize),
}

impl Toy {
    fn submitted(&self) -> (usize, usize) {
        (self.inbox.commands.load(Acquire), self.inbox.syncs.load(Acquire))
    }
}

impl Runnable for Toy {
    type Ended = ();

    fn due(&self) -> Instant {
        Instant::now()
    }

    fn run(&mut self, runner: Runner) -> Remaining {
        self.handled = self.submitted();
        let must_end = self.handled == self.expected && runner != Runner::NodeThread;
        if must_end { Remaining::Work } else { Remaining::Nothing }
    }

    /// Commands wait while a sync is running.
    fn batching(&self) -> u8 {
        if self.handled.1 < self.expected.1 { COMMANDS } else { 0 }
    }

    fn has_tasks(&self) -> bool {
        self.submitted() != self.handled
    }

    fn ended(&mut self) -> Option<()> {
        (self.handled == self.expected).then_some(())
    }
}

/// Runs the node's own thread beside one thread for each command and each sync.
fn check(commands: usize, syncs: usize) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound.get_or_insert(4);
    builder.check(move || {
        let (executor, inbox) = (Arc::new(Executor::new()), Arc::<Inbox>::default());
        let submitters: Vec<_> = (0..commands + syncs)
            .map(|nth| {
                let (executor, inbox) = (Arc::clone(&executor), Arc::clone(&inbox));
                spawn(move || {
                    if nth < commands {
                        inbox.commands.fetch_add(1, Release);
                        if !executor.is_batching(COMMANDS) {
                            executor.run_if_free(Runner::Caller);
                        }
                    } else {
                        inbox.syncs.fetch_add(1, Release);
                        executor.run_if_free(Runner::SyncThread);
                    }
                })
            })
            .collect();
        let toy = Toy { inbox, expected: (commands, syncs), handled: (0, 0) };
        assert_eq!(executor.run_until_end(toy), Some(()));
        submitters.into_iter().for_each(|thread| thread.join().unwrap());
    });
}

#[test]
fn a_task_is_handled_although_another_thread_runs_the_node() {
    check(1, 0);
    check(2, 0);
}

#[test]
fn a_batched_command_is_handled_although_its_sync_has_just_ended() {
    check(1, 1);
}
