//! `mmapctl lock run`: runs a command while it holds a lock.
//!
//! Each renewal moves the deadlines at which the job's supervisor stops the command. If the lock is
//! lost after the last renewal, releasing it at the end reveals that.

mod period;
mod runs;

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use clap::Args;
use tokio::time::{Instant, sleep, timeout};

use super::endpoints::{parse_time, parse_time_or_zero};
use super::job::{Event, Job, Limits, NOT_STARTED, Shutdown};
use super::signals::Signals;
use super::{Common, Failure, TIMEOUT, show};
use client::{Client, Deadlines, Error, HoldOptions, LockGuard, LockOptions, clock};
use period::Period;
use runs::{Claim, Runs};

/// The message if the loss of the lock is only noticed at the end.
const LOST: &str = "the lock was lost before the command ended";
/// The pause before `lock run` queues again with a new lease.
const REQUEUE_PAUSE: Duration = Duration::from_millis(250);

/// Run a command while holding a lock.
#[derive(Args, Debug)]
pub struct Run {
    /// The lock's name.
    name: OsString,
    /// The command, after --, with its arguments.
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
    /// Stop the command if the lock cannot be renewed for this long.
    #[arg(long, value_parser = parse_time, default_value = "10s")]
    ttl: Duration,
    /// How long to wait for the lock, even through an outage, such as 0, 10m or `forever`; exit with
    /// code 4 after that, or with 5 in an outage.
    #[arg(long, value_parser = parse_wait, default_value = "30s")]
    wait: Duration,
    /// A human-readable description of the holder.
    #[arg(long)]
    owner: Option<String>,
    /// Skip the command if any machine has started it in this period, such as 15m, 1d, 1w or 1mo.
    #[arg(long, value_name = "PERIOD", value_parser = Period::current)]
    once_per: Option<Period>,
    /// Let waiting machines retry a failed run, up to this many starts per period [default: 1].
    #[arg(long, value_name = "N", requires = "once_per", value_parser = clap::value_parser!(u32).range(1..))]
    attempts: Option<u32>,
    /// The time between SIGTERM and SIGKILL; it is added to the lock's lease.
    #[arg(long, value_name = "TIME", value_parser = parse_time_or_zero, default_value = "0")]
    grace: Duration,
    /// Queue together with etcd clients of this name, so that they wait instead of failing.
    #[arg(long)]
    etcd: bool,
    /// Take the name as a prefix, and lock its first key that nobody has locked; the command gets that key
    /// in MMAPD_LOCK_KEY.
    #[arg(long, conflicts_with_all = ["etcd", "once_per"])]
    any: bool,
}

fn parse_wait(text: &str) -> Result<Duration, String> {
    if text.trim().eq_ignore_ascii_case("forever") {
        return Ok(Duration::MAX);
    }
    parse_time_or_zero(text).map_err(|why| format!("{why}; `forever` waits without a limit"))
}

/// The right to start the command.
struct Turn {
    guard: LockGuard,
    deadlines: Deadlines,
    claim: Option<Claim>,
}

/// The result of one wait for the lock.
enum Waited {
    Turn(Box<Turn>),
    /// Another machine has run the command in this period.
    Skipped,
    /// The lease ended before the command could start. Another wait may succeed.
    Interrupted(Failure),
}

impl Run {
    /// Runs the command and releases the lock. Returns the exit code of the command.
    pub(super) async fn run(&self, common: &Common) -> Result<(), Failure> {
        // The server sees only their sum.
        if !self.grace.is_zero() && self.ttl < Duration::from_secs(1) {
            return Err(Failure::usage("--ttl must be at least 1s"));
        }
        let mut signals = Signals::with_user_signals()?;
        // The default timeout is short enough to notice a dead connection before the lease expires.
        let nodes = common.endpoints.iter().cloned();
        let client = common.client_of(nodes)?.response_timeout(Duration::ZERO).build()?;
        let ran = self.run_with(common, &client, &mut signals).await;
        if let Ok(Some((code, guard))) = ran {
            return release(guard, code).await;
        }
        // If the client cannot release a dropped guard or leave the queue, the lease expires.
        let _ = timeout(self.ttl, client.released()).await;
        ran.map(drop)
    }

    /// Returns the command's exit code and the lock, or `None` if the command was skipped.
    async fn run_with(
        &self,
        common: &Common,
        client: &Client,
        signals: &mut Signals,
    ) -> Result<Option<(u8, LockGuard)>, Failure> {
        let attempts = self.attempts.unwrap_or(1);
        // How long an outage may last.
        let retry_timeout = common.timeout.unwrap_or(self.wait.max(TIMEOUT));
        let runs = self
            .once_per
            .as_ref()
            .map(|period| Runs::new(client, retry_timeout, self.name.as_bytes(), period, attempts));
        let turn = tokio::select! {
            turn = self.acquire(client, retry_timeout, runs.as_ref()) => turn?,
            () = signals.stop() => return Err(Failure::other("interrupted while waiting for the lock")),
        };
        let Some(Turn { guard, mut deadlines, claim }) = turn else {
            runs.inspect(Runs::report_skip);
            return Ok(None);
        };
        let ended = self.supervise(&guard, &mut deadlines, signals).await;
        if let Some((runs, claim)) = runs.zip(claim) {
            let code = ended.as_ref().map_or_else(Failure::code, |code| *code);
            let lock_left = deadlines.expiry.saturating_sub(clock::now());
            let retry_timeout = common.timeout.unwrap_or(lock_left.max(TIMEOUT));
            let interrupted = async {
                // Even after a signal, the record gets as long as any other request.
                sleep(common.timeout()).await;
                signals.stop().await;
            };
            tokio::select! {
                biased;
                () = guard.lost(), if ended.is_err() => {}
                () = runs.finish(&guard, claim, code, retry_timeout) => {}
                () = interrupted => show::aside("warning: interrupted before the result was recorded"),
            }
        }
        Ok(Some((ended?, guard)))
    }

    /// Waits for the lock. `None`: another machine has run the command in this period.
    async fn acquire(
        &self,
        client: &Client,
        retry_timeout: Duration,
        runs: Option<&Runs<'_>>,
    ) -> Result<Option<Turn>, Failure> {
        let start = Instant::now();
        loop {
            match self.wait_once(&client.with_deadline(retry_timeout), start, runs).await {
                Ok(Waited::Turn(turn)) => return Ok(Some(*turn)),
                Ok(Waited::Skipped) => return Ok(None),
                Ok(Waited::Interrupted(why)) if start.elapsed() >= self.wait.max(retry_timeout) => {
                    return Err(why);
                }
                Ok(Waited::Interrupted(_)) => {}
                // The command has certainly not run, so the outcome is never unknown.
                Err(error) if runs.is_some() || error.is_retryable() => {
                    return Err(Failure::of_read(error));
                }
                Err(error) => return Err(error.into()),
            }
            // The old lease may still hold the lock.
            tokio::join!(client.released(), sleep(REQUEUE_PAUSE));
        }
    }

    async fn wait_once(
        &self,
        client: &Client,
        start: Instant,
        runs: Option<&Runs<'_>>,
    ) -> Result<Waited, Error> {
        let mut options = HoldOptions::default();
        options.grace = self.grace;
        options.any = self.any;
        options.etcd = self.etcd.then(|| self.owner().into());
        let lock = async {
            let wait = Some(self.wait.saturating_sub(start.elapsed())).filter(|it| !it.is_zero());
            let how =
                LockOptions { ttl: Some(self.ttl), wait, owner: self.owner.clone(), lease: None };
            client.hold_with(self.name.as_bytes(), &how, &options).await
        };
        let guard = match runs {
            Some(runs) => runs.wait_for_turn(lock).await,
            None => lock.await.map(Some),
        };
        let guard = match guard {
            Ok(Some(guard)) => guard,
            Ok(None) => return Ok(Waited::Skipped),
            // A restored cluster may not know the lease.
            Err(error) if error.is("not-found") => {
                return Ok(Waited::Interrupted(Failure::unavailable(error.to_string())));
            }
            Err(error) => return Err(error),
        };
        let claim = match runs {
            Some(runs) => match runs.claim(&guard, self.owner()).await {
                Ok(None) => return Ok(Waited::Skipped),
                Err(error) if error.is("precondition-failed") => {
                    return Ok(Waited::Interrupted(Failure::unavailable(NOT_STARTED)));
                }
                claim => claim?,
            },
            None => None,
        };
        // Just after an outage, a renewal may be overdue.
        let mut deadlines = Deadlines::default();
        while deadlines.shutdown <= clock::now() + self.ttl / 10 {
            tokio::select! {
                biased;
                () = guard.lost() => return Ok(Waited::Interrupted(with_cause(NOT_STARTED, &guard))),
                renewed = guard.renewed(deadlines) => deadlines = renewed,
            }
        }
        Ok(Waited::Turn(Box::new(Turn { guard, deadlines, claim })))
    }

    fn owner(&self) -> String {
        self.owner.clone().unwrap_or_else(|| {
            format!(
                "{}:{}",
                rustix::system::uname().nodename().to_string_lossy(),
                std::process::id()
            )
        })
    }

    /// Runs the job until it ends, and returns the command's exit code. Updates `deadlines`.
    async fn supervise(
        &self,
        guard: &LockGuard,
        deadlines: &mut Deadlines,
        signals: &mut Signals,
    ) -> Result<u8, Failure> {
        let name = OsStr::from_bytes(&guard.lock().name);
        if name.as_bytes().contains(&0) {
            let key = show::text(name.as_bytes());
            return Err(Failure::other(format!(
                "the key {key} has a zero byte, which no environment variable can hold; delete or rename it"
            )));
        }
        let mut fence = name.to_owned();
        fence.push(format!(":{}", guard.lock().token));
        let cluster = guard.fenced().cluster_id().map(|id| id.to_string()).unwrap_or_default();
        let mut variables = vec![
            (super::exit::FENCE_VARIABLE, fence),
            (super::fence::CLUSTER_VARIABLE, cluster.into()),
        ];
        variables.extend(self.once_per.as_ref().map(|it| ("MMAPD_PERIOD", (&it.name).into())));
        if self.any {
            variables.push(("MMAPD_LOCK_KEY", name.to_owned()));
        }
        let limits = |it: Deadlines| Limits { terminate: it.shutdown, kill: it.expiry };
        let shutdown = Shutdown::new(limits(*deadlines), self.grace, self.ttl);
        let mut job = Job::start(&self.command, &variables, shutdown).await?;
        let mut is_lost = false;
        let ended = loop {
            tokio::select! {
                event = job.next(signals) => match event {
                    Event::Signal(signal) => job.forward(signal),
                    Event::Exited => {}
                    Event::Ended(ended) => break ended?,
                },
                renewed = guard.renewed(*deadlines), if !is_lost => {
                    *deadlines = renewed;
                    job.limit(limits(renewed));
                }
                () = guard.lost(), if !is_lost => {
                    is_lost = true;
                    // Rejected credentials leave the lease valid, so there is time for the grace.
                    let is_gone = guard.is_evicted() || guard.renewal_error().is_some_and(|it| it.is("not-found"));
                    let grace = if is_gone { Duration::ZERO } else { self.grace };
                    let kill = deadlines.expiry.min(clock::now() + grace);
                    job.limit(Limits { terminate: Duration::ZERO, kill });
                }
            }
        };
        if !ended.is_expired {
            return Ok(ended.code);
        }
        let lost = if guard.is_evicted() { "is" } else { "may be" };
        Err(with_cause(&format!("the lock {lost} lost, and {}", ended.outcome), guard))
    }
}

/// Releases the lock after the command has exited with `code`.
async fn release(guard: LockGuard, code: u8) -> Result<(), Failure> {
    match (code, guard.release().await) {
        (0, Ok(true)) => Ok(()),
        (0, Ok(false)) => Err(Failure::unavailable(LOST)),
        (0, Err(error)) => {
            Err(Failure::from(error).about("the command succeeded, but its lock was not released"))
        }
        (code, Ok(false)) => Err(Failure::of_program(code, LOST)),
        (code, Ok(true) | Err(_)) => Err(Failure::of_program(code, "")),
    }
}

/// Exit code 5, with the reason for the lock's loss.
fn with_cause(text: &str, guard: &LockGuard) -> Failure {
    Failure::unavailable(text).more(&match guard.renewal_error() {
        _ if guard.is_evicted() => "somebody else released the lock".into(),
        Some(error) if error.is("unauthenticated") => format!(
            "the token was rejected: {error}. Use one that outlasts the command, or keep a current \
             one in MMAPD_TOKEN_FILE"
        ),
        Some(error) => format!("a renewal failed: {error}"),
        None => "the lease was not renewed in time".into(),
    })
}
