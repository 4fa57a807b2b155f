//! Leadership transfer.

use axum::Json;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};

use super::operator::read_operation;
use api::answers::Leader;
use api::requests::HandoverRequest;
use mmapd_http::request::json_body;
use mmapd_http::request::parameters::Waiting;
use mmapd_http::request::problem::HttpError;
use service::{RequestContext, members};

/// Transfer leadership
///
/// The leader stops accepting writes, brings the voter up to date and tells it to start an election
/// at once. Writes that arrive meanwhile wait for the new leader. Any node accepts the request. The
/// response comes once this node knows the new leader, or at once if the given voter leads already.
/// Without a body, the most caught-up voter is chosen.
#[utoipa::path(
    post, path = "/v1/cluster/leader", operation_id = "transferLeadership", tag = "cluster",
    params(Waiting),
    request_body(content = HandoverRequest, content_type = "application/json"),
    responses(
        (status = 200, body = Leader, description = "the new leader"),
        (status = 404, description = "`not-found`: no member has this id"),
        (status = 422, description = "`unprocessable`: the member is a learner, is unreachable, or is too far behind"),
        (status = 503, description = "`no-leader`; `not-transferred`: the member did not become leader in time; `draining`"),
    ),
)]
pub(crate) async fn hand_over(
    context: RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (operation, body) = read_operation(&context, request).await?;
    let HandoverRequest { to } =
        if body.is_empty() { HandoverRequest::default() } else { json_body::json(&body)? };
    Ok(Json(members::transfer_leadership(&operation, to).await?).into_response())
}
