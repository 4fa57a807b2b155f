//! The bootstrap routes on a node that already has a cluster. `waiting.rs` has those of a node that
//! is still bootstrapping.

use axum::Json;
use axum::extract::Request;

use crate::declared::{Declared, routes};
use api::requests::LeftOut;
use credentials::auth::{Permission, Verb};
use mmapd_http::request::parameters::query;
use mmapd_http::request::problem::HttpError;
use mmapd_http::request::{extract, json_body};
use replica::node::bootstrap::{InitialMember, RecoveryReport, recovery_report};
use service::{ApiError, RequestContext};

pub(crate) fn routes() -> Vec<Declared> {
    vec![Declared::cluster(routes!(found))]
}

/// Largest body: enough for the ids of a hundred nodes.
pub(crate) const WITHOUT_MAX: u64 = 4 << 10;

/// Bootstrap without absent nodes
///
/// The initial members of a cluster wait until all of them have started. This request bootstraps
/// the cluster without the absent ones, if the others are a majority. Any waiting member accepts
/// it.
#[utoipa::path(
    post, path = "/v1/cluster/found", operation_id = "foundCluster", tag = "cluster",
    request_body = LeftOut,
    responses(
        (status = 200, body = LeftOut, description = "the initial members that bootstrap no longer waits for"),
        (status = 409, description = "`conflict`: the node already belongs to a cluster, or the remaining initial members \
         are not a quorum"),
    ),
)]
pub(crate) async fn found(
    context: RequestContext,
    request: Request,
) -> Result<Json<LeftOut>, HttpError> {
    context.allow(&[Permission::all(Verb::Operate)])?;
    query::<()>(request.uri())?;
    let (head, body) = request.into_parts();
    let body = extract::body(&head.headers, body, WITHOUT_MAX, &context.config.http).await?;
    read(&body)?;
    let id = context.node().cluster_id();
    Err(ApiError::Conflict(format!("this node already belongs to cluster {id}")).into())
}

pub(crate) fn read(body: &[u8]) -> Result<LeftOut, ApiError> {
    json_body::json(body)
}

/// Get the bootstrap state
///
/// The incarnations of the initial members, and what they agreed on. A node that finds its own
/// incarnation in the list has bootstrapped the same cluster.
#[utoipa::path(
    get, path = "/v1/raft/founder", operation_id = "raftFounder", tag = "raft (internal)",
    responses(
        (status = 200, body = Object, content_type = "application/json", description = "the known initial members and their agreement"),
        (status = 404, description = "`not-found`: this node did not bootstrap a multi-node cluster"),
    ),
)]
pub(crate) async fn initial_member(
    context: RequestContext,
    request: Request,
) -> Result<Json<InitialMember>, HttpError> {
    let node = context.allow_peer()?;
    query::<()>(request.uri())?;
    let initial_member = node.initial_member();
    let none = || ApiError::NotFound("this node did not bootstrap a multi-node cluster".into());
    initial_member.map(Json).ok_or_else(none).map_err(HttpError)
}

/// Get the recovery state
///
/// This node's `cluster.recover`, and how far its data reaches. The survivors of a cluster poll it to
/// choose the node that creates the successor.
#[utoipa::path(
    get, path = "/v1/raft/recovery", operation_id = "raftRecovery", tag = "raft (internal)",
    responses(
        (status = 200, body = Object, content_type = "application/json", description = "the setting, and the position of the data"),
    ),
)]
pub(crate) async fn recovery(
    context: RequestContext,
    request: Request,
) -> Result<Json<RecoveryReport>, HttpError> {
    let node = context.allow_peer()?;
    query::<()>(request.uri())?;
    Ok(Json(recovery_report(node, &context.config).map_err(ApiError::from)?))
}
