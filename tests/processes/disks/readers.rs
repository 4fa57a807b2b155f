//! A tool reads the files of a stopped node just when the node is started again.

use std::fs;
use std::process::{Child, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal};

use crate::support::process::{Cluster, Node, send_signal, stays, wait};
use crate::support::programs::mmapd;

/// Runs `mmapd check` on the files of a node and stops it while it holds their lock.
fn paused_check(node: &Node) -> Child {
    wait("`mmapd check` is paused while it reads", || {
        let mut check = mmapd(&node.dir)
            .args(["check", "db.mmapd", "log"])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("the binary starts");
        while check.try_wait().expect("it is our child").is_none() {
            if holds_a_lock(&check) {
                signal(&check, Signal::STOP);
                // It may have come to its end before the signal.
                return holds_a_lock(&check).then_some(check);
            }
        }
        None
    })
}

/// Asks the kernel, because whoever tries the lock is in the way of others.
fn holds_a_lock(child: &Child) -> bool {
    let locks = fs::read_to_string("/proc/locks").expect("Linux has it");
    let pid = child.id().to_string();
    locks.lines().any(|line| line.contains("FLOCK") && line.split(' ').any(|word| word == pid))
}

fn signal(child: &Child, signal: Signal) {
    send_signal(Pid::from_child(child), signal);
}

#[test]
fn a_node_waits_for_a_tool_that_reads_its_files() {
    let mut cluster = Cluster::start(1, "");
    let node = &mut cluster.nodes[0];
    let value = vec![b'x'; 1 << 20];
    for number in 0..8 {
        assert_eq!(node.client().put(&number.to_string(), &value).expect("an answer").status, 201);
    }
    node.kill();
    let mut check = paused_check(node);
    node.spawn();
    wait("the node names the tool", || node.log_tail().find("mmapd check"));
    stays(Duration::from_secs(2), "the node waits", || node.exited().is_none());
    signal(&check, Signal::CONT);
    assert!(check.wait().expect("it is our child").success());
    node.wait_ready();
    assert_eq!(node.client().read("7").expect("an answer").body, value);
}
