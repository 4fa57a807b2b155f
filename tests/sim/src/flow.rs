//! How entries flow to a follower: within a limit, and each of them once.

use engine::{Channel, Event};
use raft::message::{Envelope, Message};
use wire::Content;

use super::scripted::{Files, Lab, content};

const ALL: [u64; 3] = [1, 2, 3];

/// What was sent from one node to the other while `go` happened: bytes of entries, and refusals.
fn overhear(lab: &mut Lab, ends: (u64, u64), go: impl FnOnce(&mut Lab)) -> (usize, usize) {
    lab.tapped = Some((ends, Vec::new()));
    go(lab);
    let (_, heard) = lab.tapped.take().expect("nobody else took it");
    let bulk =
        heard.iter().filter(|(way, _)| *way == Channel::Bulk).map(|(_, packet)| packet.len());
    let is_refusal = |packet: &[u8]| {
        let Content::Protocol(Envelope { message, .. }) = content(ends.1, packet) else {
            return false;
        };
        matches!(message, Message::Rejected { .. })
    };
    (bulk.sum(), heard.iter().filter(|(_, packet)| is_refusal(packet)).count())
}

fn put_large(lab: &mut Lab, count: u64) {
    for number in 0..count {
        lab.put(1, &format!("k{number}"), &"x".repeat(30 << 10));
        lab.deliver(&ALL);
    }
}

fn slow(lab: &mut Lab, id: u64) {
    lab.nodes.get_mut(&id).expect("it runs").slow = true;
}

fn is_caught_up(lab: &Lab) -> bool {
    lab.nodes[&3].core.applied() == lab.nodes[&1].core.applied()
}

/// `Lab` allows 128 KiB in flight.
#[test]
fn a_slow_follower_gets_no_more_than_its_window() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    slow(&mut lab, 3);
    let (sent, _) = overhear(&mut lab, (1, 3), |lab| put_large(lab, 20));
    assert!(((64 << 10)..=(192 << 10)).contains(&sent), "{sent} of 600 KiB");
    let (_, refused) = overhear(&mut lab, (3, 1), |lab| {
        lab.finish_sync(3);
        lab.go_on(&ALL, 12);
    });
    assert!(is_caught_up(&lab) && refused == 0, "{refused} refusals: entries were left out");
}

/// A leader sends what its log has. The rest follows once its disk is ready.
#[test]
fn entries_wait_until_the_leader_has_written_them() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    slow(&mut lab, 1);
    let (_, refused) = overhear(&mut lab, (3, 1), |lab| {
        for number in 0..5 {
            lab.put(1, "color", &number.to_string());
            lab.deliver(&ALL);
        }
        lab.finish_sync(1);
        lab.deliver(&ALL);
        assert_eq!(lab.raft(3).last(), lab.raft(1).last());
    });
    assert_eq!(refused, 0);
}

/// The messages that fill its window are lost. What asks about them must not wait behind them.
#[test]
fn a_follower_that_lost_a_full_window_catches_up() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    lab.no_entries.insert((1, 3));
    put_large(&mut lab, 20);
    lab.no_entries.clear();
    lab.go_on(&ALL, 60);
    assert!(is_caught_up(&lab));
}

#[test]
fn reads_that_arrive_together_share_one_round() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    for (node, peer) in [(1, 2), (2, 1)] {
        let [alone, together] = [1, 50].map(|count| {
            lab.tapped = Some(((node, peer), Vec::new()));
            lab.event(node, Event::Read((1000..1000 + count).collect()));
            lab.deliver(&ALL);
            lab.tapped.take().expect("just set").1.len()
        });
        assert!(alone > 0 && together == alone, "{alone} and {together} packets");
    }
}
