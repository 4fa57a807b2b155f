//! `/v1/cluster/events`: the cluster's incidents and administrative changes.

use std::time::Duration;

use axum::Json;
use axum::extract::Request;

use super::operator::read_operation;
use super::usage::row_limit;
use crate::declared::{Declared, routes};
use api::events::{Acknowledgement, ClusterEvents};
use credentials::auth::{Permission, Verb};
use mmapd_http::request::parameters::{Waiting, parameters, query};
use mmapd_http::request::problem::HttpError;
use mmapd_http::request::{json_body, schemas};
use replica::node::Consistency;
use service::reads::ReadOptions;
use service::{Reader, RequestContext, events};

pub(crate) fn routes() -> Vec<Declared> {
    vec![Declared::cluster(routes!(list)), Declared::cluster(routes!(acknowledge)).needing_leader()]
}

parameters! {
    EventParameters {
        /// how many of the newest events to return; all by default
        #[param(minimum = 1, maximum = 1000)]
        limit: Option<u64>,
        /// `linearizable` (default), `lease`, or `stale`, which needs no quorum
        #[param(inline, value_type = Option<schemas::ConsistencyText>)]
        consistency: Option<Consistency>,
        /// how long the server may take, such as `5s`
        #[param(inline, value_type = Option<schemas::DurationText>)]
        timeout: Option<Duration>,
    }
}

/// List the cluster's events
///
/// The cluster keeps its last 1,000 events. The newest open incident of
/// each kind is returned even if it is beyond the limit.
///
/// From version 9 on, it also keeps the last 1,000 changes of accounts. Their details need `operate`,
/// and they never move an incident beyond the limit.
#[utoipa::path(
    get, path = "/v1/cluster/events", operation_id = "listEvents", tag = "cluster",
    params(EventParameters),
    responses(
        (status = 200, body = ClusterEvents, description = "the events, oldest first"),
        (status = 429, description = "`overloaded`"),
        (status = 503, description = "`no-leader`, `draining`, `rebuilding`"),
    ),
)]
pub(crate) async fn list(
    context: RequestContext,
    request: Request,
) -> Result<Json<ClusterEvents>, HttpError> {
    let reader = Reader::authorize(&context, [Permission::all(Verb::Observe)])?;
    let EventParameters { limit, consistency, timeout } = query(request.uri())?;
    let limit = limit.map(row_limit).transpose()?.map_or(u64::MAX, |it| it as u64);
    let options = ReadOptions::new(consistency.unwrap_or_default(), context.timeout(timeout)?);
    Ok(Json(events::list(&context, &reader, options, limit).await?))
}

/// Acknowledge incidents
///
/// Ends their advice in the health checks, and their alert. The events stay in the list.
#[utoipa::path(
    post, path = "/v1/cluster/events/acknowledge", operation_id = "acknowledgeEvents", tag = "cluster",
    params(Waiting),
    request_body(content = Acknowledgement, content_type = "application/json"),
    responses(
        (status = 200, body = ClusterEvents, description = "the incidents that were open until now"),
        (status = 404, description = "`not-found`: no event has this ID"),
        (status = 429, description = "`overloaded`"),
    ),
)]
pub(crate) async fn acknowledge(
    context: RequestContext,
    request: Request,
) -> Result<Json<ClusterEvents>, HttpError> {
    let (operation, body) = read_operation(&context, request).await?;
    let Acknowledgement { through } = json_body::json(&body)?;
    Ok(Json(events::acknowledge(&operation, through).await?))
}
