//! The interface of a running node to the service layer. Each request goes to the core as a task,
//! and its result returns through a channel. A follower forwards writes to the leader, and its
//! reads wait for a read index.

pub(super) mod batches;
mod displaced;
pub(super) mod duplicates;
pub(super) mod forwarding;
mod handover;
mod leader_probe;
mod maintenance;
mod members;
mod peer_streams;
mod reads;
pub(super) mod renewals;
mod salvage;
mod shutdown;
pub(super) mod snapshot_receiver;
mod witness;
mod writes;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStream;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{Instant, timeout_at};

pub use handover::HandoverError;
pub use maintenance::{BackupUnavailable, DefragRequestError};
pub use reads::{Consistency, ReadError};
pub use writes::FORWARDED_MAX;

use super::runtime::disk_space::DiskSpace;
use super::runtime::foreign_clusters::ForeignClusters;
use super::runtime::inbox::Inbox;
use super::runtime::preloads::Preloads;
use super::runtime::scrub::ScrubRequest;
use super::runtime::settings_mirror::SettingsMirror;
use super::runtime::status::Status;
use super::runtime::task::Task;
use super::runtime::throttle::DiskThrottle;
use super::runtime::watchdog::Relief;
use super::watch::{Changes, WatchAdmission, WatchPermit};
use crate::peers::Peers;
use batches::Batches;
use duplicates::Duplicates;
use engine::bootstrap::InitialMember;
use engine::{AccountsMirror, Process, Refusal, Unavailable};
use forwarding::ForwardedRenewals;
use raft::types::{ClusterId, NodeId};
use renewals::Renewals;
use snapshot_receiver::SnapshotReceiver;
use store::{Disk, Published};
use telemetry::logs::Trace;
use wire::Address;

/// Retry interval while there is no leader. A leader change ends the wait early.
const LEADER_POLL: Duration = Duration::from_millis(50);

/// A handle to a running node: cheap to clone, safe to share.
#[derive(Clone)]
pub struct Handle {
    pub(super) shared: Arc<Shared>,
    /// The request that uses this handle.
    pub(super) trace: Option<Arc<Trace>>,
}

pub(super) struct Shared {
    pub(super) us: Address,
    pub(super) process: Process,
    pub(super) duplicates: Mutex<Duplicates>,
    pub(super) inbox: Inbox,
    pub(super) status: watch::Receiver<Arc<Status>>,
    /// A copy of the status's leader, so that other changes do not wake the requests that wait for it.
    pub(super) leader: watch::Receiver<Option<NodeId>>,
    /// A copy of the status's term, so that every response can include it without taking a lock.
    pub(super) term: Arc<AtomicU64>,
    /// See [`Handle::is_initialized`].
    pub(super) is_initialized: Arc<AtomicBool>,
    pub(super) unavailable: watch::Receiver<Option<Unavailable>>,
    pub(super) relief: Arc<Mutex<Option<Relief>>>,
    pub(super) is_superseded: Arc<AtomicBool>,
    pub(super) published: Published,
    /// One permit for each thread that may read pages for a client.
    pub(super) page_readers: Arc<Semaphore>,
    pub(super) preloads: Arc<Preloads>,
    pub(super) archive_log: engine::ArchiveLog,
    /// See [`Handle::take_witness_jobs`].
    pub(super) witness_jobs: Mutex<Option<mpsc::UnboundedReceiver<engine::witness::Job>>>,
    /// The last applied index that is visible to readers.
    pub(super) applied: watch::Receiver<u64>,
    /// The highest revision in a leader's response. This replica may be behind it.
    pub(super) leader_revision: AtomicU64,
    pub(super) peers: Peers,
    pub(super) foreign_clusters: Arc<ForeignClusters>,
    /// The final bootstrap state, served to initial members that start late.
    pub(super) initial_member: Option<InitialMember>,
    /// When the node began to shut down.
    pub(super) draining_since: OnceLock<Instant>,
    /// Becomes `true` when client streams must end.
    pub(super) released: watch::Sender<bool>,
    pub(super) settings: Arc<SettingsMirror>,
    /// Where received snapshots are written.
    pub(super) disk: Arc<dyn Disk>,
    pub(super) snapshots: SnapshotReceiver,
    pub(super) throttle: Arc<DiskThrottle>,
    pub(super) space: Arc<DiskSpace>,
    pub(super) map_max: u64,
    /// The database file.
    pub(super) db: PathBuf,
    /// Becomes `true` when the streams of peers must end.
    pub(super) stopping: watch::Sender<bool>,
    /// Sends requests to the scrubber.
    pub(super) scrubs: std::sync::mpsc::Sender<ScrubRequest>,
    /// Whether the scrubber is reading the disk.
    pub(super) scrubbing: Arc<AtomicBool>,
    pub(super) changes: Arc<Changes>,
    /// The replicated clock in milliseconds.
    pub(super) time_ms: Arc<AtomicU64>,
    pub(super) arrivals: engine::Arrivals,
    pub(super) batches: Arc<Batches>,
    pub(super) forwarded_renewals: ForwardedRenewals,
    pub(super) renewals: Renewals,
    pub(super) accounts: Arc<AccountsMirror>,
}

impl std::fmt::Debug for Handle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Handle").field("us", &self.shared.us).finish_non_exhaustive()
    }
}

impl Handle {
    /// A handle for one request. Requests to other nodes then carry its trace.
    #[must_use]
    pub fn on_behalf_of(&self, trace: Arc<Trace>) -> Self {
        Self { shared: Arc::clone(&self.shared), trace: Some(trace) }
    }

    /// Whether this node rejects all requests because another cluster claims it as a member.
    #[must_use]
    pub fn is_claimed(&self) -> bool {
        self.shared.foreign_clusters.is_isolated()
    }

    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.shared.us.cluster
    }

    /// [`Handle::cluster`] as the text that responses, rosters and archives have.
    #[must_use]
    pub fn cluster_id(&self) -> String {
        self.shared.us.cluster.to_string()
    }

    /// The upper 64 bits of the cluster id.
    #[must_use]
    pub fn short_cluster_id(&self) -> u64 {
        u64::try_from(self.shared.us.cluster.0 >> 64).unwrap_or_default()
    }

    #[must_use]
    pub fn term(&self) -> u64 {
        self.shared.term.load(Ordering::Relaxed)
    }

    /// The state that the initial members agreed on at bootstrap.
    #[must_use]
    pub fn initial_member(&self) -> Option<InitialMember> {
        self.shared.initial_member.clone()
    }

    /// The request that uses this handle, for log lines that are written after it.
    #[must_use]
    pub fn trace(&self) -> Option<Arc<Trace>> {
        self.trace.clone()
    }

    /// Runs `hook` once on each thread that steps the node, unless the node is overloaded or
    /// stopped.
    pub fn run_on_each_thread(&self, hook: fn()) {
        drop(self.shared.inbox.try_send(Task::ThreadHook(hook)));
    }

    /// See [`Published::written_bytes`].
    #[must_use]
    pub fn written_bytes(&self) -> u64 {
        self.shared.published.written_bytes()
    }

    #[must_use]
    pub fn status(&self) -> Arc<Status> {
        Arc::clone(&self.shared.status.borrow()).now()
    }

    #[must_use]
    pub fn id(&self) -> u64 {
        self.shared.us.node.0
    }

    /// The URL of the leader, for redirects; `None` if it is unknown.
    #[must_use]
    pub fn leader_url(&self) -> Option<String> {
        let status = self.status();
        let leader = status.leader?;
        status.members.iter().find(|member| member.id == leader).map(|member| member.url.clone())
    }

    /// The free and total bytes of the file system that holds `directory`. This may block.
    #[must_use]
    pub fn disk_space(&self, directory: &Path) -> Option<(u64, u64)> {
        self.shared.disk.free_bytes(directory).zip(self.shared.disk.total_bytes(directory))
    }

    /// See [`Unavailable::Superseded`].
    #[inline]
    #[must_use]
    pub fn is_superseded(&self) -> bool {
        self.shared.is_superseded.load(Ordering::Relaxed)
    }

    /// Why this node serves no clients now.
    #[must_use]
    pub fn unavailable(&self) -> Option<Unavailable> {
        *self.shared.unavailable.borrow()
    }

    /// Whether requests must not be submitted, because the core would not even reject them.
    fn is_blocked(&self) -> bool {
        self.unavailable() == Some(Unavailable::Blocked)
    }

    /// Calls `relief` repeatedly, from outside all runtimes, while a step of the core waits in the
    /// kernel. That step may occupy a worker of any runtime that uses this node.
    pub fn on_delayed_step(&self, relief: impl Fn() + Send + 'static) {
        *self.shared.relief.lock().unwrap_or_else(PoisonError::into_inner) = Some(Box::new(relief));
    }

    /// Subscribes to [`Handle::unavailable`].
    #[must_use]
    pub fn availability(&self) -> watch::Receiver<Option<Unavailable>> {
        self.shared.unavailable.clone()
    }

    /// The last error of the connections to each member that has one.
    #[must_use]
    pub fn peer_errors(&self) -> Vec<(u64, String)> {
        let error = |id| Some((id, self.shared.peers.last_error(NodeId(id))?));
        self.status().members.iter().filter_map(|member| error(member.id)).collect()
    }

    /// The peers that have rejected this node's key since the last call.
    #[must_use]
    pub fn take_rejections(&self) -> Vec<NodeId> {
        self.shared.peers.take_rejections()
    }

    /// Prepares a watch that has been admitted.
    #[must_use]
    pub fn watch(&self, admission: Arc<dyn WatchAdmission>) -> WatchPermit {
        self.shared.changes.permit(admission)
    }
}

/// Waits for a leader that the receiver has not seen, or for a short while. Returns `false` if the
/// deadline has passed.
async fn wait_for_leader(leader: &mut watch::Receiver<Option<NodeId>>, deadline: Instant) -> bool {
    let until = deadline.min(Instant::now() + LEADER_POLL);
    drop(timeout_at(until, leader.changed()).await);
    Instant::now() < deadline
}

/// The body of a peer's request. Any error means that the connection broke.
pub trait ByteStream: TryStream<Ok = Bytes, Error: Send> + Unpin + Send + 'static {}

impl<S: TryStream<Ok = Bytes, Error: Send> + Unpin + Send + 'static> ByteStream for S {}

/// Why a request of a peer failed. The HTTP service turns it into a status code.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The request was meant for another cluster or another node: 421.
    #[error("{0}")]
    Misdirected(String),
    /// The body is not a valid message: 400.
    #[error("{0}")]
    Malformed(String),
    /// A snapshot arrived corrupt: 422.
    #[error("{0}")]
    Damaged(String),
    /// The disk of this node has no space for a snapshot: 507.
    #[error("the disk of this node has no space for the snapshot")]
    NoSpace,
    /// The sender runs on a copy of a member's data: 409.
    #[error("this member already runs at {}", .0.address)]
    Duplicate(Refusal),
    /// The node cannot do it now, for the given reason: 503.
    #[error("{0}")]
    Unavailable(String),
}
