//! Queues a request, and retries it on one endpoint after another.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::attempt::FailedAttempt;
use super::call::{Answer, Call, Kind};
use super::connect;
use super::error::{Error, OTHER_CLUSTER, Outcome};
use super::random::jittered;
use super::rejection::keep_unknown_outcome;
use super::transport::{Client, url_without_user};

/// Longest pause between two attempts.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Times the backoff factor, the longest pause before an endpoint that has timed out is tried again.
const TIMEOUT_PAUSE: Duration = Duration::from_millis(250);
/// A retry needs this much time, or a fifth of a short deadline. An interrupted write has an unknown outcome.
const RETRY_TIME_MIN: Duration = Duration::from_millis(500);

/// Runs `work`, at most until `limit`.
async fn until<T>(limit: Option<Instant>, work: impl Future<Output = T>) -> Option<T> {
    match limit {
        Some(limit) => timeout_at(limit, work).await.ok(),
        None => Some(work.await),
    }
}

/// The attempts of one request.
pub(super) struct Retries<'a> {
    client: &'a Client,
    call: Call,
    /// Whether to read the whole response, rather than return a stream.
    whole: bool,
    /// The end of [`Client::with_timeout`], which also interrupts an attempt.
    limit: Option<Instant>,
    /// The deadline, unless the request is a stream or gets one whole attempt.
    cutoff: Option<Instant>,
    /// Whether an attempt may have been applied.
    unknown: bool,
}

impl<'a> Retries<'a> {
    pub(super) async fn send(client: &'a Client, call: Call, whole: bool) -> Result<Answer, Error> {
        let now = Instant::now();
        let limit = client.timeout.and_then(|it| now.checked_add(it.saturating_add(call.wait)));
        let bypasses_queue = call.urgent || !whole || !call.wait.is_zero();
        let retries = Self { client, call, whole, limit, cutoff: None, unknown: false };
        if bypasses_queue {
            return retries.run(now).await;
        }
        let settings = &client.inner.settings;
        let entered = client.inner.queue.enter(settings.deadline.max(settings.timeout));
        let Some((_permit, start)) = until(limit, entered).await.flatten() else {
            return Err(Error::Unreachable("timed out waiting for a free connection".into()));
        };
        let result = retries.run(start).await;
        if !result.as_ref().is_err_and(Error::is_retryable) {
            client.inner.queue.record_response();
        }
        result
    }

    async fn run(mut self, start: Instant) -> Result<Answer, Error> {
        let settings = &self.client.inner.settings;
        let endpoints = self.client.endpoints();
        let deadline = self.client.deadline.unwrap_or(settings.deadline);
        let mut end = start + settings.connect_deadline.min(deadline);
        if self.whole && !deadline.is_zero() {
            self.cutoff = Some(start + deadline + self.call.wait);
        }
        let mut warn_at = self.client.deadline.map(|_| start + settings.deadline);
        let mut pause = settings.pause;
        let mut attempt = 0;
        let mut causes = BTreeMap::new();
        // The endpoints whose latest attempt ended with `no-leader`.
        let mut leaderless = BTreeMap::new();
        let last = loop {
            attempt += 1;
            let mut node = endpoints.current();
            let attempt_start = Instant::now();
            let result = self.attempt_at_origin(&mut node).await;
            let endpoint = node % endpoints.count();
            let error = match result {
                Ok(answer) => return Ok(answer),
                // Each endpoint may be unreachable for a different reason.
                Err(Error::Unreachable(why)) => {
                    causes.insert(endpoint, why);
                    connect::combine(causes.values().cloned())
                }
                Err(error) => error,
            };
            if error.is("no-leader") {
                leaderless.insert(endpoint, error.clone());
            } else {
                leaderless.remove(&endpoint);
            }
            if !matches!(error, Error::Unreachable(_)) {
                end = start + deadline + self.call.wait;
            }
            let may_again = self.may_retry(&error) && !error.is(OTHER_CLUSTER);
            if !error.is_retryable() || !may_again || attempt >= settings.attempts {
                break error;
            }
            // After an unknown outcome, the old key may still have a place in the queue.
            if error.is("draining") && !self.unknown {
                self.call = self.call.requeued();
            }
            endpoints.switch_from(node);
            // Try all nodes once before the first pause.
            let others = attempt < u32::try_from(endpoints.count()).unwrap_or(u32::MAX);
            let rest = match &error {
                Error::Unreachable(_) if others => Duration::ZERO,
                Error::Refused(problem) => jittered(pause).max(problem.retry_after),
                Error::Unreachable(_)
                | Error::Broken(_)
                | Error::Unexpected(_)
                | Error::Invalid(_) => jittered(pause),
            };
            if rest > Duration::ZERO {
                pause = (pause * 2).min(PAUSE_MAX);
            }
            let mut needed = RETRY_TIME_MIN.min(deadline / 5);
            if let Error::Unreachable(_) = error {
                // Connecting may take as long again.
                needed += attempt_start.elapsed();
            }
            let latest = self.cutoff.map(|cutoff| cutoff - needed);
            let left =
                self.limit.into_iter().chain(latest).fold(end, Instant::min) - Instant::now();
            if rest >= left {
                break error;
            }
            if warn_at.take_if(|at| *at <= Instant::now()).is_some() {
                log::warn!("still waiting for the cluster: {error}");
            }
            if let Some(notify) = settings.on_no_leader.filter(|_| !leaderless.is_empty()) {
                notify(start.elapsed());
            }
            tokio::time::sleep(rest.max(self.pause_after_timeouts().min(left / 2))).await;
        };
        // Without a quorum, a surviving node explains the failure better than a dead or hung one.
        let has_no_response = matches!(last, Error::Unreachable(_) | Error::Broken(_));
        let survivor = leaderless.into_values().next().filter(|_| has_no_response);
        Err(keep_unknown_outcome(survivor.unwrap_or(last), self.unknown))
    }

    /// A renewal gets no such pause, because its attempts already use up the lease's remaining time.
    fn pause_after_timeouts(&self) -> Duration {
        let endpoints = self.client.endpoints();
        let backoff = endpoints.backoff(endpoints.current());
        let is_renewal = self.call.urgent && self.call.kind == Kind::Repeatable;
        if backoff == 1 || is_renewal { Duration::ZERO } else { jittered(TIMEOUT_PAUSE * backoff) }
    }

    fn may_retry(&self, error: &Error) -> bool {
        error.outcome() == Outcome::NotApplied || self.call.is_safe_to_retry()
    }

    async fn attempt(&mut self, node: usize) -> Result<Answer, FailedAttempt> {
        let endpoints = self.client.endpoints();
        // A slow stream or a requested wait says nothing about the node.
        let open = (self.whole && self.call.wait.is_zero()).then(|| endpoints.begin_attempt(node));
        // Boxed, so that queued requests need little memory.
        let attempt = Box::pin(self.client.attempt(&self.call, node, self.whole, self.cutoff));
        let end = self.limit.into_iter().chain(self.cutoff).min();
        let result = if let Some(result) = until(end, attempt).await {
            if let Some(open) = open {
                open.finish();
            }
            result
        } else {
            if end == self.limit && self.call.wait.is_zero() {
                endpoints.record_hang(node);
            }
            let url = url_without_user(endpoints.url(node));
            Err(Error::Broken(format!("{url} did not respond in time")).into())
        };
        self.unknown |= result.as_ref().is_err_and(|it| it.error.outcome() == Outcome::Unknown);
        result
    }

    /// Makes an attempt. If the node belongs to another cluster, tries each other endpoint once,
    /// because one wiped node must not end a lock. `node` becomes the last one that was tried.
    async fn attempt_at_origin(&mut self, node: &mut usize) -> Result<Answer, Error> {
        let (mut rejected, origin) = match (self.attempt(*node).await, &self.call.origin) {
            (Err(failed), Some(origin)) if failed.error.is(OTHER_CLUSTER) => {
                (failed, origin.clone())
            }
            (result, _) => return result.map_err(|failed| failed.error),
        };
        for _ in 1..self.client.endpoints().count() {
            self.client.endpoints().switch_from(*node);
            *node = node.wrapping_add(1);
            let FailedAttempt { error, cluster } = match self.attempt(*node).await {
                Ok(answer) => return Ok(answer),
                Err(failed) => failed,
            };
            let is_late = self.cutoff.is_some_and(|cutoff| cutoff <= Instant::now());
            if cluster.is_some_and(|it| it.continues(&origin.cluster))
                || !self.may_retry(&error)
                || is_late
            {
                return Err(error);
            }
        }
        if let Some(cluster) = &rejected.cluster {
            self.client.clusters().record(cluster);
        }
        if let Error::Refused(problem) = &mut rejected.error {
            problem.status = origin.used_as.status();
            if self.unknown && self.call.kind == Kind::Write {
                problem.outcome = Outcome::Unknown;
            }
        }
        Err(rejected.error)
    }
}
