//! HTTP clients with the credentials of a node, each with a pool of connections.

use std::error::Error;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use client::{ConnectFailure, Names};
use reqwest::header::{AUTHORIZATION, HeaderMap};
use reqwest::{Method, RequestBuilder, Response, StatusCode};

use super::ROSTER;
use super::window::Window;
use crate::platform::with_user_timeout;
use credentials::Credentials;
use credentials::auth::SharedAuthStore;
use credentials::tls::{Tls, TlsIdentity};
use raft::types::NodeId;

/// A DNS lookup continues after this timeout, so the next attempt can use its result.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a connection may be idle before TCP probes the peer, for example while the peer
/// installs a snapshot. Also how long sent bytes may stay unacknowledged before the connection is
/// closed. The kernel's own limit is much longer, and would delay the recovery from a network
/// partition.
pub(super) const TCP_TIMEOUT: Duration = Duration::from_secs(3);
/// Unanswered keepalive probes after which a connection is closed.
pub(super) const TCP_RETRIES: u32 = 2;
/// A connection that was idle for longer is not used again, because the peer may be closing it.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// A pool is dropped at most this often, so that an overloaded peer does not get a handshake for
/// each request.
const POOL_LIFE_MIN: Duration = Duration::from_secs(1);
/// For how long a response shows that the pool works.
const RECENT_RESPONSE: Duration = Duration::from_secs(1);

/// The settings of connections between nodes.
pub(super) fn builder() -> reqwest::ClientBuilder {
    with_user_timeout(reqwest::Client::builder(), TCP_TIMEOUT)
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        .dns_resolver(Arc::new(Names::shared()))
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_keepalive(TCP_TIMEOUT)
        .tcp_keepalive_interval(TCP_TIMEOUT)
        .tcp_keepalive_retries(TCP_RETRIES)
        .tcp_nodelay(true)
        .pool_idle_timeout(IDLE_TIMEOUT)
}

/// The TLS configuration for these certificates, and whether TLS is required.
pub(super) fn tls_of(identity: Option<&TlsIdentity>) -> (rustls::ClientConfig, bool) {
    match identity {
        // Client certificates and node credentials must not go to a server without TLS, unless the
        // cluster is still moving to TLS.
        Some(identity) => (identity.client(), !identity.also_plain()),
        None => (client::tls_config(&[]).expect("nobody is trusted"), false),
    }
}

pub(super) fn is_same(one: Option<&Arc<TlsIdentity>>, other: Option<&Arc<TlsIdentity>>) -> bool {
    one.map(Arc::as_ptr) == other.map(Arc::as_ptr)
}

/// Makes requests with the credentials of a node.
#[derive(Clone, Debug)]
pub(super) struct Dialer {
    cached: Arc<Mutex<CachedClient>>,
    access: SharedAuthStore,
    pub(super) certificates: Tls,
    /// They restart whenever the pool is dropped.
    windows: Arc<[Arc<Window>]>,
}

/// An HTTP client, and the certificates that it uses.
#[derive(Debug)]
struct CachedClient {
    client: reqwest::Client,
    identity: Option<Arc<TlsIdentity>>,
    made_at: Instant,
    responded_at: Option<Instant>,
}

impl CachedClient {
    fn new(identity: Option<Arc<TlsIdentity>>) -> Result<Self, reqwest::Error> {
        let (config, https_only) = tls_of(identity.as_deref());
        let client = builder().tls_backend_preconfigured(config).https_only(https_only);
        let client = client.build()?;
        Ok(Self { client, identity, made_at: Instant::now(), responded_at: None })
    }
}

impl Dialer {
    pub(super) fn new(credentials: &Credentials) -> Result<Self, reqwest::Error> {
        let certificates = credentials.certificates.clone();
        let cached = Arc::new(Mutex::new(CachedClient::new(certificates.now())?));
        Ok(Self {
            cached,
            access: credentials.access.clone(),
            certificates,
            windows: Arc::default(),
        })
    }

    pub(super) fn with_windows(self, windows: &[Arc<Window>]) -> Self {
        Self { windows: windows.into(), ..self }
    }

    fn cached(&self) -> MutexGuard<'_, CachedClient> {
        self.cached.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn replace_pool(&self, cached: &mut CachedClient, new: CachedClient) {
        *cached = new;
        self.windows.iter().for_each(Window::restart);
    }

    /// The client with the current certificates.
    fn client(&self) -> reqwest::Client {
        let now = self.certificates.now();
        let mut cached = self.cached();
        if !is_same(cached.identity.as_ref(), now.as_ref()) {
            match CachedClient::new(now) {
                Ok(new) => self.replace_pool(&mut cached, new),
                Err(error) => {
                    telemetry::log!(ERROR, %error, "the previous certificates stay in use")
                }
            }
        }
        cached.client.clone()
    }

    /// The same credentials with a pool of its own.
    pub(super) fn separate(&self) -> Self {
        // With the same certificates this succeeds, as it did before.
        let own = CachedClient::new(self.certificates.now()).map(|it| Arc::new(Mutex::new(it)));
        Self { cached: own.unwrap_or_else(|_| Arc::clone(&self.cached)), ..self.clone() }
    }

    /// Drops the pool, so that later requests reconnect and resolve the host again. Requests in
    /// flight are unaffected.
    pub(super) fn forget_connections(&self) {
        let mut cached = self.cached();
        if cached.made_at.elapsed() >= POOL_LIFE_MIN
            && let Ok(new) = CachedClient::new(cached.identity.clone())
        {
            self.replace_pool(&mut cached, new);
        }
    }

    /// A request to a peer. Its URL may be from before TLS was turned on or off, so the scheme
    /// follows this node's certificates. With `tls.also_plain` both schemes work.
    pub(super) fn request(&self, method: Method, url: impl AsRef<str>) -> RequestBuilder {
        let url = url.as_ref();
        let url = match self.certificates.now() {
            None => url.replacen("https://", "http://", 1),
            Some(identity) if identity.also_plain() => url.to_owned(),
            Some(_) => url.replacen("http://", "https://", 1),
        };
        let request = self.client().request(method, url);
        match self.access.current().credentials() {
            Some(credentials) => request.header(AUTHORIZATION, credentials),
            None => request,
        }
    }

    /// `None` unless the cluster has its own CA.
    pub(super) fn roster_version(&self) -> Option<u64> {
        self.access.current().roster().map(|it| it.version)
    }

    /// Adds the headers that say who this node is, and which roster it has.
    pub(super) fn with_sender(
        &self,
        request: RequestBuilder,
        sender: &HeaderMap,
    ) -> RequestBuilder {
        let mut headers = sender.clone();
        if let Some(version) = self.roster_version() {
            headers.insert(ROSTER, version.into());
        }
        request.headers(headers)
    }

    pub(super) fn post(&self, url: impl AsRef<str>) -> RequestBuilder {
        self.request(Method::POST, url)
    }

    /// Sends a request of this dialer. Drops the pool unless the node `to` responds, because its
    /// other connections may lead to the same wrong node, or hang as well. A timeout is excused while
    /// other responses arrive.
    pub(super) async fn send(
        &self,
        to: NodeId,
        request: RequestBuilder,
    ) -> reqwest::Result<Response> {
        let sent_at = Instant::now();
        let response = request.send().await;
        let is_from_peer = response.as_ref().is_ok_and(|response| {
            let node = response.headers().get("mmapd-node").and_then(|id| id.to_str().ok());
            response.status() != StatusCode::MISDIRECTED_REQUEST
                && node.is_none_or(|id| id.parse() == Ok(to.0))
        });
        let is_excused = |error: &reqwest::Error| {
            let is_recent = |at: Instant| at > sent_at && at.elapsed() < RECENT_RESPONSE;
            error.is_timeout() && self.cached().responded_at.is_some_and(is_recent)
        };
        if is_from_peer {
            self.cached().responded_at = Some(Instant::now());
        } else if !response.as_ref().is_err_and(is_excused) {
            self.forget_connections();
        }
        response
    }
}

/// Why a request failed, for operators.
pub(super) fn describe(error: &(dyn Error + 'static)) -> String {
    let failure = ConnectFailure::of(error);
    if failure == ConnectFailure::ServerLacksTls {
        "it does not use TLS, but this node does: restart it with TLS, or set tls.also_plain here \
         until all nodes have certificates"
            .into()
    } else if failure == ConnectFailure::ServerUsesTls {
        "it uses TLS, but this node does not: restart this node with TLS, or set tls.also_plain \
         there until all nodes have certificates"
            .into()
    } else {
        let causes = std::iter::successors(Some(error), |error| (*error).source());
        causes.last().map(ToString::to_string).unwrap_or_default()
    }
}
