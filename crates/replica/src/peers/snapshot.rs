//! Snapshots between nodes. The body of the request has a header with the description of the
//! snapshot, and then the chunks of a pinned checkpoint, each after its length.
//!
//! If the connection breaks, the receiver keeps the chunks that have arrived, and the sender keeps
//! the checkpoint pinned. The sender then asks, with the header alone, how many chunks have
//! arrived, and continues after them. A receiver that was restarted has none.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use http_body_util::StreamBody;
use hyper::body::Frame;
use reqwest::StatusCode;
use tokio::sync::mpsc;

use super::Dialer;
use crate::tasks;
use raft::message::{Envelope, Message, SnapshotMeta};
use raft::types::{Index, LogId, NodeId, Rules, Term};
use store::{DbState, Disk, Identity, PinnedCheckpoint, Receiver, StoreError, Throttle};
use wire::Address;

/// Chunks that are read ahead of the connection.
const READ_AHEAD: usize = 2;
/// Consecutive attempts without progress after which a transfer is aborted.
const ATTEMPTS: u32 = 5;
/// The initial backoff, which doubles with each attempt.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Largest accepted chunk.
const CHUNK_MAX: usize = 32 << 20;
/// Largest accepted description.
const META_MAX: usize = 64 << 10;

/// The result of sending a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotOutcome {
    /// The peer installed the snapshot, which ends with this entry.
    Installed(LogId),
    /// The peer found corruption in the snapshot, so the database of this node must be corrupt.
    Damaged,
    /// The peer does not want the snapshot or has no space for it.
    Refused,
    /// The snapshot did not arrive.
    Lost,
}

enum Sent {
    Answered(Bytes),
    Refused(StatusCode),
    Broken,
}

pub(super) async fn send_snapshot(
    client: &Dialer,
    us: Address,
    to: NodeId,
    url: &str,
    (term, meta): (Term, &SnapshotMeta),
    pinned: PinnedCheckpoint,
    resumed: &::metrics::Counter,
) -> SnapshotOutcome {
    let head = head(us, to, (term, pinned.state().rules), meta);
    let pinned = Arc::new(pinned);
    let url = format!("{url}/v1/raft/snapshot");
    let mut next = 0;
    let mut idle_attempts = 0;
    loop {
        let query = if next == 0 { "" } else { "?resume=true" };
        match send(client, &format!("{url}{query}"), &head, &pinned, next).await {
            Sent::Answered(mut answer) => {
                let (term, index) = (answer.try_get_u64_le(), answer.try_get_u64_le());
                let (Ok(term), Ok(index)) = (term, index) else { return SnapshotOutcome::Lost };
                return SnapshotOutcome::Installed(LogId { term: Term(term), index: Index(index) });
            }
            Sent::Refused(StatusCode::UNPROCESSABLE_ENTITY) => return SnapshotOutcome::Damaged,
            Sent::Refused(_) => return SnapshotOutcome::Refused,
            Sent::Broken => {}
        }
        let before = next;
        next = loop {
            if idle_attempts == ATTEMPTS {
                return SnapshotOutcome::Lost;
            }
            tokio::time::sleep(RETRY_PAUSE * 2_u32.pow(idle_attempts)).await;
            idle_attempts += 1;
            match answered(client.post(format!("{url}?ask=true")).body(head.clone())).await {
                Sent::Answered(mut kept) => {
                    let Ok(kept) = kept.try_get_u64_le() else { return SnapshotOutcome::Lost };
                    break kept;
                }
                // The peer has not noticed yet that the old connection broke.
                Sent::Refused(StatusCode::SERVICE_UNAVAILABLE) | Sent::Broken => {}
                Sent::Refused(_) => return SnapshotOutcome::Refused,
            }
        };
        if next > before {
            idle_attempts = 0;
            resumed.increment(1);
        }
    }
}

/// Sends the chunks from `first` on.
async fn send(
    client: &Dialer,
    url: &str,
    head: &Bytes,
    pinned: &Arc<PinnedCheckpoint>,
    first: u64,
) -> Sent {
    let (sender, receiver) = mpsc::channel::<Bytes>(READ_AHEAD);
    let (head, pinned) = (head.clone(), Arc::clone(pinned));
    // Pages may have to be read from the disk, which would block the async runtime.
    let reading = tasks::spawn_blocking(move || {
        sender.blocking_send(head).ok()?;
        for index in first.. {
            let chunk = pinned.chunk(index).ok()??;
            let len = u32::try_from(chunk.len()).ok()?;
            sender.blocking_send(Bytes::copy_from_slice(&len.to_le_bytes())).ok()?;
            sender.blocking_send(chunk).ok()?;
        }
        Some(())
    });
    let body = reqwest::Body::wrap(StreamBody::new(Chunks(receiver)));
    let sent = answered(client.post(url).body(body)).await;
    drop(reading.await);
    sent
}

async fn answered(request: reqwest::RequestBuilder) -> Sent {
    let Ok(response) = request.send().await else { return Sent::Broken };
    if !response.status().is_success() {
        return Sent::Refused(response.status());
    }
    response.bytes().await.map_or(Sent::Broken, Sent::Answered)
}

/// The header begins with an ordinary packet, so that the receiver notices a wrong cluster or node
/// at once. The description follows after its length.
fn head(us: Address, to: NodeId, (term, rules): (Term, Rules), meta: &SnapshotMeta) -> Bytes {
    let message = Message::Heartbeat { commit: Index(0), read_seq: 0 };
    let envelope = Envelope { from: us.node, to, term, message };
    let mut out = BytesMut::from(&wire::encode(us, &envelope, 0, rules)[..]);
    let meta = wire::encode_snapshot_meta(meta);
    out.put_u32_le(u32::try_from(meta.len()).expect("a description is small"));
    out.extend_from_slice(&meta);
    out.freeze()
}

struct Chunks(mpsc::Receiver<Bytes>);

impl futures_util::Stream for Chunks {
    type Item = Result<Frame<Bytes>, std::convert::Infallible>;

    fn poll_next(
        mut self: std::pin::Pin<&mut Self>,
        context: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<Self::Item>> {
        self.0.poll_recv(context).map(|chunk| chunk.map(|chunk| Ok(Frame::data(chunk))))
    }
}

/// Why a snapshot was not received.
#[derive(Debug, thiserror::Error)]
pub enum IncomingError {
    /// The stream is for another cluster or node, or is not a snapshot.
    #[error(transparent)]
    Wire(#[from] wire::WireError),
    /// The stream has the wrong format or ended early.
    #[error("incomplete snapshot: {0}")]
    Malformed(String),
    /// The format is right, but a checksum is not: the sender's file is corrupt.
    #[error("the snapshot is corrupt: {0}")]
    Damaged(String),
    /// The disk of this node failed, which is fatal.
    #[error(transparent)]
    Store(StoreError),
}

/// A snapshot that is being received. The caller pushes bytes as they arrive.
#[derive(Debug)]
pub struct Incoming {
    us: Address,
    disk: Arc<dyn Disk>,
    path: PathBuf,
    map_max: u64,
    buffer: BytesMut,
    head: Option<SnapshotHead>,
    /// The stream was restarted, and its header has not arrived yet.
    resumed: bool,
    receiver: Option<Receiver>,
    throttle: Arc<dyn Throttle>,
}

impl Incoming {
    /// Writes the snapshot to `path`.
    #[must_use]
    pub fn new(
        us: Address,
        disk: Arc<dyn Disk>,
        path: PathBuf,
        map_max: u64,
        throttle: Arc<dyn Throttle>,
    ) -> Self {
        let buffer = BytesMut::new();
        Self {
            us,
            disk,
            path,
            map_max,
            buffer,
            head: None,
            resumed: false,
            receiver: None,
            throttle,
        }
    }

    /// Continues with a new stream, which has the same header and the missing chunks.
    #[must_use]
    pub fn resume(mut self) -> Self {
        self.buffer.clear();
        self.resumed = true;
        self
    }

    /// The number of chunks received of the snapshot with the header `head`; 0 if `kept` is another
    /// snapshot or `None`.
    ///
    /// # Errors
    /// `head` is not a header, or is for another node.
    pub fn kept(us: Address, head: &[u8], kept: Option<&Self>) -> Result<u64, IncomingError> {
        let mut buffer = BytesMut::from(head);
        let requested = split_head(us, &mut buffer)?.filter(|_| buffer.is_empty());
        let requested =
            requested.ok_or_else(|| IncomingError::Malformed("expected only a header".into()))?;
        let ours = kept.filter(|kept| kept.head.as_ref() == Some(&requested));
        Ok(ours.and_then(|kept| kept.receiver.as_ref()).map_or(0, Receiver::next))
    }

    /// Receives the next bytes. This blocks on the disk.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), IncomingError> {
        self.buffer.extend_from_slice(bytes);
        if (self.head.is_none() || self.resumed) && !self.take_head()? {
            return Ok(());
        }
        while let Some(len) = self.buffer.first_chunk::<4>() {
            let len = usize::try_from(u32::from_le_bytes(*len)).unwrap_or(usize::MAX);
            if len > CHUNK_MAX {
                return Err(IncomingError::Malformed("a chunk exceeds the size limit".into()));
            }
            if self.buffer.len() < 4 + len {
                break;
            }
            self.buffer.advance(4);
            let chunk = self.buffer.split_to(len);
            self.receiver()?.push(&chunk).map_err(damaged)?;
        }
        Ok(())
    }

    fn take_head(&mut self) -> Result<bool, IncomingError> {
        let Some(head) = split_head(self.us, &mut self.buffer)? else { return Ok(false) };
        if self.head.as_ref().is_some_and(|before| *before != head) {
            return Err(IncomingError::Malformed(
                "the stream continues with another snapshot".into(),
            ));
        }
        self.head = Some(head);
        self.resumed = false;
        Ok(true)
    }

    fn receiver(&mut self) -> Result<&mut Receiver, IncomingError> {
        if self.receiver.is_none() {
            let identity = Identity {
                cluster: self.us.cluster,
                node: self.us.node,
                incarnation: self.us.incarnation,
            };
            let receiver = Receiver::create(self.disk.clone(), &self.path, identity, self.map_max)
                .map_err(damaged)?;
            self.receiver = Some(receiver.throttled(self.throttle.clone()));
        }
        Ok(self.receiver.as_mut().expect("just made"))
    }

    /// Verifies the whole snapshot and makes it durable. Returns the sender, its term, the
    /// description, the state of the database and its path.
    pub fn finish(self) -> Result<(NodeId, Term, SnapshotMeta, DbState, PathBuf), IncomingError> {
        let (Some((from, term, meta)), Some(receiver)) = (self.head, self.receiver) else {
            return Err(IncomingError::Malformed("it ended before its first chunk".into()));
        };
        if !self.buffer.is_empty() {
            return Err(IncomingError::Malformed("it ended inside a chunk".into()));
        }
        let state = receiver.finish().map_err(damaged)?;
        if state.applied != meta.last {
            return Err(IncomingError::Damaged("its state does not match its header".into()));
        }
        Ok((from, term, meta, state, self.path))
    }
}

/// What the header of a snapshot says: the sender, its term and the description.
pub type SnapshotHead = (NodeId, Term, SnapshotMeta);

/// Removes the header from the front of the buffer. `None`: it has not arrived completely.
///
/// # Errors
/// It is not a header, or is for another node.
pub fn split_head(
    us: Address,
    buffer: &mut BytesMut,
) -> Result<Option<SnapshotHead>, IncomingError> {
    let mut ahead = buffer.clone();
    let Some(packet) = wire::decode(us, &mut ahead)? else { return Ok(None) };
    let Some(len) = ahead.first_chunk::<4>() else { return Ok(None) };
    let len = usize::try_from(u32::from_le_bytes(*len)).unwrap_or(usize::MAX);
    if len > META_MAX {
        return Err(IncomingError::Malformed("the header exceeds the size limit".into()));
    }
    ahead.advance(4);
    let Some(meta) = ahead.get(..len) else { return Ok(None) };
    let meta = wire::decode_snapshot_meta(meta)?;
    ahead.advance(len);
    let wire::Content::Protocol(envelope) = packet.content else {
        return Err(IncomingError::Malformed("unexpected first message".into()));
    };
    *buffer = ahead;
    Ok(Some((envelope.from, envelope.term, meta)))
}

/// Attributes corruption in received data to the sender, and all other errors to this node.
fn damaged(error: StoreError) -> IncomingError {
    match error {
        StoreError::Corrupt { .. } | StoreError::Foreign { .. } | StoreError::Outdated { .. } => {
            IncomingError::Damaged(error.to_string())
        }
        error @ (StoreError::Full { .. }
        | StoreError::Replaced { .. }
        | StoreError::Duplicate { .. }
        | StoreError::Locked { .. }
        | StoreError::BeingRead { .. }
        | StoreError::Invalid { .. }
        | StoreError::Ended
        | StoreError::OverBudget
        | StoreError::Io { .. }) => IncomingError::Store(error),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use raft::types::{ClusterId, Membership};
    use store::{Db, Tree, Unthrottled};
    use testing::SimDisk;
    use testing::empty_db;

    const PATH: &str = "/db.new";

    /// A database of a few chunks on its first durable checkpoint.
    fn checkpoint() -> Db {
        let mut db = empty_db();
        let mut txn = db.begin();
        for number in 0..40_u8 {
            txn.put(Tree::Kv, &[number], &vec![number; 40_000]).expect("room");
        }
        txn.state_mut().applied = LogId { term: Term(2), index: Index(9) };
        txn.commit().expect("whole");
        let job = db.begin_checkpoint().expect("begun").expect("something to write");
        drop(db.finish_checkpoint(job.run().expect("written")).expect("durable"));
        db
    }

    /// The stream that sends the chunks from `first` on, with the header.
    fn stream(pinned: &PinnedCheckpoint, term: u64, first: u64) -> Vec<u8> {
        let us =
            Address { cluster: ClusterId(7), node: NodeId(1), incarnation: 1, rules: Rules::FIRST };
        let membership = Membership::of(BTreeMap::from([(NodeId(1), "http://1".into())]));
        let meta = SnapshotMeta { last: pinned.state().applied, membership };
        let mut bytes = head(us, NodeId(2), (Term(term), Rules::FIRST), &meta).to_vec();
        for index in first..pinned.chunks() {
            let chunk = pinned.chunk(index).expect("readable").expect("in range");
            bytes.extend_from_slice(&u32::try_from(chunk.len()).expect("small").to_le_bytes());
            bytes.extend_from_slice(&chunk);
        }
        bytes
    }

    fn them() -> Address {
        Address { cluster: ClusterId(7), node: NodeId(2), incarnation: 5, rules: Rules::FIRST }
    }

    fn incoming() -> Incoming {
        Incoming::new(
            them(),
            Arc::new(SimDisk::new(2)),
            PATH.into(),
            64 << 20,
            Arc::new(Unthrottled),
        )
    }

    #[test]
    fn a_snapshot_goes_on_from_every_place() {
        let mut db = checkpoint();
        let pinned = db.pin().expect("a checkpoint");
        assert!(pinned.chunks() > 4, "{}", pinned.chunks());
        let all = stream(&pinned, 3, 0);
        let header = stream(&pinned, 3, pinned.chunks());
        for cut in (0..all.len()).step_by(37_001).chain([all.len() - 1]) {
            let mut one = incoming();
            one.push(&all[..cut]).expect("the beginning of it");
            let kept = Incoming::kept(them(), &header, Some(&one)).expect("a header");
            let mut again = one.resume();
            again.push(&stream(&pinned, 3, kept)).expect("the rest of it");
            let (from, term, meta, state, _) = again.finish().expect("whole");
            assert_eq!((from, term, meta.last), (NodeId(1), Term(3), state.applied));
            assert_eq!(state, *pinned.state());
        }
    }

    #[test]
    fn only_the_same_snapshot_goes_on() {
        let mut db = checkpoint();
        let pinned = db.pin().expect("a checkpoint");
        let (all, chunks) = (stream(&pinned, 3, 0), pinned.chunks());
        let mut one = incoming();
        one.push(&all[..all.len() / 2]).expect("the beginning of it");
        let of_term = |term| stream(&pinned, term, chunks);
        assert!(Incoming::kept(them(), &of_term(3), Some(&one)).expect("a header") > 1);
        assert_eq!(Incoming::kept(them(), &of_term(4), Some(&one)).expect("a header"), 0);
        assert_eq!(Incoming::kept(them(), &of_term(3), None).expect("a header"), 0);
        assert!(Incoming::kept(them(), &all, Some(&one)).is_err(), "more than a header");
        let mut again = one.resume();
        let other = again.push(&stream(&pinned, 4, 1));
        assert!(matches!(other, Err(IncomingError::Malformed(_))), "{other:?}");
        let mut fresh = incoming();
        let gap = fresh.push(&stream(&pinned, 3, 1));
        assert!(matches!(gap, Err(IncomingError::Damaged(_))), "{gap:?}");
    }
}
