//! Signals that ask a command to stop, for commands that must clean up first.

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
    hangup: unix::Signal,
    quit: unix::Signal,
}

impl Signals {
    /// Starts to receive the signals.
    ///
    /// # Errors
    /// The system refuses to install a handler.
    pub fn new() -> Result<Self, Failure> {
        let deaf = |error| Failure::other(format!("cannot install signal handlers: {error}"));
        Ok(Self {
            interrupt: signal(SignalKind::interrupt()).map_err(deaf)?,
            terminate: signal(SignalKind::terminate()).map_err(deaf)?,
            hangup: signal(SignalKind::hangup()).map_err(deaf)?,
            quit: signal(SignalKind::quit()).map_err(deaf)?,
        })
    }

    /// Returns the next signal. Cancel safe: dropping the future loses none.
    pub async fn next(&mut self) -> Signal {
        tokio::select! {
            _ = self.interrupt.recv() => Signal::INT,
            _ = self.terminate.recv() => Signal::TERM,
            _ = self.hangup.recv() => Signal::HUP,
            _ = self.quit.recv() => Signal::QUIT,
        }
    }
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
