//! `/v1/raft/auth` and `/v1/raft/issuer-keys`: what members ask each other about authentication.

use axum::Json;
use axum::extract::Request;

use super::{BODY_MAX, read_body};
use crate::declared::{Declared, routes};
use mmapd_http::request::policy::Audience;
use mmapd_http::request::problem::HttpError;
use service::RequestContext;
use service::accounts::{self, FetchResponse, MemberAuth};

pub(super) fn routes() -> Vec<Declared> {
    [routes!(member_auth), routes!(fetch_keys)]
        .map(|it| Declared::other(it).serving(Audience::Peers))
        .into()
}

/// Get a member's authentication settings and activity
#[utoipa::path(
    get, path = "/v1/raft/auth", operation_id = "raftAuth", tag = "raft (internal)",
    responses(
        (status = 200, body = Object, description = "whether its settings require authentication, the last uses of tokens, and its fetches of keys"),
    ),
)]
async fn member_auth(context: RequestContext, _: Request) -> Result<Json<MemberAuth>, HttpError> {
    context.allow_peer()?;
    Ok(Json(accounts::member_auth(&context)))
}

/// Ask the leader to fetch an issuer's keys
#[utoipa::path(
    post, path = "/v1/raft/issuer-keys", operation_id = "raftIssuerKeys", tag = "raft (internal)",
    request_body(content = Object, example = json!({"issuer": "ci", "key": null})),
    responses(
        (status = 200, body = Object, description = "the result, if a fetch has been tried"),
    ),
)]
async fn fetch_keys(
    context: RequestContext,
    request: Request,
) -> Result<Json<FetchResponse>, HttpError> {
    context.allow_peer()?;
    let request = read_body(&context, request, BODY_MAX).await?;
    Ok(Json(accounts::fetch_for_peer(&context, &request).await?))
}
