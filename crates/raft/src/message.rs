//! The interface of the protocol: messages between nodes, inputs of a node, and their effects.

use super::types::{HardState, Index, LogId, Membership, NodeId, Term};
use super::witness::WitnessInput;

/// A message with its sender, receiver and the sender's term.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// The sender's term. For [`Message::PreVote`] and a granted [`Message::PreVoteReply`] it is
    /// the term that the candidate would enter.
    pub term: Term,
    /// The content.
    pub message: Message,
}

/// The entries of an append, without their payloads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EntryRun {
    /// The first entry of each run of equal terms, in order. Empty if there are no entries.
    pub terms: Vec<LogId>,
    /// The last index. Without entries it is that of the append's `prev`.
    pub last: Index,
    /// Configurations among the entries, by index.
    pub configs: Vec<(Index, Membership)>,
}

/// The content of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Asks whether the receiver would vote for the sender. It changes no state (thesis 9.6).
    PreVote {
        /// The candidate's last entry.
        last: LogId,
    },
    /// Response to `PreVote`.
    PreVoteReply {
        /// Whether the receiver of the request would vote for the candidate.
        granted: bool,
    },
    /// RequestVote (Raft 5.2).
    Vote {
        /// The candidate's last entry.
        last: LogId,
        /// Set if the leader asked the candidate to campaign. Voters then grant the vote even while
        /// in contact with that leader (thesis 3.10).
        transfer: bool,
    },
    /// Response to `Vote`.
    VoteReply {
        /// Whether the vote was given.
        granted: bool,
    },
    /// AppendEntries with entries `prev + 1 ..= entries.last` (Raft 5.3). The transport sends their
    /// payloads after the message.
    Append {
        /// The entry before the first.
        prev: LogId,
        /// The entries after `prev`.
        entries: EntryRun,
        /// The leader's commit index.
        commit: Index,
        /// The newest read round of the leader (thesis 6.4).
        read_seq: u64,
    },
    /// The follower's log equals the leader's up to `matched`, durably.
    Accepted {
        /// The last index that is known to match and is on the follower's disk.
        matched: Index,
        /// Largest read round seen from this leader in this term.
        read_seq: u64,
    },
    /// The follower does not have the entry `prev`.
    Rejected {
        /// `prev.index` of the append that was rejected.
        prev: Index,
        /// The last entry that both logs may share: the follower's last one with an index of at
        /// most `prev` and a term of at most the rejected `prev.term`.
        hint: LogId,
        /// The follower's last index.
        last: Index,
        /// Largest read round seen from this leader in this term.
        read_seq: u64,
    },
    /// Reminds a follower of its last acknowledgement. The leader sends this when the follower
    /// rejects an entry that it had acknowledged. Either the rejection is stale or the follower's
    /// disk was rolled back, and the follower can tell which.
    Acknowledged {
        /// The last index that the follower has acknowledged.
        matched: Index,
        /// The entry at this index, or a later committed one if the leader has compacted that
        /// entry.
        last: LogId,
        /// The incarnation of the follower's data directory that acknowledged it, if the cluster
        /// knows it. The follower may be another incarnation by now.
        life: Option<u64>,
    },
    /// Asserts leadership. A separate message, so that it never queues behind appends.
    Heartbeat {
        /// The leader's commit index, capped at the receiver's match index.
        commit: Index,
        /// The newest read round of the leader.
        read_seq: u64,
    },
    /// Response to `Heartbeat`.
    HeartbeatReply {
        /// Largest read round seen from this leader in this term.
        read_seq: u64,
    },
    /// A follower requests a read index for its clients.
    ReadIndex {
        /// Unique for each attempt of the follower.
        id: u64,
    },
    /// Response to `ReadIndex`.
    ReadIndexReply {
        /// The id of the request.
        id: u64,
        /// The follower serves the reads once it has applied this index. `None` if no index could
        /// be confirmed, in which case the follower retries.
        index: Option<Index>,
    },
    /// The leader asks the receiver to campaign at once (thesis 3.10).
    TimeoutNow,
}

/// Describes a snapshot, which has the whole state up to and including `last`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// The last entry it includes.
    pub last: LogId,
    /// The configuration as of that entry.
    pub membership: Membership,
}

/// Identifies a write. When the driver reports it with [`Input::Durable`], this write and all
/// before it are durable. It is a counter and not an index of the log, because entries can be
/// replaced while a sync runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IoToken(pub u64);

/// Everything that a driver reports to a node.
#[derive(Clone, Debug)]
pub enum Input {
    /// One unit of time has passed. After a pause the driver delivers the waiting messages first,
    /// and then one tick instead of all that were missed.
    Tick,
    /// A message has arrived.
    Receive(Envelope),
    /// Clients propose these entries, in this order. The result is in [`Effects::proposed`].
    Propose {
        /// Payload bytes of each entry, at least one entry.
        sizes: Vec<u32>,
    },
    /// An operator changes the members of the cluster. The result is in [`Effects::reconfigured`].
    Reconfigure {
        /// The target configuration, with sorted lists. `outgoing` and `learners_next` are empty.
        target: Membership,
        /// Ticks since the driver first submitted this request: see [`ChangeRefusal::NoEvidence`].
        waited: u32,
    },
    /// A client requests a linearizable read. The result is in [`Effects::reads`].
    Read {
        /// Chosen by the driver, unique until the process ends.
        token: u64,
    },
    /// Like `Read`, but a leader with a lease answers at once.
    LeaseRead {
        /// Chosen by the driver, unique until the process ends.
        token: u64,
    },
    /// The time, on a monotonic clock that keeps running while the process or the machine sleeps.
    /// The driver takes the time after an input has arrived, and reports it before that input. Only
    /// leases and solo leaders need it.
    Clock {
        /// In the unit of [`super::config::Config::lease`].
        now: u64,
    },
    /// All writes up to this token are durable.
    Durable {
        /// A token from [`Effects::io`].
        io: IoToken,
    },
    /// The state machine has applied entries.
    Applied {
        /// The last applied entry.
        index: Index,
    },
    /// The driver has dropped the entries up to and including `upto` from the log.
    Compacted {
        /// The last dropped entry.
        upto: LogId,
    },
    /// A complete and verified snapshot has arrived from the leader of `term`. Whether to install
    /// it is in [`Effects::install`].
    SnapshotReceived {
        /// The sender.
        from: NodeId,
        /// The sender's term.
        term: Term,
        /// What the snapshot contains.
        meta: SnapshotMeta,
    },
    /// The snapshot of [`Effects::install`] is installed and durable.
    SnapshotInstalled {
        /// What was installed.
        meta: SnapshotMeta,
    },
    /// A snapshot has replaced a lost database. The log stays as it is.
    StateRestored {
        /// What the snapshot contains.
        meta: SnapshotMeta,
    },
    /// An unapplied entry that was damaged at startup has been repaired and turned out to be a
    /// configuration.
    ConfigRepaired {
        /// The index of the entry.
        index: Index,
        /// The configuration.
        membership: Membership,
    },
    /// A snapshot transfer requested by [`Effects::snapshots`] has finished or failed.
    SnapshotSent {
        /// The receiver.
        to: NodeId,
        /// The last entry of the snapshot, if the receiver has installed it.
        installed: Option<LogId>,
    },
    /// The transport has lost messages to this node.
    Unreachable {
        /// The peer.
        peer: NodeId,
    },
    /// An operator hands leadership to another voter (thesis 3.10).
    Transfer {
        /// The voter that shall lead.
        to: NodeId,
    },
    /// The leader steps down at once, because it cannot store or deliver the entries that a transfer
    /// needs. It asks another voter to campaign, and itself campaigns only as the last resort.
    Resign {
        /// The voter that shall lead.
        to: NodeId,
    },
    /// The process of another node has exited: its connections are closed and its address refuses
    /// new ones. The driver must not report a node that is merely unresponsive.
    LeaderGone {
        /// The other node, which need not be the leader.
        peer: NodeId,
    },
    /// Campaign now, as if the election timeout had passed.
    Campaign,
    /// Only for a cluster with [`Membership::witness`].
    Witness(WitnessInput),
    /// The data of this node was damaged or repaired.
    NodeHealth(NodeHealth),
}

/// Damage to the data of a node. A node starts without any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeHealth {
    /// The first entry after the applied ones whose bytes are damaged, so that they must come from
    /// another node. The node acknowledges and applies nothing from this entry on.
    pub damaged: Option<Index>,
    /// The node must not lead, because its log is damaged or it is shutting down. It still votes.
    pub unfit_to_lead: bool,
    /// The node's log is intact but its state machine is lost. It leads only if no other node can,
    /// and only until another voter has caught up.
    pub lacks_state: bool,
    /// The node cannot apply entries at present, or is about to stop. It campaigns only if no other node wins.
    pub is_stuck: bool,
}

/// New entries of the log, which the driver must write. They replace all entries from `first` on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Append {
    /// The first new index.
    pub first: Index,
    /// The last new index.
    pub last: Index,
    /// The term of entries that this node appends as the leader. Received entries have their own
    /// terms.
    pub term: Term,
    /// The source of the payloads.
    pub source: AppendSource,
}

/// The source of the payloads of an [`Append`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendSource {
    /// A leader's first entry, which is empty and of kind `Noop`.
    Noop,
    /// An entry of the same kind in the middle of a term: see [`ChangeRefusal::NoEvidence`].
    Evidence,
    /// One configuration: [`super::Raft::membership_at`] this index.
    Config,
    /// The payloads of the current [`Input::Propose`].
    Proposed,
    /// The payloads of the current [`Message::Append`], from `first` on.
    Received,
}

/// An append to send. The driver reads the entries `prev + 1 ..= upto` from the log. There are none
/// if `upto == prev.index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replicate {
    /// The follower.
    pub to: NodeId,
    /// The entry before the first.
    pub prev: LogId,
    /// The last entry to send. The driver may split the range into several
    /// messages, in order.
    pub upto: Index,
    /// The commit index to send.
    pub commit: Index,
    /// The read round to send.
    pub read_seq: u64,
    /// The term to send. The node may have entered a newer one since.
    pub term: Term,
    /// It repeats a probe without its entries, which may still be waiting to be sent.
    pub repeats_probe: bool,
}

/// Why a node rejected a proposal. The entries will certainly never be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Not the leader. Contains the leader's id, if known.
    NotLeader(Option<NodeId>),
    /// A leadership transfer is in progress.
    Transferring,
    /// Too many bytes are uncommitted.
    Overloaded,
}

/// Why a membership change was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeRefusal {
    /// Not the leader. Contains the leader's id, if known.
    NotLeader(Option<NodeId>),
    /// A leadership transfer is in progress.
    Transferring,
    /// Another change is in progress.
    Pending,
    /// The leader is new and has committed no entry of its term yet.
    NotReady,
    /// The target configuration is already in effect.
    Unchanged,
    /// The configuration is invalid. Contains the reason.
    Impossible(&'static str),
    /// The new voter lags too far behind or is unreachable.
    Behind(NodeId),
    /// The target configuration would have no reachable quorum.
    NoQuorum {
        /// The number of reachable voters.
        answering: usize,
        /// The number of voters in the target configuration.
        voters: usize,
        /// One of the unreachable voters.
        unreachable: NodeId,
    },
    /// The change depends on this member, which has not stored an entry since the request. It has one
    /// to store now, so the driver should repeat the request.
    NoEvidence(NodeId),
}

/// The result of an [`Input::Read`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadOutcome {
    /// Serve the read once this index is applied.
    At(Index),
    /// The read cannot be confirmed, because there is no leader or the leader has just changed.
    /// Contains the leader's id, if known.
    Refused(Option<NodeId>),
}

/// What the driver must do next, in the order of the fields. The driver clears and reuses one
/// `Effects`, so that its vectors keep their memory.
#[derive(Clone, Debug, Default)]
#[must_use = "dropped effects lose votes and entries"]
pub struct Effects {
    /// Write this before `appends`, or in the same sync.
    pub hard_state: Option<HardState>,
    /// Write this together with `hard_state`, which is then set as well: this node lost entries up
    /// to this one. See [`super::config::Restored::amnesia`].
    pub amnesia: Option<LogId>,
    /// Write these entries, in order.
    pub appends: Vec<Append>,
    /// The token of this write. Set if `hard_state` or `appends` has something to write.
    pub io: Option<IoToken>,
    /// The result of [`Input::Propose`]: the id of the first entry, or the reason for the
    /// rejection.
    pub proposed: Option<Result<LogId, Refusal>>,
    /// The result of [`Input::Reconfigure`]: the id of the entry, or the reason for the rejection.
    pub reconfigured: Option<Result<LogId, ChangeRefusal>>,
    /// Send these appends once their entries are readable in the log. They need not be durable
    /// (thesis 10.2.1).
    pub replicate: Vec<Replicate>,
    /// Send these messages at once. Everything that they promise is durable.
    pub messages: Vec<Envelope>,
    /// Stream a snapshot to these nodes.
    pub snapshots: Vec<NodeId>,
    /// Apply the entries up to this index. They are committed, and durable on this node.
    pub commit: Option<Index>,
    /// The results of reads, each with the token of its [`Input::Read`].
    pub reads: Vec<(u64, ReadOutcome)>,
    /// Install the received snapshot, and drop the log unless it has the entry `meta.last`.
    /// `Some(None)`: reject the snapshot, because it is outdated.
    pub install: Option<Option<SnapshotMeta>>,
}

impl Effects {
    /// Removes all effects, and keeps the memory of the vectors.
    pub fn clear(&mut self) {
        let Self {
            hard_state,
            amnesia,
            appends,
            io,
            proposed,
            reconfigured,
            replicate,
            messages,
            snapshots,
            commit,
            reads,
            install,
        } = self;
        (*hard_state, *io, *commit, *install) = (None, None, None, None);
        (*proposed, *reconfigured, *amnesia) = (None, None, None);
        appends.clear();
        replicate.clear();
        messages.clear();
        snapshots.clear();
        reads.clear();
    }
}

impl EntryRun {
    /// Could a leader of `term` have sent this after `prev`? The fields come from the network, so
    /// malformed ones must be dropped.
    #[must_use]
    pub fn is_well_formed(&self, prev: LogId, term: Term) -> bool {
        let Some(first) = self.terms.first() else {
            return self.last == prev.index && self.configs.is_empty();
        };
        first.index == prev.index.next()
            && first.term >= prev.term
            && self.terms.is_sorted_by(|a, b| a.index < b.index && a.term < b.term)
            && self.terms.last().is_some_and(|run| run.index <= self.last && run.term <= term)
            && self.configs.is_sorted_by(|a, b| a.0 < b.0)
            && self.configs.iter().all(|(at, _)| *at > prev.index && *at <= self.last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(term: u64, index: u64) -> LogId {
        LogId { term: Term(term), index: Index(index) }
    }

    #[test]
    fn entries_that_no_leader_sends_are_malformed() {
        let config = |index| (Index(index), Membership::default());
        let run = |terms: &[LogId], last, configs: &[u64]| EntryRun {
            last: Index(last),
            terms: terms.to_vec(),
            configs: configs.iter().copied().map(config).collect(),
        };
        let fits = |run: EntryRun| run.is_well_formed(at(2, 5), Term(4));
        for right in [
            run(&[], 5, &[]),
            run(&[at(2, 6)], 6, &[]),
            run(&[at(2, 6), at(3, 7), at(4, 9)], 9, &[6, 9]),
        ] {
            assert!(fits(right.clone()), "{right:?}");
        }
        for (why, wrong) in [
            ("it ends elsewhere", run(&[], 6, &[])),
            ("a configuration without an entry", run(&[], 5, &[5])),
            ("a gap", run(&[at(2, 7)], 8, &[])),
            ("it begins too early", run(&[at(2, 5)], 8, &[])),
            ("an older term than before", run(&[at(1, 6)], 8, &[])),
            ("terms go back", run(&[at(3, 6), at(2, 7)], 8, &[])),
            ("a term begins twice", run(&[at(3, 6), at(3, 7)], 8, &[])),
            ("indexes go back", run(&[at(2, 6), at(3, 6)], 8, &[])),
            ("a term from the future", run(&[at(5, 6)], 8, &[])),
            ("a term behind the end", run(&[at(2, 6), at(3, 9)], 8, &[])),
            ("configurations out of order", run(&[at(2, 6)], 8, &[8, 7])),
            ("two configurations in one entry", run(&[at(2, 6)], 8, &[7, 7])),
            ("a configuration before the first entry", run(&[at(2, 6)], 8, &[5])),
            ("a configuration behind the last entry", run(&[at(2, 6)], 8, &[9])),
        ] {
            assert!(!fits(wrong), "{why}");
        }
    }

    #[test]
    fn cleared_effects_are_as_new() {
        let meta = SnapshotMeta { last: at(1, 1), membership: Membership::default() };
        let (first, last, term) = (Index(1), Index(1), Term(1));
        let message = Message::TimeoutNow;
        let envelope = Envelope { from: NodeId(1), to: NodeId(2), term, message };
        let mut effects = Effects {
            hard_state: Some(HardState::default()),
            amnesia: Some(at(1, 1)),
            appends: vec![Append { first, last, term, source: AppendSource::Noop }],
            io: Some(IoToken(1)),
            proposed: Some(Ok(at(1, 1))),
            reconfigured: Some(Ok(at(1, 1))),
            replicate: Vec::new(),
            messages: vec![envelope],
            snapshots: vec![NodeId(2)],
            commit: Some(first),
            reads: vec![(1, ReadOutcome::At(first))],
            install: Some(Some(meta)),
        };
        effects.clear();
        assert_eq!(format!("{effects:?}"), format!("{:?}", Effects::default()));
    }
}
