//! Watches and leases of well-behaved clients, while nodes lag, fail and reach their limits.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use etcd_proto::messages::{WatchRequest, WatchResponse};
use rustix::process::Signal;
use serde_json::json;

use crate::support::etcd::{Http2, gateway, message, number};
use crate::support::process::{Cluster, wait};
use crate::support::timing::quick_elections;

fn watch(key: &str) -> WatchRequest {
    message(json!({"create_request": {"key": key}}))
}

#[test]
fn a_compaction_cancels_no_watch_of_a_follower_that_was_behind() {
    let cluster = Cluster::start(3, "");
    let (leader, _) = cluster.leader_after(0);
    let (leader, follower) = (&cluster.nodes[leader], &cluster.nodes[(leader + 1) % 3]);
    let grpc = Http2::to(follower.addr);
    let mut stream = grpc.stream("Watch/Watch").expect("a stream");
    for key in ["busy", "quiet"] {
        stream.send(&watch(key));
        assert!(stream.next::<WatchResponse>().expect("a watch").created);
    }
    for _ in 0..5 {
        follower.signal(Signal::STOP);
        let put = |_| gateway(leader.addr, "kv/put", json!({"key": "busy"})).expect("a write");
        let written = [0; 3].map(put).map(|it| number(&it["header"]["revision"]));
        let compaction = json!({"revision": written[2], "physical": true});
        gateway(leader.addr, "kv/compaction", compaction).expect("a compaction");
        follower.signal(Signal::CONT);
        let mut seen = Vec::new();
        while seen.len() < written.len() {
            let response: WatchResponse = stream.next().expect("a response");
            assert!(!response.canceled, "{response:?}");
            seen.extend(response.events.iter().map(|it| it.kv.mod_revision.cast_unsigned()));
        }
        assert_eq!(seen, written);
    }
}

#[test]
fn a_watch_that_requires_a_leader_resumes_during_an_election() {
    let mut cluster = Cluster::start(3, "");
    let (leader, term) = cluster.leader_after(0);
    let mut grpc = Http2::to(cluster.nodes[(leader + 1) % 3].addr);
    grpc.headers = vec![("hasleader", "true".into())];
    let request: WatchRequest =
        message(json!({"create_request": {"key": "a", "start_revision": 1}}));
    // The survivor has no leader for as long as the third node is paused.
    cluster.nodes[(leader + 2) % 3].signal(Signal::STOP);
    cluster.nodes[leader].kill();
    let survivor = &cluster.nodes[(leader + 1) % 3];
    wait("it has no leader", || survivor.status()?["leader"].is_null().then_some(()));
    let mut stream = grpc.begin("Watch/Watch", &request).expect("a stream");
    assert!(stream.next::<WatchResponse>().expect("a watch").created);
    cluster.nodes[(leader + 2) % 3].signal(Signal::CONT);
    cluster.leader_after(term);
    gateway(survivor.addr, "kv/put", json!({"key": "a"})).expect("a write");
    assert_eq!(stream.next::<WatchResponse>().expect("an event").events.len(), 1);
}

#[test]
fn a_renewal_goes_to_the_next_leader_if_the_old_one_hangs() {
    quick_elections();
    let cluster = Cluster::start(3, "");
    let (leader, _) = cluster.leader_after(0);
    let follower = &cluster.nodes[(leader + 1) % 3];
    gateway(follower.addr, "lease/grant", json!({"ID": 7, "TTL": 600})).expect("a lease");
    cluster.nodes[leader].signal(Signal::STOP);
    let renewed = follower.client().ask("POST", "/v1/leases/7/keepalive", &[], b"");
    assert_eq!(renewed.expect("a response").status, 200);
}

#[test]
fn leases_end_although_the_leader_changes_every_second() {
    quick_elections();
    let cluster = Cluster::start(3, "");
    let mut client = cluster.nodes[0].client();
    let locked = client.ask("POST", "/v1/locks/job", &[], br#"{"ttl":"2s"}"#);
    assert_eq!(locked.expect("a response").status, 200);
    let mut moved = std::time::Instant::now();
    wait("the lock is free", || {
        if moved.elapsed().as_secs() >= 1 {
            client.ask("POST", "/v1/cluster/leader", &[], b"{}").ok()?;
            moved = std::time::Instant::now();
        }
        (client.get("/v1/locks/job").ok()?.status == 404).then_some(())
    });
    assert!(cluster.nodes[0].number("term") > Some(2));
}

#[test]
fn watches_that_stop_reading_long_values_take_little_memory() {
    let cluster = Cluster::start(1, "");
    let node = &cluster.nodes[0];
    let put = |letter| node.client().put("a", vec![letter; 8_000_000]).expect("a write").revision();
    let [_, revision] = [b'x', b'y'].map(put).map(|it| it.expect("a revision"));
    let before = node.anonymous_bytes();
    let path = format!("/v1/watch?key=a&prev=true&from_revision={revision}");
    let mut watches = [0; 60].map(|_| TcpStream::connect(node.addr).expect("it listens"));
    for watch in &mut watches {
        write!(watch, "GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").expect("a request");
    }
    // Each has begun to send the value.
    watches.iter_mut().for_each(|it| it.read_exact(&mut [0; 2000]).expect("a response"));
    let grown = node.anonymous_bytes().saturating_sub(before) >> 20;
    assert!(grown < 250, "{grown} MiB");
}

#[test]
fn a_limit_that_rejects_clients_is_logged_once_with_its_name() {
    let tuning = "[limits]\nconnections_per_address = 8\nwatches = 1\n[etcd]\nstreams = 2\n";
    let cluster = Cluster::start(1, tuning);
    let node = &cluster.nodes[0];
    let grpc = Http2::to(node.addr);
    let mut streams = [0; 5].map(|_| grpc.begin("Watch/Watch", &watch("a")).expect("a stream"));
    let responses = streams.iter_mut().flat_map(|it| it.next::<WatchResponse>());
    assert_eq!(responses.filter(|it| !it.canceled).count(), 1);
    // These stay open without a watch.
    let mut idle = [0; 3].map(|_| grpc.stream("Watch/Watch").expect("a stream"));
    idle.iter_mut().for_each(|it| drop(it.head()));
    let _connections = [0; 20].map(|_| TcpStream::connect(node.addr).expect("it listens"));
    for setting in ["limits.watches", "etcd.streams", "limits.connections_per_address"] {
        let count = || node.log_tail().matches(&format!("setting=\"{setting}\"")).count();
        assert_eq!(wait(setting, || Some(count()).filter(|count| *count > 0)), 1);
    }
}
