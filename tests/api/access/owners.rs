//! Leases and idempotency keys belong to the owner of a token.

use credentials::auth::{AuthStore, SharedAuthStore};
use settings::Config;

use crate::access::auth::{ask, sha256};
use crate::support::http::{Connection, Server};
use crate::support::process::wait_for_newest_rules;

/// Two teams, one of them with two tokens, and an operator. All may use leases and locks.
fn server() -> Server {
    let role = |name: &str, verbs: &str| {
        format!("[[roles]]\nname = {name:?}\nrights = [{{ verbs = [{verbs}] }}]\n")
    };
    let token = |name: &str, role: &str, owner: &str| {
        let hash = sha256(&format!("{name}-token"));
        let table = format!("[[tokens]]\nname = {name:?}\nsha256 = {hash:?}\nroles = [{role:?}]\n");
        table + &if owner.is_empty() { String::new() } else { format!("owner = {owner:?}\n") }
    };
    let file = [
        role("team", r#""read", "write", "lease", "lock""#),
        role("admin", r#""read", "write", "lease", "lock", "observe", "operate""#),
        token("red", "team", "red"),
        token("red2", "team", "red"),
        token("blue", "team", "blue"),
        token("plain", "team", ""),
        token("plain2", "team", ""),
        token("admin", "admin", ""),
        token("deploy", "admin", "red"),
    ];
    let access = SharedAuthStore::new(AuthStore::parse(&file.concat()).expect("it is right"));
    let server = Server::with_access(Config::default(), access);
    wait_for_newest_rules(server.address, "admin-token");
    server
}

#[test]
fn a_lease_exists_only_for_its_owner_and_for_operators() {
    let server = server();
    let status = |token: &str, method: &str, target: &str, body: &str| {
        ask(&server, &format!("{token}-token"), method, target, body).status
    };
    assert_eq!(status("red", "POST", "/v1/leases", r#"{"ttl":"1h","id":7}"#), 201);
    let uses = [
        ("GET", "/v1/leases/7", ""),
        ("POST", "/v1/leases/7/keepalive", ""),
        ("PUT", "/v1/keys/attached?lease=7", "x"),
        ("POST", "/v1/locks/jobs", r#"{"lease":7}"#),
        ("DELETE", "/v1/leases/7", ""),
    ];
    for (method, target, body) in uses {
        for stranger in ["blue", "plain"] {
            assert_eq!(status(stranger, method, target, body), 404, "{stranger}: {target}");
        }
    }
    let many = |token: &str| {
        let reply = ask(
            &server,
            &format!("{token}-token"),
            "POST",
            "/v1/leases/keepalive",
            r#"{"ids":[7]}"#,
        );
        String::from_utf8(reply.body).expect("text").contains(r#""ttl":"1h""#)
    };
    let listed = |token: &str| {
        let reply = ask(&server, &format!("{token}-token"), "GET", "/v1/leases", "");
        String::from_utf8(reply.body).expect("text").contains(r#""id":7"#)
    };
    for (token, is_own) in [("blue", false), ("red2", true), ("admin", true)] {
        assert_eq!((many(token), listed(token)), (is_own, is_own), "{token}");
    }
    for (method, target, body) in uses {
        let status = status("red2", method, target, body);
        assert!(matches!(status, 200 | 201), "{target}: {status}");
    }
}

#[test]
fn a_lease_of_an_operator_has_an_owner() {
    let server = server();
    let send = |token: &str, method: &str, target: &str, body: &str| {
        ask(&server, &format!("{token}-token"), method, target, body)
    };
    // Every way to create a lease, with the place of its id in the response.
    let creations = [
        ("/v1/leases", r#"{"ttl":"1h"}"#, "/id"),
        ("/v1/locks/NAME", r#"{"ttl":"1h"}"#, "/lease"),
        ("/v1/txn", r#"{"then":[{"lease":{"ttl":"1h"}}]}"#, "/results/0/lease/id"),
        ("/v3/lease/grant", r#"{"TTL":3600}"#, "/ID"),
    ];
    for (creator, users) in [
        ("admin", &["admin", "deploy"][..]),
        ("deploy", &["admin", "deploy", "red"]),
        ("plain", &["admin", "deploy", "plain"]),
    ] {
        for (target, body, pointer) in creations {
            let reply = send(creator, "POST", &target.replace("NAME", creator), body);
            let response: serde_json::Value = serde_json::from_slice(&reply.body).expect("JSON");
            let id = response.pointer(pointer).unwrap_or_else(|| panic!("{target}: {response}"));
            let lease = format!("/v1/leases/{}", id.to_string().trim_matches('"'));
            for caller in ["admin", "deploy", "red", "blue", "plain", "plain2"] {
                let want = if users.contains(&caller) { 200 } else { 404 };
                let renewed = send(caller, "POST", &format!("{lease}/keepalive"), "").status;
                let read = send(caller, "GET", &lease, "").status;
                assert_eq!([renewed, read], [want; 2], "{caller}, after {target} by {creator}");
            }
            let revoked = send("blue", "DELETE", &lease, "").status;
            assert_eq!(revoked, 404, "{target} by {creator}");
        }
    }
}

#[test]
fn a_neighbour_cannot_use_up_an_idempotency_key() {
    let server = server();
    let write = |token: &str, value: &str| {
        let mut connection = Connection::to(server.address);
        let head = "PUT /v1/keys/a HTTP/1.1\r\nHost: x\r\nIdempotency-Key: invoice-17\r\n";
        let rest = format!("Content-Length: {}\r\n\r\n{value}", value.len());
        connection.send(format!("{head}Authorization: Bearer {token}-token\r\n{rest}").as_bytes());
        let reply = connection.reply(false).expect("an answer");
        (reply.status, reply.header("idempotency-replayed").is_some())
    };
    assert_eq!(write("blue", "theirs"), (201, false));
    assert_eq!(write("red", "ours"), (200, false), "it is another team's key");
    assert_eq!(write("red2", "ours"), (200, true), "the token was replaced");
    assert_eq!(write("red2", "another"), (422, false));
    for token in ["plain", "plain2"] {
        assert_eq!([write(token, token), write(token, token)], [(200, false), (200, true)]);
    }
}
