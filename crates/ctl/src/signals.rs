//! Signals that ask a command to stop, for commands that must clean up first.

use std::future::poll_fn;
use std::process::Command;
use std::task::Poll;

use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind, signal};
use tokio::sync::oneshot;

use super::exit::Failure;

pub(crate) const STOP_SIGNALS: [Signal; 4] = [Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT];

/// Receives SIGINT, SIGTERM, SIGHUP and SIGQUIT. While it exists, and after that, these signals no
/// longer end the process. So the command must handle them until it exits.
#[derive(Debug)]
pub struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    /// Starts to receive the signals.
    ///
    /// # Errors
    /// The system refuses to install a handler.
    pub fn new() -> Result<Self, Failure> {
        Self::receive(STOP_SIGNALS.into_iter())
    }

    /// Also receives SIGUSR1 and SIGUSR2, to forward them.
    pub(crate) fn with_user_signals() -> Result<Self, Failure> {
        Self::receive(STOP_SIGNALS.into_iter().chain([Signal::USR1, Signal::USR2]))
    }

    fn receive(signals: impl Iterator<Item = Signal>) -> Result<Self, Failure> {
        signals
            // Under `nohup`, SIGHUP stays ignored. So do the user signals, also for a child.
            .filter(|it| {
                !(matches!(*it, Signal::HUP | Signal::USR1 | Signal::USR2) && is_ignored(*it))
            })
            .map(|it| signal(SignalKind::from_raw(it.as_raw())).map(|stream| (it, stream)))
            .collect::<Result<_, _>>()
            .map(Self)
            .map_err(|error| Failure::other(format!("cannot install signal handlers: {error}")))
    }

    /// Returns the next signal. Cancel safe: dropping the future loses none.
    pub async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            let mut streams = self.0.iter_mut();
            let ready = streams
                .find_map(|(signal, it)| it.poll_recv(context).is_ready().then_some(*signal));
            ready.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Waits for one of the [`STOP_SIGNALS`], and discards others.
    pub(crate) async fn stop(&mut self) {
        while !STOP_SIGNALS.contains(&self.next().await) {}
    }

    /// Lets the next signal end the process again, for a command that has nothing left to clean up.
    pub fn exit_on_next(mut self) {
        tokio::spawn(async move { std::process::exit(128 + self.next().await.as_raw()) });
    }
}

/// Whether a signal is ignored. Calling `sigaction` would need `unsafe`.
fn is_ignored(signal: Signal) -> bool {
    let number = signal.as_raw();
    let Ok(status) = std::fs::read_to_string("/proc/self/status") else {
        // macOS has no /proc, but a child inherits ignored signals.
        let shell = Command::new("/bin/sh").args(["-c", &format!("kill -{number} $$")]).status();
        return shell.is_ok_and(|status| status.success());
    };
    is_in_mask(&status, "SigIgn:", signal)
}

/// Whether a field of `/proc/PID/status` contains a signal.
pub(crate) fn is_in_mask(status: &str, field: &str, signal: Signal) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix(field)).unwrap_or_default();
    u128::from_str_radix(mask.trim(), 16).is_ok_and(|mask| mask & (1 << (signal.as_raw() - 1)) != 0)
}

/// Runs `work` on a thread of its own, so that the caller can react to signals meanwhile. If the
/// caller stops waiting, the thread ends with the process.
///
/// # Errors
/// `work` panicked.
pub async fn apart<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    let (send, answer) = oneshot::channel();
    std::thread::spawn(move || send.send(work()));
    answer.await.map_err(|_| Failure::other("it ended without a response"))
}
