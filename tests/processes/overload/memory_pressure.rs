//! The twin of `tenant_isolation`: every client is heavy, but reads promptly. Together they ask for several
//! times `limits.memory`. No request may fail, and no election may happen.

#![expect(clippy::unwrap_used, reason = "a failed request fails the test")]

use std::thread;

use etcd_proto::messages::{
    PutRequest, PutResponse, RangeRequest, RangeResponse, RangeStreamResponse, SnapshotRequest,
    WatchRequest, WatchResponse,
};
use serde_json::json;

use crate::backups::continuous::Fixture;
use crate::support::etcd::{Http2, message};
use crate::support::process::{Cluster, Node, Reply, metric, pause, whole_machine};

const VALUE: usize = 2 << 20;
/// The keys below `app/`, of 100 kB each.
const KEYS: usize = 100;
const ROUNDS: usize = 5;

/// One round of a client, on a new connection.
type Work = fn(&Node);

/// Each kind of client, and how many there are.
const CLIENTS: [(usize, Work); 12] = [
    (20, |node| drop(ask(node, "PUT", "/v1/keys/rest?prev=true", &"v".repeat(VALUE)))),
    (20, |node| {
        let put = PutRequest {
            key: "etcd".into(),
            value: vec![1; VALUE].into(),
            ..PutRequest::default()
        };
        connect(node).call::<PutResponse>("KV/Put", &put).unwrap();
    }),
    (4, |node| {
        let line = json!({"put": {"key": "batch", "value": "v".repeat(VALUE / 4)}}).to_string();
        let results = ask(node, "POST", "/v1/batch", &(line + "\n").repeat(4)).text();
        assert!(results.ends_with("\"applied\":4}\n"), "{results}");
    }),
    (20, |node| {
        let found: RangeResponse = connect(node).call("KV/Range", &whole_app()).unwrap();
        assert_eq!(found.kvs.len(), KEYS);
    }),
    (10, |node| assert_eq!(streamed_keys(node), KEYS)),
    (20, |node| drop(ask(node, "GET", "/v1/keys?prefix=app/", ""))),
    (10, |node| drop(ask(node, "GET", "/v1/history/watched", ""))),
    (5, |node| drop(ask(node, "POST", "/v1/txn", r#"{"then": [{"get": {"prefix": "app/"}}]}"#))),
    (5, |node| {
        let steps = Vec::from_iter(
            (0..1000).map(|n| json!({"put": {"key": format!("t/{n}"), "value": ""}})),
        );
        ask(node, "POST", "/v1/txn", &json!({"then": steps}).to_string());
    }),
    (40, |node| {
        let grpc = connect(node);
        let mut watch = grpc.stream("Watch/Watch").unwrap();
        let newest = ask(node, "GET", "/v1/keys?prefix=watched&keys_only=true", "").json();
        let create =
            json!({"key": "watched", "start_revision": newest["items"][0]["mod_revision"]});
        watch.send(&message::<WatchRequest>(json!({"create_request": create})));
        assert!(!watch.next::<WatchResponse>().unwrap().canceled);
        assert_eq!(watch.next::<WatchResponse>().unwrap().events[0].kv.value.len(), VALUE);
    }),
    (2, |node| assert_eq!(connect(node).ask("GET", "/v1/backup", "").0, 200)),
    (2, |node| {
        let grpc = connect(node);
        let mut snapshot = grpc.begin("Maintenance/Snapshot", &SnapshotRequest {}).unwrap();
        snapshot.rest().unwrap();
        assert_eq!(snapshot.ending().unwrap(), "0 ");
    }),
];

fn ask(node: &Node, method: &str, path: &str, body: &str) -> Reply {
    let mut client = node.client();
    let reply = client.ask(method, path, &[], body.as_bytes()).unwrap();
    assert!(reply.status < 300, "{method} {path}: {}", reply.text());
    reply
}

fn connect(node: &Node) -> Http2 {
    Http2::with_window(node.addr, 1 << 20).unwrap()
}

fn whole_app() -> RangeRequest {
    message(json!({"key": "app/", "range_end": "app0"}))
}

fn fill(node: &Node, keys: usize, len: usize) {
    let value = "v".repeat(len);
    for n in 0..keys {
        ask(node, "PUT", &format!("/v1/keys/app/{n}"), &value);
    }
}

fn streamed_keys(node: &Node) -> usize {
    let grpc = connect(node);
    let (mut stream, mut keys) = (grpc.begin("KV/RangeStream", &whole_app()).unwrap(), 0);
    loop {
        let chunk = stream.next::<RangeStreamResponse>().unwrap().range_response;
        keys += chunk.kvs.len();
        if chunk.header.is_some() {
            return keys;
        }
    }
}

/// Runs the clients. Returns the peak memory of any node in MiB, and the most waiters on `target`.
fn run(cluster: &Cluster, target: &Node, clients: &[(usize, Work)]) -> (u64, f64) {
    let (mut peak, mut waiters) = (0, 0.0_f64);
    thread::scope(|scope| {
        let all = clients.iter().flat_map(|&(count, work)| std::iter::repeat_n(work, count));
        let start = |work: Work| scope.spawn(move || (0..ROUNDS).for_each(|_| work(target)));
        let running: Vec<_> = all.map(start).collect();
        while !running.iter().all(|it| it.is_finished()) {
            peak = cluster.nodes.iter().map(Node::anonymous_bytes).fold(peak, u64::max);
            waiters = waiters.max(metric(target.addr, "mmapd_memory_waiters").unwrap_or(0.0));
            pause();
        }
        println!("node {}: {} MiB, up to {waiters} waiters", target.id, peak >> 20);
    });
    (peak >> 20, waiters)
}

#[test]
#[ignore = "loads the whole machine: `.ci/long memory-pressure`"]
fn measured_heavy_clients_are_all_served_without_an_election() {
    let _alone = whole_machine();
    let settings = "[limits]\nmemory = '512MiB'\nrequest_timeout = '60s'\n\
        [storage]\nhistory_bytes = '2GiB'\n";
    let fixture = Fixture::start(3, settings);
    let cluster = &fixture.cluster;
    let (leader, term) = cluster.leader_after(0);
    fill(&cluster.nodes[leader], KEYS, 100_000);
    for target in [leader, (leader + 1) % 3].map(|at| &cluster.nodes[at]) {
        ask(target, "PUT", "/v1/keys/watched", &"v".repeat(VALUE));
        let (peak, waiters) = run(cluster, target, &CLIENTS);
        assert!(waiters > 0.0, "the load did not reach the limit");
        assert!(peak < 512 / 4 * 5, "{peak} MiB");
        assert_eq!(cluster.leader_after(0), (leader, term), "there was an election");
    }
}

#[test]
#[ignore = "loads the whole machine: `.ci/long memory-pressure`"]
fn measured_ranges_of_large_values_stay_within_the_limit() {
    let _alone = whole_machine();
    let cluster = Cluster::start(1, "[limits]\nmemory = '192MiB'\nrequest_timeout = '60s'\n");
    fill(&cluster.nodes[0], 8, 1 << 20);
    let ranges: [Work; 2] = [
        |node| drop(connect(node).call::<RangeResponse>("KV/Range", &whole_app()).unwrap()),
        |node| drop(ask(node, "POST", "/v3/kv/range", r#"{"key":"AA==","range_end":"AA=="}"#)),
    ];
    for range in ranges {
        let (peak, _) = run(&cluster, &cluster.nodes[0], &[(45, range)]);
        assert!(peak < 192 / 4 * 5, "{peak} MiB");
    }
}

#[test]
#[ignore = "writes 1 GiB: `.ci/long memory-pressure`"]
fn measured_a_range_of_1_gib_streams_within_256_mib() {
    let _alone = whole_machine();
    let cluster = Cluster::start(1, "[limits]\nmemory = '256MiB'\nrequest_timeout = '60s'\n");
    fill(&cluster.nodes[0], 4096, 256 << 10);
    let (peak, _) =
        run(&cluster, &cluster.nodes[0], &[(1, |node| assert_eq!(streamed_keys(node), 4096))]);
    assert!(peak < 256, "{peak} MiB");
}
