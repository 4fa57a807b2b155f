//! The state that every handler gets: the node, the settings, and who sent the request.

use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use tokio::sync::Semaphore;

use super::audit::Trail;
use super::authenticate::is_host_of;
use super::byte_budget::ByteBudget;
use super::error::ApiError;
use super::extract::redirect_target;
use super::long_reads::LongReads;
use crate::auth::Caller;
use crate::config::Config;
use crate::http::connection::Arrival;
use crate::http::connection::limit_reached;
use crate::logs::Trace;
use crate::metrics::load::Load;
use crate::node::watch::WatchPermit;
use crate::node::{Consistency, Handle};
use state::View;

/// Permits for forwarded commands. They exist only to wait for those commands on shutdown; the size
/// of the node's inbox is the real limit.
const FORWARDED_PERMITS: u32 = 1 << 24;

/// The state of every handler. Each layer and each handler gets a copy, so it is cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Edge {
    pub(crate) shared: Arc<Shared>,
    pub(crate) handle: Handle,
    /// Who sent the request.
    pub(crate) origin: Arc<Origin>,
    /// Refuses everything, so that a test can find routes that do not check permissions.
    #[cfg(test)]
    pub(crate) denies: bool,
}

/// The part that is the same for all requests.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) config: Config,
    /// One permit for each request of the data API in flight.
    pub(crate) in_flight: Arc<Semaphore>,
    /// One permit for each forwarded command and each wait for a lock. There are more permits than
    /// the node's inbox has room for.
    pub(crate) forwarded: Arc<Semaphore>,
    /// Limits the bytes of bodies and answers in flight.
    pub(crate) byte_budget: Arc<ByteBudget>,
    /// See `etcd.answer_bytes` and `etcd.streams`.
    pub(crate) etcd_answers: Arc<ByteBudget>,
    pub(crate) etcd_streams: Arc<Semaphore>,
    pub(crate) long_reads: LongReads,
    pub(crate) load: Load,
}

impl Deref for Edge {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
    }
}

impl Edge {
    pub(crate) fn new(handle: Handle, config: Config) -> Self {
        let permits = usize::try_from(config.limits.in_flight).unwrap_or(usize::MAX);
        let limits = &config.limits;
        let largest = limits.value.max(limits.txn_bytes);
        let shared = Shared {
            byte_budget: Arc::new(ByteBudget::new(limits.in_flight_bytes, largest)),
            etcd_answers: Arc::new(
                ByteBudget::new(config.etcd.answer_bytes, u64::MAX).named("etcd.answer_bytes"),
            ),
            etcd_streams: Arc::new(Semaphore::new(config.etcd.streams as usize)),
            config,
            in_flight: Arc::new(Semaphore::new(permits.min(Semaphore::MAX_PERMITS))),
            forwarded: Arc::new(Semaphore::new(FORWARDED_PERMITS as usize)),
            long_reads: LongReads::new(),
            load: Load::new(Instant::now()),
        };
        Self {
            shared: Arc::new(shared),
            handle,
            origin: Arc::default(),
            #[cfg(test)]
            denies: false,
        }
    }

    /// Waits until no request of the data API and no forwarded command is in flight, and admits no
    /// further ones.
    pub(crate) async fn drain(&self) {
        // The semaphores are never closed, so the permits always come.
        if let Ok(permits) = self.in_flight.acquire_many(self.config.limits.in_flight).await {
            permits.forget();
        }
        if let Ok(permits) = self.forwarded.acquire_many(FORWARDED_PERMITS).await {
            permits.forget();
        }
    }

    /// Refuses if nodes of another cluster claim this node as their member.
    pub(crate) fn check_cluster(&self) -> Result<(), ApiError> {
        if !self.handle.is_claimed() {
            return Ok(());
        }
        Err(ApiError::NoCluster(
            "stop it and mount its volume: other nodes take this one for a member of another \
             cluster. Only if that one is obsolete, set cluster.id to the cluster_id in /v1/status \
             of this node"
                .into(),
        ))
    }

    /// Rejects what a removed member or a node with a stalled disk cannot serve.
    pub(crate) fn check_available(&self) -> Result<(), ApiError> {
        self.handle.unavailable().map_or(Ok(()), |why| Err(why.into()))
    }

    /// A permit for one more watch.
    pub(crate) fn watch_permit(&self) -> Result<WatchPermit, ApiError> {
        self.handle.watch(self.config.limits.watches).ok_or_else(|| {
            limit_reached("limits.watches");
            ApiError::TooManyWatches
        })
    }

    /// Whether the host is the one in the URL of this node or of another member.
    pub(crate) fn is_own_host(&self, host: &str) -> bool {
        let is_of = |url: &str| is_host_of(url, host);
        let status = self.handle.status();
        is_of(&self.config.node.advertise) || status.members.iter().any(|it| is_of(&it.url))
    }

    /// How long a request may take: as long as its client says, or by default.
    pub(crate) fn timeout(&self, given: Option<Duration>) -> Result<Duration, ApiError> {
        let limits = &self.config.limits;
        let (timeout, most) = (given.unwrap_or(limits.request_timeout), limits.max_timeout);
        if given.is_some() && (timeout.is_zero() || timeout > most) {
            return Err(ApiError::BadRequest(format!(
                "query parameter \"timeout\" lies between 1ms and {most:?}"
            )));
        }
        Ok(timeout)
    }

    /// A state to read the answer from. `Mmapd-Revision` will name its revision: a client that
    /// starts a watch from a newer one would miss changes.
    pub(crate) async fn view_to_answer(
        &self,
        consistency: Consistency,
        timeout: Duration,
    ) -> Result<View, ApiError> {
        let view = self.handle.view(consistency, timeout).await?;
        self.answers_from(view.revision());
        Ok(view)
    }

    /// Notes the revision that the answer shows, also if it is an old one.
    pub(crate) fn answers_from(&self, revision: u64) {
        self.origin.viewed.0.store(revision, Ordering::Relaxed);
    }

    /// The redirect for a client that asked to be sent to the leader. `None`: answer the request
    /// here. So is a request with a token, because clients drop it on the way to another host.
    pub(crate) fn redirect(
        &self,
        wanted: Option<bool>,
        uri: &Uri,
    ) -> Result<Option<Response>, ApiError> {
        if wanted != Some(true)
            || self.handle.status().leader == Some(self.handle.id())
            || self.origin.caller.has_token()
        {
            return Ok(None);
        }
        let leader = self
            .handle
            .leader_url()
            .ok_or(ApiError::NoLeader("there is no leader to redirect to"))?;
        let target = redirect_target(uri);
        let location = format!("{}{target}", leader.trim_end_matches('/'));
        Ok(Some((StatusCode::TEMPORARY_REDIRECT, [(header::LOCATION, location)]).into_response()))
    }
}

/// Where a request comes from and who sent it. The layer of its route adds this to the request.
#[derive(Debug, Default)]
pub(crate) struct Origin {
    pub(crate) caller: Caller,
    /// `None` for work that no request caused.
    pub(super) trace: Option<Arc<Trace>>,
    pub(super) remote: Option<SocketAddr>,
    /// `None`: nothing about the request goes to an audit log.
    pub(super) trail: Option<Arc<Trail>>,
    pub(super) viewed: Viewed,
}

/// The revision of the state that an answer was read from.
#[derive(Debug)]
pub(crate) struct Viewed(AtomicU64);

/// The answer was read from no state. An empty store has revision 0.
const NOT_VIEWED: u64 = u64::MAX;

impl Default for Viewed {
    fn default() -> Self {
        Self(AtomicU64::new(NOT_VIEWED))
    }
}

impl Viewed {
    pub(super) fn revision(&self) -> Option<u64> {
        Some(self.0.load(Ordering::Relaxed)).filter(|revision| *revision != NOT_VIEWED)
    }
}

/// Handlers get the state together with the caller and the trace of their request.
impl FromRequestParts<Self> for Edge {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, edge: &Self) -> Result<Self, ApiError> {
        let origin = parts.extensions.get::<Arc<Origin>>().cloned().unwrap_or_else(|| {
            Arc::new(Origin { remote: Arrival::address(&parts.extensions), ..Origin::default() })
        });
        let handle = origin.trace.clone().map(|trace| edge.handle.on_behalf_of(trace));
        Ok(Self {
            shared: Arc::clone(&edge.shared),
            handle: handle.unwrap_or_else(|| edge.handle.clone()),
            origin,
            #[cfg(test)]
            denies: edge.denies,
        })
    }
}
