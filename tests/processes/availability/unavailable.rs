//! What clients get from a node that is removed, has no quorum, or has much work to do.

use std::fmt::Write as _;

use bytes::Bytes;
use etcd_proto::messages::{SnapshotRequest, SnapshotResponse, WatchRequest, WatchResponse};
use replica::node::backup::BackupReader;
use serde_json::{Value as Json, json};

use crate::support::etcd::{Exchange, Http2, gateway, message};
use crate::support::process::{Cluster, Node, Reply, wait};
use crate::support::timing::{default_timeouts, quick_elections};

fn post(node: &Node, path: &str, body: &Json) -> Reply {
    node.client().ask("POST", path, &[], body.to_string().as_bytes()).expect("a response")
}

fn fill(node: &Node, keys: usize, value: &str) {
    let mut body = String::new();
    for nth in 0..keys {
        let line = json!({"put": {"key": format!("a/{nth:07}"), "value": value}});
        writeln!(body, "{line}").expect("a string grows");
    }
    let reply = node.client().ask("POST", "/v1/batch", &[], body.as_bytes()).expect("a response");
    assert!(reply.text().contains(r#""end":true"#), "{}", reply.status);
}

fn accepts_grpc(node: &Node) -> bool {
    let request: WatchRequest = message(json!({"create_request": {"key": "a"}}));
    Http2::try_to(node.addr).is_some_and(|grpc| {
        grpc.begin("Watch/Watch", &request).is_ok_and(|mut it| it.next::<WatchResponse>().is_ok())
    })
}

#[test]
fn a_removed_member_lets_its_clients_go_and_recovers_when_it_is_added_again() {
    quick_elections();
    let mut cluster = Cluster::start(3, "");
    let grpc = Http2::to(cluster.nodes[2].addr);
    let request: WatchRequest = message(json!({"create_request": {"key": "a"}}));
    let mut watch = grpc.begin("Watch/Watch", &request).expect("a stream");
    assert!(watch.next::<WatchResponse>().expect("a watch").created);
    let removed = cluster.nodes[0].client().ask("DELETE", "/v1/cluster/members/3", &[], b"");
    assert_eq!(removed.expect("a response").status, 200);
    let end = watch.next::<WatchResponse>().expect_err("the watch ends");
    assert!(end.starts_with("14 "), "not Unavailable: {end}");

    // The same after a restart.
    for _ in 0..2 {
        let node = &mut cluster.nodes[2];
        wait("/readyz names the cause", || {
            node.client().get("/readyz").ok()?.text().contains("was removed").then_some(())
        });
        wait("the log names the cause", || node.log_tail().find("was removed"));
        assert!(!accepts_grpc(node));
        assert_eq!(node.client().put("color", "red").expect("a response").status, 503);
        for path in ["/livez", "/v1/status", "/metrics"] {
            assert_eq!(node.client().get(path).expect("a response").status, 200, "{path}");
        }
        node.kill();
        node.spawn();
    }

    assert_eq!(cluster.nodes[0].client().put("color", "blue").expect("a response").status, 201);
    let member = json!({"id": 3, "url": format!("http://{}", cluster.nodes[2].addr)});
    let added = post(&cluster.nodes[0], "/v1/cluster/members", &member);
    assert!(added.status < 300, "{}", added.text());
    cluster.nodes[2].wait_ready();
    assert_eq!(cluster.nodes[2].client().read("color").expect("a response").text(), "blue");
    assert!(accepts_grpc(&cluster.nodes[2]));
}

/// Reads the rest of a snapshot, and returns its revision.
fn finish_snapshot(mut file: Vec<u8>, stream: &mut Exchange<'_>) -> u64 {
    let end = loop {
        match stream.next::<SnapshotResponse>() {
            Ok(part) => file.extend_from_slice(&part.blob),
            Err(end) => break end,
        }
    };
    assert_eq!(end, "0 ");
    let mut reader = BackupReader::open(&file[..]).expect("a backup");
    while reader.next(&mut Vec::new()).expect("a complete backup") {}
    reader.description().revision
}

#[test]
fn the_data_of_one_member_is_available_without_a_quorum() {
    default_timeouts();
    let mut cluster = Cluster::start(3, "");
    let revision = cluster.nodes[0].client().put("color", "blue").expect("a response").revision();
    cluster.settle();
    cluster.nodes[1..].iter_mut().for_each(Node::kill);
    let survivor = &cluster.nodes[0];
    wait("/readyz has the last error of each peer", || {
        let detail = survivor.client().get("/readyz").ok()?.text();
        ["node 2: ", "node 3: ", "refused"].iter().all(|it| detail.contains(it)).then_some(())
    });
    wait("the log reports a peer", || survivor.log_tail().find("peer is unreachable"));
    let grpc = Http2::to(survivor.addr);
    let mut stream = grpc.begin("Maintenance/Snapshot", &SnapshotRequest {}).expect("a stream");
    assert_eq!(Some(finish_snapshot(Vec::new(), &mut stream)), revision);
    for call in ["maintenance/status", "maintenance/hash"] {
        gateway(survivor.addr, call, json!({})).expect(call);
    }
}

#[test]
fn a_node_without_a_leader_rejects_waiting_requests_when_it_shuts_down() {
    quick_elections();
    let mut cluster = Cluster::start(3, "");
    cluster.nodes[1..].iter_mut().for_each(Node::kill);
    let survivor = &mut cluster.nodes[0];
    wait("the leader is gone", || survivor.status()?["leader"].is_null().then_some(()));
    let connection = Http2::to(survivor.addr);
    let waiting = ["GET", "PUT"].map(|method| {
        let mut exchange = connection.open(method, "/v1/keys/color").expect("a stream");
        exchange.finish(Bytes::new());
        exchange
    });
    // A connection handles its requests in order.
    assert_eq!(connection.ask("GET", "/livez", "").0, 200);
    survivor.stop();
    for mut exchange in waiting {
        let problem: Json = serde_json::from_slice(&exchange.rest().expect("a body")).unwrap();
        assert_eq!(problem["code"], "draining", "{problem}");
    }
}

#[test]
fn a_snapshot_outlasts_the_history() {
    let cluster = Cluster::start(1, "");
    let node = &cluster.nodes[0];
    fill(node, 5000, &"x".repeat(4000));
    let grpc = Http2::to(node.addr);
    let mut stream = grpc.begin("Maintenance/Snapshot", &SnapshotRequest {}).expect("a stream");
    let first = stream.next::<SnapshotResponse>().expect("the first part");
    let before = node.client().read("a/0000000").expect("a response").revision();
    let deleted = gateway(node.addr, "kv/deleterange", json!({"key": "a/", "range_end": "a0"}));
    let revision = deleted.expect("a deletion")["header"]["revision"].clone();
    let compaction = json!({"revision": revision, "physical": true});
    gateway(node.addr, "kv/compaction", compaction).expect("a compaction");
    wait("the keys are gone", || (node.number("keys")? == 0).then_some(()));
    assert!(Some(finish_snapshot(first.blob.to_vec(), &mut stream)) >= before);
}

#[test]
fn reads_of_a_deleted_range_are_served_in_the_same_transaction() {
    let cluster = Cluster::start(3, "");
    let node = &cluster.nodes[0];
    fill(node, 20_000, "v");
    let mut steps = vec![json!({"delete": {"prefix": "a/"}})];
    steps.extend(vec![json!({"get": {"prefix": "a/", "limit": 1}}); 1000]);
    // A scan of the deleted keys for each read would exceed the budget of an entry 40 times.
    let reply = post(node, "/v1/txn", &json!({"then": steps}));
    assert_eq!(reply.status, 200, "{}", reply.text());
    assert_eq!(node.client().put("a/0000007", "new").expect("a response").status, 201);
    assert_eq!(cluster.nodes[1].client().list("a/").expect("a listing"), ["a/0000007"]);
}

#[test]
fn a_large_lease_releases_its_lock_and_its_id_when_it_ends() {
    let cluster = Cluster::start(1, "");
    let node = &cluster.nodes[0];
    let grant = || gateway(node.addr, "lease/grant", json!({"ID": 77, "TTL": 600}));
    grant().expect("a lease");
    let put = |nth| json!({"put": {"key": format!("a/{nth}"), "value": "v", "lease": 77}});
    for first in (0..5000).step_by(1000) {
        let puts: Vec<Json> = (first..first + 1000).map(put).collect();
        assert_eq!(post(node, "/v1/txn", &json!({"then": puts})).status, 200);
    }
    let lock = || post(node, "/v1/locks/job", &json!({"lease": 77}));
    let first = lock();
    assert!(first.status < 300, "{}", first.text());
    gateway(node.addr, "lease/revoke", json!({"ID": 77})).expect("a revocation");
    grant().expect("the id is free");
    let second = lock();
    assert!(second.json()["token"].as_u64() > first.json()["token"].as_u64(), "{}", second.text());
    assert_eq!(node.client().list("a/").expect("a listing").len(), 0);
}
