//! Full disks: reads go on, what needs room is refused, no node ends, and when there is room again
//! everything works without a restart.
//!
//! The disks are small file systems in memory. Mounting them needs root.
#![expect(clippy::unwrap_used, reason = "clippy does not see that helpers of tests are tests")]

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

use crate::disks::database_disk::Mounted;
use crate::disks::faults::{Undo, all_there, fill, node_in, put_some, put_until_refused, tmpfs};
use crate::harness::skip::require;
use crate::support::process::{Cluster, Node, stays, wait};
use crate::support::programs::mmapctl;
use crate::support::timing::quick_elections;

fn takes_writes(node: &Node) -> Option<()> {
    (node.client().put("after", "z").ok()?.status < 300).then_some(())
}

/// Somebody else fills the file system under a running node, to the last byte.
#[test]
fn a_full_file_system_stops_what_needs_room_and_nothing_else() {
    let root = tempfile::tempdir().unwrap();
    let at = root.path().join("full");
    let Some(_disk) = Mounted::new(&at, 64 << 20) else { return };
    let mut node = node_in(&at.join("node"));
    // The log must find the disk full before a checkpoint does.
    node.env.push(("MMAPD_STORAGE__CHECKPOINT_INTERVAL".into(), "1h".into()));
    node.start();
    node.env.clear();
    let mut client = node.client();
    let mut kept = put_some(&mut client);
    let reserve = at.join("node/db.mmapd.reserve");
    wait("room is reserved", || reserve.exists().then_some(()));
    fill(&at.join("filler"));
    let refused = put_until_refused(&mut client, 30_000, 5_000, &mut kept);
    println!("{} writes were acknowledged, then {refused:?}", kept.len());
    assert_eq!(refused, Some(507), "{}", node.log_tail());
    wait("the alarm", || node.has_alarm("no-space")?.then_some(()));
    all_there(&mut client, &kept);
    // Deletions have the room that was reserved.
    let some: Vec<String> = kept.keys().take(30).cloned().collect();
    for key in &some {
        assert_eq!(client.delete(key).unwrap().status, 200, "{}", node.log_tail());
        kept.remove(key);
    }
    // A restart on the full disk changes nothing.
    node.kill();
    node.start();
    let mut client = node.client();
    all_there(&mut client, &kept);
    fs::remove_file(at.join("filler")).unwrap();
    wait("writes are taken again", || takes_writes(&node));
    wait("the alarm ends", || (!node.has_alarm("no-space")?).then_some(()));
    assert!(reserve.exists(), "room is reserved again");
    all_there(&mut client, &kept);
    node.kill();
    node.start();
    all_there(&mut node.client(), &kept);
    node.kill();
}

/// Starts a node whose first checkpoint finds the disk full. Also returns its keys and values.
fn on_its_reserve(at: &Path, tuning: &str) -> (Node, BTreeMap<String, String>) {
    let mut node = node_in(&at.join("node"));
    node.env.push(("MMAPD_STORAGE__CHECKPOINT_INTERVAL".into(), "1h".into()));
    node.start();
    let kept = put_some(&mut node.client());
    wait("room is reserved", || at.join("node/db.mmapd.reserve").exists().then_some(()));
    node.kill();
    let size = || fs::metadata(at.join("node/db.mmapd")).unwrap().len();
    assert!(size() < 1 << 20, "there was no checkpoint yet");
    node.env.clear();
    node.tune(tuning);
    fill(&at.join("filler"));
    node.start();
    wait("a checkpoint", || (node.checkpoints() > 0).then_some(()));
    (node, kept)
}

/// The reserve of this disk is smaller than the usual step by which the database file grows.
#[test]
fn the_first_checkpoint_fits_the_reserve_of_a_small_disk() {
    let root = tempfile::tempdir().unwrap();
    let at = root.path().join("full");
    let Some(_disk) = Mounted::new(&at, 64 << 20) else { return };
    let (node, kept) = on_its_reserve(&at, "");
    let mut client = node.client();
    for key in kept.keys() {
        assert_eq!(client.delete(key).unwrap().status, 200, "{}", node.log_tail());
    }
}

/// The status decides whether a write fits.
#[test]
fn status_follows_every_write_on_a_full_disk() {
    let root = tempfile::tempdir().unwrap();
    let at = root.path().join("full");
    let Some(_disk) = Mounted::new(&at, 64 << 20) else { return };
    let slow_ticks = "[raft]\ntick = '1s'\nheartbeat = '1s'\nelection_timeout = '5s'\n";
    let (node, kept) = on_its_reserve(&at, slow_ticks);
    let mut client = node.client();
    let mut previous = None;
    for key in kept.keys() {
        let reply = client.delete(key).unwrap();
        assert_eq!(reply.status, 200, "{}", node.log_tail());
        // A step sends its responses before it publishes the status.
        assert!(node.number("last_log_index") >= previous);
        previous = Some(reply.json()["revision"].as_u64().unwrap());
    }
}

/// Gives each node a small disk of its own.
pub(crate) fn on_small_disks(
    cluster: &Cluster,
    root: &Path,
    size: &str,
    undo: &mut Undo,
) -> Result<(), String> {
    for node in &cluster.nodes {
        let at = root.join(format!("disk{}", node.id));
        tmpfs(&at, size, undo)?;
        symlink(&at, node.dir.join("disk")).unwrap();
        let path = node.dir.join("node.toml");
        let text = fs::read_to_string(&path).unwrap();
        let text = text.replace("\"db.mmapd\"", "\"disk/db\"").replace("\"log\"", "\"disk/log\"");
        fs::write(path, text).unwrap();
    }
    Ok(())
}

const SMALL: &str = "[storage]\nsegment = \"1MiB\"\ncheckpoint_log = \"2MiB\"\n\
                     checkpoint_interval = \"200ms\"\nlog_retain = \"4MiB\"\n";

#[test]
fn a_leader_with_a_full_disk_hands_over_to_a_node_with_room() {
    let root = tempfile::tempdir().unwrap();
    let mut undo = Undo::default();
    let mut cluster = Cluster::new(3, SMALL);
    let Some(()) = require("mount", on_small_disks(&cluster, root.path(), "96m", &mut undo)) else {
        return;
    };
    cluster.start_all();
    let (full, term) = cluster.leader_after(0);
    let full_id = cluster.nodes[full].id;
    fill(&root.path().join(format!("disk{full_id}/filler")));
    let other = &cluster.nodes[(full + 1) % 3];
    let mut client = other.client();
    let value = "x".repeat(100_000);
    let mut number = 0;
    wait("another node leads", || {
        number += 1;
        let reply = client.put(&format!("key{number}"), &value).unwrap();
        assert!(reply.status < 300, "others have room: {} {}", reply.status, reply.text());
        cluster.leader_now(term).filter(|(leader, _)| *leader != full)
    });
    stays(Duration::from_secs(2), "writes are taken", || takes_writes(other).is_some());
    let mut members = mmapctl(other.addr);
    members.arg("cluster");
    wait("the list of members shows the full disk", || {
        let table = String::from_utf8(members.output().unwrap().stdout).unwrap();
        let states = table.lines().skip(1).take(3).filter_map(|row| row.split_whitespace().nth(3));
        states.eq((0..3).map(|at| if at == full { "no-space" } else { "ok" })).then_some(())
    });
    assert!(cluster.nodes[full].exited().is_none(), "a full disk ends no node");
    fs::remove_file(root.path().join(format!("disk{full_id}/filler"))).unwrap();
    cluster.settle();
}

/// All disks have the same size, as they do in practice, so all are full at the same time.
#[test]
fn when_all_disks_are_full_reads_and_deletions_go_on() {
    quick_elections();
    let root = tempfile::tempdir().unwrap();
    let mut undo = Undo::default();
    let mut cluster = Cluster::new(3, SMALL);
    let Some(()) = require("mount", on_small_disks(&cluster, root.path(), "96m", &mut undo)) else {
        return;
    };
    cluster.start_all();
    let mut client = cluster.nodes[0].client();
    let value = "x".repeat(100_000);
    let mut written = 0;
    let refused = loop {
        let reply = client.put(&format!("key{written:05}"), &value).unwrap();
        if reply.status >= 300 {
            break reply;
        }
        written += 1;
        assert!(written < 2_000, "a disk of 96 MB");
    };
    println!("{written} values were taken");
    assert_eq!((refused.status, refused.json()["code"].as_str()), (507, Some("no-space")));
    for node in &mut cluster.nodes {
        assert!(node.exited().is_none(), "a full disk ends no node: {}", node.log_tail());
        let mut client = node.client();
        let last = client.read(&format!("key{:05}", written - 1)).unwrap();
        assert_eq!((last.status, last.body.len()), (200, value.len()));
    }
    let half = written / 2;
    let path = format!("/v1/keys?start=key&end=key{half:05}");
    let deleted = client.ask("DELETE", &path, &[], b"").unwrap();
    assert_eq!((deleted.status, deleted.json()["deleted"].as_u64()), (200, Some(half)));
    // The pages of what was deleted are as good as room on the disk.
    wait("writes are taken again", || takes_writes(&cluster.nodes[0]));
    for node in &mut cluster.nodes {
        assert!(node.exited().is_none(), "{}", node.log_tail());
    }
}
