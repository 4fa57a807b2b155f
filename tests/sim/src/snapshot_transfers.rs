//! What a leader does when a member refuses snapshots, and when it is silent.

use engine::{Alarm, CoreOptions, Event, SnapshotTransfer};
use raft::types::NodeId;

use super::scripted::{Files, Flight, Lab};

/// Node 3 lacks what the others have compacted.
fn behind() -> Lab {
    let mut lab = Lab::settled(3, |_| Files::Tiny, 1);
    lab.crash(3);
    lab.write_much(1, &[1, 2]);
    lab.deliver(&[1, 2, 3]); // a snapshot may be under way to nobody
    lab.holds_snapshots = true;
    lab.start(3);
    lab
}

#[test]
fn a_member_that_refuses_snapshots_gets_them_after_growing_pauses() {
    let mut lab = behind();
    let mut sent_at = Vec::new();
    for tick in 0..1_000 {
        lab.go_on(&[1, 2, 3], 1);
        if lab.late.pop().is_some() {
            assert!(lab.late.is_empty(), "one at a time");
            sent_at.push(tick);
            lab.event(1, Event::SnapshotRefused(NodeId(3)));
            assert_eq!(lab.has_alarm(1, Alarm::SnapshotRefused), sent_at.len() >= 3);
        }
    }
    let pauses: Vec<i32> = sent_at.windows(2).map(|two| two[1] - two[0]).collect();
    assert!((4..8).contains(&pauses.len()), "{pauses:?}");
    assert!(pauses.is_sorted() && pauses[0] < 20 && pauses[3] > 100, "{pauses:?}");

    // The next leader has its own snapshots.
    lab.elect(2, &[1]);
    lab.go_on(&[1, 2], 10);
    assert!(!lab.has_alarm(1, Alarm::SnapshotRefused));
    lab.late.clear();
    lab.holds_snapshots = false;
    lab.event(2, Event::SnapshotSent(NodeId(3), None));
    lab.go_on(&[1, 2, 3], 1_400);
    assert_eq!(lab.nodes[&3].core.applied(), lab.nodes[&1].core.applied());
    assert!(!lab.has_alarm(1, Alarm::SnapshotRefused));
}

/// A snapshot of a large store takes longer than it takes to write as much as the log keeps.
#[test]
fn a_member_catches_up_however_much_is_written_while_its_snapshot_is_under_way() {
    let mut lab = behind();
    lab.go_on(&[1, 2, 3], 5);
    let snapshot = lab.late.pop().expect("it needs one");
    for _ in 0..5 {
        lab.write_much(1, &[1, 2, 3]);
    }
    lab.arrive(snapshot);
    lab.go_on(&[1, 2, 3], 100);
    assert!(lab.late.is_empty(), "it needs no other one");
    assert_eq!(lab.nodes[&3].core.applied(), lab.nodes[&1].core.applied());

    // Now the log need not keep that much any more.
    let first = lab.raft(1).terms().base();
    lab.write_much(1, &[1, 2, 3]);
    assert!(lab.raft(1).terms().base() > first);
}

/// A snapshot replaces the database, so it waits for a checkpoint that is under way.
#[test]
fn a_snapshot_waits_for_the_checkpoint_of_its_receiver() {
    let mut lab = behind();
    lab.go_on(&[1, 2, 3], 5);
    let snapshot = lab.late.pop().expect("it needs one");
    lab.holds_checkpoints = true;
    lab.want_checkpoint(3);
    lab.tick(3, 1);
    let state = |lab: &Lab| {
        let core = &lab.nodes[&3].core;
        (core.db().generation(), core.applied())
    };
    let before = state(&lab);
    lab.arrive(snapshot);
    lab.tick(3, 3);
    assert_eq!(state(&lab), before);
    lab.holds_checkpoints = false;
    lab.finish_checkpoint(3);
    lab.go_on(&[1, 2, 3], 60);
    assert_eq!(lab.nodes[&3].core.applied(), lab.nodes[&1].core.applied());
}

/// It took so long that its receiver has newer entries by now.
#[test]
fn a_late_snapshot_sets_nobody_back() {
    let mut lab = behind();
    lab.go_on(&[1, 2, 3], 5);
    let snapshot = lab.late.pop().expect("it needs one");
    let Flight::Snapshot { from, transfer, .. } = snapshot else { panic!("a snapshot") };
    let SnapshotTransfer { term, meta, pinned, .. } = *transfer;
    let (last, generation) = (meta.last.index, lab.nodes[&3].core.db().generation());
    for _ in 0..2 {
        let arrived = lab.receive(from, 3, term, meta.clone(), &pinned);
        lab.event(3, Event::SnapshotArrived(Box::new(arrived)));
        lab.put(1, "color", "blue");
        lab.go_on(&[1, 2, 3], 10);
        assert!(lab.nodes[&3].core.applied() > last);
        assert_eq!(lab.get(3, "color").as_deref(), Some("blue"));
    }
    assert_eq!(lab.nodes[&3].core.db().generation(), generation + 1, "one was installed");
}

/// Without a slow follower, the log keeps no more than its limit.
#[test]
fn a_log_that_nobody_needs_is_dropped() {
    let retain = |options: &mut CoreOptions| options.log_retain_bytes = 30 << 10;
    let mut lab = Lab::settled_with(3, |_| Files::Tiny, 1, retain);
    let mut largest = 0;
    for _ in 0..200 {
        lab.put(1, "color", &"x".repeat(1000));
        lab.go_on(&[1, 2, 3], 1);
        largest = largest.max(lab.nodes[&1].core.log().size_bytes());
    }
    assert!(((30 << 10)..(60 << 10)).contains(&largest), "{largest} bytes");
}

/// A follower that answers and is slow gets its entries from the log, within limits. One that
/// misses more needs a snapshot when it returns.
#[test]
fn the_log_keeps_what_a_slow_follower_lacks() {
    let mut lab = Lab::settled_with(
        3,
        |_| Files::Tiny,
        1,
        |options| {
            (options.log_retain_bytes, options.log_max_bytes) = (30 << 10, 120 << 10);
        },
    );
    lab.no_entries.insert((1, 3));
    let lacks = lab.raft(3).last().index.next();
    let first = |lab: &Lab| lab.nodes[&1].core.log().first();
    let write = |lab: &mut Lab, among: &[u64]| {
        for _ in 0..60 {
            lab.put(1, "color", &"x".repeat(1000));
            lab.go_on(among, 1);
        }
    };
    write(&mut lab, &[1, 2, 3]);
    assert!(first(&lab) <= lacks && lab.nodes[&1].core.log().size_bytes() > 60 << 10);
    lab.cut(3, &[1, 2]);
    write(&mut lab, &[1, 2]);
    assert!(first(&lab) > lacks);
}

#[test]
fn a_silent_member_is_an_alarm_where_it_is_missed() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    lab.crash(3);
    lab.go_on(&[1, 2], 150);
    assert!(!lab.has_alarm(1, Alarm::PeerSilent), "it may have been restarted");
    lab.go_on(&[1, 2], 100);
    assert!(lab.has_alarm(1, Alarm::PeerSilent) && !lab.has_alarm(2, Alarm::PeerSilent));
    // Without a leader, each node misses those that do not answer it.
    lab.crash(1);
    lab.go_on(&[2], 300);
    assert!(lab.raft(2).leader().is_none() && lab.has_alarm(2, Alarm::PeerSilent));

    lab.start(1);
    lab.start(3);
    lab.go_on(&[1, 2, 3], 300);
    assert!((1..=3).all(|id| !lab.has_alarm(id, Alarm::PeerSilent)));
}
