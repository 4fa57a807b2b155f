//! Upgrades from particular releases before the previous one.

use serde_json::{Value as Json, json};

use super::{NEWEST, Release, ctl, finalize, hold, of_released, restart, today, wait_for_rules};
use crate::accounts::{ask, ok, set_secret};
use crate::support::process::{Cluster, wait};
use crate::support::timing::default_timeouts;

#[test]
#[ignore = "runs released binaries: .ci/long older-upgrades"]
fn cluster_settings_wait_for_members_of_an_older_release() {
    default_timeouts();
    let release = Release::named("0.3.0");
    let mut cluster = of_released(release, 3, "");
    let node = &mut cluster.nodes[0];
    node.env.push(("MMAPD_STORAGE__QUOTA".into(), "3GiB".into()));
    restart(node, today());
    assert_eq!(ask(node, "", "GET /v1/settings").json()["missing"], json!([2, 3]));
    assert!(!ask(node, "", "GET /v1/status").text().contains("settings-differ"));
    let change = br#"{"storage.quota": "4GiB"}"#;
    let reply = node.client().ask("PATCH", "/v1/settings?timeout=500ms", &[], change);
    assert!(reply.expect("a response").text().contains("upgrade and start all members first"));
}

#[test]
#[ignore = "runs released binaries: .ci/long older-upgrades"]
fn the_health_of_members_of_an_older_release_is_unknown() {
    default_timeouts();
    let release = Release::named("0.3.0");
    let mut cluster = of_released(release, 3, "");
    restart(&mut cluster.nodes[0], today());
    let health = wait("a result with the leader", || {
        let output = ctl(&cluster).args(["health", "-o", "json"]).output().expect("mmapctl runs");
        assert_eq!(output.status.code(), Some(1));
        let health: Json = serde_json::from_slice(&output.stdout).expect("JSON");
        (health["tolerates"] == 1 && health["verdict"] == "unknown").then_some(health)
    });
    let findings = health["findings"].as_array().expect("findings");
    for (name, member) in [("not-checked", 2), ("not-checked", 3), ("versions-differ", 1)] {
        assert!(findings.iter().any(|it| it["name"] == name && it["member"] == member), "{health}");
    }
}

/// 0.3.0 cannot decode the owner of an operator's lease, and must apply the same entries.
#[test]
#[ignore = "runs released binaries: .ci/long older-upgrades"]
fn leases_of_operators_get_an_owner_once_the_upgrade_is_complete() {
    default_timeouts();
    let release = Release::named("0.3.0");
    let mut cluster = Cluster::new(3, "");
    for node in &mut cluster.nodes {
        set_secret(node);
        node.program = release.binary();
    }
    cluster.start_all();
    let first = &cluster.nodes[0];
    ok(first, "", "PUT /v1/auth/roles/team", json!({"rights": [{"verbs": ["lease"]}]}));
    let [admin, team] = [("admin", "root"), ("team", "team")].map(|(name, role)| {
        ok(first, "", "POST /v1/auth/tokens", json!({"name": name, "roles": [role]}))
    });
    ok(first, "", "PUT /v1/auth", json!({"enabled": true}));
    for (id, upgraded) in (1..).zip([None, Some(0), Some(1), Some(2)]) {
        if let Some(at) = upgraded {
            restart(&mut cluster.nodes[at], today());
        }
        if upgraded == Some(2) {
            wait("the newest feature version", || {
                (ask(&cluster.nodes[0], &admin, "GET /v1/status").json()["rules"] == NEWEST)
                    .then_some(())
            });
        }
        ok(&cluster.nodes[0], &admin, "POST /v1/leases", json!({"id": id, "ttl": "1h"}));
    }
    for node in &cluster.nodes {
        let statuses =
            |token| [1, 2, 3, 4].map(|id| ask(node, token, &format!("GET /v1/leases/{id}")).status);
        assert_eq!(statuses(&admin), [200; 4]);
        assert_eq!(statuses(&team), [200, 200, 200, 404]);
    }
}

#[test]
#[ignore = "runs released binaries: .ci/long older-upgrades"]
fn a_hold_across_two_releases_can_roll_back_to_the_first() {
    default_timeouts();
    let [first, second] = ["0.3.0", "0.4.0"].map(Release::named);
    let mut cluster = of_released(first, 3, "");
    wait_for_rules(&cluster, first.rules);
    for node in &mut cluster.nodes {
        hold(node, true);
        restart(node, second.binary());
    }
    restart(&mut cluster.nodes[0], today());
    wait("finalizing is rejected", || {
        let reply = ask(&cluster.nodes[0], "", "POST /v1/cluster/upgrade");
        reply.text().find("node 3 runs version 0.4.0")
    });
    cluster.nodes.iter_mut().for_each(|node| restart(node, today()));
    cluster.settle();
    for node in &mut cluster.nodes {
        hold(node, false);
        restart(node, first.binary());
    }
    cluster.settle();
}

#[test]
#[ignore = "runs released binaries: .ci/long older-upgrades"]
fn finalize_fails_through_a_member_with_the_previous_binary() {
    default_timeouts();
    let release = Release::named("0.4.0");
    let mut cluster = of_released(release, 3, "");
    wait_for_rules(&cluster, release.rules);
    hold(&mut cluster.nodes[2], true);
    restart(&mut cluster.nodes[2], today());
    let output = finalize(&cluster);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("still held"), "{output:?}");
}
