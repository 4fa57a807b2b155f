//! Nodes that cannot serve although their cluster can.

use engine::{Answer, MemberChange, Unavailable, WriteError};
use raft::types::NodeId;

use super::scripted::{Files, Lab, url};

const ALL: [u64; 3] = [1, 2, 3];

fn unavailable(lab: &Lab) -> [Option<Unavailable>; 3] {
    ALL.map(|id| lab.nodes[&id].core.unavailable())
}

#[test]
fn a_removed_member_is_unavailable_until_it_is_added_again() {
    for (id, voter) in [(3, true), (3, false), (1, true)] {
        let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
        if !voter {
            lab.change(1, MemberChange::Set { id: NodeId(id), voter: Some(false), url: None });
            lab.wait_ms(&ALL, 500);
        }
        assert_eq!(unavailable(&lab), [None; 3]);
        lab.change(1, MemberChange::Remove { id: NodeId(id) });
        lab.wait_ms(&ALL, 5_000);
        let removed = ALL.map(|other| (other == id).then_some(Unavailable::Removed));
        assert_eq!(unavailable(&lab), removed, "node {id}, voter: {voter}");

        let leader = ALL.into_iter().find(|id| lab.leads(*id)).expect("a leader");
        lab.put(leader, "color", "blue");
        let (url, incarnation) = (url(id), None);
        lab.change(leader, MemberChange::Add { id: NodeId(id), url, incarnation, promote: true });
        lab.wait_ms(&ALL, 5_000);
        assert_eq!(unavailable(&lab), [None; 3], "node {id}, voter: {voter}");
        assert!(lab.get(id, "color").is_some());
    }
}

#[test]
fn a_partitioned_member_does_not_consider_itself_removed() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    lab.cut(3, &[1, 2]);
    lab.wait_ms(&ALL, 5_000);
    assert_eq!(unavailable(&lab), [None; 3]);
}

#[test]
fn a_leader_steps_down_if_the_stalled_sync_has_no_entries() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    lab.put(1, "first", "1");
    lab.deliver(&ALL);
    lab.nodes.get_mut(&1).expect("it runs").slow = true;
    lab.wait_ms(&ALL, 2_500);
    assert!(lab.nodes[&1].job.is_some(), "the mark after the write is being synced");
    assert!(lab.leads(1), "no request waits");
    let put = lab.put(1, "second", "2");
    lab.wait_ms(&ALL, 2_500);
    assert!(lab.leads(2) || lab.leads(3));
    assert!(matches!(
        lab.answers.get(&put),
        Some(Answer::Write { result: Err(WriteError::NotLeader(_)), .. })
    ));
}

#[test]
fn requests_do_not_wait_for_the_stalled_disk_of_a_leader() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    lab.nodes.get_mut(&1).expect("it runs").slow = true;
    let written = lab.put(1, "first", "1");
    let unwritten = lab.put(1, "second", "2");
    lab.wait_ms(&ALL, 2_500);
    assert!(lab.leads(2) || lab.leads(3));
    assert!(lab.is_written(written), "{:?}", lab.answers.get(&written));
    assert!(lab.get(2, "first").is_some());
    let answer = lab.answers.get(&unwritten);
    assert!(
        matches!(answer, Some(Answer::Write { result: Err(WriteError::NotLeader(_)), .. })),
        "{answer:?}"
    );

    lab.wait_ms(&ALL, 2_500);
    assert_eq!(unavailable(&lab), [Some(Unavailable::DiskStalled), None, None]);
    lab.finish_sync(1);
    lab.wait_ms(&ALL, 500);
    assert_eq!(unavailable(&lab), [None; 3]);
    assert!(ALL.iter().all(|id| lab.get(*id, "first").is_some()));
    assert!(ALL.iter().all(|id| lab.get(*id, "second").is_none()), "it was rejected");
}
