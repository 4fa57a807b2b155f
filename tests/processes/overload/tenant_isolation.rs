//! One team misuses every route and call of both APIs, in ways drawn from a seed. Another team on the
//! same node must see no error and lose nothing.
//!
//! `HOSTILE_SEED` and `HOSTILE_PASSES` choose other runs. A pass visits each target once.

#![expect(clippy::unwrap_used, reason = "a failed step of the setup fails the test")]

mod floods;
mod frames;
mod targets;

use std::collections::VecDeque;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;

use credentials::auth::Hash;
use serde_json::json;
use testing::Rng;

use crate::harness::routes::{self, Target};
use crate::support::etcd::{Exchange, Http2};
use crate::support::process::{Client, Cluster, Node, Reply, whole_machine};
use crate::support::timing::DEADLINE;

/// `limits.value` and `limits.txn_bytes`.
const LARGEST: usize = 256 << 10;
/// Concurrent requests of one burst. Each limit on a number is lower.
const BURST: usize = 80;
/// Connections that the hostile team keeps open.
const CONNECTIONS: usize = 4;
const SETTINGS: &str = "[limits]\nmemory = '160MiB'\n\
    value = '256KiB'\ntxn_bytes = '256KiB'\nin_flight = 64\n\
    in_flight_bytes = '4MiB'\npinned_bytes = '4MiB'\nwatches = 64\nconnections = 32\nstreams = 128\n\
    request_timeout = '20s'\n[etcd]\nstreams = 64\nanswer_bytes = '8MiB'\n[watch]\nrecent = '4MiB'\n";
/// A quarter above `limits.memory`.
const MEMORY: u64 = 200 << 20;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Misuse {
    /// Sends a burst and reads none of the responses.
    Unread,
    /// Resets each stream after sending its request.
    Abandoned,
    /// Never finishes the request bodies.
    Unfinished,
    Unauthenticated,
}

fn ask(client: &mut Client, token: &str, method: &str, path: &str, body: &str) -> Reply {
    let bearer = format!("Bearer {token}");
    let reply = client.ask(method, path, &[("authorization", &bearer)], body.as_bytes()).unwrap();
    assert!(reply.status < 300, "{token}: {method} {path}: {} {}", reply.status, reply.text());
    reply
}

/// The tokens `a` of the hostile team, `b` of the quiet one, and `operator`.
struct Accounts {
    settings: String,
    _dir: tempfile::TempDir,
}

impl Accounts {
    fn new() -> Self {
        let account = |name: &str, verbs: &str| {
            let hash = Hash::of(name.as_bytes());
            format!(
                "[[tokens]]\nname = '{name}'\nowner = '{name}'\nsha256 = '{hash}'\n\
                 roles = ['{name}']\n[[roles]]\nname = '{name}'\n\
                 rights = [{{ verbs = ['observe', {verbs}] }}, \
                 {{ verbs = ['read', 'write', 'lock'], prefix = '{name}/' }}]\n"
            )
        };
        let accounts = [("a", "'lease'"), ("b", "'lease'"), ("operator", "'operate'")];
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: String| {
            let path = dir.path().join(name);
            std::fs::write(&path, text).unwrap();
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
            path
        };
        let tokens = write("tokens.toml", accounts.map(|(it, verbs)| account(it, verbs)).concat());
        let secret = write("secret", Hash::of(b"nodes").to_string());
        let settings = format!("[auth]\ntokens = {tokens:?}\npeer_secret = {secret:?}\n");
        Self { settings, _dir: dir }
    }
}

struct QuietTeam<'a> {
    node: &'a Node,
    client: Client,
    watch: BufReader<TcpStream>,
    lock: serde_json::Value,
    writes: u64,
}

impl<'a> QuietTeam<'a> {
    fn new(node: &'a Node) -> Self {
        let mut client = node.client();
        let lock = ask(&mut client, "b", "POST", "/v1/locks/b/held", r#"{"ttl":"20s"}"#).json();
        Self { node, client, watch: Self::watch(node), lock, writes: 0 }
    }

    fn move_to(&mut self, node: &'a Node) {
        self.node = node;
        self.client = node.client();
        self.watch = Self::watch(node);
    }

    fn watch(node: &Node) -> BufReader<TcpStream> {
        let mut stream = TcpStream::connect(node.addr).unwrap();
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        let headers = "Host: localhost\r\nAuthorization: Bearer b";
        write!(stream, "GET /v1/watch?prefix=b/ HTTP/1.1\r\n{headers}\r\n\r\n").unwrap();
        let (mut stream, mut status) = (BufReader::new(stream), String::new());
        stream.read_line(&mut status).unwrap();
        assert!(status.contains(" 200 "), "a new watch: {status}");
        stream
    }

    fn work(&mut self) {
        self.writes += 1;
        let key = format!("b/{:06}", self.writes);
        let mut ask =
            |method, path: &str, body: &str| ask(&mut self.client, "b", method, path, body).json();
        ask("PUT", &format!("/v1/keys/{key}"), &"v".repeat(10_000));
        assert_eq!(ask("GET", "/v1/keys?prefix=b/&count_only", "")["count"], self.writes);
        assert_eq!(
            ask("GET", "/v1/keys?prefix=b/&order=desc&limit=9", "")["items"][0]["key"],
            *key
        );
        // From `b/` to `b0`.
        let range = json!({"key": "Yi8=", "range_end": "YjA=", "limit": 9}).to_string();
        assert_eq!(ask("POST", "/v3/kv/range", &range)["count"], *self.writes.to_string());
        ask("POST", &format!("/v1/leases/{}/keepalive", self.lock["lease"]), "");
        assert_eq!(ask("GET", "/v1/locks/b/held", "")["holder"]["token"], self.lock["token"]);
        assert!(
            (&mut self.watch).lines().any(|line| line.unwrap().contains(&key)),
            "the watch ended"
        );
        let mut grpc = Http2::to(self.node.addr);
        grpc.headers.push(("authorization", "Bearer b".into()));
        let mut watch = grpc.open("GET", "/v1/watch?prefix=b/").unwrap();
        assert_eq!(watch.head().unwrap().status(), 200);
    }
}

/// Gives the hostile team something large to read, a lease, and a lock to wait for.
fn seed_data(node: &Node) {
    let mut client = node.client();
    ask(&mut client, "a", "POST", "/v1/leases", r#"{"ttl":"1h","id":7}"#);
    ask(&mut client, "a", "POST", "/v1/locks/a/data/0", r#"{"ttl":"1h"}"#);
    for nth in 0..8 {
        ask(&mut client, "a", "PUT", &format!("/v1/keys/a/data/{nth}"), &"x".repeat(LARGEST));
    }
}

fn burst<'a>(
    connection: &'a Http2,
    target: &Target,
    misuse: Misuse,
    rng: &mut Rng,
) -> Vec<Exchange<'a>> {
    let mut send = || {
        let (path, body) = target.request(rng);
        // The node may close the connection.
        let mut exchange = connection.open(&target.method, &path).ok()?;
        if misuse == Misuse::Unfinished {
            exchange.send_raw(body)
        } else {
            exchange.finish(body)
        }
        Some(exchange)
    };
    (0..BURST).map_while(|_| send()).collect()
}

fn setting(name: &str) -> u64 {
    std::env::var(name).map_or(1, |text| text.parse().unwrap())
}

#[test]
fn measured_quiet_team_notices_nothing_of_a_hostile_one() {
    let _alone = whole_machine();
    let accounts = Accounts::new();
    let cluster = Cluster::start(1, &format!("{SETTINGS}{}", accounts.settings));
    let (node, mut rng) = (&cluster.nodes[0], Rng::new(setting("HOSTILE_SEED")));
    seed_data(node);
    let (mut quiet, mut open, mut peak) = (QuietTeam::new(node), VecDeque::new(), 0);
    let targets = routes::all(node, "b");
    assert!(targets.len() > 90, "both APIs describe themselves");
    for _ in 0..setting("HOSTILE_PASSES") {
        let mut left: Vec<&Target> = targets.iter().collect();
        while !left.is_empty() {
            let target = left.swap_remove(rng.index(left.len()));
            let other =
                [Misuse::Abandoned, Misuse::Unfinished, Misuse::Unauthenticated][rng.index(3)];
            for misuse in [Misuse::Unread, other] {
                println!("{misuse:?}: {} {}", target.method, target.path);
                // Sometimes the earlier bursts go on. Otherwise this one has the team's whole share.
                open.truncate(if rng.below(4) == 0 { CONNECTIONS - 1 } else { 0 });
                let mut connection = Http2::unread(node.addr);
                if misuse != Misuse::Unauthenticated {
                    connection.headers.push(("authorization", "Bearer a".into()));
                }
                connection.headers.extend(targets::headers(&mut rng));
                let streams = burst(&connection, target, misuse, &mut rng);
                // The node has received the burst when it responds to a later request.
                drop(connection.open("GET", "/livez").map(|mut probe| probe.head().is_ok()));
                let streams: Vec<_> = streams
                    .into_iter()
                    .filter(|_| misuse != Misuse::Abandoned)
                    .map(|it| it.out)
                    .collect();
                quiet.work();
                peak = peak.max(node.anonymous_bytes());
                assert!(peak < MEMORY, "{peak} bytes of memory");
                open.push_front((connection, streams));
            }
        }
    }
    println!("{} targets, peak memory {} of {} MiB", targets.len(), peak >> 20, MEMORY >> 20);
    let metrics = ask(&mut quiet.client, "b", "GET", "/metrics", "").text();
    assert!(metrics.contains(r#"="429""#), "the hostile team has reached the limits");
}
