//! Signals that ask a command to stop, for commands that must clean up first.

use std::process::Command;

use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind, signal};
use tokio::sync::oneshot;

use super::Failure;

/// Receives SIGINT, SIGTERM, SIGHUP and SIGQUIT. While it exists, and after that, these signals no
/// longer end the process. So the command must handle them until it exits.
#[derive(Debug)]
pub struct Signals {
    interrupt: unix::Signal,
    terminate: unix::Signal,
    /// `None` if the process was started to ignore it, as by `nohup`.
    hangup: Option<unix::Signal>,
    quit: unix::Signal,
}

impl Signals {
    /// Starts to receive the signals.
    ///
    /// # Errors
    /// The system refuses to install a handler.
    pub fn new() -> Result<Self, Failure> {
        let deaf = |error| Failure::other(format!("cannot install signal handlers: {error}"));
        let hangup = (!ignores_hangup()).then(|| signal(SignalKind::hangup()));
        Ok(Self {
            interrupt: signal(SignalKind::interrupt()).map_err(deaf)?,
            terminate: signal(SignalKind::terminate()).map_err(deaf)?,
            hangup: hangup.transpose().map_err(deaf)?,
            quit: signal(SignalKind::quit()).map_err(deaf)?,
        })
    }

    /// Returns the next signal. Cancel safe: dropping the future loses none.
    pub async fn next(&mut self) -> Signal {
        tokio::select! {
            _ = self.interrupt.recv() => Signal::INT,
            _ = self.terminate.recv() => Signal::TERM,
            Some(()) = async { self.hangup.as_mut()?.recv().await } => Signal::HUP,
            _ = self.quit.recv() => Signal::QUIT,
        }
    }

    /// Lets the next signal end the process again, for a command that has nothing left to clean up.
    pub fn exit_on_next(mut self) {
        tokio::spawn(async move { std::process::exit(128 + self.next().await.as_raw()) });
    }
}

/// Whether SIGHUP is ignored. Calling `sigaction` would need `unsafe`.
fn ignores_hangup() -> bool {
    const HANGUP_BIT: u128 = 1;
    let Ok(status) = std::fs::read_to_string("/proc/self/status") else {
        // macOS has no /proc, but a child inherits ignored signals.
        let shell = Command::new("/bin/sh").args(["-c", "kill -HUP $$"]).status();
        return shell.is_ok_and(|status| status.success());
    };
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).unwrap_or_default();
    u128::from_str_radix(mask.trim(), 16).is_ok_and(|mask| mask & HANGUP_BIT != 0)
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
