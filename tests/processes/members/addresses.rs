//! A member gets a new address, and the address is wrong.

use serde_json::json;

use crate::support::process::{Cluster, free_port, wait};

/// Two of three nodes run. If the leader lost one of them to a mistyped address, nobody could even
/// take the change back.
#[test]
fn a_voter_is_not_sent_to_an_address_where_it_does_not_answer() {
    let mut cluster = Cluster::start(3, "");
    let (leader, _) = cluster.leader_after(0);
    let (off, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.nodes[off].kill();
    let mut client = cluster.nodes[leader].client();
    let mut patch = |at: usize, body: serde_json::Value| {
        let path = format!("/v1/cluster/members/{}", at + 1);
        let reply = client.ask("PATCH", &path, &[], body.to_string().as_bytes());
        reply.expect("an answer")
    };
    let nobody = format!("http://127.0.0.1:{}", free_port());
    let refused = patch(other, json!({"url": nobody}));
    assert_eq!(refused.status, 422, "{}", refused.text());
    assert!(refused.text().contains("nothing responds"), "{}", refused.text());
    let leader_by_name = format!("http://localhost:{}", cluster.nodes[leader].port);
    let refused = patch(other, json!({"url": leader_by_name}));
    assert_eq!(refused.status, 422, "{}", refused.text());
    let who = format!("node {} responds", leader + 1);
    assert!(refused.text().contains(&who), "{}", refused.text());

    // Its own address by another name is right, and so is one of a machine that is still off.
    let by_name = format!("http://localhost:{}", cluster.nodes[other].port);
    assert_eq!(patch(other, json!({"url": by_name})).status, 200);
    assert_eq!(patch(off, json!({"url": nobody})).status, 422);
    assert_eq!(patch(off, json!({"url": nobody, "force": true})).status, 200);
    wait("a write", || {
        let reply = cluster.nodes[other].client().put("after", "x").ok()?;
        matches!(reply.status, 200 | 201).then_some(())
    });
}
