//! One attempt of a request, at one endpoint.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use reqwest::{Method, RequestBuilder, StatusCode};
use tokio::time::{Instant, timeout, timeout_at};

use super::body::Body;
use super::call::{Answer, Call, Kind};
use super::clock;
use super::connect::{self, ConnectFailure, root_cause};
use super::error::{Error, OTHER_CLUSTER, SUPERSEDED_CLUSTER};
use super::names::Names;
use super::origin::ClusterId;
use super::rejection::{NODE, head_refusal, is_proxy_outage, refusal};
use super::token::Token;
use super::transport::{Client, url_without_user};
use api::headers::{CROWDED, IF_CLUSTER, UNLESS_CLUSTER};
use api::show_duration;

/// How much longer than the server the client waits. So the server times out first, and can report
/// the outcome.
const GRACE: Duration = Duration::from_secs(1);
/// The slowest transfer of a body that the client accepts, in bytes per second.
const MIN_BYTES_PER_SECOND: u64 = 256 << 10;

/// The part of `time` that a node may use, so that its response still arrives within `time`.
pub(super) fn with_margin(time: Duration) -> Duration {
    time - GRACE.min(time / 5)
}

#[derive(Debug)]
pub(super) struct FailedAttempt {
    pub(super) error: Error,
    /// The cluster that responded, if any.
    pub(super) cluster: Option<ClusterId>,
}

impl From<Error> for FailedAttempt {
    fn from(error: Error) -> Self {
        Self { error, cluster: None }
    }
}

impl Client {
    /// Sends one `GET` to the current node and returns the status and the body, whatever the status
    /// is. It is meant for pages for operators, such as `/metrics`. It does not retry.
    ///
    /// # Errors
    /// There was no response; see [`Error`].
    pub async fn get_text(&self, path: &str) -> Result<(u16, String), Error> {
        self.find_only_node().await?;
        let node = self.endpoints().current();
        let call = Call::of_node(Method::GET, path, Kind::Read);
        let limit = self.inner.settings.timeout.min(self.timeout.unwrap_or(Duration::MAX));
        let request = self.request(&call, node, None).await?.timeout(limit);
        let failed = |error: reqwest::Error| failure(self.endpoints().url(node), &error);
        let response = request.send().await.map_err(failed)?;
        let status = response.status().as_u16();
        let body = response.bytes().await.map_err(failed)?;
        Ok((status, String::from_utf8_lossy(&body).into_owned()))
    }

    /// Makes one attempt. If the credentials are rejected and have changed, repeats it once. The node is
    /// asked to respond before `cutoff`, at which the caller interrupts the attempt.
    pub(super) async fn attempt(
        &self,
        call: &Call,
        node: usize,
        whole: bool,
        cutoff: Option<Instant>,
    ) -> Result<Answer, FailedAttempt> {
        let start = std::time::Instant::now();
        match self.exchange(call, node, whole, cutoff).await {
            Err(failed) if self.has_newer_credentials(&failed.error, start) => {
                self.exchange(call, node, whole, cutoff).await
            }
            result => result,
        }
    }

    pub(super) fn reloads_credentials(&self) -> bool {
        let settings = &self.inner.settings;
        settings.tls.identity_files.is_some()
            || matches!(
                settings.token,
                Some(Token::File(_) | Token::Command(_) | Token::Callback(_))
            )
    }

    fn has_newer_credentials(&self, error: &Error, since: std::time::Instant) -> bool {
        use ConnectFailure::{ClientCertificate, UnknownCa};

        let settings = &self.inner.settings;
        if error.is("unauthenticated") {
            let has_new_token = settings.token.as_ref().is_some_and(|it| it.changed_since(since));
            return settings.tls.changed_since(since) || has_new_token;
        }
        matches!(error.connect_failures()[..], [(_, UnknownCa | ClientCertificate)])
            && settings.tls.changed_since(since)
    }

    /// Sends the request, and reads the response's headers or, with `whole`, all of it.
    async fn exchange(
        &self,
        call: &Call,
        node: usize,
        whole: bool,
        cutoff: Option<Instant>,
    ) -> Result<Answer, FailedAttempt> {
        self.find_only_node().await?;
        let settings = &self.inner.settings;
        let request = self.request(call, node, cutoff).await?;
        let url = &url_without_user(self.endpoints().url(node));
        let response_timeout = settings.response_timeout.max(settings.timeout + GRACE);
        let response_timeout =
            call.attempt.map_or(response_timeout, |most| most.min(response_timeout));
        let asked = clock::now();
        let mut end = Instant::now() + response_timeout + call.wait + time_for(call.body.len());
        let late = |_| {
            self.endpoints().record_hang(node);
            Error::Broken(format!("{url} did not respond in time"))
        };
        let mut response =
            timeout_at(end, request.send()).await.map_err(late)?.map_err(|error| {
                if ConnectFailure::of(&error) == ConnectFailure::TimedOut {
                    self.endpoints().record_hang(node);
                }
                failure(url, &error)
            })?;
        let status = response.status();
        let headers = response.headers().clone();
        let cluster = ClusterId::of_response(&headers);
        let mut answer =
            Answer { status, headers, body: Bytes::new(), rest: None, node, cluster, asked };
        let is_good = status.is_success() || status == StatusCode::NOT_MODIFIED;
        if is_good && !whole {
            answer.rest = Some(Body::new(response, settings.idle_timeout));
        } else {
            let broken =
                |error: reqwest::Error| Error::Broken(format!("{url}: {}", root_cause(&error)));
            let mut body = BytesMut::new();
            while let Some(bytes) =
                timeout_at(end, response.chunk()).await.map_err(late)?.map_err(broken)?
            {
                body.extend_from_slice(&bytes);
                end += time_for(bytes.len());
            }
            answer.body = body.freeze();
            // Another task returns the connection to the pool. The next request would open a new one
            // if it came first.
            tokio::task::yield_now().await;
        }
        let is_good = is_good || (call.accepts_failed_bound && answer.failed_bound().is_some());
        if is_good || answer.headers.contains_key(NODE) {
            self.endpoints().record_response(node);
        }
        let error = (!is_good).then(|| self.error_of(call, url, &answer));
        if error.as_ref().is_none_or(|it| it.problem().is_some() && !it.is_retryable()) {
            self.endpoints().record_success();
            if self.endpoints().skip_if_crowded(node, answer.headers.contains_key(CROWDED)) {
                self.inner.pools.clear();
            }
        }
        // After `other-cluster`, another endpoint may still have the current cluster.
        if let Some(cluster) = &answer.cluster
            && !error.as_ref().is_some_and(|it| it.is(OTHER_CLUSTER))
        {
            self.clusters().record(cluster);
        }
        match error {
            Some(error) => Err(FailedAttempt { error, cluster: answer.cluster }),
            None => Ok(answer),
        }
    }

    fn error_of(&self, call: &Call, url: &str, answer: &Answer) -> Error {
        let Answer { status, headers, body, node, .. } = answer;
        if is_proxy_outage(*status, headers)
            && self.endpoints().has_worked(*node)
            && call.is_safe_to_retry()
        {
            return Error::Broken(format!("{url} answers {status}"));
        }
        let error = if call.method == Method::HEAD {
            head_refusal(self, call, url, *status, headers)
        } else {
            refusal(url, *status, headers, body)
        };
        if error.is(SUPERSEDED_CLUSTER) {
            return ConnectFailure::Other.at(url, "its cluster was superseded by a restored one");
        }
        error
    }

    /// Builds a request with the current credentials.
    async fn request(
        &self,
        call: &Call,
        node: usize,
        cutoff: Option<Instant>,
    ) -> Result<RequestBuilder, Error> {
        let settings = &self.inner.settings;
        let url = self.endpoints().url(node);
        let http = self.inner.pools.get(settings, self.endpoints())?;
        let mut target = format!("{url}{}", call.path);
        if call.timed {
            let left =
                cutoff.map(|at| with_margin((at - Instant::now()).saturating_sub(call.wait)));
            let timeout =
                call.attempt.into_iter().chain(left).fold(settings.timeout, Duration::min);
            target.push(if call.path.contains('?') { '&' } else { '?' });
            target.push_str("timeout=");
            target.push_str(&show_duration(timeout.max(Duration::from_millis(1))));
        }
        let mut request = http.request(call.method.clone(), target);
        for (name, value) in &call.headers {
            // Names of locks and keys are escaped. An invalid value can only come from the caller.
            request = request.header(*name, value.as_str());
        }
        if let Some(token) = &settings.token {
            let failed = |why: &str| {
                let source =
                    if matches!(token, Token::Command(_)) { "command" } else { "callback" };
                let why = format!("the token {source} failed: {why}");
                ConnectFailure::Other.at(&url_without_user(url), &why)
            };
            let token = timeout(settings.within_deadline(settings.timeout), token.get())
                .await
                .map_err(|_| failed("timed out"))?;
            request = request
                .header("authorization", format!("Bearer {}", token.map_err(|why| failed(&why))?));
        }
        if let Some(origin) = &call.origin {
            request = request.header(IF_CLUSTER, origin.cluster.to_string());
        }
        if let Some(superseded) = self.clusters().superseded() {
            request = request.header(UNLESS_CLUSTER, superseded);
        }
        Ok(request.body(call.body.clone()))
    }

    /// With a single endpoint, waits for its host name to resolve. The lookup may exceed the
    /// connect timeout, and there is no other node to try meanwhile.
    async fn find_only_node(&self) -> Result<(), Error> {
        let settings = &self.inner.settings;
        let [url] = &settings.endpoints[..] else { return Ok(()) };
        let parsed = reqwest::Url::parse(url).ok();
        let Some(host) = parsed.as_ref().and_then(reqwest::Url::host_str) else { return Ok(()) };
        let found = timeout(with_margin(settings.deadline), Names::shared().addresses(host)).await;
        let url = url_without_user(url);
        let failed = |why: &str| ConnectFailure::Other.at(&url, why);
        let found = found.map_err(|_| failed("no DNS server responds"))?;
        found.map(drop).map_err(|error| failed(&error.to_string()))
    }
}

/// The additional time for a body of this length.
fn time_for(bytes: usize) -> Duration {
    Duration::from_micros((bytes as u64).saturating_mul(1_000_000) / MIN_BYTES_PER_SECOND)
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
