//! The one layer around each route. It does what all routes share: request ids and traces,
//! authentication, in-flight permits, metrics, the headers that name this node, and the bodies of
//! rejections.
//!
//! It is a single layer because each layer costs a request more time than the work it does. It wraps
//! handlers, not routes, because axum would clone and box a layered route once more for each request.

pub mod batch;

use std::future::ready;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::{Duration, Instant};

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures_util::FutureExt as _;
use tracing::Instrument;

use super::access_log::RequestLog;
use super::cluster::ClusterHeaders;
use super::policy::{Audience, Policy};
use super::problem::{Advice, HttpError, ToProblem, name_unreachable, write_problem};
use super::{activity, authenticate, numbered, peer};
use crate::connection::{Arrival, CutHead, Endpoint, ResponseFuture, head_bytes};
use api::answers::Problem;
use credentials::auth::{AuthStore, Caller, Permission, Verb};
use replica::node::{RELAYED, ROSTER, wall_ms};
use service::admission::{Class, TenantId, limit_reached};
use service::audit::{AuditRecord, AuditedRequest, Ending};
use service::pacing::QuietSince;
use service::timings::Phase;
use service::{ApiError, Origin, Replay, RequestContext, admission, auth};
use telemetry::logs::Line;
use telemetry::metrics;
use telemetry::metrics::HttpSeries;

/// The longest request id that is accepted from a client.
const REQUEST_ID_MAX: usize = 128;
pub const REQUEST_ID: HeaderName = HeaderName::from_static(telemetry::logs::REQUEST_ID);
const NODE: HeaderName = HeaderName::from_static("mmapd-node");
const TERM: HeaderName = HeaderName::from_static("mmapd-term");
const NO_CACHE: HeaderValue = HeaderValue::from_static("no-cache");
const REVISION: HeaderName = HeaderName::from_static("mmapd-revision");
const CROWDED: HeaderName = HeaderName::from_static(api::headers::CROWDED);
const REPLAYED: HeaderName = HeaderName::from_static("idempotency-replayed");
const WITHOUT_VALUES: HeaderName = HeaderName::from_static("mmapd-without-values");

/// The name of all requests that no route serves.
pub const UNMATCHED: &str = "unmatched";

/// How long a request only waited, for example for a change. The metrics do not count this time.
#[derive(Clone, Copy, Debug)]
pub struct Waited(pub Duration);

/// Marks the rejection of a request that has no credentials in its headers.
#[derive(Clone, Copy, Debug)]
pub struct NoCredentials {
    /// The client has presented the certificate of a token.
    pub has_certificate: bool,
}

/// What differs between the protocols that the routes speak.
#[derive(Clone, Copy, Debug)]
pub struct Protocol {
    /// Normalizes the credentials to a bearer token.
    pub prepare: fn(&mut Request, &Policy),
    /// Writes an error into its response.
    pub reject: fn(&ApiError, &Problem, &mut Response),
    /// The route only reads, whatever its method says.
    pub only_reads: bool,
    /// Responses may pass an HTTP cache.
    pub meets_caches: bool,
}

const REST: Protocol = Protocol {
    prepare: |_, _| {},
    reject: |_, problem, response| write_problem(problem, response),
    only_reads: false,
    meets_caches: true,
};

/// The layer of one route, or of several that are not measured one by one.
#[derive(Clone)]
#[expect(missing_debug_implementations, reason = "it is only passed to a router")]
pub struct RouteLayer(Arc<Route>);

struct Route {
    context: RequestContext,
    /// The name of the route in logs and metrics.
    name: Arc<str>,
    /// `None`: it is not measured, or the handler counts its requests itself.
    series: Option<RouteSeries>,
    policy: Policy,
    protocol: Protocol,
    node_id: HeaderValue,
    cluster: ClusterHeaders,
}

impl RouteLayer {
    /// A layer whose name appears only in logs.
    pub fn unmeasured(context: &RequestContext, name: &str, policy: Policy) -> Self {
        Self::new(context, name, None, policy, REST)
    }

    /// A layer that counts and times requests under this name.
    pub fn of(context: &RequestContext, name: &str, policy: Policy) -> Self {
        Self::with_protocol(context, name, policy, REST)
    }

    /// The same for a route of another protocol.
    pub fn with_protocol(
        context: &RequestContext,
        name: &str,
        policy: Policy,
        protocol: Protocol,
    ) -> Self {
        Self::new(context, name, Some(RouteSeries::default()), policy, protocol)
    }

    /// Wraps a handler that needs none of axum's extractors.
    pub fn endpoint<F>(
        self,
        handler: impl Fn(RequestContext, Request) -> F + Send + Sync + 'static,
    ) -> Endpoint
    where
        F: Future<Output: IntoResponse> + Send + 'static,
    {
        let handler = Arc::new(handler);
        Arc::new(move |request| self.respond(&handler, request))
    }

    fn respond<H, F>(&self, handler: &Arc<H>, mut request: Request) -> ResponseFuture
    where
        H: Fn(RequestContext, Request) -> F + Send + Sync + 'static,
        F: Future<Output: IntoResponse> + Send + 'static,
    {
        let mut exchange = Exchange::begin(&self.0, &mut request);
        match exchange.admit(&request) {
            Ok(Admission::Admitted) => {}
            Ok(Admission::AccountsBehind) => {
                let layer = self.clone();
                let handler = Arc::clone(handler);
                return Box::pin(async move {
                    match authenticate::look_up(&layer.0.context, &mut request).await {
                        Ok(()) => layer.respond(&handler, request).await,
                        Err(error) => Ok(exchange.end(unmatched(request.method(), error))),
                    }
                });
            }
            Err(refusal) => return Box::pin(ready(Ok(exchange.end(*refusal)))),
        }
        let context = self.0.context.for_request(exchange.origin.clone().unwrap_or_default());
        let answer = handler(context, request).instrument(exchange.log.span());
        Box::pin(answer.map(|response| Ok(exchange.end(response.into_response()))))
    }

    fn new(
        context: &RequestContext,
        name: &str,
        series: Option<RouteSeries>,
        policy: Policy,
        protocol: Protocol,
    ) -> Self {
        let name = name.into();
        let node_id = context.node().id().into();
        let cluster = ClusterHeaders::new(context);
        let context = context.clone();
        Self(Arc::new(Route { context, name, series, policy, protocol, node_id, cluster }))
    }
}

enum Admission {
    Admitted,
    /// This node's accounts may be too old to identify the caller.
    AccountsBehind,
}

/// What the layer knows about a request until it has the response.
struct Exchange {
    route: Arc<Route>,
    id: HeaderValue,
    log: RequestLog,
    /// The response names the cluster, the node and the revision.
    learns_revision: bool,
    /// `None`: its caller is not known.
    origin: Option<Arc<Origin>>,
    /// The metrics count it under the name of its route.
    is_measured: bool,
    has_credentials: bool,
    has_certificate: bool,
    /// The version of this node's roster, if the caller is a peer that it does not list.
    rejecting_roster_version: Option<u64>,
}

impl Exchange {
    fn begin(route: &Arc<Route>, request: &mut Request) -> Self {
        (route.protocol.prepare)(request, &route.policy);
        let id = request_id(request.headers());
        let is_probe = route.policy.is_probe();
        let log = RequestLog::begin(request, &id, &route.name, is_probe, &route.context.audit);
        Self {
            route: Arc::clone(route),
            id,
            log,
            learns_revision: false,
            origin: None,
            is_measured: false,
            has_credentials: request.headers().contains_key(header::AUTHORIZATION),
            has_certificate: authenticate::has_token_certificate(request),
            rejecting_roster_version: None,
        }
    }

    /// Identifies the caller and takes a permit, or rejects the request.
    fn admit(&mut self, request: &Request) -> Result<Admission, Box<Response>> {
        let access = self.route.context.access.current();
        let arrival = request.extensions().get::<Arrival>();
        let audit = |why| self.log.refused(request, why);
        let caller = self.route.authenticate(&access, request, arrival, &audit);
        if self.route.policy.audience == Audience::Peers {
            self.rejecting_roster_version =
                peer::note_if_unlisted(&self.route.context, &access, request);
            if let Some(arrival) = arrival {
                arrival.client.connection.note_peer_request();
            }
        }
        if let Some(arrival) = arrival.filter(|_| self.route.policy.is_probe()) {
            arrival.client.connection.note_health_check();
        }
        // A caller without any permission does not learn the revision either.
        let known = caller.as_ref().unwrap_or(&Caller::Anonymous);
        self.learns_revision = request.uri().path().starts_with("/v1/")
            && access.allows_any(known, &Verb::OF_CLIENTS, wall_ms());
        match caller {
            Ok(caller) => {
                let remote = arrival.map(|it| it.client.address);
                let origin = Arc::new(Origin {
                    audit_record: self.audit_record(&access, request, &caller, remote),
                    tenant: admission::Tenant::of(&access, &caller, remote.map(|it| it.ip())),
                    address: remote.map(|it| it.ip()),
                    is_from_page: request.headers().contains_key(header::ORIGIN),
                    disconnect: arrival.map(|it| it.disconnect.for_service()),
                    release: arrival.map(|it| Arc::clone(&it.client.connection.release)),
                    quiet_since: QuietSince::new(
                        arrival.and_then(|it| it.client.connection.quiet_since()),
                    ),
                    caller,
                    trace: Some(Arc::clone(self.log.trace())),
                    ..Origin::default()
                });
                self.origin = Some(origin);
            }
            Err(ApiError::AccountsBehind) => {
                return Ok(Admission::AccountsBehind);
            }
            // Probes need no credentials.
            Err(ApiError::Unauthenticated) if self.route.policy.is_probe() => {}
            Err(error) => return Err(Box::new(unmatched(request.method(), error))),
        }
        // This registers the series, so that even the first scrape includes the request metrics.
        self.is_measured = self.route.series(request.method()).is_some();
        if let Some((origin, arrival)) = self.origin.as_ref().zip(arrival) {
            if !self.route.identify_connection(&access, request.method(), origin, arrival) {
                let close = [(header::CONNECTION, "close")];
                return Err(Box::new((close, HttpError(ApiError::Overloaded)).into_response()));
            }
            self.route
                .take_permit(request, origin, arrival)
                .map_err(|error| Box::new(HttpError(error).into_response()))?;
        }
        if self.learns_revision {
            let checked = self.route.cluster.check(&self.route.context, request.headers());
            checked.map_err(|error| Box::new(HttpError(error).into_response()))?;
        }
        Ok(Admission::Admitted)
    }

    /// `None` if there is no audit log.
    fn audit_record(
        &self,
        access: &AuthStore,
        request: &Request,
        caller: &Caller,
        remote: Option<SocketAddr>,
    ) -> Option<Box<AuditRecord>> {
        let context = &self.route.context;
        if !context.audit.is_on() {
            return None;
        }
        let is_peer = || auth::check(access, caller, &[Permission::all(Verb::Peer)]).is_ok();
        let request = AuditedRequest {
            line: Line {
                sub: caller.subject().map(Into::into),
                author: caller.author().map(Into::into),
                ..self.log.line(caller.name(), remote)
            },
            path: request.uri().path().to_owned(),
            is_read_only: matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS),
            is_relayed: request.headers().contains_key(RELAYED) && is_peer(),
        };
        Some(Box::new(AuditRecord::new(context, request)))
    }

    fn end(self, mut response: Response) -> Response {
        let Self {
            route,
            id,
            log,
            learns_revision,
            origin,
            is_measured,
            has_credentials,
            has_certificate,
            rejecting_roster_version,
        } = self;
        let (context, origin, status) = (&route.context, origin.as_ref(), response.status());
        let now = Instant::now();
        if is_measured {
            let waited = response.extensions().get().map_or(Duration::ZERO, |Waited(time)| *time);
            let paced = origin.map_or(Duration::ZERO, |it| it.timings.of(Phase::Pacing));
            route.measure(now, &log, origin.map(Arc::as_ref), status, waited + paced);
        }
        let error = response.extensions_mut().remove::<ApiError>();
        if let Some(origin) = origin {
            activity::record(
                &context.activity,
                now,
                origin,
                route.policy.is_data,
                error.as_ref(),
                &mut response,
            );
        }
        let replay = origin.and_then(|origin| origin.replay.get());
        if let Some(audit_record) = origin.and_then(|origin| origin.audit_record.as_ref()) {
            let ending = if status == StatusCode::TEMPORARY_REDIRECT {
                Ending::NotDone("redirected")
            } else {
                Ending::of(error.as_ref())
            };
            audit_record.end(replay.is_some(), |_| ending);
        }
        if let Some(replay) = replay {
            let headers = response.headers_mut();
            headers.insert(REPLAYED, HeaderValue::from_static("true"));
            if *replay == Replay::WithoutValues {
                headers.insert(WITHOUT_VALUES, HeaderValue::from_static("true"));
            }
        }
        if let Some(error) = error {
            let mut problem = error.problem(log.trace().request_id());
            name_unreachable(&error, &mut problem, &context.node().status());
            if let Some(Advice(advice)) = response.extensions().get() {
                problem.detail += &format!("; {advice}");
            }
            if status == StatusCode::UNAUTHORIZED && !has_credentials {
                response.extensions_mut().insert(NoCredentials { has_certificate });
                if has_certificate {
                    problem.detail =
                        "the certificate's token is unknown, revoked or expired".into();
                }
            }
            (route.protocol.reject)(&error, &problem, &mut response);
        }
        let headers = response.headers_mut();
        headers.insert(REQUEST_ID, id);
        if let Some(version) = rejecting_roster_version {
            headers.insert(ROSTER, version.into());
        }
        // Without `Cache-Control`, caches may choose their own expiry.
        let mut caching = NO_CACHE;
        if learns_revision && status != StatusCode::UNAUTHORIZED {
            route.add_node_headers(origin.and_then(|origin| origin.viewed.revision()), headers);
            // The raw value and its JSON envelope share an `ETag`. A cache that revalidates could
            // serve one for the other, or a stale TTL.
            if matches!(*log.method(), Method::GET | Method::HEAD)
                && (status.is_success() || status == StatusCode::NOT_MODIFIED)
            {
                caching = HeaderValue::from_static("no-store");
            }
        }
        if route.protocol.meets_caches {
            headers.entry(header::CACHE_CONTROL).or_insert(caching);
        }
        log.end(status, || {
            context.node().is_draining()
                || origin
                    .is_none_or(|origin| context.access.current().has_no_rights(&origin.caller))
        });
        response
    }
}

impl Route {
    /// Validates and authenticates the request. `audit` gets the reason of a rejection that belongs
    /// in the audit log.
    fn authenticate(
        &self,
        access: &AuthStore,
        request: &Request,
        arrival: Option<&Arrival>,
        audit: &dyn Fn(&'static str),
    ) -> Result<Caller, ApiError> {
        if let Some(cut) = arrival.and_then(|it| it.cut) {
            let limits = &self.context.config.limits;
            return Err(match cut {
                CutHead::Bytes(actual) => {
                    limit_reached("limits.header_bytes");
                    ApiError::HeadTooLarge { limit: limits.header_bytes, actual }
                }
                CutHead::Lines => {
                    limit_reached("limits.headers");
                    ApiError::TooManyHeaders { limit: limits.headers.into() }
                }
            });
        }
        let (head, limit) = (head_bytes(request), self.context.config.limits.header_bytes);
        if head > limit {
            limit_reached("limits.header_bytes");
            return Err(ApiError::HeadTooLarge { limit, actual: head });
        }
        let valid = authenticate::validate(request, &self.policy, access, |host| {
            authenticate::is_own_host(&self.context, host)
        });
        if let Err(refused @ (ApiError::Misdirected(_) | ApiError::FromPage(_))) = valid {
            let why = if matches!(refused, ApiError::FromPage(_)) { "a page" } else { "the host" };
            audit(why);
            return Err(refused);
        }
        let origin_check = valid?;
        let caller = authenticate::caller(&self.context, access, request, &self.policy, audit)?;
        origin_check.finish(request, &caller).inspect_err(|_| audit("a page"))?;
        Ok(caller)
    }

    fn series(&self, method: &Method) -> Option<&HttpSeries> {
        self.series.as_ref().map(|series| series.of(&self.name, method))
    }

    /// Counts and times a request.
    fn measure(
        &self,
        now: Instant,
        log: &RequestLog,
        origin: Option<&Origin>,
        status: StatusCode,
        waited: Duration,
    ) {
        let Some(series) = self.series(log.method()) else { return };
        let status = status.as_u16();
        let took = (now - log.start()).saturating_sub(waited);
        series.record(status, took.as_secs_f64());
        if self.policy.is_data {
            let is_read = self.protocol.only_reads || log.method().is_safe();
            self.context.load.record(now, is_read, status, took);
            if self.is_slow(took)
                && let Some(origin) = origin
            {
                log.slow(origin, status, took, self.context.config.log.slow_request_keys);
            }
        }
    }

    fn is_slow(&self, took: Duration) -> bool {
        let threshold = self.context.config.log.slow_request;
        took >= threshold && !threshold.is_zero()
    }

    /// Counts the connection against the request's caller. `false`: that caller has too many, or
    /// has used its memory.
    fn identify_connection(
        &self,
        access: &AuthStore,
        method: &Method,
        origin: &Origin,
        arrival: &Arrival,
    ) -> bool {
        let Origin { caller, tenant, .. } = origin;
        if access.has_no_rights(caller) {
            return true;
        }
        let policy = &self.policy;
        let may = |verb| auth::check(access, caller, &[Permission::all(verb)]).is_ok();
        let is_node =
            matches!(caller, Caller::Peer(_) | Caller::CertifiedPeer(_) | Caller::OnPeerPort)
                || (policy.audience == Audience::Peers && may(Verb::Peer));
        let id = if is_node { TenantId::NODE } else { tenant.id() };
        let is_urgent = || {
            policy.is_for_monitoring()
                || policy.liveness.as_ref() == Some(method)
                || (!policy.is_data && may(Verb::Operate))
        };
        // A probe does not take the place of another connection.
        if !policy.is_probe() && !arrival.client.connection.identify(id, is_urgent) {
            return false;
        }
        if let Some(streams) = &arrival.client.streams {
            streams.authenticate();
            return arrival.permit.charge_to(id) || policy.is_probe() || is_urgent();
        }
        true
    }

    /// Gives a request an in-flight permit, or rejects it if its caller has too many.
    fn take_permit(
        &self,
        request: &Request,
        origin: &Origin,
        arrival: &Arrival,
    ) -> Result<(), ApiError> {
        let class = if self.policy.liveness.as_ref() == Some(request.method()) {
            Class::Liveness
        } else if self.policy.is_data {
            Class::Data
        } else if arrival.client.streams.is_some() {
            if self.policy.is_probe() { Class::Probe } else { Class::Control }
        } else {
            // For HTTP/1.1, which other nodes use, the limit on connections is enough.
            return Ok(());
        };
        arrival.permit.hold(admission::admit(&self.context, &origin.tenant, class)?);
        Ok(())
    }

    /// Names the cluster, the node, its term, and the `viewed` or else the newest revision.
    fn add_node_headers(&self, viewed: Option<u64>, headers: &mut HeaderMap) {
        let node = self.context.node();
        let revision = viewed.unwrap_or_else(|| node.known_revision());
        headers.entry(NODE).or_insert_with(|| self.node_id.clone());
        headers.entry(TERM).or_insert_with(|| node.term().into());
        headers.entry(REVISION).or_insert_with(|| revision.into());
        // To a peer, the cluster's ID in a rejection means that its message was misdirected.
        if self.policy.audience != Audience::Peers {
            self.cluster.add_to(&self.context, headers);
            if self.context.connections.usage(&self.context.config).is_crowded() {
                headers.insert(CROWDED, HeaderValue::from_static("true"));
            }
        }
    }
}

/// Counts a rejection that belongs to no route. All of them share one label, so that clients cannot
/// create new ones.
pub fn unmatched(method: &Method, error: ApiError) -> Response {
    static SERIES: RouteSeries = RouteSeries([const { OnceLock::new() }; 7]);
    let response = HttpError(error).into_response();
    // The duration is too short to matter.
    SERIES.of(UNMATCHED, method).record(response.status().as_u16(), 0.0);
    response
}

/// The metrics of one route, by method. Each is looked up once.
#[derive(Default)]
struct RouteSeries([OnceLock<HttpSeries>; 7]);

impl RouteSeries {
    fn of(&self, route: &str, method: &Method) -> &HttpSeries {
        let (index, name) = match method.as_str() {
            "GET" => (0, "GET"),
            "PUT" => (1, "PUT"),
            "DELETE" => (2, "DELETE"),
            "POST" => (3, "POST"),
            "HEAD" => (4, "HEAD"),
            "PATCH" => (5, "PATCH"),
            _ => (6, "other"),
        };
        self.0[index].get_or_init(|| metrics::http_request(route, name))
    }
}

/// The client's own request id if it is short and printable, else a new one.
pub fn request_id(headers: &HeaderMap) -> HeaderValue {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    static PREFIX: LazyLock<String> = LazyLock::new(|| format!("{:x}-", std::process::id()));
    let given = headers.get(REQUEST_ID).filter(|id| {
        let visible = |byte: &u8| byte.is_ascii_graphic();
        !id.is_empty() && id.len() <= REQUEST_ID_MAX && id.as_bytes().iter().all(visible)
    });
    given.cloned().unwrap_or_else(|| numbered(&PREFIX, NEXT.fetch_add(1, Ordering::Relaxed), ""))
}
