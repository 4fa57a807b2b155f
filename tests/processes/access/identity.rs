//! JWTs and expiring tokens on clusters.

use serde_json::json;
use testing::jwt::SIGNERS;

use crate::access::accounts::{ask, begin, ok, set_tokens};
use crate::support::jwt::{Issuer, binding};
use crate::support::process::{Cluster, Node, wait, wait_for_newest_rules};

fn start(size: u64, settings: &str) -> Cluster {
    let mut cluster = Cluster::new(size, settings);
    cluster.nodes.iter_mut().for_each(|node| set_tokens(node, &["admin"]));
    cluster.start_all();
    cluster
}

fn text(node: &Node, line: &str) -> String {
    ask(node, "admin", line).text()
}

#[test]
fn followers_learn_new_keys_and_restart_without_the_issuer() {
    let (mut cluster, issuer) = (start(3, ""), Issuer::start());
    wait_for_newest_rules(cluster.nodes[0].addr, "admin");
    let is_follower = |node: &&Node| text(node, "GET /v1/status").contains("follower");
    let follower = cluster.nodes.iter().find(is_follower).unwrap();
    ok(follower, "admin", "PUT /v1/auth/issuers/ci", issuer.spec());
    ok(follower, "admin", "PUT /v1/auth/bindings/deploy", binding("job", "root"));
    wait("the first key", || {
        text(follower, "GET /v1/auth/issuers").contains("key-1").then_some(())
    });
    let [old, new] = [SIGNERS[0], SIGNERS[1]].map(|signer| issuer.token(signer));
    let status = |node: &Node, token| ask(node, token, "GET /v1/keys").status;
    assert_eq!(status(follower, &old), 200);

    issuer.publish(&SIGNERS[1..2]);
    assert_eq!(wait("a fetch", || Some(status(follower, &new)).filter(|it| *it != 429)), 200);
    assert!(matches!(status(follower, &old), 401 | 429));

    issuer.respond("/keys", "503 Unavailable", "");
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.start_all();
    for node in &cluster.nodes {
        assert_eq!(status(node, &new), 200);
        wait("a finding", || {
            text(node, "GET /v1/cluster/health").contains("status 503").then_some(())
        });
    }
}

#[test]
fn unknown_keys_do_not_flood_the_log() {
    let (cluster, issuer) = (start(1, ""), Issuer::start());
    let node = &cluster.nodes[0];
    issuer.respond("/keys", "500 Error", "");
    ok(node, "admin", "PUT /v1/auth/issuers/ci", issuer.spec());
    let token = issuer.token(SIGNERS[0]);
    let warnings = || node.log_tail().matches("request completed").count();
    let before = warnings();
    for _ in 0..30 {
        assert_eq!(ask(node, &token, "GET /v1/keys").status, 429);
        let mut login =
            begin(node, "", "POST /v1/auth/login", json!({"name": "a", "password": token}));
        assert_eq!(login.receive().unwrap().status, 429);
    }
    assert_eq!(warnings(), before);
}

#[test]
fn the_use_of_an_expired_token_on_any_member_raises_the_gauge() {
    let cluster = start(2, "");
    let (asked, used) = (&cluster.nodes[0], &cluster.nodes[1]);
    wait_for_newest_rules(asked.addr, "admin");
    let token = ok(asked, "admin", "POST /v1/auth/tokens", json!({"name": "app", "ttl": "24h"}));
    let expect = |gauge: u8, has_advice: bool| {
        wait("the gauge and the advice", || {
            let health = text(asked, "GET /v1/cluster/health");
            let metrics = text(asked, "GET /metrics");
            (health.contains("mmapctl token rotate app") == has_advice
                && metrics.contains(&format!("\nmmapd_expiring_tokens {gauge}\n")))
            .then_some(())
        });
    };
    let is_listed_as_used = || text(asked, "GET /v1/auth/tokens").contains(r#""last_used_at":""#);
    ok(asked, "admin", "POST /v1/auth/tokens/app/extend", json!({"ttl": "1s"}));
    wait("the expiry", || {
        text(asked, "GET /v1/cluster/health").contains("token-expired").then_some(())
    });
    expect(0, true);
    assert!(!is_listed_as_used());
    assert_eq!(ask(used, &token, "GET /v1/whoami").status, 401);
    expect(1, true);
    wait("the last use", || is_listed_as_used().then_some(()));
    ok(asked, "admin", "POST /v1/auth/tokens/app/extend", json!({"ttl": "720h"}));
    expect(0, false);
}
