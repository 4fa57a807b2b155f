//! Health probes, metrics and the OpenAPI document.

use axum::Json;
use axum::body::Bytes;
use axum::extract::Request;
use axum::http::{HeaderName, HeaderValue, header};
use axum::response::{IntoResponse, Redirect, Response};

use crate::declared::{Declared, routes};
use crate::openapi::{ALL_ROUTES, APP_ROUTES, CLIENT_ROUTES};
use api::answers::Links;
use credentials::auth::{Permission, Verb};
use mmapd_http::request::accept;
use mmapd_http::request::parameters::{parameters, query};
use mmapd_http::request::policy::Audience;
use mmapd_http::request::problem::HttpError;
use mmapd_http::request::schemas;
use service::cluster::Readiness;
use service::{ApiError, RequestContext, admission, cluster, quotas};
use telemetry::metrics;

pub(super) const METRICS_TYPE: (HeaderName, HeaderValue) =
    (header::CONTENT_TYPE, HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8"));

/// The routes for monitoring.
pub(crate) fn probes() -> Vec<Declared> {
    vec![
        Declared::other(routes!(livez)).serving(Audience::Probes),
        Declared::other(routes!(readyz)).serving(Audience::Probes),
        Declared::other(routes!(scrape)).serving(Audience::Scrapers),
    ]
}

pub fn routes() -> Vec<Declared> {
    vec![
        Declared::other(routes!(root)).serving(Audience::Observers),
        Declared::other(routes!(app_description)).serving(Audience::Everyone),
        Declared::other(routes!(client_description)).serving(Audience::Everyone),
        Declared::other(routes!(description)).serving(Audience::Everyone),
    ]
}

parameters! {
    LivezParameters {
        /// return the result of each check on its own line
        verbose: Option<bool>,
        /// a check to leave out, as with etcd; may be repeated
        #[param(value_type = Option<Vec<String>>)]
        exclude: Vec<Bytes>,
    }
}

/// Check liveness
///
/// The result does not depend on other nodes.
#[utoipa::path(
    get, path = "/livez", operation_id = "livez", tag = "operations",
    params(LivezParameters),
    responses(
        (status = 200, body = String, content_type = "text/plain", description = "alive"),
    ),
)]
pub(crate) async fn livez(
    context: RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    context.allow(&[Permission::all(Verb::Probe)])?;
    let LivezParameters { verbose, exclude } = query(request.uri())?;
    let is_shown = verbose == Some(true) && !exclude.iter().any(|name| name == "process");
    Ok(if is_shown { "[+] process ok\nok\n" } else { "ok\n" }.into_response())
}

parameters! {
    ReadyzParameters {
        /// return the result of each check on its own line
        verbose: Option<bool>,
        /// a check to leave out, as with etcd; may be repeated. Without `linearizable_read` the node needs no quorum
        #[param(value_type = Option<Vec<String>>)]
        exclude: Vec<Bytes>,
        /// `leader`: report ready only if this node is the leader
        #[param(inline, value_type = Option<schemas::RaftRoleText>)]
        role: Option<String>,
    }
}

/// Check readiness
///
/// A node is ready if it has applied what its leader had committed, its own reads succeed, and it is
/// not shutting down. With `role=leader` it must also be the leader, for proxies that look for it.
///
/// With `cluster.automatic` and a host name, a starting follower also waits up to 45 s until all
/// voters reach it, because their DNS caches may have its old address.
#[utoipa::path(
    get, path = "/readyz", operation_id = "readyz", tag = "operations",
    params(
        ReadyzParameters,
    ),
    responses(
        (status = 200, body = String, content_type = "text/plain", description = "ready"),
        (status = 503, description = "`no-leader`, `draining`: not ready; `detail` says why"),
    ),
)]
pub(crate) async fn readyz(
    context: RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    context.allow(&[Permission::all(Verb::Probe)])?;
    let ReadyzParameters { verbose, exclude, role } = query(request.uri())?;
    let wanted = match role.as_deref() {
        None if exclude.iter().any(|name| name == "linearizable_read") => Readiness::NotDraining,
        None => Readiness::CaughtUp,
        Some("leader") => Readiness::Leader,
        Some(other) => {
            return Err(ApiError::BadRequest(format!(
                "query parameter \"role\" must be leader, not {other:?}"
            ))
            .into());
        }
    };
    let checks = cluster::readiness(&context, wanted)?;
    let shown = checks.into_iter().filter(|_| verbose == Some(true));
    let lines: String = shown.flat_map(|name| ["[+] ", name, "\n"]).collect();
    Ok((lines + "ok\n").into_response())
}

/// Metrics
///
/// Returns all metrics in the text format of Prometheus.
#[utoipa::path(
    get, path = "/metrics", operation_id = "metrics", tag = "operations",
    responses(
        (status = 200, body = String, content_type = "text/plain", description = "all metrics of this process", headers(("Mmapd-Node" = u64, description = "id of the node"))),
    ),
)]
pub(crate) async fn scrape(
    context: RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    context.allow(&[Permission::all(Verb::Observe)])?;
    query::<()>(request.uri())?;
    metrics::install().alarms.set(&cluster::alarms(&context));
    metrics::install().client_memory.set(metrics::lossy(admission::memory(&context).held()));
    metrics::install().memory_waiters.set(metrics::lossy(admission::memory(&context).waiting()));
    let mut text = metrics::render();
    if context.config.etcd.metrics {
        let status = context.node().status();
        let pending = status.last_log_index.saturating_sub(status.commit_index);
        text += &metrics::etcd::render(&text, status.leader == Some(context.node().id()), pending);
    }
    text += &context.health.scrape();
    // Behind a load balancer, this header tells which node the numbers belong to.
    let node = (HeaderName::from_static("mmapd-node"), context.node().id().into());
    Ok(([METRICS_TYPE, node], text + &quotas::render_metrics(&context)).into_response())
}

/// List the entry points
///
/// Browsers are sent to the dashboard. Programs get the paths of what a node offers.
#[utoipa::path(
    get, path = "/", operation_id = "root", tag = "operations",
    responses(
        (status = 200, body = Links, description = "the paths"),
        (status = 303, description = "for browsers: the dashboard", headers(("Location" = String, description = "its path"))),
    ),
)]
pub(crate) async fn root(context: RequestContext, request: Request) -> Result<Response, HttpError> {
    context.allow(&[Permission::all(Verb::Probe)])?;
    query::<()>(request.uri())?;
    let vary = [(header::VARY, "Accept")];
    if accept::prefers(request.headers(), "text/html", "application/json") {
        return Ok((vary, Redirect::to("/ui")).into_response());
    }
    let links = Links {
        version: api::VERSION.to_owned(),
        dashboard: "/ui".to_owned(),
        docs: "/docs".to_owned(),
        openapi: "/v1/openapi.json".to_owned(),
        metrics: "/metrics".to_owned(),
        keys: "/v1/keys".to_owned(),
    };
    Ok((vary, Json(links)).into_response())
}

/// Get the OpenAPI document for applications
#[utoipa::path(
    get, path = "/v1/openapi-app.json", operation_id = "appOpenapi", tag = "operations",
    responses(
        (status = 200, body = Object, content_type = "application/json", description = "OpenAPI 3.1"),
    ),
)]
pub(crate) async fn app_description(
    context: RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    described(&context, &request, &APP_ROUTES)
}

/// Get the OpenAPI document
#[utoipa::path(
    get, path = "/v1/openapi.json", operation_id = "clientOpenapi", tag = "operations",
    responses(
        (status = 200, body = Object, content_type = "application/json", description = "OpenAPI 3.1"),
    ),
)]
pub(crate) async fn client_description(
    context: RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    described(&context, &request, &CLIENT_ROUTES)
}

/// Get the OpenAPI document with legacy and peer routes
#[utoipa::path(
    get, path = "/openapi.json", operation_id = "openapi", tag = "operations",
    responses(
        (status = 200, body = Object, content_type = "application/json", description = "OpenAPI 3.1"),
    ),
)]
pub(crate) async fn description(
    context: RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    described(&context, &request, &ALL_ROUTES)
}

fn described(
    context: &RequestContext,
    request: &Request,
    document: &Bytes,
) -> Result<Response, HttpError> {
    context.allow(&[Permission::all(Verb::Probe)])?;
    Ok(answer_document(request, document)?)
}

pub(super) fn answer_document(request: &Request, document: &Bytes) -> Result<Response, ApiError> {
    query::<()>(request.uri())?;
    let kind = HeaderValue::from_static("application/json");
    Ok(([(header::CONTENT_TYPE, kind)], document.clone()).into_response())
}
