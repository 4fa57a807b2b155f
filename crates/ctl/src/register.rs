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
use super::job::{self, Job, Limits, RunningCommand, Shutdown, uses_group};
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
    /// On SIGTERM, SIGINT or SIGQUIT, the time between removing the keys and signalling the command.
    #[arg(long, value_name = "TIME", value_parser = parse_time_or_zero, default_value = "3s")]
    drain: Duration,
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
        let first = async {
            check_same_cluster(common).await?;
            self.maintain(&registration, Health::default()).await
        };
        if self.command.is_empty() {
            let result = tokio::select! {
                Err(failure) = first => Err(failure),
                () = signals.stop() => Ok(()),
            };
            remove(common, registration).await;
            return result;
        }
        let shutdown = Shutdown::new(Limits::NONE, Duration::ZERO, self.ttl);
        let job = Job::start(&self.command, &[], shutdown).await?;
        let mut service = Service { job, signals };
        let mut event = service.next_beside(first).await;
        // SIGQUIT stops nginx, but a JVM survives it.
        while let Ok(Event::Stop(Signal::QUIT)) = event {
            registration.withdraw();
            event = Ok(service.drain(self.drain, Signal::QUIT).await);
            if let Ok(Event::Drained(Signal::QUIT)) = event {
                service.job.forward(Signal::QUIT);
                let again = async {
                    sleep(if self.check.is_some() { self.interval } else { self.drain }).await;
                    self.maintain(&registration, Health::WITHDRAWN).await
                };
                event = service.next_beside(again).await;
            }
        }
        let stopped = async {
            match event {
                Ok(Event::Stop(signal)) => {
                    let event = service.drain(self.drain, signal).await;
                    service.finish(event).await
                }
                Ok(event) => service.finish(event).await,
                Err(failure) => {
                    drop(service.finish(Event::Drained(Signal::TERM)).await);
                    Err(failure)
                }
            }
        };
        tokio::join!(remove(common, registration), stopped).1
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
        registration: &Registration,
        health: Health,
    ) -> Result<Infallible, Failure> {
        let is_fatal = |error: &Error| {
            let is_rejected = matches!(
                error.problem().map(|it| it.status),
                Some(400 | 401 | 403 | 413 | 414 | 422)
            );
            (is_rejected && !error.is_retryable()) || matches!(error, Error::Invalid(_))
        };
        tokio::select! {
            Err(error) = registration.written(is_fatal) => Err(error.into()),
            never = self.follow_health(registration, health) => Ok(never),
        }
    }

    async fn follow_health(&self, registration: &Registration, mut health: Health) -> Infallible {
        let Some(check) = &self.check else {
            registration.publish();
            return pending().await;
        };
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

enum Event {
    /// A signal that the command gets after the drain.
    Stop(Signal),
    /// A signal that the command gets now.
    Drained(Signal),
    /// The command has exited, but its workers may still run.
    Exited,
    Ended(Result<(), Failure>),
}

/// The running command.
struct Service {
    job: Job,
    signals: Signals,
}

impl Service {
    /// Forwards the signals that need no drain. Cancel safe.
    async fn next(&mut self) -> Event {
        loop {
            match self.job.next(&mut self.signals).await {
                job::Event::Signal(signal @ (Signal::TERM | Signal::INT | Signal::QUIT)) => {
                    return Event::Stop(signal);
                }
                job::Event::Signal(signal) => self.job.forward(signal),
                job::Event::Exited => return Event::Exited,
                job::Event::Ended(ended) => {
                    return Event::Ended(ended.and_then(|it| match it.code {
                        0 => Ok(()),
                        code => Err(Failure::of_program(code, "")),
                    }));
                }
            }
        }
    }

    async fn next_beside(
        &mut self,
        maintain: impl Future<Output = Result<Infallible, Failure>>,
    ) -> Result<Event, Failure> {
        tokio::select! {
            Err(failure) = maintain => Err(failure),
            event = self.next() => Ok(event),
        }
    }

    /// Delays `signal`. A second signal ends the drain early, and replaces it.
    async fn drain(&mut self, time: Duration, signal: Signal) -> Event {
        let start = Instant::now();
        loop {
            match timeout(time.saturating_sub(start.elapsed()), self.next()).await {
                Err(_) => return Event::Drained(signal),
                // The command may survive this one.
                Ok(Event::Stop(Signal::QUIT)) if signal != Signal::QUIT => {
                    self.job.forward(Signal::QUIT)
                }
                Ok(Event::Stop(second)) => return Event::Drained(second),
                Ok(event) => return event,
            }
        }
    }

    /// Forwards all signals until the job ends.
    async fn finish(&mut self, mut event: Event) -> Result<(), Failure> {
        loop {
            match event {
                Event::Ended(result) => return result,
                Event::Exited => {}
                Event::Stop(signal) | Event::Drained(signal) => {
                    // On a terminal, SIGINT is not forwarded, although it may not have come from Ctrl-C.
                    let is_dropped = signal == Signal::INT && !uses_group();
                    self.job.forward(if is_dropped { Signal::TERM } else { signal });
                }
            }
            event = self.next().await;
        }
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
    const WITHDRAWN: Self = Self { is_healthy: Some(false), was_healthy: true, streak: 0 };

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
