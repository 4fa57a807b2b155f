//! Tables of valid and invalid input for locks, range deletes and batches.

use serde_json::{Value, json};

use crate::support::http::Server;
use settings::Config;
use state::KEY_MAX;

/// Returns the status, and the first line of the body.
fn post(server: &Server, path: &str, body: &str) -> (u16, Value) {
    let mut connection = server.connect();
    let head = format!("POST {path} HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n", body.len());
    connection.send(format!("{head}\r\n{body}").as_bytes());
    let reply = connection.reply(false).expect("a response");
    let line = reply.body.split(|&byte| byte == b'\n').next().expect("a line");
    (reply.status, serde_json::from_slice(line).expect("JSON"))
}

fn batch_line(server: &Server, line: &str) -> Value {
    let (status, result) = post(server, "/v1/batch", line);
    assert_eq!(status, 200, "{line}: {result}");
    result
}

#[test]
fn lock_listing_continues_after_a_name_with_every_byte() {
    let server = Server::start(Config::default());
    let name: String = (0..=u8::MAX).map(|byte| format!("%{byte:02X}")).collect();
    for (suffix, owner) in [("", "first"), ("%00", "second")] {
        let request = json!({"ttl": 60, "owner": owner}).to_string();
        assert_eq!(post(&server, &format!("/v1/locks/{name}{suffix}"), &request).0, 200);
    }
    let first = server.json("/v1/locks?limit=1");
    assert!(first["locks"][0].to_string().contains("\"first\""), "{first}");
    let next = first["next"].as_str().expect("a second page");
    let second = server.json(&format!("/v1/locks?limit=1&after={next}"));
    assert!(second["locks"][0].to_string().contains("\"second\""), "{second}");
}

#[test]
fn lock_request_needs_either_a_ttl_or_a_lease() {
    let server = Server::start(Config::default());
    assert_eq!(post(&server, "/v1/leases", r#"{"ttl":50,"id":7}"#).0, 201);
    for (name, request, ttl) in [
        ("text", r#"{"ttl":"30s"}"#, "30s"),
        ("number", r#"{"ttl":30}"#, "30s"),
        ("lease", r#"{"lease":7,"wait":"1s"}"#, "50s"),
    ] {
        let (status, lock) = post(&server, &format!("/v1/locks/{name}"), request);
        assert_eq!(status, 200, "{request}: {lock}");
        let lease = server.json(&format!("/v1/leases/{}", lock["lease"]));
        assert_eq!(lease["ttl"], ttl, "{request}: {lease}");
    }
    assert_eq!(post(&server, "/v1/locks/limits", r#"{"ttl":"1s","wait":"1m"}"#).0, 200);
    for invalid in [
        "{}",
        r#"{"ttl":"30s","lease":7}"#,
        r#"{"ttl":"999ms"}"#,
        r#"{"ttl":0}"#,
        r#"{"ttl":30,"wait":1,"stay_queued":true}"#,
        r#"{"lease":7,"stay_queued":true}"#,
        r#"{"ttl":"30s","wait":"60001ms"}"#,
        r#"{"ttl":"30s","wait":"long"}"#,
        r#"{"ttl":"30s","name":"x"}"#,
    ] {
        assert_eq!(post(&server, "/v1/locks/free", invalid).0, 400, "{invalid}");
    }
}

#[test]
fn unbounded_range_delete_needs_all() {
    let server = Server::start(Config::default());
    let keys = ["0", "a", "ab", "b", "c"];
    let delete = |query: &str| {
        let puts = keys.map(|key| json!({"put": {"key": key, "value": ""}}).to_string());
        batch_line(&server, &puts.join("\n"));
        let status = server.ask("DELETE", &format!("/v1/keys?{query}")).status;
        let exists = |key: &&str| server.ask("GET", &format!("/v1/keys/{key}")).status == 200;
        (status, Vec::from_iter(keys.into_iter().filter(exists)).join(" "))
    };
    for (query, remaining) in [
        ("prefix=a", "0 b c"),
        ("start=a&end=c&all=false", "0 c"),
        ("prefix=&start=a&end=c", "0 c"),
        ("all=true", ""),
        ("prefix=&start=&end=&all=true", ""),
        ("start=a&all=true", "0"),
        ("end=c&all=true", "c"),
    ] {
        assert_eq!(delete(query), (200, remaining.into()), "{query}");
    }
    for invalid in [
        "",
        "prefix=",
        "start=",
        "start=&end=",
        "start=a",
        "start=a&end=",
        "end=c",
        "all=false",
        "prefix=a&start=b",
        "prefix=a&end=b",
        "prefix=a&all=true",
        "start=a&end=b&all=true",
    ] {
        assert_eq!(delete(invalid), (400, keys.join(" ")), "{invalid}");
    }
}

#[test]
fn every_field_of_a_batch_line_takes_effect() {
    let server = Server::start(Config::default());
    let created = batch_line(&server, r#"{"put":{"key_b64":"/w==","value":""}}"#);
    let mut put = json!({"put": {
        "key_b64": "/w==", "value": "AAE=", "encoding": "base64", "content_type": "x/y", "ttl": "1h",
        "if_match": [1000, created["revision"]], "if_none_match": "*",
    }});
    assert_eq!(batch_line(&server, &put.to_string())["status"], 412, "the key exists");
    put["put"]["if_none_match"] = json!([1000]);
    assert_eq!(batch_line(&server, &put.to_string())["status"], 200);
    assert_eq!(batch_line(&server, &put.to_string())["status"], 412, "the revision has changed");

    let reply = server.ask("GET", "/v1/keys/%FF");
    assert_eq!((reply.header("content-type"), &reply.body[..]), (Some("x/y"), &[0, 1][..]));
    assert_eq!(server.json("/v1/keys")["items"][0]["ttl"], "1h");
    assert_eq!(batch_line(&server, r#"{"delete":{"key_b64":"/w=="}}"#)["deleted"], 1);
}

#[test]
fn malformed_batch_lines_differ_from_rejected_ones() {
    let mut config = Config::default();
    config.limits.value = 4;
    let server = Server::start(config);
    let status = |line: &str| batch_line(&server, line)["status"].take();
    for line in [
        "[]",
        "\"put\"",
        r#"{"put":{"key":"a","value":"1"}} x"#,
        r#"{"put":{"key":"a"}}"#,
        r#"{"put":{"value":"1"}}"#,
        r#"{"put":{"key":"","value":"1"}}"#,
        r#"{"put":{"key":"a","key_b64":"YQ==","value":"1"}}"#,
        r#"{"put":{"key_b64":"?","value":"1"}}"#,
        r#"{"put":{"key":"a","value":1}}"#,
        r#"{"put":{"key":"a","value":"1","colour":"x"}}"#,
        r#"{"put":{"key":"a","value":"1","encoding":"hex"}}"#,
        r#"{"put":{"key":"a","value":"1","encoding":"base64"}}"#,
        r#"{"put":{"key":"a","value":"1","content_type":"a\nb"}}"#,
        r#"{"put":{"key":"a","value":"1","ttl":"soon"}}"#,
        r#"{"put":{"key":"a","value":"1","ttl":"1s","lease":1}}"#,
        r#"{"put":{"key":"a","value":"1","if_match":"7"}}"#,
        r#"{"put":{"key":"a","value":"1","if_match":7}}"#,
        r#"{"put":{"key":"a","value":"1"},"delete":{"key":"a"}}"#,
        r#"{"delete":{"key":"a","value":"1"}}"#,
        r#"{"get":{"key":"a"}}"#,
    ] {
        assert_eq!(status(line), 400, "{line}");
    }
    assert_eq!(status(r#"{"put":{"key":"a","value":"12345"}}"#), 413);
    assert_eq!(status(r#"{"put":{"key":"a","value":"1","lease":0}}"#), 404);
    let long = format!(r#"{{"delete":{{"key":"{}"}}}}"#, "k".repeat(KEY_MAX + 1));
    assert_eq!(status(&long), 414);
    let tags = vec!["1"; 1025].join(",");
    assert_eq!(status(&format!(r#"{{"delete":{{"key":"a","if_match":[{tags}]}}}}"#)), 422);
}
