//! Something between two nodes swallows what goes over the connections that are open, as a proxy or a
//! firewall does that lost its memory. New connections work. Or connections lead to the wrong node.
#![expect(clippy::unwrap_used, reason = "clippy does not see that helpers of tests are tests")]

use std::fs;

use crate::support::process::{Cluster, Node, wait};
use crate::support::proxy::{Backend, Proxy};

/// Three nodes that reach each other through proxies. Node 1 leads.
pub(crate) fn behind_proxies(tuning: &str) -> (Cluster, Vec<Proxy>) {
    let mut cluster = Cluster::new(3, tuning);
    let proxies: Vec<Proxy> = cluster.nodes.iter().map(|node| Proxy::start(node.addr)).collect();
    let url = |port: u16| format!("http://127.0.0.1:{port}\"");
    for (node, own) in cluster.nodes.iter().zip(&proxies) {
        let path = node.dir.join("node.toml");
        let mut text = fs::read_to_string(&path).unwrap();
        for (peer, proxy) in cluster.nodes.iter().zip(&proxies) {
            text = text.replace(&url(peer.port), &url(proxy.address.port()));
        }
        let advertise = format!("advertise = \"{}\nlisten", url(own.address.port()));
        fs::write(path, text.replace("listen", &advertise)).unwrap();
    }
    cluster.start_all();
    let moved = cluster.nodes[0].client().ask("POST", "/v1/cluster/leader", &[], br#"{"to":1}"#);
    assert_eq!(moved.unwrap().status, 200);
    cluster.settle();
    (cluster, proxies)
}

/// The bytes that the peer has acknowledged must not extend the timeout.
#[test]
fn a_member_whose_connections_hang_gets_new_ones() {
    let (cluster, proxies) = behind_proxies("");
    for _ in 0..24 {
        assert!(cluster.nodes[0].client().put("large", vec![b'x'; 1 << 20]).unwrap().status < 300);
    }
    cluster.settle();
    proxies[2].hang_open_connections();
    assert_eq!(cluster.nodes[0].client().put("color", "blue").unwrap().status, 201);
    let held = || cluster.nodes[2].client().get("/v1/keys/color?consistency=stale").ok();
    wait("node 3 has the write", || held().filter(|it| it.text() == "blue"));
    assert_eq!(cluster.leader_after(0).0, 0, "and it has disturbed nobody");
}

/// As when pods restart with each other's addresses, and DNS follows later.
#[test]
fn a_connection_to_the_wrong_node_is_not_reused() {
    let (mut cluster, proxies) = behind_proxies("");
    let point = |cluster: &Cluster, shift: usize| {
        for (at, proxy) in proxies.iter().enumerate() {
            proxy.switch(Backend::Node(cluster.nodes[(at + shift) % 3].addr));
        }
    };
    cluster.nodes.iter_mut().for_each(Node::kill);
    point(&cluster, 1);
    cluster.nodes.iter_mut().for_each(Node::spawn);
    for node in &cluster.nodes {
        wait("each peer is reported as the wrong node", || {
            let detail = node.client().get("/readyz").ok()?.text();
            (detail.matches("another node responds").count() == 2).then_some(())
        });
    }
    point(&cluster, 0);
    cluster.start_all();
    assert_eq!(cluster.nodes[2].client().put("color", "blue").unwrap().status, 201);
}
