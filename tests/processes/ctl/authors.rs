//! Who changed a key: the field `by`, the column `BY`, and `history --prefix`.

use etcd_proto::messages::{PutRequest, PutResponse};
use serde_json::{Value, json};

use super::support::etcd::{Http2, message};
use super::support::process::{Cluster, Node, wait, wait_for_newest_rules};
use super::terminal::on_terminal;
use super::{Ctl, FAILURE, USAGE, text};
use crate::access::accounts::{ask, begin, ok, set_secret, set_tokens};

/// The reason and the caller of a key's last change.
fn last(node: &Node, token: &str, key: &str) -> Value {
    let page = ask(node, token, &format!("GET /v1/history/{key}")).json();
    json!([page["items"][0]["reason"], page["items"][0]["by"]])
}

/// The rows of a table, with single spaces, and without revisions and times.
fn rows(table: &str) -> Vec<String> {
    let row = |line: &str| {
        let words = line.split_whitespace().skip(1).filter(|word| !word.ends_with('Z'));
        words.collect::<Vec<_>>().join(" ")
    };
    table.lines().skip(1).map(row).collect()
}

#[test]
fn every_api_records_its_caller_through_a_follower() {
    let mut cluster = Cluster::new(3, "");
    cluster.nodes.iter_mut().for_each(set_secret);
    cluster.start_all();
    let follower = &cluster.nodes[(cluster.leader_after(0).0 + 1) % 3];
    wait_for_newest_rules(follower.addr, "");
    ok(follower, "", "PUT /v1/keys/anonymous", json!(1));
    let token = ok(follower, "", "POST /v1/auth/tokens", json!({"name": "ci", "roles": ["root"]}));
    let account = json!({"name": "Zo\u{eb}", "password": "right", "roles": ["root"]});
    ok(follower, "", "POST /v1/auth/users", account);
    ok(follower, "", "PUT /v1/auth", json!({"enabled": true}));
    let login = json!({"name": "Zo\u{eb}", "password": "right"});
    let user = ok(follower, "", "POST /v1/auth/login", login);
    let put = |key| json!({"put": {"key": key, "value": "1"}});
    ok(follower, &user, "PUT /v1/keys/user", json!(1));
    ok(follower, "the-nodes-of-this-test-share-this-secret", "PUT /v1/keys/member", json!(1));
    ok(follower, &token, "PUT /v1/keys/rest", json!(1));
    ok(follower, &token, "POST /v1/txn", json!({"then": [put("txn")]}));
    assert_eq!(
        begin(follower, &token, "POST /v1/batch", put("batch")).receive().unwrap().status,
        200
    );
    ok(follower, &token, "POST /v3/kv/put", json!({"key": "Z2F0ZXdheQ=="}));
    ok(follower, &user, "PUT /v1/keys/deleted", json!(1));
    ok(follower, &token, "DELETE /v1/keys/deleted", Value::Null);
    ok(follower, &token, "POST /v1/leases", json!({"id": 7, "ttl": "1h"}));
    ok(follower, &token, "POST /v3/lock/lock", json!({"name": "bG9jaw==", "lease": 7}));

    let bearer = format!("Bearer {token}");
    let form = [("Authorization", &*bearer), ("Content-Type", "application/x-www-form-urlencoded")];
    let legacy = follower.client().ask("POST", "/set/legacy", &form, b"value=1");
    assert_eq!(legacy.unwrap().status, 200);
    let mut grpc = Http2::to(follower.addr);
    grpc.headers.push(("token", token.clone()));
    grpc.call::<PutResponse>("KV/Put", &message::<PutRequest>(json!({"key": "grpc"}))).unwrap();
    // The retry by another caller changes nothing, so the first one stays the author.
    for caller in [&token, &user] {
        let headers = [("Authorization", &*format!("Bearer {caller}")), ("Idempotency-Key", "a")];
        let reply = follower.client().ask("PUT", "/v1/keys/retried", &headers, b"1");
        assert_eq!(reply.unwrap().status, 201);
    }

    for node in &cluster.nodes {
        for key in
            ["rest", "txn", "batch", "gateway", "deleted", "lock/7", "legacy", "grpc", "retried"]
        {
            assert_eq!(last(node, &token, key), json!(["request", "ci"]), "{key}");
        }
        assert_eq!(last(node, &token, "user"), json!(["request", "Zo\u{eb}"]));
        assert_eq!(last(node, &token, "member"), json!(["request", "peer"]));
        assert_eq!(last(node, &token, "anonymous"), json!(["request", null]));
    }
    grpc.headers = vec![("authorization", bearer)];
    let mut watch = grpc.open("GET", "/v1/watch?key=rest&from_revision=1").unwrap();
    watch.finish(bytes::Bytes::new());
    let events = text(&watch.until(Some(b"\"by\":\"ci\"")));
    assert!(events.contains(r#""reason":"request","by":"ci""#), "{events}");
}

#[test]
fn history_and_diff_show_who_changed_a_prefix() {
    let mut cluster = Cluster::new(1, "[limits]\nlist_items = 2\n");
    set_tokens(&mut cluster.nodes[0], &["admin", "ann", "bob"]);
    cluster.start_all();
    let node = &cluster.nodes[0];
    let ctl = Ctl::of(&cluster);
    let says = |line: &str| ctl.says(&line.split(' ').collect::<Vec<_>>());
    let json = |line: &str| ctl.json(&line.split(' ').collect::<Vec<_>>());

    // More keys than one entry deletes at once.
    let put =
        |nth| format!("{}\n", json!({"put": {"key": format!("app/x/{nth:04}"), "value": ""}}));
    let batch: String = (0..3000).map(put).collect();
    let headers = [("Authorization", "Bearer ann")];
    let written = node.client().ask("POST", "/v1/batch", &headers, batch.as_bytes()).unwrap();
    assert!(written.text().contains(r#""applied":3000"#));
    says("--token=ann put app/color blue");
    says("--token=admin lease grant 1h --id=7");
    says("--token=admin put app/leased 1 --lease=7");
    let start = json("--token=admin put app/xenon 1")["revision"].to_string();
    says("--token=bob del --prefix app/x/");
    says("--token=bob put app/color red");
    says("--token=admin put secret 1");
    says("--token=admin lease revoke 7");
    says("--token=ann touch app/xenon --ttl 1ms");
    wait("the key expires", || (last(node, "ann", "app/xenon")[0] == "ttl").then_some(()));

    let listing = ctl.run(&["--token=ann", "history", "--prefix", "app/", "--limit=5"]);
    assert_eq!(
        rows(&text(&listing.stdout)),
        [
            "delete app/xenon (expired)",
            "delete app/leased (lease ended)",
            "put app/color bob",
            "delete 3000 app/x/0000 .. app/x/2999 bob",
            "put app/xenon admin",
        ]
    );
    assert!(text(&listing.stderr).contains(&format!("--before {start}")), "{listing:?}");
    let older = says(&format!("--token=ann history --prefix app/ --limit=1 --before {start}"));
    assert_eq!(rows(&older), ["put app/leased admin"]);
    // Only the keys with the prefix count.
    let part = &json("--token=ann history --prefix app/x/29 --at=0s")["changes"][0];
    assert_eq!(
        json!([part["deletes"], part["key"], part["last_key"], part["by"]]),
        json!([100, "app/x/2900", "app/x/2999", "bob"])
    );
    assert_eq!(rows(&says("--token=ann history --prefix app/none")), [""; 0]);

    let watch = format!("--token=ann watch --key=app/color --key=app/xenon --after={start} -n2");
    let changes = |lines: String| -> Vec<String> {
        lines.lines().filter_map(|it| Some(it.split_once(' ')?.1.to_owned())).collect()
    };
    assert_eq!(changes(says(&watch)), ["put app/color red", "delete app/xenon"]);
    let attributed = ["put app/color red (by bob)", "delete app/xenon"];
    assert_eq!(changes(says(&format!("{watch} --show-author"))), attributed);
    if cfg!(target_os = "linux") {
        assert_eq!(changes(on_terminal(&ctl, &watch)), attributed);
    }
    let events = ctl.json_lines(&watch.split(' ').collect::<Vec<_>>());
    let by: Vec<_> = events.iter().map(|it| it["changes"][0].get("by")).collect();
    assert_eq!(by, [Some(&json!("bob")), None]);

    assert_eq!(rows(&says("--token=ann history app/color")), ["put 2 red bob", "put 1 blue ann"]);
    assert_eq!(json("--token=ann history app/x/1500")["changes"][0]["by"], "bob");
    for (prefix, want) in [
        ("app/color", "app/color blue red bob"),
        ("app/x/2999", "app/x/2999 - bob"),
        ("app/leased", "app/leased 1 - (lease ended)"),
        ("app/xenon", "app/xenon 1 - (expired)"),
    ] {
        assert_eq!(rows(&says(&format!("--token=ann diff {prefix} --revision {start}"))), [want]);
    }
    assert_eq!(json(&format!("--token=ann diff app/color --revision {start}"))["by"], "bob");
    let earlier = json(&format!("--token=ann diff app/color --revision 0 --to {start}"));
    assert_eq!(earlier["by"], "ann");

    for prefix in ["", "app", "secret"] {
        let (code, why) = ctl.fails(&["--token=ann", "history", "--prefix", prefix]);
        assert!(code == FAILURE && why.contains("no read permission"), "{why}");
    }
    assert_eq!(ctl.fails(&["--token=ann", "history", "--prefix"]).0, USAGE);
}
