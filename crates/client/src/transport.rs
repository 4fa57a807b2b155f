//! Sends requests: chooses the node, retries, and classifies errors.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use reqwest::{Method, StatusCode};
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::body::Body;
use super::builder::{Builder, Token};
use super::call::{Answer, Call, Kind};
use super::clock;
use super::connect::{self, ConnectFailure, root_cause};
use super::error::{Error, Outcome, Problem};
use super::names::Names;
use super::rejection::{keep_unknown_outcome, refusal};
use super::releases::Releases;
use super::types::fence;
use api::show_duration;

/// Longest pause between two attempts.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(2);
/// How much longer than the server the client waits. So the server times out first, and can report
/// the outcome.
const GRACE: Duration = Duration::from_secs(1);
/// The response header that identifies the node.
const NODE: &str = "mmapd-node";
/// The slowest transfer of a body that the client accepts, in bytes per second.
const MIN_BYTES_PER_SECOND: u64 = 256 << 10;

#[derive(Debug)]
struct Inner {
    http: reqwest::Client,
    /// The current node. The index in `endpoints` is this number modulo their count.
    node: AtomicUsize,
    settings: Builder,
    releases: Releases,
}

/// A client of one cluster. It is cheap to clone, and tasks can share it.
#[derive(Clone, Debug)]
pub struct Client {
    inner: Arc<Inner>,
    fence: Option<Arc<str>>,
}

/// 64 random bits, from the standard library's seeds for hash maps.
fn random() -> u64 {
    use std::hash::BuildHasher;
    std::hash::RandomState::new().hash_one(0)
}

/// A unique idempotency key.
fn random_key() -> String {
    format!("{:016x}{:016x}", random(), random())
}

/// Scales a pause by a random factor between 0.5 and 1.
fn jittered(pause: Duration) -> Duration {
    let parts = u32::try_from(512 + random() % 513).unwrap_or(1024);
    pause * parts / 1024
}

impl Client {
    pub(super) fn with_settings(settings: Builder, http: reqwest::Client) -> Self {
        let inner =
            Inner { http, node: AtomicUsize::new(0), settings, releases: Releases::default() };
        Self { inner: Arc::new(inner), fence: None }
    }

    /// Returns a client whose writes happen only while `lock` is held with `token`. The service
    /// rejects all others with `precondition-failed`, however late they arrive.
    #[must_use]
    pub fn fenced(&self, lock: impl AsRef<[u8]>, token: u64) -> Self {
        let fence = fence(lock.as_ref(), token);
        Self { inner: Arc::clone(&self.inner), fence: Some(fence.into()) }
    }

    /// Divides `time` among the endpoints, so that each can be tried once within it.
    pub(super) fn share_of(&self, time: Duration) -> Duration {
        time / u32::try_from(self.inner.settings.endpoints.len()).unwrap_or(u32::MAX)
    }

    pub(super) fn releases(&self) -> &Releases {
        &self.inner.releases
    }

    /// Adds an idempotency key, unless the client sends none. So the caller can send the same
    /// request again later.
    pub(super) fn named(&self, call: Call) -> Call {
        if self.inner.settings.idempotency_keys {
            call.header("idempotency-key", random_key())
        } else {
            call
        }
    }

    pub(super) fn endpoint_count(&self) -> usize {
        self.inner.settings.endpoints.len()
    }

    pub(super) fn idle_timeout(&self) -> Duration {
        self.inner.settings.idle_timeout
    }

    /// Sends a request to this node, without retries.
    pub(super) async fn answer_of(&self, node: usize, call: Call) -> Result<Answer, Error> {
        self.try_once(&self.with_headers(call), node, true).await
    }

    /// Makes the next node the current one.
    pub(super) fn switch(&self) {
        self.switch_from(self.inner.node.load(Ordering::Relaxed));
    }

    /// Makes the next node the current one, after this node has failed.
    pub(super) fn switch_from(&self, node: usize) {
        let next = node.wrapping_add(1);
        let (was, is) = (Ordering::Relaxed, Ordering::Relaxed);
        // If this fails, another task has switched already.
        let _ = self.inner.node.compare_exchange(node, next, was, is);
    }

    /// Sends one `GET` to the current node and returns the status and the body, whatever the status
    /// is. It is meant for pages for operators, such as `/metrics`. It does not retry.
    ///
    /// # Errors
    /// There was no response; see [`Error`].
    pub async fn get_text(&self, path: &str) -> Result<(u16, String), Error> {
        self.find_only_node().await?;
        let settings = &self.inner.settings;
        let call = self.with_headers(Call::of_node(Method::GET, path, Kind::Read));
        let node = self.inner.node.load(Ordering::Relaxed);
        let url = &settings.endpoints[node % settings.endpoints.len()];
        let request = self.inner.http.get(format!("{url}{}", call.path));
        let add = |request: reqwest::RequestBuilder, (name, value): &(&'static str, String)| {
            request.header(*name, value.as_str())
        };
        let request = call.headers.iter().fold(request, add).timeout(settings.timeout);
        let failed = |error: reqwest::Error| failure(url, &error);
        let response = request.send().await.map_err(failed)?;
        let status = response.status().as_u16();
        let body = response.bytes().await.map_err(failed)?;
        Ok((status, String::from_utf8_lossy(&body).into_owned()))
    }

    /// Sends a request with retries, and decodes the JSON in the response.
    pub(super) async fn json<T: DeserializeOwned>(&self, call: Call) -> Result<T, Error> {
        self.answer(call).await?.read()
    }

    /// Sends a request with retries, and reads the whole response.
    pub(super) async fn answer(&self, call: Call) -> Result<Answer, Error> {
        self.send(call, true).await
    }

    /// Sends a request with retries until a successful response begins. The caller reads the body
    /// as a stream.
    pub(super) async fn stream(&self, call: Call) -> Result<Answer, Error> {
        self.send(call, false).await
    }

    async fn send(&self, call: Call, whole: bool) -> Result<Answer, Error> {
        let settings = &self.inner.settings;
        let call = self.with_headers(call);
        let has_key = call.headers.iter().any(|(name, _)| *name == "idempotency-key");
        let is_safe = has_key || matches!(call.kind, Kind::Read | Kind::Repeatable);
        let start = Instant::now();
        let mut end = start + settings.connect_deadline.min(settings.deadline);
        let mut pause = settings.pause;
        let (mut unknown, mut attempt) = (false, 0);
        let mut causes = BTreeMap::new();
        // The endpoints whose latest attempt ended with `no-leader`.
        let mut leaderless = BTreeMap::new();
        let last = loop {
            attempt += 1;
            let node = self.inner.node.load(Ordering::Relaxed);
            let endpoint = node % settings.endpoints.len();
            let error = match self.try_once(&call, node, whole).await {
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
            unknown |= error.outcome() == Outcome::Unknown;
            if !matches!(error, Error::Unreachable(_)) {
                end = start + settings.deadline + call.wait;
            }
            let may_again = error.outcome() == Outcome::NotApplied || is_safe;
            if !error.is_retryable() || !may_again || attempt >= settings.attempts {
                break error;
            }
            self.switch_from(node);
            // Try all nodes once before the first pause.
            let others = attempt < u32::try_from(settings.endpoints.len()).unwrap_or(u32::MAX);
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
            if Instant::now() + rest >= end {
                break error;
            }
            tokio::time::sleep(rest).await;
        };
        // Without a quorum, a surviving node explains the failure better than a dead one.
        let survivor =
            leaderless.into_values().next().filter(|_| matches!(last, Error::Unreachable(_)));
        Err(keep_unknown_outcome(survivor.unwrap_or(last), unknown))
    }

    /// Adds the headers for the idempotency key, the token and the fence.
    fn with_headers(&self, mut call: Call) -> Call {
        let settings = &self.inner.settings;
        let has_key = call.headers.iter().any(|(name, _)| *name == "idempotency-key");
        if call.kind == Kind::Write && settings.idempotency_keys && !has_key {
            call = call.header("idempotency-key", random_key());
        }
        if let Some(Token(token)) = &settings.token {
            call = call.header("authorization", format!("Bearer {token}"));
        }
        if let Some(fence) = self.fence.as_deref().filter(|_| call.fenced) {
            call = call.header("mmapd-fence", fence);
        }
        if call.timed {
            let timeout = call.attempt.map_or(settings.timeout, |most| most.min(settings.timeout));
            call = call.query("timeout", show_duration(timeout.max(Duration::from_millis(1))));
        }
        call
    }

    /// With a single endpoint, waits for its host name to resolve. The lookup may exceed the
    /// connect timeout, and there is no other node to try meanwhile.
    async fn find_only_node(&self) -> Result<(), Error> {
        let settings = &self.inner.settings;
        let [url] = &settings.endpoints[..] else { return Ok(()) };
        let parsed = reqwest::Url::parse(url).ok();
        let Some(host) = parsed.as_ref().and_then(reqwest::Url::host_str) else { return Ok(()) };
        let found = tokio::time::timeout(settings.deadline, Names::shared().addresses(host)).await;
        let url = url_without_user(url);
        let failed = |why: &str| ConnectFailure::Other.at(&url, why);
        let found = found.map_err(|_| failed("no DNS server responds"))?;
        found.map(drop).map_err(|error| failed(&error.to_string()))
    }

    /// Makes one attempt, at this node.
    async fn try_once(&self, call: &Call, node: usize, whole: bool) -> Result<Answer, Error> {
        self.find_only_node().await?;
        let settings = &self.inner.settings;
        let url = &settings.endpoints[node % settings.endpoints.len()];
        let request = self.inner.http.request(call.method.clone(), format!("{url}{}", call.path));
        let request = call.headers.iter().fold(request, |request, (name, value)| {
            // Names of locks and keys are escaped. An invalid value can only come from the caller.
            request.header(*name, value.as_str())
        });
        let url = &url_without_user(url);
        let response_timeout = settings.response_timeout.max(settings.timeout + GRACE);
        let response_timeout =
            call.attempt.map_or(response_timeout, |most| most.min(response_timeout));
        let asked = clock::now();
        let mut end = Instant::now() + response_timeout + call.wait + time_for(call.body.len());
        let late = |_| Error::Broken(format!("{url} did not respond in time"));
        let sent = tokio::time::timeout_at(end, request.body(call.body.clone()).send());
        let mut response = sent.await.map_err(late)?.map_err(|error| failure(url, &error))?;
        let (status, headers) = (response.status(), response.headers().clone());
        let is_good = status.is_success() || status == StatusCode::NOT_MODIFIED;
        if is_good && !whole {
            let rest = Some(Body::new(response, settings.idle_timeout));
            return Ok(Answer { status, headers, body: Bytes::new(), rest, node, asked });
        }
        let mut body = BytesMut::new();
        loop {
            match tokio::time::timeout_at(end, response.chunk()).await.map_err(late)? {
                Ok(Some(bytes)) => {
                    body.extend_from_slice(&bytes);
                    end += time_for(bytes.len());
                }
                Ok(None) => break,
                Err(error) => return Err(Error::Broken(format!("{url}: {}", root_cause(&error)))),
            }
        }
        if is_good {
            return Ok(Answer { status, headers, body: body.freeze(), rest: None, node, asked });
        }
        if call.method == Method::HEAD
            && let Some(problem) = Problem::from_status(status.as_u16())
        {
            // A 404 from a proxy or for a wrong path does not mean that the key is missing.
            if status == StatusCode::NOT_FOUND && !headers.contains_key(NODE) {
                return Err(Error::Unexpected(format!("{url} has no keys; correct its path")));
            }
            return Err(Error::Refused(Box::new(problem)));
        }
        Err(refusal(url, status, &headers, &body))
    }
}

/// The additional time for a body of this length.
fn time_for(bytes: usize) -> Duration {
    Duration::from_micros((bytes as u64).saturating_mul(1_000_000) / MIN_BYTES_PER_SECOND)
}

/// The URL of an endpoint for messages: without a user and a password.
#[must_use]
pub fn url_without_user(url: &str) -> String {
    let (scheme, rest) = url.split_once("://").unwrap_or_default();
    match rest.rsplit_once('@') {
        Some((_, host)) => format!("{scheme}://{host}"),
        None => url.to_owned(),
    }
}

/// Converts the error of a request to this URL.
fn failure(url: &str, error: &reqwest::Error) -> Error {
    let url = url_without_user(url);
    match connect::unreachable(&url, error) {
        Some(unreachable) => unreachable,
        None if error.is_builder() => Error::Invalid(root_cause(error)),
        None => Error::Broken(format!("{url}: {}", root_cause(error))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_are_shortened_to_half_at_most() {
        let pause = Duration::from_secs(1);
        let all: Vec<Duration> = (0..64).map(|_| jittered(pause)).collect();
        assert!(all.iter().all(|it| (pause / 2..=pause).contains(it)));
        assert!(all.iter().any(|it| *it != all[0]));
    }
}
