//! The context of a request: the node, the settings, and the caller.

use std::net::IpAddr;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;

use super::activity::Activity;
use super::admission::{self, Budgets};
use super::audit::AuditRecord;
use super::cluster_settings::Disagreements;
use super::error::ApiError;
use super::key_fetches::KeyFetches;
use super::lock_lines::Lines;
use super::monitor::Monitor;
use super::pacing::{Pacer, QuietSince};
use super::pending_logins::PendingLogins;
use super::rates::RateLimiter;
use super::release::Release;
use super::timings::Timings;
use crate::resources::{Obstacle, Resources};
use credentials::Credentials;
use credentials::agent::UnlistedPeers;
use credentials::auth::{Caller, SharedAuthStore};
use credentials::tls::Tls;
use replica::node::{Handle, wall_ms};
use settings::Config;
use settings::cluster::Origins;
use state::KeyRange;
use telemetry::logs::{Audit, Switch, Trace};
use telemetry::metrics::load::Load;

/// The state of every handler. Each layer and each handler gets a copy, so it is cheap to clone.
#[derive(Clone, Debug)]
pub struct RequestContext {
    pub shared: Arc<Shared>,
    /// The APIs get only [`Self::node`].
    pub(super) handle: Handle,
    /// Who sent the request.
    pub origin: Arc<Origin>,
}

/// The part that is the same for all requests.
#[derive(Debug)]
pub struct Shared {
    pub config: Config,
    pub access: SharedAuthStore,
    pub(super) logins: PendingLogins,
    pub(super) key_fetches: KeyFetches,
    /// When this node started, in milliseconds since 1970.
    pub(super) started_ms: u64,
    /// Another member's tokens file differs from this node's.
    pub(crate) tokens_differ: AtomicBool,
    pub(crate) origins: Origins,
    pub(crate) administrator_obstacle: Obstacle,
    pub(crate) admission_obstacle: Obstacle,
    pub(crate) reachability_obstacle: Obstacle,
    pub(crate) disagreements: Disagreements,
    pub certificates: Tls,
    pub(crate) client_certificates: Tls,
    pub(crate) unlisted_peers: UnlistedPeers,
    pub health: Monitor,
    pub log_filter: Switch,
    pub audit: Audit,
    pub backup_threads: archive::BackupThreads,
    pub(crate) budgets: Budgets,
    pub connections: admission::ConnectionCount,
    pub pacer: Pacer,
    pub load: Load,
    pub activity: Activity,
    pub(super) rates: RateLimiter,
    pub(crate) lines: Lines,
    /// See [`RequestContext::denying_all`].
    pub(super) denies_all: bool,
}

impl Deref for RequestContext {
    type Target = Shared;

    #[inline]
    fn deref(&self) -> &Shared {
        &self.shared
    }
}

impl RequestContext {
    pub fn new(handle: Handle, config: Config, resources: Resources) -> Self {
        let Resources {
            credentials: Credentials { access, certificates, client_certificates, unlisted_peers },
            health,
            memory,
            log_filter,
            audit,
            backup_threads,
            origins,
            administrator_obstacle,
            admission_obstacle,
            reachability_obstacle,
            admin_secrets: _,
        } = resources;
        let shared = Shared {
            access,
            logins: PendingLogins::default(),
            key_fetches: KeyFetches::new(),
            started_ms: wall_ms(),
            tokens_differ: AtomicBool::new(false),
            origins,
            administrator_obstacle,
            admission_obstacle,
            reachability_obstacle,
            disagreements: Disagreements::default(),
            certificates,
            client_certificates,
            unlisted_peers,
            health,
            log_filter,
            audit,
            backup_threads,
            budgets: Budgets::new(&config, memory),
            config,
            connections: admission::ConnectionCount::default(),
            pacer: Pacer::default(),
            load: Load::new(Instant::now()),
            activity: Activity::new(Instant::now()),
            rates: RateLimiter::default(),
            lines: Lines::default(),
            denies_all: false,
        };
        Self { shared: Arc::new(shared), handle, origin: Arc::default() }
    }

    /// A context that rejects everything, so that a test can find routes that do not check
    /// permissions.
    pub fn denying_all(handle: Handle, config: Config, resources: Resources) -> Self {
        let mut context = Self::new(handle, config, resources);
        Arc::get_mut(&mut context.shared).expect("a new context has no clones").denies_all = true;
        context
    }

    /// The context of one request, derived from the server's.
    #[inline]
    pub fn for_request(&self, origin: Arc<Origin>) -> Self {
        let handle = origin.trace.clone().map(|trace| self.handle.on_behalf_of(trace));
        Self {
            shared: Arc::clone(&self.shared),
            handle: handle.unwrap_or_else(|| self.handle.clone()),
            origin,
        }
    }

    /// The request id, for problems that are written into a response that has begun.
    #[inline]
    pub fn request_id(&self) -> &str {
        self.origin.trace.as_deref().map_or("", Trace::request_id)
    }

    /// The client's timeout after validation, or the default.
    #[inline]
    pub fn timeout(&self, given: Option<Duration>) -> Result<Duration, ApiError> {
        let limits = &self.config.limits;
        let (timeout, most) = (given.unwrap_or(limits.request_timeout), limits.max_timeout);
        if given.is_some() && (timeout.is_zero() || timeout > most) {
            return Err(ApiError::BadRequest(format!(
                "query parameter \"timeout\" must be between 1ms and {most:?}"
            )));
        }
        Ok(timeout)
    }
}

/// Where a request comes from and who sent it. The layer of its route adds this to the request.
#[derive(Debug, Default)]
pub struct Origin {
    pub caller: Caller,
    /// Whose share of the node the request uses.
    pub tenant: admission::Tenant,
    /// The client's IP address.
    pub address: Option<IpAddr>,
    /// The request has an `Origin` header.
    pub is_from_page: bool,
    /// The first keys that the request was authorized for.
    pub range: OnceLock<KeyRange>,
    pub timings: Timings,
    pub quiet_since: QuietSince,
    /// The request has been counted for its owner's rate quota, or is exempt.
    pub is_rate_checked: AtomicBool,
    /// Bytes of written keys and values that [`Activity`] has not recorded yet.
    pub written_bytes: AtomicU64,
    pub disconnect: Option<Arc<dyn Disconnect>>,
    pub release: Option<Arc<Release>>,
    /// `None` for work that no request caused.
    pub trace: Option<Arc<Trace>>,
    /// `None`: nothing about the request goes to an audit log.
    pub audit_record: Option<Box<AuditRecord>>,
    pub viewed: Viewed,
    /// Set if an earlier request with the same idempotency key has executed the write.
    pub replay: OnceLock<Replay>,
}

/// Detects that a client has cancelled its request, or can no longer receive the response.
pub trait Disconnect: std::fmt::Debug + Send + Sync {
    fn wait(self: Arc<Self>) -> BoxFuture<'static, ()>;
}

/// How much of a write's first result a retry gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replay {
    Complete,
    /// The values were too long to store.
    WithoutValues,
}

/// The revision of the state that a response was read from.
#[derive(Debug)]
pub struct Viewed(AtomicU64);

/// Marks a response that read no state. 0 cannot be used, because it is an empty store's revision.
const NOT_VIEWED: u64 = u64::MAX;

impl Default for Viewed {
    #[inline]
    fn default() -> Self {
        Self(AtomicU64::new(NOT_VIEWED))
    }
}

impl Viewed {
    #[inline]
    pub fn set(&self, revision: u64) {
        self.0.store(revision, Ordering::Relaxed);
    }

    #[inline]
    pub fn revision(&self) -> Option<u64> {
        Some(self.0.load(Ordering::Relaxed)).filter(|revision| *revision != NOT_VIEWED)
    }
}

/// Logs something about a request whose response has already begun, so that its span is over.
#[macro_export]
macro_rules! log_late {
    ($level:ident, $trace:expr, $($rest:tt)*) => {{
        let trace = $trace;
        let trace = trace.as_deref();
        ::telemetry::log!(
            $level,
            request_id = trace.map(::telemetry::logs::Trace::request_id),
            trace_id = trace.map(|trace| ::tracing::field::display(trace.trace_id())),
            span_id = trace.map(|trace| ::tracing::field::display(trace.span_id())),
            $($rest)*
        );
    }};
}
