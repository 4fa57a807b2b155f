//! The result of a write, shared by the core, forwarding and the handle.

use raft::types::NodeId;
use state::{Applied, View};

pub type WriteResult<T = Applied> = Result<T, WriteError>;

/// What the leader reports about a command that it applied: its state afterwards, which may be newer
/// than the follower's, and the command's cost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteReceipt {
    pub revision: u64,
    /// The replicated clock in milliseconds.
    pub time_ms: u64,
    /// The [work](store::Txn::work) of applying the command, also if it was rejected. 0: unknown.
    pub steps: u64,
}

impl WriteReceipt {
    #[inline]
    #[must_use]
    pub fn of(view: &View, steps: u64) -> Self {
        Self { revision: view.revision(), time_ms: view.time_ms(), steps }
    }
}

/// Why a write was not confirmed. Only after [`WriteError::Unknown`] may it have taken effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// Not the leader. Contains the leader's id, if known. `Handle::propose` forwards or retries
    /// instead of returning this.
    #[error("this node is not the leader")]
    NotLeader(Option<NodeId>),
    #[error("the cluster has no leader that this node can reach")]
    NoLeader,
    #[error("this node is shutting down")]
    Draining,
    #[error(transparent)]
    Unavailable(Unavailable),
    #[error("too many writes are in flight")]
    Overloaded,
    /// The database has reached its quota.
    #[error("the database reached its quota of {limit} bytes with {actual}")]
    QuotaExceeded {
        /// Bytes allowed.
        limit: u64,
        /// Bytes used.
        actual: u64,
    },
    /// The disk of the leader is full, and so are those of the others.
    #[error("the disk is full")]
    NoSpace,
    /// The write was proposed but not confirmed in time. It may have taken effect, or may do so
    /// later.
    #[error("the write was proposed but not confirmed: {0}")]
    Unknown(&'static str),
}

impl WriteError {
    /// The proposal's entry was truncated from this node's log, or skipped by a snapshot.
    pub const LEADER_CHANGED: Self = Self::Unknown("leadership changed while it was replicated");
}

/// Why a node rejects client requests, even if its cluster is healthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unavailable {
    #[error(
        "this node was removed from the cluster, or its data directory is not the one that the \
         cluster knows; use another node. To add it again, see \"Add a removed member again\" in \
         docs/members.md"
    )]
    Removed,
    /// Its log cannot be written or synced, and another node leads.
    #[error("this node's disk has not stored its log for seconds; use another node")]
    DiskStalled,
    /// It cannot apply the entries that its leader has applied, because its checkpoint hangs.
    #[error("this node's disk has not stored its database for seconds; use another node")]
    DatabaseStalled,
    /// A step of its core has not returned. The node's watchdog reports this, because the core cannot.
    #[error("this node has been blocked for seconds, probably by its disk; use another node")]
    Blocked,
    /// It hears its leader, but gets none of the entries that it lacks.
    #[error("the link from the leader has delivered no entries for seconds; use another node")]
    NoEntries,
    #[error(
        "this node's data files were deleted, replaced or hidden by a mount; run `mmapctl health` \
         before you stop it"
    )]
    FilesDisplaced,
    /// Only for writes, on a leader whose upload to the witness has waited for seconds.
    #[error("{}", Self::WITNESS_FAILING)]
    WitnessFailing,
    /// The cluster's successor has responded at a member's address.
    #[error("a recovery has replaced this node's cluster; its /readyz says what to do")]
    Superseded,
}

impl Unavailable {
    /// The text of [`Self::WitnessFailing`].
    pub const WITNESS_FAILING: &str =
        "the other node is down, and the witness stores no writes; run `mmapctl health`";
}
