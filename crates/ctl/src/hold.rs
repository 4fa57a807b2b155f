//! `mmapctl lock run`: runs a command while it holds a lock.
//!
//! The lock is lost if its lease expires, or if another client releases it by its token. The guard
//! reports both, and this program then kills the command. If the lock is lost after the last renewal,
//! releasing it at the end reveals that.
//!
//! The command runs in a process group of its own, together with the processes that it starts.
//! Signals go to the whole group. The exception is a command whose standard input is a terminal. To
//! read from it, the command must stay in the foreground process group, which may contain other
//! programs. Then signals go to the command alone.
//!
//! Two cases are not covered: a process that leaves the group, and a SIGKILL of this program. The
//! command then continues, but the service rejects the writes that carry its token.

use std::ffi::{OsStr, OsString};
use std::io::{self, IsTerminal};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use clap::Args;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::process::{Child, Command};

use super::endpoints::parse_time;
use super::signals::Signals;
use super::{Common, Failure};
use client::{LockGuard, LockOptions};

/// Run a command while holding a lock.
#[derive(Args, Debug)]
pub struct Run {
    /// The lock's name.
    name: OsString,
    /// The command, after --, with its arguments.
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
    /// How long the lock stays held if mmapctl is killed.
    #[arg(long, value_parser = parse_time, default_value = "10s")]
    ttl: Duration,
    /// How long to wait for the lock, such as 10m, or `forever`; exit with code 4 after that.
    #[arg(long, value_parser = parse_wait, default_value = "30s")]
    wait: Duration,
    /// A human-readable description of the holder.
    #[arg(long)]
    owner: Option<String>,
}

fn parse_wait(text: &str) -> Result<Duration, String> {
    if text.trim().eq_ignore_ascii_case("forever") {
        return Ok(Duration::MAX);
    }
    parse_time(text).map_err(|why| format!("{why}; `forever` waits without a limit"))
}

impl Run {
    /// Runs the command and releases the lock. Returns the exit code of the command.
    pub(super) async fn run(&self, common: &Common) -> Result<(), Failure> {
        let mut signals = Signals::new()?;
        // The default timeout is short enough to notice a dead connection before the lease expires.
        let nodes = common.endpoints.iter().cloned();
        let client = &common.client_of(nodes)?.response_timeout(Duration::ZERO).build()?;
        let (ttl, wait) = (Some(self.ttl), Some(self.wait));
        let how = LockOptions { ttl, wait, owner: self.owner.clone(), lease: None };
        let held = tokio::select! {
            held = client.hold(self.name.as_bytes(), &how) => held.map_err(Failure::from),
            _ = signals.next() => Err(Failure::other("expired while it waited")),
        };
        let ended = match held {
            Ok(guard) => self.hold(&guard, &mut signals).await.map(|code| (guard, code)),
            Err(failure) => Err(failure),
        };
        let (guard, code) = match ended {
            Ok(ended) => ended,
            Err(failure) => {
                // The guard or the pending request has been dropped. If the client cannot release
                // the lock or leave the queue, the lease expires.
                let _ = tokio::time::timeout(self.ttl, client.released()).await;
                return Err(failure);
            }
        };
        match (code, guard.release().await) {
            (0, Ok(true)) => Ok(()),
            (0, Ok(false)) => Err(Failure::unavailable(LOST)),
            (0, Err(error)) => Err(error.into()),
            (code, Ok(false)) => Err(Failure::of_program(code, LOST)),
            (code, Ok(true) | Err(_)) => Err(Failure::of_program(code, "")),
        }
    }

    /// Runs the command until it exits, and returns its exit code.
    async fn hold(&self, guard: &LockGuard, signals: &mut Signals) -> Result<u8, Failure> {
        let lock = guard.lock();
        let mut fence = self.name.clone();
        fence.push(format!(":{}", lock.token));
        let mut job = RunningCommand::start(&self.command, Some(("MMAPD_FENCE", &fence)))?;
        loop {
            tokio::select! {
                code = job.exit_code() => return code,
                signal = signals.next() => job.forward(signal),
                // Another client may hold the lock now. The service rejects writes with the old
                // token.
                () = guard.lost() => {
                    return Err(job.kill(if guard.is_evicted() { "is" } else { "may be" }).await);
                }
            }
        }
    }
}

/// The message if the loss of the lock is only noticed at the end.
const LOST: &str = "the lock was lost before the command ended";

/// The exit code as a shell reports it.
fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().unwrap_or(128 + status.signal().unwrap_or(0));
    u8::try_from(code).unwrap_or(1)
}

pub(super) struct RunningCommand {
    child: Child,
    pid: Pid,
    name: String,
    /// Does it have a process group of its own? The group's id is the process id.
    group: bool,
}

impl RunningCommand {
    pub(super) fn start(
        command: &[OsString],
        variable: Option<(&str, &OsStr)>,
    ) -> Result<Self, Failure> {
        let name = command[0].to_string_lossy().into_owned();
        let group = !io::stdin().is_terminal();
        let mut new = Command::new(&command[0]);
        new.args(&command[1..]).envs(variable).kill_on_drop(true);
        if group {
            new.process_group(0);
        }
        let started = new.spawn().map_err(|error| Failure::other(format!("{name}: {error}")));
        let child = started?;
        let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        let pid = pid.ok_or_else(|| Failure::other(format!("{name} has no process id")))?;
        Ok(Self { child, pid, name, group })
    }

    /// Waits for the command. Cancel safe.
    pub(super) async fn exit_code(&mut self) -> Result<u8, Failure> {
        let status = self.child.wait().await;
        status.map(exit_code).map_err(|error| Failure::other(format!("{}: {error}", self.name)))
    }

    /// Sends a signal to the command, and to its group if it has one. Call this only before the
    /// command has been waited for: after that the id may belong to another process.
    fn send(&self, signal: Signal) {
        // It fails only if the process has exited already.
        let _ = if self.group {
            kill_process_group(self.pid, signal)
        } else {
            kill_process(self.pid, signal)
        };
    }

    /// Forwards a signal that this program received. The command decides how to react, and keeps
    /// the lock meanwhile.
    pub(super) fn forward(&self, signal: Signal) {
        // The terminal has sent Ctrl-C to the command too. Many programs treat a second one as
        // urgent.
        if self.group || signal != Signal::INT {
            self.send(signal);
        }
    }

    /// Kills the command after the lock was lost.
    async fn kill(mut self, lost: &str) -> Failure {
        self.send(Signal::KILL);
        // There is nothing left to do if this fails.
        let _ = self.child.wait().await;
        let rest = if self.group {
            ", along with its child processes"
        } else {
            "; its child processes may still be running"
        };
        Failure::unavailable(format!("the lock {lost} lost, and the command was killed{rest}"))
    }
}
