//! Cluster settings through `mmapctl` and the REST API, and the reload of a node's own.

use std::fs;

use credentials::auth::Hash;
use rustix::process::Signal;
use serde_json::{Value as Json, json};

use super::support::process::{Cluster, Node, wait, wait_for_newest_rules};
use super::{Ctl, FAILURE, USAGE, text};
use crate::access::accounts::{ask, begin, ok, set_tokens};

const PUBLIC_KEY: &str = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p";

/// Nodes with an audit log, and the tokens `admin`, `operator` and `app`. None has started yet.
fn guarded(size: u64) -> Cluster {
    let mut cluster = Cluster::new(size, "[log]\naudit = 'audit'\n");
    let operator = format!(
        "[[roles]]\nname = 'operator'\nrights = [{{ verbs = ['observe', 'operate'] }}]\n\
         [[tokens]]\nname = 'operator'\nsha256 = '{}'\nroles = ['operator']\n",
        Hash::of(b"operator")
    );
    for node in &mut cluster.nodes {
        set_tokens(node, &["admin", "app"]);
        fs::write(node.dir.join("TOKENS"), read(node, "TOKENS") + &operator).expect("a file");
    }
    cluster
}

fn read(node: &Node, file: &str) -> String {
    fs::read_to_string(node.dir.join(file)).expect(file)
}

/// The arguments of `mmapctl settings`.
fn settings<'a>(token: &'a str, line: &'a str) -> Vec<&'a str> {
    ["--token", token, "settings"].into_iter().chain(line.split(' ')).collect()
}

fn listed(node: &Node, name: &str) -> Json {
    let listing = ask(node, "operator", "GET /v1/settings").json();
    let mut all = listing["settings"].as_array().expect("a listing").iter();
    all.find(|setting| setting["name"] == name).expect(name).clone()
}

fn has_alarm(node: &Node, alarm: &str) -> bool {
    let status = ask(node, "operator", "GET /v1/status").json();
    status["alarms"].as_array().expect("a status").contains(&json!(alarm))
}

#[test]
fn stored_limits_apply_on_all_members_without_a_restart() {
    let mut cluster = guarded(3);
    cluster.start_all();
    wait_for_newest_rules(cluster.nodes[0].addr, "operator");
    let ctl = Ctl::of(&cluster);
    let put = |node: &Node| begin(node, "app", "PUT /v1/keys/app/a", json!(1)).receive();
    let status_of_put = |node: &Node| put(node).expect("a response").status;
    let first = put(&cluster.nodes[0]).expect("a response").revision().expect("a revision");
    ok(&cluster.nodes[0], "app", "PUT /v1/keys/app/large", json!("x".repeat(2 << 20)));

    let changed = ctl.says(&settings("operator", "set storage.quota 1024KiB"));
    assert_eq!(changed, "SETTING        SOURCE   VALUE\nstorage.quota  cluster  1MiB\n");
    cluster.nodes[2].kill();
    assert_eq!(ctl.json(&settings("operator", "list"))["missing"], json!([3]));
    cluster.start_all();
    for node in &cluster.nodes {
        wait("the lower quota", || has_alarm(node, "quota").then_some(()));
        assert_eq!(status_of_put(node), 507);
        assert!(ask(node, "operator", "GET /metrics").text().contains("db_quota_bytes 1048576\n"));
    }
    // A full database accepts the change, and the same node accepts writes immediately.
    ok(&cluster.nodes[1], "operator", "PATCH /v1/settings", json!({"storage.quota": null}));
    assert_eq!(status_of_put(&cluster.nodes[1]), 200);
    assert_eq!(listed(&cluster.nodes[0], "storage.quota")["source"], "default");

    let read_old = |node| ask(node, "app", &format!("GET /v1/keys/app/a?revision={first}")).status;
    assert_eq!(read_old(&cluster.nodes[0]), 200);
    let limits = json!({"storage.history": 1, "storage.history_age": "0s"});
    ok(&cluster.nodes[0], "operator", "PATCH /v1/settings", limits);
    for node in &cluster.nodes {
        wait("a shorter history", || {
            assert_eq!(status_of_put(node), 200);
            (read_old(node) == 410).then_some(())
        });
    }
}

#[test]
fn members_that_disagree_raise_an_alarm_until_a_value_is_stored() {
    let mut cluster = guarded(3);
    // The first two differ only in their spelling.
    cluster.nodes[0].tune("[backup]\nretention = '168h'\n");
    cluster.nodes[2].env.push(("MMAPD_BACKUP__RETENTION".into(), "1d".into()));
    cluster.start_all();
    wait_for_newest_rules(cluster.nodes[0].addr, "operator");
    let ctl = Ctl::of(&cluster);
    wait("the alarm", || cluster.nodes.iter().find(|node| has_alarm(node, "settings-differ")));

    let listing = ctl.run(&settings("operator", "list"));
    let table = text(&listing.stdout).split_whitespace().collect::<Vec<_>>().join(" ");
    for row in ["file (node 1) 7d", "default (node 2) 7d", "environment (node 3) 1d"] {
        assert!(table.contains(&format!("backup.retention {row}")), "{table}");
    }
    let warnings = text(&listing.stderr);
    assert!(warnings.contains("disagree about backup.retention"), "{warnings}");
    assert_eq!(warnings.lines().count(), 1, "{warnings}");

    for (line, differs) in [("set backup.retention=30d", false), ("unset backup.retention", true)] {
        ctl.says(&settings("admin", line));
        for node in &cluster.nodes {
            assert_eq!(listed(node, "backup.retention")["members"][2]["value"], "1d");
            assert_eq!(has_alarm(node, "settings-differ"), differs, "{line}");
        }
    }
    let logged = r#"setting=backup.retention members=[(1, "7d"), (2, "7d"), (3, "1d")]"#;
    wait("the log line", || read(&cluster.nodes[1], "stderr.log").find(logged));
}

#[test]
fn invalid_and_unauthorized_changes_store_nothing_and_reveal_no_secret() {
    let mut cluster = guarded(1);
    cluster.start_all();
    let ctl = Ctl::of(&cluster);
    let node = &cluster.nodes[0];
    let before = ctl.json(&settings("operator", "list"));
    let encrypt = format!("set backup.encrypt_to={PUBLIC_KEY}");
    for (token, line, code, cause) in [
        ("admin", "set storage.qouta=3GiB", FAILURE, "did you mean storage.quota?"),
        ("admin", "unset retention", FAILURE, "did you mean backup.retention?"),
        ("admin", "set raft.tick=5ms", FAILURE, "each node's config file"),
        ("admin", "set backup.credentials=keys", FAILURE, "each node's config file"),
        ("admin", "set storage.history=5 storage.quota=3G", FAILURE, "ambiguous"),
        ("admin", "set storage.quota=1KiB", FAILURE, "storage.quota: 1KiB is too small"),
        ("admin", "set storage.quota=1TiB", FAILURE, "storage.map_max"),
        ("admin", "set backup.interval=1ms", FAILURE, "at least 100ms"),
        ("admin", "set backup.encrypt_to=nonsense", FAILURE, "age1"),
        ("admin", "set backup.encrypt_to=AGE-SECRET-KEY-1HUNTER2", FAILURE, "never stored"),
        ("admin", "set backup.interval=AGE-SECRET-KEY-1HUNTER2", FAILURE, "never stored"),
        ("admin", "set backup.endpoint=http://me:HUNTER2@127.0.0.1:1", FAILURE, "never stored"),
        ("admin", "set AGE-SECRET-KEY-1HUNTER2 backup.encrypt_to", FAILURE, "section.key"),
        ("admin", "set storage.quota", USAGE, "NAME=VALUE"),
        ("admin", "set storage.history=1 storage.history=2", USAGE, "twice"),
        ("app", "list", FAILURE, "observe permission"),
        ("app", "set storage.history=5", FAILURE, "operate permission"),
        ("operator", "set backup.url=", FAILURE, "needs all permissions"),
        ("operator", "unset backup.region", FAILURE, "needs all permissions"),
        ("operator", &encrypt, FAILURE, "needs all permissions"),
        ("operator", "set backup.retention=1d", FAILURE, "needs all permissions"),
    ] {
        let (exit, error) = ctl.fails(&settings(token, line));
        assert!(exit == code && error.contains(cause), "{line}: {exit:?} {error}");
        assert!(!error.contains("HUNTER2"), "{error}");
    }
    for body in [json!([]), json!("HUNTER2"), json!({"storage.history": [1]})] {
        let reply = begin(node, "admin", "PATCH /v1/settings", body).receive().expect("a response");
        assert!(reply.status == 400 && !reply.text().contains("HUNTER2"), "{}", reply.text());
    }
    assert_eq!(ctl.json(&settings("operator", "list")), before);

    ctl.says(&settings("operator", "set backup.retention=30d backup.interval=5s"));
    ctl.says(&settings("admin", &encrypt));
    let stored = ctl.json(&settings("admin", "set backup.url="));
    let empty = json!({"name": "backup.url", "value": "", "source": "cluster", "members": []});
    assert_eq!(stored["settings"], json!([empty]));
    wait("the audit line", || read(node, "audit").find(r#"settings backup.url = \"\"""#));
    assert!(!(read(node, "audit") + &read(node, "stderr.log")).contains("HUNTER2"));
}

#[test]
fn a_reload_names_each_changed_setting_that_needs_a_restart() {
    let mut cluster = Cluster::new(1, "");
    let node = &mut cluster.nodes[0];
    // The node lowers `limits.connections`, which is no change to its files.
    node.limit_files("-n 1024");
    node.start();
    node.tune("[backup]\nretention = '1d'\n[watch]\nrecent = '1MiB'\n[http]\nhosts = 'a'\n");
    node.signal(Signal::HUP);
    wait("the reload", || read(node, "stderr.log").find("configuration reloaded"));
    let log = read(node, "stderr.log");
    let named = log.lines().filter_map(|line| line.split_once("after a restart setting="));
    assert_eq!(
        named.map(|(_, name)| name).collect::<Vec<_>>(),
        ["backup.retention", "watch.recent"]
    );
}
