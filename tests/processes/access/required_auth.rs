//! The cluster stores that clients must authenticate, whatever the files of one member say.

use std::fs;

use rustix::process::Signal;
use serde_json::json;

use crate::access::accounts::{ask, begin, ok, set_file, set_secret, set_tokens};
use crate::support::process::{Cluster, Node, wait, wait_for_newest_rules};
use crate::support::programs::mmapd;

const ADMIN: &str = "the-first-token-of-the-administrator";

fn with_peer_secret(size: u64) -> Cluster {
    let mut cluster = Cluster::new(size, "");
    cluster.nodes.iter_mut().for_each(set_secret);
    cluster
}

/// The status of a read, once the node can serve one.
fn read_status(node: &Node, token: &str) -> u16 {
    wait("a quorum", || Some(ask(node, token, "GET /v1/keys").status).filter(|it| *it != 503))
}

/// Restarts the node with the peer secret and the settings that `configure` adds.
fn restart(node: &mut Node, configure: impl FnOnce(&mut Node)) {
    node.kill();
    node.env.clear();
    set_secret(node);
    configure(node);
    node.start();
}

fn enable(setting: &str) -> impl FnOnce(&mut Node) {
    move |node| node.env.push((format!("MMAPD_AUTH__{setting}"), "true".into()))
}

#[test]
fn one_admin_file_protects_all_members_until_all_opt_out() {
    let mut cluster = with_peer_secret(2);
    set_file(&mut cluster.nodes[0], "ADMIN_TOKEN", ADMIN);
    cluster.start_all();
    for (at, setting) in [(0, "OPEN"), (1, "OPEN"), (0, "OPTIONAL"), (1, "OPTIONAL")] {
        for node in &cluster.nodes {
            assert_eq!(["", ADMIN].map(|it| read_status(node, it)), [401, 200], "{at} {setting}");
        }
        restart(&mut cluster.nodes[at], enable(setting));
    }
    for node in &cluster.nodes {
        wait("the node is open", || (read_status(node, "") == 200).then_some(()));
    }
}

#[test]
fn an_existing_cluster_stores_the_requirement_once_all_members_have_it() {
    let mut cluster = with_peer_secret(2);
    set_tokens(&mut cluster.nodes[0], &["admin"]);
    cluster.start_all();
    let open = &cluster.nodes[1];
    wait_for_newest_rules(open.addr, "");
    let admin = ok(open, "", "POST /v1/auth/tokens", json!({"name": "a", "roles": ["root"]}));
    wait("health reports the open member as a failure", || {
        let health = ask(open, "", "GET /v1/cluster/health").json();
        let mut failures =
            health["findings"].as_array()?.iter().filter(|it| it["severity"] == "failure");
        failures.any(|it| it["name"] == "no-authentication" && it["member"] == 2).then_some(())
    });

    restart(&mut cluster.nodes[1], enable("REQUIRED"));
    wait("the requirement is stored", || {
        cluster
            .nodes
            .iter()
            .find(|node| node.log_tail().contains("stored whether the cluster requires"))
    });
    for node in &mut cluster.nodes {
        restart(node, |_| {});
        assert_eq!(read_status(node, ""), 401);
    }
    assert_eq!(read_status(&cluster.nodes[0], &admin), 200);
    ok(&cluster.nodes[0], &admin, "PUT /v1/auth", json!({"enabled": false}));
    assert_eq!(read_status(&cluster.nodes[0], ""), 200);
}

#[test]
fn a_reload_applies_a_new_admin_token_and_root_password() {
    let mut cluster = Cluster::new(1, "");
    let node = &mut cluster.nodes[0];
    let new = "the-second-token-of-the-administrator";
    let set_files = |node: &mut Node, token, password| {
        set_file(node, "ROOT_PASSWORD", password);
        set_file(node, "ADMIN_TOKEN", token);
    };
    set_files(node, ADMIN, "first horse");
    node.start();
    set_files(node, new, "second horse");
    node.signal(Signal::HUP);
    wait("the new token works", || (read_status(node, new) == 200).then_some(()));
    assert_eq!(read_status(node, ADMIN), 401);
    ok(node, "", "POST /v1/auth/login", json!({"name": "root", "password": "second horse"}));
    let old = json!({"name": "root", "password": "first horse"});
    assert_eq!(begin(node, "", "POST /v1/auth/login", old).receive().unwrap().status, 401);
}

#[test]
fn a_node_without_accounts_does_not_call_the_admin_token_invalid() {
    let mut cluster = with_peer_secret(2);
    for node in &mut cluster.nodes {
        set_file(node, "ADMIN_TOKEN", ADMIN);
        node.spawn();
    }
    let bearer = format!("Bearer {ADMIN}");
    wait("the token works", || {
        let mut client = cluster.nodes[1].client();
        let reply = client.ask("GET", "/v1/keys", &[("Authorization", &bearer)], b"").ok()?;
        assert!(matches!(reply.status, 200 | 503), "{}", reply.text());
        (reply.status == 200).then_some(())
    });
}

#[test]
fn a_backup_stays_readable_on_a_plain_node_with_a_warning() {
    let [mut original, mut copy] = [(); 2].map(|()| Cluster::new(1, ""));
    let (original, copy) = (&mut original.nodes[0], &mut copy.nodes[0]);
    set_file(original, "ADMIN_TOKEN", ADMIN);
    original.start();
    ok(original, ADMIN, "PUT /v1/keys/a", json!(1));
    fs::write(copy.dir.join("backup"), ask(original, ADMIN, "GET /v1/backup").body).unwrap();
    let output =
        mmapd(&copy.dir).args(["restore", "backup", "--config", "node.toml"]).output().unwrap();
    let has_warning =
        String::from_utf8_lossy(&output.stderr).contains("every client has full access");
    assert!(output.status.success() && has_warning, "{output:?}");
    copy.start();
    assert_eq!(ask(copy, "", "GET /v1/keys/a").text(), "1");
}
