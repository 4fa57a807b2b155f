//! `GET /v1/backup`: the whole store as one file.
//!
//! A backup pins the pages of a checkpoint, so that the database cannot reuse them. Therefore a
//! client that stops reading is cut off. After any failure the connection is closed before the end
//! of the body, so the file lacks its end too, and `mmapd restore` refuses it.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderName, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use tokio::sync::mpsc;
use utoipa_axum::routes;

use super::keys::RawValue;
use crate::http::declared::Declared;
use crate::http::request::access_log::log_late;
use crate::http::request::parameters::{Reading, parameters, query};
use crate::http::request::{ApiError, Edge, Need, Verb};
use crate::node::backup::{Backup, Description};
use crate::node::{BackupRefused, Consistency, Handle};
use crate::tasks;

pub(crate) fn routes() -> Vec<Declared> {
    vec![Declared::other(routes!(backup))]
}

/// Pieces that are read ahead of the connection. Each has up to 256 KiB.
const READ_AHEAD: usize = 2;
/// How long a client may read nothing.
const STALL_LIMIT: Duration = Duration::from_secs(60);

parameters! {
    BackupParameters {
        /// `linearizable` (default), or `stale`: the current state of this replica
        #[param(value_type = Option<String>)]
        consistency: Option<Consistency>,
        /// how long to wait for a leader to confirm, such as `5s`
        #[param(value_type = Option<String>)]
        timeout: Option<Duration>,
    }
}

/// Back up the store
///
/// Streams all keys of this node at one revision as one file for `mmapd restore`. Requests are
/// served meanwhile. The backup has every write that was acknowledged before it began, unless
/// `consistency=stale` asks for the current state of this replica. The file ends with a count and a
/// checksum, so that a truncated one is refused.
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
pub(crate) async fn backup(edge: Edge, request: Request) -> Result<Response, ApiError> {
    let BackupParameters { consistency, timeout } = query(request.uri())?;
    let (Description { revision, digest, .. }, _, pieces) =
        edge.begin_backup(consistency, timeout).await?;
    let headers = [
        (HeaderName::from_static("mmapd-revision"), revision.to_string()),
        (HeaderName::from_static("mmapd-digest"), format!("{digest:032x}")),
        (header::CONTENT_TYPE, "application/vnd.mmapd.backup".to_owned()),
        (header::CONTENT_DISPOSITION, format!("attachment; filename=\"mmapd-{revision}.backup\"")),
    ];
    Ok((headers, Body::from_stream(Pieces(pieces))).into_response())
}

/// A backup holds all keys.
pub(crate) fn backup_needs() -> [Need; 2] {
    [Need::all(Verb::Read), Need::all(Verb::Operate)]
}

impl Edge {
    /// Returns what the backup has, the number of its pieces, and these.
    pub(crate) async fn begin_backup(
        &self,
        consistency: Option<Consistency>,
        timeout: Option<Duration>,
    ) -> Result<(Description, u64, mpsc::Receiver<Piece>), ApiError> {
        let needs = backup_needs();
        self.allow(&needs)?;
        drop(self.view(&Reading { consistency, timeout, ..Reading::default() }).await?);
        let mut backup = self.handle.backup().await?;
        // Once the body has begun, an error can only break it off.
        let verified = tasks::spawn_blocking(move || backup.verify_if_suspect().map(|()| backup));
        let backup = verified.await.map_err(|_| BackupRefused::Stopping)??;
        let (description, count) = (backup.description().clone(), backup.pieces());
        let (sender, pieces) = mpsc::channel(READ_AHEAD);
        tasks::spawn(send(backup, sender, self.handle.clone(), self.until_revoked(needs.into())));
        Ok((description, count, pieces))
    }
}

impl From<BackupRefused> for ApiError {
    fn from(error: BackupRefused) -> Self {
        match error {
            BackupRefused::Rebuilding => Self::Rebuilding,
            BackupRefused::Stopping => Self::Draining("this node is shutting down".into()),
            BackupRefused::TooSlow => Self::Draining("no checkpoint was durable in time".into()),
        }
    }
}

type Piece = io::Result<Bytes>;

/// Reads the backup piece by piece and sends it, until it is complete, the client is too slow, or
/// the node stops, or the client loses the right to it.
async fn send(
    mut backup: Backup,
    sender: mpsc::Sender<Piece>,
    handle: Handle,
    revoked: impl Future<Output = ApiError>,
) {
    let sending = async {
        loop {
            // Pages may have to be read from the disk, which would block the async runtime.
            let read = tasks::spawn_blocking(move || {
                let piece = backup.piece();
                (backup, piece)
            });
            let piece = match read.await {
                Ok((rest, Ok(Some(piece)))) => {
                    backup = rest;
                    piece
                }
                Ok((_, Ok(None))) => return None,
                Ok((_, Err(error))) => return Some(error.to_string()),
                Err(error) => return Some(error.to_string()),
            };
            match tokio::time::timeout(STALL_LIMIT, sender.send(Ok(piece))).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Some("the client went away".to_owned()),
                Err(_) => return Some("the client took nothing for too long".to_owned()),
            }
        }
    };
    let failed = tokio::select! {
        failed = sending => failed,
        () = handle.stopped() => Some("this node is shutting down".to_owned()),
        _ = revoked => Some("its client may not read it any more".to_owned()),
    };
    if let Some(why) = failed {
        log_late!(warn, handle.trace(), %why, "a backup was not sent completely");
        // The backup is dropped by now and pins nothing, so this may wait for the client.
        drop(sender.send(Err(io::Error::other(why))).await);
    }
}

/// Pieces of a body that a thread reads.
pub(super) struct Pieces(pub(super) mpsc::Receiver<Piece>);

impl futures_util::Stream for Pieces {
    type Item = Piece;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Piece>> {
        self.0.poll_recv(context)
    }
}
