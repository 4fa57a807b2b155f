//! A node is ready when it can answer its clients: it has what the leader had committed, and the
//! leader answers it.

use engine::MemberChange;
use raft::message::Message;
use raft::types::NodeId;
use wire::Content;

use super::scripted::{Files, Lab, content, url};

fn is_ready(lab: &Lab, id: u64) -> bool {
    lab.nodes[&id].core.keeps_up()
}

#[test]
fn an_empty_member_is_ready_once_it_has_the_data() {
    let mut lab = Lab::settled(3, |_| Files::Tiny, 1);
    let all = [1, 2, 3, 4];
    lab.write_much(1, &all[..3]);
    lab.holds_snapshots = true;
    let add = MemberChange::Add { id: NodeId(4), url: url(4), incarnation: None, promote: true };
    lab.change(1, add);
    lab.go_on(&all[..3], 4);
    lab.joined.insert(4, lab.raft(1).membership().clone());
    lab.down.insert(4, testing::SimDisk::new(4));
    lab.start(4);
    for _ in 0..100 {
        lab.go_on(&all, 1);
        assert!(!is_ready(&lab, 4), "it has applied {}", lab.nodes[&4].core.applied());
    }
    assert!(lab.raft(4).leader().is_some() && !lab.late.is_empty(), "the snapshot is under way");

    lab.holds_snapshots = false;
    lab.net.extend(std::mem::take(&mut lab.late));
    lab.go_on(&all, 40);
    assert!(is_ready(&lab, 4));
    assert!(lab.get(4, "much1").is_some());
}

/// Node 3 hears its leader and cannot reach it, as when the leader's certificate names another
/// host. Each read of its clients fails.
#[test]
fn a_node_whose_reads_fail_is_not_ready() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    lab.go_on(&[1, 2, 3], 20);
    assert!(is_ready(&lab, 3));
    lab.cut.insert((3, 1));
    lab.go_on(&[1, 2, 3], 300);
    assert!(is_ready(&lab, 3), "a short trouble does not count");
    lab.go_on(&[1, 2, 3], 300);
    assert!(lab.raft(3).leader().is_some() && !is_ready(&lab, 3));
    lab.cut.clear();
    lab.go_on(&[1, 2, 3], 20);
    assert!(is_ready(&lab, 3));
}

#[test]
fn a_new_leader_and_steady_writes_leave_all_ready() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    lab.go_on(&[1, 2, 3], 20);
    lab.elect(2, &[1, 3]);
    for number in 0..200 {
        lab.put(2, "color", &number.to_string());
        lab.go_on(&[1, 2, 3], 3);
        assert!((1..=3).all(|id| is_ready(&lab, id)), "after write {number}");
    }
}

/// Own reads are rare: each costs the leader a round of heartbeats.
#[test]
fn a_node_without_clients_reads_now_and_then() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    lab.go_on(&[1, 2, 3], 100);
    let heard = lab.overhear(400, (3, 1));
    let is_read = |packet: &[u8]| match content(1, packet) {
        Content::Protocol(envelope) => matches!(envelope.message, Message::ReadIndex { .. }),
        Content::Maintenance(_) => false,
    };
    let reads = heard.iter().filter(|(_, packet)| is_read(packet)).count();
    assert!((4..=6).contains(&reads), "{reads} in 400 ticks");
}
