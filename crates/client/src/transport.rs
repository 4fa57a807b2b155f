//! Sends requests: chooses the node, retries, and classifies errors.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use reqwest::header::{HeaderMap, RETRY_AFTER};
use reqwest::redirect::Policy;
use reqwest::{Method, StatusCode};
use rustls::crypto::ring;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::body::Body;
use super::clock;
use super::connect::{self, ConnectFailure, root_cause};
use super::error::{Error, Outcome, Problem};
use super::names::Names;
use super::path::escape;
use super::pin::PinnedCa;
use super::releases::Releases;
use super::types::fence;
use api::show_duration;
use api::text::read_pem;

/// Longest pause between two attempts.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// How much longer than the server the client waits. So the server times out first, and can report
/// the outcome.
const GRACE: Duration = Duration::from_secs(1);
/// The response header that identifies the node.
const NODE: &str = "mmapd-node";
/// The error code for an unknown route, which indicates a wrong endpoint URL.
const NO_ROUTE: &str = "no-route";
/// The error code for a response from a server that is not mmapd.
const NO_NODE: &str = "no-node";
/// The slowest transfer of a body that the client accepts, in bytes per second.
const MIN_BYTES_PER_SECOND: u64 = 256 << 10;

/// The settings of a [`Client`]. [`Client::builder`] creates it.
#[derive(Clone, Debug)]
pub struct Builder {
    endpoints: Vec<String>,
    timeout: Duration,
    response_timeout: Duration,
    deadline: Duration,
    connect_deadline: Duration,
    attempts: u32,
    pause: Duration,
    idle_timeout: Duration,
    idempotency_keys: bool,
    authorities: Vec<CertificateDer<'static>>,
    pin: Option<[u8; 32]>,
    identity: Option<Arc<Identity>>,
    token: Option<Token>,
}

/// A client certificate with its key. It is kept in DER, because a parsed key is not unwind-safe.
#[derive(Debug)]
struct Identity {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

impl Identity {
    fn load(&self) -> Result<CertifiedKey, Error> {
        CertifiedKey::from_der(self.chain.clone(), self.key.clone_key(), &ring::default_provider())
            .map_err(|error| {
                Error::Invalid(format!("the client certificate and key are unusable: {error}"))
            })
    }
}

/// A TLS configuration that trusts only these certificate authorities. It is for programs that
/// connect to nodes themselves.
///
/// # Errors
/// A certificate is invalid.
pub fn tls_config(authorities: &[CertificateDer<'static>]) -> Result<ClientConfig, rustls::Error> {
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots.add(authority.clone())?;
    }
    let mut tls = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    tls.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(tls)
}

/// Describes an error in a CA file. The parser's own messages quote the file, which may contain a
/// private key.
fn malformed(error: &pem::Error) -> &'static str {
    let is_torn = matches!(
        error,
        pem::Error::MissingSectionEnd { .. } | pem::Error::IllegalSectionStart { .. }
    );
    if matches!(error, pem::Error::NoItemsFound) {
        "contains no PEM certificate; specify the CA certificate's file"
    } else if is_torn {
        "contains an incomplete certificate: it must keep its line breaks, from BEGIN to END"
    } else {
        "contains an incomplete certificate: copy the file again"
    }
}

/// A token that `Debug` does not print.
#[derive(Clone)]
struct Token(String);

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("..")
    }
}

impl Builder {
    /// Sets how long one attempt may take. The server gets the same limit (`timeout=`). The
    /// default is 5 s. Bodies add about 4 s for each MiB. A streamed body has no limit as long as
    /// bytes arrive; see [`Builder::idle_timeout`].
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets how long the client waits for a response, if that is longer than
    /// [`Builder::timeout`]. This helps when there is no other node to try.
    #[must_use]
    pub fn response_timeout(mut self, response_timeout: Duration) -> Self {
        self.response_timeout = response_timeout;
        self
    }

    /// See [`Builder::response_timeout`].
    #[deprecated(since = "0.2.0", note = "use `response_timeout`")]
    #[must_use]
    pub fn patience(self, patience: Duration) -> Self {
        self.response_timeout(patience)
    }

    /// Sets the time after which the client makes no new attempt. The default is 30 s.
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }

    /// Sets the time after which the client gives up if it could connect to no node at all. By
    /// default only [`Builder::deadline`] counts.
    #[must_use]
    pub fn connect_deadline(mut self, connect_deadline: Duration) -> Self {
        self.connect_deadline = connect_deadline;
        self
    }

    /// Sets the maximum number of attempts, at least 1. By default only [`Builder::deadline`]
    /// limits the attempts.
    #[must_use]
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.attempts = attempts.max(1);
        self
    }

    /// Sets the initial retry backoff. The default is 50 ms. It doubles with each retry, up to 2 s,
    /// and is shortened by random jitter so that clients do not all retry at once.
    #[must_use]
    pub fn pause(mut self, pause: Duration) -> Self {
        self.pause = pause;
        self
    }

    /// Sets how long a stream may be idle. After that a watch continues on another node, and any
    /// other streamed body fails. The default is 30 s. Keep the server's `watch.progress` well
    /// below it.
    #[must_use]
    pub fn idle_timeout(mut self, idle_timeout: Duration) -> Self {
        self.idle_timeout = idle_timeout;
        self
    }

    /// See [`Builder::idle_timeout`].
    #[deprecated(since = "0.2.0", note = "use `idle_timeout`")]
    #[must_use]
    pub fn silence(self, silence: Duration) -> Self {
        self.idle_timeout(silence)
    }

    /// Sets the token that the client authenticates with.
    #[must_use]
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.token = Some(Token(token.into()));
        self
    }

    /// Adds certificate authorities to trust, in PEM. Without any, `https` to a node fails. An empty
    /// text adds none.
    ///
    /// # Errors
    /// [`Error::Invalid`] if `pem` holds no certificate, or a corrupt one.
    pub fn authority(mut self, pem: &[u8]) -> Result<Self, Error> {
        if pem.is_empty() {
            return Ok(self);
        }
        let wrong = |why| Error::Invalid(format!("the file {why}"));
        let pem = read_pem(pem).map_err(wrong)?;
        let all = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>();
        let all = all.map_err(|error| wrong(malformed(&error)))?;
        if all.is_empty() {
            return Err(wrong(malformed(&pem::Error::NoItemsFound)));
        }
        self.authorities.extend(all);
        Ok(self)
    }

    /// Trusts only the CA whose `SubjectPublicKeyInfo` has this SHA-256, instead of
    /// [`Builder::authority`]. Nodes must send that CA's certificate, as those of `mmapd init` do.
    #[must_use]
    pub fn authority_pin(mut self, pin: [u8; 32]) -> Self {
        self.pin = Some(pin);
        self
    }

    /// Sets the client's certificate chain and private key, both in PEM.
    ///
    /// # Errors
    /// [`Error::Invalid`] if either is corrupt, or they do not belong together.
    pub fn certificate(mut self, chain: &[u8], key: &[u8]) -> Result<Self, Error> {
        let missing = |what| Error::Invalid(format!("no valid {what} in PEM format was found"));
        let chain = read_pem(chain).ok().and_then(|pem| {
            CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>().ok()
        });
        let key =
            read_pem(key).ok().and_then(|pem| PrivateKeyDer::from_pem_slice(pem.as_bytes()).ok());
        let identity = Identity {
            chain: chain
                .filter(|it| !it.is_empty())
                .ok_or_else(|| missing("client certificate"))?,
            key: key.ok_or_else(|| missing("private key"))?,
        };
        identity.load()?;
        self.identity = Some(Arc::new(identity));
        Ok(self)
    }

    /// Sends writes without an `Idempotency-Key`. Then the client does not retry a write whose
    /// outcome is unknown.
    #[must_use]
    pub fn without_idempotency_keys(mut self) -> Self {
        self.idempotency_keys = false;
        self
    }

    /// See [`Builder::without_idempotency_keys`].
    #[deprecated(since = "0.2.0", note = "use `without_idempotency_keys`")]
    #[must_use]
    pub fn unnamed(self) -> Self {
        self.without_idempotency_keys()
    }

    /// Builds the client. It does not connect yet.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the list of nodes is empty or contains an invalid URL.
    pub fn build(self) -> Result<Client, Error> {
        if self.endpoints.is_empty() {
            return Err(Error::Invalid("a client needs the URL of a node".into()));
        }
        for url in &self.endpoints {
            let parsed = reqwest::Url::parse(url);
            let known = |url: &reqwest::Url| matches!(url.scheme(), "http" | "https");
            if !parsed.is_ok_and(|url| url.has_host() && known(&url)) {
                let url = url_without_user(url);
                return Err(Error::Invalid(format!("{url:?} is not http(s)://host:port")));
            }
        }
        let mut tls =
            tls_config(&self.authorities).map_err(|error| Error::Invalid(error.to_string()))?;
        if let Some(pin) = self.pin {
            tls.dangerous().set_certificate_verifier(Arc::new(PinnedCa::new(pin)));
        }
        if let Some(identity) = &self.identity {
            tls.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(identity.load()?));
        }
        // An unreachable node must fail fast, even if `response_timeout` is long.
        let http = reqwest::Client::builder()
            .no_proxy()
            .tls_backend_preconfigured(tls)
            .https_only(self.pin.is_some())
            .redirect(Policy::none())
            .dns_resolver(Arc::new(Names::shared()))
            .connect_timeout(self.timeout.min(PAUSE_MAX))
            .build()
            .map_err(|error| Error::Invalid(error.to_string()))?;
        let (node, releases) = (AtomicUsize::new(0), Releases::default());
        let inner = Inner { http, node, settings: self, releases };
        Ok(Client { inner: Arc::new(inner), fence: None })
    }
}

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

/// Whether a request is safe to retry when its outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Safe to retry, because it changes nothing.
    Read,
    /// Safe to retry, because it is idempotent.
    Repeatable,
    /// A write that is safe to retry if it has an idempotency key.
    Write,
    /// A write that accepts no idempotency key.
    SendOnce,
}

#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) method: Method,
    /// The path and the query, without `timeout`.
    pub(super) path: String,
    pub(super) headers: Vec<(&'static str, String)>,
    pub(super) body: Bytes,
    pub(super) kind: Kind,
    /// How long the server may wait before responding, as in a long poll.
    pub(super) wait: Duration,
    /// A per-attempt timeout below [`Builder::timeout`], for requests whose response is useless if
    /// late. It leaves time to try the next node.
    pub(super) attempt: Option<Duration>,
    /// Does the route accept `timeout`?
    pub(super) timed: bool,
    /// Does the route accept `Mmapd-Fence`?
    pub(super) fenced: bool,
}

impl Call {
    pub(super) fn new(method: Method, path: impl Into<String>, kind: Kind) -> Self {
        let (headers, body, wait) = (Vec::new(), Bytes::new(), Duration::ZERO);
        let (attempt, fenced) = (None, kind != Kind::Read);
        Self { method, path: path.into(), headers, body, kind, wait, attempt, timed: true, fenced }
    }

    /// A request about a node or the cluster. It writes no keys, so it takes neither a timeout nor
    /// a fence.
    pub(super) fn of_node(method: Method, path: impl Into<String>, kind: Kind) -> Self {
        Self { timed: false, fenced: false, ..Self::new(method, path, kind) }
    }

    pub(super) fn header(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.retain(|(given, _)| *given != name);
        self.headers.push((name, value.into()));
        self
    }

    pub(super) fn json(self, body: &impl Serialize) -> Self {
        self.json_as("application/json", body)
    }

    pub(super) fn json_as(self, content_type: &str, body: &impl Serialize) -> Self {
        let body = serde_json::to_vec(body).expect("plain data");
        Self { body: body.into(), ..self }.header("content-type", content_type)
    }

    pub(super) fn query(mut self, name: &str, value: impl AsRef<[u8]>) -> Self {
        self.path.push(if self.path.contains('?') { '&' } else { '?' });
        self.path.push_str(name);
        self.path.push('=');
        self.path.push_str(&escape(value.as_ref(), false));
        self
    }

    pub(super) fn number(self, name: &str, value: u64) -> Self {
        self.query(name, value.to_string())
    }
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

/// A successful response.
#[derive(Debug)]
pub(super) struct Answer {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    /// The whole body; empty if it is streamed.
    pub(super) body: Bytes,
    pub(super) rest: Option<Body>,
    /// The node that sent it; see [`Client::switch_from`].
    pub(super) node: usize,
    /// When the request was sent, by [`clock::now`].
    pub(super) asked: Duration,
}

impl Answer {
    pub(super) fn text(&self, header: &str) -> Option<&str> {
        self.headers.get(header)?.to_str().ok()
    }

    pub(super) fn read<T: DeserializeOwned>(&self) -> Result<T, Error> {
        serde_json::from_slice(&self.body).map_err(|error| {
            let body = String::from_utf8_lossy(&self.body);
            let start: String = body.chars().take(200).collect();
            Error::Unexpected(format!("{error}: {start}"))
        })
    }
}

impl Client {
    /// Creates a client with the default settings. `nodes` are URLs of nodes of one cluster.
    ///
    /// # Errors
    /// See [`Builder::build`].
    pub fn new<U: Into<String>>(nodes: impl IntoIterator<Item = U>) -> Result<Self, Error> {
        Self::builder(nodes).build()
    }

    /// Creates a client with other settings.
    pub fn builder<U: Into<String>>(nodes: impl IntoIterator<Item = U>) -> Builder {
        let url = |url: U| url.into().trim_end_matches('/').to_owned();
        Builder {
            endpoints: nodes.into_iter().map(url).collect(),
            timeout: Duration::from_secs(5),
            response_timeout: Duration::ZERO,
            connect_deadline: Duration::MAX,
            deadline: Duration::from_secs(30),
            attempts: u32::MAX,
            pause: Duration::from_millis(50),
            idle_timeout: Duration::from_secs(30),
            idempotency_keys: true,
            authorities: Vec::new(),
            pin: None,
            identity: None,
            token: None,
        }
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

/// Converts an unsuccessful response into an error.
fn refusal(url: &str, status: StatusCode, headers: &HeaderMap, body: &[u8]) -> Error {
    if let Ok(mut problem) = serde_json::from_slice::<Problem>(body) {
        // Nodes use `not-found` for both missing keys and unknown routes. An unknown route must not
        // be mistaken for a missing key.
        if problem.code == "not-found" && problem.detail.starts_with("there is no route ") {
            problem.code = NO_ROUTE.into();
            problem.detail =
                format!("{url}: {}; correct the path of this endpoint", problem.detail);
        }
        let seconds = headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
        // Honour `Retry-After` only for overload. After other errors, such as a missing leader,
        // another node may succeed immediately.
        if status == StatusCode::TOO_MANY_REQUESTS {
            problem.retry_after = Duration::from_secs(seconds.unwrap_or_default());
        }
        return Error::Refused(Box::new(problem));
    }
    let why = format!("{url} answers {status}");
    if matches!(status, StatusCode::METHOD_NOT_ALLOWED | StatusCode::NOT_IMPLEMENTED) {
        let detail = format!(
            "{url} is not an mmapd node, or a proxy forbids this request; correct the endpoint"
        );
        return Error::Refused(Box::new(Problem {
            detail,
            ..Problem::new(NO_NODE, status.as_u16())
        }));
    }
    // The response does not come from mmapd but from a proxy.
    if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
        Error::Broken(why)
    } else {
        Error::Unexpected(why)
    }
}

/// If the outcome of an earlier attempt is unknown, so is that of the whole request.
fn keep_unknown_outcome(error: Error, unknown: bool) -> Error {
    match error {
        Error::Unreachable(why) if unknown => Error::Broken(why),
        // A wrong endpoint or rejected credentials say nothing about the earlier attempts.
        Error::Refused(mut problem)
            if unknown
                && (problem.retryable
                    || matches!(problem.status, 401 | 403 | 421)
                    || [NO_ROUTE, NO_NODE].contains(&problem.code.as_str())) =>
        {
            problem.outcome = Outcome::Unknown;
            Error::Refused(problem)
        }
        other @ (Error::Unreachable(_)
        | Error::Broken(_)
        | Error::Refused(_)
        | Error::Unexpected(_)
        | Error::Invalid(_)) => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_urls_are_refused() {
        assert!(Client::new(Vec::<String>::new()).is_err());
        assert!(Client::new(["127.0.0.1:3001"]).is_err());
        assert!(Client::new(["http://127.0.0.1:3001/"]).is_ok());
    }

    #[test]
    #[expect(deprecated, reason = "programs that use the old names still compile")]
    fn deprecated_names_set_the_same_options() {
        let (idle, response) = (Duration::from_secs(1), Duration::from_secs(2));
        let old = Client::builder(["http://a"]).silence(idle).patience(response).unnamed();
        assert_eq!((old.idle_timeout, old.response_timeout), (idle, response));
        assert!(!old.idempotency_keys);
    }

    #[test]
    fn no_authority_may_be_given_as_an_empty_text() {
        let client = Client::builder(["https://a"]);
        assert!(client.clone().authority(b"").expect("none").authorities.is_empty());
        assert!(client.authority(b"\n").is_err());
    }

    #[test]
    fn pauses_are_shortened_to_half_at_most() {
        let pause = Duration::from_secs(1);
        let all: Vec<Duration> = (0..64).map(|_| jittered(pause)).collect();
        assert!(all.iter().all(|it| (pause / 2..=pause).contains(it)));
        assert!(all.iter().any(|it| *it != all[0]));
    }

    #[test]
    fn an_unknown_outcome_stays_unknown() {
        let full = r#"{"code":"overloaded","status":429,"outcome":"not_applied","retryable":true}"#;
        let headers = HeaderMap::new();
        let read = || refusal("http://x", StatusCode::TOO_MANY_REQUESTS, &headers, full.as_bytes());
        assert_eq!(keep_unknown_outcome(read(), false).outcome(), Outcome::NotApplied);
        assert_eq!(keep_unknown_outcome(read(), true).outcome(), Outcome::Unknown);
        let gone = || Error::Unreachable("gone".into());
        assert_eq!(keep_unknown_outcome(gone(), false).outcome(), Outcome::NotApplied);
        assert_eq!(keep_unknown_outcome(gone(), true).outcome(), Outcome::Unknown);
        let expired = Error::Refused(Box::new(Problem::new("unauthenticated", 401)));
        assert_eq!(keep_unknown_outcome(expired, true).outcome(), Outcome::Unknown);
        // Attempts with the same idempotency key count as one request. So this answer holds for all
        // of them.
        let failed = r#"{"code":"precondition-failed","status":412,"outcome":"not_applied"}"#;
        let read = refusal(
            "http://x",
            StatusCode::PRECONDITION_FAILED,
            &HeaderMap::new(),
            failed.as_bytes(),
        );
        assert_eq!(keep_unknown_outcome(read, true).outcome(), Outcome::NotApplied);
    }

    #[test]
    fn a_missing_route_is_no_missing_key() {
        let read = |detail: &str| {
            let body = format!(
                r#"{{"code":"not-found","status":404,"outcome":"not_applied","detail":"{detail}"}}"#
            );
            refusal("http://x/kv", StatusCode::NOT_FOUND, &HeaderMap::new(), body.as_bytes())
        };
        assert!(read("there is no such key").is("not-found"));
        let wrong = read("there is no route /kv/v1/keys/a");
        assert!(wrong.is(NO_ROUTE) && wrong.to_string().contains("http://x/kv"), "{wrong}");
        assert_eq!(wrong.outcome(), Outcome::NotApplied);
    }

    #[test]
    fn errors_of_a_proxy_are_retried() {
        let said = |status| refusal("http://x", status, &HeaderMap::new(), b"<html>");
        assert!(matches!(said(StatusCode::BAD_GATEWAY), Error::Broken(_)));
        assert!(matches!(said(StatusCode::NOT_FOUND), Error::Unexpected(_)));
        // Another program that does not know such requests has done nothing.
        let no_node = || said(StatusCode::NOT_IMPLEMENTED);
        assert_eq!(no_node().outcome(), Outcome::NotApplied);
        assert_eq!(keep_unknown_outcome(no_node(), true).outcome(), Outcome::Unknown);
    }
}
