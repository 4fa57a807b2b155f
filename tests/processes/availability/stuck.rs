//! Members that answer heartbeats, but whose disk is slow or hangs, or whose link drops large packets.
//! The simulator tries many more combinations (`tests/sim/src/lasting`).
#![expect(clippy::unwrap_used, reason = "clippy does not see that helpers of tests are tests")]

use std::fs;

use serde_json::Value as Json;

use crate::harness::net::Net;
use crate::harness::skip::require;
use crate::support::process::{Cluster, Node, metric, wait, wait_for_newest_rules};
use crate::support::timing::{default_timeouts, no_pauses};

/// A sync takes 400 ms while the file `slow` exists, and does not end while `hung` does. Otherwise it
/// takes no time, so that the machine's own disk does not matter.
const MODEL_DISK: &str = r#"
#include <stddef.h>
#include <unistd.h>
int msync(void *address, size_t length, int flags) {
    if (access("slow", F_OK) == 0) usleep(400000);
    while (access("hung", F_OK) == 0) usleep(10000);
    return 0;
}"#;

fn start_on_model_disks() -> Cluster {
    let mut cluster = Cluster::new(3, "");
    cluster.nodes.iter_mut().for_each(|node| node.preload(MODEL_DISK));
    cluster.start_all();
    cluster.nodes.iter().for_each(|node| wait_for_newest_rules(node.addr, ""));
    cluster
}

/// Whether a write that does not fit into one frame of the network succeeds soon.
fn try_put(node: &Node) -> bool {
    let reply = node.client().ask("PUT", "/v1/keys/large?timeout=2s", &[], &[b'x'; 3000]);
    reply.is_ok_and(|reply| reply.status < 300)
}

fn health(node: &Node) -> Json {
    node.client().get("/v1/cluster/health").unwrap().json()
}

/// The text of the finding with this name about this node.
fn finding(health: &Json, name: &str, node: &Node) -> Option<String> {
    let mut findings = health["findings"].as_array()?.iter();
    let found = findings.find(|it| it["name"] == name && it["member"] == node.id)?;
    Some(found["observed"].as_str()?.to_owned())
}

#[test]
fn a_slow_leader_hands_over_unless_an_operator_chose_it() {
    no_pauses();
    let cluster = start_on_model_disks();
    let (first, term) = cluster.leader_after(0);
    let (slow, other) = (&cluster.nodes[first], &cluster.nodes[(first + 1) % 3]);
    fs::write(slow.dir.join("slow"), "").unwrap();
    wait("another node leads", || try_put(other).then(|| cluster.leader_now(term)).flatten());
    assert!(slow.log_tail().contains("would commit much sooner"), "{}", slow.log_tail());

    let wish = format!(r#"{{"to": {}}}"#, slow.id);
    wait("the slow node leads again", || {
        let reply = other.client().ask("POST", "/v1/cluster/leader", &[], wish.as_bytes()).ok()?;
        (reply.status == 200).then_some(())
    });
    let advice = wait("advice", || {
        try_put(other).then(|| finding(&health(other), "slow-leader", slow)).flatten()
    });
    assert!(advice.contains("its disk is slow"), "{advice}");
    let view = other.client().get("/v1/cluster").unwrap().json();
    let member = |node: &Node| &view["members"][usize::try_from(node.id).unwrap() - 1];
    assert!(member(slow)["sync_us"].as_u64() >= Some(400_000), "{view}");
    assert!(member(other)["round_trip_us"].is_u64(), "{view}");
}

#[test]
fn a_follower_with_a_hung_disk_sends_its_clients_away_and_is_no_spare() {
    default_timeouts();
    let cluster = start_on_model_disks();
    let (leader, _) = cluster.leader_after(0);
    let (hung, other) = (&cluster.nodes[(leader + 1) % 3], &cluster.nodes[(leader + 2) % 3]);
    wait("a write", || try_put(hung).then_some(()));
    cluster.settle();
    fs::write(hung.dir.join("hung"), "").unwrap();
    wait("/readyz names the disk", || {
        try_put(other);
        hung.client().get("/readyz").ok()?.text().contains("has not stored its log").then_some(())
    });
    assert_eq!(hung.client().read("large").unwrap().status, 503);
    assert_eq!(hung.client().get("/v1/keys/large?consistency=stale").unwrap().status, 200);
    wait("health counts no spare", || {
        let health = health(other);
        finding(&health, "member-not-serving", hung).and((health["tolerates"] == 0).then_some(()))
    });
    let series = format!("mmapd_raft_peer_stalled_seconds{{peer=\"{}\"}}", hung.id);
    let stalled = || cluster.nodes.iter().filter_map(|it| metric(it.addr, &series)).sum::<f64>();
    wait("the leader exports the stall", || (stalled() > 0.0).then_some(()));

    fs::remove_file(hung.dir.join("hung")).unwrap();
    wait("it serves again", || (hung.client().read("large").ok()?.status == 200).then_some(()));
    wait("the stall is over", || (stalled() == 0.0).then_some(()));
}

#[test]
fn a_leader_whose_link_drops_large_packets_is_replaced() {
    default_timeouts();
    let Some(mut net) = require("netns", Net::new(3)) else { return };
    net.enter();
    let places = net.places().into_iter().map(|(space, addr)| (Some(space), addr));
    let mut cluster = Cluster::at(places.collect(), "");
    cluster.start_all();
    cluster.nodes.iter().for_each(|node| wait_for_newest_rules(node.addr, ""));
    let (leader, _) = cluster.leader_after(0);
    let (stuck, other) = (&cluster.nodes[leader], &cluster.nodes[(leader + 1) % 3]);
    net.drop_large_packets(leader);
    // A forwarded write does not even reach this leader.
    wait("a write", || (try_put(stuck) || try_put(other)).then_some(()));
    wait("/readyz names the link", || {
        stuck.client().get("/readyz").ok()?.text().contains("delivered no entries").then_some(())
    });
    wait("health names the link, and counts no spare", || {
        let health = health(other);
        let lost = finding(&health, "link-down", stuck)?;
        (lost.contains("wrong MTU") && health["tolerates"] == 0).then_some(())
    });

    net.heal();
    wait("it serves again", || (stuck.client().read("large").ok()?.status == 200).then_some(()));
}

#[test]
fn a_voter_is_not_removed_if_writes_would_then_depend_on_a_hung_disk() {
    no_pauses();
    let cluster = start_on_model_disks();
    let (first, _) = cluster.leader_after(0);
    let [leader, hung, other] = [0, 1, 2].map(|next| &cluster.nodes[(first + next) % 3]);
    wait("a write", || try_put(hung).then_some(()));
    cluster.settle();
    fs::write(hung.dir.join("hung"), "").unwrap();
    let series = format!("mmapd_raft_peer_stalled_seconds{{peer=\"{}\"}}", hung.id);
    wait("the stall has lasted", || {
        try_put(leader);
        (metric(leader.addr, &series)? > 0.0).then_some(())
    });
    let remove = |node: &Node, query: &str| {
        let path = format!("/v1/cluster/members/{}{query}", node.id);
        leader.client().ask("DELETE", &path, &[], &[]).unwrap()
    };
    // On a slow machine, the request may time out, or name a node that is only late.
    wait("a rejection that names the hung node", || {
        let reply = remove(other, "?timeout=1s");
        assert_ne!(reply.status, 200, "{}", reply.text());
        let is_named = reply.text().contains(&format!("node {} stored no entry", hung.id));
        (reply.status == 422 && is_named).then_some(())
    });
    assert_eq!(remove(hung, "").status, 200);
    wait("a write", || try_put(other).then_some(()));
}
