//! Three real nodes survive `kill -9` of their leader. `tests/processes` has the longer tests of
//! real clusters.

mod support {
    mod client;
    mod pauses;
    pub(crate) mod process;
    mod programs;
    mod timing;
}

use std::sync::Mutex;
use std::thread;

use support::process::{Client, Cluster, wait, wait_for_more};

/// Writes that must be acknowledged before the kill, and again after it.
const WRITES: u64 = 50;

#[test]
fn acknowledged_writes_survive_a_killed_leader() {
    let mut cluster = Cluster::start(3, "");
    let mut clients: Vec<Client> = cluster.nodes.iter().map(|node| node.client()).collect();
    let acknowledged = Mutex::new(Vec::new());
    let count = || acknowledged.lock().expect("no panic").len() as u64;
    let await_more_writes = || wait_for_more("a write is acknowledged", WRITES, count);
    let (leader, term) = cluster.leader_after(0);

    thread::scope(|scope| {
        let killer = scope.spawn(|| {
            await_more_writes();
            cluster.nodes[leader].kill();
            await_more_writes();
        });
        // Writes are in flight during the kill. Those that fail may or may not have happened.
        for number in (0..).take_while(|_| !killer.is_finished()) {
            let key = format!("key{number}");
            if clients[number % 3].put(&key, &key).is_ok_and(|reply| reply.status == 201) {
                acknowledged.lock().expect("no panic").push(key);
            }
        }
    });

    assert_ne!(cluster.leader_after(term).0, leader);
    cluster.nodes[leader].start();
    let acknowledged = acknowledged.into_inner().expect("no panic");
    for node in &cluster.nodes {
        let mut client = node.client();
        for key in &acknowledged {
            let reply = wait("a read", || client.read(key).ok().filter(|reply| reply.status < 500));
            assert_eq!((reply.status, &reply.text()), (200, key), "node {}", node.id);
        }
    }
}
