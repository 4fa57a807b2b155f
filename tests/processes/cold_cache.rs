//! A node whose database is not in the page cache, as after a reboot.

use std::fs;

use crate::support::process::{Client, Cluster, wait};
use crate::support::programs::isolated;
use crate::support::timing::no_pauses;

/// Delays the first access to each page, which the store announces with `MADV_POPULATE_READ`.
const SLOW_DISK: &str = r#"
#include <sys/syscall.h>
#include <unistd.h>
int madvise(void *start, size_t len, int advice) {
    if (advice == 22 && access("slow", F_OK) == 0) usleep(20000);
    return syscall(SYS_madvise, start, len, advice);
}"#;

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
    // A backup forces a checkpoint. Replaying the log would put the pages in memory.
    assert_eq!(client.get("/v1/backup").unwrap().status, 200);
    node.stop();
    fs::write(node.dir.join("slow.c"), SLOW_DISK).unwrap();
    let arguments = ["-shared", "-fPIC", "-o", "slow.so", "slow.c"];
    assert!(isolated("cc").args(arguments).current_dir(&node.dir).status().unwrap().success());
    node.env.push(("LD_PRELOAD".into(), "./slow.so".into()));
    node.start();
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
fn the_database_is_preloaded_only_if_it_fits_in_memory() {
    const SIZE: u64 = 128 << 20;
    let mut cluster = Cluster::start(1, "");
    let node = &mut cluster.nodes[0];
    for (memory, fits) in [("1GiB", true), ("160MiB", false)] {
        node.stop();
        let file = fs::File::options().write(true).open(node.dir.join("db.mmapd")).unwrap();
        file.set_len(SIZE).unwrap();
        node.env.push(("MMAPD_LIMITS__MEMORY".into(), memory.into()));
        node.start();
        wait(&format!("the file is read: {fits}"), || {
            let is_over = node.thread_time("preload").is_none();
            let io = fs::read_to_string(format!("/proc/{}/io", node.pid())).ok()?;
            let read: u64 = io.lines().find_map(|it| it.strip_prefix("rchar: ")?.parse().ok())?;
            (is_over && (read >= SIZE) == fits).then_some(())
        });
    }
}
