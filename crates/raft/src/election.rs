//! Elections: pre-vote, vote, and the changes from one role to another.
//!
//! A node that has not heard from a leader first asks the others whether they would vote for it.
//! This pre-vote changes no state (thesis 9.6), so a partitioned node cannot return with a higher
//! term and depose a healthy leader. Only with a quorum of pre-votes does the node start a new term
//! and request votes. A voter rejects both requests if the candidate's log is behind its own, so
//! the winner has every committed entry (Raft 5.4.1). It also rejects both while it is in contact
//! with a leader, unless that leader requested the election.
//!
//! A learner campaigns only if its log prevents an election; see `Raft::blocks_election`.
//!
//! A vote is durable before a message mentions it: every message waits in [`super::io`] until the
//! newest term and vote are on disk. A candidate counts its own vote by the same rule.
//!
//! An election therefore takes two syncs and a round trip, which may be longer than the election
//! timeout. So that slow disks and links do not make every election fail:
//!
//! * The timer of a candidate or a voter runs only once its vote is durable, and the others have had
//!   as long for theirs. It pauses again when the node grants a pre-vote: see [`TimerPause`].
//! * A candidate whose timer expires still counts the votes of its term during its next pre-vote.
//! * Of two pre-candidates, the one with the older log withdraws, or with equal logs the higher ID.
//!   Both would otherwise win their pre-votes, and split the vote.

use super::message::{Effects, Message};
use super::quorum::Tally;
use super::types::{HardState, Index, LogId, Membership, NodeId, Term};
use super::{Ballots, Raft, Role};

/// After this many election timeouts without a leader, a node campaigns even if it has lost its
/// state machine, is stuck or has resigned. So does a learner, when it rejects a pre-vote because its own log is newer.
const LAST_RESORT: u32 = 4;

/// The most election timeouts by which a slow disk or link extends a wait.
pub(super) const EXTENSION_MAX: u32 = 4;

/// A node assumes that the others record their votes as slowly as it did.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TimerPause {
    /// How long this node has waited for its votes to become durable, since it last had a leader or
    /// granted a pre-vote.
    vote_ticks: u32,
    /// Ticks until the election timer runs again.
    left: u32,
}

impl Role {
    /// The votes for this node in the current term, while it counts them.
    pub(super) fn votes(&mut self) -> Option<&mut Ballots> {
        match self {
            Self::Candidate { ballots } => Some(ballots),
            Self::PreCandidate { votes, .. } => votes.as_mut(),
            Self::Follower { .. } | Self::Leader(_) => None,
        }
    }
}

impl Raft {
    pub(super) fn tick_election(&mut self, out: &mut Effects) {
        if self.is_recording_vote() {
            let limit = self.config.election_ticks.saturating_mul(EXTENSION_MAX);
            self.timer_pause.vote_ticks = limit.min(self.timer_pause.vote_ticks.saturating_add(1));
            self.timer_pause.left = self.timer_pause.vote_ticks;
            return;
        }
        self.campaign_ticks = self.campaign_ticks.saturating_add(1);
        if self.timer_pause.left > 0 {
            self.timer_pause.left -= 1;
            return;
        }
        self.elapsed += 1;
        let is_campaigning = matches!(self.role, Role::Candidate { .. });
        // A leader that removes itself must commit the change before the sole remaining voter deposes
        // it. Otherwise it never learns the outcome, because the new leader does not replicate to it.
        let is_leader_leaving = self.leader().is_some() && self.members.newest() > self.commit;
        if self.elapsed >= self.timeout
            || (self.is_alone() && !is_campaigning && !is_leader_leaving)
        {
            self.campaign(out);
        }
    }

    /// Whether this node takes part in an election, and waits for its disk.
    fn is_recording_vote(&self) -> bool {
        self.hard.vote.is_some() && self.leader().is_none() && !self.writes.is_hard_state_durable()
    }

    /// Is this node the only voter? Then it need not wait for others.
    pub(super) fn is_alone(&self) -> bool {
        let config = self.members.current();
        config.voters == [self.config.id] && config.outgoing.is_empty() && config.witness.is_none()
    }

    /// Begins an election, because the election timeout has passed or the driver wants it.
    pub(super) fn campaign(&mut self, out: &mut Effects) {
        if self.is_leader() || (self.grants_lease() && !self.is_alone()) {
            return;
        }
        if self.awaits_witness() {
            return; // another term would void the vote that is being stored
        }
        if self.is_promotable() {
            self.become_pre_candidate(out);
        } else if !matches!(self.role, Role::Follower { leader: None }) {
            self.become_follower(self.hard.term, None, out);
        }
    }

    fn is_promotable(&self) -> bool {
        self.may_be_needed() && self.is_fit_to_campaign()
    }

    /// A snapshot must not be about to replace the log, and the disk must be neither stalled nor
    /// damaged.
    fn is_fit_to_campaign(&self) -> bool {
        let is_good_leader = self.can_lead() && !self.health.is_stuck && !self.has_resigned;
        self.installing.is_none()
            && !self.is_disk_stalled()
            && (is_good_leader || self.is_last_resort())
    }

    /// Whether this node should campaign although others would be better leaders: its log is intact
    /// and no other node has won for a while. The others then probably lack its last entries, which
    /// they can only get from a leader.
    fn is_last_resort(&self) -> bool {
        let timeout = self.config.election_ticks.saturating_mul(LAST_RESORT);
        self.has_whole_log() && self.elapsed >= timeout
    }

    /// Is this node a voter in any configuration that may be the committed one? An entry that
    /// removes the node may never be committed, and this node may be the only one whose log is good
    /// enough to lead (thesis 4.2.2). Any configuration after the known commit index may be the
    /// committed one, and after a restart that is most of them.
    fn may_be_needed(&self) -> bool {
        self.possible_configs().any(|config| config.is_voter(self.config.id))
    }

    /// The configurations that may be the committed one, except those for another incarnation of
    /// this node.
    fn possible_configs(&self) -> impl Iterator<Item = &Membership> {
        self.members.possible(self.commit).filter(|config| {
            self.config.incarnation.is_none_or(|own| config.knows(self.config.id, own))
        })
    }

    /// Whether this node is a learner whose newer log keeps a candidate from winning.
    ///
    /// Only voters are asked, so the candidate's log has promoted this node, and a later leader's
    /// log has not. If that leader fails, the candidate may need this node's vote, and may itself
    /// reject all other voters. This node then leads like a removed leader: it does not count
    /// itself, and resigns after its first commit.
    fn blocks_election(&self, candidate: LogId) -> bool {
        candidate < self.last()
            && self.is_last_resort()
            && self.possible_configs().any(|config| config.learners.contains(&self.config.id))
    }

    /// Whether this node has heard from its leader within the minimum election timeout.
    pub(super) fn hears_leader(&self) -> bool {
        match self.role {
            Role::Follower { leader } => {
                leader.is_some() && self.elapsed < self.config.election_ticks
            }
            Role::PreCandidate { .. } | Role::Candidate { .. } => false,
            Role::Leader(_) => true,
        }
    }

    /// Whether this node's log allows a vote for a candidate with this last entry. Pre-votes have the
    /// same condition, or a candidate that cannot win would raise the term with each attempt.
    fn may_vote_for(&self, candidate: LogId) -> bool {
        self.installing.is_none() && self.is_up_to_date(candidate)
    }

    fn is_up_to_date(&self, candidate: LogId) -> bool {
        if self.is_newcomer() {
            return false;
        }
        if self.amnesia.is_some_and(|lost| candidate < lost) {
            return false; // the candidate may lack entries that this node acknowledged and lost
        }
        candidate >= self.last()
    }

    /// Whether this node has joined a cluster but received no entry yet, and so must not vote. An
    /// initial member that lost its disk tries to bootstrap again and requests votes with an empty
    /// log, which a newcomer would consider up to date. The cluster never needs a newcomer's vote,
    /// because it becomes a voter only after catching up.
    fn is_newcomer(&self) -> bool {
        self.last() == LogId::default() && !self.members.current().is_voter(self.config.id)
    }

    /// Becomes a pre-candidate. Term and vote stay as they are.
    fn become_pre_candidate(&mut self, out: &mut Effects) {
        assert!(!self.is_leader(), "a leader does not campaign");
        self.refuse_read_requests(None, out);
        let votes = self.role.votes().map(std::mem::take);
        self.role = Role::PreCandidate { ballots: Ballots::from([(self.config.id, true)]), votes };
        self.restart_timer();
        self.pre_votes = self.pre_votes.saturating_add(1);
        self.timeout_min = self.timeout_min.saturating_mul(2).min(self.config.election_ticks);
        let message = Message::PreVote { last: self.last() };
        self.ask_voters(self.hard.term.next(), &message);
        self.tally_pre_votes(out);
    }

    /// Becomes a candidate of a new term, and votes for itself (Raft 5.2). When term and vote are
    /// durable, the requests are sent and the node's own vote counts.
    fn become_candidate(&mut self, transfer: bool, out: &mut Effects) {
        self.enter_next_term(out);
        let message = Message::Vote { last: self.last(), transfer };
        self.ask_voters(self.hard.term, &message);
    }

    /// Becomes a candidate that has not asked for any vote yet.
    pub(super) fn enter_next_term(&mut self, out: &mut Effects) {
        assert!(!self.is_leader(), "a leader does not campaign");
        self.refuse_read_requests(None, out);
        self.hard = HardState { term: self.hard.term.next(), vote: Some(self.config.id) };
        self.forget_leader();
        self.role = Role::Candidate { ballots: Ballots::new() };
        self.pre_votes = 0;
        self.campaign_ticks = 0;
        self.restart_timer();
    }

    /// Becomes a follower in `term`. If the term is the same, the vote stays (Raft 5.2): a node
    /// votes once in a term, whatever happens to its candidate.
    pub(super) fn become_follower(
        &mut self,
        term: Term,
        leader: Option<NodeId>,
        out: &mut Effects,
    ) {
        assert!(term >= self.hard.term, "I12: terms only grow");
        if term > self.hard.term {
            self.hard = HardState { term, vote: None };
            self.forget_leader();
        }
        match std::mem::replace(&mut self.role, Role::Follower { leader }) {
            // Do not reset the timer, or a candidate that cannot win would keep others from
            // campaigning.
            Role::Follower { leader: before } => {
                if before != leader {
                    self.refuse_read_requests(leader, out);
                }
            }
            Role::PreCandidate { .. } | Role::Candidate { .. } => self.restart_timer(),
            Role::Leader(deposed) => {
                self.timeout_min = self.config.election_ticks;
                self.restart_timer();
                self.refuse_rounds(deposed.rounds, leader, out);
            }
        }
    }

    /// Resets the state learned from the previous term's leader.
    fn forget_leader(&mut self) {
        self.seen_seq = 0;
        (self.agreed, self.leader_commit) = (Index(0), Index(0));
    }

    /// Records contact with this term's leader. Called for each of its messages.
    pub(super) fn follow(&mut self, from: NodeId, out: &mut Effects) {
        match self.role {
            Role::Follower { leader: Some(leader) } => {
                assert_eq!(leader, from, "I1: two leaders in term {}", self.hard.term);
            }
            Role::Follower { leader: None }
            | Role::PreCandidate { .. }
            | Role::Candidate { .. } => {
                self.become_follower(self.hard.term, Some(from), out);
            }
            Role::Leader(_) => panic!("I1: {from} leads in our term {}", self.hard.term),
        }
        self.lease_ticks = 0;
        self.has_resigned = false;
        self.timer_pause = TimerPause::default();
        self.timeout_min = self.config.election_ticks;
        // The timeout was shortened for an early election, or lengthened by failed pre-votes.
        let is_shortened = self.timeout < self.timeout_min || self.elapsed >= self.timeout_min;
        if is_shortened || self.pre_votes > 0 {
            self.pre_votes = 0;
            self.restart_timer();
        } else {
            self.elapsed = 0;
        }
    }

    fn ask_voters(&mut self, term: Term, message: &Message) {
        for to in self.members.current().members() {
            if to != self.config.id && self.members.current().is_voter(to) {
                self.send_in(to, term, message.clone());
            }
        }
    }

    /// Handles a pre-vote request from `from` for `term`. A rejection carries this node's term, so
    /// that a stale candidate learns it.
    pub(super) fn pre_vote(&mut self, from: NodeId, term: Term, last: LogId, out: &mut Effects) {
        // The response would wait for the disk, and could then overtake the vote. The candidate would
        // begin another term.
        if self.is_recording_vote() {
            return;
        }
        let has_leader = self.hears_leader() || self.grants_lease();
        let granted = term > self.hard.term && !has_leader && self.may_vote_for(last);
        let term = if granted { term } else { self.hard.term };
        self.send_in(from, term, Message::PreVoteReply { granted });
        if !has_leader && self.blocks_election(last) && self.is_fit_to_campaign() {
            self.become_pre_candidate(out);
        }
        if !granted {
            return;
        }
        // Only once for each vote, or a node that can never win would keep this one waiting.
        let TimerPause { vote_ticks, left } = self.timer_pause;
        self.timer_pause = TimerPause { vote_ticks: 0, left: left.max(vote_ticks) };
        if last > self.last() || from < self.config.id {
            self.withdraw();
        }
    }

    /// Ends this node's pre-vote, if it holds one, in favour of another node's. It then waits for a
    /// whole election timeout, because late responses to this pre-vote would count for its next.
    fn withdraw(&mut self) {
        let Role::PreCandidate { votes, .. } = &mut self.role else { return };
        self.role = match votes.take() {
            Some(ballots) => Role::Candidate { ballots },
            None => Role::Follower { leader: None },
        };
        self.timeout_min = self.config.election_ticks;
        self.restart_timer();
    }

    pub(super) fn pre_vote_reply(
        &mut self,
        from: NodeId,
        term: Term,
        granted: bool,
        out: &mut Effects,
    ) {
        let answers = if granted { self.hard.term.next() } else { self.hard.term };
        if let Role::PreCandidate { ballots, .. } = &mut self.role
            && term == answers
        {
            ballots.insert(from, granted);
            self.tally_pre_votes(out);
        }
    }

    fn tally_pre_votes(&mut self, out: &mut Effects) {
        let Role::PreCandidate { ballots, .. } = &self.role else { return };
        match self.quorum().tally(false, |id| ballots.get(&id).copied()) {
            Tally::Won => self.become_candidate(false, out),
            Tally::Lost => self.become_follower(self.hard.term, None, out),
            Tally::Open => {}
        }
    }

    /// RequestVote (Raft 5.2): one vote in a term, for the first candidate whose log is at least as
    /// up to date as that of this node. The candidate need not be a voter in the configuration of
    /// this node, because the candidate's configuration may be newer.
    pub(super) fn vote(&mut self, from: NodeId, last: LogId, transfer: bool) {
        let is_free = match self.hard.vote {
            Some(vote) => vote == from,
            None => self.leader().is_none(),
        };
        let is_bound = self.grants_lease() && !transfer;
        let granted = is_free && !is_bound && self.may_vote_for(last);
        if granted {
            self.hard.vote = Some(from);
            self.elapsed = 0;
        }
        self.send(from, Message::VoteReply { granted });
    }

    pub(super) fn vote_reply(&mut self, from: NodeId, granted: bool, out: &mut Effects) {
        if let Some(ballots) = self.role.votes() {
            ballots.insert(from, granted);
            self.tally_votes(out);
        }
    }

    /// Counts the node's own vote once it is durable.
    pub(super) fn count_own_vote(&mut self, out: &mut Effects) {
        if let Some(ballots) = self.role.votes()
            && self.writes.is_hard_state_durable()
            && ballots.insert(self.config.id, true).is_none()
        {
            self.tally_votes(out);
        }
    }

    fn tally_votes(&mut self, out: &mut Effects) {
        let (Role::Candidate { ballots } | Role::PreCandidate { votes: Some(ballots), .. }) =
            &self.role
        else {
            return;
        };
        let is_candidate = matches!(self.role, Role::Candidate { .. });
        match self.quorum().tally(false, |id| ballots.get(&id).copied()) {
            Tally::Won => self.become_leader(None, out),
            Tally::Lost if is_candidate && !self.awaits_witness() => {
                self.become_follower(self.hard.term, None, out)
            }
            Tally::Lost | Tally::Open => {}
        }
    }

    /// Campaigns immediately at the leader's request (thesis 3.10). There is no pre-vote, and
    /// voters may grant their votes even while in contact with the leader.
    pub(super) fn timeout_now(&mut self, from: NodeId, out: &mut Effects) {
        if self.leader() == Some(from) && !self.is_leader() && self.is_promotable() {
            self.become_candidate(true, out);
        }
    }
}
