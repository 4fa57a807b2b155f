//! `GET /v1/backup`: the whole store as one file. `GET /v1/backups`: continuous backups.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt as _;
use tokio::sync::mpsc;

use super::keys::RawValue;
use crate::declared::{Declared, routes};
use api::answers::{Archives, BackupRequested, BackupsBody, NodeBackups};
use credentials::auth::{Permission, Verb};
use mmapd_http::request::parameters::{Waiting, parameters, query};
use mmapd_http::request::policy::PeerPort;
use mmapd_http::request::problem::HttpError;
use mmapd_http::request::schemas;
use replica::node::backup::Description;
use replica::node::{Consistency, RELAYED};
use service::peer_requests::{ArchivesRequest, BackupsRequest, PeerRequest, ask};
use service::reads::ReadOptions;
use service::{ApiError, Operation, RequestContext, backups};

pub(crate) fn routes() -> Vec<Declared> {
    vec![
        Declared::other(routes!(backup)),
        Declared::other(routes!(status, request_full)).on_peer_port(PeerPort::Reads),
        Declared::other(routes!(archives)).on_peer_port(PeerPort::Reads),
        Declared::other(routes!(node_status)).on_peer_port(PeerPort::Reads),
    ]
}

parameters! {
    BackupParameters {
        /// `linearizable` (default), or `stale`: the current state of this replica
        #[param(inline, value_type = Option<schemas::ConsistencyText>)]
        consistency: Option<Consistency>,
        /// how long to wait for a leader to confirm, such as `5s`
        #[param(inline, value_type = Option<schemas::DurationText>)]
        timeout: Option<Duration>,
    }
}

/// Back up the store
///
/// Streams all keys of this node at one revision as one file for `mmapd restore`. Requests are
/// served meanwhile. The backup has every write that was acknowledged before it began, unless
/// `consistency=stale` asks for the current state of this replica. The file ends with a count and a
/// checksum, so that a truncated one is rejected.
#[utoipa::path(
    get, path = "/v1/backup", operation_id = "backup", tag = "operations",
    params(
        BackupParameters,
    ),
    responses(
        (status = 200, content_type = "application/vnd.mmapd.backup", body = RawValue, description = "the backup",
            headers(
                ("mmapd-revision" = u64, description = "the revision that the backup holds"),
                ("mmapd-digest" = String, description = "the checksum of all keys, in hexadecimal"),
            )),
        (status = 422, description = "`unprocessable`: `consistency=lease` without `raft.lease`"),
        (status = 500, description = "`damaged`: this node's database is corrupt; use another node"),
        (status = 503, description = "`no-leader`, `rebuilding`; `draining`: the node is shutting down, or its disk is too slow"),
    ),
)]
pub(crate) async fn backup(
    context: RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let BackupParameters { consistency, timeout } = query(request.uri())?;
    let reader = backups::authorize(&context)?;
    let options = ReadOptions::new(consistency.unwrap_or_default(), context.timeout(timeout)?);
    let backups::Download {
        description: Description { revision, digest, .. }, pieces, charge, ..
    } = backups::begin(&context, &reader, options).await?;
    let headers = [
        (HeaderName::from_static("mmapd-revision"), revision.to_string()),
        (HeaderName::from_static("mmapd-digest"), format!("{digest:032x}")),
        (header::CONTENT_TYPE, "application/vnd.mmapd.backup".to_owned()),
        (header::CONTENT_DISPOSITION, format!("attachment; filename=\"mmapd-{revision}.backup\"")),
    ];
    let pieces = Pieces(pieces).inspect(move |_| {
        let _held = &charge;
    });
    Ok((headers, Body::from_stream(pieces)).into_response())
}

/// Status of continuous backups
///
/// Returns the ranges that the last check of the archive found restorable, the upload lag and the
/// last verification. The leader uploads, so a follower returns the leader's response.
#[utoipa::path(
    get, path = "/v1/backups", operation_id = "getBackups", tag = "operations",
    responses(
        (status = 200, body = BackupsBody, description = "the status; `url` is null if continuous backups are disabled"),
        (status = 503, description = "`no-leader`"),
    ),
)]
pub(crate) async fn status(
    context: RequestContext,
    request: Request,
) -> Result<Json<BackupsBody>, HttpError> {
    from_leader(&context, request, &BackupsRequest, || context.backup_threads.status()).await
}

/// Archives at the backup URL
///
/// Lists the archives of this cluster, its predecessors and any other cluster at `backup.url`, as of
/// the leader's last check. No cluster deletes another's archive.
#[utoipa::path(
    get, path = "/v1/backups/archives", operation_id = "listArchives", tag = "operations",
    responses(
        (status = 200, body = Archives, description = "the archives; none if backups are disabled or the leader has no recent listing"),
        (status = 503, description = "`no-leader`"),
    ),
)]
pub(crate) async fn archives(
    context: RequestContext,
    request: Request,
) -> Result<Json<Archives>, HttpError> {
    from_leader(&context, request, &ArchivesRequest, || context.backup_threads.archives()).await
}

/// Responds with `local` on the leader. A follower sends `relayed` to the leader.
async fn from_leader<R: PeerRequest>(
    context: &RequestContext,
    request: Request,
    relayed: &R,
    local: impl FnOnce() -> R::Response,
) -> Result<Json<R::Response>, HttpError> {
    context.allow(&[Permission::all(Verb::Observe)])?;
    query::<()>(request.uri())?;
    let leader = context.node().status().leader;
    if leader == Some(context.node().id()) {
        return Ok(Json(local()));
    }
    let leader = leader.filter(|_| !request.headers().contains_key(RELAYED));
    let not_reported = ApiError::NoLeader("the leader did not report its backups");
    let Some(leader) = leader else { return Err(not_reported.into()) };
    ask(context, leader, relayed).await.map(Json).or(Err(HttpError(not_reported)))
}

/// Take a full backup now
///
/// Makes the leader upload a full backup to the archive. If the archive's directory is missing, it is
/// created again. Follow the progress with `GET /v1/backups`.
#[utoipa::path(
    post, path = "/v1/backups", operation_id = "requestBackup", tag = "operations",
    params(Waiting),
    responses(
        (status = 202, body = BackupRequested, description = "the request is stored"),
        (status = 422, description = "`unprocessable`: continuous backups are disabled"),
        (status = 503, description = "`no-leader`"),
        (status = 504, description = "`outcome-unknown`"),
    ),
)]
pub(crate) async fn request_full(
    context: RequestContext,
    request: Request,
) -> Result<(StatusCode, Json<BackupRequested>), HttpError> {
    let operation = Operation::authorize(&context)?;
    let Waiting { timeout } = query(request.uri())?;
    let after_revision = backups::request_full(&operation.with_timeout(timeout)?).await?;
    Ok((StatusCode::ACCEPTED, Json(BackupRequested { after_revision })))
}

/// This node's part in continuous backups
///
/// Returns the URL and the recipients in this node's own configuration, and whether it can use the
/// archive. The leader asks each voter for this.
#[utoipa::path(
    get, path = "/v1/backups/node", operation_id = "getNodeBackups", tag = "operations",
    responses((status = 200, body = NodeBackups, description = "this node's status")),
)]
pub(crate) async fn node_status(
    context: RequestContext,
    request: Request,
) -> Result<Json<NodeBackups>, HttpError> {
    context.allow(&[Permission::all(Verb::Observe)])?;
    query::<()>(request.uri())?;
    let unused = || NodeBackups { node: context.node().id(), ..NodeBackups::default() };
    Ok(Json(context.backup_threads.node_status().unwrap_or_else(unused)))
}

/// Pieces of a body that a thread reads.
pub(super) struct Pieces(pub(super) mpsc::Receiver<backups::Piece>);

impl futures_util::Stream for Pieces {
    type Item = backups::Piece;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<backups::Piece>> {
        self.0.poll_recv(cx)
    }
}
