//! What the driver asks the protocol, and limits that one more or one less must notice.

use raft::RoleKind;
use raft::WaitsFor;
use raft::config::Config;
use raft::message::{Input, Message, NodeHealth, ReadOutcome, Refusal, SnapshotMeta};
use raft::types::{Index, LogId, Membership, NodeId, Term};

use crate::paper::{One, accepted, append, at, heartbeat, received};

fn pre_votes(said: &[raft::message::Envelope]) -> usize {
    said.iter().filter(|envelope| matches!(envelope.message, Message::PreVote { .. })).count()
}

#[test]
fn a_quiet_follower_counts_until_it_campaigns() {
    for seed in 1..20 {
        let mut one = One::seeded(3, 1, &[1], seed);
        assert_eq!(one.host.raft.quiet_ticks(), 0, "nobody leads");
        one.hear(2, 1, heartbeat(0));
        one.tick(3);
        let quiet = one.host.raft.quiet_ticks();
        assert!(quiet >= 10, "{quiet}");
        assert_eq!(one.tick(quiet), []);
        assert_eq!(one.host.raft.quiet_ticks(), 0);
        assert_eq!(pre_votes(&one.tick(1)), 2);
    }
    // A node alone never waits for a leader.
    let one = One::new(1, 1, &[1]);
    assert_eq!(one.host.raft.quiet_ticks(), 0);
}

#[test]
fn a_quiet_leader_counts_until_its_next_heartbeats() {
    let mut one = One::new(3, 1, &[]);
    one.elect(3);
    assert_eq!(one.host.raft.quiet_ticks(), 3);
    one.hear(2, 2, accepted(1));
    one.hear(3, 2, accepted(1));
    assert_eq!(one.host.raft.quiet_ticks(), 3, "the commit was announced at once");
    let heartbeats = one.tick(4);
    assert!(!heartbeats.is_empty());
    let quiet = one.host.raft.quiet_ticks();
    assert_eq!(quiet, 3, "heartbeats leave every 4 ticks");
    assert_eq!(one.tick(quiet), []);
    assert!(!one.tick(1).is_empty());
    // Who is silent for an election time-out needs attention.
    one.hear(2, 2, Message::HeartbeatReply { read_seq: 0 });
    for _ in 0..2 {
        assert_eq!(one.host.raft.quiet_ticks(), 3);
        one.tick(4);
        one.hear(2, 2, Message::HeartbeatReply { read_seq: 0 });
    }
    assert_eq!(one.host.raft.quiet_ticks(), 0, "n3 was silent for 16 of 20 ticks, and 4 follow");
}

#[test]
fn who_reads_or_writes_is_not_quiet() {
    let mut one = One::new(3, 1, &[1]);
    one.hear(2, 1, heartbeat(0));
    assert!(one.host.raft.quiet_ticks() > 0);
    one.step(Input::Read { token: 1 }, &[]);
    assert_eq!(one.host.raft.quiet_ticks(), 0);
    let mut sent = Vec::new();
    let mut one = One::new(3, 1, &[1]);
    one.hear(2, 1, heartbeat(0));
    let _ = one.host.step(Input::Campaign, &[], &mut sent);
    one.hear(2, 2, heartbeat(0));
    assert!(one.host.raft.quiet_ticks() > 0, "its term is durable again");
}

#[test]
fn a_round_is_open_until_a_majority_has_answered() {
    let mut one = One::new(3, 1, &[]);
    assert!(!one.host.raft.has_open_round());
    one.elect(3);
    one.hear(2, 2, accepted(1));
    assert!(!one.host.raft.has_open_round());
    one.step(Input::Read { token: 1 }, &[]);
    assert!(one.host.raft.has_open_round());
    one.hear(2, 2, Message::HeartbeatReply { read_seq: 1 });
    assert!(!one.host.raft.has_open_round());
}

#[test]
fn reads_of_a_follower_end_with_its_leader() {
    let mut one = One::new(3, 1, &[1]);
    one.hear(2, 1, heartbeat(0));
    one.step(Input::Read { token: 7 }, &[]);
    let out = one.host.step(received(3, 2, heartbeat(0)), &[], &mut Vec::new());
    assert!(matches!(out.reads[..], [(7, ReadOutcome::Refused(_))]), "{:?}", out.reads);
}

/// Returns a follower of node 2, and the id of its read index request.
fn follower_with_pending_read(token: u64) -> (One, u64) {
    let mut one = One::new(3, 1, &[1]);
    one.hear(2, 1, heartbeat(0));
    let sent = one.step(Input::Read { token }, &[]);
    let Message::ReadIndex { id } = sent[0].message else { panic!("{sent:?}") };
    (one, id)
}

#[test]
fn reads_of_a_follower_survive_a_snapshot_from_its_leader() {
    let (mut one, id) = follower_with_pending_read(7);
    let meta = SnapshotMeta { last: at(1, 3), membership: one.host.raft.membership().clone() };
    let input = Input::SnapshotReceived { from: NodeId(2), term: Term(1), meta };
    let out = one.host.step(input, &[], &mut Vec::new());
    assert!(out.reads.is_empty(), "{:?}", out.reads);
    let reply = Message::ReadIndexReply { id, index: Some(Index(3)) };
    let out = one.host.step(received(2, 1, reply), &[], &mut Vec::new());
    assert!(matches!(out.reads[..], [(7, ReadOutcome::At(Index(3)))]), "{:?}", out.reads);
}

#[test]
fn a_late_read_index_serves_only_the_reads_that_preceded_its_request() {
    let (mut one, id) = follower_with_pending_read(7);
    one.step(Input::Read { token: 8 }, &[]);
    let mut confirm_after_retries = |id| {
        for _ in 1..Config::new(NodeId(1), 1).election_ticks {
            one.step(Input::Tick, &[]);
            one.hear(2, 1, heartbeat(0));
        }
        let reply = Message::ReadIndexReply { id, index: Some(Index(1)) };
        one.host.step(received(2, 1, reply), &[], &mut Vec::new()).reads
    };
    assert!(confirm_after_retries(id.wrapping_sub(1)).is_empty());
    assert!(confirm_after_retries(id.wrapping_add(1000)).is_empty());
    assert!(matches!(confirm_after_retries(id)[..], [(7, ReadOutcome::At(_))]));
    assert!(matches!(confirm_after_retries(id.wrapping_add(1))[..], [(8, ReadOutcome::At(_))]));
}

#[test]
fn a_read_index_for_a_request_that_was_not_sent_yet_serves_no_read() {
    let (mut one, id) = follower_with_pending_read(7);
    let reply = Message::ReadIndexReply { id: id.wrapping_add(1), index: Some(Index(1)) };
    assert!(one.host.step(received(2, 1, reply), &[], &mut Vec::new()).reads.is_empty());
}

#[test]
fn the_nearest_of_the_most_caught_up_voters_is_the_target() {
    let mut one = One::new(3, 1, &[]);
    one.elect(3);
    one.host.raft.set_distance(NodeId(3), 8);
    one.hear(3, 2, accepted(1));
    assert_eq!(one.host.raft.most_caught_up(), Some(NodeId(3)));
    one.hear(2, 2, accepted(1));
    assert_eq!(one.host.raft.most_caught_up(), Some(NodeId(2)));
}

/// Only the bytes of one proposal may go beyond the limit, and committed ones do not count.
#[test]
fn uncommitted_bytes_are_counted_exactly() {
    let mut one =
        One::configured(Config { max_uncommitted_bytes: 24, ..Config::new(NodeId(1), 1) });
    one.elect(3);
    let mut matched = 1;
    for _ in 0..3 {
        let refusal = |one: &mut One, count: usize| {
            let mut sent = Vec::new();
            let sizes = vec![8; count];
            let entries = crate::host::payloads(&vec![7; count]);
            let out = one.host.step(Input::Propose { sizes }, &entries, &mut sent);
            out.proposed.and_then(Result::err)
        };
        assert_eq!(refusal(&mut one, 4), None, "one proposal may be longer");
        assert_eq!(refusal(&mut one, 1), Some(Refusal::Overloaded));
        matched += 4;
        one.hear(2, 2, accepted(matched));
        assert_eq!((refusal(&mut one, 2), refusal(&mut one, 1)), (None, None), "24 bytes");
        assert_eq!(refusal(&mut one, 1), Some(Refusal::Overloaded));
        matched += 3;
        one.hear(2, 2, accepted(matched));
    }
}

#[test]
fn a_node_without_state_campaigns_as_the_last_resort() {
    let mut one = One::new(3, 1, &[1]);
    let health = NodeHealth { lacks_state: true, ..NodeHealth::default() };
    one.step(Input::NodeHealth(health), &[]);
    assert_eq!(one.tick(79), [], "four election time-outs are 80 ticks");
    assert_eq!(pre_votes(&one.tick(1)), 2);
    assert_eq!(one.host.raft.role(), RoleKind::PreCandidate);
    one.hear(2, 2, Message::PreVoteReply { granted: true });
    one.hear(2, 2, Message::VoteReply { granted: true });
    assert!(one.host.raft.is_leader());
    one.hear(2, 2, accepted(1));
    one.tick(4);
    assert_eq!(one.host.raft.transferring_to(), Some(NodeId(2)), "it leads to pass the log on");
}

#[test]
fn an_operator_may_choose_another_heir() {
    let mut one = One::new(4, 1, &[]);
    one.elect(4);
    assert_eq!(one.host.raft.most_caught_up(), Some(NodeId(3)), "n2 and n3 have elected it");
    one.hear(4, 2, Message::HeartbeatReply { read_seq: 0 });
    assert_eq!(one.host.raft.most_caught_up(), Some(NodeId(4)), "nobody has anything");
    one.hear(3, 2, accepted(1));
    assert_eq!(one.host.raft.most_caught_up(), Some(NodeId(3)));
    one.step(Input::Transfer { to: NodeId(2) }, &[]);
    one.tick(10);
    one.step(Input::Transfer { to: NodeId(2) }, &[]);
    assert_eq!(one.host.raft.transferring_to(), Some(NodeId(2)));
    one.step(Input::Transfer { to: NodeId(4) }, &[]);
    assert_eq!(one.host.raft.transferring_to(), Some(NodeId(4)));
    for _ in 0..21 {
        one.tick(1);
        for id in [2, 3] {
            one.hear(id, 2, Message::HeartbeatReply { read_seq: 0 });
        }
    }
    assert_eq!(one.host.raft.transferring_to(), None, "n4 did not take over");
    assert_eq!(one.host.raft.most_caught_up(), Some(NodeId(3)));
}

#[test]
fn the_heir_is_a_voter_that_answers() {
    let mut one = One::new(4, 1, &[]);
    one.elect(4);
    for id in 2..=4 {
        one.hear(id, 2, accepted(1));
    }
    assert_eq!(one.host.raft.most_caught_up(), Some(NodeId(4)));
    for _ in 0..20 {
        one.tick(1);
        for id in [2, 3] {
            one.hear(id, 2, Message::HeartbeatReply { read_seq: 0 });
        }
    }
    assert_eq!(one.host.raft.most_caught_up(), Some(NodeId(3)));
}

/// The follower has nothing but what the leader knew of, because all later appends were lost.
#[test]
fn a_refusal_that_names_what_is_known_lets_the_leader_send_the_rest_again() {
    let mut one = One::new(3, 1, &[]);
    one.elect(3);
    one.hear(2, 2, accepted(1));
    for _ in 0..3 {
        one.propose(1);
    }
    let refusal = Message::Rejected { prev: Index(3), hint: at(2, 1), last: Index(1), read_seq: 0 };
    let said = one.hear(2, 2, refusal);
    let is_next =
        |message: &Message| matches!(message, Message::Append { prev, .. } if *prev == at(2, 1));
    assert!(said.iter().any(|it| is_next(&it.message)), "{said:?}");
}

/// A write that was under way before the vote says nothing about it.
#[test]
fn only_its_durable_vote_counts_for_a_node_alone() {
    let mut one = One::new(1, 1, &[1]);
    let mut sent = Vec::new();
    let _ = one.host.step(Input::Campaign, &[], &mut sent);
    let older = one.host.newest_write().unwrap();
    let _ = one.host.step(Input::Campaign, &[], &mut sent);
    let newer = one.host.newest_write().unwrap();
    assert!(older < newer, "two terms, two votes");
    let _ = one.host.sync(older, &mut sent);
    assert!(!one.host.raft.is_leader());
    let _ = one.host.sync(newer, &mut sent);
    assert!(one.host.raft.is_leader());
}

#[test]
fn a_leader_knows_until_when_it_has_served() {
    let mut one = One::new(3, 1, &[]);
    one.elect(3);
    one.step(Input::Clock { now: 700 }, &[]);
    one.tick(4);
    one.step(Input::Clock { now: 900 }, &[]);
    one.hear(2, 2, Message::HeartbeatReply { read_seq: 1 });
    assert_eq!(one.host.raft.served_until(), None, "it has committed nothing yet");
    one.hear(2, 2, accepted(1));
    assert_eq!(one.host.raft.served_until(), Some(700));
    one.step(Input::Transfer { to: NodeId(2) }, &[]);
    assert_eq!(one.host.raft.served_until(), None, "it refuses writes while it hands over");
    one.hear(2, 9, heartbeat(0));
    assert_eq!(one.host.raft.served_until(), None);
}

#[test]
fn a_request_for_votes_does_not_disturb_who_hears_a_leader() {
    let mut one = One::new(3, 1, &[1]);
    one.hear(2, 1, heartbeat(0));
    assert_eq!(one.hear(3, 5, Message::Vote { last: at(1, 9), transfer: false }), []);
    assert_eq!(one.host.raft.term(), Term(1));
    let said = one.hear(3, 5, Message::Vote { last: at(1, 9), transfer: true });
    assert_eq!(said.len(), 1, "the leader wants this one");
    assert_eq!(one.host.raft.voted_for(), Some(NodeId(3)));
}

/// The new leader may have other entries at the same indexes, and numbers its own read rounds.
#[test]
fn a_new_term_discards_the_matched_index_and_the_read_round() {
    let mut one = One::new(3, 1, &[]);
    one.hear(2, 1, append(at(0, 0), &[1, 1], 0));
    one.hear(2, 1, Message::Heartbeat { commit: Index(0), read_seq: 7 });
    let said = one.hear(3, 2, heartbeat(2));
    assert_eq!(one.host.raft.commit(), Index(0));
    assert_eq!(said.last().map(|it| &it.message), Some(&Message::HeartbeatReply { read_seq: 0 }));
}

/// A leader tells a node what it acknowledged in this life of its data folder.
#[test]
fn what_another_life_acknowledged_is_not_missed() {
    let acknowledged = |life| Message::Acknowledged { matched: Index(9), last: at(1, 9), life };
    for (life, forgot) in [(Some(4), false), (Some(5), true), (None, true)] {
        let mut one = One::configured(Config { incarnation: Some(5), ..Config::new(NodeId(1), 1) });
        one.hear(2, 1, acknowledged(life));
        assert_eq!(one.host.raft.is_amnesiac(), forgot, "{life:?}");
    }
    let mut one = One::new(3, 1, &[1]);
    one.hear(2, 1, acknowledged(Some(4)));
    assert!(one.host.raft.is_amnesiac(), "it does not know its own life");
}

/// The leaders in `tests/difftest` do not say what a node had acknowledged.
#[test]
fn a_commit_index_beyond_the_log_tells_what_was_acknowledged() {
    let one = One::new(3, 1, &[1, 1]);
    let heard = |commit| {
        let (from, to, term, message) = (NodeId(2), NodeId(1), Term(3), heartbeat(commit));
        raft::message::Envelope { from, to, term, message }
    };
    let unsaid = |one: &One, commit| one.host.raft.unsaid(&heard(commit));
    assert_eq!(unsaid(&one, 0), None);
    for (commit, term) in [(1, 1), (2, 1), (3, 3)] {
        let last = at(term, commit);
        let message = Message::Acknowledged { matched: Index(commit), last, life: None };
        let expected = raft::message::Envelope { message, ..heard(commit) };
        assert_eq!(unsaid(&one, commit), Some(expected));
    }
    assert_eq!(unsaid(&One::new(3, 1, &[]), 3), None, "it may be another life");
}

#[test]
fn a_restored_state_brings_its_members_unless_newer_ones_are_known() {
    let membership =
        |size: u64| Membership::of((1..=size).map(|id| (NodeId(id), "".into())).collect());
    let mut one = One::new(3, 1, &[1, 1, 1]);
    let restored = |index, size| {
        let meta = SnapshotMeta { last: at(1, index), membership: membership(size) };
        Input::StateRestored { meta }
    };
    one.step(restored(0, 4), &[]);
    assert_eq!(one.host.raft.membership().voters.len(), 4);
    one.hear(2, 1, heartbeat(0));
    one.hear(2, 1, append(at(1, 3), &[1], 4));
    assert_eq!(one.host.raft.applied(), Index(4));
    one.step(restored(2, 5), &[]);
    assert_eq!(one.host.raft.membership().voters.len(), 4, "as of entry 2");
}

#[test]
fn it_says_what_a_learner_waits_for() {
    let learners = |voters: &[u64], promote: &[u64]| {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        let mut config = Membership::of((1..=5).map(|id| (NodeId(id), "".into())).collect());
        config.voters = ids(voters);
        config.learners = (1..=5).map(NodeId).filter(|id| !config.voters.contains(id)).collect();
        config.promote = ids(promote);
        config
    };
    let asked = |config: Membership, id| {
        let one = One::of(Config::new(NodeId(1), 1), 1, &[1], config);
        one.host.raft.waits_for(NodeId(id))
    };
    assert_eq!(asked(learners(&[1], &[2]), 2), Some(WaitsFor::ThirdMember));
    assert_eq!(asked(learners(&[1], &[2]), 3), None, "it is to stay a learner");
    assert_eq!(asked(learners(&[1], &[2, 3]), 2), None, "both get their votes together");
    assert_eq!(asked(learners(&[1, 2], &[3]), 3), None);
    let mut one = One::of(Config::new(NodeId(1), 1), 1, &[1], learners(&[1], &[2]));
    one.elect(1);
    assert_eq!(one.host.raft.waits_for(NodeId(2)), Some(WaitsFor::Log));
    one.hear(2, 2, accepted(2));
    assert_eq!(one.host.raft.waits_for(NodeId(2)), Some(WaitsFor::ThirdMember));
}

/// The last entry that counts for the vote.
#[test]
fn a_bound_of_lost_entries_decides_over_votes() {
    let lost = LogId { term: Term(1), index: Index(5) };
    for (candidate, granted) in [(at(1, 4), false), (at(1, 5), true), (at(2, 1), true)] {
        let mut one = One::forgetful(3, 1, &[1], lost);
        let said = one.hear(2, 3, Message::Vote { last: candidate, transfer: false });
        assert_eq!(said[0].message, Message::VoteReply { granted }, "{candidate:?}");
    }
}
