//! Stop signals for a container's first process. The kernel discards the signals for which PID 1
//! has no handler, so a slow startup or an offline command would run until it is killed.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Semaphore;

/// How long a starting node has to stop by itself. Ending it is as safe as any crash.
const GRACE: Duration = Duration::from_secs(1);

/// Has a permit for each signal that the node has not taken yet.
static PENDING: Semaphore = Semaphore::const_new(0);
static IS_SERVING: AtomicBool = AtomicBool::new(false);

pub(crate) fn is_this_process() -> bool {
    std::process::id() == 1
}

/// Receives SIGTERM and SIGINT on a separate thread, because the startup may block.
pub(crate) fn watch() -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (mut terminate, mut interrupt) = {
        let _context = runtime.enter();
        (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?)
    };
    let receive = async move {
        loop {
            let kind = tokio::select! {
                _ = terminate.recv() => SignalKind::terminate(),
                _ = interrupt.recv() => SignalKind::interrupt(),
            };
            PENDING.add_permits(1);
            tokio::spawn(async move {
                tokio::time::sleep(GRACE).await;
                if !IS_SERVING.load(Ordering::Relaxed) {
                    // This is what a shell reports for any other process that the signal ends.
                    std::process::exit(128 + kind.as_raw_value());
                }
            });
        }
    };
    std::thread::Builder::new()
        .name("signals".into())
        .spawn(move || runtime.block_on(receive))
        .map(drop)
}

/// From now on, the node's graceful shutdown may take its time.
pub(crate) fn end_startup() {
    IS_SERVING.store(true, Ordering::Relaxed);
}

/// Waits for a signal, which may have arrived at any time since [`watch`].
pub(crate) async fn next_signal() {
    PENDING.acquire().await.expect("it is never closed").forget();
}

pub(crate) fn has_signal() -> bool {
    PENDING.available_permits() > 0
}
