//! Reads that take long: they end in time, and they delay nobody else.

use crate::support::http;
use std::fmt::Write as _;
use std::io::{Read, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use http::Server;
use settings::Config;

/// Enough that searching them in the past takes longer than a probe.
const KEYS: usize = 20_000;

/// A server with [`KEYS`] keys in two folders, and a revision since which all of them have changed.
fn filled() -> (Server, u64) {
    let mut config = Config::default();
    config.limits.max_timeout = Duration::from_mins(10);
    let server = Server::start(config);
    fill(&server);
    let past = server.json("/v1/keys?limit=1")["revision"].as_u64().expect("a number");
    fill(&server);
    (server, past)
}

/// Writes all keys.
fn fill(server: &Server) {
    let mut lines = String::new();
    for number in 0..KEYS {
        let folder = if number < KEYS / 2 { "a" } else { "b" };
        let line = format!("{{\"put\":{{\"key\":\"{folder}/{number:05}\",\"value\":\"1\"}}}}\n");
        lines.push_str(&line);
    }
    let mut connection = server.connect();
    let length = lines.len();
    let head =
        format!("POST /v1/batch HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n");
    connection.send((head + &lines).as_bytes());
    let answer = connection.reply(false).expect("an answer");
    let end = format!("{{\"end\":true,\"lines\":{KEYS},\"applied\":{KEYS}}}\n");
    assert!(answer.body.ends_with(end.as_bytes()), "not all were written");
}

/// Sends a request on a connection that ends with its answer.
fn begin(server: &Server, target: &str) -> TcpStream {
    let mut stream = TcpStream::connect(server.address).expect("it listens");
    let head = format!("GET {target} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    stream.write_all(head.as_bytes()).expect("it reads");
    stream
}

fn is_answered(stream: &TcpStream) -> bool {
    stream.set_nonblocking(true).expect("a socket");
    let is_answered = stream.peek(&mut [0]).is_ok();
    stream.set_nonblocking(false).expect("a socket");
    is_answered
}

#[test]
fn a_long_read_ends_in_time_or_says_so_and_delays_no_probe() {
    let (server, past) = filled();
    // A count has no part of an answer.
    let count = format!("/v1/keys?count_only&contains=/&consistency=stale&revision={past}");
    let late = server.ask("GET", &format!("{count}&timeout=1ms"));
    let text = String::from_utf8_lossy(&late.body).into_owned();
    assert_eq!(late.status, 503, "{text}");
    assert!(text.contains("\"code\":\"out-of-time\"") && text.contains("timeout"), "{text}");

    // Many counts at once do not stop the threads that answer others.
    let counts = format!("{count}&timeout=10m");
    let mut counting: Vec<TcpStream> = (0..30).map(|_| begin(&server, &counts)).collect();
    assert_eq!(server.ask("GET", "/livez").status, 200);
    assert_eq!(server.ask("GET", "/v1/keys/a/00000").status, 200);
    let mut combined = server.connect();
    let gets = r#"{"then":[{"get":{"key":"a/00000"}},{"get":{"key":"none"}}]}"#;
    let head =
        format!("POST /v1/txn HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}", gets.len());
    combined.send(format!("{head}\r\n\r\n{gets}").as_bytes());
    assert_eq!(combined.reply(false).expect("an answer").status, 200);
    assert!(counting.iter().any(|count| !is_answered(count)), "all counts were faster");
    for count in &mut counting {
        let mut text = String::new();
        count.read_to_string(&mut text).expect("an answer");
        assert!(text.contains(&format!("\"count\":{KEYS},")), "{text}");
    }

    // A page that ends early has a cursor, so all pages together are complete.
    let (mut keys, mut cursor) = (Vec::new(), String::new());
    loop {
        let path = format!("/v1/keys?keys_only&consistency=stale&timeout=20ms{cursor}");
        let reply = server.ask("GET", &path);
        if reply.status == 503 {
            continue;
        }
        let page: serde_json::Value = serde_json::from_slice(&reply.body).expect("JSON");
        let items = page["items"].as_array().expect("items").iter();
        keys.extend(items.map(|item| item["key"].as_str().expect("text").to_owned()));
        let Some(next) = page["next"].as_str() else { break };
        cursor.clear();
        write!(cursor, "&cursor={next}").expect("a string grows");
    }
    assert_eq!(keys.len(), KEYS);
    assert!(keys.is_sorted());

    // Folders are skipped, now and in the past.
    let now = server.json("/v1/keys?delimiter=/");
    assert_eq!(now["prefixes"], serde_json::json!(["a/", "b/"]));
    assert_eq!(now["more"], false);
    assert_eq!(server.ask("DELETE", "/v1/keys/b%2F19999").status, 200);
    let past = server.json(&format!("/v1/keys?delimiter=/&revision={}", now["revision"]));
    assert_eq!(past, now);
}
