//! `mmapctl register`: keeps keys in the cluster while a service runs and passes its health check.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ffi::OsString;
use std::future::pending;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use clap::Args;
use rustix::process::Signal;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::endpoints::{check_same_cluster, parse_time, parse_time_or_zero};
use super::job::{Job, Limits, RunningCommand, uses_group};
use super::signals::Signals;
use super::{Common, Failure, TIMEOUT, show};
use client::{Error, Registration};

const FAILURES_TO_LEAVE: u32 = 3;
const PASSES_TO_RETURN: u32 = 2;
/// How long the removal of the keys may delay the exit, unless `--timeout` is given.
const REMOVAL: Duration = Duration::from_secs(3);
/// The shortest default deadline of a request, however short the TTL is.
const MIN_DEADLINE: Duration = Duration::from_secs(3);

/// Keep keys registered while a service is healthy.
#[derive(Args, Debug)]
pub struct Register {
    /// One or more keys, each followed by its value.
    #[arg(required = true, num_args = 2.., value_names = ["KEY", "VALUE"], allow_negative_numbers = true)]
    entries: Vec<OsString>,
    /// The service to run, after --, with its arguments.
    #[arg(last = true)]
    command: Vec<OsString>,
    /// A health check; three failures in a row remove the keys, and two passes restore them.
    #[arg(long, value_name = "SHELL_COMMAND")]
    check: Option<OsString>,
    /// The time between checks, and the timeout of each.
    #[arg(long, value_name = "TIME", value_parser = parse_time, default_value = "2s")]
    interval: Duration,
    /// How long the keys remain if mmapctl is killed.
    #[arg(long, value_parser = parse_time, default_value = "10s")]
    ttl: Duration,
    /// On SIGTERM or SIGINT, the time between removing the keys and signalling the command.
    #[arg(long, value_name = "TIME", value_parser = parse_time_or_zero, default_value = "3s")]
    drain: Duration,
}

enum Event {
    Exited(Result<(), Failure>),
    Stop(Signal),
}

impl Register {
    pub(super) async fn run(&self, common: &Common) -> Result<(), Failure> {
        let entries = self.validate()?;
        let mut signals = Signals::with_user_signals()?;
        let nodes = common.endpoints.iter().cloned();
        // Short deadlines report an outage early. The registration keeps trying.
        let deadline = common.timeout.unwrap_or(self.ttl.clamp(MIN_DEADLINE, TIMEOUT));
        let builder =
            common.client_of(nodes)?.deadline(deadline).connect_deadline(Duration::from_secs(1));
        let registration =
            builder.response_timeout(Duration::ZERO).build()?.registration(entries, self.ttl);
        if self.command.is_empty() {
            let result = tokio::select! {
                Err(failure) = self.maintain(common, &registration) => Err(failure),
                () = signals.stop() => Ok(()),
            };
            remove(common, registration).await;
            return result;
        }
        let mut job = Job::start(&self.command, &[], Limits::NONE, Duration::ZERO).await?;
        let event = tokio::select! {
            Err(failure) = self.maintain(common, &registration) => Err(failure),
            event = next_event(&mut job, &mut signals) => Ok(event),
        };
        let shutdown = async {
            match event {
                Ok(Event::Exited(result)) => result,
                Ok(Event::Stop(signal)) => {
                    // A second signal ends the drain early.
                    let event = timeout(self.drain, next_event(&mut job, &mut signals)).await;
                    finish(&mut job, &mut signals, event.unwrap_or(Event::Stop(signal))).await
                }
                Err(failure) => {
                    drop(finish(&mut job, &mut signals, Event::Stop(Signal::TERM)).await);
                    Err(failure)
                }
            }
        };
        tokio::join!(remove(common, registration), shutdown).1
    }

    /// Checks the arguments before the command starts, and returns the keys with their values.
    fn validate(&self) -> Result<BTreeMap<&[u8], Vec<u8>>, Failure> {
        let (pairs, []) = self.entries.as_chunks() else {
            return Err(Failure::usage("each key needs a value; write -- before the command"));
        };
        let entries: BTreeMap<_, _> =
            pairs.iter().map(|[key, value]| (key.as_bytes(), value.as_bytes().to_vec())).collect();
        let why = if entries.len() < pairs.len() {
            "a key is given twice"
        } else if entries.keys().any(|key| key.is_empty()) {
            "a key is empty"
        } else if self.ttl < Duration::from_secs(1) {
            "--ttl must be at least 1s"
        } else if self.check.as_ref().is_some_and(|it| it.as_bytes().trim_ascii().is_empty()) {
            "--check is empty, so it would always pass"
        } else {
            return Ok(entries);
        };
        Err(Failure::usage(why))
    }

    /// Returns only if the first registration fails for a reason that waiting cannot fix.
    async fn maintain(
        &self,
        common: &Common,
        registration: &Registration,
    ) -> Result<Infallible, Failure> {
        check_same_cluster(common).await?;
        let is_fatal = |error: &Error| {
            let is_rejected = matches!(
                error.problem().map(|it| it.status),
                Some(400 | 401 | 403 | 413 | 414 | 422)
            );
            (is_rejected && !error.is_retryable()) || matches!(error, Error::Invalid(_))
        };
        tokio::select! {
            Err(error) = registration.written(is_fatal) => Err(error.into()),
            never = self.follow_health(registration) => Ok(never),
        }
    }

    async fn follow_health(&self, registration: &Registration) -> Infallible {
        let Some(check) = &self.check else {
            registration.publish();
            return pending().await;
        };
        let mut health = Health::default();
        loop {
            let next = Instant::now() + self.interval;
            let result = run_check(check, next).await;
            if health.record(result.is_ok()) {
                if let Err(why) = result {
                    show::aside(&format!(
                        "unhealthy; withdrawing the keys: {}",
                        why.to_sentences()
                    ));
                    registration.withdraw();
                } else {
                    show::aside("healthy; publishing the keys");
                    registration.publish();
                }
            }
            sleep_until(next).await;
        }
    }
}

async fn run_check(check: &OsString, deadline: Instant) -> Result<(), Failure> {
    let mut shell =
        RunningCommand::start_detached(&["/bin/sh".into(), "-c".into(), check.clone()])?;
    let late = |_| Failure::other("the check took longer than --interval");
    match timeout_at(deadline, shell.exit_code()).await.map_err(late)?? {
        0 => Ok(()),
        code => Err(Failure::other(format!("the check exited with {code}"))),
    }
}

/// Waits for the command's exit, SIGTERM or SIGINT, and forwards other signals.
async fn next_event(job: &mut Job, signals: &mut Signals) -> Event {
    loop {
        tokio::select! {
            ended = job.ended() => return Event::Exited(ended.and_then(|it| match it.code {
                0 => Ok(()),
                code => Err(Failure::of_program(code, "")),
            })),
            signal = signals.next() => match signal {
                Signal::TERM | Signal::INT => return Event::Stop(signal),
                _ => job.forward(signal).await,
            },
        }
    }
}

/// Forwards all signals until the command exits.
async fn finish(job: &mut Job, signals: &mut Signals, mut event: Event) -> Result<(), Failure> {
    loop {
        match event {
            Event::Exited(result) => return result,
            // On a terminal, SIGINT is not forwarded, although it may not have come from Ctrl-C.
            Event::Stop(Signal::INT) if !uses_group() => job.forward(Signal::TERM).await,
            Event::Stop(signal) => job.forward(signal).await,
        }
        event = next_event(job, signals).await;
    }
}

async fn remove(common: &Common, registration: Registration) {
    let why = tokio::select! {
        ended = registration.end() => match ended {
            Ok(()) => return,
            Err(error) => error.to_string(),
        },
        () = sleep(common.timeout.unwrap_or(REMOVAL)) => "the request timed out".into(),
    };
    show::aside(&format!("warning: the keys may remain until their lease expires: {why}"));
}

#[derive(Default)]
struct Health {
    /// `None` until the first verdict.
    is_healthy: Option<bool>,
    was_healthy: bool,
    /// Consecutive results that contradict the verdict.
    streak: u32,
}

impl Health {
    /// Returns whether this result changes the verdict.
    fn record(&mut self, passed: bool) -> bool {
        self.streak = if self.is_healthy == Some(passed) { 0 } else { self.streak + 1 };
        let needed = match (passed, self.was_healthy) {
            (false, _) => FAILURES_TO_LEAVE,
            (true, true) => PASSES_TO_RETURN,
            (true, false) => 1,
        };
        let changes = self.streak >= needed;
        if changes {
            *self = Self {
                is_healthy: Some(passed),
                was_healthy: self.was_healthy || passed,
                streak: 0,
            };
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_consecutive_results_change_the_verdict() {
        let mut health = Health::default();
        let results = "----+--+---+-+++";
        let changes = "  ^ ^     ^   ^ ";
        let mark = |result| if health.record(result == '+') { '^' } else { ' ' };
        assert_eq!(results.chars().map(mark).collect::<String>(), changes);
    }
}
