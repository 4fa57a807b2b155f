//! A node whose disk is full goes on, and lets others lead.
#![expect(clippy::unwrap_used, reason = "clippy does not see that helpers of tests are tests")]

use std::path::{Path, PathBuf};

use engine::{Channel, Event, Refusal, Unavailable};
use raft::message::SnapshotMeta;
use raft::types::Index;
use store::{Disk as _, StoreError};
use testing::{Errno, IoFault, Stored, Then};

use super::scripted::{Files, Flight, Lab, TICK_US, corrupt, url};

const ALL: [u64; 3] = [1, 2, 3];
/// A full copy-on-write file system.
const FULL: IoFault =
    IoFault { errno: Errno::NoSpace, stored: Stored::Nothing, then: Then::WritesFail };

fn must_lead(lab: &Lab, id: u64) -> bool {
    lab.nodes[&id].core.must_lead_although_full()
}

#[test]
fn a_full_leader_hands_over() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    lab.go_on(&ALL, 10);
    assert!(lab.leads(1));
    lab.set_full(1, true);
    lab.go_on(&ALL, 4);
    assert!(!lab.leads(1) && !must_lead(&lab, 1));
    // A follower with a full disk asks for nothing.
    let leader = if lab.leads(2) { 2 } else { 3 };
    lab.go_on(&ALL, 60);
    assert!(lab.leads(leader) && !must_lead(&lab, 1));
}

/// Node 1 goes on to lead, because the others never hear that they may. Returns how often it asked
/// them. The caller of a node says at each step whether the disk is full.
fn lead_on(lab: &mut Lab, is_full: bool, ticks: u64) -> usize {
    let is_vote = |flight: &Flight| matches!(flight, Flight::Packet { way: Channel::Vote, .. });
    let mut offers = 0;
    for _ in 0..ticks {
        lab.set_full(1, is_full);
        lab.now_us += TICK_US;
        lab.tick(1, 1);
        offers += lab.net.iter().filter(|flight| is_vote(flight)).count();
        lab.net.retain(|flight| !is_vote(flight));
        lab.deliver(&ALL);
    }
    assert!(lab.leads(1));
    offers
}

#[test]
fn a_full_leader_goes_on_if_nobody_takes_over() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    lead_on(&mut lab, false, 10);
    assert!(!must_lead(&lab, 1), "there is room");
    for _ in 0..2 {
        assert!(lead_on(&mut lab, true, 5) > 0, "it asks another node");
        assert!(!must_lead(&lab, 1), "they have some time");
        // Each of the two is awaited for three election timeouts, because it may be campaigning.
        lead_on(&mut lab, true, 125);
        assert!(must_lead(&lab, 1));
        assert_eq!(lead_on(&mut lab, true, 60), 0, "it asks each voter once");
        lead_on(&mut lab, false, 1);
        assert!(!must_lead(&lab, 1));
    }
    let mut alone = Lab::alone(Files::Lazy);
    alone.set_full(1, true);
    assert!(must_lead(&alone, 1), "there is nobody else");
}

/// The log has no room for its next segment. What is staged waits, and is written when there is
/// room again.
#[test]
fn writes_wait_for_room_in_the_log() {
    let mut lab = Lab::alone(Files::Lazy);
    let disk = lab.nodes[&1].disk.clone();
    disk.limit(Some(0));
    let value = "x".repeat(3000);
    let mut puts = vec![lab.put(1, "k", &value)];
    while lab.is_written(*puts.last().unwrap()) {
        assert!(!lab.nodes[&1].core.waits_for_space());
        puts.push(lab.put(1, "k", &value));
        assert!(puts.len() < 50, "a segment has room for four");
    }
    assert!(puts.len() > 2 && lab.nodes[&1].core.waits_for_space());
    assert_eq!(lab.nodes[&1].count.spares, 1, "it does not ask for a spare segment at each write");
    let waiting = *puts.last().unwrap();
    lab.tick(1, 60);
    assert!(!lab.is_written(waiting) && lab.nodes[&1].core.waits_for_space());
    disk.limit(None);
    lab.tick(1, 1);
    assert!(!lab.is_written(waiting), "it does not try all the time");
    lab.tick(1, 45);
    assert!(lab.is_written(waiting) && !lab.nodes[&1].core.waits_for_space());
    lab.tick(1, 200);
    lab.put(1, "k", "v");
    assert_eq!(lab.nodes[&1].count.spares, 1, "too soon after it found no room");
    lab.tick(1, 200);
    lab.put(1, "k", "v");
    assert_eq!(lab.nodes[&1].count.spares, 2);
}

/// While a member gets a snapshot, the log keeps what the member needs next. It cannot if the disk is
/// full.
#[test]
fn a_full_disk_keeps_no_entries_for_others() {
    let mut lab = Lab::settled(3, |_| Files::Tiny, 1);
    lab.cut(3, &[1, 2]);
    lab.write_much(1, &[1, 2]);
    lab.cut.clear();
    lab.holds_snapshots = true;
    lab.go_on(&ALL, 30);
    assert!(!lab.late.is_empty(), "the snapshot is under way");
    lab.write_much(1, &ALL);
    let first = |lab: &Lab| lab.nodes[&1].core.log().first();
    let kept = first(&lab);
    lead_on(&mut lab, false, 45);
    assert_eq!(first(&lab), kept);
    // These entries may take half of what is free.
    let disk = lab.nodes[&1].disk.clone();
    let size = lab.nodes[&1].core.log().size_bytes();
    for (free, keeps) in [(3 * size, true), (3 * size / 2, false)] {
        disk.limit(Some(free));
        lab.put(1, "color", "blue");
        lab.want_checkpoint(1);
        lab.go_on(&ALL, 2);
        assert_eq!(first(&lab) == kept, keeps, "{free} bytes are free, and {size} in the log");
    }
    disk.limit(None);
    let kept = first(&lab);
    lab.write_much(1, &ALL);
    lead_on(&mut lab, true, 45);
    assert!(first(&lab) > kept);
}

#[test]
fn a_leader_that_cannot_write_its_entries_still_transfers_leadership() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    lab.nodes[&1].disk.fill(FULL);
    let put = lab.put(1, "color", "blue");
    lab.set_full(1, true);
    lab.go_on(&ALL, 8);
    let leader = [2, 3].into_iter().find(|id| lab.leads(*id)).expect("another node leads");
    assert_eq!(lab.get(leader, "color").as_deref(), Some("blue"));
    assert_eq!(lab.answers.get(&put), None, "a rejection would make the client repeat the write");
    lab.nodes[&1].disk.end_fault();
    lab.go_on(&ALL, 45);
    assert!(lab.is_written(put));
}

#[test]
fn a_leader_stays_and_serves_reads_if_no_disk_can_be_written() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    for id in ALL {
        lab.nodes[&id].disk.fill(FULL);
        lab.set_full(id, true);
    }
    let put = lab.put(1, "color", "blue");
    lab.go_on(&ALL, 200);
    assert!(must_lead(&lab, 1) && !lab.is_written(put));
    for id in ALL {
        lab.event(id, Event::Read(vec![900 + id]));
        lab.deliver(&ALL);
        assert_eq!(lab.answers.get(&(900 + id)), Some(&engine::Answer::Readable), "node {id}");
    }
}

/// Without its marker, the copy could start again and vote.
#[test]
fn a_refused_copy_exits_only_once_its_marker_is_written() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    let node = lab.nodes.get_mut(&3).unwrap();
    let disk = node.disk.clone();
    disk.fill(FULL);
    assert!(node.core.refused(Refusal { address: url(3), confirmed_in: None }).unwrap());
    lab.tick(3, 200);
    assert_eq!(lab.nodes[&3].core.unavailable(), Some(Unavailable::Removed));
    disk.end_fault();
    let error = (0..50).find_map(|_| lab.try_event(3, Event::Tick).err());
    assert!(matches!(error, Some(StoreError::Duplicate { .. })), "{error:?}");
    assert!(disk.exists(Path::new("/db.mmapd.duplicate")).unwrap());
}

/// The quarantine creates an empty database while a snapshot waits for a sync, and then fails.
#[test]
fn a_failed_quarantine_leaves_a_waiting_snapshot_intact() {
    for calls in 0.. {
        let mut lab = Lab::settled(3, |_| Files::Tiny, 1);
        lab.nodes.get_mut(&3).unwrap().slow = true;
        lab.put(1, "color", "blue");
        lab.deliver(&ALL);
        lab.cut(3, &[1, 2]);
        lab.write_much(1, &[1, 2]);
        let pinned = lab.nodes.get_mut(&1).unwrap().core.pin_for_backup(Index(1)).unwrap();
        let (last, membership) = (pinned.state().applied, lab.raft(1).membership().clone());
        let arrived =
            lab.receive(1, 3, lab.raft(1).term(), SnapshotMeta { last, membership }, &pinned);
        lab.event(3, Event::SnapshotArrived(Box::new(arrived)));
        let disk = lab.nodes[&3].disk.clone();
        disk.begin_fault(IoFault { then: Then::Works, ..FULL }, calls);
        let result = lab.try_event(3, Event::CheckpointFailed(corrupt()));
        if disk.failed_call().is_none() {
            return assert!(calls > 5, "a quarantine takes more calls");
        }
        if result.is_ok() {
            lab.finish_sync(3);
            assert_eq!(lab.nodes[&3].core.db().state().applied, last, "call {calls}");
            assert_eq!(lab.get(3, "color").as_deref(), Some("blue"));
        }
    }
}

/// Node 3 is cut off until it needs a snapshot. It keeps a checkpoint running if `has_checkpoint`.
fn needs_a_snapshot(has_checkpoint: bool) -> Lab {
    let mut lab = Lab::settled(3, |id| if id == 3 { Files::Lazy } else { Files::Tiny }, 1);
    lab.cut(3, &[1, 2]);
    if has_checkpoint {
        lab.holds_checkpoints = true;
        lab.want_checkpoint(3);
        lab.tick(3, 1);
        lab.holds_checkpoints = false;
    }
    lab.write_much(1, &[1, 2]);
    lab
}

/// Gives node 3 the snapshot of node 1. Returns its file.
fn receive_snapshot(lab: &mut Lab, before_arrival: impl FnOnce(&mut Lab)) -> PathBuf {
    let pinned = lab.nodes.get_mut(&1).unwrap().core.pin_for_backup(Index(1)).unwrap();
    let (last, membership) = (pinned.state().applied, lab.raft(1).membership().clone());
    let arrived = lab.receive(1, 3, lab.raft(1).term(), SnapshotMeta { last, membership }, &pinned);
    let path = arrived.path.clone();
    before_arrival(lab);
    lab.event(3, Event::SnapshotArrived(Box::new(arrived)));
    path
}

/// Node 3 ticks for five seconds. Returns whether it still has the file.
fn keeps(lab: &mut Lab, path: &Path) -> bool {
    for _ in 0..200 {
        lab.now_us += 25_000;
        lab.tick(3, 1);
    }
    lab.nodes[&3].disk.exists(path).unwrap()
}

fn assert_catches_up(lab: &mut Lab) {
    lab.set_full(3, false);
    lab.cut.clear();
    lab.go_on(&ALL, 200);
    assert_eq!(lab.nodes[&3].core.applied(), lab.nodes[&1].core.applied());
}

#[test]
fn a_snapshot_gives_up_its_space_for_the_checkpoint_that_it_waits_for() {
    let mut lab = needs_a_snapshot(true);
    let path = receive_snapshot(&mut lab, |_| ());
    assert!(keeps(&mut lab, &path), "the checkpoint does not lack space");
    lab.set_full(3, true);
    assert!(!keeps(&mut lab, &path), "each waits for the other");
    lab.finish_checkpoint(3);
    assert_catches_up(&mut lab);
}

#[test]
fn a_snapshot_gives_up_its_space_for_the_log_write_that_it_waits_for() {
    let mut lab = needs_a_snapshot(false);
    let path = receive_snapshot(&mut lab, |lab| {
        lab.nodes[&3].disk.fill(FULL);
        // The new term is the write.
        lab.elect(2, &[1]);
        lab.cut.clear();
        lab.holds_snapshots = true;
        lab.tick(2, 4);
        lab.deliver(&ALL);
        assert!(lab.nodes[&3].core.waits_for_space());
    });
    assert!(!keeps(&mut lab, &path), "each waits for the other");
    lab.nodes[&3].disk.end_fault();
    lab.holds_snapshots = false;
    assert_catches_up(&mut lab);
}

#[test]
fn the_term_does_not_rise_while_an_installation_waits_for_space() {
    let mut lab = needs_a_snapshot(false);
    // A new log segment needs more, and the vote's file has its size already.
    receive_snapshot(&mut lab, |lab| lab.nodes[&3].disk.limit(Some(10 << 10)));
    assert!(lab.nodes[&3].core.waits_for_space());
    let term = lab.raft(1).term();
    lab.crash(1);
    lab.cut.clear();
    lab.go_on(&[2, 3], 400);
    assert_eq!(lab.raft(2).term(), term);
    lab.nodes[&3].disk.limit(None);
    lab.go_on(&[2, 3], 200);
    assert!(lab.leads(2) || lab.leads(3), "{:?}\n{:?}", lab.raft(2), lab.raft(3));
}
