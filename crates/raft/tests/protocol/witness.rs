//! The rules of two nodes with a witness, on node 1 alone. The simulator runs whole pairs.

use raft::config::{Config, Restored};
use raft::message::{ChangeRefusal, Effects, Envelope, Input, Message, ReadOutcome};
use raft::types::{Index, Membership, NodeId, Term};
use raft::{Raft, RoleKind, Standing, WaitsFor, WitnessInput};

const UNTIL: u64 = 1000;

/// Its disk syncs at once.
struct Node(Raft);

fn members(voters: &[u64], learners: &[u64], witness: Option<u64>) -> Membership {
    let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
    Membership { voters: ids(voters), learners: ids(learners), witness, ..Membership::default() }
}

impl Node {
    fn new(base_membership: Membership) -> Self {
        let restored = Restored { base_membership, ..Restored::default() };
        Self(Raft::new(Config::new(NodeId(1), 1), restored))
    }

    fn solo(members: Membership) -> Self {
        let mut node = Self::new(members);
        node.witness(WitnessInput::Campaign { term: Term(4) });
        node.witness(WitnessInput::Granted { until: UNTIL });
        node
    }

    /// A solo leader that has committed its first entry.
    fn serving(members: Membership) -> Self {
        let mut node = Self::solo(members);
        node.witness(WitnessInput::Stored { index: Index(1), until: UNTIL });
        node
    }

    fn paired(members: Membership) -> Self {
        let mut node = Self::serving(members);
        node.witness(WitnessInput::Pair);
        node.acknowledge(2);
        node.witness(WitnessInput::Paired);
        node
    }

    fn step(&mut self, input: Input) -> Effects {
        let mut effects = Effects::default();
        self.0.step(input, &mut effects);
        if let Some(io) = effects.io {
            self.0.step(Input::Durable { io }, &mut Effects::default());
        }
        effects
    }

    fn witness(&mut self, input: WitnessInput) {
        drop(self.step(Input::Witness(input)));
    }

    /// Node `from` has the whole log.
    fn acknowledge(&mut self, from: u64) {
        let message = Message::Accepted { matched: self.0.last().index, read_seq: 0 };
        let envelope = Envelope { from: NodeId(from), to: NodeId(1), term: self.0.term(), message };
        drop(self.step(Input::Receive(envelope)));
    }

    fn reads_alone(&mut self, now: u64) -> bool {
        drop(self.step(Input::Clock { now }));
        matches!(self.step(Input::Read { token: now }).reads[..], [(_, ReadOutcome::At(_))])
    }

    fn change(&mut self, target: Membership) -> Result<(), ChangeRefusal> {
        let effects = self.step(Input::Reconfigure { target, waited: 0 });
        effects.reconfigured.expect("it is answered").map(drop)
    }
}

#[test]
fn a_solo_leader_counts_the_witness_and_not_its_partner() {
    let mut node = Node::solo(members(&[1, 2], &[], Some(7)));
    assert_eq!((node.0.term(), node.0.standing()), (Term(5), Some(Standing::Solo)));
    node.acknowledge(2);
    assert_eq!(node.0.commit(), Index(0));
    node.witness(WitnessInput::Stored { index: Index(1), until: UNTIL });
    assert_eq!(node.0.commit(), Index(1));
    assert_eq!([UNTIL - 1, UNTIL].map(|now| node.reads_alone(now)), [true, false]);
}

#[test]
fn a_solo_leader_hears_its_partner_only_once_it_has_responded() {
    let mut node = Node::serving(members(&[1, 2], &[], Some(7)));
    assert!(!node.0.is_heard(NodeId(2)));
    node.acknowledge(2);
    assert!(node.0.is_heard(NodeId(2)));
}

#[test]
fn a_restart_of_the_partner_voids_its_acknowledgements_until_the_leader_has_paired_again() {
    let mut node = Node::paired(members(&[1, 2], &[], Some(7)));
    drop(node.step(Input::Propose { sizes: vec![1] }));
    node.witness(WitnessInput::PartnerRestarted);
    assert_eq!((node.0.standing(), node.0.paired_index()), (Some(Standing::Pairing), None));
    node.acknowledge(2);
    assert_eq!((node.0.commit(), node.0.paired_index()), (Index(1), Some(Index(2))));
    assert!(!node.reads_alone(0));
    node.witness(WitnessInput::Paired);
    assert_eq!(node.0.commit(), Index(2));
}

#[test]
fn a_candidate_starts_no_new_term_while_the_witness_stores_its_vote() {
    for voters in [&[1, 2][..], &[1]] {
        let mut node = Node::new(members(voters, &[], Some(7)));
        node.witness(WitnessInput::Campaign { term: Term(4) });
        assert!((0..200).all(|_| node.step(Input::Tick).messages.is_empty()));
        assert!(node.0.awaits_witness());
        node.witness(WitnessInput::Refused { term: Term(0) });
        assert_eq!((node.0.role(), node.0.term()), (RoleKind::Follower, Term(5)));
    }
}

#[test]
fn a_solo_leader_asks_its_partner_to_campaign_only_once_it_has_paired() {
    let mut node = Node::serving(members(&[1, 2], &[], Some(7)));
    node.acknowledge(2);
    let asks =
        |effects: Effects| effects.messages.iter().any(|it| it.message == Message::TimeoutNow);
    assert!(!asks(node.step(Input::Transfer { to: NodeId(2) })));
    assert!(!asks(node.step(Input::Witness(WitnessInput::Pair))));
    assert!(asks(node.step(Input::Witness(WitnessInput::Paired))));
}

#[test]
fn only_one_voter_changes_at_a_time_and_the_witness_is_one() {
    let pair = || members(&[1, 2], &[3], Some(7));
    for (target, by_solo, by_paired) in [
        (members(&[1], &[2, 3], Some(7)), true, false),
        (members(&[1], &[3], Some(7)), true, false),
        (members(&[1, 2], &[], Some(7)), true, true),
        (members(&[1, 2], &[3], None), false, true),
        (members(&[1, 2], &[3], Some(8)), false, true),
        (members(&[2], &[1, 3], Some(7)), false, false),
        (members(&[1], &[3], None), false, false),
        (members(&[1, 3], &[2], Some(7)), false, false),
        (members(&[1, 2, 3], &[], Some(7)), false, false),
    ] {
        let accepted = [Node::serving(pair()), Node::paired(pair())].map(|mut node| {
            node.acknowledge(3);
            node.change(target.clone()).is_ok()
        });
        assert_eq!(accepted, [by_solo, by_paired], "{target:?}");
    }
}

#[test]
fn a_witness_has_room_for_exactly_two_voting_nodes() {
    let waiting =
        Membership { promote: vec![NodeId(2), NodeId(3)], ..members(&[1], &[2, 3], Some(7)) };
    let mut node = Node::serving(waiting);
    for _ in 0..8 {
        node.acknowledge(2);
        node.acknowledge(3);
        drop(node.step(Input::Tick));
        node.witness(WitnessInput::Stored { index: node.0.last().index, until: UNTIL });
    }
    assert_eq!(node.0.membership().voters, [NodeId(1), NodeId(2)]);
    assert_eq!(node.0.waits_for(NodeId(3)), Some(WaitsFor::Vacancy));
    assert_eq!(node.0.standing(), Some(Standing::Solo));
}
