//! Runs the command of `lock run` or `register` below a supervisor, which is a second process of this
//! binary. If either process dies or is paused, the other stops the command in time.

mod channel;
mod process;
mod supervisor;

use std::ffi::OsString;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::net::UnixListener;
use tokio::process::{Child, Command};

use crate::exit::{Failure, program};
use crate::platform;
pub(crate) use channel::Limits;
use channel::{Channel, Ended, POLL, Request, SUBCOMMAND, Start, Started};
pub(crate) use process::{RunningCommand, uses_group};
use process::{Target, pid_of};
pub use supervisor::run_if_supervisor;

const SUPERVISOR_DIED: &str = "the command's supervisor died";
pub(crate) const NOT_STARTED: &str = "the lock may be lost, so the command was not started";

pub(crate) struct Job {
    supervisor: Child,
    channel: Channel,
    target: Target,
    ended: Option<Ended>,
}

impl Job {
    /// Unless `grace` is zero, it limits the command's shutdown after a signal.
    pub(crate) async fn start(
        command: &[OsString],
        variables: &[(&str, OsString)],
        limits: Limits,
        grace: Duration,
    ) -> Result<Self, Failure> {
        let is_group = uses_group();
        let (supervisor, mut channel) =
            spawn_supervisor(command, variables, is_group).await.map_err(|error| {
                Failure::other(format!("cannot start the command's supervisor: {error}"))
            })?;
        channel.send(&Start { limits, grace, is_group }).await;
        let pid = match channel.receive().await {
            Some(Started::Running(pid)) => Pid::from_raw(pid),
            Some(Started::TooLate) => return Err(Failure::unavailable(NOT_STARTED)),
            Some(Started::Failed(why)) => return Err(Failure::other(why)),
            None => None,
        };
        let pid = pid.ok_or_else(|| Failure::other(SUPERVISOR_DIED))?;
        Ok(Self { supervisor, channel, target: Target { pid, is_group }, ended: None })
    }

    pub(crate) async fn limit(&mut self, limits: Limits) {
        self.send(&Request::Limit(limits)).await;
    }

    pub(crate) async fn forward(&mut self, signal: Signal) {
        self.send(&Request::Forward(signal.as_raw())).await;
    }

    async fn send(&mut self, request: &Request) {
        // A paused supervisor would enforce nothing.
        if let Some(pid) = pid_of(&self.supervisor) {
            self.channel.send(request).await;
            let _ = kill_process(pid, Signal::CONT);
        }
    }

    /// Waits for the command, and after a stop signal also for its group. Cancel safe.
    pub(crate) async fn ended(&mut self) -> Result<Ended, Failure> {
        if self.ended.is_none() {
            self.ended = self.channel.receive().await;
        }
        let _ = self.supervisor.wait().await;
        if let Some(ended) = self.ended {
            return Ok(ended);
        }
        self.target.send(Signal::KILL);
        while self.target.has_live_group() {
            tokio::time::sleep(POLL).await;
        }
        Err(Failure::other(format!("{SUPERVISOR_DIED}, so the command was killed")))
    }
}

async fn spawn_supervisor(
    command: &[OsString],
    variables: &[(&str, OsString)],
    is_group: bool,
) -> io::Result<(Child, Channel)> {
    let name = format!("mmapctl-{:016x}", RandomState::new().hash_one(0));
    let address = platform::socket_address(&name);
    let listener = UnixListener::bind(&address)?;
    let mut new = Command::new(platform::own_binary());
    new.arg0(program()).args(platform::loader_arguments());
    new.args(SUBCOMMAND).arg(name).args(command).envs(variables.iter().cloned());
    if is_group {
        new.process_group(0);
    }
    let connect = async {
        let mut supervisor = new.spawn()?;
        loop {
            let (stream, _) = tokio::select! {
                accepted = listener.accept() => accepted?,
                status = supervisor.wait() => return Err(io::Error::other(status?.to_string())),
            };
            if let Some(channel) = Channel::to(pid_of(&supervisor), stream) {
                return Ok((supervisor, channel));
            }
        }
    };
    let connected = connect.await;
    // An abstract socket has no file.
    let _ = std::fs::remove_file(address);
    connected
}
