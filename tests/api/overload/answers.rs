//! The memory that answers take: it is limited, also for clients that read slowly.

use crate::support::process;
use crate::support::timing::no_pauses;
use std::io::{Read, Write};
use std::net::TcpStream;

use process::{Cluster, wait};

/// In JSON each of these bytes takes six, which no connection holds on its way.
static LARGE: [u8; 4 << 20] = [1; 4 << 20];
const JSON: (&str, &str) = ("Accept", "application/json");

#[test]
fn an_answer_that_is_not_read_counts_and_a_write_is_refused_before_it_happens() {
    no_pauses();
    let tuning = "[limits]\nvalue = \"4MiB\"\ntxn_bytes = \"4MiB\"\nin_flight_bytes = \"4MiB\"\n";
    let cluster = Cluster::start(1, tuning);
    let node = &cluster.nodes[0];
    let mut client = node.client();
    assert_eq!(client.put("large", &LARGE[..]).expect("an answer").status, 201);

    // One request within the limits always has room: for its body, and for its answer.
    let get = br#"{"then":[{"get":{"key":"large"}}]}"#;
    let both = br#"{"then":[{"get":{"key":"large"}},{"put":{"key":"small","value":"1"}}]}"#;
    for (method, path, body) in [
        ("PUT", "/v1/keys/large?prev=true", &LARGE[..]),
        ("GET", "/v1/keys/large", b""),
        ("GET", "/v1/keys", b""),
        ("GET", "/v1/history/large", b""),
        ("POST", "/v1/txn", get),
        ("POST", "/v1/txn", both),
    ] {
        // The last answer is given back when the connection has sent it, which may be a bit later.
        wait("room for one request", || {
            let reply = client.ask(method, path, &[JSON], body).expect("an answer");
            assert!(matches!(reply.status, 200 | 429), "{method} {path}: {}", reply.status);
            (reply.status == 200 && reply.body.len() > 6 * LARGE.len()).then_some(())
        });
    }

    let head = "GET /v1/keys/large HTTP/1.1\r\nHost: localhost\r\nAccept: application/json\r\n\r\n";
    let stalled = wait("room for the answer that is not read", || {
        let (mut stalled, mut status) =
            (TcpStream::connect(node.addr).expect("it listens"), [0; 12]);
        stalled.write_all(head.as_bytes()).expect("it reads");
        stalled.read_exact(&mut status).expect("an answer");
        (&status == b"HTTP/1.1 200").then_some(stalled)
    });
    // The revision in `/v1/status` can lag behind the last write.
    let revision = || {
        let reply = node.client().read("small").expect("an answer");
        reply.header("mmapd-revision").expect("a revision").to_owned()
    };
    let before = revision();
    let requests = [
        ("GET", "/v1/keys/large", &b""[..]),
        ("GET", "/v1/keys", b""),
        ("PUT", "/v1/keys/large?prev=true", b"new"),
        ("DELETE", "/v1/keys/large?prev=true", b""),
        ("POST", "/v1/txn", both),
    ];
    // Each waits for three quarters of its timeout.
    let waiting = requests.map(|(method, path, body)| {
        let mut client = node.client();
        let target = format!("{path}{}timeout=5s", if path.contains('?') { '&' } else { '?' });
        client.send(method, &target, &[JSON], body).expect("it reads");
        (method, path, client)
    });
    for (method, path, mut client) in waiting {
        let reply = client.receive().expect("an answer");
        assert_eq!(reply.status, 429, "{method} {path}");
        let problem = reply.json();
        assert_eq!(problem["outcome"], "not_applied", "{problem}");
    }
    assert_eq!(revision(), before, "nothing was written");
    // Small requests are served.
    assert_eq!(client.put("small", "2").expect("an answer").status, 200);
    assert_eq!(client.read("small").expect("an answer").body, b"2");
    drop(stalled);
    wait("the room is given back", || {
        let path = "/v1/keys/large?prev=true";
        let reply = client.ask("DELETE", path, &[], b"").expect("an answer");
        (reply.status == 200).then_some(())
    });
}
