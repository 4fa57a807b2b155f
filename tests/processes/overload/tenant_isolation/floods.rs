//! The hostile team makes a node hold as much as it can. The node must stay near `limits.memory`,
//! and serve everyone else.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use etcd_proto::messages::{RangeRequest, TxnRequest, WatchRequest};
use etcd_proto::{Codec, Message};
use serde_json::json;
use socket2::{Domain, Socket, Type};

use super::frames::{Call, Open, Reader};
use super::{Accounts, QuietTeam, ask};
use crate::overload::connections::raise_own_limit;
use crate::support::etcd::{Http2, message};
use crate::support::process::{Cluster, Node, pause, wait, wait_at_most, whole_machine};
use crate::support::timing::{DEADLINE, default_timeouts};

const GRPC: [&str; 2] = ["content-type", "application/grpc"];
/// Enough for the first message of a watch, and too little for its events.
const PAUSED: Reader = Reader::Window(200);
const TEAM: &str = "Host: localhost\r\nAuthorization: Bearer a\r\n";
/// A complete flood stays open until the peak memory has not grown for this long.
const SETTLED: Duration = Duration::from_secs(2);

/// Opens connections to a node. Its size is in percent.
type Flood = fn(SocketAddr, usize) -> Vec<Open>;

const FLOODS: [(&str, Flood); 11] = [
    ("queued gRPC calls", |addr, size| ranges(addr, Reader::Window(0), size)),
    ("paused gRPC watches", |addr, size| {
        let watch = json!({"create_request": {"key": "a/data", "start_revision": 1}});
        let body = encode::<WatchRequest>(watch);
        many(3, || grpc("/etcdserverpb.Watch/Watch", &body, false).send(addr, PAUSED, 40 * size))
    }),
    ("paused HTTP/1.1 watches", |addr, size| {
        let watch = format!("GET /v1/watch?key=a/data&from_revision=1 HTTP/1.1\r\n{TEAM}\r\n");
        many(30 * size, || unread(addr, watch.as_bytes()))
    }),
    ("gRPC calls on a blocked socket", |addr, size| ranges(addr, Reader::Blocked, size)),
    ("HTTP/1.1 pipelines", |addr, size| {
        let gets = format!("GET /v1/keys/a/data HTTP/1.1\r\n{TEAM}\r\n").repeat(300);
        many(20 * size, || unread(addr, gets.as_bytes()))
    }),
    ("paused HTTP/2 listings", |addr, size| {
        let header = ["accept", "application/x-ndjson"];
        let path = "/v1/keys?prefix=a/queue/";
        let list = Call { method: "GET", path, header, body: b"", is_finished: true };
        many(6, || list.send(addr, PAUSED, 10 * size))
    }),
    ("unread request bodies", |addr, size| {
        let watch = encode::<WatchRequest>(json!({"create_request": {"key": "a/none"}}));
        let body = watch.repeat((100 << 10) / watch.len());
        let call = grpc("/etcdserverpb.Watch/Watch", &body, false);
        many(8 * size, || call.send(addr, Reader::Window(0), 9))
    }),
    ("unfinished heads without credentials", |addr, size| {
        let head = format!("GET /v1/keys/a HTTP/1.1\r\nx: {}", "x".repeat(30_000));
        many(60 * size, || unread(addr, head.as_bytes()))
    }),
    ("large writes", |addr, size| {
        let head =
            format!("PUT /v1/keys/a/large HTTP/1.1\r\n{TEAM}Content-Length: 2000000\r\n\r\n");
        let put = head + &"x".repeat(2_000_000);
        many(size, || unread(addr, put.as_bytes()))
    }),
    ("transactions that scan", |addr, _| {
        let oldest = json!({"key": "a/queue/", "range_end": "a/queue0", "limit": 1,
            "sort_order": "ASCEND", "sort_target": "CREATE"});
        let steps = json!([{"request_put": {"key": "a/queue/new"}}, {"request_range": oldest}]);
        let body = encode::<TxnRequest>(json!({"success": steps}));
        many(1, || grpc("/etcdserverpb.KV/Txn", &body, true).send(addr, PAUSED, 60))
    }),
    ("locks", |addr, size| {
        let body = json!({"ttl": "24h", "owner": "o".repeat(1000)}).to_string();
        let header = ["content-type", "application/json"];
        let path = "/v1/locks/a/#";
        let take = Call { method: "POST", path, header, body: body.as_bytes(), is_finished: true };
        many(size / 5, || take.send(addr, Reader::Window(1 << 16), 900))
    }),
];

fn encode<M: Message + Default>(json: serde_json::Value) -> Bytes {
    Codec::Grpc.encode(&message::<M>(json))
}

fn grpc<'a>(path: &'a str, body: &'a [u8], is_finished: bool) -> Call<'a> {
    Call { method: "POST", path, header: GRPC, body, is_finished }
}

fn ranges(addr: SocketAddr, reader: Reader, size: usize) -> Vec<Open> {
    let body = encode::<RangeRequest>(json!({"key": "a/small"}));
    many(4, || grpc("/etcdserverpb.KV/Range", &body, true).send(addr, reader, 500 * size))
}

/// The node may close any of the connections.
fn many(count: usize, open: impl Fn() -> std::io::Result<Open>) -> Vec<Open> {
    (0..count).filter_map(|_| open().ok()).collect()
}

/// Sends these bytes on a new connection with a small receive buffer.
fn unread(addr: SocketAddr, bytes: &[u8]) -> std::io::Result<Open> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.set_recv_buffer_size(4 << 10)?;
    socket.set_write_timeout(Some(DEADLINE))?;
    socket.connect_timeout(&addr.into(), DEADLINE)?;
    let mut stream = TcpStream::from(socket);
    stream.write_all(bytes)?;
    Ok(Open(stream))
}

fn seed_data(node: &Node, queued: usize) {
    let mut client = node.client().with_timeout(2 * DEADLINE);
    ask(&mut client, "a", "PUT", "/v1/keys/a/small", &"x".repeat(3000));
    for _ in 0..16 {
        ask(&mut client, "a", "PUT", "/v1/keys/a/data", &"x".repeat(60_000));
    }
    let line =
        |nth| format!("{}\n", json!({"put": {"key": format!("a/queue/{nth}"), "value": "v"}}));
    ask(&mut client, "a", "POST", "/v1/batch", &(0..queued).map(line).collect::<String>());
}

fn status(node: &Node) -> serde_json::Value {
    ask(&mut node.client(), "operator", "GET", "/v1/status", "").json()
}

fn metric(node: &Node, name: &str) -> f64 {
    let text = ask(&mut node.client(), "b", "GET", "/metrics", "").text();
    text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).unwrap()
}

/// The quiet team, the probes and the operator, the latter two on new connections.
fn serve_others(quiet: &mut QuietTeam<'_>) {
    quiet.work();
    let path = format!("/v1/locks/b/{}", quiet.writes);
    ask(&mut quiet.client, "b", "POST", &path, r#"{"ttl":"1s"}"#);
    for probe in ["/livez", "/readyz"] {
        let reply = quiet.node.client().get(probe).unwrap();
        assert_eq!(reply.status, 200, "{probe}");
    }
    status(quiet.node);
}

/// Runs the floods at once, and `meanwhile` repeatedly. Returns the peak memory of any node.
fn peak_during(
    cluster: &Cluster,
    target: &Node,
    floods: &[(&str, Flood)],
    size: usize,
    mut meanwhile: impl FnMut(),
) -> u64 {
    struct SetOnDrop<'a>(&'a AtomicBool);
    impl Drop for SetOnDrop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let peak = AtomicU64::new(0);
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let _end = SetOnDrop(&is_over);
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                let most = cluster.nodes.iter().map(Node::anonymous_bytes).max().unwrap();
                peak.fetch_max(most, Ordering::Relaxed);
                pause();
            }
        });
        let start = |&(_, flood): &(&str, Flood)| scope.spawn(move || flood(target.addr, size));
        let running: Vec<_> = floods.iter().map(start).collect();
        while !running.iter().all(|it| it.is_finished()) {
            meanwhile();
        }
        let _open: Vec<_> = running.into_iter().map(|it| it.join().unwrap()).collect();
        // The node may still be working through what it has received.
        let mut seen = 0;
        let mut since = Instant::now();
        while since.elapsed() < SETTLED {
            meanwhile();
            let now = peak.load(Ordering::Relaxed) >> 20;
            if std::mem::replace(&mut seen, now) != now {
                since = Instant::now();
            }
        }
    });
    let peak = peak.into_inner();
    let names: Vec<_> = floods.iter().map(|(name, _)| *name).collect();
    println!("node {}: {} MiB with {}", target.id, peak >> 20, names.join(", "));
    peak
}

fn bound(limit_mib: u64) -> u64 {
    (limit_mib << 20) / 4 * 5
}

#[test]
fn measured_paused_readers_stay_within_the_memory_limit() {
    let _alone = whole_machine();
    raise_own_limit();
    let accounts = Accounts::new();
    let limits = "[limits]\nmemory = '160MiB'\nrequest_timeout = '20s'\n";
    let cluster = Cluster::start(1, &format!("{limits}{}", accounts.settings));
    let node = &cluster.nodes[0];
    seed_data(node, 1);
    let mut quiet = QuietTeam::new(node);
    let peak = peak_during(&cluster, node, &FLOODS[..4], 20, || serve_others(&mut quiet));
    assert!(peak < bound(160), "{peak} bytes of memory");
    assert!(node.log_tail().contains("limits.memory"), "the limit was not reached");
    assert_eq!(metric(node, "mmapd_memory_limit_bytes"), f64::from(160 << 20));
    let is_released = || metric(node, "mmapd_client_memory_bytes") < f64::from(1 << 20);
    wait("the charges are released", || is_released().then_some(()));
}

#[test]
#[ignore = "takes minutes: `.ci/long tenant-isolation`"]
fn measured_three_nodes_serve_everyone_else_within_the_memory_limit() {
    let _alone = whole_machine();
    raise_own_limit();
    let accounts = Accounts::new();
    let cluster = Cluster::start(3, &format!("[limits]\nmemory = '512MiB'\n{}", accounts.settings));
    seed_data(&cluster.nodes[0], 90_000);
    let terms = || Vec::from_iter(cluster.nodes.iter().map(|node| status(node)["term"].clone()));
    let before = terms();
    let leader = cluster.nodes.iter().position(|node| status(node)["role"] == "leader").unwrap();
    let mut quiet = QuietTeam::new(&cluster.nodes[leader]);
    for target in [leader, (leader + 1) % 3].map(|at| &cluster.nodes[at]) {
        quiet.move_to(target);
        for floods in FLOODS.chunks(1).chain([&FLOODS[..]]) {
            let peak = peak_during(&cluster, target, floods, 100, || serve_others(&mut quiet));
            assert!(peak < bound(512), "{peak} bytes of memory");
            assert_eq!(terms(), before, "there was an election");
        }
    }
}

#[test]
fn one_team_cannot_take_the_connections_of_others() {
    const LIMIT: usize = 20;
    let accounts = Accounts::new();
    let cluster =
        Cluster::start(1, &format!("[limits]\nconnections = {LIMIT}\n{}", accounts.settings));
    let node = &cluster.nodes[0];
    let watch = |_| {
        let request = format!("GET /v1/watch?prefix=a/ HTTP/1.1\r\n{TEAM}\r\n");
        let mut open = unread(node.addr, request.as_bytes()).unwrap();
        let mut status = [0; 12];
        open.0.read_exact(&mut status).unwrap();
        (&status == b"HTTP/1.1 200").then_some(open)
    };
    let watches: Vec<_> = (0..2 * LIMIT).filter_map(watch).collect();
    assert_eq!(watches.len(), LIMIT, "a lone caller gets all");
    let mut quiet = QuietTeam::new(node);
    serve_others(&mut quiet);
    let silent = many(300, || unread(node.addr, b"GET /"));
    assert_eq!(silent.len(), 300);
    let _more: Vec<_> = (0..2 * LIMIT).filter_map(watch).collect();
    serve_others(&mut quiet);
    assert!(metric(node, "mmapd_http_evicted_connections_total") > 200.0);
}

/// One node whose clients share 80 MiB.
fn small_node(accounts: &Accounts) -> Cluster {
    raise_own_limit();
    let limits = "[limits]\nmemory = '160MiB'\nstreams = 4096\nheaders = 100\n\
        [watch]\npatience = '10m'\n";
    let cluster = Cluster::start(1, &format!("{limits}{}", accounts.settings));
    seed_data(&cluster.nodes[0], 1);
    cluster
}

/// Starts a watch of the hostile team, and reads its first event.
fn assert_watch_works(node: &Node) {
    let mut client = Http2::to(node.addr);
    client.headers = vec![("authorization", "Bearer a".into())];
    let mut watch = client.open("GET", "/v1/watch?key=a/new").unwrap();
    assert_eq!(watch.head().unwrap().status(), 200);
    ask(&mut node.client(), "a", "PUT", "/v1/keys/a/new", "v");
    let received = watch.until(Some(b"a/new"));
    assert!(String::from_utf8_lossy(&received).contains("a/new"), "{received:?}");
}

#[test]
fn paused_watches_are_cut_off_before_they_block_their_callers_other_watches() {
    default_timeouts();
    let accounts = Accounts::new();
    for reader in [PAUSED, Reader::Blocked] {
        let cluster = small_node(&accounts);
        let node = &cluster.nodes[0];
        let path = "/v1/watch?key=a/data&from_revision=1";
        let header = ["accept", "text/event-stream"];
        let watch = Call { method: "GET", path, header, body: b"", is_finished: true };
        let _paused = watch.send(node.addr, reader, 800).unwrap();
        let counters = ["mmapd_watch_lagged_total", "mmapd_http_evicted_connections_total"];
        let is_cut_off = || counters.iter().any(|name| metric(node, name) > 0.0);
        // The node must first render 30 MiB of events, which is slow in an unoptimised build.
        wait_at_most(2 * DEADLINE, "a paused watch is cut off", || is_cut_off().then_some(()));
        assert_watch_works(node);
    }
}

#[test]
fn idle_connections_leave_memory_for_their_callers_watches_and_bodies() {
    default_timeouts();
    let accounts = Accounts::new();
    let cluster = small_node(&accounts);
    let node = &cluster.nodes[0];
    let request = format!("HEAD /v1/keys/a/small?consistency=stale HTTP/1.1\r\n{TEAM}\r\n");
    let _idle = many(2300, || {
        let mut open = unread(node.addr, request.as_bytes())?;
        open.0.read_exact(&mut [0; 12]).map(|()| open)
    });
    assert!(metric(node, "mmapd_http_evicted_connections_total") > 0.0);
    let mut client = node.client();
    ask(&mut client, "a", "PUT", "/v1/keys/a/large", &"x".repeat(100_000));
    assert_watch_works(node);
}

#[test]
fn a_team_at_its_share_does_not_block_others_on_a_proxys_connection() {
    default_timeouts();
    let accounts = Accounts::new();
    let cluster = small_node(&accounts);
    let proxy = Http2::to(cluster.nodes[0].addr);
    let get = |token: &str, path: &str| {
        let mut request = proxy.request("GET", path);
        let headers = request.headers_mut();
        headers.insert("authorization", format!("Bearer {token}").parse().unwrap());
        // Headers make a stream expensive.
        for _ in 0..90 {
            headers.append("x-padding", "x".parse().unwrap());
        }
        proxy.burst(vec![(request, vec![Bytes::new()])]).remove(0)
    };
    let status = |token, path| get(token, path).head().map(|it| it.status().as_u16());
    assert_eq!(status("a", "/v1/keys/a/none"), Ok(404));
    let slow = "/v1/keys/a/small?consistency=stale&min_revision=9999&timeout=60s";
    let _waiting: Vec<_> = (0..3500).map(|_| get("a", slow)).collect();
    wait("the team is rejected", || (status("a", "/v1/keys/a/none") == Ok(429)).then_some(()));
    for _ in 0..50 {
        assert_eq!(status("a", "/v1/keys/a/none"), Ok(429));
        assert_eq!(status("a", "/livez"), Ok(200));
        assert_eq!(status("b", "/v1/keys/b/none"), Ok(404));
    }
}
