//! Keeps the runtimes serving while a step of the core blocks one of their workers.
//!
//! tokio does not notice a blocked worker. Its queued tasks and the sockets stay unattended until
//! something wakes another worker, and with one CPU there is no other. The task in the blocked worker's
//! LIFO slot and tasks that have yielded on it cannot be stolen, so their requests hang until the step ends.

use std::sync::mpsc;

use tokio::runtime::{Handle, Runtime};

use super::serve::start_threads;
use crate::exit::Fatal;
use replica::tasks;

/// Holds back the second worker of a runtime that should have only one. tokio takes that worker for
/// busy and never wakes it, so requests cause no further thread switches.
///
/// Once released, the worker stays in use. Blocking it again could strand the tasks that tokio keeps
/// for one worker alone.
#[derive(Debug)]
pub(super) struct Standby {
    /// The workers that serve meanwhile.
    pub(super) serving: usize,
    release: mpsc::SyncSender<()>,
}

/// Starts a runtime in which `workers` threads serve, and which can lose one of them.
pub(super) fn start_with_standby(name: &str, workers: usize) -> Result<(Runtime, Standby), Fatal> {
    let runtime = start_threads(name, workers.max(2))?;
    let (release, released) = mpsc::sync_channel(1);
    if workers == 1 {
        let (hold, held) = mpsc::channel();
        tasks::spawn_on(runtime.handle(), async move {
            let _ = hold.send(());
            // An error releases the worker too, for the shutdown.
            let _ = released.recv();
        });
        // No other task may exist before the worker is held.
        let _ = held.recv();
    }
    Ok((runtime, Standby { serving: workers, release }))
}

/// Wakes a worker of each runtime. It steals the blocked worker's tasks, and polls the sockets.
pub(super) fn relieve(runtimes: &[Handle], standby: &Standby) {
    // This fails if no worker is held.
    let _ = standby.release.try_send(());
    for runtime in runtimes {
        tasks::spawn_on(runtime, async {});
    }
}
