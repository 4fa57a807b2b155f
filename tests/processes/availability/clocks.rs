//! Nodes whose time of day is set forwards and back by seconds, hours and years, while leaders are
//! killed and a backup is restored. What is kept alive stays, and what is abandoned ends. Needs the
//! Debian package `faketime`.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use crate::harness::skip::require;
use crate::support::process::{Client, Cluster, Node, free_port, pause, wait};
use crate::support::programs::mmapd;
use crate::support::timing::quick_elections;

/// By how many seconds the clocks of the three nodes are wrong, one row after the other.
const OFFSETS: [[i64; 3]; 4] =
    [[3600, 0, -20], [-86_400, 3600, 0], [315_000_000, -315_000_000, 40], [0, 0, 0]];

/// The library that changes the clocks of a process.
pub(crate) fn library() -> Option<PathBuf> {
    let folders = fs::read_dir("/usr/lib").into_iter().flatten().flatten();
    let mut places = folders.map(|folder| folder.path().join("faketime/libfaketimeMT.so.1"));
    let found = places.find(|place| place.exists());
    require("faketime", found.ok_or_else(|| "libfaketime is not installed".into()))
}

/// Lets the time of day of a process follow a file.
pub(crate) fn follow_file(node: &mut Node, library: &Path) {
    set_clock(node, 0);
    let file = node.dir.join("offset");
    node.env = [
        ("LD_PRELOAD", library.as_os_str()),
        ("FAKETIME_TIMESTAMP_FILE", file.as_os_str()),
        ("FAKETIME_NO_CACHE", "1".as_ref()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".as_ref()),
    ]
    .map(|(name, value)| (name.to_owned(), value.to_owned()))
    .into();
}

pub(crate) fn set_clock(node: &Node, offset: i64) {
    let (file, draft) = (node.dir.join("offset"), node.dir.join("offset.new"));
    fs::write(&draft, format!("{offset:+}\n")).expect("a file");
    fs::rename(draft, file).expect("a file");
}

/// Sends a request to one node after the other until it has this status.
fn ask_any(ports: &[u16], method: &str, path: &str, body: &[u8], status: u16) -> serde_json::Value {
    let mut tries = ports.iter().cycle();
    let asked = format!("{method} {path} is answered with {status}");
    wait(&asked, || {
        let port = *tries.next().expect("an endless list");
        let mut client = Client::new(port).with_timeout(Duration::from_secs(2));
        let reply = client.ask(method, path, &[], body).ok()?;
        (reply.status == status).then(|| reply.json())
    })
}

/// Keeps lease 7 alive until `done`. Returns whether it ever ended.
fn keep_alive(ports: &[u16], done: &AtomicBool) -> bool {
    let path = "/v1/leases/7/keepalive?timeout=500ms";
    for port in ports.iter().cycle() {
        if done.load(Ordering::Relaxed) {
            break;
        }
        let mut client = Client::new(*port).with_timeout(Duration::from_secs(1));
        let reply = client.ask("POST", path, &[], b"");
        if reply.is_ok_and(|reply| reply.status == 404) {
            return true;
        }
        pause();
    }
    false
}

/// Sets `done` when the test ends, also when it fails.
struct Done<'a>(&'a AtomicBool);

impl Drop for Done<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn wrong_clocks_end_nothing_that_is_kept_alive() {
    quick_elections();
    let Some(library) = library() else { return };
    let mut cluster = Cluster::new(3, "");
    cluster.nodes.iter_mut().for_each(|node| follow_file(node, &library));
    cluster.start_all();
    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.port).collect();
    ask_any(&ports, "POST", "/v1/leases", br#"{"ttl":"5s","id":7}"#, 201);
    ask_any(&ports, "PUT", "/v1/keys/kept?lease=7", b"here", 201);
    ask_any(&ports, "PUT", "/v1/keys/week?ttl=7d", b"here", 201);
    let held = ask_any(&ports, "POST", "/v1/locks/jobs", br#"{"lease":7}"#, 200);

    let done = AtomicBool::new(false);
    thread::scope(|scope| {
        let keeper = scope.spawn(|| keep_alive(&ports, &done));
        let stop = Done(&done);
        for offsets in OFFSETS {
            ask_any(&ports, "PUT", "/v1/keys/short?ttl=1s", b"gone soon", 201);
            for (node, offset) in cluster.nodes.iter().zip(offsets) {
                set_clock(node, offset);
            }
            let (leader, term) = cluster.leader_after(0);
            cluster.nodes[leader].kill();
            cluster.leader_after(term);
            cluster.nodes[leader].start();
            ask_any(&ports, "GET", "/v1/keys/short", b"", 404);
            let now = ask_any(&ports, "GET", "/v1/locks/jobs", b"", 200);
            assert_eq!(now["holder"]["token"], held["token"], "clocks wrong by {offsets:?}");
            for key in ["kept", "week"] {
                ask_any(&ports, "GET", &format!("/v1/keys/{key}"), b"", 200);
            }
        }
        drop(stop);
        assert!(!keeper.join().expect("it ends"), "a lease that was kept alive has ended");
    });
    // Its holder is gone now.
    ask_any(&ports, "GET", "/v1/locks/jobs", b"", 404);
}

#[test]
fn a_restart_of_an_idle_cluster_keeps_the_time_that_was_left() {
    quick_elections();
    for size in [1, 3] {
        let mut cluster = Cluster::start(size, "");
        let ports: Vec<_> = cluster.nodes.iter().map(|node| node.port).collect();
        ask_any(&ports, "PUT", "/v1/keys/a?ttl=1h", b"", 201);
        let left = || {
            let listed = ask_any(&ports, "GET", "/v1/keys", b"", 200);
            listed["items"][0]["ttl"].as_str().and_then(api::parse_duration).expect("a TTL")
        };
        let before = wait("time passes", || Some(left()).filter(|it| it.as_secs() < 3597));
        // The leader stops last, when it has no quorum.
        let (leader, _) = cluster.leader_after(0);
        cluster.nodes.rotate_left(leader + 1);
        cluster.nodes.iter_mut().for_each(Node::stop);
        cluster.start_all();
        let after = left();
        assert!(
            after <= before + Duration::from_secs(1),
            "{before:?} were left, and now {after:?}"
        );
    }
}

#[test]
fn a_restored_backup_keeps_the_time_that_was_left() {
    quick_elections();
    let Some(library) = library() else { return };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let port = free_port();
    let listen = format!("127.0.0.1:{port}");
    let args = ["--listen", &listen, "--db", "db.mmapd", "--log", "log"];
    let mut node = Node::new(1, port, &dir.path().join("first"), &args);
    follow_file(&mut node, &library);
    set_clock(&node, 315_000_000);
    node.start();
    ask_any(&[port], "PUT", "/v1/keys/hour?ttl=1h", b"here", 201);
    ask_any(&[port], "PUT", "/v1/keys/short?ttl=20s", b"here", 201);
    let backup = node.client().get("/v1/backup").expect("an answer").body;
    node.kill();

    let home = dir.path().join("second");
    let mut restored = Node::new(1, port, &home, &args);
    fs::write(home.join("backup"), backup).expect("a file");
    let output =
        mmapd(&home).args(["restore", "backup", "--db", "db.mmapd", "--log", "log"]).output();
    let output = output.expect("the binary runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    restored.start();
    for (key, most) in [("hour", "1h"), ("short", "20s")] {
        let found = ask_any(&[port], "GET", &format!("/v1/keys?prefix={key}"), b"", 200);
        let left = found["items"][0]["ttl"].as_str().and_then(api::parse_duration);
        assert!(left.is_some() && left <= api::parse_duration(most), "{found}");
    }
    ask_any(&[port], "PUT", "/v1/keys/short?ttl=1s", b"gone soon", 200);
    ask_any(&[port], "GET", "/v1/keys/short", b"", 404);
    ask_any(&[port], "GET", "/v1/keys/hour", b"", 200);
}
