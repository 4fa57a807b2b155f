//! Finalizes an upgrade that `cluster.hold_upgrade` holds.

use axum::Json;
use axum::extract::Request;

use crate::http::request::parameters::{Waiting, query};
use crate::http::request::{ApiError, Edge, Need, Verb};
use api::answers::ClusterBody;
use state::RULES;

/// Finalize a held upgrade
///
/// Begins the newest rules although `cluster.hold_upgrade` is set. Afterwards no node can be rolled
/// back to the previous release. All members must be running the new release. Any node accepts the
/// request, and repeating it has no effect.
#[utoipa::path(
    post, path = "/v1/cluster/upgrade", operation_id = "finalizeUpgrade", tag = "cluster",
    params(
        ("timeout" = Option<String>, Query, description = "how long to wait, for example `5s`", example = "5s"),
    ),
    responses(
        (status = 200, body = ClusterBody, description = "the upgrade is final"),
        (status = 422, description = "`unprocessable`: a member is unreachable or not upgraded; nothing was changed"),
        (status = 504, description = "`outcome-unknown`: the new rules did not begin in time"),
    ),
)]
pub(crate) async fn finalize(edge: Edge, request: Request) -> Result<Json<ClusterBody>, ApiError> {
    edge.allow(&[Need::all(Verb::Operate)])?;
    let Waiting { timeout } = query(request.uri())?;
    let timeout = edge.timeout(timeout)?;
    if edge.handle.status().rules < RULES.0 {
        let (others, missing) = edge.statuses_of_others().await;
        let old = others.iter().filter(|it| !it.upgrade_held && it.knows_rules < RULES.0);
        let old = old.map(|it| format!("node {} runs version {}", it.id, it.version));
        let missing = missing.iter().map(|id| format!("node {id} is unreachable"));
        let reasons: Vec<String> = old.chain(missing).collect();
        if !reasons.is_empty() {
            return Err(ApiError::Unprocessable(format!(
                "{}: upgrade and start all members, or remove those that are gone",
                reasons.join(", ")
            )));
        }
        if !edge.handle.finalize_upgrade(timeout).await {
            return Err(ApiError::OutcomeUnknown("the new rules did not begin in time"));
        }
    }
    Ok(Json(edge.cluster()))
}
