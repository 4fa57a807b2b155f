//! The inputs and outputs of [`super::core::Core`]: events and actions.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::core::defrag_job::{DefragDone, DefragError, DefragJob, Defragmented};
use super::core::page_job::{PageJob, PagesFor};
use super::membership::{MemberChange, MembershipError, TransferError};
use crate::witness;
use crate::write::{WriteError, WriteResult};
use raft::message::SnapshotMeta;
use raft::types::{Index, LogId, NodeId, Term};
use store::disk::map::AppendMap;
use store::{
    CheckpointDone, CheckpointJob, Db, Finding, HeapPages, PinnedCheckpoint, Scrub, SpareDone,
    SpareJob, StoreError, SyncJob, Synced,
};
use wire::Packet;

/// How long a committed entry may wait to be applied before the node raises an alarm.
pub const APPLY_LAG_MAX: Duration = Duration::from_secs(10);

/// Everything that can happen to a node. `W` identifies a waiting client: a channel in the service,
/// a number in the simulator.
#[derive(Debug)]
pub enum Event<W> {
    /// One unit of logical time has elapsed.
    Tick,
    /// A peer sent this packet.
    Packet(Packet),
    /// A member announces its address. The number is the incarnation of its data directory.
    Located(NodeId, u64, String),
    /// A member reports that this node does not belong to the cluster.
    Disowned,
    /// A new result of [`store::Disk::displaced`].
    Displaced(Option<PathBuf>),
    /// Clients propose these commands, in this order.
    Propose(Vec<(W, Bytes)>),
    /// An operator asks for a change of the membership. The text is the author of its event. The
    /// change waits at most this long for evidence that the members store entries.
    ChangeMembers(W, MemberChange, String, Duration),
    /// Clients ask for linearizable reads.
    Read(Vec<W>),
    /// Clients ask for reads that the leader's lease may answer.
    LeaseRead(Vec<W>),
    /// A [`SyncJob`] is done.
    Synced(Synced),
    /// A [`CheckpointJob`] is done.
    Checkpointed(Box<CheckpointDone>),
    /// A [`CheckpointJob`] was aborted, because the disk was still full at shutdown.
    CheckpointGivenUp,
    /// A [`SpareJob`] is done.
    SpareMade(SpareDone),
    /// An operator requests a defragmentation.
    Defragment(W),
    /// A [`DefragJob`] is done.
    Defragmented(DefragDone),
    /// A [`PageJob`] has ended, with or without success.
    PagesRead(PagesFor),
    /// The transport lost messages to this peer.
    Unreachable(NodeId),
    /// This peer's address refuses connections now. That matters if it led, or is one of two voting nodes.
    PeerGone(NodeId),
    /// A job for the witness is done.
    Witness(Box<witness::Done>),
    /// A snapshot was received. It is verified and lies in a file beside the database.
    SnapshotArrived(Box<Arrived<W>>),
    /// The transfer of a snapshot to this peer has ended. If the peer installed it, the second
    /// field is the last entry in it.
    SnapshotSent(NodeId, Option<LogId>),
    /// This peer rejected a snapshot, for example because its disk is full.
    SnapshotRefused(NodeId),
    /// A [`CheckpointJob`] found the database corrupt.
    CheckpointFailed(StoreError),
    /// The scrubber requests the files for its next pass.
    ScrubWanted,
    /// The scrubber found this corruption.
    Damaged(Finding),
    /// The scrubber has finished one pass.
    Scrubbed {
        /// It read everything and found no corruption.
        clean: bool,
    },
    /// A client asks to move leadership to this voter, or to the one that is most caught up.
    HandOver(Option<NodeId>, W),
    /// An operator finalizes an upgrade that members hold. The text is the author of its event.
    FinalizeUpgrade(String),
    /// This node shuts down and should hand leadership to the most caught-up voter.
    StepDown,
}

/// A received snapshot.
#[derive(Debug)]
pub struct Arrived<W> {
    /// Gets the answer [`Answer::Installed`].
    pub waiter: W,
    /// The leader that sent it.
    pub from: NodeId,
    pub term: Term,
    pub meta: SnapshotMeta,
    /// The chain value of its last entry.
    pub chain: u64,
    /// The verified database file.
    pub path: PathBuf,
}

/// The core's response to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The result of a command. A membership change whose entry is lost also gets an error in this form.
    Write {
        result: WriteResult,
        /// The work of applying the command.
        steps: u64,
    },
    /// This node has applied everything that a linearizable read must see.
    Readable,
    /// The read could not be confirmed. The leader, if this node knows one.
    NotReadable(Option<NodeId>),
    /// The last entry of the installed snapshot; `None` if the snapshot was rejected as stale.
    Installed(Option<LogId>),
    /// The entry that changed the membership, or why it was not changed.
    Changed(Result<Index, MembershipError>),
    Defragmented(Result<Defragmented, DefragError>),
    /// The voter that leadership is being moved to, or why it is not moved.
    HandingOver(Result<NodeId, TransferError>),
}

impl Answer {
    /// The response to a command that was not applied here.
    #[must_use]
    pub fn failed_write(error: WriteError) -> Self {
        Self::Write { result: Err(error), steps: 0 }
    }
}

/// The lane of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Channel {
    /// Heartbeats and responses.
    Control,
    /// Log entries.
    Bulk,
    /// Messages of elections.
    Vote,
}

/// A packet to send. The frames are slices of the mapped log, so they are sent without a copy.
#[derive(Clone, Debug)]
pub struct Outgoing {
    pub to: NodeId,
    pub channel: Channel,
    /// The encoded packet without its frames.
    pub head: Vec<u8>,
    /// Frames exactly as they are in the log.
    pub frames: Vec<Bytes>,
}

/// A snapshot to send.
#[derive(Debug)]
pub struct SnapshotTransfer {
    pub to: NodeId,
    /// The sender's term.
    pub term: Term,
    pub meta: SnapshotMeta,
    /// The checkpoint that its chunks are read from.
    pub pinned: PinnedCheckpoint,
}

/// Large objects that take long to drop, so another thread has to drop them.
#[derive(Debug)]
pub enum Garbage {
    /// A database that was replaced.
    Db(Box<Db>),
    /// A log segment whose file was removed.
    Segment(Arc<AppendMap>),
    /// The pages that a checkpoint has written.
    Pages(HeapPages),
}

/// What the caller of the core must do after a step. All of it may be done in any order and on any
/// thread, because the core has already done everything whose order matters.
#[derive(Debug)]
pub struct Actions<W> {
    pub packets: Vec<Outgoing>,
    /// A job to run. Its result comes back as [`Event::Synced`].
    pub sync: Option<SyncJob>,
    /// A job to run. Its result comes back as [`Event::Checkpointed`].
    pub checkpoint: Option<CheckpointJob>,
    /// A job to run. Its result comes back as [`Event::SpareMade`].
    pub spare: Option<SpareJob>,
    /// A job to run. Its result comes back as [`Event::Defragmented`].
    pub defrag: Option<DefragJob>,
    /// A job to run. Each finding comes back as [`Event::Damaged`], and its end as
    /// [`Event::Scrubbed`].
    pub scrub: Option<Scrub>,
    /// A job to run, beside any earlier one. Its result comes back as [`Event::Witness`].
    pub witness: Option<witness::Job>,
    /// Jobs to run concurrently. The end of each comes back as [`Event::PagesRead`].
    pub page_jobs: VecDeque<PageJob>,
    pub garbage: Vec<Garbage>,
    /// Answers to send to waiting clients.
    pub answers: Vec<(W, Answer)>,
    pub snapshots: Vec<SnapshotTransfer>,
    /// There is more to apply: run another step soon, with or without events.
    pub again: bool,
    /// Numbers for the metrics.
    pub measured: Measured,
}

/// Why a learner's promotion is overdue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stall {
    /// It does not respond to the leader.
    Unreachable,
    /// It responds, but does not catch up.
    Behind,
    /// It is the second member, and no third one has joined.
    ThirdMember,
}

/// Numbers of one step for the metrics.
#[derive(Clone, Debug, Default)]
pub struct Measured {
    /// Entries in the batch that was written to the log; 0 if no batch was written.
    pub batch_entries: u64,
    /// Microseconds from proposal to application, for each proposal of this node that was applied.
    pub commit_latency_us: Vec<u64>,
    /// Microseconds from a heartbeat to its reply, by peer.
    pub round_trips_us: Vec<(NodeId, u64)>,
    /// Members that became unreachable (`true`) or are no longer considered so (`false`).
    pub silence: Vec<(NodeId, bool)>,
    /// Learners that became stalled, or are stalled for a new reason.
    pub stalled_learners: Vec<(NodeId, Stall)>,
    pub applied: u64,
    /// The work of the applied entries.
    pub steps: u64,
    /// Whether a snapshot was installed.
    pub installed: bool,
    /// Corrupt entries of the log that were repaired.
    pub repaired: u64,
    /// Comparisons that found a peer with a different state.
    pub digest_mismatches: u64,
    /// The reason for each database that was quarantined.
    pub lost_databases: Vec<String>,
    /// The duration of a defragmentation that finished in this step.
    pub defrag_us: Option<u64>,
}

impl<W> Default for Actions<W> {
    fn default() -> Self {
        Self {
            packets: Vec::new(),
            sync: None,
            checkpoint: None,
            spare: None,
            defrag: None,
            scrub: None,
            witness: None,
            page_jobs: VecDeque::new(),
            garbage: Vec::new(),
            answers: Vec::new(),
            snapshots: Vec::new(),
            again: false,
            measured: Measured::default(),
        }
    }
}

/// Committed entries of one member that the other members have replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replaced {
    /// The member. It has ended, and its files still contain the entries.
    pub node: NodeId,
    /// The first entry that differs.
    pub first: Index,
    /// The last entry that the member knows to be committed.
    pub last: Index,
}

impl From<&Replaced> for api::answers::Replaced {
    fn from(it: &Replaced) -> Self {
        Self { node: it.node.0, first_index: it.first.0, last_index: it.last.0 }
    }
}

/// The time, read once per step.
#[derive(Clone, Copy, Debug, Default)]
pub struct Now {
    /// Milliseconds since 1970, for the timestamps of entries.
    pub wall_ms: u64,
    /// Microseconds of a clock that never jumps and that continues while the machine sleeps. Used
    /// for measurements and leases.
    pub mono_us: u64,
}
