//! Streams a backup of this node, or requests one for the archive.
//!
//! A backup pins the pages of a checkpoint, so that the database cannot reuse them. Therefore a
//! client that stops reading is cut off. After any failure the connection is closed before the end
//! of the body, so the file lacks its end too, and `mmapd restore` rejects it.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::admission::{self, Charge};
use super::context::RequestContext;
use super::error::ApiError;
use super::operation::Operation;
use super::reads::{ReadOptions, Reader};
use super::{audit, catalog};
use crate::log_late;
use archive::Record;
use credentials::auth::{Permission, Verb};
use replica::node::backup::{Backup, Description};
use replica::node::{BackupUnavailable, Consistency, Handle};
use replica::tasks;
use state::Table;
use store::Frozen;
use store::db::snapshot::CHUNK_MAX;

/// Pieces that are read ahead of the connection. Each has up to 256 KiB.
const READ_AHEAD: usize = 2;

/// How long a client may read nothing.
const STALL_LIMIT: Duration = Duration::from_secs(60);

pub type Piece = io::Result<Bytes>;

/// A backup holds all keys.
/// Checks the permissions for a backup, and records it in the audit log.
pub fn authorize(context: &RequestContext) -> Result<Reader, ApiError> {
    let required = [Permission::all(Verb::Backup)];
    // The audit log names the permissions that the caller has.
    let implying = Permission::implying_backup();
    if implying.iter().all(|permission| context.has(permission)) {
        context.allow(&implying)?;
    } else {
        context.allow(&required)?;
    }
    audit::describe(context, "backup", || format!("member {}", context.handle.id()));
    Reader::for_step(context, required)
}

/// The local state for a long download. Unlike a view, it does not keep the pages that are written
/// meanwhile.
pub async fn freeze(context: &RequestContext, reader: &Reader) -> Result<Frozen, ApiError> {
    let frozen = context.handle.freeze().await?;
    // The caller may have been revoked since its last view.
    reader.newest_view(context)?;
    Ok(frozen)
}

/// A backup that is being sent.
#[derive(Debug)]
pub struct Download {
    pub description: Description,
    /// See [`Backup::estimated_bytes`].
    pub estimated_bytes: u64,
    pub pieces: mpsc::Receiver<Piece>,
    /// The task that sends the pieces. If it is cancelled, they end early without an error.
    pub sender: JoinHandle<()>,
    /// The memory of the download. Keep it as long as `pieces`.
    pub charge: Charge,
}

/// What a paused download holds: the pieces that were read ahead, one that waits to join them, and
/// a buffer with up to a piece and a value.
fn download_bytes(context: &RequestContext) -> u64 {
    let value = context.config.limits.value.min(context.handle.status().db_live_bytes);
    // A backup must be possible with any limits.
    (((READ_AHEAD + 2) * CHUNK_MAX) as u64 + value).min(admission::memory(context).limit() / 4)
}

/// Starts a backup after [`authorize`].
pub async fn begin(
    context: &RequestContext,
    reader: &Reader,
    mut options: ReadOptions,
) -> Result<Download, ApiError> {
    let charge = admission::charge(context, download_bytes(context), &mut options.timeout).await?;
    drop(reader.view(context, options).await?);
    let mut backup = context.handle.backup().await?;
    // The checkpoint is newer than that view, and may contain the caller's revocation.
    drop(reader.newest_view(context)?);
    // Verify first: once the body has begun, an error can only abort it.
    let verified = tasks::spawn_blocking(move || backup.verify_if_suspect().map(|()| backup));
    let backup = verified.await.map_err(|_| BackupUnavailable::Stopping)??;
    let description = backup.description().clone();
    let estimated_bytes = backup.estimated_bytes();
    let (sender, pieces) = mpsc::channel(READ_AHEAD);
    let sender =
        tasks::spawn(send(backup, sender, context.handle.clone(), reader.until_revoked(context)));
    Ok(Download { description, estimated_bytes, pieces, sender, charge })
}

/// Sends the backup until it is complete, the client stalls or loses its permission, or the node
/// stops.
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
                Ok(Err(_)) => return Some("the client disconnected".to_owned()),
                Err(_) => return Some("the client stopped reading".to_owned()),
            }
        }
    };
    let failed = tokio::select! {
        failed = sending => failed,
        () = handle.stopped() => Some("this node is shutting down".to_owned()),
        _ = revoked => Some("the client's permission was revoked".to_owned()),
    };
    if let Some(why) = failed {
        log_late!(WARN, handle.trace(), %why, "a backup was not sent completely");
        // The backup is dropped by now and pins nothing, so this may wait for the client.
        drop(sender.send(Err(io::Error::other(why))).await);
    }
}

/// Makes the leader take a full backup. Returns the revision that the backup will exceed.
pub async fn request_full(operation: &Operation<'_>) -> Result<u64, ApiError> {
    let context = operation.context;
    let handle = &context.handle;
    audit::describe(context, "backup", || "to the archive".into());
    let options = ReadOptions::new(Consistency::Linearizable, operation.time_left());
    let after = operation.reader().view(context, options).await?.applied().0;
    if context.backup_threads.status().url.is_none() {
        let why = "continuous backups are disabled: run `mmapctl backups enable URL`";
        return Err(ApiError::Unprocessable(why.into()));
    }
    let request =
        |record: &mut Record| record.requested_after = record.requested_after.max(Some(after));
    update_record(handle, operation.time_left(), request).await?;
    context.backup_threads.wake();
    Ok(after)
}

/// Ends the advice that a recovery has moved the backups.
pub(crate) async fn confirm_url(handle: &Handle, timeout: Duration) -> Result<(), ApiError> {
    if Record::of(&handle.local_view()?).is_ok_and(|record| record.previous_url.is_some()) {
        update_record(handle, timeout, |record| record.previous_url = None).await?;
    }
    Ok(())
}

async fn update_record(
    handle: &Handle,
    timeout: Duration,
    change: impl Fn(&mut Record),
) -> Result<(), ApiError> {
    let change = |rows: &mut catalog::Rows| {
        let record = rows.get(Record::ROW).map(|row| Record::decode(row)).transpose();
        let mut record =
            record.map_err(|why| ApiError::Unprocessable(why.to_string()))?.unwrap_or_default();
        change(&mut record);
        rows.insert(Bytes::from_static(Record::ROW), record.encode().into());
        Ok(())
    };
    catalog::update(handle, Table::Archive, timeout, change).await
}

impl From<BackupUnavailable> for ApiError {
    fn from(error: BackupUnavailable) -> Self {
        match error {
            BackupUnavailable::Rebuilding => Self::Rebuilding,
            BackupUnavailable::Stopping => Self::shutting_down(),
            BackupUnavailable::TooSlow => {
                Self::Draining("no checkpoint was durable in time".into())
            }
            // With a 503, clients try another node, which may have space.
            BackupUnavailable::NoSpace => {
                Self::Draining("the disk is too full for the checkpoint that a backup needs".into())
            }
        }
    }
}
