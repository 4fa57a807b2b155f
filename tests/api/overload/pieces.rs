//! Long values in streams: they arrive whole, and clients that do not read cost little memory.

use crate::support::process;
use crate::support::timing::DEADLINE;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use process::{Cluster, Node, wait};
use serde_json::Value as Json;

/// Longer than a piece, and with letters of several lengths and quotes.
fn text(letters: usize) -> String {
    "a\"\u{e4}\u{20ac}\u{1f600}\n".chars().cycle().take(letters).collect()
}

fn begin(node: &Node, target: &str, accept: &str) -> BufReader<TcpStream> {
    let mut stream = TcpStream::connect(node.addr).expect("it listens");
    stream.set_read_timeout(Some(DEADLINE)).expect("not zero");
    let head = format!("GET {target} HTTP/1.1\r\nHost: localhost\r\nAccept: {accept}\r\n\r\n");
    stream.write_all(head.as_bytes()).expect("it reads");
    BufReader::new(stream)
}

/// Reads the head of an answer.
fn skip_head(watch: &mut BufReader<TcpStream>) {
    let mut line = String::new();
    while line != "\r\n" {
        line.clear();
        watch.read_line(&mut line).expect("a head");
    }
}

/// The next message of a watch, put together from its chunks.
fn message(watch: &mut BufReader<TcpStream>) -> String {
    let (mut line, mut body) = (String::new(), Vec::new());
    while !body.ends_with(b"\n\n") {
        line.clear();
        watch.read_line(&mut line).expect("a size");
        let size = usize::from_str_radix(line.trim(), 16).expect("a size");
        let mut chunk = vec![0; size + 2];
        std::io::Read::read_exact(watch, &mut chunk).expect("a chunk");
        body.extend_from_slice(&chunk[..size]);
    }
    String::from_utf8(body).expect("text")
}

/// The next change that a watch sends.
fn change(watch: &mut BufReader<TcpStream>) -> Json {
    loop {
        if let Some((_, data)) = message(watch).split_once("event: change\ndata: ") {
            return serde_json::from_str(data).expect("JSON");
        }
    }
}

/// The first change that a watch sends.
fn first_change(watch: &mut BufReader<TcpStream>) -> Json {
    skip_head(watch);
    change(watch)
}

#[test]
fn long_values_arrive_whole_in_lines_and_in_watches() {
    let cluster = Cluster::start(1, "");
    let node = &cluster.nodes[0];
    let mut client = node.client();
    let (old, new) = (text(200_000), text(300_001));
    let bytes: Vec<u8> = (0..=255).cycle().take(200_000).collect();
    for (key, value) in [("a", &b"1"[..]), ("b", old.as_bytes()), ("c", &bytes), ("d", b"")] {
        assert_eq!(client.put(key, value).expect("an answer").status, 201);
    }
    let page = client.get("/v1/keys").expect("an answer").json();
    let lines = client.ask("GET", "/v1/keys", &[("Accept", "application/x-ndjson")], b"");
    let lines = lines.expect("an answer").text();
    let mut lines: Vec<Json> =
        lines.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    assert_eq!(lines.pop().expect("an end")["count"], 4);
    assert_eq!(&lines, page["items"].as_array().expect("items"));

    let revision = client.put("b", &new).expect("an answer").revision().expect("a revision");
    let target = format!("/v1/watch?key=b&prev=true&from_revision={revision}");
    let change = first_change(&mut begin(node, &target, "*/*"));
    let event = &change["events"][0];
    assert_eq!(event["value"], new);
    assert_eq!(event["prev"]["value"], old);
    assert_eq!((&event["encoding"], &event["version"]), (&"utf-8".into(), &2.into()));
    // Among many changes of a revision, each value has its place.
    let steps: Vec<Json> = (0..100)
        .map(|n| serde_json::json!({"put": {"key": format!("n/{n}"), "value": text(2000 + n)}}))
        .collect();
    let txn = serde_json::json!({"then": steps}).to_string();
    let done = client.ask("POST", "/v1/txn", &[], txn.as_bytes()).expect("an answer").json();
    let target = format!("/v1/watch?prefix=n/&from_revision={}", done["revision"]);
    let change = first_change(&mut begin(node, &target, "*/*"));
    for (n, event) in change["events"].as_array().expect("events").iter().enumerate() {
        assert_eq!(
            (&event["key"], &event["value"]),
            (&format!("n/{n}").into(), &text(2000 + n).into())
        );
    }
    assert_eq!(change["events"].as_array().map(Vec::len), Some(100));

    let many = "key=a&".repeat(1001);
    let refused = client.get(&format!("/v1/watch?{many}")).expect("an answer");
    assert_eq!(refused.status, 400, "{}", refused.text());
    assert!(refused.text().contains("at most 1000"), "{}", refused.text());
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
fn clients_that_do_not_read_cost_less_than_one_long_value_each() {
    const READERS: u64 = 30;
    const VALUE: u64 = 8 << 20;
    let cluster = Cluster::start(1, "");
    let node = &cluster.nodes[0];
    let value = vec![b'x'; usize::try_from(VALUE).expect("small")];
    for key in ["a", "b", "c"] {
        assert_eq!(node.client().put(key, &value).expect("an answer").status, 201);
    }
    let before = node.anonymous_bytes();
    let mut readers: Vec<_> = (0..READERS)
        .map(|n| match n % 2 {
            0 => begin(node, "/v1/keys", "application/x-ndjson"),
            _ => begin(node, "/v1/watch?from_revision=1", "*/*"),
        })
        .collect();
    for reader in &mut readers {
        wait("it begins", || (!reader.fill_buf().ok()?.is_empty()).then_some(()));
    }
    // Two watches at a time read a whole revision, and the allocator keeps some of what is freed.
    wait("little memory is in use", || {
        (node.anonymous_bytes() < before + READERS * VALUE / 2).then_some(())
    });
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
fn the_message_of_a_large_deletion_needs_little_memory() {
    const KEYS: usize = 20_000;
    const VALUE: usize = 1000;
    const WATCHES: usize = 6;
    let tuning = "[limits]\nvalue = \"1MiB\"\ntxn_bytes = \"1MiB\"\nin_flight_bytes = \"1MiB\"\n\
                  [watch]\npatience = \"5m\"\n";
    let cluster = Cluster::start(1, tuning);
    let node = &cluster.nodes[0];
    let mut client = node.client();
    // Some values are so long that they are sent in pieces themselves.
    let value =
        |n: usize| format!("{n:08}").repeat(if n % 1000 == 7 { 100 } else { 1 } * VALUE / 8);
    for first in (0..KEYS).step_by(1000) {
        let lines: String = (first..first + 1000)
            .map(|n| serde_json::json!({"put": {"key": format!("n/{n:05}"), "value": value(n)}}))
            .map(|line| format!("{line}\n"))
            .collect();
        let done = client.ask("POST", "/v1/batch", &[], lines.as_bytes()).expect("an answer");
        assert!(done.text().ends_with("\"applied\":1000}\n"), "{}", done.text());
    }
    client.put("other", "1").expect("an answer");
    let target = "/v1/watch?prefix=n/&prev=true";
    let mut watches: Vec<_> = (0..WATCHES).map(|_| begin(node, target, "*/*")).collect();
    for watch in &mut watches {
        skip_head(watch);
        assert!(message(watch).contains("event: progress"));
    }
    let before = node.anonymous_bytes();
    let done = client.ask("DELETE", "/v1/keys?all=true", &[], b"").expect("an answer").json();
    assert_eq!(done["deleted"], KEYS + 1);
    for watch in &mut watches {
        wait("it begins", || (!watch.fill_buf().ok()?.is_empty()).then_some(()));
    }
    let used = node.anonymous_bytes().saturating_sub(before);
    let all = (WATCHES * KEYS * VALUE) as u64;
    assert!(used < all / 2, "{used} bytes for messages of {all}");
    // Some began while the keys were removed, and one reads all from the history.
    let target = format!("{target}&from_revision={}", done["revision"]);
    watches.push(begin(node, &target, "*/*"));
    skip_head(&mut watches[WATCHES]);
    for watch in &mut watches {
        let change = change(watch);
        assert_eq!(change["revision"], done["revision"]);
        let events = change["events"].as_array().expect("events");
        assert_eq!(events.len(), KEYS);
        for (n, event) in events.iter().enumerate() {
            assert_eq!((&event["type"], &event["reason"]), (&"delete".into(), &"request".into()));
            assert_eq!(event["key"], format!("n/{n:05}"));
            assert_eq!(event["prev"]["value"], value(n));
        }
    }
    // The next message is another one.
    client.put("n/new", "1").expect("an answer");
    for watch in &mut watches {
        assert_eq!(change(watch)["events"][0]["key"], "n/new");
    }
}

#[test]
fn a_slow_watch_of_long_values_sees_what_was_written_meanwhile() {
    const CHANGES: usize = 100;
    let cluster = Cluster::start(1, "[watch]\nrecent = \"64KiB\"\npatience = \"5m\"\n");
    let node = &cluster.nodes[0];
    let mut client = node.client();
    // The last piece of such a value is full, so the end of its message is a piece of its own.
    let value = |n: usize| format!("{n:08}").repeat(2 * 96 * 1024 / 8);
    client.put("k", value(0)).expect("an answer");
    let mut watch = begin(node, "/v1/watch?from_revision=1", "*/*");
    skip_head(&mut watch);
    assert!(message(&mut watch).contains("event: progress"));
    wait("it begins", || (!watch.fill_buf().ok()?.is_empty()).then_some(()));
    for n in 1..CHANGES {
        assert_eq!(client.put("k", value(n)).expect("an answer").status, 200);
    }
    for n in 0..CHANGES {
        assert_eq!(change(&mut watch)["events"][0]["value"], value(n));
    }
}
