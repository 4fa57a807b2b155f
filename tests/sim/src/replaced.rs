//! A majority lost committed entries and has others in their place. The node that still has them ends.

use engine::{Alarm, Channel, Event};
use raft::types::Index;
use raft::types::NodeId;
use store::StoreError;
use testing::Survival;
use wire::Maintenance;

use super::scripted::{Files, Flight, Lab, maintenance};

const ALL: [u64; 3] = [1, 2, 3];

/// Nodes 1 and 2 were set back and have written something else. Returns the entries that only node
/// 3 has.
fn rewritten(count: u64) -> (Lab, Index, Index) {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    lab.put(1, "before", "1");
    lab.go_on(&ALL, 4);
    let old = [1, 2].map(|id| lab.nodes[&id].disk.image(Survival::None));
    let first = lab.raft(3).last().index.next();
    for number in 0..count {
        lab.put(1, "kept", &number.to_string());
        lab.go_on(&ALL, 4);
    }
    let last = lab.raft(3).last().index;
    assert_eq!((lab.nodes[&3].core.applied(), last.0), (last, first.0 + count - 1));
    for (id, disk) in [1, 2].into_iter().zip(old) {
        lab.crash(id);
        lab.down.insert(id, disk);
        lab.start(id);
    }
    // They hear node 3, and it does not hear them.
    lab.tick(3, 60);
    for flight in std::mem::take(&mut lab.net) {
        lab.arrive(flight);
    }
    lab.elect(1, &[2]);
    (lab, first, last)
}

/// The others go on without node 3.
fn write_more(lab: &mut Lab) {
    lab.cut(3, &[1, 2]);
    for number in 0..9 {
        lab.put(1, "other", &number.to_string());
        lab.go_on(&[1, 2], 2);
    }
    lab.cut.clear();
}

/// The first message of the new leader brings the new term and the other entry at once.
#[test]
fn each_committed_entry_counts_from_the_first_message_on() {
    for count in [1, 3] {
        let (mut lab, first, last) = rewritten(count);
        let is_append =
            |flight: &Flight| matches!(flight, Flight::Packet { to: 3, way: Channel::Bulk, .. });
        let at = lab.net.iter().position(is_append).expect("a new leader writes to all");
        let append = lab.net.remove(at).expect("it was there");
        assert!(lab.raft(3).term() < lab.raft(1).term());
        lab.arrive(append);
        assert!(lab.has_alarm(3, Alarm::EntriesReplaced), "{count} entries");
        let replaced = lab.nodes[&3].core.replaced();
        assert_eq!((replaced[0].first, replaced[0].last), (first, last));
    }
}

#[test]
fn a_node_with_entries_that_were_replaced_tells_the_others_and_ends() {
    let (mut lab, first, last) = rewritten(3);
    write_more(&mut lab);
    let (mut ticks, mut notices) = (0, 0);
    let error = loop {
        for id in [1, 2] {
            lab.tick(id, 1);
        }
        lab.deliver(&ALL);
        ticks += u64::from(lab.has_alarm(3, Alarm::EntriesReplaced));
        let end = lab.try_event(3, Event::Tick);
        let is_notice = |flight: &Flight| match flight {
            Flight::Packet { to: 1, bytes, .. } => {
                maintenance(1, bytes) == Some(Maintenance::Replaced { first, last })
            }
            Flight::Packet { .. } | Flight::Snapshot { .. } | Flight::Sent { .. } => false,
        };
        notices += lab.net.iter().filter(|flight| is_notice(flight)).count();
        if let Err(error) = end {
            break error;
        }
        assert!(ticks < 100, "it does not end");
    };
    let StoreError::Replaced { first: from, last: to } = error else { panic!("{error}") };
    assert_eq!((from, to), (first, last));
    assert!((35..=41).contains(&ticks), "{ticks} ticks");
    assert!((3..=4).contains(&notices), "{notices} notices after the first");

    // The others know it, also after a restart, until the member is removed.
    lab.nodes.remove(&3);
    lab.go_on(&[1, 2], 3);
    for id in [1, 2] {
        assert!(lab.has_alarm(id, Alarm::EntriesReplaced));
        let replaced = lab.nodes[&id].core.replaced();
        assert_eq!((replaced[0].node, replaced[0].first), (NodeId(3), first));
        lab.crash(id);
        lab.start(id);
        assert!(lab.has_alarm(id, Alarm::EntriesReplaced), "it is in a note");
    }
}

/// Only entries that a node knows to be committed are protected from replacement.
#[test]
fn a_clean_shutdown_records_the_commit_index() {
    // With idle ticks, the follower writes its mark before it learns of the commit.
    for (idle_ticks, is_stopped) in [(0, false), (0, true), (5, false), (5, true)] {
        let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
        let last = lab.raft(3).last().index.next();
        lab.put(1, "color", "blue");
        lab.deliver_until(&ALL, |lab| lab.raft(3).last().index == last);
        lab.tick(3, idle_ticks);
        lab.deliver(&ALL);
        while lab.get(3, "color").is_none() {
            lab.tick(1, 1);
            lab.deliver(&ALL);
        }
        if is_stopped {
            lab.nodes.get_mut(&3).expect("it runs").core.stop().expect("a clean shutdown");
        }
        lab.crash(3);
        lab.start(3);
        let known = if is_stopped { last } else { last.prev() };
        assert_eq!(lab.raft(3).commit(), known, "{idle_ticks} idle ticks, stopped: {is_stopped}");
    }
}

/// The same log with the newest entries missing, or with some that were never committed, is no reason.
#[test]
fn entries_that_were_not_committed_may_be_replaced() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    lab.put(1, "before", "1");
    lab.go_on(&ALL, 4);
    let lost = lab.put(1, "lost", "1");
    let is_append = |flight: &Flight| matches!(flight, Flight::Packet { to: 3, .. });
    let at = lab.net.iter().position(is_append).expect("it is on its way");
    let late = lab.net.remove(at).expect("it was there");
    lab.cut(1, &[2, 3]);
    lab.elect(2, &[3]);
    lab.put(2, "kept", "1");
    lab.go_on(&[2, 3], 4);
    lab.arrive(late);
    assert!(!lab.has_alarm(3, Alarm::EntriesReplaced), "the message is from an earlier leader");
    lab.cut.clear();
    lab.go_on(&ALL, 30);
    assert!(!lab.is_written(lost) && lab.get(1, "lost").is_none());
    assert_eq!(lab.get(1, "kept").as_deref(), Some("1"));
    assert!(!lab.has_alarm(1, Alarm::EntriesReplaced));
}
