//! The client: the state that its clones share, and the ways to send a request.

use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;

use super::builder::Builder;
use super::call::{Answer, Call, Kind};
use super::endpoints::Endpoints;
use super::error::Error;
use super::origin::{ClusterId, Grant, SeenClusters, Use};
use super::pool::Pools;
use super::queue::RequestQueue;
use super::random::idempotency_key;
use super::releases::Releases;
use super::retries::Retries;
use super::scope::Scope;
use super::session::Sessions;
use super::types::fence;

/// Longer waits are shortened to a century, so that deadlines do not overflow.
pub(super) const WAIT_MAX: Duration = Duration::from_hours(100 * 365 * 24);

#[derive(Debug)]
pub(super) struct Inner {
    pub(super) settings: Builder,
    pub(super) pools: Pools,
    pub(super) queue: RequestQueue,
    pub(super) sessions: Sessions,
    endpoints: Endpoints,
    clusters: Arc<SeenClusters>,
    releases: Releases,
}

/// A client of one cluster. It is cheap to clone, and tasks and runtimes can share it.
#[derive(Clone, Debug)]
pub struct Client {
    pub(super) inner: Arc<Inner>,
    pub(super) scope: Scope,
    /// See [`Client::with_timeout`].
    pub(super) timeout: Option<Duration>,
    /// See [`Client::with_deadline`].
    pub(super) deadline: Option<Duration>,
    fence: Option<Arc<Fence>>,
}

#[derive(Debug)]
struct Fence {
    header: String,
    origin: Option<ClusterId>,
}

impl Client {
    pub(super) fn with_settings(settings: Builder) -> Self {
        let inner = Inner {
            pools: Pools::default(),
            queue: RequestQueue::new(settings.max_connections),
            sessions: Sessions::default(),
            endpoints: Endpoints::new(&settings.endpoints, settings.avoids_crowded),
            clusters: Arc::default(),
            releases: Releases::default(),
            settings,
        };
        Self {
            inner: Arc::new(inner),
            scope: Scope::default(),
            timeout: None,
            deadline: None,
            fence: None,
        }
    }

    /// Returns a client whose writes happen only while `lock` is held with `token`. The service
    /// rejects all others with `precondition-failed`, however late they arrive.
    #[must_use]
    pub fn fenced(&self, lock: impl AsRef<[u8]>, token: u64) -> Self {
        let origin = self.clusters().origin_of(self.lock_grant(lock.as_ref(), token));
        self.fenced_at(lock.as_ref(), token, origin)
    }

    pub(super) fn fenced_at(&self, lock: &[u8], token: u64, origin: Option<ClusterId>) -> Self {
        let header = fence(&self.scope.nonempty(lock), token);
        Self { fence: Some(Arc::new(Fence { header, origin })), ..self.clone() }
    }

    pub(super) fn lock_grant(&self, lock: &[u8], token: u64) -> Grant {
        Grant::Lock(fence(&self.scope.nonempty(lock), token))
    }

    /// Returns a client whose requests fail after `timeout` at the latest, including their retries
    /// and their time in the queue. Unlike a dropped future, the error reports a write's outcome.
    ///
    /// The wait of a lock request or long poll is added. Renewals, background releases, and running
    /// watches and caches are not limited.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self.clone() }
    }

    /// Returns a client that retries its requests for `deadline` instead of [`Builder::deadline`], to
    /// wait out an outage. A request that outlasts the builder's deadline logs a warning.
    ///
    /// Lock guards and background tasks keep the builder's deadline.
    #[must_use]
    pub fn with_deadline(&self, deadline: Duration) -> Self {
        Self { deadline: Some(deadline.min(WAIT_MAX)), ..self.clone() }
    }

    pub(super) fn without_deadline(&self) -> Self {
        Self { deadline: None, ..self.clone() }
    }

    pub(super) fn without_timeout(&self) -> Self {
        Self { timeout: None, ..self.without_deadline() }
    }

    /// The cluster that has responded last. `None` before the first response.
    #[must_use]
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.clusters().current()
    }

    pub(super) fn clusters(&self) -> &Arc<SeenClusters> {
        &self.inner.clusters
    }

    pub(super) fn endpoints(&self) -> &Endpoints {
        &self.inner.endpoints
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
            call.header("idempotency-key", idempotency_key())
        } else {
            call
        }
    }

    pub(super) fn idle_timeout(&self) -> Duration {
        self.inner.settings.idle_timeout
    }

    /// Sends a request to this node, without retries.
    pub(super) async fn answer_of(&self, node: usize, call: Call) -> Result<Answer, Error> {
        self.attempt(&self.with_headers(call), node, true, None)
            .await
            .map_err(|failed| failed.error)
    }

    /// Sends a request with retries, and decodes the JSON in the response.
    pub(super) async fn json<T: DeserializeOwned>(&self, call: Call) -> Result<T, Error> {
        self.answer(call).await?.read()
    }

    /// Sends a request with retries, and reads the whole response.
    pub(super) async fn answer(&self, call: Call) -> Result<Answer, Error> {
        Retries::send(self, self.with_headers(call), true).await
    }

    /// Sends a request with retries until a successful response begins. The caller reads the body
    /// as a stream.
    pub(super) async fn stream(&self, call: Call) -> Result<Answer, Error> {
        Retries::send(self, self.with_headers(call), false).await
    }

    /// Adds the idempotency key and the fence, which all attempts share.
    fn with_headers(&self, mut call: Call) -> Call {
        if call.kind == Kind::Write && !call.has_header("idempotency-key") {
            call = self.named(call);
        }
        if let Some(fence) = self.fence.as_deref().filter(|_| call.fenced) {
            let origin = fence.origin.clone().or_else(|| self.cluster_id());
            call = call.header("mmapd-fence", &fence.header).origin(Use::Fence, origin);
        }
        call
    }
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
