//! Raft as a pure state machine: it decides what a node does, and its driver does it.
//!

#![warn(missing_docs)]
#![doc = include_str!("../README.md")]
//!
//! # The protocol
//!
//! Time is divided into *terms*. In each term at most one node *leads*, and the others *follow* it.
//! A follower that does not hear from a leader for a random time asks the others whether they would
//! vote for it (*pre-candidate*). With a quorum of pre-votes it enters a new term and asks for
//! their votes (*candidate*). On slow disks and links, votes may arrive after a time-out, and a
//! pre-candidate may withdraw. The diagram omits this: see `election`.
//!
//! ```text
//!               time-out               majority of promises
//!   follower ------------> pre-candidate ------------> candidate
//!      ^  ^                     |  ^                    |     |
//!      |  +---------------------+  +--------------------+     | majority
//!      |    leader heard, refused        time-out             | of votes
//!      +------------------------------- leader <--------------+
//!             newer term, majority lost
//! ```
//!
//! Only the leader accepts proposals. It appends them to its log and sends them to its followers.
//! Each append names the entry before it. A follower without that entry rejects the append, with a
//! hint of where the two logs may match. So logs that share an entry, by index and term, are equal
//! up to it (*log matching*). An entry on a majority of disks is *committed* and may be applied.
//! Voters reject a candidate whose log is behind their own, so every later leader has all committed
//! entries (*leader completeness*).
//!
//! Each rule is in one file, with the section of the paper that it comes from:
//!
//! | file | answers |
//! |---|---|
//! | [`mod@types`], [`message`] | what do nodes, and the driver, exchange? |
//! | [`terms`] | which term does each entry have? |
//! | `io` | what is durable, and which messages may leave because of it? |
//! | `election` | which node leads? |
//! | `liveness` | can this node, or its leader, still do its work? |
//! | `replication`, [`progress`] | which node has which entry, and what is committed? |
//! | [`quorum`], `members` | which nodes decide? |
//! | `change`, `evidence` | how are members added and removed, and which of them count for that? |
//! | `witness` | which voters does a leader count if one of them is only storage? |
//! | `reads`, `lease` | may the node answer this read? |
//! | `transfer`, `snapshot` | how does leadership, or a whole state, move to another node? |
//!
//! # The driver
//!
//! The state machine stores positions of entries, never their payloads. Its driver has these
//! duties:
//!
//! 1. Clear [`Effects`], call [`Raft::step`], and carry out the effects in the order of their
//!    fields, before the next input.
//! 2. Write `hard_state` and `appends` to the disk, in order and from one writer, under the token
//!    `io`. The entries must be readable at once. When everything up to a token is *synced*, and
//!    not only written, report [`Input::Durable`]. Tokens may be skipped: each covers all before
//!    it.
//! 3. Send `replicate` once the entries are readable, and `messages` at once. Messages may be lost,
//!    duplicated and reordered. Those from one node to another should arrive in order, because a
//!    rejection costs a round trip.
//! 4. Apply the entries up to `commit` and report [`Input::Applied`]. Drop the log below a
//!    checkpoint and report [`Input::Compacted`]. Stream `snapshots`, and *always* report
//!    [`Input::SnapshotSent`] in the end.
//! 5. Limit the number of pending reads and proposals, because each takes memory here.
//!
//! The state machine itself holds back each message until the newest term and vote are durable, and
//! an acknowledgement until its entries are. So a driver cannot send a promise too early, whatever
//! its disk does.
//!
//! # Damaged disks
//!
//! A disk may lose what was durable (protocol-aware recovery, FAST'18). What the node may promise
//! afterwards depends on what it still knows:
//!
//! * *Index and term of each lost entry* ([`message::NodeHealth::damaged`]): the node votes by
//!   them. It acknowledges and applies nothing from the first lost entry on, and does not lead. Any
//!   node that has the bytes can repair it, because the chain of checksums proves them.
//! * *A bound of the lost entries* ([`config::Restored::amnesia`]): none of the acknowledged
//!   entries that were lost is later than entry E. The node enters a new term, in which no leader
//!   relies on its earlier acknowledgements. Until its own log reaches E it votes for no log that
//!   ends before E. From then on it has again all committed entries that it ever acknowledged. If
//!   the disk lost a part of the log, only the newest term is known, and E is the end of that term.
//! * *Nothing*: the disk was rolled back to an older image of itself. The node cannot detect that,
//!   but its leader remembers which entry the node acknowledged
//!   ([`message::Message::Acknowledged`]). That entry is E.
//!
//! # Differences from the paper
//!
//! * An election begins with a pre-vote. A node in contact with its leader grants neither pre-votes
//!   nor votes (thesis 9.6, 4.2.3), unless the leader requested the election. A leader that loses
//!   contact with a quorum steps down (6.2).
//! * The leader's disk counts like any other: an entry may be committed before the leader has it on
//!   its own disk (10.2.1). The leader applies it only afterwards.
//! * Heartbeats are separate messages and never wait behind appends. A new commit index that no
//!   append carries is sent at once if it covers the whole log and writes are sparse, and
//!   otherwise at the next tick.
//!
//! Quiescence is left out.

mod change;
pub use change::WaitsFor;
pub mod config;
mod election;
mod evidence;
mod io;
mod lease;
mod liveness;
mod members;
pub mod message;
pub mod progress;
pub mod quorum;
mod reads;
mod replication;
mod snapshot;
pub mod terms;
mod transfer;
pub mod types;
mod witness;
pub use witness::{Standing, WitnessInput};

use std::collections::BTreeMap;

use config::{Config, Restored};
use io::PendingWrites;
use members::ConfigHistory;
use message::{Effects, Envelope, Input, Message, NodeHealth, SnapshotMeta};
use progress::Progress;
use quorum::Quorum;
use reads::ReadRequests;
use replication::Leader;
use terms::Terms;
use types::{HardState, Index, LogId, Membership, NodeId, Term};

/// The election timeout grows linearly, and has doubled after this many consecutive failed
/// pre-votes.
const PRE_VOTES_MAX: u32 = 4;

/// One node of the cluster.
///
/// These invariants are asserted after every step, in release builds too, because a node with a
/// broken state must stop:
/// * term, commit index and applied index never shrink;
/// * base <= applied <= min(commit, durable), and commit, durable <= last;
/// * a leader's log only grows, and no log shrinks below its commit index;
/// * no message has a newer term than its sender, except those of a pre-vote.
#[derive(Debug)]
pub struct Raft {
    config: Config,
    hard: HardState,
    /// The value of `hard` that was last submitted for writing.
    saved: HardState,
    role: Role,
    terms: Terms,
    members: ConfigHistory,
    writes: PendingWrites,
    commit: Index,
    /// The last [`Effects::commit`].
    published: Index,
    applied: Index,
    /// Ticks since this node heard from its leader, granted a vote or changed its role, except those
    /// for which the timer was paused.
    elapsed: u32,
    /// The shortest timeout that can be drawn. It is below `election_ticks` only in an early
    /// election: see `liveness`.
    timeout_min: u32,
    /// The election timeout, drawn at random.
    timeout: u32,
    /// Pre-votes since the last contact with a leader, including the current one.
    pre_votes: u32,
    /// Ticks since this node's vote for itself became durable. Meaningful while it counts votes.
    campaign_ticks: u32,
    timer_pause: election::TimerPause,
    /// This node has resigned, and no node has led since.
    has_resigned: bool,
    /// The last term in which this node has asked the witness for its vote.
    witness_term: Option<Term>,
    /// See [`Raft::leave_stalls_to_driver`].
    driver_judges_stalls: bool,
    /// Ticks since a leader was heard, or since the start. Leases depend on it: see `lease`.
    lease_ticks: u32,
    /// The last [`Input::Clock`].
    clock: u64,
    rng: Rng,
    /// The newest read round that the leader of this term has sent.
    seen_seq: u64,
    /// The snapshot that the driver is installing. Meanwhile the log must not change.
    installing: Option<SnapshotMeta>,
    health: NodeHealth,
    /// This node lost entries that it had acknowledged, none of them later than this one.
    amnesia: Option<LogId>,
    /// Up to this index the log is known to equal that of the leader of this term.
    agreed: Index,
    /// The largest commit index in a heartbeat of this term.
    leader_commit: Index,
    read_requests: ReadRequests,
    /// Messages of the current step.
    outbox: Vec<Envelope>,
    /// The lowest index that the current step has written.
    written: Option<Index>,
}

/// The role of a node in its term (Raft figure 4). Each variant has the data that only this role
/// needs, so it is dropped with the role.
#[derive(Debug)]
enum Role {
    Follower {
        leader: Option<NodeId>,
    },
    /// `votes` are those of the current term, if this node was a candidate until its timer expired.
    PreCandidate {
        ballots: Ballots,
        votes: Option<Ballots>,
    },
    Candidate {
        ballots: Ballots,
    },
    Leader(Box<Leader>),
}

/// Whether each responding voter granted its vote.
type Ballots = BTreeMap<NodeId, bool>;

/// The role of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoleKind {
    /// Follows a leader, or waits for one.
    Follower,
    /// Collects pre-votes.
    PreCandidate,
    /// Collects votes in a new term.
    Candidate,
    /// Leads the current term.
    Leader,
}

impl Raft {
    /// Starts a node as a follower, from the state on its disk.
    #[must_use]
    pub fn new(config: Config, restored: Restored) -> Self {
        config.check();
        let Restored { hard_state, base, base_membership, runs, last, configs, .. } = restored;
        let Restored { applied, commit, amnesia, .. } = restored;
        let terms = Terms::new(base, runs, last.index);
        assert_eq!(terms.last(), last, "the runs and the last entry belong together");
        assert!(last.term <= hard_state.term, "no entry is newer than the term");
        let applied = applied.max(base.index);
        assert!(applied <= last.index, "the state machine is ahead of the log: its tail is lost");
        let mut rng = Rng::new(config.seed);
        let read_requests = ReadRequests::new(rng.next());
        let commit = commit.min(last.index).max(applied);
        let mut raft = Self {
            timeout_min: config.early_election_ticks(),
            config,
            hard: hard_state,
            saved: hard_state,
            role: Role::Follower { leader: None },
            terms,
            members: ConfigHistory::new(base_membership, configs),
            writes: PendingWrites::new(last.index),
            commit,
            published: applied,
            applied,
            elapsed: 0,
            timeout: 0,
            pre_votes: 0,
            timer_pause: election::TimerPause::default(),
            has_resigned: false,
            witness_term: None,
            driver_judges_stalls: false,
            campaign_ticks: 0,
            lease_ticks: 0,
            clock: 0,
            rng,
            seen_seq: 0,
            installing: None,
            health: NodeHealth::default(),
            amnesia,
            agreed: Index(0),
            leader_commit: Index(0),
            read_requests,
            outbox: Vec::new(),
            written: None,
        };
        raft.restart_timer();
        raft
    }

    /// Handles one input, and adds the effects that the driver must carry out to `out`. The driver
    /// has cleared `out` before.
    pub fn step(&mut self, input: Input, out: &mut Effects) {
        let before = (self.hard.term, self.commit);
        match input {
            Input::Tick => self.tick(out),
            Input::Receive(envelope) => self.receive(envelope, out),
            Input::Propose { sizes } => self.propose(&sizes, out),
            Input::Reconfigure { target, waited } => self.reconfigure(&target, waited, out),
            Input::Read { token } => self.read(token, out),
            Input::LeaseRead { token } => self.lease_read(token, out),
            Input::Clock { now } => self.clock = self.clock.max(now),
            Input::Durable { io } => {
                self.writes.confirm(io, &mut out.messages);
                self.count_own_vote(out);
                self.maybe_commit(out);
            }
            Input::Applied { index } => {
                assert!(index >= self.applied, "the state machine does not go back");
                assert!(index <= self.published, "only what is committed and durable is applied");
                self.applied = index;
            }
            Input::Compacted { upto } => {
                assert!(upto.index <= self.applied, "only what is applied is compacted");
                self.terms.compact(upto);
                self.members.compact(upto.index);
            }
            Input::SnapshotReceived { from, term, meta } => {
                self.snapshot_received(from, term, meta, out);
            }
            Input::SnapshotInstalled { meta } => self.snapshot_installed(meta),
            Input::StateRestored { meta } => {
                // An older configuration must not replace a newer one.
                if meta.last.index >= self.applied {
                    self.members.set_base(meta.last.index, meta.membership);
                }
            }
            Input::ConfigRepaired { index, membership } => self.members.insert(index, membership),
            Input::SnapshotSent { to, installed } => self.snapshot_sent(to, installed, out),
            Input::Unreachable { peer } => self.unreachable(peer),
            Input::Transfer { to } => self.transfer(to, out),
            Input::Resign { to } => self.resign(to, out),
            Input::LeaderGone { peer } => self.leader_gone(peer),
            Input::Campaign => self.campaign(out),
            Input::Witness(input) => self.hear_witness(input, out),
            Input::NodeHealth(health) => self.set_health(health, out),
        }
        self.finish(out);
        assert!(self.hard.term >= before.0, "I12: terms only grow");
        assert!(self.commit >= before.1, "I12: the commit index only grows");
        self.check();
    }

    fn tick(&mut self, out: &mut Effects) {
        self.writes.tick();
        self.lease_ticks = self.lease_ticks.saturating_add(1);
        if matches!(self.role, Role::Leader(_)) {
            self.tick_leader(out);
        } else {
            self.tick_read_requests(out);
            self.tick_election(out);
        }
    }

    fn receive(&mut self, envelope: Envelope, out: &mut Effects) {
        let Envelope { from, to, term, message } = envelope;
        if to != self.config.id || from == to {
            return;
        }
        if term > self.hard.term {
            match message {
                // A pre-vote does not change the term.
                Message::PreVote { .. } | Message::PreVoteReply { granted: true } => {}
                // A node in contact with its leader does not help to depose it (thesis 4.2.3).
                Message::Vote { transfer, .. }
                    if (self.hears_leader() || self.grants_lease()) && !transfer =>
                {
                    return;
                }
                Message::PreVoteReply { granted: false }
                | Message::Vote { .. }
                | Message::VoteReply { .. }
                | Message::Append { .. }
                | Message::Accepted { .. }
                | Message::Rejected { .. }
                | Message::Acknowledged { .. }
                | Message::Heartbeat { .. }
                | Message::HeartbeatReply { .. }
                | Message::ReadIndex { .. }
                | Message::ReadIndexReply { .. }
                | Message::TimeoutNow => self.become_follower(term, None, out),
            }
        } else if term < self.hard.term {
            self.answer_older_term(from, &message);
            return;
        }
        match message {
            Message::PreVote { last } => self.pre_vote(from, term, last, out),
            Message::PreVoteReply { granted } => self.pre_vote_reply(from, term, granted, out),
            Message::Vote { last, transfer } => self.vote(from, last, transfer),
            Message::VoteReply { granted } => self.vote_reply(from, granted, out),
            Message::Append { prev, entries, commit, read_seq } => {
                self.follow(from, out);
                self.seen_seq = self.seen_seq.max(read_seq);
                self.append(from, prev, entries, commit, out);
            }
            Message::Heartbeat { commit, read_seq } => {
                self.follow(from, out);
                self.seen_seq = self.seen_seq.max(read_seq);
                self.heartbeat(from, commit);
            }
            Message::Accepted { matched, read_seq } => self.accepted(from, matched, read_seq, out),
            Message::Rejected { prev, hint, last: _, read_seq } => {
                self.rejected(from, prev, hint, read_seq, out);
            }
            Message::Acknowledged { matched, last, life } => {
                self.follow(from, out);
                if life.is_none() || self.config.incarnation.is_none_or(|own| Some(own) == life) {
                    self.acknowledged(from, matched, last, out);
                }
            }
            Message::HeartbeatReply { read_seq } => self.heartbeat_reply(from, read_seq, out),
            Message::ReadIndex { id } => self.read_index(from, id, out),
            Message::ReadIndexReply { id, index } => self.read_index_reply(id, index, out),
            Message::TimeoutNow => self.timeout_now(from, out),
        }
    }

    /// Replies to a message of an older term with the current one, so that a deposed leader steps
    /// down and a candidate that is behind catches up.
    fn answer_older_term(&mut self, from: NodeId, message: &Message) {
        let read_seq = 0;
        let reply = match message {
            Message::Append { .. } | Message::Heartbeat { .. } => {
                Message::HeartbeatReply { read_seq }
            }
            Message::PreVote { .. } => Message::PreVoteReply { granted: false },
            Message::Vote { .. } => Message::VoteReply { granted: false },
            Message::ReadIndex { id } => Message::ReadIndexReply { id: *id, index: None },
            Message::PreVoteReply { .. }
            | Message::VoteReply { .. }
            | Message::Accepted { .. }
            | Message::Rejected { .. }
            | Message::Acknowledged { .. }
            | Message::HeartbeatReply { .. }
            | Message::ReadIndexReply { .. }
            | Message::TimeoutNow => return,
        };
        self.send(from, reply);
    }

    /// Sends `message` in the current term, once that term is durable.
    fn send(&mut self, to: NodeId, message: Message) {
        self.send_in(to, self.hard.term, message);
    }

    fn send_in(&mut self, to: NodeId, term: Term, message: Message) {
        self.outbox.push(Envelope { from: self.config.id, to, term, message });
    }

    /// Adds the effects of the state that the step has changed.
    fn finish(&mut self, out: &mut Effects) {
        let is_hard_state_new = self.hard != self.saved;
        if is_hard_state_new {
            self.saved = self.hard;
            out.hard_state = Some(self.hard);
        }
        let written = self.written.take();
        if is_hard_state_new || written.is_some() {
            out.io = Some(self.writes.submit(is_hard_state_new, written, self.terms.last().index));
        }
        for envelope in self.outbox.drain(..) {
            let is_pre_vote =
                matches!(envelope.message, Message::PreVote { .. } | Message::PreVoteReply { .. });
            assert!(is_pre_vote || envelope.term <= self.hard.term, "I14: from the future");
            self.writes.send_when_durable(envelope, &mut out.messages);
        }
        // The log has reached the last entry that may have been lost.
        let newest = self.terms.id_at(self.writes.durable());
        if self.amnesia.is_some_and(|lost| newest.is_some_and(|newest| newest >= lost)) {
            self.amnesia = None;
        }
        let ready = self.commit.min(self.writes.durable());
        if ready > self.published {
            self.published = ready;
            out.commit = Some(ready);
        }
    }

    /// Asserts the invariants that one node can check.
    fn check(&self) {
        let (base, last) = (self.terms.base().index, self.terms.last().index);
        let durable = self.writes.durable();
        assert!(base <= self.applied, "I13: compacted before it was applied");
        assert!(self.applied <= self.published, "I13: applied before it was committed");
        assert!(self.published <= self.commit && self.published <= durable, "I13: {self:?}");
        assert!(self.commit <= last && durable <= last, "I13: committed what is not there");
        assert!(self.terms.last().term <= self.hard.term, "I12: an entry from the future");
    }

    /// A leader that can no longer lead steps down.
    fn set_health(&mut self, health: NodeHealth, out: &mut Effects) {
        self.health = health;
        // Published entries were intact, and this node has promised to keep them.
        self.writes.set_damaged(health.damaged.map(|first| first.max(self.published.next())));
        if !self.can_lead() && !matches!(self.role, Role::Follower { .. }) {
            self.become_follower(self.hard.term, None, out);
        }
    }

    /// Whether the node has both an intact log and its state machine.
    #[must_use]
    pub fn can_lead(&self) -> bool {
        self.has_whole_log() && !self.health.lacks_state
    }

    /// Whether the log is complete and intact, so that this node could replicate it to others.
    fn has_whole_log(&self) -> bool {
        !self.health.unfit_to_lead && self.health.damaged.is_none() && self.amnesia.is_none()
    }

    /// Truncates the log at `from`, so that a newer leader's entries can replace the rest.
    fn truncate(&mut self, from: Index) {
        assert!(from > self.commit, "I13: committed entries are never cut off");
        assert!(!matches!(self.role, Role::Leader(_)), "I2: a leader only appends");
        self.terms.truncate(from);
        self.members.truncate(from);
    }

    /// Remembers that the step writes entries from `first` on.
    fn note_written(&mut self, first: Index) {
        self.written = Some(self.written.map_or(first, |earlier| earlier.min(first)));
    }

    fn quorum(&self) -> Quorum<'_> {
        Quorum::of(self.members.current())
    }

    /// Draws a new election timeout (Raft 5.2). It grows to at most twice its length after failed
    /// pre-votes, so that a node that cannot win campaigns less often.
    fn restart_timer(&mut self) {
        self.elapsed = 0;
        let extra = self.rng.next() % u64::from(self.timeout_min);
        let extra = u32::try_from(extra).expect("less than a u32");
        let drawn = self.timeout_min + extra;
        self.timeout = drawn + drawn * self.pre_votes.min(PRE_VOTES_MAX) / PRE_VOTES_MAX;
    }
}

impl Raft {
    /// The id of this node.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.config.id
    }

    /// Its settings.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Its role in the current term.
    #[must_use]
    pub fn role(&self) -> RoleKind {
        match self.role {
            Role::Follower { .. } => RoleKind::Follower,
            Role::PreCandidate { .. } => RoleKind::PreCandidate,
            Role::Candidate { .. } => RoleKind::Candidate,
            Role::Leader(_) => RoleKind::Leader,
        }
    }

    /// Whether this node is the leader.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// The newest term that this node has seen.
    #[must_use]
    pub fn term(&self) -> Term {
        self.hard.term
    }

    /// The current term and vote. They may not be durable yet.
    #[must_use]
    pub fn hard_state(&self) -> HardState {
        self.hard
    }

    /// The candidate that it voted for in its term.
    #[must_use]
    pub fn voted_for(&self) -> Option<NodeId> {
        self.hard.vote
    }

    /// The leader of its term, if it knows one.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        match self.role {
            Role::Follower { leader } => leader,
            Role::PreCandidate { .. } | Role::Candidate { .. } => None,
            Role::Leader(_) => Some(self.config.id),
        }
    }

    /// The last entry that is known to be committed. It may not be durable on this node yet.
    #[must_use]
    pub fn commit(&self) -> Index {
        self.commit
    }

    /// The last entry of the log.
    #[must_use]
    pub fn last(&self) -> LogId {
        self.terms.last()
    }

    /// The log is on disk up to here.
    #[must_use]
    pub fn durable(&self) -> Index {
        self.writes.durable()
    }

    /// The last entry that the state machine has applied.
    #[must_use]
    pub fn applied(&self) -> Index {
        self.applied
    }

    /// May this node lack entries that it once acknowledged?
    #[must_use]
    pub fn is_amnesiac(&self) -> bool {
        self.amnesia.is_some()
    }

    /// The term of each position of the log.
    #[must_use]
    pub fn terms(&self) -> &Terms {
        &self.terms
    }

    /// The current configuration.
    #[must_use]
    pub fn membership(&self) -> &Membership {
        self.members.current()
    }

    /// The configuration as of `index`. A snapshot that ends there must contain it.
    #[must_use]
    pub fn membership_at(&self, index: Index) -> &Membership {
        self.members.at(index)
    }

    /// The replication progress of each other member. Empty unless this node is the leader.
    pub fn progress(&self) -> impl Iterator<Item = (NodeId, &Progress)> {
        let leader = match &self.role {
            Role::Leader(leader) => Some(leader),
            Role::Follower { .. } | Role::PreCandidate { .. } | Role::Candidate { .. } => None,
        };
        leader.into_iter().flat_map(|leader| leader.progress.iter().map(|(id, pr)| (*id, pr)))
    }

    /// The target of the leadership transfer in progress.
    #[must_use]
    pub fn transferring_to(&self) -> Option<NodeId> {
        match &self.role {
            Role::Leader(leader) => leader.transfer.as_ref().map(|transfer| transfer.to),
            Role::Follower { .. } | Role::PreCandidate { .. } | Role::Candidate { .. } => None,
        }
    }
}

/// The only source of random numbers here: xorshift64*, from [`Config::seed`].
#[derive(Clone, Debug)]
struct Rng(u64);

impl Rng {
    fn new(seed: u64) -> Self {
        // Neighbouring seeds must not begin with similar numbers, and 0 is a fixed point.
        let mut rng = Self((seed ^ 0x9e37_79b9_7f4a_7c15).wrapping_mul(0xbf58_476d_1ce4_e5b9) | 1);
        for _ in 0..4 {
            rng.next();
        }
        rng
    }

    fn next(&mut self) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 16
    }
}
