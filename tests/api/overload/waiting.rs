//! Requests wait for memory, and are charged what they take.

use std::time::Duration;

use bytes::Bytes;
use etcd_proto::messages::{
    RangeRequest, RangeResponse, RangeStreamResponse, TxnRequest, TxnResponse, WatchRequest,
    WatchResponse,
};
use serde_json::json;

use crate::support::etcd::{Exchange, Http2, gateway, message};
use crate::support::process::{Cluster, Node, metric, stays, wait};

const LARGE: usize = 1 << 20;
const SMALL_BUDGETS: &str = "value = '1MiB'\ntxn_bytes = '1MiB'\nin_flight_bytes = '1MiB'\n\
    [etcd]\nanswer_bytes = '1200KiB'\n";

/// A node with the key `large`.
fn start(limits: &str) -> Cluster {
    let cluster = Cluster::start(1, &format!("[limits]\nrequest_timeout = '60s'\n{limits}"));
    put(&cluster.nodes[0], "large", LARGE);
    cluster
}

fn put(node: &Node, key: &str, len: usize) -> u64 {
    node.client().write(key, "v".repeat(len))
}

fn send<'a>(client: &'a Http2, method: &str, path: &str, body: &str) -> Exchange<'a> {
    let mut exchange = client.open(method, path).expect("a stream");
    exchange.finish(Bytes::copy_from_slice(body.as_bytes()));
    exchange
}

fn assert_ok(exchange: &mut Exchange<'_>) {
    assert_eq!(exchange.head().expect("a response").status(), 200);
}

fn waiters(node: &Node) -> f64 {
    wait("metrics", || metric(node.addr, "mmapd_memory_waiters"))
}

fn until_waiting(node: &Node, count: u32) {
    wait("the number of waiters", || (waiters(node) == f64::from(count)).then_some(()));
}

/// A client that takes whole responses, in whichever order the test reads them.
fn prompt_client(node: &Node) -> Http2 {
    Http2::with_window(node.addr, 16 << 20).expect("it listens")
}

#[test]
fn rest_requests_wait_for_an_unread_response_and_small_ones_pass() {
    let cluster = start(SMALL_BUDGETS);
    let node = &cluster.nodes[0];
    for (key, len) in [("medium", 30_000), ("old", 30_000), ("small", 1)] {
        put(node, key, len);
    }
    for folder in ["x", "y"] {
        put(node, &(folder.repeat(3000) + "/key"), 1);
    }
    let (slow, client) = (Http2::unread(node.addr), prompt_client(node));
    let mut unread = send(&slow, "GET", "/get/large", "");
    assert_ok(&mut unread);
    let get = |key| json!({"then": [{"get": {"key": key}}]}).to_string();
    let abandoned = send(&client, "GET", "/get/large", "");
    until_waiting(node, 1);
    drop(abandoned);
    until_waiting(node, 0);
    let waiting = [
        send(&client, "GET", "/v1/keys/medium", ""),
        send(&client, "GET", "/get/large", ""),
        send(&client, "GET", "/v1/keys", ""),
        send(&client, "GET", "/v1/history/large", ""),
        send(&client, "GET", "/v1/diff?from=1", ""),
        send(&client, "GET", "/v1/usage", ""),
        send(&client, "POST", "/v1/txn", &get("large")),
        send(&client, "PUT", "/v1/keys/old?prev=true", "new"),
    ];
    until_waiting(node, 8);
    put(node, "small", 2);
    assert_ok(&mut send(&client, "GET", "/v1/history/small", ""));
    assert_ok(&mut send(&client, "POST", "/v1/txn", &get("small")));
    drop(unread);
    for mut exchange in waiting {
        assert_ok(&mut exchange);
        assert!(exchange.rest().expect("a body").len() > 6000);
    }
}

#[test]
fn an_upload_continues_after_a_wait_in_which_the_node_checked_for_a_disconnect() {
    let cluster = start("in_flight_bytes = '8MiB'\n");
    let node = &cluster.nodes[0];
    let slow = Http2::unread(node.addr);
    // The first response fills the budget, and the second keeps the permit to exceed it.
    put(node, "larger", 7 * LARGE);
    let mut first = send(&slow, "GET", "/get/larger", "");
    assert_ok(&mut first);
    let mut second = send(&slow, "PUT", "/v1/keys/large?prev=true", &"v".repeat(5000));
    assert_ok(&mut second);
    std::thread::scope(|scope| {
        scope.spawn(|| put(node, "new", 8 * LARGE));
        until_waiting(node, 1);
        stays(Duration::from_millis(1200), "it waits", || waiters(node) > 0.0);
        drop((first, second));
    });
}

#[test]
fn ranges_and_watches_wait_and_survive_a_compaction_meanwhile() {
    let cluster = start(SMALL_BUDGETS);
    let node = &cluster.nodes[0];
    let (slow, client) = (Http2::unread(node.addr), prompt_client(node));
    let range: RangeRequest = message(json!({"key": "l", "range_end": "m"}));
    let mut unread = slow.begin("KV/Range", &range).expect("a call");
    assert_ok(&mut unread);
    let mut watch = client.stream("Watch/Watch").expect("a stream");
    watch.send(&message::<WatchRequest>(json!({"create_request": {"key": "watched"}})));
    assert!(watch.next::<WatchResponse>().expect("a watch").created);
    let [mut whole, mut chunks] =
        ["KV/Range", "KV/RangeStream"].map(|name| client.begin(name, &range).expect("a call"));
    until_waiting(node, 2);
    let revision = [1, 2].map(|len| put(node, "other", len))[1];
    gateway(node.addr, "kv/compaction", json!({"revision": revision})).expect("a compaction");
    let lengths = [LARGE, 1, LARGE / 2];
    for len in lengths {
        put(node, "watched", len);
    }
    until_waiting(node, 3);
    drop(unread);
    assert_eq!(whole.next::<RangeResponse>().expect("the range").count, 1);
    assert_eq!(chunks.next::<RangeStreamResponse>().expect("a chunk").range_response.count, 1);
    let mut seen = Vec::new();
    while seen.len() < lengths.len() {
        let events = watch.next::<WatchResponse>().expect("events").events;
        seen.extend(events.iter().map(|event| event.kv.value.len()));
    }
    assert_eq!(seen, lengths);
}

#[test]
fn new_watches_transactions_and_backups_wait_for_the_memory_limit() {
    let cluster = start("memory = '160MiB'\n");
    let node = &cluster.nodes[0];
    let (mut slow, client) = (Http2::unread(node.addr), prompt_client(node));
    slow.headers = vec![("accept", "application/x-ndjson".into())];
    let list = || send(&slow, "GET", "/v1/keys?keys_only=true", "");
    let mut unread = vec![list()];
    assert_ok(&mut unread[0]);
    unread.extend((0..100).map(|_| list()));
    wait("listings wait", || (waiters(node) > 0.0).then_some(()));
    // The streams of further waiters take what the listings have left.
    unread.extend((0..150).map(|_| list()));
    let before = wait("they wait too", || Some(waiters(node)).filter(|count| *count > 150.0));
    let rest = json!({"then": vec![json!({"get": {"key": "a"}}); 9]}).to_string();
    let etcd = json!({"success": vec![json!({"request_range": {"key": "a"}}); 9]});
    let mut txn = client.begin("KV/Txn", &message::<TxnRequest>(etcd)).expect("a call");
    let mut waiting = [
        send(&client, "GET", "/v1/watch?key=a", ""),
        send(&client, "POST", "/v1/txn", &rest),
        send(&client, "GET", "/v1/backup", ""),
    ];
    wait("all wait", || (waiters(node) >= before + 4.0).then_some(()));
    drop(unread);
    waiting.iter_mut().for_each(assert_ok);
    assert_eq!(txn.next::<TxnResponse>().expect("a transaction").responses.len(), 9);
}

#[test]
fn the_largest_bodies_and_batches_take_turns_in_the_least_memory() {
    let cluster = start("memory = '160MiB'\n");
    let client = prompt_client(&cluster.nodes[0]);
    put(&cluster.nodes[0], "large", 1);
    let value = "v".repeat(8 << 20);
    let line = json!({"put": {"key": "b", "value": value[..LARGE]}}).to_string() + "\n";
    let mut puts = [(); 5].map(|()| send(&client, "PUT", "/v1/keys/large", &value));
    let batches = [(); 3].map(|()| send(&client, "POST", "/v1/batch", &line.repeat(2)));
    puts.iter_mut().for_each(assert_ok);
    for mut batch in batches {
        let results = batch.rest().expect("results");
        assert!(results.ends_with(b"\"applied\":2}\n"), "{results:?}");
    }
}

#[test]
fn the_parts_of_a_transaction_are_counted_before_they_are_decoded() {
    let cluster = start("");
    let client = prompt_client(&cluster.nodes[0]);
    for (txn, status, text) in [
        // Decoding would reject the unknown field.
        (json!({"if": vec![json!({"x": 1}); 8000]}), 422, "8000"),
        (json!({"if": [{"key": "a", "value": vec![0; 400_000]}]}), 400, "too many fields"),
        (json!({"if": [{"key": "a", "value": "\",[{\\".repeat(100_000)}]}), 200, "false"),
        (json!({"if": vec![json!({"key": "a", "exists": false}); 4096]}), 200, "true"),
    ] {
        let (got, body) = client.ask("POST", "/v1/txn", txn.to_string());
        assert!(got == status && String::from_utf8_lossy(&body).contains(text), "{body:?}");
    }
}
