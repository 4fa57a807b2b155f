//! Join tokens, enrollment and the CA of a cluster that `mmapd init` created.

use axum::Json;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, Request};
use axum::http::StatusCode;
use serde::de::DeserializeOwned;

use super::operator::read_operation;
use crate::declared::{Declared, routes};
use api::enrollment::{
    ClusterCa, Enrolled, Enrollment, JoinTokenBody, JoinTokenList, NewJoinToken,
};
use api::moment::format_time;
use credentials::auth::{Permission, Verb};
use credentials::pki::{Roster, RosterOffer};
use mmapd_http::request::parameters::{Waiting, query};
use mmapd_http::request::policy::{Audience, PeerPort};
use mmapd_http::request::problem::HttpError;
use mmapd_http::request::{extract, json_body, peer};
use replica::node::RELAYED;
use service::enrollment::{self, PeerCredentials, TOKEN_TTL, token_hash, token_id};
use service::{Reader, RequestContext};

/// The largest enrollment request.
const ENROLLMENT_MAX: u64 = 16 << 10;

pub(crate) fn routes() -> Vec<Declared> {
    vec![
        Declared::cluster(routes!(list_tokens, create_token)).needing_leader(),
        Declared::cluster(routes!(revoke_token)).needing_leader(),
        Declared::cluster(routes!(enroll)).needing_leader().serving(Audience::Everyone),
        Declared::cluster(routes!(check_enrollment)).needing_leader().serving(Audience::Everyone),
        Declared::cluster(routes!(ca)).needing_leader(),
        Declared::cluster(routes!(rotate)).needing_leader(),
        Declared::other(routes!(peer_credentials)).needing_leader().serving(Audience::Peers),
        Declared::cluster(routes!(offer_roster)).serving(Audience::Everyone),
        Declared::other(routes!(succession))
            .serving(Audience::Everyone)
            .on_peer_port(PeerPort::All),
    ]
}

fn token_body(hash: &str, expires_ms: u64, token: Option<String>) -> JoinTokenBody {
    JoinTokenBody {
        id: token_id(hash),
        expires_at: format_time(expires_ms).unwrap_or_default(),
        token,
    }
}

/// Create a join token
///
/// The token lets one machine become a member with `mmapd join`. It is returned only once, and is
/// valid only while the caller's credentials are valid and have all permissions.
#[utoipa::path(
    post, path = "/v1/cluster/join-tokens", operation_id = "createJoinToken", tag = "cluster",
    params(Waiting),
    request_body = NewJoinToken,
    responses(
        (status = 201, body = JoinTokenBody, description = "the new token"),
        (status = 422, description = "`unprocessable`: the cluster has no CA of its own"),
    ),
)]
async fn create_token(
    context: RequestContext,
    request: Request,
) -> Result<(StatusCode, Json<JoinTokenBody>), HttpError> {
    let (operation, body) = read_operation(&context, request).await?;
    let NewJoinToken { ttl } = json_body::json(&body)?;
    let ttl = ttl.map_or(TOKEN_TTL, |text| api::parse_duration(&text).unwrap_or_default());
    let expires_ms = enrollment::token_expiry(ttl)?;
    let token = enrollment::create_token(&operation, expires_ms).await?;
    Ok((
        StatusCode::CREATED,
        Json(token_body(&token_hash(&token), expires_ms, Some(token.encode()))),
    ))
}

/// List join tokens
#[utoipa::path(
    get, path = "/v1/cluster/join-tokens", operation_id = "listJoinTokens", tag = "cluster",
    responses(
        (status = 200, body = JoinTokenList, description = "the valid tokens, without secrets"),
        (status = 422, description = "`unprocessable`: the cluster has no CA of its own"),
    ),
)]
async fn list_tokens(
    context: RequestContext,
    request: Request,
) -> Result<Json<JoinTokenList>, HttpError> {
    let reader = Reader::authorize(&context, [Permission::all(Verb::Operate)])?;
    query::<()>(request.uri())?;
    let tokens = enrollment::read(&context, &reader).await?.tokens;
    let items = tokens.iter().map(|(hash, it)| token_body(hash, it.expires_ms, None)).collect();
    Ok(Json(JoinTokenList { items }))
}

/// Revoke a join token
#[utoipa::path(
    delete, path = "/v1/cluster/join-tokens/{id}", operation_id = "revokeJoinToken", tag = "cluster",
    params(("id" = String, Path, description = "the token's ID"), Waiting),
    responses(
        (status = 204, description = "revoked"),
        (status = 404, description = "`not-found`: no valid token has this ID"),
        (status = 422, description = "`unprocessable`: the cluster has no CA of its own"),
    ),
)]
async fn revoke_token(
    context: RequestContext,
    id: Result<Path<String>, PathRejection>,
    request: Request,
) -> Result<StatusCode, HttpError> {
    let (operation, _) = read_operation(&context, request).await?;
    enrollment::revoke_token(&operation, id.as_ref().map_or("", |id| id)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Redeem a join token
///
/// Adds a learner and issues its certificate. `mmapd join` sends this request, with the join token
/// as its only credential. Retrying with the same key is safe.
#[utoipa::path(
    post, path = "/v1/cluster/enroll", operation_id = "enroll", tag = "cluster",
    request_body = Enrollment,
    responses(
        (status = 200, body = Enrolled, description = "the new member"),
        (status = 404, description = "`not-found`: the member to replace never existed"),
        (status = 409, description = "`conflict`: the URL is in use, or the member to replace is running"),
        (status = 422, description = "`unprocessable`: the cluster has no CA of its own"),
    ),
)]
async fn enroll(context: RequestContext, request: Request) -> Result<Json<Enrolled>, HttpError> {
    let request = read_public(&context, request, ENROLLMENT_MAX).await?;
    Ok(Json(enrollment::enroll(&context, request).await?))
}

/// Check a request to join
///
/// Changes nothing. If the join token is valid, every running member connects to `url`, and expects
/// a certificate chain that is signed with `public_key`. `mmapd join` sends this request first.
#[utoipa::path(
    post, path = "/v1/cluster/enroll/check", operation_id = "check_enrollment", tag = "cluster",
    request_body = Enrollment,
    responses(
        (status = 204, description = "the machine can join"),
        (status = 404, description = "`not-found`: the member to replace never existed"),
        (status = 409, description = "`conflict`: a member cannot reach the URL, the URL is in use, or the member to replace is running"),
        (status = 422, description = "`unprocessable`: the cluster has no CA of its own"),
    ),
)]
async fn check_enrollment(
    context: RequestContext,
    request: Request,
) -> Result<StatusCode, HttpError> {
    let is_relayed = request.headers().contains_key(RELAYED);
    let request = read_public(&context, request, ENROLLMENT_MAX).await?;
    enrollment::check_enrollment(&context, request, is_relayed).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Reads the body of a caller that is not authenticated yet.
async fn read_public<T: DeserializeOwned>(
    context: &RequestContext,
    request: Request,
    limit: u64,
) -> Result<T, HttpError> {
    let (head, body) = request.into_parts();
    query::<()>(&head.uri)?;
    let body = extract::body(&head.headers, body, limit, &context.config.http).await?;
    Ok(json_body::json(&body)?)
}

/// Get the cluster's CA
///
/// Any authenticated caller may read it.
#[utoipa::path(
    get, path = "/v1/cluster/ca", operation_id = "getCa", tag = "cluster",
    responses(
        (status = 200, body = ClusterCa, description = "the CA"),
        (status = 422, description = "`unprocessable`: the cluster has no CA of its own"),
    ),
)]
async fn ca(context: RequestContext, request: Request) -> Result<Json<ClusterCa>, HttpError> {
    let reader = Reader::authorize(&context, [])?;
    query::<()>(request.uri())?;
    Ok(Json(enrollment::describe(&enrollment::read(&context, &reader).await?.roster)))
}

/// Rotate the cluster's CA
///
/// Revokes all join tokens and starts a rotation, unless one is in progress. It completes once
/// every member has a new key and a certificate of the new CA.
#[utoipa::path(
    post, path = "/v1/cluster/ca/rotate", operation_id = "rotateCa", tag = "cluster",
    params(Waiting),
    responses(
        (status = 202, body = ClusterCa, description = "the rotation is in progress"),
        (status = 422, description = "`unprocessable`: the cluster has no CA of its own"),
    ),
)]
async fn rotate(
    context: RequestContext,
    request: Request,
) -> Result<(StatusCode, Json<ClusterCa>), HttpError> {
    let (operation, _) = read_operation(&context, request).await?;
    Ok((StatusCode::ACCEPTED, Json(enrollment::rotate(&operation).await?)))
}

/// Credentials for a member
#[utoipa::path(
    post, path = "/v1/raft/credentials", operation_id = "raftCredentials", tag = "raft (internal)",
    responses(
        (status = 200, body = Object, description = "the roster, a new certificate and, for a voter, the CA's keys"),
        (status = 409, description = "`conflict`: the sender is a copy of a running member"),
        (status = 422, description = "`unprocessable`: the cluster has no CA of its own"),
    ),
)]
async fn peer_credentials(
    context: RequestContext,
    request: Request,
) -> Result<Json<PeerCredentials>, HttpError> {
    let sender = peer::sender(&context, request.headers());
    context.allow_peer()?.admit_peer(&sender).await?;
    Ok(Json(enrollment::for_peer(&context).await?))
}

/// Offer a newer roster
///
/// A member sends its roster to a peer that has rejected its key. The peer adopts it if it has no
/// leader, and if a chain of signatures leads from a member that it lists to the key of the sender's
/// certificate. The cluster's CA must have signed that certificate.
#[utoipa::path(
    post, path = "/v1/cluster/roster", operation_id = "offerRoster", tag = "raft (internal)",
    request_body(content = Object, content_type = "application/json"),
    responses(
        (status = 202, description = "the node adopts the roster, unless a member that it lists has a newer one than its own"),
        (status = 401, description = "`unauthenticated`: the sender has no certificate of the cluster's CA"),
        (status = 409, description = "`conflict`: the node has a leader, already accepts the sender, or cannot verify the chain"),
        (status = 413, description = "`too-large`"),
        (status = 422, description = "`unprocessable`: the cluster has no CA of its own"),
    ),
)]
async fn offer_roster(context: RequestContext, request: Request) -> Result<StatusCode, HttpError> {
    let sender = enrollment::admit_offer(&context, peer::certified_key(&request))?;
    let roster = read_public(&context, request, Roster::OFFER_MAX as u64).await?;
    enrollment::receive_offer(&context, RosterOffer { sender, roster })?;
    Ok(StatusCode::ACCEPTED)
}

/// Prove that this cluster has replaced others
///
/// After `mmapd recover`, a member of the old cluster stops if it finds such a proof at the address of
/// one of its peers. It has no credentials for this cluster, so the request needs none.
#[utoipa::path(
    get, path = "/v1/cluster/succession", operation_id = "getSuccession", tag = "raft (internal)",
    responses(
        (status = 200, body = Vec<String>, description = "one signature by the CA of each replaced cluster, in base64. An item `SIGNATURE@N` adds that cluster's last recovered entry"),
    ),
)]
async fn succession(
    context: RequestContext,
    request: Request,
) -> Result<Json<Vec<String>>, HttpError> {
    query::<()>(request.uri())?;
    Ok(Json(enrollment::succession(&context)?))
}
