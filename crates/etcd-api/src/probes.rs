//! `/version`, `/health`, the single checks below `/livez` and `/readyz`, and the health service of
//! gRPC. They need no credentials.

use axum::http::{StatusCode, Uri};
use axum::response::IntoResponse;
use axum::routing::MethodFilter;
use axum::{Json, Router};
use serde_json::json;

use super::call::{Call, Reply};
use super::error;
use super::maintenance::has_alarm;
use credentials::auth::{Permission, Verb};
use etcd_proto::messages::{AlarmType, HealthCheckRequest, HealthCheckResponse, ServingStatus};
use mmapd_http::request::policy::{Audience, Policy};
use mmapd_http::request::problem::HttpError;
use mmapd_http::request::routing::{BoxHandler, layered};
use replica::node::RoleName;
use service::cluster::{Readiness, readiness};
use service::{ApiError, RequestContext};

pub(super) fn routes() -> [(&'static str, BoxHandler); 4] {
    [
        ("/version", BoxHandler::new(version)),
        ("/health", BoxHandler::new(health)),
        ("/livez/{check}", BoxHandler::new(single)),
        ("/readyz/{check}", BoxHandler::new(single)),
    ]
}

pub(super) fn router(context: &RequestContext) -> Router {
    routes().into_iter().fold(Router::new(), |router, (path, handler)| {
        let methods = [(MethodFilter::GET, handler)];
        router.route(path, layered(methods, context, path, Policy::of(Audience::Probes)))
    })
}

async fn version(context: RequestContext) -> Result<impl IntoResponse, HttpError> {
    context.allow(&[Permission::all(Verb::Probe)])?;
    let etcd = &context.config.etcd;
    Ok(Json(json!({"etcdserver": etcd.version, "etcdcluster": etcd.cluster_version()})))
}

/// Probes for liveness ask with `serializable=true`, and get a response that needs no other node.
async fn health(context: RequestContext, uri: Uri) -> Result<impl IntoResponse, HttpError> {
    context.allow(&[Permission::all(Verb::Probe)])?;
    let has = |pair: &str| uri.query().is_some_and(|it| it.split('&').any(|it| it == pair));
    let alarms = [(AlarmType::NoSpace, "exclude=NOSPACE"), (AlarmType::Corrupt, "exclude=CORRUPT")];
    let is_raised = |(kind, excluded)| has_alarm(&context, kind) && !has(excluded);
    let is_healthy = has("serializable=true")
        || readiness(&context, Readiness::CaughtUp).is_ok() && !alarms.into_iter().any(is_raised);
    let status = if is_healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    Ok((status, Json(json!({"health": is_healthy.to_string()}))))
}

/// One of etcd's checks, such as `/readyz/linearizable_read`.
async fn single(context: RequestContext, uri: Uri) -> Result<&'static str, HttpError> {
    context.allow(&[Permission::all(Verb::Probe)])?;
    let passes = match uri.path() {
        "/livez/serializable_read" => true,
        "/readyz/serializable_read" => context.node().is_readable(),
        "/readyz/linearizable_read" => readiness(&context, Readiness::CaughtUp).map(|_| true)?,
        "/readyz/data_corruption" => !has_alarm(&context, AlarmType::Corrupt),
        "/readyz/non_learner" => context.node().status().role != RoleName::Learner,
        _ => return Err(ApiError::NotFound("there is no such check".into()).into()),
    };
    if passes {
        Ok("ok\n")
    } else {
        Err(ApiError::Draining("not ready: this check fails".into()).into())
    }
}

pub(super) async fn check(
    call: Call,
    request: HealthCheckRequest,
) -> error::Result<Reply<HealthCheckResponse>> {
    call.allow(&[Permission::all(Verb::Probe)])?;
    if !request.service.is_empty() {
        return Err(ApiError::NotFound(
            "health is only reported for the whole node: leave the service name empty".into(),
        )
        .into());
    }
    let status = readiness(&call, Readiness::CaughtUp)
        .map_or(ServingStatus::NotServing, |_| ServingStatus::Serving);
    Ok(call.reply(&HealthCheckResponse { status }))
}
