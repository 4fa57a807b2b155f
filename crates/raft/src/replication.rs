//! Replication: what a leader sends, what a follower accepts, and what is committed (Raft 5.3,
//! 5.4).
//!
//! A leader sends entries as soon as it has appended them to its log, before its own disk has them.
//! It counts its own copy like any other: when it is durable (thesis 10.2.1). A follower accepts an
//! append that matches its log, truncates only conflicting entries, and acknowledges only entries
//! that this leader's appends have covered, or that are committed.
//!
//! Heartbeats detect lost messages: when a lagging follower responds to one, the leader sends an
//! append that it must accept or reject.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::change::Leaving;
use super::election::{EXTENSION_MAX, TimerPause};
use super::lease::Lease;
use super::message::{
    Append, AppendSource, Effects, EntryRun, Envelope, Message, Refusal, Replicate,
};
use super::progress::{Progress, ReplicationState};
use super::quorum::Tally;
use super::reads::Rounds;
use super::transfer::Transfer;
use super::types::{Index, LogId, NodeId};
use super::witness::Reliance;
use super::{Raft, Role};

/// The most commits that a follower is told of between two ticks. At a higher rate the next append soon
/// carries the commit index, and the additional messages would slow down a client that writes continuously.
const ANNOUNCEMENTS_MAX: u32 = 4;

/// The state that a node has only while it leads.
#[derive(Debug)]
pub(super) struct Leader {
    pub(super) progress: BTreeMap<NodeId, Progress>,
    /// The leader's first entry. Once it is committed, so is everything before it.
    pub(super) first: Index,
    pub(super) reliance: Reliance,
    pub(super) rounds: Rounds,
    pub(super) lease: Lease,
    pub(super) transfer: Option<Transfer>,
    /// Voters that did not take over leadership in time.
    pub(super) failed_targets: BTreeSet<NodeId>,
    /// Removed nodes that have not been notified yet. They are still in `progress`.
    pub(super) leaving: BTreeMap<NodeId, Leaving>,
    /// Ticks for which the next promotion has waited for evidence.
    pub(super) promotion_ticks: u32,
    heartbeat_elapsed: u32,
    /// Ticks since the election.
    pub(super) age: u32,
    /// The age of the first quorum check. A follower's first response may take three times as long as
    /// its vote did, because both nodes must first connect.
    first_check: u32,
    uncommitted: Uncommitted,
}

impl Leader {
    /// Ticks until the next heartbeat, given the heartbeat `interval`.
    pub(super) fn ticks_to_heartbeat(&self, interval: u32) -> u32 {
        interval.saturating_sub(self.heartbeat_elapsed)
    }

    /// The last entry that `id` is known to share with this leader, durably.
    fn matched(&self, id: NodeId) -> Index {
        self.progress.get(&id).map_or(Index(0), |progress| progress.matched)
    }
}

/// The payload bytes that wait for commit, by the last index of each proposal.
#[derive(Debug, Default)]
struct Uncommitted {
    proposals: VecDeque<(Index, u64)>,
    bytes: u64,
}

impl Uncommitted {
    fn add(&mut self, last: Index, bytes: u64) {
        self.proposals.push_back((last, bytes));
        self.bytes += bytes;
    }

    fn release(&mut self, commit: Index) {
        while let Some(&(last, bytes)) = self.proposals.front()
            && last <= commit
        {
            self.bytes -= bytes;
            self.proposals.pop_front();
        }
    }
}

/// The leader's side of replication.
impl Raft {
    /// Turns a candidate into the leader. It appends an empty entry, because only an entry of its
    /// own term can be committed, and with it all entries before it (Raft 5.4.2 and 8).
    /// `solo` is set if the witness has elected it.
    pub(super) fn become_leader(&mut self, solo: Option<Reliance>, out: &mut Effects) {
        let ballots = std::mem::take(self.role.votes().expect("only votes make a leader"));
        let (first, timeout) = (self.last().index.next(), self.config.election_ticks);
        let grace =
            self.campaign_ticks.saturating_mul(3).min(timeout.saturating_mul(EXTENSION_MAX));
        let others =
            self.members.current().members().into_iter().filter(|&id| id != self.config.id);
        let progress =
            |id| Progress { has_responded: ballots.contains_key(&id), ..Progress::new(first) };
        let elected_by_nodes = match self.members.current().witness {
            Some(_) => Reliance::Pairing { noted: first },
            None => Reliance::Paired { noted: first },
        };
        self.role = Role::Leader(Box::new(Leader {
            progress: others.map(|id| (id, progress(id))).collect(),
            first,
            reliance: solo.unwrap_or(elected_by_nodes),
            rounds: Rounds::default(),
            lease: Lease::default(),
            transfer: None,
            failed_targets: BTreeSet::new(),
            leaving: BTreeMap::new(),
            promotion_ticks: 0,
            heartbeat_elapsed: 0,
            age: 0,
            first_check: timeout.saturating_add(grace),
            uncommitted: Uncommitted::default(),
        }));
        (self.timer_pause, self.pre_votes) = (TimerPause::default(), 0);
        self.has_resigned = false;
        self.append_own(first, AppendSource::Noop, out);
        self.pass_log_on(out);
    }

    /// Appends entries of the current term up to `last`, and sends them.
    pub(super) fn append_own(&mut self, last: Index, source: AppendSource, out: &mut Effects) {
        let (first, term) = (self.last().index.next(), self.hard.term);
        self.terms.append(term, last);
        self.note_written(first);
        out.appends.push(Append { first, last, term, source });
        for to in self.others() {
            self.replicate(to, out);
        }
    }

    pub(super) fn propose(&mut self, sizes: &[u32], out: &mut Effects) {
        let bytes: u64 = sizes.iter().copied().map(u64::from).sum();
        let last = self.last().index;
        // A leader that has lost its state machine could not report a proposal's result.
        let lacks_state = !self.can_lead();
        let refusal = match &mut self.role {
            Role::Follower { leader } => Some(Refusal::NotLeader(*leader)),
            Role::PreCandidate { .. } | Role::Candidate { .. } => Some(Refusal::NotLeader(None)),
            Role::Leader(leader) => {
                let waiting = leader.uncommitted.bytes;
                if leader.transfer.is_some() || lacks_state {
                    Some(Refusal::Transferring)
                } else if waiting > 0 && waiting + bytes > self.config.max_uncommitted_bytes {
                    Some(Refusal::Overloaded)
                } else {
                    None
                }
            }
        };
        if let Some(refusal) = refusal {
            out.proposed = Some(Err(refusal));
            return;
        }
        assert!(!sizes.is_empty(), "a proposal has entries");
        let count = u64::try_from(sizes.len()).expect("a length fits into 64 bits");
        let upto = Index(last.0 + count);
        if let Role::Leader(leader) = &mut self.role {
            leader.uncommitted.add(upto, bytes);
        }
        out.proposed = Some(Ok(LogId { term: self.hard.term, index: last.next() }));
        self.append_own(upto, AppendSource::Proposed, out);
    }

    /// All nodes that this leader sends to.
    pub(super) fn others(&self) -> Vec<NodeId> {
        self.progress().map(|(id, _)| id).collect()
    }

    /// Sends as many entries to `to` as its window allows, or a snapshot.
    pub(super) fn replicate(&mut self, to: NodeId, out: &mut Effects) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress.get_mut(&to) else { return };
        let last = self.terms.last().index;
        while !progress.is_paused(self.config.max_inflight) {
            let Some(prev) = self.terms.id_at(progress.next.prev()) else {
                // Do not send a snapshot to an unreachable node. Wait for a heartbeat response.
                if progress.silent_ticks < self.config.election_ticks {
                    progress.flow = ReplicationState::Snapshot { pending: self.terms.base().index };
                    out.snapshots.push(to);
                } else {
                    progress.pause();
                }
                return;
            };
            let upto = last.min(Index(prev.index.0 + self.config.max_batch_entries));
            if matches!(progress.flow, ReplicationState::Replicate { .. }) && upto == prev.index {
                return;
            }
            progress.sent(upto);
            progress.sent_commit = progress.sent_commit.max(self.commit.min(upto));
            out.replicate.push(Replicate {
                to,
                prev,
                upto,
                commit: self.commit,
                read_seq: leader.rounds.seq(),
                term: self.hard.term,
                repeats_probe: false,
            });
        }
    }

    /// Sends an empty append that follows all appends in flight. If those were lost, the follower
    /// rejects it, and the leader begins to probe. If the entry before it is compacted, the leader
    /// begins again after the last entry that is known to match. During a probe, this repeats the
    /// probe without its entries.
    fn probe_window(&mut self, to: NodeId, out: &mut Effects) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress.get_mut(&to) else { return };
        let Some(prev) = self.terms.id_at(progress.next.prev()) else {
            progress.probe(progress.matched.next());
            return self.replicate(to, out);
        };
        let (upto, read_seq) = (prev.index, leader.rounds.seq());
        let (commit, term) = (self.commit, self.hard.term);
        let repeats_probe = progress.probe_entries().is_some();
        out.replicate.push(Replicate { to, prev, upto, commit, read_seq, term, repeats_probe });
    }

    pub(super) fn tick_leader(&mut self, out: &mut Effects) {
        let Role::Leader(leader) = &mut self.role else { return };
        leader.heartbeat_elapsed += 1;
        leader.age = leader.age.saturating_add(1);
        let is_due = leader.heartbeat_elapsed >= self.config.heartbeat_ticks;
        if is_due {
            leader.heartbeat_elapsed = 0;
        }
        let mut targets = Vec::new();
        for (&id, progress) in &mut leader.progress {
            progress.silent_ticks = progress.silent_ticks.saturating_add(1);
            progress.ticks_since_stored = progress.ticks_since_stored.saturating_add(1);
            progress.announcements = 0;
            if is_due || !progress.knows_commit(self.commit) {
                targets.push(id);
            }
        }
        // A leader that does not hear a majority cannot commit anything, so clients need another
        // one (thesis 6.2).
        let is_checked = leader.age >= leader.first_check;
        let heard = self.quorum().tally(self.hears_witness(), |id| Some(self.is_heard(id)));
        if is_checked && heard != Tally::Won {
            self.become_follower(self.hard.term, None, out);
            return;
        }
        if is_due {
            self.open_heartbeat_round();
            self.confirm_round(out); // a single node gets no answers that would do it
        }
        for to in targets {
            self.send_heartbeat(to);
        }
        self.tick_rounds(out);
        self.tick_transfer();
        self.pass_log_on(out);
        self.tick_members(out);
        self.tick_stall(out);
    }

    /// Whether the leader has heard from node `id` within the last election timeout. A new leader
    /// assumes that it has, but a solo leader waits for its partner's first response.
    #[must_use]
    pub fn is_heard(&self, id: NodeId) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let is_absent_partner = |pr: &Progress| {
            let is_solo = matches!(leader.reliance, Reliance::Solo { .. });
            is_solo && !pr.has_responded && self.partner() == Some(id)
        };
        let is_recent =
            |pr: &Progress| pr.silent_ticks < self.config.election_ticks && !is_absent_partner(pr);
        id == self.config.id || leader.progress.get(&id).is_some_and(is_recent)
    }

    pub(super) fn send_heartbeat(&mut self, to: NodeId) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress.get_mut(&to) else { return };
        let commit = self.commit.min(progress.matched);
        progress.sent_commit = progress.sent_commit.max(commit);
        progress.was_current = false;
        let read_seq = leader.rounds.seq();
        self.send(to, Message::Heartbeat { commit, read_seq });
    }

    /// Tells followers that all entries are committed, because no append will, and their watches wait for it.
    fn announce_commit(&mut self) {
        let last = self.last().index;
        let Role::Leader(leader) = &mut self.role else { return };
        if self.commit < last {
            return;
        }
        let is_waiting = |it: &Progress| {
            it.matched == last && !it.knows_commit(last) && it.announcements < ANNOUNCEMENTS_MAX
        };
        let waiting = leader.progress.iter().filter(|(_, it)| is_waiting(it));
        for to in waiting.map(|(&id, _)| id).collect::<Vec<_>>() {
            self.send_heartbeat(to);
            if let Role::Leader(leader) = &mut self.role
                && let Some(progress) = leader.progress.get_mut(&to)
            {
                progress.was_current = true;
                progress.announcements += 1;
            }
        }
    }

    /// Records a follower's response and its newest read round.
    fn heard(&mut self, from: NodeId, read_seq: u64) -> Option<&mut Progress> {
        let Role::Leader(leader) = &mut self.role else { return None };
        let progress = leader.progress.get_mut(&from)?;
        (progress.silent_ticks, progress.has_responded) = (0, true);
        progress.read_seq = progress.read_seq.max(read_seq);
        Some(progress)
    }

    pub(super) fn accepted(
        &mut self,
        from: NodeId,
        matched: Index,
        read_seq: u64,
        out: &mut Effects,
    ) {
        let (base, last) = (self.terms.base().index, self.last().index);
        let Some(progress) = self.heard(from, read_seq) else { return };
        let matched = progress.verified_part(matched);
        if matched > last {
            // The follower has an entry of this term that this node lacks. Only the leader of a
            // term creates its entries, so this node led the term before and its disk was rolled
            // back since.
            let term = self.hard.term;
            return self.lose_entries(LogId { term, index: matched }, out);
        }
        progress.accepted(matched, base);
        self.maybe_commit(out);
        self.confirm_round(out);
        self.replicate(from, out);
        // The slower follower acknowledges after the commit.
        self.announce_commit();
        self.continue_transfer(from);
    }

    pub(super) fn rejected(
        &mut self,
        from: NodeId,
        prev: Index,
        hint: LogId,
        read_seq: u64,
        out: &mut Effects,
    ) {
        let common = self.terms.common(hint).map_or(Index(0), |id| id.index);
        let Some(progress) = self.heard(from, read_seq) else { return };
        let matched = progress.matched;
        let contradicts = prev <= matched || hint.index < matched;
        if progress.is_fresh_refusal(prev, hint.index) {
            progress.probe(common.next());
        }
        if contradicts {
            self.report_acknowledged(from, matched);
        }
        self.confirm_round(out);
        self.replicate(from, out);
    }

    /// Tells `to` what it has acknowledged, because it rejected an append that should have matched.
    /// Either a later acknowledgement overtook the rejection, or its disk was rolled back. Only
    /// `to` can tell which.
    fn report_acknowledged(&mut self, to: NodeId, matched: Index) {
        let members = self.members.current();
        if !members.members().contains(&to) {
            return; // it is being removed, and may have returned with another data folder
        }
        let life = members.incarnations.get(&to).copied();
        let last = self.terms.id_at(matched).unwrap_or(self.terms.base());
        if last.index > matched
            && let Role::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress.get_mut(&to)
            && !matches!(progress.flow, ReplicationState::Snapshot { .. })
        {
            // The entries after it are compacted, so the follower needs a snapshot next.
            progress.probe(matched.next());
        }
        self.send(to, Message::Acknowledged { matched, last, life });
    }

    pub(super) fn heartbeat_reply(&mut self, from: NodeId, read_seq: u64, out: &mut Effects) {
        let last = self.last().index;
        let Some(progress) = self.heard(from, read_seq) else { return };
        // Appends that followed the heartbeat are not overdue.
        let is_behind = progress.matched < last && !progress.was_current;
        match &mut progress.flow {
            ReplicationState::Probe { entries: Some(entries), .. } => {
                entries.is_repeated = true;
                self.probe_window(from, out);
            }
            ReplicationState::Probe { sent, entries: None } => {
                *sent = false;
                self.replicate(from, out);
            }
            ReplicationState::Replicate { inflight } if is_behind && !inflight.is_empty() => {
                self.probe_window(from, out);
            }
            ReplicationState::Replicate { .. } => self.replicate(from, out),
            ReplicationState::Snapshot { .. } => {}
        }
        self.confirm_round(out);
    }

    pub(super) fn unreachable(&mut self, peer: NodeId) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress.get_mut(&peer) else { return };
        match &mut progress.flow {
            ReplicationState::Probe { entries, .. } => *entries = None,
            ReplicationState::Replicate { .. } => {
                progress.probe(progress.matched.next());
                progress.pause();
            }
            ReplicationState::Snapshot { .. } => {}
        }
    }

    /// Commits what a majority has on disk, if the entry is of the leader's own term. An entry of
    /// an older term may be on a majority of disks and still be overwritten (Raft 5.4.2, figure 8).
    pub(super) fn maybe_commit(&mut self, out: &mut Effects) {
        let Role::Leader(leader) = &self.role else { return };
        let own = self.config.id;
        let durable = |id| if id == own { self.writes.durable() } else { leader.matched(id) };
        let reached = self.reached_by_quorum(leader, |stored, _| stored, durable);
        if reached <= self.commit || self.terms.at(reached) != Some(self.hard.term) {
            return;
        }
        self.commit = reached;
        if let Role::Leader(leader) = &mut self.role {
            leader.uncommitted.release(reached);
        }
        self.open_round(out);
        self.continue_change(out);
        self.announce_commit();
    }
}

/// The follower's side of replication.
impl Raft {
    /// AppendEntries (Raft 5.3).
    pub(super) fn append(
        &mut self,
        from: NodeId,
        prev: LogId,
        entries: EntryRun,
        commit: Index,
        out: &mut Effects,
    ) {
        if self.installing.is_some() || !entries.is_well_formed(prev, self.hard.term) {
            return;
        }
        let read_seq = self.seen_seq;
        // The leader has all entries that are committed here (leader completeness). So an append
        // that begins below the commit index fits.
        if prev.index > self.commit && self.terms.at(prev.index) != Some(prev.term) {
            let hint = self.terms.common(prev).unwrap_or(self.terms.base());
            let last = self.last().index;
            self.send(from, Message::Rejected { prev: prev.index, hint, last, read_seq });
            return;
        }
        let last_new = entries.last;
        self.write(entries, out);
        self.commit = self.commit.max(commit.min(last_new));
        self.agreed = self.agreed.max(last_new);
        // An empty append may repeat a probe, and its response tells whether that has arrived.
        let matched = if last_new == prev.index { self.agreed } else { last_new.max(self.commit) };
        self.send(from, Message::Accepted { matched, read_seq });
    }

    /// Appends those `entries` that are new. Truncates the log only at a term conflict, because an
    /// append that ends before the log does may simply be stale.
    fn write(&mut self, entries: EntryRun, out: &mut Effects) {
        let EntryRun { terms, last, configs } = entries;
        let mut first_new = None;
        for (number, run) in terms.iter().enumerate() {
            let run_last = terms.get(number + 1).map_or(last, |newer| newer.index.prev());
            if first_new.is_none() {
                // Compacted entries are committed and need no comparison.
                let from = run.index.max(self.terms.base().index.next());
                first_new = self.terms.first_mismatch(from, run_last, run.term);
                if let Some(first) = first_new
                    && first <= self.last().index
                {
                    self.truncate(first);
                }
            }
            if first_new.is_some() {
                self.terms.append(run.term, run_last);
            }
        }
        let Some(first) = first_new else { return };
        for (index, config) in configs {
            if index >= first {
                self.members.append(index, config);
            }
        }
        self.note_written(first);
        let (term, source) = (self.hard.term, AppendSource::Received);
        out.appends.push(Append { first, last, term, source });
    }

    /// A leader sends no commit index beyond what this node has acknowledged to it. But the disk
    /// may have been rolled back since then, and the entries that it has instead must not be
    /// committed. So after a restart this node rejects an entry that it cannot confirm, and the
    /// leader replies with the entry that the node had acknowledged.
    pub(super) fn heartbeat(&mut self, from: NodeId, commit: Index) {
        let read_seq = self.seen_seq;
        if self.installing.is_none() {
            self.leader_commit = self.leader_commit.max(commit);
            self.learn_commit();
            if self.leader_commit > self.commit {
                let (prev, hint) = (self.leader_commit, self.last());
                let refusal = Message::Rejected { prev, hint, last: hint.index, read_seq };
                self.send(from, refusal);
            }
        }
        self.send(from, Message::HeartbeatReply { read_seq });
    }

    fn learn_commit(&mut self) {
        self.commit = self.commit.max(self.leader_commit.min(self.agreed));
    }

    /// Synthesizes the `Acknowledged` message for the leaders in `tests/difftest`, which lack it. A
    /// heartbeat implies that this node acknowledged the commit index. If this node lacks that
    /// entry, the leader's term serves as an upper bound for its term.
    #[must_use]
    pub fn unsaid(&self, heartbeat: &Envelope) -> Option<Envelope> {
        let Message::Heartbeat { commit, .. } = heartbeat.message else { return None };
        let term = self.terms.at(commit).unwrap_or(heartbeat.term);
        let last = LogId { term, index: commit };
        let message = Message::Acknowledged { matched: commit, last, life: None };
        // An empty log may belong to a new incarnation, and the leader may mean the old one.
        (commit > self.commit && self.last().index > Index(0))
            .then_some(Envelope { message, ..heartbeat.clone() })
    }

    /// The leader of this term reports what this node has acknowledged to it.
    pub(super) fn acknowledged(
        &mut self,
        from: NodeId,
        matched: Index,
        last: LogId,
        out: &mut Effects,
    ) {
        if self.installing.is_some() {
            return; // the snapshot comes from this leader, and has more entries
        }
        let is_held = if last.index == matched {
            matched <= self.terms.base().index || self.terms.at(matched) == Some(last.term)
        } else {
            matched <= self.last().index
        };
        if is_held {
            if last.index == matched {
                self.agreed = self.agreed.max(matched);
                self.learn_commit();
            }
            return;
        }
        self.lose_entries(last, out);
        self.send(from, Message::HeartbeatReply { read_seq: 0 });
    }

    /// Records that this node lost entries up to `lost`. Leaders of this term rely on it for these
    /// entries, so the node enters the next term.
    fn lose_entries(&mut self, lost: LogId, out: &mut Effects) {
        self.amnesia = self.amnesia.max(Some(lost));
        out.amnesia = self.amnesia;
        self.become_follower(self.hard.term.next(), None, out);
    }
}
