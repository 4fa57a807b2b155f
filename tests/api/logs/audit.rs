//! The audit log: each change once, with its caller and its outcome, and what happens when it cannot
//! be written.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use credentials::auth::Hash;
use rustix::process::Signal;
use serde_json::{Value as Json, json};

use crate::support::process::{Cluster, Node, Reply, wait};
use crate::support::programs::isolated;

const SECRET: &str = "a-secret-of-nodes-with-enough-characters";

/// Nodes that know two tokens: `admin` may do everything, `app` may write below `app/`.
pub(crate) fn guarded(size: u64, settings: &str) -> Cluster {
    let mut cluster = Cluster::new(size, "");
    let token = |name: &str| {
        let hash = Hash::of(name.as_bytes());
        format!("[[tokens]]\nname = \"{name}\"\nsha256 = \"{hash}\"\nroles = [\"{name}\"]\n")
    };
    let all = r#"["read", "write", "lease", "lock", "observe", "operate"]"#;
    let roles = format!(
        "[[roles]]\nname = \"admin\"\nrights = [{{ verbs = {all} }}]\n\
         [[roles]]\nname = \"app\"\nrights = [{{ verbs = [\"write\"], prefix = \"app/\" }}]\n"
    );
    for node in &cluster.nodes {
        let tokens = roles.clone() + &token("admin") + &token("app");
        fs::write(node.dir.join("tokens.toml"), tokens).expect("a file");
        fs::write(node.dir.join("secret"), SECRET).expect("a file");
        node.tune("\n[auth]\ntokens = \"tokens.toml\"\npeer_secret = \"secret\"\n");
        node.tune(&format!("\n[log]\naudit = \"audit.json\"\n{settings}"));
    }
    cluster.start_all();
    cluster
}

pub(crate) fn ask(
    node: &Node,
    token: &str,
    request: (&str, &str),
    more: &[(&str, &str)],
    body: &str,
) -> Reply {
    let bearer = format!("Bearer {token}");
    let mut headers = vec![("Authorization", bearer.as_str()), ("Request-Id", "mine")];
    headers.extend(more);
    let reply = node.client().ask(request.0, request.1, &headers, body.as_bytes());
    reply.expect("an answer")
}

/// The lines of a file, of which the last may be half written.
fn lines(path: &Path) -> Vec<Json> {
    let text = fs::read_to_string(path).unwrap_or_default();
    text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
}

/// Waits for so many lines. The node answers without waiting for them.
pub(crate) fn told(path: &Path, count: usize) -> Vec<Json> {
    wait("the lines are written", || Some(lines(path)).filter(|lines| lines.len() >= count))
}

/// Who did what to which keys, and how it ended.
fn summary(line: &Json) -> String {
    let text = |name: &str| line[name].as_str().unwrap_or("-").to_owned();
    ["caller", "verb", "start", "outcome", "why"].map(text).join(" ")
}

#[test]
fn each_change_is_told_once_with_its_caller_and_its_outcome() {
    let cluster = guarded(2, "");
    let leader = wait("a leader", || {
        let is_leader = |node: &&Node| {
            ask(node, "admin", ("GET", "/readyz?role=leader"), &[], "").status == 200
        };
        cluster.nodes.iter().find(is_leader)
    });
    let follower = cluster.nodes.iter().find(|node| node.id != leader.id).expect("two");
    let ask = |token, method, target, headers: &[(&str, &str)], body: &str| {
        ask(follower, token, (method, target), headers, body).status
    };
    let once = [("Idempotency-Key", "k")];
    assert_eq!(ask("app", "PUT", "/v1/keys/app/a%00", &[], "1"), 201);
    assert_eq!(ask("app", "GET", "/v1/keys/app/a%00", &[], ""), 403);
    assert_eq!(ask("app", "DELETE", "/v1/keys?prefix=other", &[], ""), 403);
    assert_eq!(ask("admin", "PUT", "/v1/keys/b", &[("If-Match", "\"99\"")], "1"), 412);
    assert_eq!(ask("admin", "PUT", "/v1/keys/b", &once, "1"), 201);
    assert_eq!(ask("admin", "PUT", "/v1/keys/b", &once, "1"), 201);
    let put = |key: &str| json!([{"put": {"key": key, "value": "1"}}]);
    let txn =
        json!({"if": [{"key": "b", "exists": false}], "then": put("then"), "else": put("else")});
    assert_eq!(ask("admin", "POST", "/v1/txn", &[], &txn.to_string()), 200);
    let batch = "{\"put\":{\"key\":\"c\",\"value\":\"1\",\"if_none_match\":\"*\"}}\n\
                 {\"put\":{\"key\":\"b\",\"value\":\"1\",\"if_none_match\":\"*\"}}\n";
    assert_eq!(ask("admin", "POST", "/v1/batch", &[], batch), 200);
    // The leader changes the members, and the follower knows who wanted it.
    let learner = r#"{"id":9,"url":"http://127.0.0.1:9","role":"learner"}"#;
    assert_eq!(ask("admin", "POST", "/v1/cluster/members", &[], learner), 201);
    assert_eq!(ask("admin", "DELETE", "/v1/cluster/members/9", &[], ""), 200);
    assert_eq!(ask("admin", "DELETE", "/v1/cluster/members/9", &[], ""), 404);
    assert_eq!(ask("wrong", "PUT", "/v1/keys/b", &[], "1"), 401);

    let want = [
        "app write app/a\\x00 done -",
        "app read app/a\\x00 - -",
        "app write other - -",
        "admin write b not_done precondition-failed",
        "admin write b done -",
        "admin write b done -",
        "admin write else done -",
        "admin write c done -",
        "admin write b not_done precondition-failed",
        "admin operate  done -",
        "admin operate  done -",
        "admin operate  not_done not-found",
        "- - - - unknown credentials",
    ];
    let path = follower.dir.join("audit.json");
    let all = told(&path, want.len());
    assert_eq!(all.iter().map(summary).collect::<Vec<_>>(), want);
    let replayed: Vec<_> = all
        .iter()
        .enumerate()
        .filter(|(_, line)| line["replayed"] == true)
        .map(|(at, _)| at)
        .collect();
    assert_eq!(replayed, [5], "the second answer is that of the first request");
    assert_eq!(all[10]["path"], "/v1/cluster/members/9");
    for line in &all {
        assert_eq!((&line["request_id"], &line["level"]), (&"mine".into(), &"INFO".into()));
        assert_eq!(line["allowed"], line["outcome"].is_string(), "{line}");
        let text = |name: &str| line[name].as_str().expect("text");
        assert!(text("remote").starts_with("127.0.0.1:") && text("timestamp").ends_with('Z'));
        assert!(text("method").len() > 2 && text("route").starts_with("/v1/"));
    }
    assert!(!fs::read_to_string(&path).expect("a file").contains("wrong"), "no token is told");
    assert_eq!(lines(&leader.dir.join("audit.json")), Vec::<Json>::new());
}

#[test]
fn refusals_that_repeat_share_a_line() {
    let cluster = guarded(1, "");
    let node = &cluster.nodes[0];
    for _ in 0..50 {
        assert_eq!(ask(node, "wrong", ("PUT", "/v1/keys/a"), &[], "1").status, 401);
        assert_eq!(ask(node, "app", ("PUT", "/v1/keys/a"), &[], "1").status, 403);
    }
    let path = node.dir.join("audit.json");
    assert!(told(&path, 2).iter().all(|line| line["repeated"].is_null()));
    node.signal(Signal::TERM);
    let all = told(&path, 4);
    let counts: Vec<_> = all.iter().map(|line| &line["repeated"]).collect();
    assert_eq!(counts, [&Json::Null, &Json::Null, &json!(49), &json!(49)]);
}

#[test]
fn the_file_may_be_moved_away() {
    let cluster = guarded(1, "");
    let node = &cluster.nodes[0];
    let path = node.dir.join("audit.json");
    let put = || assert!(ask(node, "admin", ("PUT", "/v1/keys/a"), &[], "1").status < 300);
    let moved = |name: &str| {
        let to = node.dir.join(name);
        fs::rename(&path, &to).expect("a file");
        to
    };
    put();
    told(&path, 1);
    let first = moved("first");
    put();
    told(&path, 1);
    // The signal of log rotation is heard also while the settings are wrong.
    moved("second");
    node.tune("levle = \"info\"\n");
    node.signal(Signal::HUP);
    wait("there is a new file", || path.exists().then_some(()));
    put();
    told(&path, 1);
    assert_eq!(lines(&first).len(), 1);
    let mode = fs::metadata(&path).expect("a file").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}

/// The path of a new pipe, for the settings of a node.
fn pipe(dir: &Path) -> PathBuf {
    let path = dir.join("pipe");
    let made = isolated("mkfifo").arg(&path).status().expect("coreutils");
    assert!(made.success());
    path
}

fn has_alarm(node: &Node) -> bool {
    let status = node.status().expect("an answer");
    let metrics = node.client().get("/metrics").expect("an answer").text();
    let is_raised = status["alarms"] == json!(["audit"]);
    assert!(is_raised || status["alarms"] == json!([]), "{status}");
    is_raised && metrics.contains("mmapd_alarm{alarm=\"audit\"} 1")
}

/// A node alone with these lines about its logs.
fn alone(settings: impl Fn(&Node) -> String) -> Cluster {
    let mut cluster = Cluster::new(1, "");
    let node = &cluster.nodes[0];
    node.tune(&format!("\n[log]\n{}", settings(node)));
    cluster.start_all();
    cluster
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /dev/full")]
fn a_full_disk_stops_nobody_and_raises_an_alarm() {
    let cluster = alone(|_| "audit = \"/dev/full\"\n".into());
    let node = &cluster.nodes[0];
    let mut client = node.client();
    // More lines than may wait.
    let key = "k".repeat(4000);
    for _ in 0..600 {
        assert!(client.put(&key, "1").expect("an answer").status < 300);
    }
    assert!(has_alarm(node));
    wait("the log tells of it", || {
        let text = node.log_tail();
        (text.contains("the audit log cannot be written") && text.contains("No space"))
            .then_some(())
    });
    let metrics = client.get("/metrics").expect("an answer").text();
    let dropped =
        metrics.lines().find_map(|line| line.strip_prefix("mmapd_audit_dropped_lines_total "));
    assert!(dropped.is_some_and(|count| count != "0"), "{dropped:?}");
}

#[test]
fn no_change_goes_unrecorded_if_the_settings_say_so() {
    let cluster = alone(|node| {
        let path = pipe(&node.dir);
        format!("audit = {path:?}\naudit_required = true\n")
    });
    let node = &cluster.nodes[0];
    let mut client = node.client();
    wait("nobody reads the pipe", || has_alarm(node).then_some(()));
    let batch = "{\"put\":{\"key\":\"a\",\"value\":\"1\"}}\n";
    for (method, target, body) in [
        ("PUT", "/v1/keys/a", "1"),
        ("DELETE", "/v1/keys?all=true", ""),
        ("POST", "/v1/txn", r#"{"then":[{"put":{"key":"a","value":"1"}}]}"#),
        ("POST", "/v1/leases", r#"{"ttl":"30s"}"#),
        ("POST", "/v1/locks/a", r#"{"ttl":"30s"}"#),
        ("POST", "/v1/admin/compact", ""),
        ("POST", "/set/a", "value=1"),
        ("POST", "/v1/batch", batch),
    ] {
        let reply = client.ask(method, target, &[], body.as_bytes()).expect("an answer");
        let text = reply.text();
        assert!(text.contains("\"code\":\"not-audited\""), "{method} {target}: {text}");
        assert!(text.contains("\"outcome\":\"not_applied\""), "{text}");
        assert_eq!(reply.status, if target == "/v1/batch" { 200 } else { 503 });
    }
    for target in ["/v1/keys?count_only=true", "/v1/leases", "/v1/locks"] {
        assert_eq!(client.get(target).expect("an answer").status, 200, "reads go on");
    }
    let read = r#"{"then":[{"get":{"key":"a"}}]}"#;
    assert_eq!(client.ask("POST", "/v1/txn", &[], read.as_bytes()).expect("an answer").status, 200);

    let reader = File::open(node.dir.join("pipe")).expect("a pipe");
    wait("changes are possible again", || {
        (client.put("b", "1").expect("an answer").status == 201).then_some(())
    });
    let is_it = |line: &std::io::Result<String>| {
        line.as_ref()
            .is_ok_and(|line| line.contains("\"start\":\"b\"") && line.contains("\"done\""))
    };
    assert!(BufReader::new(reader).lines().any(|line| is_it(&line)));
    wait("the alarm ends", || (!has_alarm(node)).then_some(()));
}

#[test]
fn calls_of_etcd_are_checked_and_told_like_the_others() {
    let cluster = guarded(1, "");
    let node = &cluster.nodes[0];
    let post =
        |token, path, body: Json| ask(node, token, ("POST", path), &[], &body.to_string()).json();
    // `app/1`, `app/2` and `a`.
    let [one, two, foreign] =
        ["YXBwLzE=", "YXBwLzI=", "YQ=="].map(|key| json!([{"request_put": {"key": key}}]));
    let nested = |other| json!({"success": [{"request_txn": {"success": one, "failure": other}}]});
    assert_eq!(post("app", "/v3/kv/txn", nested(two))["succeeded"], true);
    assert_eq!(
        post("app", "/v3/kv/txn", nested(foreign))["error"],
        "etcdserver: permission denied"
    );
    assert_eq!(post("", "/v3/auth/authenticate", json!({"password": "guess"}))["code"], 3);
    let lines: Vec<_> = told(&node.dir.join("audit.json"), 3).iter().map(summary).collect();
    assert_eq!(lines, ["app write app/1 done -", "app write a - -", "- - - - unknown credentials"]);
}

#[test]
fn each_change_names_its_object_in_both_apis() {
    let cluster = guarded(1, "");
    let node = &cluster.nodes[0];
    let path = node.dir.join("audit.json");
    let mut count = 0;
    let mut check = |request: &str, body: Json, want: &str| {
        let reply =
            ask(node, "admin", request.split_once(' ').expect("a method"), &[], &body.to_string());
        count += 1;
        let all = told(&path, count);
        assert_eq!(all.len(), count, "{request} writes one line: {all:?}");
        let line = ["action", "object", "outcome"]
            .map(|name| all[count - 1][name].as_str().unwrap_or("-"));
        let body: Json = serde_json::from_slice(&reply.body).unwrap_or_default();
        let id = body.pointer("/results/0/lease/id").unwrap_or(&body["id"]).to_string();
        assert_eq!(line.join(" "), want.replace("ID", &id), "{request}: {body}");
    };
    check("POST /v1/leases", json!({"ttl": "1h"}), "grant lease ID done");
    check("POST /v1/txn", json!({"then": [{"lease": {"ttl": "1h"}}]}), "grant lease ID done");
    check("POST /v3/lease/grant", json!({"TTL": 600, "ID": 471}), "grant lease 471 done");
    check("POST /v1/leases/keepalive", json!({"ids": [471, 99]}), "renew lease 471, 99 done");
    check("POST /v3/lease/keepalive", json!({"ID": 471}), "renew lease 471 done");
    check("POST /v3/lease/revoke", json!({"ID": 471}), "revoke lease 471 done");
    check("DELETE /v1/leases/471", json!({}), "revoke lease 471 not_done");
    for (action, name) in [("ACTIVATE", "raise"), ("DEACTIVATE", "clear")] {
        let alarm = json!({"action": action, "alarm": "NOSPACE", "memberID": 1});
        check(
            "POST /v3/maintenance/alarm",
            alarm,
            &format!("{name} alarm NOSPACE of member 1 done"),
        );
    }
    check(
        "POST /v3/kv/compaction",
        json!({"revision": 1}),
        "compact history before revision 1 done",
    );
    check("DELETE /v1/history?before=0", json!({}), "compact history before revision 0 done");
    let url = "http://127.0.0.1:9";
    let learner = json!({"peerURLs": [url], "isLearner": true});
    check(
        "POST /v3/cluster/member/add",
        learner,
        &format!("add member 2 as learner at {url} done"),
    );
    check(
        "PATCH /v1/cluster/members/2",
        json!({"role": "voter"}),
        "update member 2 as voter not_done",
    );
    check("POST /v3/cluster/member/remove", json!({"ID": 2}), "remove member 2 done");
    check("POST /v1/cluster/leader", json!({"to": 1}), "transfer leadership to member 1 done");
    check("PUT /v1/cluster/witness", json!({}), "enable witness not_done");
    check("DELETE /v1/cluster/witness", json!({}), "disable witness done");
    check("POST /v3/maintenance/defragment", json!({}), "defragment member 1 done");
    check("POST /v1/admin/scrub", json!({}), "scrub member 1 done");
    check("GET /v1/backup", json!({}), "backup member 1 done");
    check("POST /v3/maintenance/snapshot", json!({}), "backup member 1 done");
}
