//! Starts and signals a command.
//!
//! The command gets a process group of its own, and signals go to the whole group. The exception is a
//! command whose standard input is a terminal. To read from it, the command must stay in the
//! foreground process group, which may contain other programs. Then signals go to the command alone.

use std::ffi::{OsStr, OsString};
use std::io::{self, IsTerminal};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::process::Child;

use crate::exit::Failure;

/// The process group of `process`, or our own. `None` if it was created outside this PID namespace.
pub(super) fn group_of(process: Option<Pid>) -> Option<Pid> {
    let process = process.map(|it| nix::unistd::Pid::from_raw(it.as_raw_pid()));
    Pid::from_raw(nix::unistd::getpgid(process).ok()?.as_raw())
}

/// `None` if the session was created outside this PID namespace.
pub(super) fn own_session() -> Option<Pid> {
    Pid::from_raw(nix::unistd::getsid(None).ok()?.as_raw())
}

/// Whether a command that inherits standard input gets its own process group.
pub(crate) fn uses_group() -> bool {
    !io::stdin().is_terminal()
}

pub(super) fn command(words: &[OsString], is_group: bool) -> Command {
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]);
    if is_group {
        command.process_group(0);
    }
    command
}

/// The exit code as a shell reports it.
pub(super) fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().unwrap_or(128 + status.signal().unwrap_or(0));
    u8::try_from(code).unwrap_or(1)
}

pub(super) fn pid_of(child: &Child) -> Option<Pid> {
    Pid::from_raw(child.id()?.cast_signed())
}

/// A process, or the group that it leads.
#[derive(Clone, Copy)]
pub(super) struct Target {
    pub(super) pid: Pid,
    pub(super) is_group: bool,
}

impl Target {
    pub(super) fn send(self, signal: Signal) {
        // It may have exited already.
        let _ = if self.is_group {
            kill_process_group(self.pid, signal)
        } else {
            kill_process(self.pid, signal)
        };
    }

    /// Forwards a signal that this program received.
    pub(super) fn forward(self, signal: Signal) {
        // The terminal has sent Ctrl-C to the command too. Many programs treat a second one as
        // urgent.
        if self.is_group || signal != Signal::INT {
            self.send(signal);
        }
    }
}

/// A short command without a supervisor. Dropping it kills it.
pub(crate) struct RunningCommand {
    child: Child,
    is_group: bool,
}

impl RunningCommand {
    pub(crate) fn start(
        words: &[OsString],
        variable: Option<(&str, &OsStr)>,
    ) -> Result<Self, Failure> {
        let is_group = uses_group();
        let mut command = command(words, is_group);
        command.envs(variable);
        Self::spawn(command, is_group)
    }

    /// Starts a command without standard input and output.
    pub(crate) fn start_detached(words: &[OsString]) -> Result<Self, Failure> {
        let mut command = command(words, true);
        command.stdin(Stdio::null()).stdout(Stdio::null());
        Self::spawn(command, true)
    }

    fn spawn(command: Command, is_group: bool) -> Result<Self, Failure> {
        let name = command.get_program().display().to_string();
        let child = tokio::process::Command::from(command).spawn();
        Ok(Self {
            child: child.map_err(|error| Failure::other(format!("{name}: {error}")))?,
            is_group,
        })
    }

    /// Waits for the command. Cancel safe.
    pub(crate) async fn exit_code(&mut self) -> Result<u8, Failure> {
        let failed = |error| Failure::other(format!("cannot wait for the command: {error}"));
        self.child.wait().await.map(exit_code).map_err(failed)
    }

    pub(crate) fn forward(&self, signal: Signal) {
        if let Some(target) = self.target() {
            target.forward(signal);
        }
    }

    /// `None` once the command has been reaped, because its ID may then be reused.
    fn target(&self) -> Option<Target> {
        pid_of(&self.child).map(|pid| Target { pid, is_group: self.is_group })
    }
}

impl Drop for RunningCommand {
    fn drop(&mut self) {
        if let Some(target) = self.target() {
            target.send(Signal::KILL);
        }
    }
}
