//! Enables and disables the witness of two nodes.

use axum::Json;
use axum::extract::Request;
use axum::http::StatusCode;

use super::operator::read_operation;
use api::answers::ClusterBody;
use mmapd_http::request::parameters::Waiting;
use mmapd_http::request::problem::HttpError;
use replica::node::MemberChange;
use service::witness::Enabled;
use service::{RequestContext, members};

/// Enable the witness
///
/// Makes the backup destination the third voter of two nodes, so that either node may fail. It needs
/// working backups and two running nodes, and the destination must be on neither machine. Both nodes
/// test it first, which does not count against the timeout. Then the leader stores `backup.url`,
/// promotes a second member that waits for a third, and adds the witness. Any node accepts the
/// request. Repeating it only tests the destination again.
#[utoipa::path(
    put, path = "/v1/cluster/witness", operation_id = "enableWitness", tag = "cluster",
    params(Waiting),
    responses(
        (status = 200, body = ClusterBody, description = "the cluster tolerates a failure"),
        (status = 202, body = ClusterBody, description = "the witness is enabled, but a node is down, or after 20 s the cluster tolerated no failure; `/v1/cluster/health` says why"),
        (status = 409, description = "`conflict`: another change is in progress"),
        (status = 422, description = "`unprocessable`: the nodes, the backups or the destination are not suitable"),
    ),
)]
pub(crate) async fn enable(
    context: RequestContext,
    request: Request,
) -> Result<(StatusCode, Json<ClusterBody>), HttpError> {
    let (operation, _) = read_operation(&context, request).await?;
    let Enabled { cluster, is_tolerant } = service::witness::enable(operation).await?;
    Ok((if is_tolerant { StatusCode::OK } else { StatusCode::ACCEPTED }, Json(cluster)))
}

/// Disable the witness
///
/// Both nodes stay voters, so the cluster then stops if either fails. If one of them is down, demote
/// or remove it first. Any node accepts the request, and repeating it has no effect.
#[utoipa::path(
    delete, path = "/v1/cluster/witness", operation_id = "disableWitness", tag = "cluster",
    params(Waiting),
    responses(
        (status = 200, body = ClusterBody, description = "the cluster has no witness"),
        (status = 409, description = "`conflict`: another change is in progress"),
        (status = 422, description = "`unprocessable`: the leader serves without the other voter"),
    ),
)]
pub(crate) async fn disable(
    context: RequestContext,
    request: Request,
) -> Result<Json<ClusterBody>, HttpError> {
    let (operation, _) = read_operation(&context, request).await?;
    Ok(Json(members::change(&operation, MemberChange::SetWitness(None), false).await?))
}
