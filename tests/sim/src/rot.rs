//! The scrubber finds bits that rotted on the disk while memory still has them intact.
#![expect(clippy::unwrap_used, reason = "clippy does not see that helpers of tests are tests")]

use std::path::{Path, PathBuf};
use std::sync::Arc;

use engine::{Alarm, Event, open};
use store::{Disk, Finding};

use super::scripted::{Files, Lab, db_path};

const ALL: [u64; 3] = [1, 2, 3];

/// One pass of the scrubber, with all that the node does about what it finds.
pub(crate) fn scrub(lab: &mut Lab, id: u64) -> Vec<Finding> {
    lab.event(id, Event::ScrubWanted);
    let mut scrub = lab.nodes.get_mut(&id).unwrap().scrub.take().expect("it was wanted");
    let mut findings = Vec::new();
    loop {
        let progress = scrub.step(1 << 20).unwrap();
        findings.extend(progress.findings);
        if progress.done {
            break;
        }
    }
    for finding in &findings {
        lab.event(id, Event::Damaged(finding.clone()));
    }
    lab.event(id, Event::Scrubbed { clean: findings.is_empty() });
    findings
}

/// Flips a bit of each place on the disk that has `text`, below an intact cache.
fn rot(lab: &Lab, id: u64, files: &[PathBuf], text: &str) -> usize {
    let disk = &lab.nodes[&id].disk;
    let mut count = 0;
    for path in files {
        let bytes = disk.on_disk(path);
        let places = bytes.windows(text.len()).enumerate();
        for (at, _) in places.filter(|(_, window)| *window == text.as_bytes()) {
            disk.rot(path, at as u64, 3);
            count += 1;
        }
    }
    count
}

fn segments(lab: &Lab, id: u64) -> Vec<PathBuf> {
    let names = lab.nodes[&id].disk.list(Path::new("/log")).unwrap();
    names
        .iter()
        .filter(|name| name.ends_with(".seg"))
        .map(|name| Path::new("/log").join(name))
        .collect()
}

#[test]
fn a_vote_that_rotted_on_the_disk_is_written_again() {
    let path = Path::new("/log/hard.state");
    // The vote in one slot and in all of them, and the members in one slot.
    for offsets in [&[4096 + 64][..], &[64, 4096 + 64, 8192 + 64, 12288 + 64], &[12288 + 190]] {
        let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
        let voted = lab.nodes[&1].core.log().hard_state();
        offsets.iter().for_each(|offset| lab.nodes[&1].disk.rot(path, *offset, 0));
        let (file, offset) = (path.display().to_string(), offsets[0] / 4096 * 4096);
        assert_eq!(scrub(&mut lab, 1), [Finding::HardState { file, offset }]);
        assert!(lab.has_alarm(1, Alarm::DiskDamage) && lab.leads(1));
        assert_eq!(scrub(&mut lab, 1), []);
        lab.crash(1);
        lab.start(1);
        assert_eq!(lab.nodes[&1].core.log().hard_state(), voted);
    }
}

#[test]
fn entries_that_rotted_on_the_disk_are_written_again() {
    let labs = [Lab::alone(Files::Lazy), Lab::settled(3, |_| Files::Lazy, 1)];
    for (mut lab, all) in labs.into_iter().zip([&ALL[..1], &ALL]) {
        lab.write_needles(1, all);
        assert_eq!(scrub(&mut lab, 1), []);
        assert!(!lab.has_alarm(1, Alarm::DiskDamage));
        let files = segments(&lab, 1);
        assert_eq!(rot(&lab, 1, &files, "needle-3.") + rot(&lab, 1, &files, "needle-7."), 2);
        assert!(!scrub(&mut lab, 1).is_empty());
        assert!(lab.has_alarm(1, Alarm::DiskDamage) && lab.leads(1), "a leader goes on");
        assert_eq!(lab.nodes[&1].count.repaired, 2);
        lab.go_on(all, 3);
        lab.crash(1);
        lab.start(1);
        let (log, alarms) = (lab.nodes[&1].core.log(), lab.nodes[&1].core.alarms());
        assert!(log.damaged().is_none(), "a restart finds whole copies: {alarms:?}");
    }
}

#[test]
fn the_rewrite_of_a_database_waits_for_space() {
    let mut lab = Lab::alone(Files::Lazy);
    lab.write_needles(1, &[1]);
    lab.want_checkpoint(1);
    lab.tick(1, 2);
    assert!(rot(&lab, 1, &[db_path()], "needle-5.") > 0);
    let generation = |lab: &Lab| lab.nodes[&1].core.db().generation();
    let before = generation(&lab);
    lab.nodes[&1].disk.limit(Some(0));
    scrub(&mut lab, 1);
    lab.tick(1, 2000);
    assert_eq!(generation(&lab), before);
    lab.nodes[&1].disk.limit(None);
    lab.tick(1, 1200);
    assert!(generation(&lab) > before, "it needs no second scrub");
    assert_eq!(scrub(&mut lab, 1), []);
}

#[test]
fn a_database_that_rotted_on_the_disk_is_written_again() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    lab.write_needles(1, &ALL);
    lab.want_checkpoint(1);
    lab.go_on(&ALL, 2);
    assert!(rot(&lab, 1, &[db_path()], "needle-5.") > 0);
    let generation = lab.nodes[&1].core.db().generation();
    let found = scrub(&mut lab, 1);
    assert!(matches!(found[..], [Finding::Db { .. }]), "{found:?}");
    lab.go_on(&ALL, 3);
    assert!(lab.nodes[&1].core.db().generation() > generation);
    assert_eq!(scrub(&mut lab, 1), []);
    assert!(!lab.has_alarm(1, Alarm::DiskDamage));
    // What was found in the file before does not concern this one.
    let generation = lab.nodes[&1].core.db().generation();
    lab.event(1, Event::Defragment(0));
    lab.go_on(&ALL, 3);
    assert_eq!(lab.nodes[&1].core.db().generation(), generation + 1);
    lab.event(1, Event::Damaged(found[0].clone()));
    lab.go_on(&ALL, 3);
    assert_eq!(lab.nodes[&1].core.db().generation(), generation + 1);
}

/// A node notes when its last write was durable: soon after it, and when it is stopped. Without that,
/// a lost sector looks like a write that a crash cut short, and such a write may be dropped.
#[test]
fn a_lost_sector_of_the_last_write_is_noticed() {
    for (idle_ticks, is_stopped, is_noticed) in
        [(0, false, false), (20, false, true), (0, true, true)]
    {
        let mut lab = Lab::alone(Files::Lazy);
        lab.put(1, "color", "the-last-one");
        lab.tick(1, idle_ticks);
        if is_stopped {
            lab.nodes.get_mut(&1).unwrap().core.stop().unwrap();
        }
        let files = segments(&lab, 1);
        lab.crash(1);
        let disk = lab.down[&1].clone();
        let mut lost = 0;
        for path in files {
            let bytes = disk.contents(&path);
            let text = b"the-last-one";
            if let Some(at) = bytes.windows(text.len()).position(|window| window == text) {
                disk.damage(&path, at as u64 / 512 * 512, &[0; 512]);
                lost += 1;
            }
        }
        assert_eq!(lost, 1);
        let (parts, _) = open(Arc::new(disk), lab.open_options(1)).expect("it starts");
        let says_so = parts.log.damaged().is_some() || parts.raft.is_amnesiac();
        assert_eq!(says_so, is_noticed, "{idle_ticks} {is_stopped}");
    }
}

/// Nothing may be written over a batch that is on its way to the disk.
#[test]
fn a_repair_waits_for_the_disk() {
    let mut lab = Lab::alone(Files::Lazy);
    lab.write_needles(1, &[1]);
    let files = segments(&lab, 1);
    assert_eq!(rot(&lab, 1, &files, "needle-3."), 1);
    lab.nodes.get_mut(&1).unwrap().slow = true;
    let put = lab.put(1, "color", "blue");
    assert!(!scrub(&mut lab, 1).is_empty());
    assert_eq!(lab.nodes[&1].count.repaired, 0);
    lab.finish_sync(1);
    lab.tick(1, 1);
    assert!(lab.is_written(put) && lab.nodes[&1].count.repaired == 1);
    assert_eq!(scrub(&mut lab, 1), []);
}

/// Then no copy of it can be written, and the node makes it anew.
#[test]
fn a_database_that_is_damaged_in_memory_too_comes_from_the_log() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    lab.write_needles(1, &ALL);
    lab.want_checkpoint(3);
    lab.go_on(&ALL, 2);
    let disk = lab.nodes[&3].disk.clone();
    let bytes = disk.contents(&db_path());
    let at = bytes.windows(9).position(|window| window == b"needle-5.").unwrap();
    disk.damage(&db_path(), at as u64, b"?");
    lab.event(3, Event::ScrubWanted);
    let file = db_path().display().to_string();
    let page = at as u64 / 4096;
    lab.event(3, Event::Damaged(Finding::Db { file, page, pages: 1 }));
    lab.go_on(&ALL, 20);
    let core = &lab.nodes[&3].core;
    assert!(!core.is_rebuilding() && core.db().check().is_ok());
    assert_eq!(lab.nodes[&3].count.lost_databases, 1);
    assert_eq!(lab.get(3, "k5").as_deref(), Some("needle-5."));
}
