//! Linearizable reads without writing to the log (thesis 6.4).
//!
//! A leader may serve a read if it still led *after* the read arrived, and if it has applied all
//! entries that were committed at that time. So a read takes three steps:
//!
//! 1. It joins a round. The round stores the commit index, which the read must see.
//! 2. The leader sends heartbeats with the number of the round. Once a majority has returned this
//!    number, no newer leader existed when the round began.
//! 3. The driver waits until the state machine has applied the stored index.
//!
//! Reads that arrive during a round share the next one, so a thousand reads cost as much as one. A
//! new leader opens no round until an entry of its own term is committed, because before that it
//! may not know how far its predecessor has committed. The leader numbers the rounds of its term,
//! so a late response to an older round cannot confirm a newer read.
//!
//! A follower asks its leader for the index and then serves the read itself. Each request has a new
//! id, and the first id is random, so that the late response to an earlier process matches no
//! request. A response serves the reads that arrived before its request was sent, even if that
//! request was repeated meanwhile. Otherwise no read would succeed on a slow network.
//!
//! Leases save the round, but depend on clocks: see [`super::lease`].

use super::message::{Effects, Message, ReadOutcome};
use super::types::{Index, NodeId};
use super::witness::Reliance;
use super::{Raft, Role};

/// The receiver of a read index: a client of this node, or another node.
#[derive(Clone, Copy, Debug)]
enum Reader {
    Local { token: u64 },
    Peer { node: NodeId, id: u64 },
}

/// The read rounds of a leader; at most one is in progress.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    seq: u64,
    /// The round that reads wait for, and the commit index that it stored. There may be newer
    /// rounds, which no read waits for.
    open: Option<(u64, Index)>,
    joined: Vec<Reader>,
    waiting: Vec<Reader>,
}

impl Rounds {
    /// The newest round.
    pub(super) fn seq(&self) -> u64 {
        self.seq
    }
}

/// The reads of a follower.
#[derive(Debug)]
pub(super) struct ReadRequests {
    next_id: u64,
    /// The id of the newest request, until its response arrives.
    id: Option<u64>,
    /// Ticks since the request was sent.
    silent_ticks: u32,
    /// Oldest first.
    reads: Vec<WaitingRead>,
}

#[derive(Debug)]
struct WaitingRead {
    token: u64,
    /// Ticks since it arrived, or since the leader last confirmed a request.
    age: u32,
    /// The id of the first request that was sent after it arrived.
    first_id: u64,
}

impl ReadRequests {
    pub(super) fn new(first_id: u64) -> Self {
        Self { next_id: first_id, id: None, silent_ticks: 0, reads: Vec::new() }
    }

    /// Whether any read is waiting for the leader's response.
    pub(super) fn is_waiting(&self) -> bool {
        !self.reads.is_empty()
    }
}

/// The leader's side of reads.
impl Raft {
    pub(super) fn read(&mut self, token: u64, out: &mut Effects) {
        match &mut self.role {
            Role::Leader(_) => self.join_round(Reader::Local { token }, out),
            Role::Follower { leader: Some(_) } => {
                let first_id = self.read_requests.next_id;
                self.read_requests.reads.push(WaitingRead { token, age: 0, first_id });
                if self.read_requests.id.is_none() && self.read_requests.reads.len() == 1 {
                    self.request_read_index();
                }
            }
            Role::Follower { leader: None }
            | Role::PreCandidate { .. }
            | Role::Candidate { .. } => {
                out.reads.push((token, ReadOutcome::Refused(None)));
            }
        }
    }

    /// A follower requests a read index for its clients.
    pub(super) fn read_index(&mut self, node: NodeId, id: u64, out: &mut Effects) {
        if self.is_leader() {
            self.join_round(Reader::Peer { node, id }, out);
        } else {
            self.send(node, Message::ReadIndexReply { id, index: None });
        }
    }

    /// Whether reads are waiting for a round in progress. New reads join the next round.
    pub fn has_open_round(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.rounds.open.is_some())
    }

    fn join_round(&mut self, reader: Reader, out: &mut Effects) {
        if let Role::Leader(leader) = &mut self.role {
            leader.rounds.waiting.push(reader);
        }
        self.open_round(out);
    }

    /// Begins a round for the waiting reads, if none is in progress.
    pub(super) fn open_round(&mut self, out: &mut Effects) {
        let Role::Leader(leader) = &mut self.role else { return };
        let rounds = &mut leader.rounds;
        let is_new = self.commit < leader.first;
        if rounds.open.is_some() || rounds.waiting.is_empty() || is_new {
            return;
        }
        rounds.seq += 1;
        rounds.open = Some((rounds.seq, self.commit));
        rounds.joined = std::mem::take(&mut rounds.waiting);
        for to in self.others() {
            if self.members.current().is_voter(to) {
                self.send_heartbeat(to);
            }
        }
        self.confirm_round(out);
    }

    /// Rejects the waiting reads once per election timeout while this leader cannot commit its first
    /// entry. They would otherwise pile up for as long as the disks stall.
    pub(super) fn tick_rounds(&mut self, out: &mut Effects) {
        let Role::Leader(leader) = &mut self.role else { return };
        if self.commit < leader.first && leader.age.is_multiple_of(self.config.election_ticks) {
            let waiting = std::mem::take(&mut leader.rounds.waiting);
            self.refuse_rounds(Rounds { waiting, ..Rounds::default() }, self.leader(), out);
        }
    }

    /// Opens a round without reads. It renews the lease, and proves that a quorum is reachable.
    pub(super) fn open_heartbeat_round(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        leader.rounds.seq += 1;
        // No round is confirmed while the leader pairs, however long that takes.
        if !matches!(leader.reliance, Reliance::Pairing { .. }) {
            leader.lease.opened(leader.rounds.seq, self.clock);
        }
    }

    /// Completes the round's reads if a quorum has confirmed it.
    pub(super) fn confirm_round(&mut self, out: &mut Effects) {
        let Role::Leader(leader) = &self.role else { return };
        let (own, newest) = (self.config.id, leader.rounds.seq);
        if leader.rounds.open.is_none() && !leader.lease.is_waiting() {
            return;
        }
        let echoed = |id| leader.progress.get(&id).map_or(0, |pr| pr.read_seq);
        let by_witness = |_, is_heard| if is_heard { newest } else { 0 };
        let by_node = |id| if id == own { newest } else { echoed(id) };
        let reached = self.reached_by_quorum(leader, by_witness, by_node);
        let Role::Leader(leader) = &mut self.role else { return };
        leader.lease.echoed(reached);
        let Some((seq, index)) = leader.rounds.open else { return };
        if reached < seq {
            return;
        }
        leader.rounds.open = None;
        for reader in std::mem::take(&mut leader.rounds.joined) {
            self.answer(reader, index, out);
        }
        self.open_round(out);
    }

    fn answer(&mut self, reader: Reader, index: Index, out: &mut Effects) {
        match reader {
            Reader::Local { token } => out.reads.push((token, ReadOutcome::At(index))),
            Reader::Peer { node, id } => {
                self.send(node, Message::ReadIndexReply { id, index: Some(index) });
            }
        }
    }

    /// Rejects the reads of `rounds`, which this node cannot confirm.
    pub(super) fn refuse_rounds(
        &mut self,
        rounds: Rounds,
        leader: Option<NodeId>,
        out: &mut Effects,
    ) {
        for reader in rounds.joined.into_iter().chain(rounds.waiting) {
            match reader {
                Reader::Local { token } => out.reads.push((token, ReadOutcome::Refused(leader))),
                Reader::Peer { node, id } => {
                    self.send(node, Message::ReadIndexReply { id, index: None });
                }
            }
        }
    }
}

/// The follower's side of reads.
impl Raft {
    /// Requests one index for all waiting reads.
    fn request_read_index(&mut self) {
        let Some(leader) = self.leader() else { return };
        let id = self.read_requests.next_id;
        self.read_requests.next_id = id.wrapping_add(1);
        self.read_requests.id = Some(id);
        self.read_requests.silent_ticks = 0;
        self.send(leader, Message::ReadIndex { id });
    }

    pub(super) fn read_index_reply(&mut self, id: u64, index: Option<Index>, out: &mut Effects) {
        let ReadRequests { next_id, id: newest, reads, .. } = &mut self.read_requests;
        let is_newest = newest.take_if(|newest| *newest == id).is_some();
        // After a rejection, the next tick retries.
        let Some(index) = index else { return };
        let covers =
            |it: &WaitingRead| id.wrapping_sub(it.first_id) < next_id.wrapping_sub(it.first_id);
        let covered = reads.partition_point(covers);
        out.reads.extend(reads.drain(..covered).map(|read| (read.token, ReadOutcome::At(index))));
        reads.iter_mut().for_each(|read| read.age = 0);
        if is_newest && !reads.is_empty() {
            self.request_read_index();
        }
    }

    /// Retries a request that seems lost, and rejects reads after an election timeout without a
    /// confirmation.
    pub(super) fn tick_read_requests(&mut self, out: &mut Effects) {
        let leader = self.leader();
        let read_requests = &mut self.read_requests;
        if read_requests.reads.is_empty() {
            return;
        }
        for read in &mut read_requests.reads {
            read.age += 1;
        }
        let expired =
            read_requests.reads.partition_point(|read| read.age >= self.config.election_ticks);
        for WaitingRead { token, .. } in read_requests.reads.drain(..expired) {
            out.reads.push((token, ReadOutcome::Refused(leader)));
        }
        read_requests.silent_ticks += 1;
        if !read_requests.reads.is_empty()
            && read_requests.silent_ticks >= self.config.heartbeat_ticks
        {
            self.request_read_index();
        }
    }

    /// Rejects all waiting reads, because the leader has changed.
    pub(super) fn refuse_read_requests(&mut self, leader: Option<NodeId>, out: &mut Effects) {
        self.read_requests.id = None;
        for WaitingRead { token, .. } in self.read_requests.reads.drain(..) {
            out.reads.push((token, ReadOutcome::Refused(leader)));
        }
    }
}
