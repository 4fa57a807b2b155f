//! Volumes that are mounted late, and files that are deleted under a running node.
#![expect(clippy::unwrap_used, reason = "clippy does not see that helpers of tests are tests")]

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::{Value as Json, json};

use crate::backups::continuous::{Fixture, has};
use crate::disks::faults::{Undo, bind};
use crate::harness::skip::require;
use crate::members::automatic::Pods;
use crate::support::process::{Node, metric, wait};
use crate::support::programs::mmapctl;

/// Every file below `dir`, with its bytes.
fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            files.extend(contents(&path));
            files.insert(path, Vec::new());
        } else {
            files.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    files
}

fn is_displaced(status: &Json) -> bool {
    status["alarms"].as_array().is_some_and(|all| all.contains(&json!("files-displaced")))
}

fn wait_for_alarm(node: &Node, is_raised: bool) {
    wait("the alarm changes", || (is_displaced(&node.status()?) == is_raised).then_some(()));
}

fn wait_for_finding(pods: &Pods, words: &str) {
    wait(words, || {
        pods.json(1, "/v1/cluster/health")["findings"].to_string().contains(words).then_some(())
    });
}

#[test]
fn volume_mounted_after_a_join_stays_unchanged_until_the_node_restarts() {
    let mut pods = Pods::new(3);
    let mut undo = Undo::default();
    pods.set("STORAGE__SEGMENT", "256KiB");
    pods.start(&[1, 2, 3]);
    pods.has_voters(&[1, 2, 3]);
    let volume = pods.unmount(3);
    pods.start(&[3]);
    pods.has_voters(&[1, 2, 3]);
    pods.ctl(1, &["leader", "--transfer", "3"], 0);

    let before = contents(&volume);
    let Some(()) = require("mount", bind(&volume, &pods.volume(3), &mut undo)) else { return };
    for _ in 0..10 {
        pods.put(3, &"x".repeat(100_000));
    }
    wait_for_finding(&pods, "are a quorum, so restart this node");
    pods.put(3, "forwarded");
    pods.waits(3, "hidden by a mount");
    pods.node(3).stop();
    assert!(contents(&volume) == before, "the volume has changed");

    pods.spawn(&[3]);
    pods.has_voters(&[1, 2, 3]);
    assert_eq!(pods.get(3), "forwarded");
}

#[test]
fn volume_mounted_during_an_automatic_restore_stays_unchanged() {
    let mut pods = Pods::new(1);
    let mut undo = Undo::default();
    fs::create_dir(pods.node(1).dir.join("archive")).unwrap();
    pods.set("STORAGE__SEGMENT", "256KiB");
    pods.set("BACKUP__URL", "archive");
    pods.set("BACKUP__INTERVAL", "100ms");
    pods.set("BACKUP__RESTORE", "true");
    pods.start(&[1]);
    pods.archived(pods.put(1, "first"));
    for _ in 0..20 {
        pods.put(1, &"x".repeat(500_000));
    }
    pods.archived(pods.put(1, "last"));
    let cluster = pods.json(1, "/v1/status")["cluster_id"].clone();
    let volume = pods.unmount(1);
    let before = contents(&volume);
    // Keeps the node from starting on the volume before it has been compared.
    let lock = File::open(volume.join("db.mmapd.lock")).unwrap();
    lock.lock().unwrap();

    pods.spawn(&[1]);
    let data = pods.volume(1);
    wait_for_any(&[data.join("db.mmapd.restoring"), data.join("db.mmapd")]);
    pods.node(1).signal(Signal::STOP);
    let Some(()) = require("mount", bind(&volume, &data, &mut undo)) else { return };
    pods.node(1).signal(Signal::CONT);
    wait("the node notices the mount", || {
        // On a busy machine, the restore may have finished first.
        let was_running = is_displaced(&pods.json(1, "/v1/status"));
        (was_running || pods.node(1).log_tail().contains("is in use")).then_some(())
    });
    pods.node(1).kill();
    assert!(contents(&volume) == before, "the volume has changed");

    // Closing is not enough: another test's child has a copy of the descriptor until its `exec`.
    lock.unlock().unwrap();
    pods.start(&[1]);
    assert_eq!(pods.get(1), "last");
    assert_eq!(pods.json(1, "/v1/status")["cluster_id"], cluster);
}

/// Polls more often than [`wait`], to catch a short step.
#[expect(clippy::disallowed_methods, reason = "the pause between two polls")]
fn wait_for_any(files: &[PathBuf]) {
    let deadline = Instant::now() + Duration::from_mins(1);
    while !files.iter().any(|file| file.exists()) {
        assert!(Instant::now() < deadline, "none of {files:?} appears");
        std::thread::sleep(Duration::from_micros(200));
    }
}

#[test]
fn node_resumes_when_a_missing_or_replaced_file_is_back() {
    let it = Fixture::start(1, "");
    let node = it.node();
    it.put("k", "kept");
    let data = &node.dir;
    let mut log = fs::read_dir(data.join("log")).unwrap().map(|entry| entry.unwrap().path());
    let segment = log.find(|path| path.extension().is_some_and(|it| it == "seg")).unwrap();
    let aside = node.dir.join("aside");
    for (file, is_replaced) in
        [(data.join("db.mmapd"), true), (data.join("log/hard.state"), false), (segment, false)]
    {
        fs::rename(&file, &aside).unwrap();
        if is_replaced {
            fs::copy(&aside, &file).unwrap();
        }
        wait_for_alarm(node, true);
        assert_eq!(metric(node.addr, r#"mmapd_alarm{alarm="files-displaced"}"#), Some(1.0));
        assert_eq!(node.client().put("k", "lost").unwrap().status, 503);
        assert_eq!(node.client().read("k").unwrap().text(), "kept");
        has(&it.ctl(&["compact"], 4), "hidden by a mount");
        fs::rename(&aside, &file).unwrap();
        wait_for_alarm(node, false);
        it.put("k", "kept");
    }
}

#[test]
fn cluster_without_files_uploads_its_last_writes_and_serves_a_backup_without_a_quorum() {
    let mut it = Fixture::start(3, "");
    it.archived(it.put("k", "first"));
    it.ctl(&["settings", "set", "backup.interval=1h"], 0);
    it.cluster.settle();
    let revision = it.put("k", "last");
    it.cluster.settle();
    for node in &it.cluster.nodes {
        fs::remove_file(node.dir.join("db.mmapd")).unwrap();
        fs::remove_dir_all(node.dir.join("log")).unwrap();
    }
    it.cluster.nodes.iter().for_each(|node| wait_for_alarm(node, true));
    has(&it.ctl(&["health"], 1), "backup --stale rescue.backup");
    wait("the last write is in the archive", || {
        let (_, mut restored) = it.restore(&[], 0);
        restored.start();
        (restored.client().read("k").ok()?.text() == "last").then_some(())
    });

    it.cluster.nodes[1..].iter_mut().for_each(Node::kill);
    let saved = mmapctl(it.node().addr)
        .current_dir(&it.dir)
        .args(["backup", "--stale", "rescue.backup"])
        .output()
        .unwrap();
    assert!(saved.status.success(), "{saved:?}");
    has(&String::from_utf8_lossy(&saved.stdout), &format!("revision {revision}"));
    assert!(!it.node().dir.join("log").exists());
}

#[test]
fn old_volume_of_a_member_that_was_just_replaced_is_not_taken_for_a_copy() {
    let mut pods = Pods::new(3);
    pods.start(&[1, 2, 3]);
    pods.has_voters(&[1, 2, 3]);
    pods.ctl(1, &["leader", "--transfer", "1"], 0);
    pods.put(3, "kept");
    let volume = pods.unmount(3);
    pods.spawn(&[3]);
    wait_for_any(&[pods.volume(3).join("db.mmapd.joined")]);
    pods.wipe(&[3]);
    fs::rename(volume, pods.volume(3)).unwrap();
    pods.spawn(&[3]);
    pods.has_voters(&[1, 2, 3]);
    assert_eq!(pods.get(3), "kept");
}

#[test]
fn health_names_a_listed_node_that_waits_for_admission_and_its_join_raises_no_alarm() {
    let mut pods = Pods::new(3);
    pods.start(&[1, 2, 3]);
    pods.has_voters(&[1, 2, 3]);
    // The new member receives this log in several batches.
    for _ in 0..30 {
        pods.put(1, &"x".repeat(500_000));
    }
    pods.ctl(1, &["member", "remove", "3"], 0);
    pods.wipe(&[3]);
    wait_for_finding(&pods, "It is unreachable, and its ID was removed");
    pods.spawn(&[3]);
    wait_for_finding(&pods, "stays out because its ID was removed");
    has(&pods.ctl(1, &["health"], 1), "mmapctl member admit 3");
    pods.ctl(1, &["member", "admit", "3"], 0);
    wait("node 3 has joined", || {
        for id in 1..=3 {
            let alarms = pods.json(id, "/v1/status")["alarms"].to_string();
            assert!(!alarms.contains("member") && !alarms.contains("other-cluster"), "{alarms}");
        }
        pods.is_ready(3).then_some(())
    });
}
