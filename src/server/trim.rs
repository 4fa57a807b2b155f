//! Gives free memory back to the system when the node has become idle.
//!
//! The allocator has a heap for each thread, and trims it only while that thread allocates. So a node
//! that falls idle would keep all that its last load had needed.

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

// `store::trim_heap` calls it.
use mimalloc as _;
use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::Handle;

use replica::{node, tasks};

/// The process is idle if it uses less than 1/`IDLE_PART` of a core.
const IDLE_PART: u32 = 20;
/// The number of idle polls after which the heaps are trimmed for the last time.
const LAST_TRIM: u32 = 32;
/// How long a worker waits for the others. One that takes longer is not idle.
const GATHERING: Duration = Duration::from_millis(10);

/// Trims the heaps after each busy period. Polls every `interval`. Each runtime comes with the
/// number of its workers that serve.
///
/// One attempt is not enough: on a loaded machine it can miss a worker, and a checkpoint may free its
/// pages later. So it is repeated with doubling pauses.
pub(super) async fn when_idle(
    interval: Duration,
    node: node::Handle,
    runtimes: [(Handle, usize); 3],
) {
    let mut before = Duration::ZERO;
    let mut idle_polls = LAST_TRIM;
    loop {
        tokio::time::sleep(interval).await;
        let used = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or(before);
        let is_busy = used.saturating_sub(before) > interval / IDLE_PART;
        idle_polls = if is_busy { 0 } else { idle_polls.saturating_add(1) };
        if idle_polls.is_power_of_two() && idle_polls <= LAST_TRIM {
            node.run_on_each_thread(store::trim_heap);
            for (runtime, workers) in &runtimes {
                run_on_each_worker(runtime, *workers, store::trim_heap);
            }
        }
        before = used;
    }
}

/// tokio cannot choose the worker of a task. So each task blocks its worker until all have one.
fn run_on_each_worker(runtime: &Handle, workers: usize, hook: fn()) {
    let missing = Arc::new((Mutex::new(workers), Condvar::new()));
    for _ in 0..workers {
        let missing = Arc::clone(&missing);
        tasks::spawn_on(runtime, async move {
            let (count, arrived) = &*missing;
            let mut count = count.lock().unwrap_or_else(PoisonError::into_inner);
            *count -= 1;
            if *count == 0 {
                arrived.notify_all();
            }
            drop(arrived.wait_timeout_while(count, GATHERING, |count| *count > 0));
            hook();
        });
    }
}
