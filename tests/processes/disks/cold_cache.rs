//! A node whose database is not in the page cache, as after a reboot.

use std::fs;
use std::io::{self, Read as _};

use etcd_proto::messages::{
    HashKVRequest, HashKVResponse, RangeResponse, SnapshotRequest, SnapshotResponse,
};
use rustix::fs::{Advice, fadvise};
use serde_json::json;

use crate::harness::skip::require;
use crate::support::etcd::{Http2, gateway};
use crate::support::process::{Client, Cluster, Node, metric, wait};
use crate::support::timing::no_pauses;

/// Delays the first access to each page, which the store announces with `MADV_POPULATE_READ`.
/// A reader's `MADV_WILLNEED` waits while the file `stuck` exists.
/// A defragmentation's sync renames the file `hold` to `held`, and waits until that is removed.
const SLOW_DISK: &str = r#"
#include <stdio.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>
int madvise(void *start, size_t len, int advice) {
    if (advice == 22 && access("slow", F_OK) == 0) usleep(20000);
    while (advice == 3 && access("stuck", F_OK) == 0) usleep(20000);
    return syscall(SYS_madvise, start, len, advice);
}
int msync(void *start, size_t len, int flags) {
    char thread[16];
    prctl(PR_GET_NAME, thread);
    if (strcmp(thread, "compact") == 0 && rename("hold", "held") == 0)
        while (access("held", F_OK) == 0) usleep(20000);
    return syscall(SYS_msync, start, len, flags);
}"#;

const KEYS: usize = 600;
const VALUE: usize = 40_000;

fn stop_with_checkpoint(node: &mut Node) {
    // A backup forces a checkpoint. Replaying the log would put the pages in memory.
    assert_eq!(node.client().get("/v1/backup").expect("a response").status, 200);
    node.stop();
}

/// The disk is slow while the file `slow` exists.
fn restart_on_slow_disk(node: &mut Node) {
    stop_with_checkpoint(node);
    node.preload(SLOW_DISK);
    node.start();
}

/// `None` if the test must be skipped, because files cannot leave the page cache.
fn restart_cold(node: &mut Node) -> Option<()> {
    stop_with_checkpoint(node);
    let file = fs::File::options().write(true).open(node.dir.join("db.mmapd")).expect("a database");
    // This is too large to be preloaded.
    file.set_len(128 << 20).expect("it grows");
    fadvise(&file, 0, None, Advice::DontNeed).expect("it is evicted");
    node.start();
    let has_disk = io_counter(node, "read_bytes").filter(|bytes| *bytes > 0);
    require("disk", has_disk.ok_or("the temporary directory is not on a disk".into())).map(drop)
}

/// Returns the last revision.
fn write_values(node: &Node, numbers: impl Iterator<Item = usize>) -> u64 {
    let (mut client, value) = (node.client(), "v".repeat(VALUE));
    numbers.map(|number| client.write(&format!("{number:04}"), &value)).fold(0, u64::max)
}

/// A counter of `/proc/PID/io`.
pub(crate) fn io_counter(node: &Node, name: &str) -> Option<u64> {
    let io = fs::read_to_string(format!("/proc/{}/io", node.pid())).ok()?;
    io.lines().find_map(|it| it.strip_prefix(name)?.strip_prefix(": ")?.parse().ok())
}

#[test]
fn reads_overwrites_and_compactions_read_little_more_than_their_values() {
    const COUNT: usize = KEYS / 10;
    let mut cluster = Cluster::start(1, "[limits]\nmemory = '160MiB'\n");
    let node = &mut cluster.nodes[0];
    let every_tenth = |first| (first..KEYS).step_by(10);
    write_values(node, 0..KEYS);
    let revision = write_values(node, every_tenth(0));
    let Some(()) = restart_cold(node) else { return };
    let node = &*node;

    let assert_reads = |what: &str, by: &str, work: &dyn Fn()| {
        let misses = || metric(node.addr, &format!("mmapd_mmap_cache_misses_total{{by=\"{by}\"}}"));
        let before = (misses(), io_counter(node, "read_bytes").unwrap());
        work();
        let bytes = io_counter(node, "read_bytes").unwrap() - before.1;
        assert!(misses() > before.0, "{what} did not wait for a reader");
        assert!(bytes <= (2 * COUNT * VALUE) as u64, "{what} read {bytes} bytes");
    };
    // A device's readahead window may have megabytes. These fault in the pages that are not predicted.
    node.client().write("warm-up", "");
    write_values(node, 9..10);
    assert_reads("REST", "read", &|| {
        for number in every_tenth(1) {
            assert_eq!(node.client().read(&format!("{number:04}")).unwrap().body.len(), VALUE);
        }
    });
    assert_reads("gRPC", "read", &|| {
        let connection = Http2::to(node.addr);
        let range = |number| connection.begin_range(json!({"key": format!("{number:04}")}));
        for mut call in every_tenth(2).map(range).collect::<Vec<_>>() {
            assert_eq!(call.next::<RangeResponse>().unwrap().kvs[0].value.len(), VALUE);
        }
    });
    assert_reads("overwrites", "entry", &|| assert!(write_values(node, every_tenth(3)) > revision));
    assert_reads("Txns that may return the old value", "read", &|| {
        for key in every_tenth(4).map(|number| format!("{number:04}")) {
            let txn = json!({"success": [{"request_put": {"key": key}}], "failure": [{"request_range": {"key": key}}]});
            assert_eq!(gateway(node.addr, "kv/txn", txn).unwrap()["succeeded"], true);
        }
    });
    assert_reads("Compact", "entry", &|| {
        gateway(node.addr, "kv/compaction", json!({"revision": revision, "physical": true}))
            .unwrap();
    });
}

#[test]
fn readers_fetch_the_pages_of_the_largest_transaction() {
    let changes = settings::Config::default().limits.txn_operations / 2;
    let overwrite = |node: &Node, value: &str| {
        let keys = || (0..changes).map(|number| format!("{number:04}"));
        let txn = json!({
            "if": keys().map(|key| json!({"key": key, "exists": value.is_empty()})).collect::<Vec<_>>(),
            "then": keys().map(|key| json!({"put": {"key": key, "value": value}})).collect::<Vec<_>>(),
        });
        let reply = node.client().ask("POST", "/v1/txn", &[], txn.to_string().as_bytes()).unwrap();
        assert_eq!(reply.json()["succeeded"], true, "{}", reply.text());
    };
    let mut cluster = Cluster::start(1, "[limits]\nmemory = '160MiB'\n");
    let node = &mut cluster.nodes[0];
    overwrite(node, &"v".repeat(3000));
    let Some(()) = restart_cold(node) else { return };
    let count = |name| metric(node.addr, name).unwrap_or_default();
    let (misses, faults) =
        (r#"mmapd_mmap_cache_misses_total{by="entry"}"#, "mmapd_mmap_major_faults_total");
    let before = (count(misses), count(faults));
    overwrite(node, "");
    // A fault blocks the core, and with it the heartbeats.
    assert!(count(misses) > before.0 && count(faults) - before.1 < f64::from(changes / 20));
}

#[test]
fn a_cached_read_passes_more_uncached_ones_than_there_are_readers() {
    no_pauses();
    let mut cluster = Cluster::start(1, "[limits]\nmemory = '160MiB'\n");
    let node = &mut cluster.nodes[0];
    write_values(node, 0..KEYS);
    node.preload(SLOW_DISK);
    let Some(()) = restart_cold(node) else { return };
    let read_first = || assert_eq!(node.client().read("0000").unwrap().body.len(), VALUE);
    read_first();

    fs::write(node.dir.join("stuck"), "").unwrap();
    let mut clients: Vec<Client> = (0..128).map(|_| node.client()).collect();
    for (number, client) in (1..).zip(&mut clients) {
        client.send("GET", &format!("/v1/keys/{:04}?timeout=60s", 4 * number), &[], b"").unwrap();
    }
    let misses = || metric(node.addr, "mmapd_mmap_cache_misses_total{by=\"read\"}");
    wait("all readers are busy", || misses().filter(|count| *count > 64.0));
    read_first();
    fs::remove_file(node.dir.join("stuck")).unwrap();
    for client in &mut clients {
        assert_eq!(client.receive().unwrap().status, 200);
    }
}

#[test]
fn only_the_clients_deadline_ends_a_snapshot_or_a_hash_of_all_keys() {
    no_pauses();
    let mut cluster = Cluster::start(1, "");
    let node = &mut cluster.nodes[0];
    // Reading these takes at least four seconds.
    write_values(node, 0..200);
    let hash = |connection: &Http2| {
        let response =
            connection.call::<HashKVResponse>("Maintenance/HashKV", &HashKVRequest::default());
        response.map(|it| it.hash)
    };
    let expected = hash(&Http2::to(node.addr)).unwrap();
    node.env
        .extend(["MAX", "REQUEST"].map(|it| (format!("MMAPD_LIMITS__{it}_TIMEOUT"), "2s".into())));
    fs::write(node.dir.join("slow"), "").unwrap();
    restart_on_slow_disk(node);
    let mut impatient = Http2::to(node.addr);
    impatient.headers.push(("grpc-timeout", "200m".into()));
    assert!(hash(&impatient).is_err());
    assert_eq!(hash(&Http2::to(node.addr)), Ok(expected));

    node.stop();
    node.start();
    let connection = Http2::to(node.addr);
    let mut snapshot =
        connection.begin("Maintenance/Snapshot", &SnapshotRequest::default()).unwrap();
    assert!(snapshot.next::<SnapshotResponse>().unwrap().remaining_bytes > 200 * VALUE as u64);
}

#[test]
fn a_leader_keeps_leading_while_it_waits_for_pages() {
    no_pauses();
    const WRITES: usize = 400;
    let mut cluster = Cluster::start(3, "[raft]\nelection_timeout = '3s'\n");
    let node = &mut cluster.nodes[0];
    // Two values fill a page.
    let value = "v".repeat(1500);
    let line = |key| format!(r#"{{"put":{{"key":"{key:04}","value":"{value}"}}}}"#);
    let lines: Vec<String> = (0..2 * WRITES).map(line).collect();
    let mut client = node.client();
    assert_eq!(
        client.ask("POST", "/v1/batch", &[], lines.join("\n").as_bytes()).unwrap().status,
        200
    );
    restart_on_slow_disk(node);
    let node = &cluster.nodes[0];
    let leader = wait("node 1 leads", || {
        node.client().ask("POST", "/v1/cluster/leader", &[], br#"{"to":1}"#).ok()?;
        cluster.leader_now(0).filter(|(at, _)| *at == 0)
    });

    fs::write(node.dir.join("slow"), "").unwrap();
    let start = std::time::Instant::now();
    let mut clients: Vec<Client> = (0..WRITES).map(|_| node.client()).collect();
    for (number, client) in clients.iter_mut().enumerate() {
        client
            .send("PUT", &format!("/v1/keys/{:04}?timeout=60s", 2 * number), &[], b"new")
            .unwrap();
    }
    for client in &mut clients {
        assert_eq!(client.receive().unwrap().status, 200);
    }
    assert!(start.elapsed().as_secs() >= 6, "the pages must take longer than an election");
    assert_eq!(cluster.leader_after(0), leader);
}

#[test]
fn written_pages_are_freed_during_a_defragmentation() {
    const MEMORY_MIB: u64 = 160;
    let mut cluster = Cluster::start(1, &format!("[limits]\nmemory = '{MEMORY_MIB}MiB'\n"));
    let node = &mut cluster.nodes[0];
    // So little that the first sync follows the last step, whose snapshot pins all written pages.
    write_values(node, 0..1);
    restart_on_slow_disk(node);
    fs::write(node.dir.join("hold"), "").unwrap();
    let (mut operator, mut client) = (node.client(), node.client());
    operator.send("POST", "/v1/admin/compact", &[], b"").unwrap();
    wait("the copy has begun", || node.dir.join("held").exists().then_some(()));
    let value = "v".repeat(1 << 19);
    for _ in 0..3 * MEMORY_MIB {
        client.write("large", &value);
    }
    wait("the memory is within its limit", || {
        let status = fs::read_to_string(format!("/proc/{}/status", node.pid())).ok()?;
        let kib: u64 = status.split_once("RssAnon:")?.1.split_whitespace().next()?.parse().ok()?;
        (kib >> 10 < MEMORY_MIB).then_some(())
    });
    fs::remove_file(node.dir.join("held")).unwrap();
    assert_eq!(operator.receive().unwrap().status, 200);
}

/// Waits until no preload runs, and returns the bytes that the node has read from the disk. `None` if the test
/// must be skipped.
fn read_after_preload(node: &Node) -> Option<u64> {
    wait("the preload ends", || node.thread_time("preload").is_none().then_some(()));
    let has_disk = io_counter(node, "read_bytes").filter(|bytes| *bytes > 0);
    require("disk", has_disk.ok_or("the temporary directory is not on a disk".into()))
}

#[test]
fn the_database_is_preloaded_only_if_it_fits_in_memory() {
    const SIZE: u64 = 128 << 20;
    let mut cluster = Cluster::start(1, "");
    let node = &mut cluster.nodes[0];
    for (memory, fits) in [("1GiB", true), ("160MiB", false)] {
        node.stop();
        let mut file = fs::File::options().append(true).open(node.dir.join("db.mmapd")).unwrap();
        let missing = SIZE - file.metadata().unwrap().len();
        io::copy(&mut io::repeat(0).take(missing), &mut file)
            .and_then(|_| file.sync_all())
            .unwrap();
        fadvise(&file, 0, None, Advice::DontNeed).expect("it is evicted");
        node.env.push(("MMAPD_LIMITS__MEMORY".into(), memory.into()));
        node.start();
        let Some(read) = read_after_preload(node) else { return };
        assert_eq!(read >= SIZE * 3 / 4, fits, "{read} bytes");
    }
}

#[test]
fn an_evicted_database_is_preloaded_again_after_few_misses() {
    let mut cluster = Cluster::start(1, "[limits]\nmemory = '1GiB'\n");
    let node = &mut cluster.nodes[0];
    write_values(node, 0..KEYS);
    // The kernel does not evict pages that a process has mapped.
    stop_with_checkpoint(node);
    let file = fs::File::open(node.dir.join("db.mmapd")).unwrap();
    let evict = || fadvise(&file, 0, None, Advice::DontNeed).expect("it is evicted");
    evict();
    node.start();
    let Some(before) = read_after_preload(node) else { return };
    let mut client = node.client();
    // This is half of the misses that would cost as much as reading the file.
    let misses = KEYS * VALUE / (512 << 10);
    for number in 0..misses {
        evict();
        assert_eq!(client.read(&format!("{number:04}")).unwrap().body.len(), VALUE);
    }
    let has_read =
        || io_counter(node, "read_bytes").filter(|it| *it > before + (KEYS * VALUE / 2) as u64);
    wait("the second preload", has_read);
}
