//! A long election timeout delays neither the first election nor the one after a leader's exit.

use std::ops::RangeInclusive;

use raft::RoleKind;
use raft::config::Config;
use raft::message::{Input, Message};
use raft::types::NodeId;

use crate::paper::{One, heartbeat};

const ELECTION: u32 = 400;
/// The wait for a campaign that is not early.
const FULL_WAIT: RangeInclusive<u32> = ELECTION..=4 * ELECTION;
/// Five heartbeats.
const EARLY: u32 = 20;

fn started_nodes(lease: Option<u64>) -> impl Iterator<Item = One> {
    (1..=50).map(move |seed| {
        One::configured(Config { election_ticks: ELECTION, lease, ..Config::new(NodeId(1), seed) })
    })
}

#[test]
fn started_node_campaigns_early_and_backs_off() {
    for mut node in started_nodes(None) {
        assert!((EARLY..2 * EARLY).contains(&node.ticks_to_campaign()));
        for least in [20, 40, 80, 160, 320, ELECTION, ELECTION] {
            assert!((least..4 * least).contains(&node.ticks_to_campaign()), "{least}");
        }
    }
}

#[test]
fn leader_restores_the_timeout_after_any_number_of_campaigns() {
    for campaigns in 0..7 {
        for mut node in started_nodes(None) {
            for _ in 0..campaigns {
                node.ticks_to_campaign();
            }
            node.hear(2, 1, heartbeat(0));
            assert!(FULL_WAIT.contains(&node.ticks_to_campaign()));
            assert!(FULL_WAIT.contains(&node.ticks_to_campaign()));
        }
    }
}

#[test]
fn deposed_leader_waits_for_the_whole_timeout() {
    for mut node in started_nodes(None) {
        node.elect(3);
        node.hear(2, 9, Message::HeartbeatReply { read_seq: 0 });
        assert_eq!(node.host.raft.role(), RoleKind::Follower);
        assert!(FULL_WAIT.contains(&node.ticks_to_campaign()));
    }
}

#[test]
fn exit_of_the_leader_starts_an_early_election_unless_it_is_heard_again() {
    for mut node in started_nodes(None) {
        let exited = || Input::LeaderGone { peer: NodeId(2) };
        node.hear(2, 1, heartbeat(0));
        node.step(exited(), &[]);
        node.hear(2, 1, heartbeat(0));
        assert_eq!(node.tick(ELECTION - 1), []);
        node.step(exited(), &[]);
        assert!(node.ticks_to_campaign() <= EARLY / 4);
        assert!(node.ticks_to_campaign() < 2 * EARLY);
    }
}

#[test]
fn leases_rule_out_early_elections() {
    let ticks = Vec::from_iter(started_nodes(Some(1)).map(|mut it| it.ticks_to_campaign()));
    assert!(ticks.iter().all(|ticks| FULL_WAIT.contains(ticks)));
    assert!(ticks.iter().any(|it| *it != ticks[0]), "equal timeouts would split the vote");
}
