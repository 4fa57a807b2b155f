//! Log segments that are allocated instead of filled with zeros, on a real ext4 with a journal.
#![expect(clippy::unwrap_used, reason = "clippy does not see that helpers of tests are tests")]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::thread;

use rustix::fs::SeekFrom;

use crate::disks::cold_cache::io_counter;
use crate::disks::faults::{
    Undo, all_there, fill, mount_image, node_in, put_until_refused, system,
};
use crate::harness::skip::require;
use crate::support::process::{Node, wait};

const VALUE: usize = 100 << 10;
/// `EXT4_IOC_SHUTDOWN` with `EXT4_GOING_FLAGS_NOLOGFLUSH`: whatever is not on the device is lost.
const CUT_POWER: &str = "import fcntl, os, struct, sys
fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), 0x8004587D, struct.pack('I', 2))";

fn start_on_ext4(volume: &Path, undo: &mut Undo) -> Option<Node> {
    require("loop", mount_image("ext4", volume, 600 << 20, undo))?;
    let mut node = node_in(&volume.join("node"));
    fs::write(node.dir.join("node.toml"), "storage.segment = '4MiB'\n").unwrap();
    node.start();
    Some(node)
}

fn put_large(node: &Node, count: usize, kept: &mut BTreeMap<String, String>) {
    let mut client = node.client();
    for _ in 0..count {
        let (key, value) = (format!("large-{}", kept.len()), "x".repeat(VALUE));
        client.write(&key, &value);
        kept.insert(key, value);
    }
}

/// Whether the newest segment has at least 1 MiB of blocks that were never written.
fn has_unwritten_blocks(node: &Node) -> bool {
    let paths = fs::read_dir(node.dir.join("log")).unwrap().map(|entry| entry.unwrap().path());
    let is_segment = |path: &PathBuf| path.extension().is_some_and(|it| it == "seg");
    let file = fs::File::open(paths.filter(is_segment).max().unwrap()).unwrap();
    rustix::fs::seek(&file, SeekFrom::Hole(0)).unwrap() + (1 << 20)
        <= file.metadata().unwrap().len()
}

#[test]
fn heavy_writes_reach_the_log_once_and_a_failed_allocation_is_a_full_disk() {
    const COUNT: usize = 600;
    let (root, mut undo) = (tempfile::tempdir().unwrap(), Undo::default());
    let volume = root.path().join("volume");
    let Some(mut node) = start_on_ext4(&volume, &mut undo) else { return };
    let mut kept = BTreeMap::new();
    let before = io_counter(&node, "wchar").unwrap();
    put_large(&node, COUNT, &mut kept);
    let written = io_counter(&node, "wchar").unwrap() - before;
    assert!(written < (COUNT * VALUE) as u64 * 5 / 2, "{written} bytes, with the database");

    fill(&volume.join("filler"));
    let mut client = node.client();
    assert_eq!(put_until_refused(&mut client, VALUE, 5000, &mut kept), Some(507));
    fs::remove_file(volume.join("filler")).unwrap();
    wait("writes resume", || {
        client.put("after", "x".repeat(VALUE)).ok().filter(|it| it.status < 300)
    });
    all_there(&mut client, &kept);
    node.stop();
}

#[test]
fn a_power_cut_in_an_allocated_segment_loses_nothing() {
    let (root, mut undo) = (tempfile::tempdir().unwrap(), Undo::default());
    let volume = root.path().join("volume");
    let Some(mut node) = start_on_ext4(&volume, &mut undo) else { return };
    let (image, at) = (volume.with_extension("image"), volume.to_str().unwrap());
    let mut kept = BTreeMap::new();
    // Small writes come after large ones, and write zeros ahead.
    for size in [VALUE, 300, 20_000, 3000] {
        wait("an allocated segment", || {
            put_large(&node, 10, &mut kept);
            has_unwritten_blocks(&node).then_some(())
        });
        let (mut client, start) = (node.client(), node.number("revision").unwrap());
        thread::scope(|scope| {
            scope.spawn(|| put_until_refused(&mut client, size, u64::MAX, &mut kept));
            wait("some writes", || node.number("revision").filter(|it| *it > start + 40));
            system(&["python3", "-c", CUT_POWER, at]).unwrap();
        });
        node.kill();
        system(&["umount", at]).unwrap();
        // That also detaches the copies in other tests' mount namespaces.
        fs::remove_dir(&volume).and_then(|()| fs::create_dir(&volume)).unwrap();
        system(&["mount", "-o", "loop", image.to_str().unwrap(), at]).unwrap();
        node.start();
        all_there(&mut node.client(), &kept);
        assert_eq!(node.status().unwrap()["alarms"], serde_json::json!([]), "{}", node.log_tail());
    }
    node.stop();
}
