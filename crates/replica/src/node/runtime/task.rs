//! Tasks for the node's inbox, and the typed channels that return their results.

use bytes::Bytes;
use tokio::sync::oneshot::{self, Receiver, Sender};

use crate::peers::TransferError;
use engine::{
    Answer, DefragError, Defragmented, Event, MemberRecord, MembershipError, Process, Refusal,
    WriteError, WriteResult,
};
use raft::types::{Index, LogId, NodeId};
use state::Applied;
use store::{Frozen, PinnedCheckpoint};

/// What other threads submit to the inbox of a node.
#[derive(Debug)]
pub(crate) enum Task {
    /// A client's command, encoded.
    Propose(Waiter, Bytes),
    /// A client's linearizable read.
    Read(Waiter),
    /// A client's read that a lease may answer.
    LeaseRead(Waiter),
    /// Any other event.
    Event(Event<Waiter>),
    /// A backup needs a checkpoint that contains this entry. The reply is `None` if there is none
    /// yet.
    Backup(Index, Sender<Option<PinnedCheckpoint>>),
    /// A long-running reader needs a snapshot.
    Freeze(Sender<Option<Frozen>>),
    /// A request of an unknown process needs the record of the member that it claims to be.
    MemberRecord(Process, Sender<Option<MemberRecord>>),
    /// A member refuses this process. The reply says whether it stays out for good.
    Refused(Refusal, Sender<bool>),
    /// A callback to run once on each node thread.
    ThreadHook(fn()),
    /// Finish the running jobs and stop.
    Stop,
}

/// Whether this node can answer a linearizable read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Readable {
    Yes,
    /// No leader has confirmed it.
    No,
}

/// The response channel of one request.
#[derive(Debug)]
pub(crate) enum Waiter {
    /// The result, and the steps that it took.
    Command(Sender<WriteResult<(Applied, u64)>>),
    Read(Sender<Readable>),
    /// The last entry of the installed snapshot; `None` if it was rejected as stale.
    Snapshot(Sender<Option<LogId>>),
    Change(Sender<Result<Index, MembershipError>>),
    Defrag(Sender<Result<Defragmented, DefragError>>),
    Handover(Sender<Result<NodeId, TransferError>>),
}

impl Waiter {
    /// Creates a waiter of the given variant, and its receiver.
    pub(crate) fn new<T>(question: fn(Sender<T>) -> Self) -> (Self, Receiver<T>) {
        let (sender, answer) = oneshot::channel();
        (question(sender), answer)
    }

    /// Whether nobody waits for the response any more.
    pub(crate) fn is_abandoned(&self) -> bool {
        match self {
            Self::Command(to) => to.is_closed(),
            Self::Read(to) => to.is_closed(),
            Self::Snapshot(to) => to.is_closed(),
            Self::Change(to) => to.is_closed(),
            Self::Defrag(to) => to.is_closed(),
            Self::Handover(to) => to.is_closed(),
        }
    }

    /// Sends the response. The client may have disconnected.
    pub(crate) fn answer(self, answer: Answer) {
        match (self, answer) {
            (Self::Command(to), Answer::Write { result, steps }) => {
                drop(to.send(result.map(|applied| (applied, steps))))
            }
            (Self::Read(to), Answer::Readable) => drop(to.send(Readable::Yes)),
            (Self::Read(to), Answer::NotReadable(_)) => drop(to.send(Readable::No)),
            (Self::Snapshot(to), Answer::Installed(last)) => drop(to.send(last)),
            (Self::Change(to), Answer::Changed(outcome)) => drop(to.send(outcome)),
            // A membership change is a log entry, so it can be lost like a command.
            (
                Self::Change(to),
                Answer::Write { result: Err(WriteError::NotLeader(leader)), .. },
            ) => {
                drop(to.send(Err(MembershipError::NotLeader(leader))));
            }
            (Self::Change(to), Answer::Write { result: Err(WriteError::Unknown(_)), .. }) => {
                drop(to.send(Err(MembershipError::Unknown("leadership changed meanwhile"))));
            }
            (Self::Defrag(to), Answer::Defragmented(outcome)) => drop(to.send(outcome)),
            (Self::Handover(to), Answer::HandingOver(outcome)) => drop(to.send(outcome)),
            // Dropping the sender wakes the caller with an error.
            (waiter, answer) => {
                telemetry::log!(
                    ERROR,
                    ?waiter,
                    ?answer,
                    "the node returned an unexpected response"
                );
                debug_assert!(false, "each answer is to its question");
            }
        }
    }
}
