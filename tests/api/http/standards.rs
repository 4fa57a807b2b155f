//! HTTP as its standards and other programs mean it: bodies that are parts or compressed, refusals
//! before the body, heads that are too large, types that are weighed, and caches.

use settings::Config;

use crate::support::http::{Connection, Reply, Server};

fn ask(server: &Server, head: &str, body: &str) -> Reply {
    let mut connection = server.connect();
    let length = body.len();
    let head = format!("{head}\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n{body}");
    connection.send(head.as_bytes());
    connection.reply(false).expect("an answer")
}

fn problem(reply: &Reply) -> serde_json::Value {
    assert_eq!(reply.header("content-type"), Some("application/problem+json"), "{}", reply.line);
    serde_json::from_slice(&reply.body).expect("JSON")
}

#[test]
fn what_is_a_part_or_compressed_replaces_no_value() {
    let server = Server::start(Config::default());
    assert_eq!(ask(&server, "PUT /v1/keys/a HTTP/1.1", "whole value").status, 201);
    for (method, path) in [
        ("PUT", "/v1/keys/a"),
        ("PATCH", "/v1/keys/a"),
        ("POST", "/v1/txn"),
        ("POST", "/v1/batch"),
        ("POST", "/v1/leases"),
        ("POST", "/v1/locks/a"),
        ("POST", "/set/a"),
        ("PUT", "/v1/admin/log"),
    ] {
        let start = format!("{method} {path} HTTP/1.1\r\n");
        // As `curl -C 6 -T file` sends it.
        let part = ask(&server, &format!("{start}Content-Range: bytes 6-10/11"), "value");
        assert_eq!(part.status, 400, "{method} {path}");
        assert!(problem(&part)["detail"].as_str().is_some_and(|it| it.contains("partial")));
        let packed = ask(&server, &format!("{start}Content-Encoding: gzip"), "\u{1f}");
        assert_eq!(packed.status, 415, "{method} {path}");
        assert_eq!(packed.header("accept-encoding"), Some("identity"));
    }
    assert_eq!(server.ask("GET", "/v1/keys/a").body, b"whole value");
}

/// The client sends the body after the head, as most libraries do.
#[test]
fn a_refusal_before_the_body_ends_the_connection_and_says_so() {
    let server = Server::start(Config::default());
    let refused = |target: &str, body: &str| {
        let mut connection = server.connect();
        let head = format!("PUT {target} HTTP/1.1\r\nHost: localhost\r\n");
        connection.send(format!("{head}{body}").as_bytes());
        let reply = connection.reply(false).expect("an answer");
        (connection, reply.status, reply.header("connection") == Some("close"))
    };
    let (_, status, closes) = refused("/v1/keys/a?typo=1", "Content-Length: 1\r\n\r\n");
    assert_eq!((status, closes), (400, true), "the body is still to come");
    let chunked = "Transfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n";
    let (_, status, closes) = refused("/v1/keys/a?typo=1", chunked);
    assert_eq!((status, closes), (400, true), "hyper does not look for the last chunk");
    // What has arrived is skipped, and a body that was read is no reason to close.
    for (target, body, want) in [
        ("/v1/keys/a?typo=1", "Content-Length: 1\r\n\r\nx", 400),
        ("/v1/keys/a", "If-Match: *\r\nContent-Length: 1\r\n\r\nx", 412),
        ("/v1/keys/a", &format!("If-Match: *\r\n{chunked}"), 412),
    ] {
        let (mut connection, status, closes) = refused(target, body);
        assert_eq!((status, closes), (want, false), "{target} {body}");
        connection.send(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n");
        assert_eq!(connection.reply(false).expect("the same connection").status, 200);
    }
}

#[test]
fn a_head_that_is_too_large_gets_a_problem() {
    let server = Server::start(Config::default());
    let long = "x".repeat(40_000);
    let longer = "x".repeat(900_000);
    let many = "X: y\r\n".repeat(70);
    for head in [
        format!("GET /v1/keys/a HTTP/1.1\r\nHost: localhost\r\nCookie: {long}\r\n\r\n"),
        format!("GET /v1/keys/a HTTP/1.1\r\nHost: localhost\r\nCookie: {longer}\r\n\r\n"),
        format!("GET /v1/keys/a HTTP/1.1\r\nHost: localhost\r\n{long}: a\r\n\r\n"),
        format!("GET /v1/keys/a HTTP/1.1\r\nHost: localhost\r\n{many}\r\n"),
        format!("GET /v1/keys/{long} HTTP/1.1\r\nHost: localhost\r\n\r\n"),
        format!("PUT /v1/keys/{longer} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nx"),
    ] {
        let mut connection = Connection::to(server.address);
        // The request before it is answered as usual.
        connection.send(format!("GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n{head}").as_bytes());
        assert_eq!(connection.reply(false).expect("an answer").status, 200);
        let reply = connection.reply(false).expect("an answer");
        assert_eq!(reply.status, 431, "{}", &head[..60]);
        assert_eq!(problem(&reply)["code"], "too-large");
        assert_eq!(reply.header("connection"), Some("close"));
    }
}

#[test]
fn the_client_gets_the_form_that_it_likes_best_and_keeps_none() {
    let server = Server::start(Config::default());
    assert_eq!(
        ask(&server, "PUT /v1/keys/a HTTP/1.1\r\nContent-Type: text/plain", "x").status,
        201
    );
    let browser = "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8";
    for (path, accept, want) in [
        ("/v1/keys/a", browser, "text/plain"),
        ("/v1/keys/a", "application/json;q=0, */*", "text/plain"),
        ("/v1/keys/a", "APPLICATION/JSON", "application/json"),
        ("/v1/keys/a", "application/json, text/plain, */*", "application/json"),
        ("/v1/keys", "application/x-ndjson;q=0.1, application/json", "application/json"),
        ("/v1/keys", "application/x-ndjson, */*;q=0.1", "application/x-ndjson"),
    ] {
        let reply = ask(&server, &format!("GET {path} HTTP/1.1\r\nAccept: {accept}"), "");
        assert_eq!(reply.header("content-type"), Some(want), "{path} {accept}");
        assert_eq!(reply.header("cache-control"), Some("no-store"));
    }
    let missing = ask(&server, "GET /v1/keys/b HTTP/1.1\r\nIf-Match: \"7\"", "");
    assert_eq!(missing.status, 404);
    let changed = ask(&server, "GET /v1/keys/a HTTP/1.1\r\nIf-Match: \"7\"", "");
    assert_eq!(changed.status, 412);
}

#[test]
fn a_node_without_tokens_ignores_credentials() {
    let server = Server::start(Config::default());
    for credentials in ["Bearer some-token", "Basic dXNlcjpwYXNz", "Negotiate"] {
        let head = format!("PUT /v1/keys/a HTTP/1.1\r\nAuthorization: {credentials}");
        assert!(ask(&server, &head, "x").status < 300, "{credentials}");
    }
}

#[test]
fn a_listing_of_an_old_state_is_named_by_its_revision() {
    let server = Server::start(Config::default());
    for key in ["ka", "kb", "kc"] {
        ask(&server, &format!("PUT /v1/keys/{key} HTTP/1.1"), "1");
    }
    let page = server.ask("GET", "/v1/keys?prefix=k&limit=1");
    let text = String::from_utf8(page.body).expect("JSON");
    let page: serde_json::Value = serde_json::from_str(&text).expect("JSON");
    ask(&server, "PUT /v1/keys/kc HTTP/1.1", "changed");
    let next = format!("/v1/keys?prefix=k&cursor={}", page["next"].as_str().expect("a cursor"));
    let first = page["revision"].to_string();
    for target in [&next, &format!("/v1/keys?revision={first}")] {
        let reply = server.ask("GET", target);
        assert_eq!(
            (reply.status, reply.header("mmapd-revision")),
            (200, Some(&*first)),
            "{target}"
        );
    }
}

#[test]
fn conditions_are_refused_where_nothing_heeds_them() {
    let server = Server::start(Config::default());
    for (request, body) in [
        ("POST /v1/txn", r#"{"then":[{"put":{"key":"a","value":"1"}}]}"#),
        ("POST /v1/batch", r#"{"put":{"key":"a","value":"1"}}"#),
        ("POST /set/a", "value=1"),
        ("DELETE /v1/keys?all=true", ""),
        ("POST /v1/locks/a", r#"{"ttl":"5s"}"#),
    ] {
        let reply = ask(&server, &format!("{request} HTTP/1.1\r\nIf-None-Match: *"), body);
        assert_eq!(reply.status, 422, "{request}");
    }
    let fenced = ask(&server, "POST /set/a HTTP/1.1\r\nMmapd-Fence: jobs;5", "value=1");
    assert_eq!(fenced.status, 412);
    assert_eq!(server.ask("GET", "/v1/keys/a").status, 404);
}

#[test]
fn durations_and_words_are_taken_as_programs_write_them() {
    let server = Server::start(Config::default());
    for (request, body) in [
        ("POST /v1/leases", r#"{"ttl":30}"#),
        ("POST /v1/locks/a", r#"{"ttl":30,"wait":1}"#),
        (
            "POST /v1/txn",
            r#"{"then":[{"put":{"key":"a","value":"MQ==","encoding":"Base64","ttl":30}}]}"#,
        ),
        ("POST /v1/batch", r#"{"put":{"key":"a","value":"1","ttl":30}}"#),
        ("PATCH /v1/keys/a", r#"{"ttl":60}"#),
        ("PUT /v1/admin/log", r#"{"filter":"WARNING"}"#),
    ] {
        let kind = if request.starts_with("PATCH") { "merge-patch+json" } else { "json" };
        let head = format!("{request} HTTP/1.1\r\nContent-Type: application/{kind}");
        let reply = ask(&server, &head, body);
        assert!(reply.status < 300, "{request}: {}", String::from_utf8_lossy(&reply.body));
    }
    for target in ["/v1/keys?keys_only=True", "/v1/keys/a?consistency=Stale"] {
        assert_eq!(server.ask("GET", target).status, 200, "{target}");
    }
    let joined = r#"{"put":{"key":"a","value":"1"}}{"put":{"key":"b","value":"1"}}"#;
    let reply = ask(&server, "POST /v1/batch HTTP/1.1", joined);
    assert!(String::from_utf8_lossy(&reply.body).contains("--data-binary"));
}

#[test]
fn no_cache_keeps_what_changes() {
    let server = Server::start(Config::default());
    ask(&server, "POST /set/a HTTP/1.1", "value=1");
    for target in ["/get/a", "/status", "/readyz", "/metrics", "/v1/keys/a", "/v1/status"] {
        let reply = server.ask("GET", target);
        let caching = reply.header("cache-control").unwrap_or_default();
        assert!(matches!(caching, "no-store" | "no-cache"), "{target}: {caching:?}");
    }
}

/// A program that lists keys and then watches from `Mmapd-Revision` must not miss a change.
#[test]
fn a_read_names_the_revision_that_was_read() {
    let server = Server::start(Config::default());
    std::thread::scope(|scope| {
        let reads = scope.spawn(|| {
            let mut connection = server.connect();
            for _ in 0..300 {
                connection.send(b"GET /v1/keys HTTP/1.1\r\nHost: localhost\r\n\r\n");
                let reply = connection.reply(false).expect("an answer");
                let page: serde_json::Value = serde_json::from_slice(&reply.body).expect("JSON");
                let named = reply.header("mmapd-revision").and_then(|text| text.parse().ok());
                assert_eq!(page["revision"].as_u64(), named);
            }
        });
        while !reads.is_finished() {
            ask(&server, "PUT /v1/keys/a HTTP/1.1", "x");
        }
    });
}
