//! Readiness beside voters that lack `/v1/raft/reach`, as releases before 0.5.0 do.

use crate::support::process::{Node, free_port};
use crate::support::proxy::Proxy;

#[test]
fn a_follower_does_not_wait_for_a_voter_that_lacks_the_route() {
    let dir = tempfile::tempdir().unwrap();
    let ports = [(); 2].map(|()| free_port());
    let proxies = ports.map(|port| Proxy::start(([127, 0, 0, 1], port).into()));
    proxies.iter().for_each(|proxy| proxy.misspell("/v1/raft/reach"));
    let urls = proxies.each_ref().map(|proxy| proxy.url().replace("127.0.0.1", "localhost"));
    let mut nodes = [0, 1].map(|at| {
        let id = (at + 1).to_string();
        let args = ["--id", &id, "--port", &ports[at].to_string(), "--advertise", &urls[at]];
        let mut node = Node::new(at as u64 + 1, ports[at], &dir.path().join(&id), &args);
        node.env.push(("MMAPD_PEERS".into(), format!("1={},2={}", urls[0], urls[1]).into()));
        node.env.push(("MMAPD_CLUSTER__AUTOMATIC".into(), "true".into()));
        node.spawn();
        node
    });
    nodes.iter_mut().for_each(Node::wait_ready);
    // A follower that waits for the whole 45 s sends about 180 requests.
    let requests: usize = proxies.iter().map(Proxy::misspellings).sum();
    assert!((1..50).contains(&requests), "{requests} requests");
}
