//! A majority lost committed entries and has others in their place. A follower whose history differs
//! from its leader's ends.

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

/// Node 3 has five writes, and is down. Nodes 1 and 2 were rolled back, and have made `writes` others in
/// the same term.
fn forked_within_a_term(writes: u64) -> Lab {
    forked_with(|_| Files::Lazy, writes)
}

fn forked_with(files: fn(u64) -> Files, writes: u64) -> Lab {
    let mut lab = Lab::settled(3, files, 1);
    let restart_and_write = |lab: &mut Lab, nodes: &[u64], key: &str, writes: u64| {
        nodes.iter().for_each(|id| lab.start(*id));
        lab.elect(1, &nodes[1..]);
        for number in 0..writes {
            lab.put(1, key, &number.to_string());
            lab.go_on(nodes, 4);
        }
        lab.raft(1).term()
    };
    ALL.iter().for_each(|id| lab.crash(*id));
    let old = [1, 2].map(|id| (id, lab.down[&id].image(Survival::All)));
    let term = restart_and_write(&mut lab, &ALL, "lost", 5);
    ALL.iter().for_each(|id| lab.crash(*id));
    lab.net.clear();
    lab.down.extend(old);
    assert_eq!(restart_and_write(&mut lab, &[1, 2], "new", writes), term);
    lab
}

/// The members that the alarm of node `id` names.
fn named(lab: &Lab, id: u64) -> Vec<u64> {
    lab.nodes[&id].core.replaced().iter().map(|it| it.node.0).collect()
}

#[test]
fn a_reused_term_raises_the_alarm_whichever_side_leads() {
    // The number of new writes, and the winner of an election after node 3 has returned.
    for (writes, winner) in [(2, None), (5, None), (9, None), (2, Some(3)), (9, Some(1))] {
        let mut lab = forked_within_a_term(writes);
        if winner.is_some() {
            for id in [1, 2] {
                lab.crash(id);
                lab.start(id);
            }
        }
        lab.start(3);
        let leader = winner.unwrap_or(1);
        let followers: Vec<_> = ALL.into_iter().filter(|id| *id != leader).collect();
        let ending = if leader == 3 { followers.clone() } else { vec![3] };
        let logs = |lab: &Lab| ending.iter().map(|id| lab.raft(*id).last()).collect::<Vec<_>>();
        let before = logs(&lab);
        if winner.is_some() {
            lab.elect(leader, &followers);
        }
        lab.go_on(&ALL, 15);

        let case = format!("{writes} writes, winner {winner:?}");
        assert_eq!(named(&lab, leader), ending, "{case}");
        assert!(ALL.iter().all(|id| lab.has_alarm(*id, Alarm::EntriesReplaced)), "{case}");
        assert_eq!(logs(&lab), before, "{case}");
        for &id in &ending {
            let error = (0..50).find_map(|_| lab.try_event(id, Event::Tick).err());
            assert!(matches!(error, Some(StoreError::Replaced { .. })), "{case}: {error:?}");
        }
    }
}

/// Elects node 1 in so many further terms, and trims its log, so that node 3 needs a snapshot.
fn leave_node_3_behind(lab: &mut Lab, terms: u64) {
    for _ in 0..terms {
        lab.crash(1);
        lab.start(1);
        lab.elect(1, &[2]);
        lab.go_on(&[1, 2], 2);
    }
    lab.write_much(1, &[1, 2]);
    lab.net.clear();
}

#[test]
fn a_snapshot_of_another_history_is_not_installed() {
    // Without a further term, only the leaders' processes tell the histories apart.
    for (writes, terms) in [(9, 0), (9, 2), (0, 1)] {
        let mut lab = forked_with(|_| Files::Tiny, writes);
        leave_node_3_behind(&mut lab, terms);
        lab.start(3);
        let last = lab.raft(3).last();
        assert!(lab.nodes[&1].core.log().first() > last.index.next());
        lab.go_on(&ALL, 25);

        let case = format!("{writes} writes, {terms} terms");
        assert_eq!([named(&lab, 1), named(&lab, 2)], [[3]; 2], "{case}");
        let error = (0..50).find_map(|_| lab.try_event(3, Event::Tick).err());
        let Some(StoreError::Replaced { first, .. }) = error else { panic!("{case}: {error:?}") };
        assert_eq!(first.0, last.index.0 - 5, "{case}: the first entry of the reused term");
        lab.crash(3);
        lab.start(3);
        assert_eq!(lab.raft(3).last(), last, "{case}");
        assert!(lab.get(3, "lost").is_some() && lab.get(3, "much0").is_none(), "{case}");
    }
}

/// The images were taken while the cluster ran, so the histories part in the middle of a term.
#[test]
fn a_snapshot_in_which_a_term_ends_too_early_is_not_installed() {
    let mut lab = Lab::settled(3, |_| Files::Tiny, 1);
    let old = [1, 2].map(|id| (id, lab.nodes[&id].disk.image(Survival::All)));
    let first = lab.raft(3).last().index.next();
    for _ in 0..3 {
        lab.put(1, "lost", "1");
        lab.go_on(&ALL, 4);
    }
    ALL.iter().for_each(|id| lab.crash(*id));
    lab.net.clear();
    lab.down.extend(old);
    lab.start(1);
    lab.start(2);
    leave_node_3_behind(&mut lab, 1);
    lab.start(3);
    lab.go_on(&ALL, 25);
    let replaced = lab.nodes[&1].core.replaced();
    assert_eq!(replaced.iter().map(|it| (it.node.0, it.first)).collect::<Vec<_>>(), [(3, first)]);
    assert!(lab.get(3, "lost").is_some());
}

/// Neither entries that were never committed nor a long absence prove another history.
#[test]
fn a_follower_that_is_only_behind_installs_the_snapshot() {
    for terms in [1, 130] {
        let mut lab = Lab::settled(3, |_| Files::Tiny, 3);
        lab.cut(3, &[1, 2]);
        lab.put(3, "uncommitted", "1");
        lab.crash(3);
        lab.cut.clear();
        leave_node_3_behind(&mut lab, terms);
        lab.start(3);
        lab.go_on(&ALL, 40);
        assert!(lab.get(3, "much0").is_some(), "{terms} terms");
        assert!(ALL.iter().all(|id| named(&lab, *id).is_empty()), "{terms} terms");
    }
}

#[test]
fn a_displaced_node_with_another_history_stays_until_its_files_are_back() {
    let mut lab = forked_within_a_term(9);
    lab.start(3);
    lab.event(3, Event::Displaced(Some("/log".into())));
    lab.go_on(&ALL, 60);
    assert!(lab.get(3, "lost").is_some());
    assert_eq!(named(&lab, 3), [0; 0]);
    lab.event(3, Event::Displaced(None));
    lab.go_on(&ALL, 15);
    assert_eq!(named(&lab, 1), [3]);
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
