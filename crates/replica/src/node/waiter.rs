//! Who waits for an answer of the node. Each question has a type of answer of its own, so that
//! nobody has to make sense of an answer to another one.

use tokio::sync::oneshot::{self, Receiver, Sender};

use super::core::compaction_job::{Compacted, NotCompacted};
use super::membership::NotChanged;
use super::messages::Answer;
use crate::peers::NotHandedOver;
use raft::types::{Index, LogId, NodeId};
use state::Applied;

/// How the proposal of a command ended.
#[derive(Clone, Debug)]
pub(crate) enum Proposed {
    /// It was applied here.
    Applied(Applied),
    /// Nothing was changed, and nothing will be. The leader, if this node knows one.
    NotLeader(Option<NodeId>),
    /// Nothing was changed: too many proposals wait to be committed.
    Overloaded,
    /// It may or may not have been applied.
    Unknown,
}

/// Whether this node can answer a linearizable read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Readable {
    Yes,
    /// No leader has confirmed it.
    No,
}

/// Gets the answer to one question.
#[derive(Debug)]
pub(crate) enum Waiter {
    Command(Sender<Proposed>),
    Read(Sender<Readable>),
    /// The last entry of the installed snapshot; `None` if it was refused as stale.
    Snapshot(Sender<Option<LogId>>),
    Change(Sender<Result<Index, NotChanged>>),
    Compaction(Sender<Result<Compacted, NotCompacted>>),
    Handover(Sender<Result<NodeId, NotHandedOver>>),
}

impl Waiter {
    /// A question, and where its answer arrives.
    pub(crate) fn new<T>(question: fn(Sender<T>) -> Self) -> (Self, Receiver<T>) {
        let (sender, answer) = oneshot::channel();
        (question(sender), answer)
    }

    /// Passes the answer on. The client may have disconnected.
    pub(crate) fn answer(self, answer: Answer) {
        match (self, answer) {
            (Self::Command(to), Answer::Written(applied)) => {
                drop(to.send(Proposed::Applied(applied)));
            }
            (Self::Command(to), Answer::NotLeader(leader)) => {
                drop(to.send(Proposed::NotLeader(leader)));
            }
            (Self::Command(to), Answer::Overloaded) => drop(to.send(Proposed::Overloaded)),
            (Self::Command(to), Answer::Unknown) => drop(to.send(Proposed::Unknown)),
            (Self::Read(to), Answer::Readable) => drop(to.send(Readable::Yes)),
            (Self::Read(to), Answer::NotReadable(_)) => drop(to.send(Readable::No)),
            (Self::Snapshot(to), Answer::Installed(last)) => drop(to.send(last)),
            (Self::Change(to), Answer::Changed(outcome)) => drop(to.send(outcome)),
            // A change of the members is an entry, which can get lost like that of a command.
            (Self::Change(to), Answer::NotLeader(leader)) => {
                drop(to.send(Err(NotChanged::NotLeader(leader))));
            }
            (Self::Change(to), Answer::Unknown) => {
                drop(to.send(Err(NotChanged::Unknown("leadership changed meanwhile"))));
            }
            (Self::Compaction(to), Answer::Compacted(outcome)) => drop(to.send(outcome)),
            (Self::Handover(to), Answer::HandingOver(outcome)) => drop(to.send(outcome)),
            // Whoever waits learns that nobody answers.
            (waiter, answer) => {
                telemetry::log!(ERROR, ?waiter, ?answer, "the node answered another question");
                debug_assert!(false, "each answer is to its question");
            }
        }
    }
}
