//! Cluster events and the advice for incidents, on real nodes.

use std::fs;

use serde_json::{Value as Json, json};
use state::{PREVIOUS_RULES, RULES};

use super::support::process::{Cluster, Node, wait, wait_for_newest_rules};
use super::{Ctl, NOT_FOUND, USAGE};
use crate::access::accounts::{ask, begin, ok, set_tokens};
use crate::backups::continuous::{Fixture, has, run};
use crate::support::released::restore_version;

const ACKNOWLEDGE: &str = "POST /v1/cluster/events/acknowledge";
const CONFIG: [&str; 4] = ["--config", "node.toml", "--config", "../tuning.toml"];

/// Each event as `kind by author: detail`.
fn events(node: &Node) -> Vec<String> {
    let listing = wait("the events", || {
        ask(node, "admin", "GET /v1/cluster/events").json()["events"].as_array().cloned()
    });
    let line = |event: &Json| {
        let [kind, by, detail] =
            ["kind", "by", "detail"].map(|it| event[it].as_str().unwrap_or("-"));
        format!("{kind} by {by}: {detail}")
    };
    listing.iter().map(line).collect()
}

fn finding(node: &Node, name: &str) -> Option<Json> {
    let health = ask(node, "admin", "GET /v1/cluster/health").json();
    health["findings"].as_array().expect("findings").iter().find(|it| it["name"] == name).cloned()
}

#[test]
fn changes_through_a_follower_name_their_author_and_no_secret() {
    let mut cluster = Cluster::new(3, "[cluster]\nhold_upgrade = true\n");
    cluster.nodes.iter_mut().for_each(|node| set_tokens(node, &["admin", "app"]));
    cluster.start_all();
    let [leader, follower, _] = &cluster.nodes[..] else { unreachable!() };
    ok(leader, "admin", "POST /v1/cluster/leader", json!({"to": leader.id}));
    ok(follower, "admin", "PATCH /v1/settings", json!({"storage.quota": "3GiB"}));
    ok(follower, "admin", ACKNOWLEDGE, json!({}));

    ok(follower, "admin", "POST /v1/cluster/upgrade", Json::Null);
    for _ in 0..2 {
        ok(follower, "admin", "PATCH /v1/settings", json!({"storage.quota": "4GiB"}));
    }
    let secret = json!({"backup.url": "s3://user:hunter2@bucket"});
    assert_eq!(
        begin(follower, "admin", "PATCH /v1/settings", secret).receive().unwrap().status,
        422
    );
    ok(follower, "admin", "PATCH /v1/cluster/members/3", json!({"role": "learner"}));
    let forged = [("Authorization", "Bearer admin"), ("Mmapd-Author", "app")];
    leader.client().ask("DELETE", "/v1/cluster/members/3", &forged, b"").unwrap();
    assert_eq!(
        events(follower),
        [
            r#"settings-changed by admin: set storage.quota to "3GiB""#,
            &format!(
                "upgraded by admin: activated feature version {} (was {})",
                RULES.0, PREVIOUS_RULES.0
            ),
            r#"settings-changed by admin: set storage.quota to "4GiB" (was "3GiB")"#,
            "members-changed by admin: made node 3 a learner",
            "members-changed by admin: removed node 3",
        ]
    );
    assert_eq!(ask(follower, "app", "GET /v1/cluster/events").status, 403);
    assert_eq!(ask(follower, "app", ACKNOWLEDGE).status, 403);
    assert_eq!(ask(follower, "admin", "GET /v1/cluster/events?limit=0").status, 400);

    let ctl = Ctl { endpoints: vec![format!("http://{}", follower.addr)] };
    cluster.nodes[0].kill();
    has(&ctl.says(&["events", "--token=admin", "--consistency=stale"]), "removed node 3");
}

#[test]
fn restore_on_three_nodes_is_one_incident_until_it_is_acknowledged() {
    let old = Fixture::start(1, "");
    old.ctl(&["settings", "set", "storage.quota=3GiB"], 0);
    let revision = old.archived(old.put("k", "1")).to_string();
    let mut cluster = Cluster::new(3, "");
    let restore = ["restore", "--from", &old.url, "--revision", &revision];
    for node in &cluster.nodes {
        run(&node.dir, &[&restore[..], &CONFIG].concat(), 0);
    }
    cluster.start_all();
    let node = &cluster.nodes[0];
    let advice = wait("the advice", || finding(node, "restored"));
    has(advice["observed"].as_str().unwrap(), &format!("restored to revision {revision} (20"));
    assert_eq!(advice["command"], "mmapctl events ack 2");
    let sample = r#"mmapd_incident{name="restored"} 1"#;
    wait("the metric", || ask(node, "", "GET /metrics").text().contains(sample).then_some(()));

    let ctl = Ctl::of(&cluster);
    has(&ctl.says(&["events"]), "open");
    assert_eq!(ctl.fails(&["events", "ack", "3"]).0, NOT_FOUND);
    assert_eq!(ctl.fails(&["events", "ack", "x"]).0, USAGE);
    assert_eq!(ctl.says(&["events", "ack", "1"]), "no incident to acknowledge\n");
    has(&ctl.says(&["events", "ack"]), "acknowledged event 2: restored");
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.start_all();
    for node in &cluster.nodes {
        let [replayed, restored, acknowledged] = events(node).try_into().unwrap();
        assert_eq!(events(old.node()), [replayed]);
        has(&restored, "restored by mmapd restore: ");
        assert_eq!(acknowledged, "acknowledged by -: incidents up to event 2");
        assert_eq!(finding(node, "restored"), None);
    }
}

#[test]
fn restore_of_an_older_feature_version_is_reported() {
    let mut cluster = Cluster::new(1, "");
    restore_version(6, &cluster.nodes[0].dir, &CONFIG);
    cluster.start_all();
    let node = &cluster.nodes[0];
    wait_for_newest_rules(node.addr, "");
    wait("the advice", || finding(node, "restored"));
    let upgraded = format!("upgraded by -: activated feature version {} (was 6)", RULES.0);
    assert_eq!(events(node)[0], upgraded);
}

#[test]
fn lost_restore_points_outlast_their_alarm_and_a_restart() {
    let mut it = Fixture::start(1, "verify_interval = '200ms'");
    let lose_full_backup = |it: &Fixture| {
        let revision = it.archived(it.put("k", "1"));
        it.objects("full").iter().for_each(|path| fs::remove_file(path).expect("a file"));
        it.until("a new full backup", |status| {
            status["ranges"][0]["from_revision"].as_u64() > Some(revision)
        });
    };
    lose_full_backup(&it);
    it.cluster.nodes[0].kill();
    it.cluster.start_all();
    it.archived(it.put("k", "2"));
    let [loss] = events(it.node()).try_into().unwrap();
    has(&loss, "can no longer be restored");
    has(&it.ctl(&["health"], 0), "advice: restore-points-lost");

    it.ctl(&["events", "ack", "1"], 0);
    assert_eq!(finding(it.node(), "restore-points-lost"), None);
    lose_full_backup(&it);
    assert_eq!(
        finding(it.node(), "restore-points-lost").unwrap()["command"],
        "mmapctl events ack 3"
    );
}
