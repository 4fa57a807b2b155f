//! `/version`, `/health`, and the health service of gRPC. They need no credentials.

use axum::http::{StatusCode, Uri};
use axum::response::IntoResponse;
use axum::routing::get;
use axum::{Json, Router};
use serde_json::json;

use super::call::{Call, Reply};
use super::maintenance::has_alarm;
use super::{CLUSTER_VERSION, VERSION, error};
use crate::http::request::layer::RouteLayer;
use crate::http::request::{ApiError, Edge, Need, Verb};
use etcd::messages::{HealthCheckRequest, HealthCheckResponse, ServingStatus};

pub(super) fn router(edge: &Edge) -> Router<Edge> {
    let routes = [("/version", get(version)), ("/health", get(health))];
    routes.into_iter().fold(Router::new(), |router, (path, route)| {
        router.route(path, route.layer(RouteLayer::of(edge, path, |_| false, false)))
    })
}

async fn version(edge: Edge) -> Result<impl IntoResponse, ApiError> {
    edge.allow(&[Need::all(Verb::Probe)])?;
    Ok(Json(json!({"etcdserver": VERSION, "etcdcluster": CLUSTER_VERSION})))
}

/// Probes for liveness ask with `serializable=true`, and get an answer that needs no other node.
async fn health(edge: Edge, uri: Uri) -> Result<impl IntoResponse, ApiError> {
    edge.allow(&[Need::all(Verb::Probe)])?;
    let is_alone = uri.query().is_some_and(|it| it.split('&').any(|it| it == "serializable=true"));
    let is_healthy = is_alone || edge.readiness(false).is_ok() && !has_alarm(&edge);
    let status = if is_healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    Ok((status, Json(json!({"health": is_healthy.to_string()}))))
}

pub(super) async fn check(
    call: Call,
    request: HealthCheckRequest,
) -> error::Result<Reply<HealthCheckResponse>> {
    call.allow(&[Need::all(Verb::Probe)])?;
    if !request.service.is_empty() {
        return Err(
            ApiError::NotFound("only the whole node has a health: name no service".into()).into()
        );
    }
    let status =
        call.readiness(false).map_or(ServingStatus::NotServing, |_| ServingStatus::Serving);
    Ok(call.reply(&HealthCheckResponse { status }))
}
