//! Cases of the driver (`node::Core`), step by step: sequences that the simulator finds by chance,
//! or does not.

use crate::scripted;
use std::path::Path;
use std::sync::Arc;

use engine::{Alarm, Answer, Channel, Event, MemberChange, Replaced, WriteError, open};
use raft::RoleKind;
use raft::message::SnapshotMeta;
use raft::types::{Index, LogId, NodeId};
use scripted::{Files, Flight, Lab, corrupt, url};
use store::{Disk, PendingInstall, StoreError};
use testing::{SimDisk, Survival};

fn lazy(_: u64) -> Files {
    Files::Lazy
}

fn tiny(_: u64) -> Files {
    Files::Tiny
}

// Answers to clients.

/// n1 took a write, and another leader committed it. What n1 hears next is a snapshot that covers
/// the place: it cannot know. "Nothing was changed" would be wrong, and worse: whoever hears that
/// proposes the write once more (`Handle::propose_seen`), so it would happen twice.
#[test]
fn a_write_that_a_snapshot_jumped_over_is_not_called_undone() {
    let mut lab = Lab::settled(3, tiny, 1);
    let put = lab.put(1, "color", "blue");
    let place = lab.raft(1).last().index;
    lab.deliver_until(&[1, 2, 3], |lab| {
        lab.raft(2).last().index == place && lab.raft(3).last().index == place
    });
    lab.cut(1, &[2, 3]);
    lab.elect(2, &[3]);
    lab.go_on(&[2, 3], 8);
    lab.write_much(2, &[2, 3]);
    assert_eq!(lab.get(2, "color").as_deref(), Some("blue"), "it was committed");
    assert!(lab.nodes[&2].core.log().first() > place, "and its entry is compacted");
    assert_eq!(lab.answers.get(&put), None, "n1 does not know");

    lab.cut.clear();
    lab.go_on(&[1, 2, 3], 120);
    assert_eq!(lab.get(1, "color").as_deref(), Some("blue"));
    assert_eq!(lab.answers.get(&put), Some(&Answer::failed_write(WriteError::LEADER_CHANGED)));
}

/// Raft's figure 8 with five nodes. The entries of n1 were cut off its own log, and n1 leads again
/// and takes another write for their places. One of the others still has them and is elected:
/// they are committed after all.
#[test]
fn a_write_whose_place_is_taken_may_still_happen() {
    let mut lab = Lab::settled(5, lazy, 1);
    lab.cut(1, &[2, 4, 5]);
    let lost: Vec<u64> = (0..3).map(|n| lab.put(1, &format!("lost{n}"), "1")).collect();
    lab.deliver(&[1, 3]);
    lab.cut.clear();

    lab.elect(2, &[4, 5]);
    lab.net.clear();
    lab.tick(2, 4);
    lab.deliver(&[1, 2]); // n1 follows n2, whose first entry replaces all three
    assert_eq!(lab.raft(1).last(), lab.raft(2).last());
    lab.crash(2);

    lab.elect(1, &[4, 5]);
    lab.net.clear();
    lab.put(1, "other", "2");
    lab.net.clear();
    let told = lab.answers.get(&lost[2]).cloned();
    lab.crash(1);

    lab.elect(3, &[4, 5]);
    lab.go_on(&[3, 4, 5], 8);
    assert_eq!(lab.get(3, "lost2").as_deref(), Some("1"), "it happened after all");
    assert_eq!(
        told,
        Some(Answer::failed_write(WriteError::LEADER_CHANGED)),
        "so nobody may have been told that it did not"
    );
}

// Damage.

/// n3 loses its database and makes it anew from the log, in which an entry is damaged that
/// nobody can send now. It applies what is before it, waits, and answers nothing meanwhile.
#[test]
fn a_damaged_entry_ends_the_making_of_a_state_until_somebody_sends_it() {
    let mut lab = Lab::settled(3, lazy, 1);
    lab.write_needles(1, &[1, 2, 3]);
    lab.want_checkpoint(3);
    lab.go_on(&[1, 2, 3], 2);
    let before = lab.nodes[&3].core.applied();
    assert_eq!(lab.nodes[&3].core.db().durable().index, before);
    lab.crash(3);
    lab.damage(3, "needle-5.");
    lab.cut(3, &[1, 2]);
    lab.start(3);
    let (damaged, _) = lab.nodes[&3].core.log().damaged().expect("it was found");

    lab.event(3, Event::CheckpointFailed(corrupt()));
    lab.tick(3, 3);
    let core = &lab.nodes[&3].core;
    assert_eq!(core.applied(), damaged.prev(), "as far as can be read");
    assert_eq!(lab.get(3, "k7"), None, "the state is older than what it has shown before");
    assert!(core.published().is_withheld(), "so nobody reads it");
    assert!(core.alarms().contains(&Alarm::DatabaseRebuilding), "{:?}", core.alarms());

    lab.cut.clear();
    lab.go_on(&[1, 2, 3], 60);
    let core = &lab.nodes[&3].core;
    assert!(!core.published().is_withheld() && core.alarms().is_empty(), "{:?}", core.alarms());
    assert_eq!(lab.get(3, "k7").as_deref(), Some("needle-7."));
}

/// An entry of n3's log is damaged, n1 is gone for good and n2 has the entry. Until n3 has it, it
/// acknowledges nothing behind it, and without that nothing is committed.
#[test]
fn a_damaged_entry_is_asked_of_everybody_in_turn() {
    let mut lab = Lab::settled(3, lazy, 2);
    lab.write_needles(2, &[1, 2, 3]);
    lab.crash(1);
    lab.crash(3);
    lab.damage(3, "needle-5.");
    lab.start(3);
    assert!(lab.nodes[&3].core.log().damaged().is_some());
    lab.go_on(&[2, 3], 200);
    let put = lab.put(2, "after", "1");
    lab.go_on(&[2, 3], 20);
    assert!(lab.is_written(put), "two of three run, and the entry is whole on one of them");
    assert_eq!(lab.nodes[&3].core.log().damaged(), None, "n2 had it");
    assert_eq!(lab.nodes[&3].count.repaired, 1);
}

/// The database of n3 is lost, and its log does not reach back to the first entry: it has no
/// state at all. The index that the leader names was applied here once; that says nothing now.
#[test]
fn a_node_without_a_database_answers_no_read() {
    let mut lab = Lab::settled(3, tiny, 1);
    let put = lab.put(1, "color", "blue");
    lab.deliver(&[1, 2, 3]);
    assert!(lab.is_written(put));
    lab.write_much(1, &[1, 2, 3]);
    assert!(lab.nodes[&3].core.log().first() > Index(1));

    lab.event(3, Event::CheckpointFailed(corrupt()));
    assert_eq!(lab.get(3, "color"), None, "nothing is there");
    lab.event(3, Event::Read(vec![999]));
    lab.holds_snapshots = true;
    for _ in 0..3 {
        lab.deliver(&[1, 2, 3]);
        lab.tick(3, 1);
    }
    assert_eq!(lab.answers.get(&999), None, "a client would find no key");

    lab.holds_snapshots = false;
    let late = std::mem::take(&mut lab.late);
    lab.net.extend(late);
    lab.go_on(&[1, 2, 3], 200);
    assert_eq!(lab.get(3, "color").as_deref(), Some("blue"));
}

/// A node without a database is sent a snapshot that was begun long ago: between its end and the
/// first entry of the node's log there is a gap. Taken, it would end the process.
#[test]
fn a_snapshot_that_ends_before_the_log_begins_is_refused() {
    let mut lab = Lab::settled(3, tiny, 1);
    lab.put(1, "color", "blue");
    lab.go_on(&[1, 2, 3], 100);
    let old = lab.nodes.get_mut(&1).unwrap().core.pin_for_backup(Index(1)).unwrap();
    lab.write_much(1, &[1, 2, 3]);
    let last = old.state().applied;
    assert!(last.index.next() < lab.nodes[&3].core.log().first(), "there is a gap");

    lab.event(3, Event::CheckpointFailed(corrupt()));
    let membership = lab.raft(1).membership().clone();
    let term = lab.raft(1).term();
    let arrived = lab.receive(1, 3, term, SnapshotMeta { last, membership }, &old);
    lab.event(3, Event::SnapshotArrived(Box::new(arrived)));
    lab.go_on(&[1, 2, 3], 200);
    assert_eq!(lab.get(3, "color").as_deref(), Some("blue"), "a newer one came");
    assert_eq!(lab.nodes[&3].core.applied(), lab.nodes[&1].core.applied());
}

/// Power fails at each moment of the installation of a snapshot. Log and database disagree then,
/// and the note that was made before says why: nothing is lost, so the node has no amnesia, in
/// which it would neither lead nor vote for those who have everything.
#[test]
fn a_crash_during_an_installation_costs_no_memory() {
    let mut lab = Lab::settled(3, tiny, 1);
    lab.crash(3);
    let before = lab.down[&3].image(Survival::All);
    lab.write_much(1, &[1, 2]);
    let core = &mut lab.nodes.get_mut(&1).unwrap().core;
    let pinned = core.pin_for_backup(Index(1)).expect("there is a checkpoint");
    let last = pinned.state().applied;
    let membership = core.raft().membership_at(last.index).clone();
    let term = core.raft().term();
    lab.cut(3, &[1, 2]);
    for operations in 0..400 {
        lab.down.insert(3, before.image(Survival::All));
        lab.start(3);
        let meta = SnapshotMeta { last, membership: membership.clone() };
        let arrived = lab.receive(1, 3, term, meta, &pinned);
        let disk = lab.nodes[&3].disk.clone();
        disk.stop_after(disk.op_count() + operations);
        let ended = lab.try_event(3, Event::SnapshotArrived(Box::new(arrived)));
        if ended.is_ok() {
            assert!(operations > 5, "it takes some operations: {operations}");
            return;
        }
        for survival in [Survival::None, Survival::All] {
            lab.nodes.remove(&3);
            lab.down.insert(3, disk.image(survival));
            lab.start(3);
            let why = format!("after {operations} operations, {survival:?}");
            assert!(!lab.raft(3).is_amnesiac(), "{why}: it forgot nothing");
        }
        lab.nodes.remove(&3);
    }
    panic!("the installation never ends");
}

/// n3 acknowledged an entry that n1 lacks, lost its log and knows that it did. That must outlast
/// its restarts until it has caught up: else it helps n1, and the entry is gone.
#[test]
fn the_loss_of_a_log_is_remembered_until_it_is_made_up_for() {
    let mut lab = Lab::settled(3, lazy, 2);
    lab.cut(1, &[2, 3]);
    let put = lab.put(2, "color", "blue");
    lab.deliver(&[2, 3]);
    assert!(lab.is_written(put), "by n2 and n3");
    lab.crash(2);
    lab.crash(3);
    // As `crates/store/src/log/salvage.rs` leaves a log whose entries cannot even be named.
    let (mut parts, _) = open(Arc::new(lab.down[&3].clone()), lab.open_options(3)).unwrap();
    let chain = parts.log.chain_at(Index(0)).unwrap();
    parts.log.begin_amnesia().unwrap();
    parts.log.begin_install(PendingInstall { last: LogId::default(), chain }).unwrap();
    parts.log.reset(LogId::default(), chain).unwrap();
    parts.log.end_install().unwrap();
    drop(parts);

    for _ in 0..2 {
        lab.start(3);
        lab.tick(3, 3);
        lab.crash(3);
    }
    lab.start(3);
    lab.cut.clear();
    assert!(!lab.campaigns(1, &[3]), "n1 leads without the acknowledged write");
    assert!(lab.raft(3).is_amnesiac(), "nothing came to make up for it");
}

// Lives of data folders.

/// n3 followed n2 into a newer term, and lost its disk. To its next life an append arrives that
/// the old leader n1 had sent long before. If that answer counted, n1 would commit an entry where
/// n2 has committed another.
#[test]
fn an_acknowledgement_of_another_life_counts_nothing() {
    let mut lab = Lab::new(3, lazy);
    lab.no_entries.insert((1, 3));
    lab.elect(1, &[2, 3]);
    lab.go_on(&[1, 2, 3], 12);
    assert_eq!(lab.raft(1).membership().incarnations.len(), 3, "all were heard");
    assert_eq!(lab.raft(3).last().index, Index(0), "n3 has got no entries yet");

    lab.no_entries.clear();
    lab.cut(1, &[2]);
    let put = lab.put(1, "color", "blue");
    let append = |flight: &Flight| {
        matches!(flight, Flight::Packet { from: 1, to: 3, way: Channel::Bulk, bytes }
            if !scripted::decode(3, bytes).frames.is_empty())
    };
    for _ in 0..8 {
        lab.tick(1, 1);
        lab.deliver_until(&[1, 3], |lab| lab.net.iter().any(append));
    }
    let at = lab.net.iter().position(append).expect("all of its log leaves for n3");
    let late = lab.net.remove(at).unwrap();

    lab.elect(2, &[3]);
    lab.go_on(&[2, 3], 8);
    let other = lab.put(2, "color", "red");
    lab.deliver(&[2, 3]);
    assert!(lab.is_written(other), "n2 leads, with n3");
    lab.wipe(3);
    lab.start(3);
    lab.net.clear();

    lab.arrive(late);
    lab.deliver(&[1, 3]);
    assert_eq!(lab.raft(3).last(), lab.raft(1).last(), "the new n3 took them all");
    assert!(!lab.is_written(put), "n1 committed another entry than n2 at the same place");
}

/// n3 promised to help n1 and then, as nothing was decided, took a write from the old leader n2.
/// It loses its disk; only now the question of n1 arrives. An empty node helps anybody: if that
/// counted, n1 would lead without the write.
#[test]
fn a_vote_of_another_life_counts_nothing() {
    let mut lab = Lab::settled(3, lazy, 2);
    lab.nodes.get_mut(&1).unwrap().slow = true;
    lab.tick(3, 25);
    lab.net.clear();
    for _ in 0..100 {
        lab.tick(1, 1);
        lab.deliver(&[1, 3]);
        if lab.raft(1).role() == RoleKind::Candidate {
            break;
        }
    }
    assert_eq!(lab.raft(1).role(), RoleKind::Candidate, "n3 promised to vote for it");
    lab.net.clear();

    lab.tick(2, 4);
    lab.deliver(&[2, 3]);
    let put = lab.put(2, "color", "blue");
    lab.deliver(&[2, 3]);
    assert!(lab.is_written(put), "by n2 and n3: {:?}", lab.raft(2));
    lab.net.clear();
    lab.wipe(3);
    lab.start(3);

    lab.finish_sync(1); // term and vote wait for the disk
    lab.deliver(&[1, 3]);
    assert!(!lab.leads(1), "n1 leads without the acknowledged write");
}

/// n4 is new and its life not known yet; n3 lost its disk. When n1 writes down the lives that it
/// hears, that of n3 stays what it was: its new self has forgotten that it follows n2.
#[test]
fn a_life_that_is_known_is_not_replaced_by_one_that_is_heard() {
    let mut lab = Lab::settled(3, lazy, 1);
    let add = MemberChange::Add { id: NodeId(4), url: url(4), incarnation: None, promote: false };
    let added = lab.change(1, add);
    lab.go_on(&[1, 2, 3], 8);
    assert!(matches!(lab.answers.get(&added), Some(Answer::Changed(Ok(_)))));
    lab.joined.insert(4, lab.raft(1).membership().clone());
    lab.down.insert(4, SimDisk::new(4));

    // n1 is cut off, and does not notice yet: its process is paused.
    lab.cut(1, &[2, 3]);
    lab.elect(2, &[3]);
    let other = lab.put(2, "color", "red");
    lab.deliver(&[2, 3]);
    assert!(lab.is_written(other), "n2 leads, with n3");
    lab.wipe(3);
    lab.cut.clear();
    lab.cut(2, &[1, 3]);
    lab.start(3);
    lab.start(4);

    let put = lab.put(1, "color", "blue");
    lab.go_on(&[1, 3, 4], 15);
    let known = lab.raft(1).membership().incarnations.get(&NodeId(3)).copied();
    assert!(!lab.is_written(put), "n1 committed another entry than n2 at the same place");
    assert_eq!(known, Some(30), "n3 is who it was");
}

// What was committed.

/// Two of three disks are set back to an image from before some writes. The others elect one of the
/// two, which writes over the places of what was acknowledged. The third ends, and keeps its files.
#[test]
fn a_majority_that_was_set_back_does_not_cut_the_last_copy() {
    let mut lab = Lab::settled(3, lazy, 1);
    let old: Vec<SimDisk> =
        [1, 2].iter().map(|id| lab.nodes[id].disk.image(Survival::All)).collect();
    lab.write_needles(1, &[1, 2, 3]);
    let held = lab.raft(3).commit();
    [1, 2, 3].iter().for_each(|&id| lab.crash(id));
    for (id, disk) in (1..).zip(old) {
        lab.down.insert(id, disk);
        lab.start(id);
    }
    lab.elect(1, &[2]);
    lab.go_on(&[1, 2], 8);
    lab.start(3);
    assert!(lab.raft(3).commit() >= held.prev(), "its log says what is committed");
    lab.deliver_until(&[1, 2, 3], |lab| lab.has_alarm(3, Alarm::EntriesReplaced));
    for _ in 0..200 {
        if lab.has_alarm(3, Alarm::EntriesReplaced) {
            break;
        }
        lab.go_on(&[1, 2], 1);
        lab.deliver(&[1, 2, 3]);
    }
    let mut ended = None;
    for _ in 0..50 {
        ended = ended.or(lab.try_event(3, Event::Tick).err());
        lab.net.retain(|flight| flight.ends().1 != 3);
        lab.deliver(&[1, 2, 3]);
        if ended.is_some() {
            break;
        }
    }
    let why = ended.expect("it does not follow them");
    let StoreError::Replaced { first, last } = why else { panic!("{why}") };
    lab.crash(3);
    // The others know which entries, also after a restart, until n3 has another folder.
    for id in [1, 2] {
        lab.crash(id);
        lab.start(id);
        let replaced = Replaced { node: NodeId(3), first, last };
        assert_eq!(lab.nodes[&id].core.replaced(), [replaced]);
        assert!(lab.has_alarm(id, Alarm::EntriesReplaced));
    }
    lab.start(3);
    assert_eq!(lab.get(3, "k7").as_deref(), Some("needle-7."), "all is still there");
}

/// The disk of n3 is set back, and n2 is down: only n1 and n3 are there, and n1 is the last to have
/// what was acknowledged. n3 says that it lost something, helps n1 to lead again, and gets it back. It
/// keeps in mind what it lost when it is killed in between.
#[test]
fn a_member_that_was_set_back_notices_and_catches_up() {
    let mut lab = Lab::settled(3, lazy, 1);
    let old = lab.nodes[&3].disk.image(Survival::All);
    lab.cut(2, &[1, 3]);
    let put = lab.put(1, "color", "blue");
    lab.go_on(&[1, 3], 8);
    assert!(lab.is_written(put));
    let acknowledged = lab.raft(3).last();

    lab.crash(3);
    lab.down.insert(3, old);
    lab.start(3);
    assert!(lab.raft(3).last() < acknowledged && !lab.has_alarm(3, Alarm::LogLost));
    lab.tick(1, 4);
    lab.deliver_until(&[1, 3], |lab| lab.has_alarm(3, Alarm::LogLost));
    assert!(lab.has_alarm(3, Alarm::LogLost), "its leader told it");
    lab.net.clear();
    lab.crash(3);
    lab.start(3);
    assert!(lab.has_alarm(3, Alarm::LogLost), "its files say so");

    // n2 has nothing of it, and gets no vote.
    lab.crash(1);
    lab.cut.clear();
    assert!(!lab.campaigns(2, &[3]));
    assert!(!lab.campaigns(3, &[2]));

    lab.start(1);
    lab.go_on(&[1, 2, 3], 120);
    for id in [1, 2, 3] {
        assert_eq!(lab.get(id, "color").as_deref(), Some("blue"), "n{id}");
        assert!(lab.nodes[&id].core.alarms().is_empty(), "n{id}");
    }
    lab.crash(3);
    lab.start(3);
    assert!(!lab.has_alarm(3, Alarm::LogLost), "it is over for good");
}

// Members, and what is known of them after damage.

const ALL: [u64; 5] = [1, 2, 3, 4, 5];

fn join(lab: &mut Lab, id: u64, members: &[u64]) {
    let lifetime = Some(lab.lives[&id]);
    let add =
        MemberChange::Add { id: NodeId(id), url: url(id), incarnation: lifetime, promote: true };
    let added = lab.change(1, add);
    lab.go_on(members, 8);
    assert!(matches!(lab.answers.get(&added), Some(Answer::Changed(Ok(_)))));
    lab.joined.insert(id, lab.raft(1).membership().clone());
    lab.down.insert(id, SimDisk::new(id));
    lab.start(id);
    lab.go_on(members, 20);
}

fn voters(lab: &Lab, id: u64) -> Vec<u64> {
    lab.raft(id).membership().voters.iter().map(|id| id.0).collect()
}

/// Three founders, and two that joined later. The entries that say so are compacted everywhere.
fn grown_to_five() -> Lab {
    let mut lab = Lab::settled(3, |_| Files::Tiny, 1);
    for id in [4, 5] {
        join(&mut lab, id, &ALL);
    }
    lab.write_much(1, &ALL);
    assert_eq!(voters(&lab, 3), ALL);
    lab
}

/// n3 gives up its database, restarts before it has another one, and is whole again.
fn n3_has_lost_its_database() -> Lab {
    let mut lab = grown_to_five();
    lab.event(3, Event::CheckpointFailed(corrupt()));
    lab.crash(3);
    lab.start(3);
    lab.go_on(&ALL, 300);
    let core = &lab.nodes[&3].core;
    assert!(core.alarms().is_empty() && core.applied() == lab.nodes[&1].core.applied());
    lab
}

/// n3 takes the founders for the whole cluster: two of five elect it, and both sides acknowledge
/// writes.
#[test]
fn two_of_five_elect_nobody() {
    let mut lab = n3_has_lost_its_database();
    for id in [2, 3] {
        lab.cut(id, &[1, 4, 5]);
    }
    if lab.campaigns(3, &[2]) {
        lab.go_on(&[2, 3], 8);
        let here = lab.put(3, "color", "red");
        lab.go_on(&[2, 3], 8);
        let there = lab.put(1, "color", "blue");
        lab.go_on(&[1, 4, 5], 8);
        let both = lab.is_written(here) && lab.is_written(there);
        panic!("n3 leads with n2 alone; both sides acknowledged a write: {both}");
    }
}

/// Leadership comes to n3, as in any rolling restart. It writes down whose lives it hears, and with
/// them the members that it believes in: two are thrown out.
#[test]
fn a_leader_removes_nobody_by_itself() {
    let mut lab = n3_has_lost_its_database();
    lab.event(1, Event::HandOver(Some(NodeId(3)), 777));
    lab.go_on(&ALL, 60);
    assert!(lab.leads(3));
    assert_eq!(voters(&lab, 1), ALL, "nobody asked for another membership");
}

/// The same in a cluster of three whose dead member 2 was replaced by 4: the dead one votes again,
/// and the one that took its place is thrown out.
#[test]
fn a_dead_member_that_was_replaced_stays_away() {
    let mut lab = Lab::settled(3, |_| Files::Tiny, 1);
    lab.crash(2);
    join(&mut lab, 4, &[1, 3, 4]);
    lab.change(1, MemberChange::Remove { id: NodeId(2) });
    lab.go_on(&[1, 3, 4], 20);
    assert_eq!(voters(&lab, 3), [1, 3, 4]);
    lab.write_much(1, &[1, 3, 4]);
    lab.event(3, Event::CheckpointFailed(corrupt()));
    lab.crash(3);
    lab.start(3);
    lab.go_on(&[1, 3, 4], 300);
    lab.event(1, Event::HandOver(Some(NodeId(3)), 777));
    lab.go_on(&[1, 3, 4], 400);
    assert_eq!(voters(&lab, 1), [1, 3, 4]);
}

/// It starts without a database and hears nobody: the log does not reach back to the entries that
/// took two members in, and what is noted beside term and vote does.
#[test]
fn a_node_without_a_database_knows_the_members() {
    let mut lab = grown_to_five();
    lab.event(3, Event::CheckpointFailed(corrupt()));
    lab.crash(3);
    lab.cut(3, &[1, 2, 4, 5]);
    lab.start(3);
    assert_eq!(voters(&lab, 3), ALL);
}

/// The same when the start finds the damage: both meta pages, or the newest bitmap.
#[test]
fn a_database_that_is_damaged_at_the_start_hides_no_members() {
    let mut lab = grown_to_five();
    lab.crash(3);
    for meta in [0, 16 * 4096] {
        lab.down[&3].damage(Path::new("/db.mmapd"), meta, &[0x5a; 512]);
    }
    lab.start(3);
    lab.go_on(&ALL, 300);
    assert_eq!(voters(&lab, 3), ALL);
}

/// Whoever joined later believes in the cluster that it joined, in which it was a learner.
#[test]
fn a_node_that_joined_and_lost_its_database_still_votes() {
    let mut lab = grown_to_five();
    lab.event(5, Event::CheckpointFailed(corrupt()));
    lab.crash(5);
    lab.start(5);
    lab.go_on(&ALL, 300);
    assert_eq!(voters(&lab, 5), ALL);
}

/// The entries that took n4 in are damaged in the log of n3, which has not applied them. Others send
/// them again, they are applied, and n3 does not know whom they name.
#[test]
fn a_repaired_entry_that_names_the_members_rules() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    join(&mut lab, 4, &[1, 2, 3, 4]);
    lab.write_needles(1, &[1, 2, 3, 4]);
    lab.crash(3);
    lab.damage(3, "http://lab-4");
    lab.start(3);
    lab.go_on(&[1, 2, 3, 4], 400);
    let core = &lab.nodes[&3].core;
    assert!(core.log().damaged().is_none() && core.applied() == lab.nodes[&1].core.applied());
    assert_eq!(voters(&lab, 3), [1, 2, 3, 4]);
}

/// An entry that n3 has still to apply is damaged, and the others have dropped it from their logs.
/// So their states hold it; but n3 asks for no state, acknowledges nothing behind that entry, and
/// when n1 is gone as well nothing is ever committed.
#[test]
fn what_nobody_has_in_its_log_comes_with_the_state() {
    let mut lab = Lab::settled(3, |id| if id == 3 { Files::Lazy } else { Files::Tiny }, 2);
    lab.write_needles(2, &[1, 2, 3]);
    lab.write_much(2, &[1, 2, 3]);
    lab.crash(3);
    lab.damage(3, "needle-5.");
    lab.start(3);
    lab.go_on(&[1, 2, 3], 2000);
    let is_whole = lab.nodes[&3].core.applied() == lab.nodes[&2].core.applied();
    lab.crash(1);
    let put = lab.put(2, "after", "1");
    lab.go_on(&[2, 3], 2000);
    assert!(lab.is_written(put), "two of three run, for 50 s; is n3 whole: {is_whole}");
}

/// The start finds the database damaged and makes it anew from the log. Until it is where it was,
/// nobody may read from it, as when the damage is found later.
#[test]
fn a_database_that_is_made_anew_after_a_start_is_not_shown() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    lab.write_needles(1, &[1, 2, 3]);
    lab.want_checkpoint(3);
    lab.go_on(&[1, 2, 3], 4);
    lab.crash(3);
    for meta in [0, 16 * 4096] {
        lab.down[&3].damage(Path::new("/db.mmapd"), meta, &[0x5a; 512]);
    }
    lab.cut(3, &[1, 2]);
    let core = lab.open(3, &lab.down[&3].image(Survival::All));
    assert!(core.published().is_withheld(), "an empty store is shown, alarms {:?}", core.alarms());
    // The log says what is committed, so nobody else is needed.
    lab.start(3);
    assert_eq!(lab.get(3, "k7").as_deref(), Some("needle-7."));
    assert!(!lab.nodes[&3].core.published().is_withheld());
}

/// The disk of n3 cannot read its database any more, nor a part of its log, and says so each time.
/// It gets both from the others.
#[test]
fn a_node_with_bad_sectors_gets_its_data_from_the_others() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    lab.write_needles(1, &[1, 2, 3]);
    lab.want_checkpoint(3);
    lab.go_on(&[1, 2, 3], 4);
    lab.crash(3);
    let disk = &lab.down[&3];
    let pages = u64::try_from(disk.contents(Path::new("/db.mmapd")).len() / 4096).unwrap();
    for page in (1..pages).filter(|page| *page != 16) {
        disk.spoil(Path::new("/db.mmapd"), page * 4096, 61);
    }
    let names = disk.list(Path::new("/log")).unwrap();
    let segment = names.iter().find(|name| name.ends_with(".seg")).unwrap();
    disk.spoil(&Path::new("/log").join(segment), 4096, 5);
    lab.start(3);
    lab.go_on(&[1, 2, 3], 2000);
    let put = lab.put(1, "after", "1");
    lab.go_on(&[1, 2, 3], 400);
    assert!(lab.is_written(put));
    let core = &lab.nodes[&3].core;
    assert_eq!(core.applied(), lab.nodes[&1].core.applied(), "{:?}", core.alarms());
    assert_eq!(core.alarms(), []);
    assert_eq!(lab.get(3, "k7").as_deref(), Some("needle-7."));
}
