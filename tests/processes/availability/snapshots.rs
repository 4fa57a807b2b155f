//! Snapshots whose transfer fails: the leader hangs, or the disk of the member is too small.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::Signal;

use crate::disks::database_disk::Mounted;
use crate::harness::skip::require;
use crate::support::process::{Client, Cluster, Node, free_port, metric, stays, wait};
use crate::support::programs::isolated;
use crate::support::timing::{no_pauses, quick_elections};

/// Files so small that the log is soon compacted away, even while a member is absent.
const TINY_LOG: &str = r#"
[storage]
segment = "4MiB"
checkpoint_log = "4MiB"
checkpoint_interval = "200ms"
log_retain = "0B"
"#;

/// Writes so many values of a mebibyte.
fn write_mebibytes(client: &mut Client, count: usize) {
    let value = vec![b'x'; 1 << 20];
    for number in 0..count {
        let reply = client.put(&format!("big{number}"), &value).expect("an answer");
        assert!(matches!(reply.status, 200 | 201), "{}: {}", reply.status, reply.text());
    }
}

/// Stops the leader while it sends a snapshot to the next node, and returns it with its term. `None`:
/// the transfer finished first.
fn stop_leader_during_transfer(cluster: &mut Cluster) -> Option<(usize, u64)> {
    let (leader, term) = cluster.leader_after(0);
    let (behind, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let last = cluster.nodes[behind].number("last_log_index").expect("a status");
    cluster.nodes[behind].kill();
    write_mebibytes(&mut cluster.nodes[leader].client(), 60);
    wait("both others have compacted what it needs", || {
        let has = |at: usize| Some(cluster.nodes[at].number("first_log_index")? > last + 1);
        (has(leader)? && has(other)?).then_some(())
    });
    cluster.nodes[behind].spawn();
    let unfinished = cluster.nodes[behind].dir.join("db.mmapd.new");
    wait("a part of the snapshot has arrived", || {
        let is_installed = || cluster.nodes[behind].number("first_log_index") > Some(last + 1);
        (fs::metadata(&unfinished).is_ok_and(|it| it.len() > 0) || is_installed()).then_some(())
    });
    cluster.nodes[leader].signal(Signal::STOP);
    if !unfinished.exists() {
        cluster.nodes[leader].signal(Signal::CONT);
        cluster.settle();
        return None;
    }
    Some((leader, term))
}

/// The process that sends is stopped, so its connections stay open and carry nothing. Two of three
/// nodes run. They can write only when the new leader's snapshot has replaced the old one's.
#[test]
fn a_leader_that_hangs_while_it_sends_a_snapshot_is_replaced() {
    quick_elections();
    let mut cluster = Cluster::start(3, TINY_LOG);
    let stopped = (0..5).find_map(|_| stop_leader_during_transfer(&mut cluster));
    let (leader, term) = stopped.expect("a transfer was interrupted");
    let other = (leader + 2) % 3;
    let mut client = cluster.nodes[other].client();
    wait("a write without the old leader", || {
        let reply = client.ask("PUT", "/v1/keys/after?timeout=1s", &[], b"x").ok()?;
        matches!(reply.status, 200 | 201).then_some(())
    });
    assert!(cluster.nodes[other].number("term") > Some(term));
    cluster.nodes[leader].signal(Signal::CONT);
    cluster.settle();
}

/// A file system in a file, whose writes can be held up.
struct Stalling<'a>(&'a Path);

impl<'a> Stalling<'a> {
    /// `None`: the test is skipped.
    fn new(at: &'a Path, room: u64) -> Option<Self> {
        fs::create_dir(at).expect("a directory");
        let image = at.with_extension("image");
        File::create(&image).and_then(|file| file.set_len(room)).expect("a file");
        let is_made =
            run("mkfs.ext4", &[&"-q", &image]) && run("mount", &[&"-o", &"loop", &image, &at]);
        let made = if is_made { Ok(()) } else { Err("cannot mount an ext4 image".into()) };
        require("loop", made).map(|()| Self(at))
    }

    fn stall(&self) {
        assert!(run("fsfreeze", &[&"-f", &self.0]));
    }

    fn go_on(&self) {
        assert!(run("fsfreeze", &[&"-u", &self.0]));
    }
}

impl Drop for Stalling<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            run("fsfreeze", &[&"-u", &self.0]);
        }
        run("umount", &[&"--lazy", &self.0]);
    }
}

fn run(program: &str, args: &[&dyn AsRef<OsStr>]) -> bool {
    let mut command = isolated(program);
    command.args(args.iter().map(|arg| arg.as_ref()));
    command.stderr(Stdio::null()).status().is_ok_and(|status| status.success())
}

/// Longer than a transfer may carry nothing.
const STALL: Duration = Duration::from_secs(12);

#[test]
fn a_snapshot_goes_on_after_the_disk_of_its_receiver_has_stalled() {
    no_pauses();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let disk = dir.path().join("disk");
    let Some(stalling) = Stalling::new(&disk, 1 << 30) else { return };
    let cluster = Cluster::start(1, TINY_LOG);
    let first = &cluster.nodes[0];
    write_mebibytes(&mut first.client(), 200);
    fs::write(dir.path().join("tuning.toml"), TINY_LOG).expect("a file");
    let (port, join) = (free_port(), format!("http://127.0.0.1:{}", first.port));
    let listen = format!("127.0.0.1:{port}");
    let db = disk.join("db");
    let db = db.to_str().expect("text");
    let args = ["--config", "../tuning.toml", "--id", "2", "--listen", &listen, "--join", &join];
    let home = dir.path().join("node");
    let mut second =
        Node::new(2, port, &home, &[&args[..], &["--db", db, "--log", "log"]].concat());
    second.spawn();
    let unfinished = disk.join("db.new");
    let arrived = || fs::metadata(&unfinished).map_or(0, |meta| meta.len());
    wait("a part of the snapshot has arrived", || (arrived() > 20 << 20).then_some(()));
    stalling.stall();
    let before = arrived();
    assert!(unfinished.exists(), "the rest is still missing");
    stays(STALL, "the part that has arrived is kept", || arrived() >= before);
    stalling.go_on();
    let mut least = before;
    wait("the snapshot is whole", || {
        let now = arrived();
        assert!(now == 0 || now >= least, "it began again: {now} bytes after {least}");
        least = least.max(now);
        (second.client().get("/readyz").ok()?.status == 200).then_some(())
    });
    let reply = second.client().get("/v1/keys/big199?consistency=stale").expect("an answer");
    assert_eq!(reply.body.len(), 1 << 20);
    second.kill();
}

#[test]
fn a_member_without_room_for_a_snapshot_says_so_and_gets_it_later() {
    let cluster = Cluster::start(1, TINY_LOG);
    let first = &cluster.nodes[0];
    write_mebibytes(&mut first.client(), 60);
    wait("an older snapshot, which would fit, is no longer of use", || {
        first.client().put("filler", vec![b'x'; 64 << 10]).ok()?;
        (first.number("first_log_index")? > 58).then_some(())
    });
    let dir = tempfile::tempdir().expect("a temporary directory");
    let small = dir.path().join("small");
    let Some(mounted) = Mounted::new(&small, 48 << 20) else { return };
    fs::write(dir.path().join("tuning.toml"), TINY_LOG).expect("a file");
    let (port, join) = (free_port(), format!("http://127.0.0.1:{}", first.port));
    let listen = format!("127.0.0.1:{port}");
    let args = ["--config", "../../tuning.toml", "--id", "2", "--listen", &listen, "--join", &join];
    let home = small.join("node");
    let mut second =
        Node::new(2, port, &home, &[&args[..], &["--db", "db", "--log", "log"]].concat());
    second.spawn();
    wait("both sides raise an alarm", || {
        let both = second.has_alarm("no-space")? && first.has_alarm("snapshot-refused")?;
        both.then_some(())
    });
    assert_eq!(second.client().get("/readyz").expect("an answer").status, 503);
    mounted.resize(400 << 20);
    wait("the alarms end", || {
        let any = second.has_alarm("no-space")? || first.has_alarm("snapshot-refused")?;
        (!any).then_some(())
    });
    second.wait_ready();
    let reply = second.client().get("/v1/keys/big59?consistency=stale").expect("an answer");
    assert_eq!(reply.body.len(), 1 << 20);
}

#[test]
fn a_restarted_member_catches_up_from_a_log_that_is_longer_than_log_retain() {
    let files = "[storage]\nsegment = '256KiB'\ncheckpoint_log = '256KiB'\nlog_retain = '256KiB'\n\
                 [limits]\nconnections = 100\n";
    let mut cluster = Cluster::start(3, files);
    write_mebibytes(&mut cluster.nodes[0].client(), 16);
    for absent in 0..3 {
        cluster.settle();
        cluster.nodes[absent].stop();
        let (leader, _) = cluster.leader_after(0);
        write_mebibytes(&mut cluster.nodes[leader].client(), 6);
        cluster.nodes[absent].start();
        cluster.settle();
        let snapshots = metric(cluster.nodes[absent].addr, "mmapd_raft_snapshots_received_total");
        assert_eq!(snapshots, Some(0.0), "node {}", absent + 1);
    }
}

#[test]
fn the_log_of_an_absent_member_fits_in_the_limit_of_open_files() {
    let files = "[storage]\nsegment = '64KiB'\ncheckpoint_log = '256KiB'\nlog_retain = '10MiB'\n\
                 [limits]\nconnections = 40\n";
    let mut cluster = Cluster::new(3, files);
    cluster.nodes.iter_mut().for_each(|node| node.limit_files("-n 604"));
    cluster.start_all();
    cluster.nodes[2].kill();
    let mut client = cluster.nodes[cluster.leader_after(0).0].client();
    // Each value takes a segment.
    let value = "x".repeat(60_000);
    for _ in 0..640 {
        client.write("key", &value);
    }
    for node in &mut cluster.nodes[..2] {
        assert!(node.exited().is_none(), "{}", node.log_tail());
    }
}
