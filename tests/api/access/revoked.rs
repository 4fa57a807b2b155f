//! Rights are looked up, not remembered: who loses them loses them at once, also in the middle of a
//! request.

use std::io::{Read, Write};
use std::net::TcpStream;

use credentials::auth::{AuthStore, SharedAuthStore};
use settings::Config;

use crate::access::auth::{ask, date, sha256};
use crate::support::http::{Connection, Server};
use crate::support::process::wait;

/// More than all buffers between server and client hold.
const VALUES: usize = 24;
const VALUE: usize = 1 << 20;

/// Two tokens that may do everything. The one of the guest has `more` in its table.
pub(crate) fn access(more: &str) -> SharedAuthStore {
    let verbs = r#"["read", "write", "lease", "lock", "observe", "operate"]"#;
    let token = |name: &str, more: &str| {
        let hash = sha256(&format!("{name}-token"));
        format!("[[tokens]]\nname = {name:?}\nsha256 = {hash:?}\nroles = [\"all\"]\n{more}\n")
    };
    let role = format!("[[roles]]\nname = \"all\"\nrights = [{{ verbs = {verbs} }}]\n");
    let guest = if more == "gone" { String::new() } else { token("guest", more) };
    SharedAuthStore::new(
        AuthStore::parse(&(role + &token("owner", "") + &guest)).expect("it is right"),
    )
}

fn head(method: &str, target: &str, more: &str) -> String {
    let token = "Authorization: Bearer guest-token";
    format!("{method} {target} HTTP/1.1\r\nHost: localhost\r\n{token}\r\n{more}\r\n")
}

fn begin(server: &Server, text: &str) -> Connection {
    let mut connection = server.connect();
    connection.send(text.as_bytes());
    connection
}

/// Begins a long answer, and takes only its first bytes.
fn begin_long(server: &Server, text: &str) -> TcpStream {
    let mut stream = TcpStream::connect(server.address).expect("it listens");
    stream.write_all(text.as_bytes()).expect("it listens");
    let mut first = [0; 12];
    stream.read_exact(&mut first).expect("an answer");
    assert_eq!(&first, b"HTTP/1.1 200");
    stream
}

/// Opens everything that lasts, takes the rights away, and looks how each ends.
fn all_end(new_access: impl FnOnce() -> SharedAuthStore) {
    let known = access("");
    let server = Server::with_access(Config::default(), known.clone());
    let value = "x".repeat(VALUE);
    for number in 0..VALUES {
        let target = format!("/v1/keys/long/{number}");
        assert_eq!(ask(&server, "owner-token", "PUT", &target, &value).status, 201);
    }
    let lock = r#"{"ttl":"1h","wait":"50s"}"#;
    assert_eq!(ask(&server, "owner-token", "POST", "/v1/locks/a", lock).status, 200);
    let tag = ask(&server, "owner-token", "HEAD", "/v1/keys/long/0", "");
    let tag = tag.header("etag").expect("a tag").to_owned();

    let poll = format!("If-None-Match: {tag}\r\nPrefer: wait=50\r\n");
    let poll = begin(&server, &head("GET", "/v1/keys/long/0", &poll));
    let put = begin(&server, &head("PUT", "/v1/keys/late", "Content-Length: 2\r\n"));
    let mut watch = begin(&server, &head("GET", "/v1/watch", ""));
    assert_eq!(watch.messages(1).status, 200);
    let mut batch = begin(&server, &head("POST", "/v1/batch", "Transfer-Encoding: chunked\r\n"));
    let line = |key: &str| {
        let line = format!("{{\"put\":{{\"key\":\"{key}\",\"value\":\"1\"}}}}\n");
        format!("{:x}\r\n{line}\r\n", line.len())
    };
    batch.send(line("early").as_bytes());
    assert_eq!(batch.messages(0).status, 200);
    batch.chunks_until("\"status\":201");
    let lines = "Accept: application/x-ndjson\r\nConnection: close\r\n";
    let list = begin_long(&server, &head("GET", "/v1/keys?prefix=long/", lines));
    let backup = begin_long(&server, &head("GET", "/v1/backup", "Connection: close\r\n"));
    let length = format!("Content-Length: {}\r\n", lock.len());
    let queued = begin(&server, &(head("POST", "/v1/locks/a", &length) + lock));
    wait("the guest waits for the lock", || {
        let reply = ask(&server, "owner-token", "GET", "/v1/locks/a", "");
        let info: serde_json::Value = serde_json::from_slice(&reply.body).expect("JSON");
        (info["queue"] != serde_json::json!([]) && info["queue"] != 0).then_some(())
    });

    known.replace_with(&new_access());
    let rest = watch.rest_of_chunks();
    assert!(rest.contains("event: denied"), "{rest}");
    for (what, mut waiting) in [("a long poll", poll), ("a wait for a lock", queued)] {
        assert_eq!(waiting.reply(false).expect("an answer").status, 401, "{what}");
    }
    let rest = batch.rest_of_chunks();
    assert!(rest.contains("\"status\":401") && rest.contains("\"end\":true"), "{rest}");
    batch.send(line("late").as_bytes());
    let mut put = put;
    put.send(b"12");
    assert_eq!(put.reply(false).expect("an answer").status, 401, "a body that came later");
    for (what, mut stream) in [("a listing", list), ("a backup", backup)] {
        let mut rest = Vec::new();
        // It may end with a reset.
        let _ = stream.read_to_end(&mut rest);
        assert!(rest.len() < VALUES * VALUE, "{what}: all of it came");
        let end = String::from_utf8_lossy(&rest[rest.len().saturating_sub(100)..]).into_owned();
        assert!(!end.contains("\"end\":true"), "{what}: {end}");
    }
    assert_eq!(ask(&server, "owner-token", "GET", "/v1/keys/early", "").status, 200);
    assert_eq!(ask(&server, "owner-token", "GET", "/v1/keys/late", "").status, 404);
    let reply = ask(&server, "owner-token", "GET", "/v1/locks/a", "");
    let info: serde_json::Value = serde_json::from_slice(&reply.body).expect("JSON");
    assert!(info["queue"] == serde_json::json!([]) || info["queue"] == 0, "{info}");
}

#[test]
fn a_token_that_is_removed_ends_all_that_it_began() {
    all_end(|| access("gone"));
}

#[test]
fn a_token_that_expires_ends_all_that_it_began() {
    let end = || date(replica::node::wall_ms() + 2000);
    all_end(|| access(&format!("expires = {}", end())));
}
