//! Finalizes an upgrade that `cluster.hold_upgrade` holds.

use axum::Json;
use axum::extract::Request;

use super::operator::read_operation;
use api::answers::ClusterBody;
use mmapd_http::request::parameters::Waiting;
use mmapd_http::request::problem::HttpError;
use service::{RequestContext, cluster, maintenance};

/// Finalize a held upgrade
///
/// Begins the newest rules although `cluster.hold_upgrade` is set. Afterwards no node can be rolled
/// back to the previous release. All members must be running the new release. Any node accepts the
/// request, and repeating it has no effect.
#[utoipa::path(
    post, path = "/v1/cluster/upgrade", operation_id = "finalizeUpgrade", tag = "cluster",
    params(Waiting),
    responses(
        (status = 200, body = ClusterBody, description = "the upgrade is final"),
        (status = 422, description = "`unprocessable`: a member is unreachable or not upgraded; nothing was changed"),
        (status = 504, description = "`outcome-unknown`: the new feature version was not activated in time"),
    ),
)]
pub(crate) async fn finalize(
    context: RequestContext,
    request: Request,
) -> Result<Json<ClusterBody>, HttpError> {
    let (operation, _) = read_operation(&context, request).await?;
    maintenance::finalize_upgrade(&operation).await?;

    Ok(Json(cluster::local(&context)))
}
