//! Slow and idle clients do not delay the others.

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::support::process::{Client, Cluster, connect, wait, whole_machine};
use crate::support::timing::DEADLINE;

/// The longest wait of a well-behaved client.
const SOON: Duration = Duration::from_secs(2);

/// As many descriptors as are allowed, for this process and those it starts.
fn more_descriptors() -> u64 {
    let limit = getrlimit(Resource::Nofile);
    let most = Rlimit { current: limit.maximum, maximum: limit.maximum };
    setrlimit(Resource::Nofile, most).expect("up to what is allowed");
    limit.maximum.unwrap_or(u64::MAX)
}

/// A write that must be answered soon.
fn write_soon(client: &mut Client, number: u64) {
    let start = Instant::now();
    let reply = client.put(&format!("behaved/{}", number % 10), number.to_string());
    let reply = reply.expect("an answer in time");
    assert!(matches!(reply.status, 200 | 201), "{}: {}", reply.status, reply.text());
    assert!(start.elapsed() < SOON, "write {number} took {:?}", start.elapsed());
}

/// What a slow client does.
#[derive(Clone, Copy)]
enum Slow {
    Silent,
    Head,
    Body,
    Idle,
}

/// How long the server keeps this client's connection open.
fn time_until_closed(addr: SocketAddr, slow: Slow) -> Duration {
    let mut stream = connect(addr);
    stream.set_read_timeout(Some(Duration::from_millis(100))).expect("not zero");
    let start = Instant::now();
    let head = "PUT /v1/keys/slow HTTP/1.1\r\nHost: localhost\r\nContent-Length: 100000\r\n\r\n";
    let (first, drip) = match slow {
        Slow::Silent => ("", ""),
        Slow::Head => ("GET /livez HTTP/1.1\r\nX: ", "x"),
        Slow::Body => (head, "x"),
        Slow::Idle => ("GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n", ""),
    };
    let _ = stream.write_all(first.as_bytes());
    let mut scrap = [0; 4096];
    while start.elapsed() < DEADLINE {
        match stream.read(&mut scrap) {
            Ok(0) => return start.elapsed(),
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                if stream.write_all(drip.as_bytes()).is_err() {
                    return start.elapsed();
                }
            }
            Err(_) => return start.elapsed(),
        }
    }
    start.elapsed()
}

#[test]
fn measured_five_hundred_slow_clients_lose_their_connections_and_nobody_else_notices() {
    let _machine = whole_machine();
    let tuning = "[http]\nheader_timeout = \"1s\"\nbody_timeout = \"1s\"\nidle_timeout = \"1s\"\n";
    let cluster = Cluster::start(1, tuning);
    let addr = cluster.nodes[0].addr;
    let left = &AtomicU64::new(500);
    std::thread::scope(|scope| {
        let slow: Vec<_> = [Slow::Silent, Slow::Head, Slow::Body, Slow::Idle]
            .into_iter()
            .cycle()
            .take(500)
            .map(|kind| {
                scope.spawn(move || {
                    let took = time_until_closed(addr, kind);
                    left.fetch_sub(1, Ordering::Relaxed);
                    took
                })
            })
            .collect();
        let mut client = Client::to(addr).with_timeout(SOON);
        let mut number = 0;
        while left.load(Ordering::Relaxed) > 0 {
            write_soon(&mut client, number);
            number += 1;
        }
        for one in slow {
            let took = one.join().expect("no panic");
            // The limit is 1 s; who sends a body is read from for 2 s more, to see the answer.
            assert!(took >= Duration::from_millis(900), "closed after {took:?}");
            assert!(took < Duration::from_secs(8), "closed after {took:?}");
        }
        assert!(number > 10, "{number} writes");
    });
    cluster.nodes[0].assert_no_panic();
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
fn measured_ten_thousand_idle_connections_are_held_and_the_oldest_makes_room() {
    const KIB_EACH: u64 = 20;
    let _machine = whole_machine();
    let count = 10_000.min(more_descriptors().saturating_sub(5_000));
    assert!(count >= 1_000, "too few descriptors to show anything: raise `ulimit -Hn`");
    let tuning = format!(
        "[limits]\nconnections = {count}\nconnections_per_address = 0\n\
         [http]\nheader_timeout = \"5m\"\nidle_timeout = \"5m\"\n"
    );
    let cluster = Cluster::start(1, &tuning);
    let node = &cluster.nodes[0];
    let mut writer = Client::to(node.addr).with_timeout(SOON);
    write_soon(&mut writer, 0);
    let before = node.anonymous_bytes();
    let mut idle = Vec::new();
    // One place is the writer's; those who looked whether it is ready may still hold theirs.
    let mut opened = 0;
    while opened + 1 < count {
        let mut stream = connect(node.addr);
        // Every tenth has said something before.
        if opened % 10 == 0 {
            stream
                .write_all(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n")
                .expect("it listens");
            let got = stream.read(&mut [0; 4096]).expect("an answer");
            assert!(got > 0, "connection {opened} was refused");
        }
        idle.push(stream);
        opened += 1;
        if opened % 500 == 0 {
            write_soon(&mut writer, opened);
        }
    }
    // Each client that comes now is served, and soon the first of them has to go.
    idle[0].set_nonblocking(true).expect("a socket");
    let mut late = Vec::new();
    wait("the oldest is closed", || {
        let mut client = node.client();
        let answer = client.get("/v1/keys/behaved/0").expect("it is served");
        assert_eq!(answer.status, 200);
        late.push(client);
        matches!(idle[0].peek(&mut [0]), Ok(0)).then_some(())
    });
    let each = node.anonymous_bytes().saturating_sub(before) / count;
    assert!(each <= KIB_EACH << 10, "{each} bytes for each connection");
    for number in 0..50 {
        write_soon(&mut writer, number);
        let alive = node.client().with_timeout(SOON).get("/livez").expect("a place");
        assert_eq!(alive.status, 200);
    }
    // The others are still there, and all are of use.
    for stream in idle.iter_mut().skip(500).rev().step_by(999) {
        stream
            .write_all(b"GET /v1/keys/behaved/0 HTTP/1.1\r\nHost: localhost\r\n\r\n")
            .expect("open");
        let mut answer = [0; 12];
        stream.read_exact(&mut answer).expect("an answer");
        assert_eq!(&answer, b"HTTP/1.1 200");
    }
    node.assert_no_panic();
}
