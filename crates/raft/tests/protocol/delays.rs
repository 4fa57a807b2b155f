//! The rules that let elections finish on slow disks and links. `lasting` tests their combined effect.

use raft::RoleKind;
use raft::config::Config;
use raft::message::{Input, Message};
use raft::types::{HardState, Index, LogId, NodeId, Term};

use crate::host::payloads;
use crate::paper::{One, at, received};

fn timeouts(count: u32) -> u32 {
    count * Config::new(NodeId(1), 1).election_ticks
}

fn stall(node: &mut One, ticks: u32) {
    (0..ticks).for_each(|_| node.step_without_sync(Input::Tick, &[]));
}

/// A node whose vote for n2 is not durable yet.
fn voter() -> One {
    let mut node = One::new(3, 1, &[]);
    let request = Message::Vote { last: LogId::default(), transfer: false };
    node.step_without_sync(received(2, 2, request), &[]);
    assert_eq!(node.host.raft.hard_state(), HardState { term: Term(2), vote: Some(NodeId(2)) });
    node
}

#[test]
fn voter_gives_the_others_as_long_as_its_own_sync_took() {
    let wait_after = |sync_ticks| {
        let mut node = voter();
        stall(&mut node, sync_ticks);
        let sent = Vec::from_iter(node.sync().into_iter().map(|it| it.message));
        assert_eq!(sent, [Message::VoteReply { granted: true }]);
        node.ticks_to_campaign()
    };
    let usual = wait_after(0);
    assert_eq!(wait_after(timeouts(3)), usual + timeouts(3));
    assert_eq!(wait_after(timeouts(10)), usual + timeouts(4), "the extension is limited");
}

#[test]
fn voter_ignores_pre_votes_until_its_vote_is_durable() {
    let mut node = voter();
    let request = Message::PreVote { last: LogId::default() };
    node.step_without_sync(received(3, 3, request.clone()), &[]);
    assert!(node.sync().iter().all(|sent| sent.to == NodeId(2)));
    assert_eq!(node.hear(3, 3, request)[0].message, Message::PreVoteReply { granted: true });
}

#[test]
fn pre_candidate_with_the_lowest_id_withdraws_only_for_a_newer_log() {
    for (last, role) in [(at(1, 1), RoleKind::PreCandidate), (at(1, 2), RoleKind::Follower)] {
        let mut node = One::new(3, 1, &[1]);
        node.step(Input::Campaign, &[]);
        node.hear(2, 2, Message::PreVote { last });
        assert_eq!(node.host.raft.role(), role);
    }
}

#[test]
fn late_votes_win_the_election_and_late_rejections_do_not_end_the_next_pre_vote() {
    for (granted, role) in [(true, RoleKind::Leader), (false, RoleKind::PreCandidate)] {
        let mut node = One::new(3, 1, &[]);
        node.step(Input::Campaign, &[]);
        node.hear(2, 2, Message::PreVoteReply { granted: true });
        node.ticks_to_campaign();
        for from in [2, 3] {
            node.hear(from, 2, Message::VoteReply { granted });
        }
        assert_eq!(node.host.raft.role(), role);
    }
}

#[test]
fn stalled_leader_steps_down_unless_its_driver_judges_stalls() {
    for does_judge in [false, true] {
        let mut node = One::new(3, 1, &[]);
        node.elect(3);
        if does_judge {
            node.host.raft.leave_stalls_to_driver();
        }
        node.step_without_sync(Input::Propose { sizes: vec![8] }, &payloads(&[7]));
        for _ in 0..timeouts(3) {
            for from in [2, 3] {
                let accepted = Message::Accepted { matched: Index(2), read_seq: 0 };
                node.step_without_sync(received(from, 2, accepted), &[]);
            }
            stall(&mut node, 1);
        }
        assert_eq!(node.host.raft.role() == RoleKind::Leader, does_judge);
    }
}
