//! The routes between nodes of the cluster. The crate `wire` defines their bodies. A message for
//! another cluster or another node gets 421.

use axum::Json;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};

use super::backup::Pieces;
use super::keys::RawValue;
use super::{bootstrap, members};
use crate::declared::{Declared, routes};
use api::settings::{BackupProbe, RaceResult};
use credentials::auth::{Permission, Verb};
use mmapd_http::request::parameters::{parameters, query};
use mmapd_http::request::peer::sender;
use mmapd_http::request::policy::Audience;
use mmapd_http::request::problem::HttpError;
use mmapd_http::request::{extract, json_body};
use replica::node::{
    CLUSTER, FORWARDED_MAX, PROCESS, PeerError, STRANGER, refusal_headers, refusal_in,
};
use service::{ApiError, RequestContext, admission};

pub(crate) fn routes() -> Vec<Declared> {
    let all = [
        routes!(append),
        routes!(vote),
        routes!(process),
        routes!(reach),
        routes!(snapshot),
        routes!(propose),
        routes!(keys),
        routes!(backup_probe),
        routes!(witness_probe),
        routes!(bootstrap::initial_member),
        routes!(bootstrap::recovery),
        routes!(members::answer_applicant),
    ];
    all.map(|it| Declared::other(it).serving(Audience::Peers)).into()
}

/// Largest message of an election.
const VOTE_MAX: u64 = 64 << 10;
/// Largest header of a snapshot.
const HEADER_MAX: u64 = 128 << 10;

/// Messages from a peer
///
/// A stream of log entries, heartbeats and their responses. It lasts for seconds.
#[utoipa::path(
    post, path = "/v1/raft/append", operation_id = "raftAppend", tag = "raft (internal)",
    request_body(content = RawValue, content_type = "application/octet-stream"),
    responses(
        (status = 204, description = "the stream ended"),
        (status = 409, description = "`conflict`: the sender is a copy of a running member"),
        (status = 503, description = "`draining`"),
    ),
)]
pub(crate) async fn append(
    context: RequestContext,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, HttpError> {
    let node = context.allow_peer()?;
    let stream = node.peer_stream(body.into_data_stream(), sender(&context, &headers));
    tokio::select! {
        ended = stream => Ok(match ended {
            Ok(()) => StatusCode::NO_CONTENT.into_response(),
            Err(error) => refusal(&context, error),
        }),
        // When the sender reconnects, it uses the current secret.
        error = context.until_revoked(vec![Permission::all(Verb::Peer)]) => Err(error.into()),
    }
}

/// Refuses a message. The headers name this node's cluster if the message was for another one, and
/// the original if it came from a copy.
fn refusal(context: &RequestContext, error: PeerError) -> Response {
    let mut response = HttpError::from(error.clone()).into_response();
    if let PeerError::Duplicate(refusal) = &error {
        response.headers_mut().extend(refusal_headers(refusal));
    } else if let PeerError::Misdirected(_) = error
        && let Ok(id) = HeaderValue::try_from(context.node().cluster_id())
    {
        response.headers_mut().insert(CLUSTER, id);
    }
    response
}

/// A message of an election
#[utoipa::path(
    post, path = "/v1/raft/vote", operation_id = "raftVote", tag = "raft (internal)",
    request_body(content = RawValue, content_type = "application/octet-stream"),
    responses(
        (status = 204, description = "delivered"),
        (status = 409, description = "`conflict`: the sender is a copy of a running member"),
        (status = 503, description = "`draining`"),
    ),
)]
pub(crate) async fn vote(context: RequestContext, request: Request) -> Result<Response, HttpError> {
    let node = context.allow_peer()?;
    let (head, body) = request.into_parts();
    let body = extract::body(&head.headers, body, VOTE_MAX, &context.config.http).await?;
    let is_not_a_member = match node.peer_vote(body, sender(&context, &head.headers)).await {
        Ok(is_not_a_member) => is_not_a_member,
        Err(error) => return Ok(refusal(&context, error)),
    };
    let mut response = StatusCode::NO_CONTENT.into_response();
    if is_not_a_member {
        response.headers_mut().insert(STRANGER, HeaderValue::from_static("true"));
    }
    Ok(response)
}

/// Test a backup destination
#[utoipa::path(
    post, path = "/v1/raft/backup-probe", operation_id = "raftBackupProbe", tag = "raft (internal)",
    request_body(content = BackupProbe, content_type = "application/json"),
    responses(
        (status = 204, description = "this node can use the destination"),
        (status = 422, description = "`unprocessable`: why it cannot"),
    ),
)]
pub(crate) async fn backup_probe(
    context: RequestContext,
    request: Request,
) -> Result<StatusCode, HttpError> {
    service::backup_probe::join(&context, read_probe(&context, request).await?).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Test a destination for a witness
///
/// This node tries to create the objects that the sender is creating too.
#[utoipa::path(
    post, path = "/v1/raft/witness-probe", operation_id = "raftWitnessProbe", tag = "raft (internal)",
    request_body(content = BackupProbe, content_type = "application/json"),
    responses(
        (status = 200, body = RaceResult, description = "which objects this node has created"),
        (status = 422, description = "`unprocessable`: why it cannot try"),
    ),
)]
pub(crate) async fn witness_probe(
    context: RequestContext,
    request: Request,
) -> Result<Json<RaceResult>, HttpError> {
    let probe = read_probe(&context, request).await?;
    Ok(Json(service::backup_probe::join_race(&context, probe).await?))
}

async fn read_probe(context: &RequestContext, request: Request) -> Result<BackupProbe, HttpError> {
    context.allow_peer()?;
    let (head, body) = request.into_parts();
    let body = extract::body(&head.headers, body, HEADER_MAX, &context.config.http).await?;
    Ok(json_body::json(&body)?)
}

parameters! {
    ReachParameters {
        /// the node that should receive this request
        from: Option<u64>,
        /// the member to contact
        to: Option<u64>,
    }
}

/// Test the connection to a member
///
/// A starting node asks whether the voters reach it, before it reports that it is ready.
#[utoipa::path(
    get, path = "/v1/raft/reach", operation_id = "raftReach", tag = "raft (internal)",
    params(ReachParameters),
    responses(
        (status = 204, description = "the member responds at its URL"),
        (status = 422, description = "`unprocessable`: it does not, or this is another node"),
    ),
)]
pub(crate) async fn reach(
    context: RequestContext,
    request: Request,
) -> Result<StatusCode, HttpError> {
    context.allow_peer()?;
    let ReachParameters { from: Some(from), to: Some(to) } = query(request.uri())? else {
        let why = "the query parameters \"from\" and \"to\" are required";
        return Err(ApiError::BadRequest(why.into()).into());
    };
    service::reachability::confirm(&context, from, to).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Identify this process
///
/// Peers ask which process responds at a member's address before they accept a new one. A process
/// that they have refused reports that here.
#[utoipa::path(
    post, path = "/v1/raft/process", operation_id = "raftProcess", tag = "raft (internal)",
    responses(
        (status = 204, description = "this process", headers(("Mmapd-Process" = String, description = "its cluster, node ID, incarnation and random number"))),
        (status = 413, description = "`too-large`: the request has a body"),
        (status = 503, description = "`draining`"),
    ),
)]
pub(crate) async fn process(
    context: RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let node = context.allow_peer()?;
    let (head, body) = request.into_parts();
    query::<()>(&head.uri)?;
    let headers = &head.headers;
    extract::body(headers, body, 0, &context.config.http).await?;
    if let Some(refusal) = refusal_in(headers) {
        node.note_duplicate(sender(&context, headers), refusal, context.origin.address);
    }
    Ok((StatusCode::NO_CONTENT, [(PROCESS, node.process()?.to_string())]).into_response())
}

/// Keys of a damaged database
///
/// If all nodes have lost their databases, each asks the others for the keys that it cannot read.
#[utoipa::path(
    post, path = "/v1/raft/keys", operation_id = "raftKeys", tag = "raft (internal)",
    request_body(content = RawValue, content_type = "application/octet-stream"),
    responses(
        (status = 200, body = RawValue, content_type = "application/octet-stream", description = "the readable part of the range in this node's quarantined database"),
    ),
)]
pub(crate) async fn keys(context: RequestContext, request: Request) -> Result<Response, HttpError> {
    let node = context.allow_peer()?;
    let (head, body) = request.into_parts();
    let body = extract::body(&head.headers, body, VOTE_MAX, &context.config.http).await?;
    Ok(Body::from_stream(Pieces(node.peer_keys(body)?)).into_response())
}

parameters! {
    SnapshotParameters {
        /// the body is only the header of the snapshot: return how many of its chunks arrived already
        ask: Option<bool>,
        /// the body is the header and the missing chunks
        resume: Option<bool>,
    }
}

/// A snapshot from the leader
///
/// If the connection breaks, the chunks that have arrived are kept. The sender asks how many there
/// are, and continues after them.
#[utoipa::path(
    post, path = "/v1/raft/snapshot", operation_id = "raftSnapshot", tag = "raft (internal)",
    params(
        SnapshotParameters,
    ),
    request_body(content = RawValue, content_type = "application/octet-stream"),
    responses(
        (status = 200, body = RawValue, content_type = "application/octet-stream", description = "installed; term and index of its last entry"),
        (status = 413, description = "`too-large`: the header"),
        (status = 422, description = "`unprocessable`: the snapshot is corrupt"),
        (status = 503, description = "`draining`"),
        (status = 507, description = "`no-space`"),
    ),
)]
pub(crate) async fn snapshot(
    context: RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let node = context.allow_peer()?;
    let (head, body) = request.into_parts();
    let SnapshotParameters { ask, resume } = query(&head.uri)?;
    if ask == Some(true) {
        let body = extract::body(&head.headers, body, HEADER_MAX, &context.config.http).await?;
        return Ok(node.peer_snapshot_kept(&body).await?.into_response());
    }
    Ok(node.peer_snapshot(body.into_data_stream(), resume == Some(true)).await?.into_response())
}

/// A command forwarded by a follower
#[utoipa::path(
    post, path = "/v1/raft/propose", operation_id = "raftPropose", tag = "raft (internal)",
    request_body(content = RawValue, content_type = "application/octet-stream"),
    responses(
        (status = 200, body = RawValue, content_type = "application/octet-stream", description = "the result of the command"),
        (status = 503, description = "`draining`"),
    ),
)]
pub(crate) async fn propose(
    context: RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let node = context.allow_peer()?;
    // Nothing was proposed yet, so the follower can safely ask the next leader.
    let _permit = admission::shutdown_permit(&context)?;
    let (head, body) = request.into_parts();
    let body = extract::body(&head.headers, body, FORWARDED_MAX, &context.config.http).await?;
    Ok(node.peer_propose(body).await?.into_response())
}
