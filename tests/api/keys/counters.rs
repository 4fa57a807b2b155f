//! Increments: the route, the step of a transaction, the Rust client and `mmapctl`.

#![expect(clippy::unwrap_used, reason = "in a test a panic is the message")]

use std::time::Duration;

use client::{Counted, Op, OpResult};
use serde_json::{Value, json};

use crate::support::process::{Cluster, Node, wait_for_newest_rules};
use crate::support::programs::{code_and_text, mmapctl};
use crate::tls::runtime;

fn start(size: u64) -> Cluster {
    let cluster = Cluster::start(size, "");
    wait_for_newest_rules(cluster.nodes[0].addr, "");
    cluster
}

fn ask(node: &Node, request: &str, headers: &[(&str, &str)], body: &str) -> (u16, Value) {
    let (method, path) = request.split_once(' ').unwrap();
    let reply = node.client().ask(method, path, headers, body.as_bytes()).unwrap();
    (reply.status, reply.json())
}

fn increment(node: &Node, key: &str, body: &str) -> (u16, Value) {
    ask(node, &format!("POST /v1/increment/{key}"), &[], body)
}

fn stored(node: &Node, key: &str) -> Value {
    ask(node, &format!("GET /v1/keys/{key}"), &[("Accept", "application/json")], "").1
}

#[test]
fn a_counter_is_an_ordinary_key_that_keeps_its_lifetime_and_type() {
    let cluster = start(3);
    for (node, value) in cluster.nodes.iter().zip(1..) {
        let (status, done) = increment(node, "orders/next", "");
        assert_eq!(
            (status, &done["key"], &done["value"]),
            (200, &json!("orders/next"), &json!(value))
        );
    }
    let node = &cluster.nodes[1];
    assert_eq!(increment(node, "?key=a/../b", r#"{"by":-2}"#).1["key"], "a/../b");
    assert_eq!(node.client().read("orders/next").unwrap().text(), "3");
    assert_eq!(stored(node, "orders/next")["content_type"], "application/json");
    assert_eq!(increment(node, "orders/next", r#"{"ttl":"1h"}"#).1["ttl"], "1h");

    let lease = ask(node, "POST /v1/leases", &[], r#"{"ttl":"1h"}"#).1["id"].clone();
    ask(
        node,
        &format!("PUT /v1/keys/seats?lease={lease}"),
        &[("Content-Type", "text/plain")],
        " 041\r\n",
    );
    assert_eq!(increment(node, "seats", "\n").1["lease"], lease);
    let seats = stored(node, "seats");
    assert_eq!((&seats["value"], &seats["content_type"]), (&json!("42"), &json!("text/plain")));

    ask(node, "PUT /v1/keys/large", &[], "9007199254740990");
    assert_eq!(increment(node, "large", "null").1.get("value_text"), None);
    assert_eq!(increment(node, "large", r#"{"by":2}"#).1["value_text"], "9007199254740993");
}

#[test]
fn a_failed_bound_changes_nothing_and_is_replayed() {
    let cluster = start(1);
    let node = &cluster.nodes[0];
    let limited = |name: &str, ttl: &str| {
        let body = json!({"max": 1, "ttl": ttl}).to_string();
        ask(node, "POST /v1/increment/limit", &[("Idempotency-Key", name)], &body)
    };
    assert_eq!([(); 2].map(|()| limited("first", "1h").1["value"].clone()), [1, 1]);
    let (status, problem) = limited("second", "9h");
    assert_eq!(
        (status, &problem["reason"], &problem["key"]),
        (412, &json!("bound"), &json!("limit"))
    );
    let left = problem["ttl"].as_str().and_then(api::parse_duration).unwrap();
    assert!(problem["value"] == 1 && left <= Duration::from_hours(1), "{problem}");
    assert_eq!(increment(node, "limit", r#"{"by":-1}"#).1["value"], 0);
    assert_eq!(limited("second", "9h").0, 412);

    let sale = json!({
        "then": [{"put": {"key": "sold", "value": "7"}}, {"increment": {"key": "stock", "by": -1, "min": 0}}],
        "else": [{"put": {"key": "else", "value": ""}}],
    });
    assert_eq!(ask(node, "POST /v1/txn", &[], &sale.to_string()).0, 412);
    assert!(["sold", "stock", "else"].iter().all(|key| stored(node, key)["status"] == 404));
    increment(node, "stock", "");
    let (_, done) = ask(node, "POST /v1/txn", &[], &sale.to_string());
    assert_eq!(done["results"][1]["increment"]["value"], 0);
    assert_eq!(stored(node, "sold")["mod_revision"], done["revision"]);
}

#[test]
fn bad_input_gets_its_reason_and_changes_nothing() {
    let cluster = start(1);
    let node = &cluster.nodes[0];
    ask(node, "PUT /v1/keys/text", &[], "1.5");
    let (_, last) = ask(node, "PUT /v1/keys/full", &[], &i64::MAX.to_string());
    let twice = |other: Value| json!({"then": [{"increment": {"key": "n"}}, other]}).to_string();
    for (path, body, status, detail) in [
        ("increment/n", r#"{"by":1.5}"#.to_owned(), 400, "1.5"),
        ("increment/n", r#"{"by":"1"}"#.into(), 400, "string"),
        ("increment/n", r#"{"by":-1,"min":null}"#.into(), 400, "null"),
        ("increment/n", "5".into(), 400, "a JSON object"),
        ("txn", r#"{"then":[{"increment":{"key":"n","by":null}}]}"#.into(), 400, "null"),
        ("increment/n", r#"{"step":1}"#.into(), 400, "step"),
        ("increment/n", r#"{"by":9007199254740992}"#.into(), 400, "2^53"),
        ("increment/n", r#"{"min":2,"max":1}"#.into(), 400, "min must not be above max"),
        ("increment/n", r#"{"ttl":"0s"}"#.into(), 400, "ttl"),
        ("increment/n?by=2", String::new(), 400, "by"),
        ("increment/text", String::new(), 422, "not a decimal integer"),
        ("increment/full", String::new(), 422, "overflow"),
        ("txn", twice(json!({"increment": {"key": "n"}})), 422, "twice"),
        ("txn", twice(json!({"delete": {"prefix": "n"}})), 422, "twice"),
        ("txn", twice(json!({"increment": {"key": "text"}})), 422, "\"text\""),
    ] {
        let (got, problem) = ask(node, &format!("POST /v1/{path}"), &[], &body);
        assert!(
            got == status && problem["detail"].as_str().unwrap().contains(detail),
            "{body}: {problem}"
        );
    }
    assert_eq!(ask(node, "POST /v1/increment/n", &[("If-Match", "*")], "").0, 400);
    assert_eq!(
        ask(node, "POST /v1/increment/n", &[("Mmapd-Fence", "a;1")], "").1["reason"],
        "fence"
    );
    assert_eq!(ask(node, "GET /v1/keys", &[], "").1["revision"], last["revision"]);
    ask(node, "PUT /v1/quotas/storage?prefix=n", &[], r#"{"keys":0}"#);
    assert_eq!(increment(node, "n", "").1["code"], "over-quota");
}

#[test]
fn the_client_and_mmapctl_count() {
    let cluster = start(1);
    let url = format!("http://{}", cluster.nodes[0].addr);
    let client = client::Client::builder([&url]).build().unwrap();
    runtime().block_on(async {
        let increment = client.increment("a/../n", 2).max(3).ttl(Duration::from_hours(1));
        let first = increment.clone().await.unwrap();
        assert!(matches!(first, Counted::Incremented { value: 2, written, .. } if written.created));
        let second = increment.await.unwrap();
        assert!(matches!(second, Counted::BoundFailed { value: 2, ttl: Some(_), .. }));
        let txn = client.txn().then(Op::increment("a/../n", -2).min(0)).then(Op::get("a/../n"));
        let results = txn.clone().commit().await.unwrap().results;
        assert!(matches!(&results[..], [OpResult::Put(_), OpResult::Get { items, .. }] if items[0].value == "0"));
        assert!(txn.commit().await.unwrap_err().is("precondition-failed"));
    });
    for (args, code, text) in [
        (&["incr", "c"][..], 0, "1\n"),
        (&["incr", "c", "-3", "--min", "-2"], 0, "-2\n"),
        (&["incr", "c", "-1", "--min=-2"], 4, "the counter is at -2"),
        (&["incr", "c", "0.5"], 2, "0.5"),
        (&["incr", "c", "-o=json"], 0, r#""value":-1"#),
        (&["txn", "incr c 5 max=4", "get c"], 0, "get: c 4"),
        (&["txn", "incr c max=4", "put d 1"], 4, "bound"),
    ] {
        let (got, said) = code_and_text(mmapctl(&url).args(args));
        assert!(got == Some(code) && said.contains(text), "{args:?}: {got:?} {said}");
    }
}

#[test]
fn a_session_is_touched_and_saved_through_any_node() -> Result<(), client::Error> {
    let cluster = start(3);
    let hour = Duration::from_hours(1);
    for node in &cluster.nodes {
        let client = client::Client::new([format!("http://{}", node.addr)])?.scoped("sessions/");
        runtime().block_on(async {
            assert_eq!(client.touch("1", Some(hour)).prev().await?, None);
            assert!(client.put("1", "").keep_lifetime().await.unwrap_err().is("not-found"));
            client.put("1", "cart").ttl(hour).await?;
            let entry = client.touch("1", Some(3 * hour)).prev().await?.unwrap();
            assert!(
                entry.key == "1" && entry.value == "cart" && entry.ttl > Some(2 * hour),
                "{entry:?}"
            );
            Ok::<_, client::Error>(())
        })?;
        let save = || {
            code_and_text(mmapctl(node.addr).args(["put", "sessions/1", "new", "--keep-lifetime"]))
        };
        assert_eq!(save().0, Some(0));
        assert!(stored(node, "sessions/1")["ttl"].is_string());
        node.client().delete("sessions/1").unwrap();
        assert_eq!(save().0, Some(3));
    }
    Ok(())
}

#[test]
fn a_follower_forwards_the_request_of_a_page_instead_of_redirecting_it() {
    let cluster = start(3);
    crate::support::process::wait("a follower redirects only what has no origin", || {
        let node = &cluster.nodes[(cluster.leader_after(0).0 + 1) % 3];
        let origin = format!("http://{}", node.addr);
        let status = |headers: &[(&str, &str)]| {
            node.client().ask("GET", "/v1/keys?redirect=true", headers, b"").unwrap().status
        };
        (status(&[("Origin", &origin)]) == 200 && status(&[]) == 307).then_some(())
    });
}
