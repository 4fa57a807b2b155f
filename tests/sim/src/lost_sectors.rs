//! Sectors that cannot be read, in the logs of two of three nodes.

use std::path::{Path, PathBuf};

use store::Disk;
use testing::SimDisk;

use super::scripted::{Files, Lab};

const SECTOR: usize = 512;
const KEYS: u64 = 40;

/// The sectors of a node's log with entries. Each has those of several batches.
fn sectors(disk: &SimDisk) -> Vec<(PathBuf, u64)> {
    let names = disk.list(Path::new("/log")).expect("a folder");
    let segments = names.iter().filter(|name| name.ends_with(".seg"));
    let mut found = Vec::new();
    for path in segments.map(|name| Path::new("/log").join(name)) {
        let bytes = disk.contents(&path);
        let all = bytes.chunks(SECTOR).zip((0..).step_by(SECTOR)).skip(4096 / SECTOR);
        let used = all.filter(|(sector, _)| sector.iter().any(|byte| *byte != 0));
        found.extend(used.map(|(_, at)| (path.clone(), at)));
    }
    found
}

/// Nodes 1 and 2 each lose one sector of their logs. Returns how many sectors there are.
fn serve_without(first: usize, second: usize) -> usize {
    let mut lab = Lab::settled(3, |_| Files::Tiny, 1);
    let all = [1, 2, 3];
    for number in 0..KEYS {
        let put = lab.put(1, &format!("key{number}"), "value");
        lab.deliver(&all);
        assert!(lab.is_written(put));
    }
    lab.go_on(&all, 3);
    all.iter().for_each(|id| lab.crash(*id));
    let mut count = 0;
    for (id, lost) in [(1, first), (2, second)] {
        let disk = &lab.down[&id];
        let sectors = sectors(disk);
        count = sectors.len();
        let (path, at) = &sectors[lost % count];
        disk.damage(path, *at, &[0xee; SECTOR]);
    }
    all.iter().for_each(|id| lab.start(*id));
    let leader = (0..100).find_map(|_| {
        lab.go_on(&all, 10);
        all.into_iter().find(|id| lab.leads(*id))
    });
    let leader = leader.unwrap_or_else(|| panic!("no leader without {first} and {second}"));
    let put = lab.put(leader, "after", "value");
    lab.go_on(&all, 30);
    assert!(lab.is_written(put), "without {first} and {second}");
    for id in all {
        for number in 0..KEYS {
            let key = format!("key{number}");
            assert_eq!(lab.get(id, &key).as_deref(), Some("value"), "{key} on node {id}");
        }
    }
    count
}

#[test]
fn two_lost_sectors_stop_nobody_while_the_third_log_is_whole() {
    let count = serve_without(0, 1);
    assert!(count > 10, "{count} sectors");
    for first in 0..count {
        for second in (0..count).filter(|second| *second != first) {
            serve_without(first, second);
        }
    }
}
