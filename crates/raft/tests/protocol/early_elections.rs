//! A long election timeout delays neither the first election nor the one after a leader's exit.

use raft::RoleKind;
use raft::config::Config;
use raft::message::{Input, Message};
use raft::types::NodeId;

use crate::paper::{One, heartbeat};

const ELECTION: u32 = 400;
/// Five heartbeats.
const EARLY: u32 = 20;

fn started_nodes(lease: Option<u64>) -> impl Iterator<Item = One> {
    (1..=50).map(move |seed| {
        One::configured(Config { election_ticks: ELECTION, lease, ..Config::new(NodeId(1), seed) })
    })
}

pub(crate) fn ticks_to_campaign(node: &mut One) -> u32 {
    let campaigns =
        |_: &u32| node.tick(1).iter().any(|sent| matches!(sent.message, Message::PreVote { .. }));
    (1..=4 * ELECTION).find(campaigns).expect("a campaign")
}

#[test]
fn started_node_campaigns_early_and_backs_off() {
    for mut node in started_nodes(None) {
        assert!((EARLY..2 * EARLY).contains(&ticks_to_campaign(&mut node)));
        for least in [20, 40, 80, 160, 320, ELECTION, ELECTION] {
            assert!((least..4 * least).contains(&ticks_to_campaign(&mut node)), "{least}");
        }
    }
}

#[test]
fn leader_restores_the_timeout_after_any_number_of_campaigns() {
    for campaigns in 0..7 {
        for mut node in started_nodes(None) {
            for _ in 0..campaigns {
                ticks_to_campaign(&mut node);
            }
            node.hear(2, 1, heartbeat(0));
            assert!(ticks_to_campaign(&mut node) >= ELECTION);
            assert!(ticks_to_campaign(&mut node) >= ELECTION);
        }
    }
}

#[test]
fn deposed_leader_waits_for_the_whole_timeout() {
    for mut node in started_nodes(None) {
        node.elect(3);
        node.hear(2, 9, Message::HeartbeatReply { read_seq: 0 });
        assert_eq!(node.host.raft.role(), RoleKind::Follower);
        assert!(ticks_to_campaign(&mut node) >= ELECTION);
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
        assert!(ticks_to_campaign(&mut node) <= EARLY / 4);
        assert!(ticks_to_campaign(&mut node) < 2 * EARLY);
    }
}

#[test]
fn leases_rule_out_early_elections() {
    let ticks = Vec::from_iter(started_nodes(Some(1)).map(|mut it| ticks_to_campaign(&mut it)));
    assert!(ticks.iter().all(|ticks| *ticks >= ELECTION));
    assert!(ticks.iter().any(|it| *it != ticks[0]), "equal timeouts would split the vote");
}
