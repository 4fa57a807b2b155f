//! The leader keeps the log for an absent member, within limits.

use std::path::Path;

use engine::{Actions, Event};
use store::Disk;

use super::scripted::{Files, Lab};

const ALL: [u64; 3] = [1, 2, 3];
/// The store has this many values of 2 kB, which is far more than the log usually keeps.
const KEYS: u64 = 150;

fn write(lab: &mut Lab, leader: u64, among: &[u64], count: u64) {
    for number in 0..count {
        lab.put(leader, &format!("key{}", number % KEYS), &"x".repeat(2000));
        lab.go_on(among, 1);
    }
}

fn large_store() -> Lab {
    let mut lab = Lab::settled_with(
        3,
        |_| Files::Tiny,
        1,
        |options| {
            (options.log_max_bytes, options.sweep.history_events) = (u64::MAX, 8);
        },
    );
    write(&mut lab, 1, &ALL, KEYS);
    lab
}

/// Node 3 is down, and node 1 has the many segments that it lacks.
fn absent() -> Lab {
    let mut lab = large_store();
    let lacks = lab.raft(3).last().index.next();
    lab.crash(3);
    write(&mut lab, 1, &[1, 2], 40);
    assert!(lab.nodes[&1].core.log().first() <= lacks);
    lab
}

/// Starts a node, lets it catch up, and returns whether that took a snapshot.
fn needs_snapshot(lab: &mut Lab, id: u64) -> bool {
    lab.start(id);
    lab.go_on(&ALL, 100);
    let applied = ALL.map(|id| lab.nodes[&id].core.applied());
    assert_eq!(applied, [applied[0]; 3]);
    lab.nodes[&id].core.db().generation() > 0
}

#[test]
fn each_member_catches_up_from_the_log_in_a_rolling_restart() {
    let mut lab = large_store();
    for (id, leader, follower) in [(3, 1, 2), (2, 1, 3), (1, 2, 3)] {
        lab.crash(id);
        if !lab.leads(leader) {
            lab.elect(leader, &[follower]);
        }
        write(&mut lab, leader, &[leader, follower], 40);
        assert!(!needs_snapshot(&mut lab, id), "node {id}");
        write(&mut lab, leader, &ALL, 10);
        assert!(lab.nodes[&leader].core.log().size_bytes() < 60 << 10, "the log is short again");
    }
}

#[test]
fn a_member_that_stays_dead_holds_no_log() {
    let mut lab = absent();
    lab.go_on(&[1, 2], 1_000);
    write(&mut lab, 1, &[1, 2], 10);
    assert!(needs_snapshot(&mut lab, 3));
}

#[test]
fn the_log_does_not_outgrow_the_store() {
    let mut lab = absent();
    write(&mut lab, 1, &[1, 2], 3 * KEYS);
    assert!(lab.nodes[&1].core.log().size_bytes() < 60 << 10);
    assert!(needs_snapshot(&mut lab, 3));
}

#[test]
fn a_full_disk_drops_the_log_one_file_in_each_step() {
    let mut lab = absent();
    let node = lab.nodes.get_mut(&1).unwrap();
    let files = || node.disk.list(Path::new("/log")).unwrap().len();
    let (before, mut actions) = (files(), Actions::default());
    node.core.set_full(true);
    for _ in 0..40 {
        node.core.handle(Event::Tick, &mut actions).unwrap();
    }
    for removed in 1..=5 {
        node.core.step(&mut actions).unwrap();
        assert_eq!((files(), actions.again), (before - removed, true));
    }
    // The remaining files are a valid log.
    lab.crash(1);
    lab.start(1);
    assert!(!lab.raft(1).is_amnesiac() && lab.get(1, "key0").is_some());
}
