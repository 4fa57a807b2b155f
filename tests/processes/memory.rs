//! The memory of a node whose load has ended.

use crate::support::process::{Cluster, PATIENCE, wait_at_most};

const KEYS: u64 = 200_000;
const LINES: u64 = 2000;
/// The target for a node at rest, whatever its number of keys.
const AT_REST: u64 = 40_000_000;

#[test]
fn an_idle_node_gives_back_what_its_load_has_taken() {
    let cluster = Cluster::start(1, "");
    let (node, value) = (&cluster.nodes[0], "v".repeat(256));
    let (mut client, mut most) = (node.client().with_timeout(PATIENCE), 0);
    for first in (0..KEYS / LINES).map(|batch| batch * LINES) {
        // Keys that lie far apart change many pages.
        let line = |n| format!(r#"{{"put":{{"key":"{:06}","value":"{value}"}}}}"#, n * 7919 % KEYS);
        let lines: Vec<String> = (first..first + LINES).map(line).collect();
        let kind = [("content-type", "application/x-ndjson")];
        let reply = client.ask("POST", "/v1/batch", &kind, lines.join("\n").as_bytes()).unwrap();
        assert_eq!(reply.status, 200);
        most = most.max(node.anonymous_bytes());
    }
    assert!(most > AT_REST * 3 / 2, "the load took only {most} bytes");
    let has_shrunk = || (node.anonymous_bytes() < AT_REST).then_some(());
    wait_at_most(4 * PATIENCE, "the node gives its memory back", has_shrunk);
    assert_eq!(node.client().read("000001").unwrap().text(), value);
}
