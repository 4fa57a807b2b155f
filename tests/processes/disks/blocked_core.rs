//! A file operation within a step of the core does not return, so only the watchdog can notice it.
#![expect(clippy::unwrap_used, reason = "clippy does not see that helpers of tests are tests")]

use std::fs;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use etcd_proto::messages::{WatchRequest, WatchResponse};
use rustix::process::Signal;
use serde_json::json;

use crate::disks::faults::{Undo, mount_image, system};
use crate::harness::skip::require;
use crate::harness::sse::{self, Events};
use crate::support::etcd::{Http2, message};
use crate::support::process::{Cluster, Node, stays, wait, wait_for_newest_rules};
use crate::support::timing::quick_elections;

/// A file such as `block-clients` selects a fault, and the threads whose writes or syncs it hits. The
/// file `hit` reports that. Syncs otherwise take no time, so that the machine's disk does not matter.
const MODEL_DISK: &str = r#"
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>
static int has(const char *fault) {
    char thread[16], name[64];
    prctl(PR_GET_NAME, thread);
    snprintf(name, sizeof name, "%s-%s", fault, thread);
    if (access(name, F_OK) != 0) return 0;
    if (access("hit", F_OK) != 0) close(creat("hit", 0600));
    return 1;
}
ssize_t pwrite64(int file, const void *bytes, size_t length, off_t offset) {
    while (has("block")) usleep(50000);
    while (has("starve")) syscall(SYS_sched_yield);
    if (has("pause")) {
        usleep(600000);
        kill(getpid(), SIGSTOP);
        usleep(600000);
    }
    return syscall(SYS_pwrite64, file, bytes, length, offset);
}
int fsync(int file) {
    while (has("block-syncs")) usleep(50000);
    return 0;
}
int fdatasync(int file) { return fsync(file); }
int msync(void *address, size_t length, int flags) { return fsync(0); }"#;

/// With one CPU, one worker serves all clients.
const TUNING: &str = "[http]\nworkers = 1\n[storage]\nsegment = \"1MiB\"\n";

fn start_on_model_disks(size: u64) -> Cluster {
    let mut cluster = Cluster::new(size, TUNING);
    cluster.nodes.iter_mut().for_each(|node| node.preload(MODEL_DISK));
    cluster.start_all();
    cluster.nodes.iter().for_each(|node| wait_for_newest_rules(node.addr, ""));
    cluster
}

fn try_put(node: &Node, key: &str) -> bool {
    let reply = node.client().ask("PUT", &format!("/v1/keys/{key}?timeout=500ms"), &[], b"1");
    reply.is_ok_and(|reply| reply.status < 300)
}

fn status_of(node: &Node, path: &str) -> u16 {
    node.client().get(path).unwrap().status
}

/// Writes through `writer` until the fault has hit a step of `node`. Returns the fault's file.
fn inject(fault: &str, node: &Node, writer: &Node) -> PathBuf {
    let file = node.dir.join(fault);
    fs::write(&file, "").unwrap();
    wait(fault, || {
        try_put(writer, "other");
        node.dir.join("hit").exists().then_some(())
    });
    file
}

fn watch(node: &Node) -> Events {
    wait("a watch", || sse::open(node.addr, "key=flag", None).unwrap().ok())
}

/// Calls `provoke` until the node reports that it is blocked.
fn assert_sends_clients_away(node: &Node, mut watch: Events, mut provoke: impl FnMut()) {
    wait("/readyz names the cause", || {
        provoke();
        let reply = node.client().get("/readyz").unwrap();
        (reply.status == 503 && reply.text().contains("has been blocked")).then_some(())
    });
    assert_eq!(watch.news().event, "draining");
    assert_eq!(sse::open(node.addr, "key=flag", Some(1)).unwrap().unwrap_err().status, 503);
    for reply in [node.client().read("flag"), node.client().put("rejected", "1")] {
        let reply = reply.unwrap();
        assert!(reply.status == 503 && reply.text().contains("has been blocked"), "{reply:?}");
    }
    for path in ["/livez", "/v1/status", "/metrics"] {
        assert_eq!(status_of(node, path), 200, "{path}");
    }
}

fn assert_recovers(node: &Node) {
    wait("it is ready again", || (status_of(node, "/readyz") == 200).then_some(()));
    assert_delivers(node, watch(node));
    let read = || Some(status_of(node, "/v1/keys/rejected")).filter(|status| *status < 500);
    assert_eq!(wait("a read", read), 404);
}

fn assert_delivers(node: &Node, mut watch: Events) {
    wait("a write", || try_put(node, "flag").then_some(()));
    watch.change();
}

/// Thaws the file system when it is dropped. Until then, a process that writes to it cannot be killed.
struct Frozen<'a>(&'a str);

impl<'a> Frozen<'a> {
    fn new(volume: &'a str) -> Self {
        system(&["fsfreeze", "--freeze", volume]).unwrap();
        Self(volume)
    }
}

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        if let Err(why) = system(&["fsfreeze", "--unfreeze", self.0]) {
            eprintln!("left frozen: {why}");
        }
    }
}

#[test]
fn a_node_on_a_frozen_file_system_sends_its_clients_away_until_it_is_thawed() {
    quick_elections();
    let (dir, mut undo) = (tempfile::tempdir().unwrap(), Undo::default());
    let volume = dir.path().join("volume");
    let Some(()) = require("loop", mount_image("ext4", &volume, 256 << 20, &mut undo)) else {
        return;
    };
    let mut cluster = Cluster::new(3, TUNING);
    for (setting, name) in [("DB", "db.mmapd"), ("LOG", "log")] {
        cluster.nodes[2].env.push((format!("MMAPD_STORAGE__{setting}"), volume.join(name).into()));
    }
    cluster.start_all();
    let (writer, node) = (&cluster.nodes[0], &cluster.nodes[2]);
    let watch = watch(node);

    let frozen = Frozen::new(volume.to_str().unwrap());
    assert_sends_clients_away(node, watch, || _ = try_put(writer, "other"));
    drop(frozen);
    assert_recovers(node);
}

#[test]
fn a_leader_whose_only_worker_is_blocked_sends_its_clients_away() {
    quick_elections();
    let cluster = start_on_model_disks(3);
    let node = &cluster.nodes[cluster.leader_after(0).0];
    let watch = watch(node);
    let grpc = Http2::to(node.addr);
    let request: WatchRequest = message(json!({"create_request": {"key": "flag"}}));
    let mut grpc_watch = grpc.begin("Watch/Watch", &request).unwrap();
    assert!(grpc_watch.next::<WatchResponse>().unwrap().created);

    let fault = node.dir.join("block-clients");
    fs::write(&fault, "").unwrap();
    assert_sends_clients_away(node, watch, || {
        // On a busy machine, another node may have been elected.
        let wish = json!({"to": node.id}).to_string();
        if !node.dir.join("hit").exists() {
            drop(node.client().ask("POST", "/v1/cluster/leader?timeout=1s", &[], wish.as_bytes()));
            try_put(node, "other");
        }
    });
    let end = grpc_watch.next::<WatchResponse>().unwrap_err();
    assert!(end.starts_with("14 "), "not Unavailable: {end}");
    fs::remove_file(fault).unwrap();
    assert_recovers(node);
}

/// The core itself syncs the list of members.
#[test]
fn a_follower_whose_sync_hangs_in_a_change_of_members_sends_its_clients_away() {
    quick_elections();
    let cluster = start_on_model_disks(4);
    let (leader, _) = cluster.leader_after(0);
    let [leader, node, other] = [0, 1, 2].map(|nth| &cluster.nodes[(leader + nth) % 4]);
    let watch = watch(node);
    cluster.settle();

    let faults = ["node", "nodes"].map(|thread| node.dir.join(format!("block-syncs-{thread}")));
    faults.iter().for_each(|fault| fs::write(fault, "").unwrap());
    let mut roles = ["learner", "voter"].into_iter().cycle();
    assert_sends_clients_away(node, watch, || {
        // The step may also run on the thread that syncs the log.
        if !node.dir.join("hit").exists() {
            let (path, role) = (format!("/v1/cluster/members/{}", other.id), roles.next());
            let change = json!({"role": role}).to_string();
            thread::scope(|scope| {
                let request =
                    scope.spawn(|| leader.client().ask("PATCH", &path, &[], change.as_bytes()));
                // Keeps the accept loop busy while the step begins to block.
                while !request.is_finished() {
                    assert_eq!(status_of(node, "/livez"), 200);
                }
            });
        }
    });
    faults.iter().for_each(|fault| fs::remove_file(fault).unwrap());
    assert_recovers(node);
}

#[test]
fn a_paused_a_starved_and_a_single_node_keep_their_watches() {
    quick_elections();
    let (cluster, alone) = (start_on_model_disks(3), start_on_model_disks(1));
    let (leader, _) = cluster.leader_after(0);
    let [leader, paused, starved] = [0, 1, 2].map(|nth| &cluster.nodes[(leader + nth) % 3]);
    let nodes = [paused, starved, &alone.nodes[0]];
    let watches = nodes.map(watch);

    fs::remove_file(inject("pause-nodes", paused, leader)).unwrap();
    let faults =
        [inject("starve-nodes", starved, leader), inject("block-clients", nodes[2], nodes[2])];
    wait("the process is stopped", || {
        fs::read_to_string(format!("/proc/{}/status", paused.pid())).ok()?.find("(stopped)")
    });
    stays(Duration::from_secs(4), "the single node is alive", || {
        status_of(nodes[2], "/livez") == 200
    });
    paused.signal(Signal::CONT);
    faults.iter().for_each(|fault| fs::remove_file(fault).unwrap());
    for (node, watch) in nodes.into_iter().zip(watches) {
        assert_delivers(node, watch);
    }
}
