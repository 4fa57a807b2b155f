//! What keeps a cluster working for thousands of clients. `benches/end_to_end/fleet.py` measures it.
#![expect(clippy::unwrap_used, reason = "clippy does not see that helpers of tests are tests")]

use std::time::Duration;

use rustix::process::Signal;
use tokio::runtime::Runtime;

use crate::availability::hung_connection::behind_proxies;
use crate::support::process::{Client, Cluster, Node, Reply, metric, wait};
use crate::support::proxy::{Held, Proxy};
use crate::support::timing::{DEADLINE, no_pauses};

/// A window of forwarded commands cannot grow with this limit.
const FIXED_WINDOW: &str = "limits.connections = 320";
const WINDOW: usize = 32;

fn post(node: &Node, path: &str, body: &str) -> Reply {
    let reply = node.client().ask("POST", path, &[], body.as_bytes()).unwrap();
    assert!(reply.status < 300, "{path}: {}", reply.text());
    reply
}

/// Sends 200 writes that the leader's proxy holds back, and waits until they fill the window.
fn fill_window(follower: &Node, leader: &Proxy) -> Vec<Client> {
    leader.hold(Held::From("held-value"));
    let begin = |number| {
        let mut client = follower.client();
        client.send("PUT", &format!("/v1/keys/{number}"), &[], b"held-value").unwrap();
        client
    };
    let writes = (0..200).map(begin).collect();
    let rejected = wait("a write times out in the queue", || {
        follower.client().put("late?timeout=100ms", "").ok().filter(|reply| reply.status == 429)
    });
    assert_eq!(rejected.json()["outcome"], "not_applied");
    writes
}

#[test]
fn writes_for_a_slow_leader_share_connections_and_renewals_pass_them() {
    no_pauses();
    let (cluster, proxies) = behind_proxies(FIXED_WINDOW);
    let (follower, before) = (&cluster.nodes[1], proxies[0].connections());
    post(follower, "/v1/leases", r#"{"id":7,"ttl":"1h"}"#);
    let writes = fill_window(follower, &proxies[0]);
    post(follower, "/v1/leases/7/keepalive", "");
    proxies[0].hold(Held::Nothing);
    for mut write in writes {
        assert_eq!(write.receive().unwrap().status, 201);
    }
    let opened = proxies[0].connections() - before;
    assert!(opened < 4 * WINDOW, "{opened} connections");
}

#[test]
fn a_follower_merges_renewals_and_each_gets_its_own_result() {
    let cluster = Cluster::start(3, "");
    let (leader, _) = cluster.leader_after(0);
    let follower = &cluster.nodes[(leader + 1) % 3];
    for id in (2..=50).step_by(2) {
        post(follower, "/v1/leases", &format!(r#"{{"id":{id},"ttl":"{}m"}}"#, id + 9));
    }
    let series =
        r#"mmapd_http_requests_total{route="/v1/raft/propose",method="POST",status="200"}"#;
    let forwarded = || metric(cluster.nodes[leader].addr, series).unwrap();
    let mut clients: Vec<_> = (1..=50).map(|id| (id, follower.client())).collect();
    wait("renewals share a command", || {
        let before = forwarded();
        follower.signal(Signal::STOP);
        for (id, client) in &mut clients {
            client.send("POST", &format!("/v1/leases/{id}/keepalive"), &[], b"").unwrap();
        }
        follower.signal(Signal::CONT);
        for (id, client) in &mut clients {
            let reply = client.receive().unwrap();
            match *id % 2 {
                0 => assert_eq!(reply.json()["ttl"], format!("{}m", *id + 9)),
                _ => assert_eq!(reply.status, 404),
            }
        }
        (forwarded() - before < 50.0).then_some(())
    });
}

#[test]
fn queued_writes_move_to_a_new_leader() {
    no_pauses();
    let (cluster, proxies) = behind_proxies(FIXED_WINDOW);
    let mut writes = fill_window(&cluster.nodes[1], &proxies[0]);
    post(&cluster.nodes[0], "/v1/cluster/leader", r#"{"to":3}"#);
    wait("only the sent writes are left", || {
        for mut write in writes.extract_if(.., |write| !write.is_waiting()) {
            assert_eq!(write.receive().unwrap().status, 201);
        }
        (writes.len() <= 2 * WINDOW).then_some(())
    });
}

/// A read takes several heartbeat intervals there, so the follower repeats its request meanwhile.
#[test]
fn a_distant_follower_serves_reads_but_does_not_become_the_leader() {
    no_pauses();
    let (mut cluster, proxies) = behind_proxies("");
    proxies[2].hold(Held::Briefly);
    let round_trips = r#"mmapd_raft_peer_round_trip_seconds_count{peer="3"}"#;
    let count = || metric(cluster.nodes[0].addr, round_trips);
    let before = wait("a round trip", count);
    wait("the leader has measured the distance", || count().filter(|it| *it > before + 20.0));
    post(&cluster.nodes[0], "/v1/cluster/leader", "{}");
    assert_eq!(cluster.leader_after(0).0, 1);

    cluster.nodes[0].kill();
    assert_eq!(cluster.nodes[1].client().put("color", "blue").unwrap().status, 201);
    assert_eq!(cluster.nodes[2].client().read("color").unwrap().text(), "blue");
}

#[test]
fn a_crowded_node_is_reported_and_new_clients_pass_it() {
    let cluster = Cluster::start(3, "limits.connections = 100");
    let runtime = Runtime::new().unwrap();
    let builder =
        client::Client::builder(cluster.nodes.iter().map(|it| format!("http://{}", it.addr)));
    let builder = builder.timeout(Duration::from_secs(30));
    let nodes_of =
        |client: &client::Client| [(); 2].map(|()| runtime.block_on(client.status()).unwrap().id);
    let settled = builder.clone().build().unwrap();
    assert_eq!(nodes_of(&settled), [1, 1]);

    let mut crowd: Vec<_> = (0..75).map(|_| cluster.nodes[0].client()).collect();
    let replies: Vec<_> = crowd.iter_mut().map(|it| it.read("color").unwrap()).collect();
    assert_eq!([0, 74].map(|at| replies[at].header("mmapd-crowded")), [None, Some("true")]);
    let health = crowd[0].get("/v1/cluster/health").unwrap().text();
    assert!(health.contains("connections-near"), "{health}");
    assert_eq!(nodes_of(&settled), [1, 1]);
    assert_eq!(nodes_of(&builder.clone().build().unwrap()), [1, 2]);
    assert_eq!(nodes_of(&builder.allow_crowded_nodes().build().unwrap()), [1, 1]);
}

#[test]
fn a_cache_probes_without_messages() {
    let cluster = Cluster::start(1, "");
    let (runtime, address) = (Runtime::new().unwrap(), cluster.nodes[0].addr);
    let builder = client::Client::builder([format!("http://{address}")]);
    let client = builder.idle_timeout(Duration::from_secs(2)).build().unwrap();
    let _cache = runtime.block_on(client.cache("config/")).unwrap();
    let probes = r#"mmapd_http_requests_total{route="/v1/txn",method="POST",status="200"}"#;
    wait("two probes", || metric(address, probes).filter(|count| *count >= 2.0));
}

#[test]
fn a_client_moves_only_twice_in_a_rolling_restart() {
    let mut cluster = Cluster::start(3, "");
    let runtime = Runtime::new().unwrap();
    let builder =
        client::Client::builder(cluster.nodes.iter().map(|it| format!("http://{}", it.addr)));
    // Without probes, only the watch notices a shutdown.
    let client = builder.timeout(DEADLINE).idle_timeout(Duration::from_hours(1)).build().unwrap();
    let _cache = runtime.block_on(client.cache("config/")).unwrap();
    let watched_node = |cluster: &Cluster| {
        let is_watched = |node: &&Node| metric(node.addr, "mmapd_watch_streams") == Some(1.0);
        wait("a watch", || cluster.nodes.iter().find(is_watched).map(|node| node.id))
    };
    assert_eq!(watched_node(&cluster), 1);
    let moves = [0, 1, 2].map(|at| {
        // A follower's shutdown causes no election, which could make the client move on.
        post(
            &cluster.nodes[at],
            "/v1/cluster/leader",
            &format!(r#"{{"to":{}}}"#, (at + 1) % 3 + 1),
        );
        cluster.settle();
        cluster.nodes[at].stop();
        cluster.nodes[at].start();
        watched_node(&cluster)
    });
    assert_eq!(moves, [2, 1, 1]);
}
