//! Another data folder under the name of a member: a machine that returned with an empty disk, or a
//! copy of one.

use engine::{Alarm, Channel, Event};
use raft::types::NodeId;

use wire::Maintenance;

use super::scripted::{Files, Flight, Lab, maintenance, url};

const ALL: [u64; 3] = [1, 2, 3];

/// The leader counts on what the member had acknowledged, and this folder does not have it.
#[test]
fn a_wiped_member_gets_nothing_and_is_told_why() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    lab.write_needles(1, &ALL);
    let disk = lab.nodes[&3].disk.clone();
    lab.wipe(3);
    lab.start(3);
    lab.overhear(100, (1, 3));
    let sent = lab.overhear(200, (1, 3)).len();
    assert!(sent < 50, "{sent} packets, where a member gets a heartbeat every few ticks");
    assert!(lab.has_alarm(1, Alarm::ForeignMember) && lab.has_alarm(3, Alarm::NotAMember));
    assert!(lab.get(3, "k1").is_none() && lab.leads(1));

    // The right folder is back. Packets of the other one are still on their way.
    let late = lab.overhear(100, (3, 1));
    lab.crash(3);
    lab.down.insert(3, disk);
    lab.lives.insert(3, 30);
    lab.start(3);
    for (_, bytes) in late.iter().cycle().take(60) {
        lab.try_packet(1, bytes).expect("it copes");
        lab.go_on(&ALL, 2);
    }
    let put = lab.put(1, "color", "blue");
    lab.go_on(&ALL, 4);
    assert!(lab.is_written(put) && lab.get(3, "color").is_some(), "they do not silence the leader");
    for (_, bytes) in late.iter().cycle().take(60) {
        lab.try_packet(1, bytes).expect("it copes");
        assert!(!lab.net.iter().any(is_notice), "it would reach the right one");
        lab.go_on(&ALL, 2);
    }
    lab.go_on(&ALL, 300);
    assert!(!lab.has_alarm(1, Alarm::ForeignMember) && !lab.has_alarm(3, Alarm::NotAMember));
}

fn is_notice(flight: &Flight) -> bool {
    match flight {
        Flight::Packet { to, bytes, .. } => {
            maintenance(*to, bytes) == Some(Maintenance::NotAMember)
        }
        Flight::Snapshot { .. } | Flight::Sent { .. } => false,
    }
}

/// The member lacked what the log no longer has, so a snapshot was due.
#[test]
fn another_folder_gets_no_snapshot_either() {
    let mut lab = Lab::settled(3, |_| Files::Tiny, 1);
    lab.crash(3);
    lab.holds_snapshots = true;
    lab.wipe_down(3);
    lab.start(3);
    lab.go_on(&ALL, 3);
    lab.write_much(1, &ALL);
    lab.go_on(&ALL, 100);
    assert!(lab.late.is_empty() && lab.has_alarm(1, Alarm::ForeignMember));
}

/// Whether that is true shows when a leader is heard.
#[test]
fn a_node_that_hears_that_it_is_no_member_says_so_until_a_leader_writes_to_it() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    lab.cut(3, &[1, 2]);
    lab.tick(3, 60);
    assert!(!lab.has_alarm(3, Alarm::NotAMember));
    lab.event(3, Event::Disowned);
    lab.tick(3, 5);
    assert!(lab.has_alarm(3, Alarm::NotAMember));
    lab.cut.clear();
    lab.go_on(&ALL, 60);
    assert!(!lab.has_alarm(3, Alarm::NotAMember));
}

/// The others cannot connect to its old address, so it begins.
#[test]
fn a_member_that_moved_and_hears_no_leader_says_where_it_is() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    lab.cut.extend([(1, 3), (2, 3)]);
    let is_other = |(way, _): &(Channel, Vec<u8>)| *way != Channel::Vote;
    lab.overhear(60, (3, 1));
    assert!(!lab.overhear(100, (3, 1)).iter().any(is_other), "it has not moved");
    lab.event(3, Event::Located(NodeId(3), 30, url(13)));
    let count = lab.overhear(100, (3, 1)).iter().filter(|it| is_other(it)).count();
    assert!((2..=3).contains(&count), "{count} times in 100 ticks");
}
