//! Some clients send the most expensive requests that the limits allow. Meanwhile another one writes
//! through another node, and probes ask every node. Nobody else may notice.
//!
//! Then all of them come at once, with slow readers and idle connections, and what others see must
//! be linearizable.
//!
//! `GREEDY_KEYS=1000000` makes it a long test, and prints how long the others waited.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::FallocateFlags;

use crate::disks::faults::Undo;
use crate::disks::full_disk::on_small_disks;
use crate::harness::load::Load;
use crate::harness::skip::require;
use crate::support::process::{
    Client, Cluster, Node, Reply, pause, wait, wait_for_more, whole_machine,
};

/// The default of `limits.value`.
const LONGEST: usize = 8 << 20;
const LONG_VALUES: usize = 16;
/// The default of `limits.txn_operations`, less one for a write.
const STEPS: usize = 4095;
/// No node may need more memory, beside that of its files.
const MEMORY: u64 = 250 << 20;
/// How many clients send the same request at once.
const CLIENTS: usize = 3;
/// Nobody needs that long for a probe or a write, unless something blocks the node.
const BLOCKED: Duration = Duration::from_secs(5);

/// A request, and the statuses that it may get.
struct Greedy {
    name: &'static str,
    method: &'static str,
    path: String,
    headers: &'static [(&'static str, &'static str)],
    body: Vec<u8>,
    allowed: &'static [u16],
}

fn get(name: &'static str, path: &str) -> Greedy {
    Greedy {
        name,
        method: "GET",
        path: path.into(),
        headers: &[],
        body: vec![],
        allowed: &[200, 503],
    }
}

fn lines(name: &'static str, path: &str) -> Greedy {
    Greedy { headers: &[("accept", "application/x-ndjson")], ..get(name, path) }
}

/// A transaction that writes, so that all nodes carry it out, with one comparison or step repeated.
fn txn(name: &'static str, repeated: &str, list: &str, allowed: &'static [u16]) -> Greedy {
    let repeated = vec![repeated; STEPS].join(",");
    let put = r#"{"put":{"key":"greedy","value":"1"}}"#;
    let body = match list {
        "if" => format!(r#"{{"if":[{repeated}],"then":[{put}]}}"#),
        _ => format!(r#"{{"then":[{put},{repeated}]}}"#),
    };
    let (method, path, body) = ("POST", "/v1/txn".into(), body.into());
    Greedy { name, method, path, headers: &[], body, allowed }
}

fn delete(name: &'static str, path: &str) -> Greedy {
    Greedy { method: "DELETE", allowed: &[200, 404], ..get(name, path) }
}

/// In this order: what deletes comes last.
fn requests(revision: u64) -> Vec<Greedy> {
    // No value is equal to this one before its last byte.
    let longest = vec![b'x'; LONGEST];
    vec![
        get("count", "/v1/keys?count_only=true"),
        get("folders", "/v1/keys?prefix=many/&delimiter=/"),
        get("count in the past", &format!("/v1/keys?count_only=true&revision={}", revision - 50)),
        get(
            "counted past folders",
            &format!("/v1/keys?prefix=many/&delimiter=/&counts&revision={}", revision - 50),
        ),
        get("search all values", "/v1/keys?contains=xxy&in_values&count_only"),
        get("search the history", "/v1/history?prefix=none"),
        get("compare revisions", &format!("/v1/diff?keys_only&from={}", revision - 50)),
        get("a page of long values", "/v1/keys?prefix=long/"),
        get("a long value", "/v1/keys/long/1"),
        lines("all keys", "/v1/keys?keys_only=true"),
        lines("all long values", "/v1/keys?prefix=long/"),
        txn("compare long values", r#"{"key":"long/1","value":{"gt":"x"}}"#, "if", &[200]),
        txn("read long values", r#"{"get":{"prefix":"long/"}}"#, "then", &[200, 429]),
        txn("read many keys", r#"{"get":{"prefix":"many/"}}"#, "then", &[200, 429]),
        Greedy {
            method: "PUT",
            body: longest,
            allowed: &[200, 201, 429],
            ..get("write a long value", "/v1/keys/long/1")
        },
        Greedy {
            method: "POST",
            allowed: &[200, 202, 409],
            ..get("rewrite the database", "/v1/admin/compact")
        },
        get("a backup", "/v1/backup"),
        delete("end a lease with many keys", "/v1/leases/7"),
        delete("delete long values", "/v1/keys?prefix=long/"),
        delete("delete all", "/v1/keys?all=true"),
    ]
}

fn keys() -> usize {
    std::env::var("GREEDY_KEYS").map_or(20_000, |text| text.parse().expect("a number"))
}

fn ok(reply: &Reply) {
    assert!(reply.status < 300, "{}: {}", reply.status, reply.text());
}

/// Half of the keys belong to one lease. Returns the last revision.
fn fill(client: &mut Client) -> u64 {
    ok(&client.ask("POST", "/v1/leases", &[], br#"{"ttl":"1h","id":7}"#).expect("a lease"));
    let all: Vec<usize> = (0..keys()).collect();
    for part in all.chunks(2_000) {
        let line = |n: &usize| {
            let lease = if n.is_multiple_of(2) { r#","lease":7"# } else { "" };
            let folder = n / 100;
            format!("{{\"put\":{{\"key\":\"many/{folder}/{n}\",\"value\":\"{n:0100}\"{lease}}}}}\n")
        };
        let body: String = part.iter().map(line).collect();
        let reply = client.ask("POST", "/v1/batch", &[], body.as_bytes()).expect("an answer");
        assert!(reply.text().contains(r#""end":true"#), "{}", reply.text());
    }
    let put = |n: usize| {
        let reply = client.put(&format!("long/{n}"), vec![b'x'; LONGEST]).expect("an answer");
        ok(&reply);
        reply.revision()
    };
    (0..LONG_VALUES).map(put).last().flatten().expect("the revision of a write")
}

/// The longest time that somebody waited.
#[derive(Default)]
struct Longest(Mutex<Duration>);

impl Longest {
    fn time<T>(&self, act: impl FnOnce() -> T) -> T {
        let start = Instant::now();
        let result = act();
        let mut longest = self.0.lock().expect("no panic");
        *longest = start.elapsed().max(*longest);
        result
    }

    fn take(&self) -> Duration {
        std::mem::take(&mut self.0.lock().expect("no panic"))
    }
}

/// Those who must not notice the greedy clients.
#[derive(Default)]
struct Others {
    stop: AtomicBool,
    writes: Longest,
    probes: Longest,
    /// The same small write again and again, to a file beside those of a node.
    syncs: Longest,
    memory: AtomicU64,
}

impl Others {
    fn go_on(&self) -> bool {
        pause();
        !self.stop.load(Ordering::Relaxed)
    }

    fn write(&self, node: &Node) {
        let mut client = node.client().with_timeout(BLOCKED);
        while self.go_on() {
            ok(&self.writes.time(|| client.put("small", "1")).expect("a write has its time"));
        }
    }

    fn probe(&self, node: &Node) {
        let mut client = node.client().with_timeout(BLOCKED);
        while self.go_on() {
            for path in ["/livez", "/readyz"] {
                ok(&self.probes.time(|| client.get(path)).expect("a probe has its time"));
            }
            self.memory.fetch_max(node.anonymous_bytes(), Ordering::Relaxed);
        }
    }

    fn sync(&self, node: &Node) {
        let mut file = File::create(node.dir.join("sync")).expect("a file");
        while self.go_on() {
            file.write_all(&[1; 512]).expect("room on the disk");
            self.syncs.time(|| file.sync_data()).expect("a disk");
        }
    }
}

/// Lets the others end when it is dropped, also by a failure.
struct Stop<'a>(&'a Others);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.stop.store(true, Ordering::Relaxed);
    }
}

/// Several clients send the request at the same time. On a disk that is nearly full, what needs room
/// may get 507.
fn send(node: &Node, request: &Greedy, is_nearly_full: bool) -> Vec<u16> {
    let Greedy { name, method, path, headers, body, allowed } = request;
    let send = || {
        let mut client = node.client();
        let reply = client.ask(method, path, headers, body).expect("an answer");
        let is_allowed = allowed.contains(&reply.status) || is_nearly_full && reply.status == 507;
        assert!(is_allowed, "{name}: {} {}", reply.status, reply.text());
        reply.status
    };
    thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS).map(|_| scope.spawn(send)).collect();
        clients.into_iter().map(|client| client.join().expect("an answer")).collect()
    })
}

/// Fills the store. Returns the last revision.
fn prepare(cluster: &Cluster) -> u64 {
    let (leader, term) = cluster.leader_after(0);
    let revision = fill(&mut cluster.nodes[leader].client());
    assert_eq!(cluster.leader_after(0).1, term, "filling the store made an election");
    revision
}

fn others_notice_nothing(cluster: &Cluster, revision: u64, is_nearly_full: bool) {
    let (leader, term) = cluster.leader_after(0);
    let leader = &cluster.nodes[leader];
    let same_term = |what| assert_eq!(cluster.leader_after(0).1, term, "{what} made an election");

    let others = &Others::default();
    thread::scope(|scope| {
        let _stop = Stop(others);
        let follower = cluster.nodes.iter().find(|node| node.id != leader.id).expect("three");
        scope.spawn(|| others.write(follower));
        scope.spawn(|| others.sync(follower));
        for node in &cluster.nodes {
            scope.spawn(|| others.probe(node));
        }
        for request in requests(revision) {
            let start = Instant::now();
            others.memory.store(0, Ordering::Relaxed);
            let statuses = send(leader, &request, is_nearly_full);
            let memory = others.memory.load(Ordering::Relaxed);
            println!(
                "{:28} {statuses:?} in {:.2?}; longest write {:.1?}, probe {:.1?}, sync {:.1?}; {} MiB",
                request.name,
                start.elapsed(),
                others.writes.take(),
                others.probes.take(),
                others.syncs.take(),
                memory >> 20,
            );
            assert!(memory < MEMORY, "{} needs {memory} bytes", request.name);
            same_term(request.name);
        }
    });
    let count = || leader.client().get("/v1/keys?count_only=true").ok()?.json()["count"].as_u64();
    // The writer may have ended before it wrote its key again.
    wait("only the key of the writer is left", || (count()? <= 1).then_some(()));
}

const QUOTA: &str = "[storage]\nquota = \"8GiB\"\n";

/// A new segment of the usual size would take half of what is left on the small disks of a test, and
/// a leader without room hands over.
const SMALL_SEGMENTS: &str = "segment = \"16MiB\"\nlog_retain = \"16MiB\"\n";

/// Three nodes with the setting that docs/configuration.md advises for machines with little memory.
fn frugal(tuning: &str) -> Cluster {
    let mut cluster = Cluster::new(3, &format!("{QUOTA}{tuning}"));
    for node in &mut cluster.nodes {
        node.env.push(("MIMALLOC_PURGE_DELAY".into(), "0".into()));
    }
    cluster
}

/// Settings for nodes on the machine's disk. Another process can stall that disk for longer than the
/// default election timeout, and then a leader steps down by design. So the default timeout applies
/// to the tests on tmpfs, and to the long test, which needs an idle machine.
fn for_shared_disk() -> &'static str {
    if std::env::var_os("GREEDY_KEYS").is_some() {
        ""
    } else {
        "[raft]\nelection_timeout = \"3s\"\n"
    }
}

#[test]
fn measured_expensive_requests_delay_nobody() {
    let _alone = whole_machine();
    let mut cluster = frugal(for_shared_disk());
    cluster.start_all();
    let revision = prepare(&cluster);
    others_notice_nothing(&cluster, revision, false);
}

/// Bytes of the tmpfs of each node.
fn disk_size() -> u64 {
    (3 << 29) + ((keys() as u64) << 10)
}

#[test]
fn measured_expensive_requests_cause_no_election_with_the_default_timeout() {
    let _alone = whole_machine();
    let root = tempfile::tempdir().expect("a temporary directory");
    let mut undo = Undo::default();
    let mut cluster = frugal("");
    let disks = on_small_disks(&cluster, root.path(), &(2 * disk_size()).to_string(), &mut undo);
    let Some(()) = require("mount", disks) else { return };
    cluster.start_all();
    let revision = prepare(&cluster);
    others_notice_nothing(&cluster, revision, false);
}

/// Somebody else's file leaves a tenth of each disk.
#[test]
fn measured_expensive_requests_do_not_block_on_nearly_full_disks() {
    let size = disk_size();
    let _alone = whole_machine();
    let root = tempfile::tempdir().expect("a temporary directory");
    let mut undo = Undo::default();
    let mut cluster = frugal(SMALL_SEGMENTS);
    let Some(()) =
        require("mount", on_small_disks(&cluster, root.path(), &size.to_string(), &mut undo))
    else {
        return;
    };
    cluster.start_all();
    let revision = prepare(&cluster);
    for node in &cluster.nodes {
        let disk = root.path().join(format!("disk{}", node.id));
        let state = rustix::fs::statvfs(&disk).expect("a file system");
        let filler = File::create(disk.join("filler")).expect("a file");
        let rest = (state.f_bfree * state.f_frsize).checked_sub(size / 10).expect("room is left");
        rustix::fs::fallocate(&filler, FallocateFlags::empty(), 0, rest).expect("room");
    }
    others_notice_nothing(&cluster, revision, true);
    // Removing the deleted keys takes log entries in proportion to their number.
    cluster.settle_within(Duration::from_secs(20 + keys() as u64 / 10_000));
}

/// Reads all long values, a little at a time.
fn read_slowly(node: &Node, is_over: impl Fn() -> bool) {
    let Ok(mut stream) = TcpStream::connect(node.addr) else { return };
    let request = "GET /v1/keys?prefix=long/ HTTP/1.1\r\nHost: localhost\r\nAccept: application/x-ndjson\r\n\r\n";
    let mut part = [0; 4096];
    let mut is_open = stream.write_all(request.as_bytes()).is_ok();
    while is_open && !is_over() {
        is_open = stream.read(&mut part).is_ok_and(|count| count > 0);
        pause();
    }
}

/// Opens many connections that ask for nothing, and again when the node has closed them.
fn occupy(node: &Node, is_over: impl Fn() -> bool) {
    while !is_over() {
        let idle: Vec<_> = (0..200).map_while(|_| TcpStream::connect(node.addr).ok()).collect();
        pause();
        drop(idle);
    }
}

#[test]
fn what_others_see_is_linearizable_whatever_greedy_clients_do() {
    let cluster = Cluster::start(3, &format!("{QUOTA}{}", for_shared_disk()));
    let revision = prepare(&cluster);
    let load = Load::default();
    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.port).collect();
    let operations = 3_000;
    thread::scope(|scope| {
        let _clients = load.run(scope, &ports, 6);
        let is_over = || load.ended() >= operations || load.is_stopped();
        for node in &cluster.nodes {
            for _ in 0..10 {
                scope.spawn(move || read_slowly(node, is_over));
            }
            scope.spawn(move || occupy(node, is_over));
            scope.spawn(move || {
                // The node takes it for another client than those of the load.
                let address = Ipv4Addr::new(127, 0, 0, 2);
                let mut requests = requests(revision);
                // The others need their keys.
                requests.retain(|request| request.method != "DELETE");
                for Greedy { method, path, headers, body, .. } in requests.iter().cycle() {
                    if is_over() {
                        break;
                    }
                    // Neither a refusal nor a closed connection stops it.
                    let client = node.client();
                    let _ = client.with_source(address).ask(method, path, headers, body);
                }
            });
        }
        wait_for_more("the others make progress", operations, || load.ended());
    });
    load.judge("beside greedy clients", &cluster);
}
