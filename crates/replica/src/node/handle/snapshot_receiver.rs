//! Receives snapshots from leaders, one at a time, because they share one file.
//!
//! A sender can disappear without closing its connection, after a power loss or a hang. The next
//! leader must then send its own snapshot, and may lack a quorum until this node has it. So a
//! transfer is aborted after an idle timeout, or immediately when a leader with a newer term starts
//! one.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::TryStreamExt as _;
use tokio::sync::{OwnedMutexGuard, mpsc, watch};
use tokio::time::timeout;

use super::{ByteStream, Handle, PeerError};
use crate::node::runtime::task::Waiter;
use crate::node::runtime::throttle::{DiskThrottle, ReceiveThrottle};
use crate::peers::{Incoming, IncomingError, SnapshotHead, split_head};
use crate::tasks;
use engine::{Arrivals, Arrived, Event};
use raft::message::SnapshotMeta;
use raft::types::{NodeId, Term};
use store::db::discard;
use store::{DbState, Throttle};

/// Chunks of a snapshot that wait for the disk.
const AHEAD: usize = 4;
/// Idle timeout of a transfer. The sender then resumes with the missing chunks.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// How long an aborted transfer may take to release the file. It may still be writing a chunk.
const YIELD_MAX: Duration = Duration::from_secs(5);
/// How often the verification of a snapshot is reported as progress.
const VERIFICATION_STEP: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(crate) struct SnapshotReceiver {
    file: Arc<tokio::sync::Mutex<SnapshotFile>>,
    /// The last transfer that locked the file.
    last: Mutex<Option<Transfer>>,
}

/// Where a received snapshot is written.
#[derive(Debug)]
struct SnapshotFile {
    path: PathBuf,
    /// The partial snapshot of an interrupted transfer.
    kept: Option<Incoming>,
    /// The last snapshot ran out of disk space. Kept for a sender that lost the connection before
    /// reading that response.
    is_full: bool,
    throttle: Arc<dyn Throttle>,
}

#[derive(Debug)]
struct Transfer {
    head: SnapshotHead,
    /// Ends the transfer.
    end: watch::Sender<bool>,
}

impl SnapshotReceiver {
    pub(crate) fn new(path: PathBuf, throttle: &Arc<DiskThrottle>) -> Self {
        let throttle = Arc::new(ReceiveThrottle(Arc::clone(throttle)));
        let file = SnapshotFile { path, kept: None, is_full: false, throttle };
        Self { file: Arc::new(tokio::sync::Mutex::new(file)), last: Mutex::default() }
    }

    /// Locks the file. Aborts the transfer that holds it if `supersedes` returns `true` for its
    /// header.
    async fn lock(
        &self,
        supersedes: impl Fn(&SnapshotHead) -> bool,
    ) -> Result<OwnedMutexGuard<SnapshotFile>, PeerError> {
        if let Ok(file) = Arc::clone(&self.file).try_lock_owned() {
            return Ok(file);
        }
        let busy = || PeerError::Unavailable("another snapshot is being received".into());
        let ends = match &*self.last.lock().unwrap_or_else(PoisonError::into_inner) {
            Some(transfer) if supersedes(&transfer.head) => !transfer.end.send_replace(true),
            Some(_) | None => return Err(busy()),
        };
        if ends {
            telemetry::log!(INFO, "snapshot transfer aborted: the sender has started another");
        }
        timeout(YIELD_MAX, Arc::clone(&self.file).lock_owned()).await.map_err(|_| busy())
    }

    pub(super) fn is_receiving(&self) -> bool {
        self.file.try_lock().is_err()
    }

    /// Registers the transfer that holds the file, and returns its abort signal.
    fn begin(&self, head: SnapshotHead) -> watch::Receiver<bool> {
        let (end, ended) = watch::channel(false);
        *self.last.lock().unwrap_or_else(PoisonError::into_inner) = Some(Transfer { head, end });
        ended
    }
}

impl Handle {
    /// Handles `POST /v1/raft/snapshot`: a whole snapshot or, with `resume`, the missing rest of
    /// one whose connection broke. Returns the last entry in it once it is installed.
    pub async fn peer_snapshot(
        &self,
        mut body: impl ByteStream,
        resume: bool,
    ) -> Result<Bytes, PeerError> {
        if self.status().alarms.contains(&engine::Alarm::FilesDisplaced) {
            return Err(PeerError::Unavailable(engine::Unavailable::FilesDisplaced.to_string()));
        }
        let shared = self.shared.clone();
        let (head, begun) = read_head(shared.us, &mut body).await?;
        let term = head.1;
        let mut file = shared.snapshots.lock(|(_, older, _)| *older < term).await?;
        let ended = shared.snapshots.begin(head);
        file.is_full = false;
        let kept = file.kept.take();
        let incoming = match kept.filter(|_| resume) {
            Some(kept) => kept.resume(),
            None => {
                let (disk, path) = (shared.disk.clone(), file.path.clone());
                Incoming::new(shared.us, disk, path, shared.map_max, file.throttle.clone())
            }
        };
        let this = self.clone();
        // This runs in a task of its own because the server drops this future when the sender
        // disconnects. The file must stay locked until the received chunks are written and the
        // node is done with it.
        let install = tokio::spawn(async move {
            let (chunks, received) = mpsc::channel(AHEAD);
            let arrivals = this.shared.arrivals.clone();
            let writing = tasks::spawn_blocking(move || write(incoming, received, &arrivals));
            let whole = pump(begun, body, chunks, ended).await;
            let written = writing.await.map_err(|_| stopped())?;
            let finished = match (written, whole) {
                (Ok(incoming), Err(why)) => {
                    file.kept = Some(incoming);
                    return Err(PeerError::Malformed(why.into()));
                }
                (Ok(incoming), Ok(())) => {
                    let mut finishing = tasks::spawn_blocking(|| incoming.finish());
                    // Verifying a large snapshot takes long, and is no stall.
                    loop {
                        match timeout(VERIFICATION_STEP, &mut finishing).await {
                            Ok(finished) => break finished.map_err(|_| stopped())?,
                            Err(_) => this.shared.arrivals.advanced(usize::MAX),
                        }
                    }
                }
                (Err(error), _) => Err(error),
            };
            match finished.map_err(PeerError::from) {
                Ok(snapshot) => this.install(snapshot).await,
                Err(why) => {
                    file.is_full = why == PeerError::NoSpace;
                    if file.is_full {
                        this.shared.space.set(engine::Shortage::Snapshot, true);
                    }
                    // Free the space for the log.
                    discard(&*this.shared.disk, &file.path).map_err(IncomingError::Store)?;
                    Err(why)
                }
            }
        });
        install.await.map_err(|_| stopped())?
    }

    /// Handles `POST /v1/raft/snapshot?ask=true`: returns how many chunks this node has kept of the
    /// snapshot with this header.
    pub async fn peer_snapshot_kept(&self, head: &[u8]) -> Result<Bytes, PeerError> {
        let us = self.shared.us;
        let asked = split_head(us, &mut BytesMut::from(head))?;
        // The sender has lost its connection, although it may still look open on this side.
        let file = self.shared.snapshots.lock(|same| Some(same) == asked.as_ref()).await?;
        if file.is_full {
            return Err(PeerError::NoSpace);
        }
        let kept = Incoming::kept(us, head, file.kept.as_ref())?;
        Ok(Bytes::copy_from_slice(&kept.to_le_bytes()))
    }

    /// Waits until the core has installed or rejected a database.
    pub(super) async fn install(
        &self,
        (from, term, meta, state, path): (NodeId, Term, SnapshotMeta, DbState, PathBuf),
    ) -> Result<Bytes, PeerError> {
        let (waiter, answer) = Waiter::new(Waiter::Snapshot);
        let arrived = Arrived { waiter, from, term, meta, chain: state.chain, path };
        self.deliver(Event::SnapshotArrived(Box::new(arrived))).await?;
        match answer.await.map_err(|_| stopped())? {
            Some(last) => {
                let mut body = BytesMut::with_capacity(16);
                body.put_u64_le(last.term.0);
                body.put_u64_le(last.index.0);
                Ok(body.freeze())
            }
            None if self.shared.space.get().is_exhausted() => Err(PeerError::NoSpace),
            None => {
                Err(PeerError::Unavailable("the snapshot is older than what this node has".into()))
            }
        }
    }
}

fn stopped() -> PeerError {
    PeerError::Unavailable("the node stopped".into())
}

/// The next bytes of a body; `None` at its end.
async fn chunk(body: &mut impl ByteStream) -> Result<Option<Bytes>, &'static str> {
    match timeout(SILENCE_MAX, body.try_next()).await {
        Ok(read) => read.map_err(|_| "the connection broke"),
        Err(_) => Err("no data received for 10 seconds"),
    }
}

/// Reads a body until its header is complete. Returns the header, and all bytes that were read.
async fn read_head(
    us: wire::Address,
    body: &mut impl ByteStream,
) -> Result<(SnapshotHead, Bytes), PeerError> {
    let mut begun = BytesMut::new();
    loop {
        let read = chunk(body).await.map_err(|why| PeerError::Malformed(why.into()))?;
        let read = read.ok_or_else(|| PeerError::Malformed("the header is truncated".into()))?;
        begun.extend_from_slice(&read);
        if let Some(head) = split_head(us, &mut begun.clone())? {
            return Ok((head, begun.freeze()));
        }
    }
}

/// Passes a body to the thread that writes it. The error says why the rest did not arrive.
async fn pump(
    begun: Bytes,
    mut body: impl ByteStream,
    chunks: mpsc::Sender<Bytes>,
    mut ended: watch::Receiver<bool>,
) -> Result<(), &'static str> {
    let passing = async {
        let mut next = Some(begun);
        while let Some(bytes) = next {
            if chunks.send(bytes).await.is_err() {
                return Ok(()); // the writer has failed and reports why
            }
            next = chunk(&mut body).await?;
        }
        Ok(())
    };
    tokio::select! {
        passed = passing => passed,
        Ok(_) = ended.wait_for(|ended| *ended) => Err("superseded by another transfer"),
    }
}

fn write(
    mut incoming: Incoming,
    mut received: mpsc::Receiver<Bytes>,
    arrivals: &Arrivals,
) -> Result<Incoming, IncomingError> {
    let mut bytes = 0_usize;
    while let Some(chunk) = received.blocking_recv() {
        incoming.push(&chunk)?;
        bytes = bytes.saturating_add(chunk.len());
        arrivals.advanced(bytes);
    }
    Ok(incoming)
}
