//! Two nodes with a witness in a directory. The stage `witness` of `.ci/long` has the other failures, and
//! cloud stores.
#![expect(clippy::unwrap_used, reason = "clippy does not see that helpers of tests are tests")]

use std::fs;

use serde_json::Value as Json;

use crate::support::process::{Cluster, Node, wait};
use crate::support::programs::{code_and_text, mmapctl};
use crate::support::timing::quick_elections;

fn ctl(node: &Node, args: &[&str]) -> (Option<i32>, String) {
    code_and_text(mmapctl(node.addr).args(args))
}

/// Repeats a command, because a slow machine can fail the store's test, or cause an election.
fn until_printed(node: &Node, args: &[&str], succeeds: bool, text: &str) {
    wait(&format!("{args:?} prints {text:?}"), || {
        let (code, printed) = ctl(node, args);
        println!("{printed}");
        ((code == Some(0)) == succeeds && printed.contains(text)).then_some(())
    });
}

fn cluster_of(node: &Node) -> Json {
    node.client().get("/v1/cluster").unwrap().json()
}

/// Waits until either node may fail. Returns the leader's position.
fn until_tolerant(cluster: &Cluster) -> usize {
    wait("a tolerance of 1", || {
        let health = cluster.nodes[0].client().get("/v1/cluster/health").ok()?.json();
        let leader = cluster.nodes.iter().position(|it| health["leader"] == it.id)?;
        (health["tolerates"] == 1).then_some(leader)
    })
}

fn write(node: &Node, key: &str) {
    wait("a write", || node.client().put(key, key).ok().filter(|reply| reply.status < 300));
}

fn assert_has(node: &Node, keys: &[&str]) {
    for key in keys {
        let reply = wait("a read", || node.client().read(key).ok().filter(|it| it.status != 503));
        assert_eq!(reply.text(), *key);
    }
}

#[test]
fn either_node_serves_alone_and_pairs_again() {
    quick_elections();
    let dir = tempfile::tempdir().unwrap();
    let archive = dir.path().join("archive");
    let mut cluster = Cluster::start(2, &format!("[backup]\nurl = '{}'\n", archive.display()));
    let follower = &cluster.nodes[1 - cluster.leader_after(0).0];
    until_printed(follower, &["witness", "enable"], true, "tolerates 1 voter failure");
    until_printed(follower, &["backups", "disable"], false, "run `mmapctl witness disable` first");

    let mut keys = Vec::new();
    for key in ["without-leader", "without-follower"] {
        let leader = until_tolerant(&cluster);
        let victim = if key == "without-leader" { leader } else { 1 - leader };
        cluster.nodes[victim].kill();
        let survivor = &cluster.nodes[1 - victim];
        write(survivor, key);
        keys.push(key);
        assert_has(survivor, &keys);
        until_printed(survivor, &["cluster"], true, "the leader serves alone");
        until_printed(survivor, &["health"], false, "unhealthy: tolerates no voter failure");
        until_printed(survivor, &["witness", "disable"], false, "demote it first");
        until_printed(survivor, &["leader", "--transfer"], false, "the witness cannot lead");
        cluster.start_all();
        assert_has(&cluster.nodes[victim], &keys);
    }

    // The solo node may have writes that its partner lacks.
    let solo = until_tolerant(&cluster);
    cluster.nodes[1 - solo].kill();
    write(&cluster.nodes[solo], "solo");
    cluster.nodes[solo].kill();
    cluster.nodes[1 - solo].spawn();
    let explanation = format!("node {} has served alone", cluster.nodes[solo].id);
    until_printed(&cluster.nodes[1 - solo], &["health"], false, &explanation);
    cluster.start_all();
    let node = &cluster.nodes[1 - until_tolerant(&cluster)];
    assert_has(node, &["solo"]);

    // Two nodes need no witness to remove it.
    fs::rename(&archive, dir.path().join("unmounted")).unwrap();
    until_printed(node, &["witness", "enable"], false, "stays enabled, but failed its test");
    assert!(!archive.exists());
    until_printed(node, &["witness", "disable"], true, "stops if either node fails");
    assert_eq!(cluster_of(node)["witness"], Json::Null);
}

#[test]
fn a_pair_without_backups_is_rejected() {
    let cluster = Cluster::start(2, "");
    let enable = ["witness", "enable"];
    until_printed(&cluster.nodes[0], &enable, false, "run `mmapctl backups enable URL` first");
    assert_eq!(cluster_of(&cluster.nodes[0])["witness"], Json::Null);
}
