//! What a browser of keys needs: counts of folders, searches, revisions, differences, and the
//! caller's rights.

use serde_json::{Value, json};
use settings::Config;

use crate::access::auth::{ask, guarded};
use crate::support::http::Server;
use crate::support::process::wait;

fn send(server: &Server, token: &str, method: &str, target: &str, body: &str) -> Value {
    let reply = ask(server, token, method, target, body);
    assert!(reply.status < 300, "{target}: {}", String::from_utf8_lossy(&reply.body));
    serde_json::from_slice(&reply.body).expect("JSON")
}

/// Writes keys, and returns the last revision.
fn put(server: &Server, pairs: &[(&str, &str)]) -> Value {
    let mut last = Value::Null;
    for (key, value) in pairs {
        last = send(server, "", "PUT", &format!("/v1/keys/{key}"), value);
    }
    last["revision"].take()
}

/// One field of each item of a page.
fn each(page: &Value, pointer: &str) -> Value {
    let items = page["items"].as_array().expect("items").iter();
    items.map(|item| item.pointer(pointer).cloned().unwrap_or_default()).collect()
}

#[test]
fn folders_have_counts_now_and_in_the_past() {
    let server = Server::start(Config::default());
    let then = put(&server, &[("a/1", ""), ("a/x/2", ""), ("b", ""), ("%FF/1", "")]);
    send(&server, "", "DELETE", "/v1/keys?prefix=a/", "");
    put(&server, &[("c/1", ""), ("%FF/1", "again"), ("%FF/2", "")]);
    let groups =
        |more: &str| server.json(&format!("/v1/keys?delimiter=/&counts{more}"))["groups"].take();
    assert_eq!(groups(""), json!([{"prefix": "c/", "keys": 1}, {"prefix_b64": "/y8=", "keys": 2}]));
    assert_eq!(
        groups(&format!("&revision={then}")),
        json!([{"prefix": "a/", "keys": 2}, {"prefix_b64": "/y8=", "keys": 1}])
    );
    assert_eq!(
        groups("&start=%FF/2"),
        json!([{"prefix_b64": "/y8=", "keys": 1}]),
        "within the range"
    );
    assert_eq!(server.ask("GET", "/v1/keys?counts&contains=a").status, 422);
}

#[test]
fn a_search_ignores_case_and_takes_any_bytes() {
    let server = Server::start(Config::default());
    let then = put(
        &server,
        &[
            ("a/Blue", "1"),
            ("b/sea", "1"),
            ("b/sky", "BLUE"),
            ("c", "Gr\u{fc}\u{df}e"),
            ("d%FF", ""),
            ("e", "a.*"),
        ],
    );
    let page = |query: &str| server.json(&format!("/v1/keys?contains={query}"));
    let found = |query: &str| each(&page(query), "/key");
    assert_eq!(found("bLUE"), json!(["a/Blue"]));
    assert_eq!(found("blue&in_values&order=desc"), json!(["b/sky", "a/Blue"]));
    assert_eq!(found("GR%C3%9CSSE&in_values"), json!(["c"]));
    assert_eq!(found(".*&in_values"), json!(["e"]), "the text is no pattern");
    assert_eq!(each(&page("D%FF"), "/key_b64"), json!(["ZP8="]));
    assert_eq!(page("sky&delimiter=/")["prefixes"], json!(["b/"]));
    assert_eq!(page("blue&in_values&count_only")["count"], 2);
    assert_eq!(page("")["count"], 6);
    let next = page("blue&in_values&limit=1")["next"].as_str().expect("more").to_owned();
    put(&server, &[("b/sky", "grey")]);
    assert_eq!(found(&format!("blue&in_values&cursor={next}")), json!(["b/sky"]));
    assert_eq!(found(&format!("grey&in_values&revision={then}")), json!([]));
}

#[test]
fn revisions_are_listed_and_compared_in_both_directions() {
    let server = Server::start(Config::default());
    let then =
        put(&server, &[("f/back", "1"), ("f/changed%26", "1"), ("f/gone", "1"), ("f/same", "1")]);
    let first = put(&server, &[("f/back", "2")]);
    let second = put(&server, &[("other", "2"), ("f/back", "1")]);
    let txn = r#"{"then":[{"put":{"key":"f/changed&","value":"2"}},{"delete":{"key":"f/gone"}},{"put":{"key":"f/new","value":"3"}}]}"#;
    let last = send(&server, "", "POST", "/v1/txn", txn)["revision"].take();

    let newest = server.json("/v1/history?prefix=f/&limit=2");
    assert_eq!(each(&newest, "/revision"), json!([last, second]));
    assert_eq!([each(&newest, "/puts"), each(&newest, "/deletes")], [json!([2, 1]), json!([1, 0])]);
    let older =
        server.json(&format!("/v1/history?prefix=f/&limit=2&before={}", newest["next_before"]));
    assert_eq!(each(&older, "/revision"), json!([first, then]));
    let later = server.json(&format!("/v1/history?prefix=f/&after={then}"));
    assert_eq!(each(&later, "/revision"), json!([first, second, last]));

    let diff = |query: String| server.json(&format!("/v1/diff?prefix=f/&{query}"));
    let since = diff(format!("from={then}"));
    assert_eq!(each(&since, "/from/value"), json!(["1", "1", null]));
    assert_eq!(each(&since, "/to/value"), json!(["2", null, "3"]));
    assert_eq!(each(&diff(format!("from={last}&to={then}")), "/to"), each(&since, "/from"));
    assert_eq!(each(&diff(format!("to={first}")), "/to/key"), json!(["f/back"]));
    assert_eq!(diff("after=z".into())["items"], json!([]));
    let (mut paged, mut next) = (Vec::new(), json!(""));
    while let Some(after) = next.as_str() {
        let mut page = diff(format!("from={then}&limit=1&after={after}"));
        paged.append(page["items"].as_array_mut().expect("items"));
        next = page["next"].take();
    }
    assert_eq!(json!(paged), since["items"]);
    assert_eq!(server.ask("GET", "/v1/diff?from=999").status, 422);
    assert_eq!(server.ask("GET", "/v1/history?before=0").status, 400);
}

#[test]
fn a_forgotten_revision_is_not_compared() {
    let mut config = Config::default();
    config.storage.history = 2;
    config.storage.history_age = std::time::Duration::ZERO;
    let server = Server::start(config);
    let then = put(&server, &[("a", "0")]).as_u64().expect("a number");
    wait("the history is cut", || {
        put(&server, &[("a", "1"); 50]);
        server.json("/v1/history")["oldest_revision"].as_u64().filter(|oldest| *oldest > then)
    });
    for path in ["/v1/diff?from=", "/v1/diff?to=", "/v1/history?after="] {
        assert_eq!(server.ask("GET", &format!("{path}{then}")).status, 410, "{path}");
    }
}

#[test]
fn a_caller_learns_its_rights_and_browses_only_within_them() {
    let server = guarded();
    let who = |token| send(&server, token, "GET", "/v1/whoami", "");
    let rights = json!([{"verbs": ["read", "write"], "prefix": "app/"}]);
    assert_eq!(who("app-token"), json!({"name": "app", "expires_at": null, "rights": rights}));
    assert_eq!(who("")["rights"], json!([{"verbs": ["read"], "prefix": "public/"}]));
    assert_eq!(who("nobody-token")["rights"], json!([]));
    assert_eq!(ask(&server, "over-token", "GET", "/v1/whoami", "").status, 401);
    for path in [
        "diff",
        "diff?prefix=ap",
        "history",
        "keys?contains=app/",
        "cluster/health",
        "cluster/health/node",
        "cluster/load",
        "cluster/status",
    ] {
        assert_eq!(
            ask(&server, "app-token", "GET", &format!("/v1/{path}"), "").status,
            403,
            "{path}"
        );
    }
    for name in ["admin", "app/1", "jobs/1", "zoo"] {
        send(&server, "admin-token", "PUT", &format!("/v1/keys/{name}"), "");
        send(&server, "admin-token", "POST", &format!("/v1/locks/{name}"), r#"{"ttl":"1h"}"#);
    }
    let diff = send(&server, "app-token", "GET", "/v1/diff?prefix=app/&from=0&after=a", "");
    assert_eq!(each(&diff, "/to/key"), json!(["app/1"]));
    let locks = send(&server, "worker-token", "GET", "/v1/locks?prefix=jobs/&after=a", "");
    assert_eq!(each(&json!({"items": locks["locks"]}), "/name"), json!(["jobs/1"]));
}

#[test]
fn a_queue_has_times_and_waiting_in_it_is_no_latency() {
    let server = Server::start(Config::default());
    let take = |body| send(&server, "", "POST", "/v1/locks/jobs", body);
    let time = |text: &Value| api::parse_duration(text.as_str()?);
    let first = take(r#"{"ttl":"1h"}"#);
    std::thread::scope(|scope| {
        scope.spawn(|| take(r#"{"ttl":"1h","wait":"1m","owner":"next"}"#));
        let lock = wait("the second client has waited", || {
            let lock = server.json("/v1/locks?waiting")["locks"][0].take();
            (time(&lock["waiting"][0]["waited"])?.as_secs() >= 5).then_some(lock)
        });
        assert_eq!(lock["queue"], 1);
        assert!(time(&lock["held_for"]) >= time(&lock["waiting"][0]["waited"]), "{lock}");
        send(&server, "", "DELETE", &format!("/v1/locks/jobs?token={}", first["token"]), "");
    });
    let holder = server.json("/v1/locks/jobs")["holder"].take();
    assert!(holder["owner"] == "next" && time(&holder["held_for"]).expect("a time").as_secs() < 5);
    wait("the three writes are counted", || {
        let load = server.json("/v1/cluster/load?last=3m");
        let writes = load["samples"].as_array()?.iter().map(|sample| &sample["writes"]);
        assert!(writes.clone().all(|it| it["p99_ms"].as_f64() < Some(4096.0)), "{load}");
        (writes.filter_map(|it| it["count"].as_u64()).sum::<u64>() == 3).then_some(())
    });
}
