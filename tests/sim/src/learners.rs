//! When a learner's pending promotion raises an alarm, and when another process may take its place.

use engine::{Alarm, Answer, Event, MemberChange, MembershipError};
use raft::types::NodeId;

use super::scripted::{Files, Lab, url};

const ALL: [u64; 4] = [1, 2, 3, 4];
const NONE: [u64; 0] = [];

fn add(lab: &mut Lab, id: u64, promote: bool) {
    lab.change(1, MemberChange::Add { id: NodeId(id), url: url(id), incarnation: None, promote });
    lab.go_on(&ALL, 4);
    lab.joined.insert(id, lab.raft(1).membership().clone());
    lab.down.insert(id, testing::SimDisk::new(id));
}

/// The nodes that raise the alarm after so many ticks.
fn alarmed_after(lab: &mut Lab, ticks: u64) -> Vec<u64> {
    lab.go_on(&ALL, ticks);
    ALL.into_iter().filter(|id| lab.has_alarm(*id, Alarm::LearnerStalled)).collect()
}

#[test]
fn an_unreachable_learner_is_an_alarm_on_the_leader_until_it_votes() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    add(&mut lab, 4, true);
    lab.cut(4, &[1, 2, 3]);
    lab.start(4);
    assert_eq!(alarmed_after(&mut lab, 300), NONE);
    assert_eq!(alarmed_after(&mut lab, 200), [1]);
    lab.elect(2, &[1, 3]);
    assert_eq!(alarmed_after(&mut lab, 500), [2]);
    lab.cut.clear();
    assert_eq!(alarmed_after(&mut lab, 100), NONE);
    assert!(lab.raft(2).membership().is_voter(NodeId(4)));
}

#[test]
fn permanent_learners_and_demoted_members_are_no_alarm() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    add(&mut lab, 4, false);
    lab.change(1, MemberChange::Set { id: NodeId(3), voter: Some(false), url: None });
    lab.go_on(&ALL, 20);
    assert_eq!(lab.raft(1).membership().learners, [NodeId(3), NodeId(4)]);
    lab.crash(3);
    assert_eq!(alarmed_after(&mut lab, 1_000), NONE);
}

#[test]
fn a_long_snapshot_is_progress_unless_transfers_keep_failing() {
    let mut lab = Lab::settled(3, |_| Files::Tiny, 1);
    lab.write_much(1, &ALL[..3]);
    lab.holds_snapshots = true;
    add(&mut lab, 4, true);
    lab.start(4);
    assert_eq!(alarmed_after(&mut lab, 1_000), NONE);
    for _ in 0..3 {
        lab.late.pop().expect("a snapshot is under way");
        lab.event(1, Event::SnapshotSent(NodeId(4), None));
        lab.go_on(&ALL, 50);
    }
    assert_eq!(alarmed_after(&mut lab, 400), [1]);
    lab.holds_snapshots = false;
    lab.net.extend(std::mem::take(&mut lab.late));
    assert_eq!(alarmed_after(&mut lab, 100), NONE);
    assert!(lab.raft(1).membership().is_voter(NodeId(4)));
}

#[test]
fn a_second_member_may_wait_five_minutes_for_the_third() {
    let mut lab = Lab::alone(Files::Lazy);
    add(&mut lab, 2, true);
    lab.start(2);
    assert_eq!(alarmed_after(&mut lab, 11_900), NONE);
    assert_eq!(alarmed_after(&mut lab, 200), [1]);
    add(&mut lab, 3, true);
    lab.start(3);
    assert_eq!(alarmed_after(&mut lab, 100), NONE);
    assert_eq!(lab.raft(1).membership().voters.len(), 3);
}

#[test]
fn a_late_join_request_displaces_only_a_silent_learner() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    add(&mut lab, 4, false);
    lab.start(4);
    lab.go_on(&ALL, 40);
    let join = |lab: &mut Lab, incarnation| {
        let (id, url, incarnation) = (NodeId(4), url(4), Some(incarnation));
        let waiter = lab.change(1, MemberChange::Add { id, url, incarnation, promote: false });
        lab.go_on(&ALL, 30);
        let Answer::Changed(outcome) = lab.answers[&waiter].clone() else { panic!("no change") };
        (outcome, lab.raft(1).membership().incarnations[&id])
    };
    let (outcome, recorded) = join(&mut lab, 39);
    assert!(matches!(outcome, Err(MembershipError::NotYet(_))), "{outcome:?}");
    assert_eq!(recorded, 40);
    assert_eq!(join(&mut lab, 40), (Err(MembershipError::Unchanged), 40));
    lab.crash(4);
    lab.go_on(&ALL, 20);
    assert!(matches!(join(&mut lab, 41), (Ok(_), 41)));
}

#[test]
fn a_learner_with_a_hung_disk_is_an_alarm_and_no_voter() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    add(&mut lab, 4, false);
    lab.start(4);
    lab.go_on(&ALL, 40);
    lab.nodes.get_mut(&4).expect("it runs").slow = true;
    let (id, url) = (NodeId(4), url(4));
    lab.change(1, MemberChange::Add { id, url, incarnation: Some(40), promote: true });
    assert_eq!(alarmed_after(&mut lab, 500), [1]);
    assert!(!lab.raft(1).membership().is_voter(id));
    lab.finish_sync(4);
    assert_eq!(alarmed_after(&mut lab, 10), NONE);
    assert!(lab.raft(1).membership().is_voter(id));
}
