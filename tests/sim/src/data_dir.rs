//! `engine::data_dir` in all its states, and with a crash after every disk operation.
#![allow(clippy::unwrap_used, reason = "clippy does not see that helpers of tests are tests")]

use std::path::Path;

use engine::bootstrap::{InitialMember, Source};
use engine::data_dir::{
    ClusterSettings, DataDir, DraftKind, Joined, Marker, MissingData, StartupAction, startup_action,
};
use raft::types::{ClusterId, Membership};
use store::disk::FileKind;
use store::{Disk, StoreError};
use testing::{SimDisk, Survival};

use super::automatic::machine::data_dir;
use super::scripted::{Files, Lab, db_path, url};

/// The incarnation in the markers, and the one that a start draws.
const OLD: u64 = 11;
const NEW: u64 = 22;
const LOG: [&str; 2] = ["hard.state", SEGMENT];
const SEGMENT: &str = "0000000000000001.seg";

fn all_settings() -> impl Iterator<Item = ClusterSettings> {
    (0..32).map(|bits| ClusterSettings {
        id: 1,
        name: String::new(),
        members: [(1, url(1)), (2, url(2))].into(),
        lists_peers: bits & 1 != 0,
        is_automatic: bits & 2 != 0,
        joins: bits & 4 != 0,
        names_cluster: bits & 8 != 0,
        is_networked: bits & 16 != 0,
    })
}

fn place(incarnation: u64) -> Joined {
    Joined { cluster: ClusterId(7), incarnation, membership: Membership::default() }
}

fn member(bootstrapped: bool, is_restored: bool) -> InitialMember {
    let archive = Some("archive@1".into());
    let source =
        Source { backup: "b".into(), revision: 1, first: 9, settled: bootstrapped, archive };
    let member = all_settings().next().unwrap().new_member(OLD);
    InitialMember { bootstrapped, restored: is_restored.then_some(source), ..member }
}

fn create(disk: &SimDisk, path: &Path, content: &[u8]) {
    disk.create(path, FileKind::Db, 4096).unwrap().write_at(0, content).unwrap();
}

/// The content of the database and of each log file in the subdirectory `below`.
fn contents(disk: &SimDisk, below: &str) -> Vec<String> {
    let log = LOG.map(|name| Path::new("/log").join(below).join(name));
    let files = log.into_iter().chain([Path::new("/").join(below).join("db.mmapd")]);
    let existing = files.filter(|path| disk.exists(path).unwrap());
    existing.map(|path| String::from_utf8(disk.contents(&path)).unwrap()).collect()
}

/// The markers of a member that has voted and had every incident.
fn markers_of_a_voter() -> SimDisk {
    let disk = SimDisk::new(1);
    let dir = data_dir(&disk);
    dir.join(&place(OLD)).unwrap();
    dir.save_initial_member(&member(true, false)).unwrap();
    for marker in [
        Marker::Started,
        Marker::Claimed,
        Marker::Duplicate,
        Marker::Replaced,
        Marker::Frozen,
        Marker::Successor,
    ] {
        dir.write(marker, &[]).unwrap();
    }
    disk
}

/// Such a member with its data, and a draft.
fn voter() -> SimDisk {
    let disk = markers_of_a_voter();
    let draft = data_dir(&disk).draft(DraftKind::Restore);
    for (db, log, content) in [(db_path(), "/log".into(), b"old"), (draft.db, draft.log, b"new")] {
        create(&disk, &db, content);
        LOG.iter().for_each(|name| create(&disk, &log.join(name), content));
    }
    disk
}

fn markers(disk: &SimDisk) -> Vec<Marker> {
    Marker::ALL.into_iter().filter(|it| data_dir(disk).has(*it).unwrap()).collect()
}

/// Every state in which `change` can leave the disk. The last one is without a crash.
fn crashes<T>(disk: &SimDisk, change: impl Fn(&DataDir) -> Result<T, StoreError>) -> Vec<SimDisk> {
    let mut images = Vec::new();
    for operations in 0..1000 {
        let disk = disk.image(Survival::All);
        disk.stop_after(operations);
        let changed = change(&data_dir(&disk));
        images.extend([Survival::All, Survival::None].map(|it| disk.image(it)));
        if changed.is_ok() {
            return images;
        }
    }
    panic!("the change fails without a crash");
}

/// Checks that no settings make the directory start without data as the member [`OLD`].
fn check_not_reborn(disk: &SimDisk) {
    let dir = data_dir(disk);
    let state = dir.inspect().unwrap();
    for settings in all_settings().filter(|_| !state.has_data) {
        let incarnation = match startup_action(&state, &settings, NEW).unwrap() {
            StartupAction::Nothing => dir.place().unwrap().unwrap().incarnation,
            StartupAction::Bootstrap(member) | StartupAction::Automatic(member) => {
                member.incarnation
            }
            StartupAction::Alone { .. } if state.was_started => OLD,
            StartupAction::Alone { .. } | StartupAction::Join | StartupAction::Data(_) => NEW,
        };
        assert_eq!(incarnation, NEW, "{state:?} with {settings:?}");
    }
}

#[test]
fn a_directory_that_has_voted_never_starts_empty_or_deletes_its_data() {
    let optional = Marker::ALL.into_iter().filter(|it| *it != Marker::Started);
    let base = markers_of_a_voter();
    for bits in 0..1 << (Marker::ALL.len() + 3) {
        let has = |bit: usize| bits >> bit & 1 == 1;
        let disk = base.image(Survival::All);
        let dir = data_dir(&disk);
        dir.save_initial_member(&member(has(0), has(1))).unwrap();
        for (bit, path) in [(2, db_path()), (3, "/log/hard.state".into())] {
            if has(bit) {
                create(&disk, &path, b"old");
            }
        }
        for (bit, marker) in (4..).zip(optional.clone()) {
            if !has(bit) {
                dir.remove(marker).unwrap();
            } else if !dir.has(marker).unwrap() {
                dir.write(marker, b"name").unwrap();
            }
        }
        check_not_reborn(&disk);
        assert_eq!(dir.inspect().unwrap().restored_archive(), None);
    }
}

#[test]
fn a_join_replaces_all_markers_of_the_previous_incarnation() {
    for disk in crashes(&markers_of_a_voter(), |dir| dir.join(&place(NEW))) {
        check_not_reborn(&disk);
        data_dir(&disk).join(&place(NEW)).unwrap();
        assert_eq!(markers(&disk), [Marker::Joined]);
    }
    let forgotten = crashes(&markers_of_a_voter(), DataDir::forget_lost_data);
    forgotten.iter().for_each(check_not_reborn);
    assert_eq!(markers(forgotten.last().unwrap()), []);
}

#[test]
fn an_interrupted_replacement_has_no_effect_or_is_completed() {
    let vacated = crashes(&voter(), |dir| dir.vacate(0).and_then(|()| dir.finish()));
    let recovered = crashes(&voter(), |dir| dir.replace_with_draft(0));
    for (images, name, new) in
        [(vacated, "replaced-0", &[][..]), (recovered, "recovered-0", &["new"; 3])]
    {
        assert_eq!(contents(images.last().unwrap(), ""), new);
        // The start after the crash can crash too.
        for disk in images.iter().flat_map(|disk| crashes(disk, DataDir::finish)) {
            check_not_reborn(&disk);
            let dir = data_dir(&disk);
            let predicted = dir.inspect().unwrap();
            dir.finish().unwrap();
            assert_eq!(dir.inspect().unwrap(), predicted);
            if predicted.was_started {
                assert_eq!(contents(&disk, ""), ["old"; 3]);
            } else {
                assert_eq!(contents(&disk, ""), new);
                assert_eq!(contents(&disk, &format!("quarantine/{name}")), ["old"; 3]);
                assert_eq!(markers(&disk), []);
            }
        }
    }
}

#[test]
fn a_corrupt_marker_of_a_replacement_is_repaired_without_loss() {
    let vacated = crashes(&voter(), |dir| dir.vacate(0).and_then(|()| dir.finish()));
    let recovered = crashes(&voter(), |dir| dir.replace_with_draft(0));
    for (images, marker, new) in
        [(vacated, Marker::Vacate, &[][..]), (recovered, Marker::Recovered, &["new"; 3])]
    {
        for disk in images.iter().filter(|disk| markers(disk).contains(&marker)) {
            let dir = data_dir(disk);
            disk.damage(&marker.path(&db_path()), 0, b"?");
            assert_eq!(dir.corrupt_markers().unwrap(), [marker]);
            dir.repair_markers(None).unwrap();
            dir.finish().unwrap();
            assert_eq!(contents(disk, ""), new);
            let names = ["replaced-0", "recovered-0", "unknown"];
            let kept = names.map(|name| contents(disk, &format!("quarantine/{name}"))).concat();
            assert!(kept.len() >= 3 && kept.iter().all(|it| it == "old"), "{kept:?}");
        }
    }
}

#[test]
fn neither_a_restore_nor_a_second_quarantine_replaces_a_file() {
    let disk = voter();
    let dir = data_dir(&disk);
    assert!(dir.publish_draft(DraftKind::Restore).is_err());
    dir.vacate(0).and_then(|()| dir.finish()).unwrap();
    dir.publish_draft(DraftKind::Restore).unwrap();
    dir.vacate(0).and_then(|()| dir.finish()).unwrap();
    assert_eq!(contents(&disk, "quarantine/replaced-0"), ["old"; 3]);
    assert_eq!(contents(&disk, "quarantine/replaced-0-2"), ["new"; 3]);
}

#[test]
fn a_log_that_is_mounted_beside_a_restored_database_is_kept() {
    let mut lab = Lab::alone(Files::Lazy);
    lab.crash(1);
    let dir = data_dir(&lab.down[&1]);
    dir.save_initial_member(&member(false, true)).unwrap();
    dir.delete_restored().unwrap();
    for settings in all_settings() {
        let action = startup_action(&dir.inspect().unwrap(), &settings, NEW);
        assert_eq!(action, Ok(StartupAction::Data(MissingData::OneVolume)));
    }
}
