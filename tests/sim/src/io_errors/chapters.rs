//! The chapters of a node's life. Each prepares a situation, arms the fault, and waits for its goal.

use std::path::Path;

use engine::{Event, MemberChange};
use raft::types::{Index, NodeId};
use state::{Command, Conditions};
use store::{Disk as _, Finding};
use testing::Survival;
use wire::Maintenance;

use super::life::{Life, VICTIM};
use crate::scripted::{Lab, corrupt, db_path, packet, url};

pub(super) struct Chapter {
    pub(super) name: &'static str,
    pub(super) nodes: u64,
    pub(super) script: fn(&mut Life),
}

macro_rules! chapters {
    ($nodes:expr; $($script:ident),*) => {
        [$(Chapter { name: stringify!($script), nodes: $nodes, script: $script }),*]
    };
}

pub(super) const SINGLE_NODE: [Chapter; 6] =
    chapters![1; leader_writes, bootstrap, shrinking, rewrites, defragmentation, shutdown];

pub(super) const CLUSTER: [Chapter; 17] = chapters![3;
    leader_writes, follower_writes, all_disks_fill, bootstrap, elections, replaced_entries, membership,
    snapshot, lost_database, shrinking, repairs, rewrites, defragmentation, rolled_back_disk, marker,
    shutdown, restart
];

fn victim(lab: &Lab) -> Option<&engine::Core<u64>> {
    lab.nodes.get(&VICTIM).map(|node| &node.core)
}

/// A settled cluster with one write, in which `id` leads.
fn led_by(life: &mut Life, id: u64) {
    life.make_leader(id);
    life.put_value("first", "needle.");
    life.wait(8);
    life.settle();
}

/// Small batches, marks, new segments, checkpoints, and a batch that takes two writes.
fn writes(life: &mut Life) {
    for len in [10, 3000, 300, 5000, 70_000, 10] {
        life.put(len);
        life.wait(3);
    }
}

/// So many writes that the log drops its first entries.
fn outgrow_log(life: &mut Life) {
    (0..8).for_each(|_| life.put(5000));
}

/// Starts the stopped victim, and arms the fault before the others reach it.
fn rejoin(life: &mut Life) {
    life.lab.cut(VICTIM, &[2, 3]);
    life.start(VICTIM);
    life.arm();
    life.lab.cut.clear();
    life.settle();
}

fn bootstrap(life: &mut Life) {
    life.arm();
    life.put(10);
    life.settle();
}

fn leader_writes(life: &mut Life) {
    led_by(life, VICTIM);
    life.arm();
    writes(life);
}

/// Each write needs the victim's acknowledgement.
fn follower_writes(life: &mut Life) {
    led_by(life, 2);
    life.stop(3);
    life.arm();
    writes(life);
}

fn all_disks_fill(life: &mut Life) {
    led_by(life, VICTIM);
    life.spreads = true;
    life.arm();
    writes(life);
}

/// The victim is a candidate and a voter, and each election needs it.
fn elections(life: &mut Life) {
    led_by(life, 2);
    life.arm();
    life.stop(2);
    for id in [VICTIM, 3, VICTIM] {
        life.make_leader(id);
        life.put(10);
    }
}

/// The replaced entries begin in an earlier segment.
fn replaced_entries(life: &mut Life) {
    led_by(life, VICTIM);
    life.lab.cut(VICTIM, &[2, 3]);
    for _ in 0..3 {
        life.lab.put(VICTIM, "never committed", &"x".repeat(4000));
    }
    life.put(10);
    life.arm();
    life.lab.cut.clear();
    life.put(2000);
    life.settle();
}

fn membership(life: &mut Life) {
    led_by(life, 2);
    life.arm();
    let id = NodeId(4);
    let add = MemberChange::Add { id, url: url(4), incarnation: None, promote: false };
    for (change, count) in [(add, 4), (MemberChange::Remove { id }, 3)] {
        let request = |life: &mut Life| {
            let leader = life.leader();
            life.lab.change(leader, change.clone());
        };
        life.insist("a change of members", request, |lab| {
            let noted = victim(lab).and_then(|core| core.log().members());
            noted.is_some_and(|it| {
                wire::decode_membership(&it.membership).unwrap().members().len() == count
            })
        });
    }
}

fn snapshot(life: &mut Life) {
    led_by(life, 2);
    let last = life.lab.raft(VICTIM).last().index;
    life.stop(VICTIM);
    outgrow_log(life);
    assert!(life.lab.nodes[&2].core.log().first() > last.next(), "the victim needs a snapshot");
    rejoin(life);
}

/// The database is quarantined, and a snapshot replaces it while the log stays.
fn lost_database(life: &mut Life) {
    led_by(life, 2);
    outgrow_log(life);
    life.settle();
    assert!(victim(&life.lab).unwrap().log().first() > Index(1), "the log cannot rebuild it");
    life.arm();
    life.lab.event(VICTIM, Event::CheckpointFailed(corrupt()));
    life.settle();
}

/// A checkpoint truncates the database.
fn shrinking(life: &mut Life) {
    let size = |lab: &Lab| lab.nodes.get(&VICTIM).map(|it| it.disk.contents(&db_path()).len());
    led_by(life, VICTIM);
    life.lab.put(VICTIM, "large", &"x".repeat(900_000));
    life.put(10);
    let delete =
        Command::Delete { key: "large".into(), conditions: Conditions::default(), prev: false };
    life.lab.event(VICTIM, Event::Propose(vec![(u64::MAX, delete.encode())]));
    // These push the value out of the history.
    (0..8).for_each(|_| life.put(10));
    life.until("a longer file", |lab| size(lab) > Some(900_000));
    life.arm();
    // Pages at the end of the file move only when they are written again. An election may have put
    // the record of terms there, which shares its page with the leases. The name of the deleted key
    // shares its page with long values that were replaced.
    let request = |life: &mut Life| {
        let (leader, grant) = (life.leader(), Command::Grant { id: 0, ttl_ms: 60_000 });
        life.lab.event(leader, Event::Propose(vec![(u64::MAX, grant.encode())]));
        life.put_value("replaced", &"y".repeat(5000));
        life.put(7000);
    };
    life.insist("a shorter file", request, |lab| size(lab).is_some_and(|size| size < 900_000));
}

/// Another node sends a corrupt entry again.
fn repairs(life: &mut Life) {
    led_by(life, 2);
    life.stop(VICTIM);
    life.lab.damage(VICTIM, "needle.");
    life.is_corrupted = true;
    rejoin(life);
}

/// The scrubber reports an entry and `hard.state`, which are written again from memory. They are in
/// fact intact, because a single node that exits before the rewrite would have no other copy.
fn rewrites(life: &mut Life) {
    led_by(life, VICTIM);
    life.arm();
    let request = |life: &mut Life| {
        let (file, offset, index) = (String::new, 0, Index(2));
        let entry = Finding::Log { file: file(), offset, first: index, last: index };
        for finding in [entry, Finding::HardState { file: file(), offset }] {
            life.lab.event(VICTIM, Event::Damaged(finding));
        }
        life.lab.event(VICTIM, Event::Scrubbed { clean: true });
    };
    life.insist("a rewrite", request, |lab| {
        lab.nodes.get(&VICTIM).is_some_and(|it| it.count.repaired > 0)
    });
}

fn defragmentation(life: &mut Life) {
    led_by(life, VICTIM);
    life.put(9000);
    life.arm();
    let request = |life: &mut Life| life.lab.event(VICTIM, Event::Defragment(u64::MAX));
    life.insist("a new file", request, |lab| {
        victim(lab).is_some_and(|it| it.db().generation() > 0)
    });
}

/// The node records that it has lost entries, and later that it has them again.
fn rolled_back_disk(life: &mut Life) {
    led_by(life, 2);
    let image = life.lab.nodes[&VICTIM].disk.image(Survival::All);
    life.put(10);
    life.settle();
    life.stop(VICTIM);
    life.roll_back(image);
    rejoin(life);
}

fn marker(life: &mut Life) {
    led_by(life, 2);
    life.arm();
    let report = Maintenance::Replaced { first: Index(1), last: Index(2) };
    let report = packet(&life.lab, (3, VICTIM), report);
    let request = |life: &mut Life| {
        life.lab.try_packet(VICTIM, &report).unwrap_or_else(|error| life.lab.exit(VICTIM, error));
    };
    let path = engine::data_dir::Marker::Replaced.path(&db_path());
    life.insist("the marker", request, |lab| {
        lab.nodes.get(&VICTIM).is_some_and(|node| node.disk.exists(&path).unwrap())
    });
    // An operator ends the alarm.
    life.stop(VICTIM);
    life.lab.down[&VICTIM].end_fault();
    life.lab.down[&VICTIM].remove(&path).unwrap();
    life.lab.down[&VICTIM].sync_dir(Path::new("/")).unwrap();
}

fn shutdown(life: &mut Life) {
    led_by(life, VICTIM);
    life.arm();
    life.put(10);
    life.shut_down();
}

/// Recovery rewrites the end of the log.
fn restart(life: &mut Life) {
    led_by(life, 2);
    life.put(3000);
    life.stop(VICTIM);
    life.arm();
    life.start(VICTIM);
}
