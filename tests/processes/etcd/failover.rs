//! etcd's API on a cluster that loses its leader or its majority.

use std::collections::BTreeMap;
use std::sync::Mutex;

use etcd_proto::messages::{WatchRequest, WatchResponse};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::etcd::{Http2, gateway, message, number};
use crate::support::process::{Client, Cluster, Node, free_port, pause, wait};
use crate::support::timing::quick_elections;

#[test]
fn json_and_rest_see_the_same_while_leaders_are_killed() {
    const ROUND: usize = 100;
    let mut cluster = Cluster::start(3, "");
    let addrs: Vec<_> = cluster.nodes.iter().map(|node| node.addr).collect();
    let of_etcd =
        number(&gateway(addrs[0], "lease/grant", json!({"TTL": 600})).expect("a lease")["ID"]);
    let of_rest = Client::to(addrs[1]).ask("POST", "/v1/leases", &[], br#"{"ttl":"10m"}"#);
    let of_rest = of_rest.expect("a lease").json()["id"].as_u64().expect("its id");
    // Each writes with the lease of the other, which then reads from the next node.
    let round_trip = |nth: usize, key: &str| -> Option<(u64, u64)> {
        let (to, from) = (addrs[nth % 3], addrs[(nth + 1) % 3]);
        if nth.is_multiple_of(2) {
            let done = gateway(to, "kv/put", json!({"key": key, "lease": of_rest})).ok()?;
            let revision = number(&done["header"]["revision"]);
            if let Some(read) = Client::to(from).read(key).ok().filter(|it| it.status < 500) {
                assert_eq!(read.revision(), Some(revision));
            }
            return Some((revision, of_rest));
        }
        let revision =
            Client::to(to).put(&format!("{key}?lease={of_etcd}"), "").ok()?.revision()?;
        if let Ok(read) = gateway(from, "kv/range", json!({"key": key})) {
            assert_eq!(number(&read["kvs"][0]["mod_revision"]), revision);
        }
        Some((revision, of_etcd))
    };
    let written = Mutex::new(BTreeMap::new());
    let count = || written.lock().expect("no panic").len();
    let mut numbers = 0..;
    for round in 1..=3 {
        let (leader, _) = cluster.leader_after(0);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for nth in numbers.by_ref().take(20 * ROUND).take_while(|_| count() < round * ROUND)
                {
                    let key = format!("k{nth}");
                    let Some(done) = round_trip(nth, &key) else {
                        pause();
                        continue;
                    };
                    written.lock().expect("no panic").insert(key, done);
                }
            });
            wait("some writes", || (count() > (round - 1) * ROUND + 10).then_some(()));
            cluster.nodes[leader].kill();
        });
        cluster.nodes[leader].start();
    }
    assert_eq!(count(), 3 * ROUND);
    cluster.settle();
    let keys = |items: &Value, read: fn(&Value) -> u64| -> BTreeMap<String, (u64, u64)> {
        let key = |it: &Value| it["key"].as_str().expect("a key").to_owned();
        let items = items.as_array().expect("keys").iter();
        items.map(|it| (key(it), (read(&it["mod_revision"]), read(&it["lease"])))).collect()
    };
    for addr in addrs {
        let etcd = gateway(addr, "kv/range", json!({"key": "k", "range_end": "l"})).expect("keys");
        let rest = Client::to(addr).get("/v1/keys").expect("keys").json();
        assert_eq!(rest["revision"], number(&etcd["header"]["revision"]));
        let found = keys(&etcd["kvs"], number);
        assert_eq!(found, keys(&rest["items"], |it| it.as_u64().expect("a number")));
        assert!(
            written.lock().expect("no panic").iter().all(|(key, it)| found.get(key) == Some(it))
        );
    }
}

#[test]
fn a_client_learns_when_to_try_another_node() {
    quick_elections();
    let mut cluster = Cluster::start(3, "[limits]\nrequest_timeout = \"1s\"\n");
    let addr = cluster.nodes[0].addr;
    let (plain, mut strict) = (Http2::to(addr), Http2::to(addr));
    strict.headers = vec![("hasleader", "true".into())];
    let [mut stays, mut leaves] = [&plain, &strict].map(|client| {
        let request: WatchRequest = message(json!({"create_request": {"key": "a"}}));
        let mut stream = client.begin("Watch/Watch", &request).expect("a stream");
        assert!(stream.next::<WatchResponse>().expect("a watch").created);
        stream
    });
    cluster.nodes[1..].iter_mut().for_each(|node| node.kill());
    assert_eq!(leaves.next::<WatchResponse>(), Err("14 etcdserver: no leader".into()));
    let renewed = gateway(addr, "lease/keepalive", json!({"ID": 1}));
    assert_eq!(renewed, Err("503 14 etcdserver: no leader".into()));
    gateway(addr, "kv/range", json!({"key": "a", "serializable": true})).expect("it needs none");
    cluster.nodes[0].signal(Signal::TERM);
    assert_eq!(stays.next::<WatchResponse>(), Err("14 etcdserver: server stopped".into()));
    assert_eq!(cluster.nodes[0].exit_code(), Some(0));
}

#[test]
fn a_member_that_a_follower_adds_joins_and_votes() {
    let cluster = Cluster::start(3, "");
    let follower = cluster.nodes[(cluster.leader_after(0).0 + 1) % 3].addr;
    let (port, dir) = (free_port(), tempfile::tempdir().expect("a directory"));
    let ask = |call, body| gateway(follower, &format!("cluster/member/{call}"), body);
    let first =
        json!({"peerURLs": [format!("http://127.0.0.1:{}", free_port())], "isLearner": true});
    assert_eq!(ask("add", first.clone()).expect("a member")["member"]["ID"], "4");
    assert_eq!(ask("list", json!({})).expect("members")["members"][3]["isLearner"], true);
    assert_eq!(ask("add", first), Err("412 9 etcdserver: Peer URLs already exists".into()));
    ask("update", json!({"ID": 4, "peerURLs": [format!("http://127.0.0.1:{port}")]}))
        .expect("it moves");
    assert!(
        ask("promote", json!({"ID": 4})).expect_err("it is off").ends_with("in sync with leader")
    );
    let args = ["--id=4", &format!("--port={port}"), &format!("--join=http://{follower}")];
    let mut node = Node::new(4, port, dir.path(), &args);
    node.env.push(("MMAPD_CLUSTER__LEARNER".into(), "true".into()));
    node.start();
    let members =
        wait("it has caught up", || ask("promote", json!({"ID": 4})).ok())["members"].take();
    assert_eq!(json!([members[3]["ID"], members[3]["isLearner"]]), json!(["4", null]));
}
