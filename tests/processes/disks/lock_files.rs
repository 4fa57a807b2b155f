//! Lock files that are deleted under a running node.

use std::fs::{self, File};

use rustix::process::Signal;

use crate::support::process::{Cluster, Node, free_port, wait};
use crate::support::programs::mmapd;

const IN_USE: Option<i32> = Some(77);

#[test]
fn deleted_lock_files_stop_no_writes_and_admit_no_second_process() {
    let cluster = Cluster::start(1, "");
    let node = &cluster.nodes[0];
    let locks = ["db.mmapd.lock", "log/LOCK"].map(|name| node.dir.join(name));
    // A paused node cannot recreate the files, so only the directory's lock protects it.
    node.signal(Signal::STOP);
    for lock in &locks {
        fs::remove_file(lock).unwrap();
    }
    let port = free_port();
    let mut second =
        Node::new(1, port, &node.dir, &["--db=db.mmapd", "--log=log", &format!("--port={port}")]);
    second.spawn();
    assert_eq!(second.exit_code(), IN_USE);
    let mut check = mmapd(&node.dir);
    check.args(["check", "--db=db.mmapd", "--log=log"]);
    assert_eq!(check.output().unwrap().status.code(), IN_USE);
    node.signal(Signal::CONT);

    let pid = format!("pid {}\n", node.pid());
    for lock in &locks {
        wait("the lock file is back", || fs::read_to_string(lock).ok().filter(|it| *it == pid));
        assert!(File::open(lock).unwrap().try_lock().is_err(), "older releases are kept out");
    }
    assert_eq!(node.client().put("color", "blue").unwrap().status, 201);
}
