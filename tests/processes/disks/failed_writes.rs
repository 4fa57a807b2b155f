//! Real processes on a disk where every write fails, even an overwrite, as on a full btrfs or ZFS.
//! A preloaded library makes the calls fail. `torture/volume.rs` uses the real file system.
#![expect(clippy::unwrap_used, reason = "clippy does not see that helpers of tests are tests")]

use std::fs;

use crate::disks::faults::{all_there, node_in, put_some};
use crate::support::process::{Cluster, Node, wait};
use crate::support::timing::quick_elections;

/// While the file `full` exists, a write stores at most the rest of its first page, and then fails. With
/// `tight`, that lasts only until the reserve is released.
const FULL_DISK: &str = r#"
#define _GNU_SOURCE
#include <errno.h>
#include <sys/syscall.h>
#include <unistd.h>
ssize_t pwrite64(int fd, const void *bytes, size_t count, off64_t at) {
    int is_tight = access("tight", F_OK) == 0 && access("db.mmapd.reserve", F_OK) == 0;
    if (is_tight || access("full", F_OK) == 0) {
        size_t rest = -at & 4095;
        if (rest == 0 || count <= rest) return errno = ENOSPC, -1;
        count = rest;
    }
    return syscall(SYS_pwrite64, fd, bytes, count, at);
}"#;

fn set_full(node: &Node, is_full: bool) {
    let flag = node.dir.join("full");
    if is_full { fs::write(flag, "") } else { fs::remove_file(flag) }.unwrap();
}

fn start_cluster() -> Cluster {
    let mut cluster = Cluster::new(3, "");
    cluster.nodes.iter_mut().for_each(|node| node.preload(FULL_DISK));
    cluster.start_all();
    cluster
}

/// The status of a write that does not wait long.
fn try_put(node: &Node, key: &str) -> Option<u16> {
    let path = format!("/v1/keys/{key}?timeout=500ms");
    Some(node.client().ask("PUT", &path, &[], &[b'x'; 9000]).ok()?.status)
}

fn insist(node: &Node, key: &str) {
    wait("an acknowledged write", || try_put(node, key).filter(|status| *status < 300));
}

fn wait_for_alarm(node: &Node) {
    wait("the alarm", || node.has_alarm("no-space")?.then_some(()));
}

#[test]
fn followers_acknowledge_only_what_they_have_written() {
    let mut cluster = start_cluster();
    let (leader, _) = cluster.leader_after(0);
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    insist(&cluster.nodes[leader], "first");
    followers.iter().for_each(|at| set_full(&cluster.nodes[*at], true));
    assert_eq!(try_put(&cluster.nodes[leader], "second"), Some(504));
    for at in followers {
        wait_for_alarm(&cluster.nodes[at]);
        set_full(&cluster.nodes[at], false);
    }
    insist(&cluster.nodes[leader], "third");
    cluster.nodes.iter_mut().for_each(Node::kill);
    followers.iter().for_each(|at| cluster.nodes[*at].spawn());
    let survivor = &mut cluster.nodes[followers[0]];
    survivor.wait_ready();
    for key in ["first", "second", "third"] {
        assert_eq!(survivor.client().read(key).unwrap().status, 200, "{key}");
    }
}

#[test]
fn a_leader_that_cannot_write_gives_way() {
    quick_elections();
    let cluster = start_cluster();
    let (leader, _) = cluster.leader_after(0);
    set_full(&cluster.nodes[leader], true);
    insist(&cluster.nodes[(leader + 1) % 3], "key");
    wait("another leader", || cluster.leader_now(0).filter(|(now, _)| *now != leader));
    set_full(&cluster.nodes[leader], false);
    cluster.settle();
}

#[test]
fn the_only_possible_candidate_wins_when_space_returns() {
    quick_elections();
    let mut cluster = start_cluster();
    cluster.nodes[2].kill();
    insist(&cluster.nodes[0], "missed");
    cluster.nodes[0].kill();
    let candidate = &cluster.nodes[1];
    wait("no leader", || candidate.status()?["leader"].is_null().then_some(()));
    let term = candidate.number("term");
    set_full(candidate, true);
    cluster.nodes[2].spawn();
    let candidate = &cluster.nodes[1];
    wait("a new term", || (candidate.number("term") > term).then_some(()));
    wait_for_alarm(candidate);
    set_full(candidate, false);
    insist(candidate, "key");
}

#[test]
fn a_single_node_stops_and_starts_with_a_short_write_in_its_log() {
    let root = tempfile::tempdir().unwrap();
    let mut node = node_in(root.path());
    node.preload(FULL_DISK);
    node.start();
    let kept = put_some(&mut node.client());
    for has_failed_write in [false, true] {
        set_full(&node, true);
        if has_failed_write {
            assert!(matches!(try_put(&node, "lost"), Some(504 | 507)));
            wait_for_alarm(&node);
            all_there(&mut node.client(), &kept);
            let backup = node.client().ask("GET", "/v1/backup", &[], &[]).unwrap();
            assert!(backup.status == 200 || backup.text().contains("too full"), "{backup:?}");
        }
        node.stop();
        node.spawn();
        assert_eq!(node.exit_code(), Some(74), "recovery has to write");
        assert!(node.log_tail().contains("free disk space"), "{}", node.log_tail());
        set_full(&node, false);
        node.start();
        all_there(&mut node.client(), &kept);
    }
}

#[test]
fn a_start_on_a_full_disk_uses_the_reserve() {
    let root = tempfile::tempdir().unwrap();
    let mut node = node_in(root.path());
    node.preload(FULL_DISK);
    node.start();
    let kept = put_some(&mut node.client());
    wait("the reserve", || node.dir.join("db.mmapd.reserve").exists().then_some(()));
    node.kill();
    fs::write(node.dir.join("tight"), "").unwrap();
    node.start();
    all_there(&mut node.client(), &kept);
}
