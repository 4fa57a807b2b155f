//! The periodic renewals and probes of a fleet wait for each other, unless they are urgent.

use std::time::Duration;

use etcd_proto::messages::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};

use crate::support::etcd::Http2;
use crate::support::process::{Client, Cluster, Node, metric, stays, wait};

/// Far more than the 50 calls in a second from which a node paces them.
const PROCESSES: usize = 150;
/// A call is periodic after so long without another one.
const PERIOD: Duration = Duration::from_millis(1100);
const RENEW: &str = "/v1/leases/7/keepalive";

fn node_with_lease() -> Cluster {
    let cluster = Cluster::start(1, "");
    let granted =
        cluster.nodes[0].client().ask("POST", "/v1/leases", &[], br#"{"id":7,"ttl":"1h"}"#);
    assert_eq!(granted.expect("a response").status, 201);
    cluster
}

/// Whether the node paces any of these calls, which follow a period without calls.
fn paces(node: &Node, calls: impl FnOnce()) -> bool {
    let paced = || metric(node.addr, "mmapd_http_paced_requests_total").expect("the metric");
    let before = paced();
    stays(PERIOD, "the node is idle", || paced() <= before);
    calls();
    paced() > before
}

/// Sends one request on each connection, and returns the statuses.
fn post(fleet: &mut [Client], target: &str, body: &str) -> Vec<u16> {
    fleet
        .iter_mut()
        .for_each(|it| it.send("POST", target, &[], body.as_bytes()).expect("it is sent"));
    fleet.iter_mut().map(|it| it.receive().expect("a response").status).collect()
}

#[test]
fn only_periodic_calls_with_time_to_spare_are_paced() {
    let cluster = node_with_lease();
    let node = &cluster.nodes[0];
    let mut fleet: Vec<Client> = (0..PROCESSES).map(|_| node.client()).collect();
    let succeeds = |fleet: &mut [Client], target, body| {
        assert_eq!(post(fleet, target, body), vec![200; fleet.len()]);
    };
    assert!(!paces(node, || succeeds(&mut fleet, RENEW, "")), "new connections");
    assert!(!paces(node, || succeeds(&mut fleet[..50], RENEW, "")), "few calls");
    for (target, body) in [(RENEW, ""), ("/v1/txn", "{}")] {
        wait(target, || paces(node, || succeeds(&mut fleet, target, body)).then_some(()));
    }
    let stale_probes = || succeeds(&mut fleet, "/v1/txn?consistency=stale", "{}");
    assert!(!paces(node, stale_probes), "they need no round");
    let urgent_renewals = || {
        node.client().ask("POST", "/v1/leases", &[], br#"{"id":8,"ttl":"1999ms"}"#).unwrap();
        // On a slow machine, the lease expires.
        let statuses = post(&mut fleet, "/v1/leases/8/keepalive", "");
        assert!(statuses.iter().all(|it| matches!(it, 200 | 404)), "{statuses:?}");
    };
    assert!(!paces(node, urgent_renewals), "less than two seconds are left");
}

#[test]
fn renewals_on_the_streams_of_etcds_clients_are_paced() {
    let cluster = node_with_lease();
    let node = &cluster.nodes[0];
    let connections: Vec<Http2> = (0..PROCESSES / 10).map(|_| Http2::to(node.addr)).collect();
    let open = |number: usize| connections[number / 10].stream("Lease/LeaseKeepAlive").unwrap();
    let mut streams: Vec<_> = (0..PROCESSES).map(open).collect();
    let mut renew = || {
        streams.iter_mut().for_each(|it| it.send(&LeaseKeepAliveRequest { id: 7 }));
        for stream in &mut streams {
            assert_eq!(stream.next::<LeaseKeepAliveResponse>().unwrap().ttl, 3600);
        }
    };
    renew();
    wait("a renewal is paced", || paces(node, &mut renew).then_some(()));
}
