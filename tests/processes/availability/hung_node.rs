//! One of three machines hangs: it accepts connections and answers nothing. A majority serves, so
//! nobody may lose a lease or wait for long.

use crate::support;
use crate::support::timing::default_timeouts;

use std::process::Child;
use std::time::Duration;

use client::{Client, LockOptions};
use rustix::process::{Pid, Signal, kill_process};
use support::process::{Cluster, Node, stays, wait};
use support::programs::mmapctl;

const TTL: Duration = Duration::from_secs(5);

/// The URLs of the nodes, beginning with this one.
fn urls(cluster: &Cluster, first: usize) -> Vec<String> {
    let mut nodes: Vec<_> = cluster.nodes.iter().collect();
    nodes.rotate_left(first);
    nodes.iter().map(|node| format!("http://127.0.0.1:{}", node.port)).collect()
}

fn runs(child: &mut Child) -> bool {
    child.try_wait().expect("our child").is_none()
}

/// Sessions and `lock run` ask the node `hangs` first, and it stops when they have begun.
fn leases_outlive(cluster: &Cluster, hangs: usize) {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let client = Client::new(urls(cluster, hangs)).expect("URLs");
    let session = runtime.block_on(client.session(TTL)).expect("a session");
    let args = ["lock", "run", "jobs", "--ttl", "5s", "--", "sleep", "1000"];
    let mut job = mmapctl(urls(cluster, hangs).join(",")).args(args).spawn().expect("it runs");
    let info = || runtime.block_on(client.lock_info("jobs")).expect("an answer");
    let token = wait("the job has the lock", info).holder.token;
    cluster.nodes[hangs].signal(Signal::STOP);
    stays(TTL * 3, "the leases live on", || session.is_alive() && runs(&mut job));
    assert_eq!(info().expect("it is held").holder.token, token);
    // A session that begins now is not lost before it is there.
    let client = Client::new(urls(cluster, hangs)).expect("URLs");
    let late = runtime.block_on(client.session(TTL)).expect("a session");
    assert!(late.is_alive());
    let get = mmapctl(urls(cluster, hangs).join(","))
        .args(["ls", "--timeout", "3s"])
        .output()
        .expect("it runs");
    assert!(get.status.success(), "{}", String::from_utf8_lossy(&get.stderr));
    cluster.nodes[hangs].signal(Signal::CONT);
    kill_process(Pid::from_child(&job), Signal::TERM).expect("our child");
    wait("the job ends", || (!runs(&mut job)).then_some(()));
    runtime.block_on(session.end()).expect("it ends");
}

/// The node had a place in the queue to care for. When it comes back, the client has the lock through
/// another node.
#[test]
fn a_node_that_comes_back_releases_no_lock_of_others() {
    default_timeouts();
    let cluster = Cluster::start(3, "");
    let (leader, _) = cluster.leader_after(0);
    let hangs = (leader + 1) % 3;
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let other = Client::new(urls(&cluster, leader)).expect("URLs");
    let client = Client::new(urls(&cluster, hangs)).expect("URLs");
    let first = runtime.block_on(other.lock("jobs", &LockOptions::default())).expect("it is free");
    let how = LockOptions { wait: Some(Duration::from_secs(2)), ..LockOptions::default() };
    let waiting = runtime.spawn(async move { client.hold("jobs", &how).await });
    let info = || runtime.block_on(other.lock_info("jobs")).expect("an answer");
    wait("it waits", || info().filter(|info| info.queue == 1));
    cluster.nodes[hangs].signal(Signal::STOP);
    runtime.block_on(other.unlock(&first)).expect("an answer");
    let guard = runtime.block_on(waiting).expect("no panic").expect("it has the lock");
    cluster.nodes[hangs].signal(Signal::CONT);
    let token = guard.lock().token;
    stays(Duration::from_secs(3), "the lock is held", || {
        info().is_some_and(|info| info.holder.token == token)
    });
    assert!(runtime.block_on(guard.release()).expect("an answer"));
}

/// The request waits in the socket of a node that hangs, while its retry is queued.
#[test]
fn a_request_that_a_node_reads_after_its_retry_releases_nothing() {
    default_timeouts();
    let cluster = Cluster::start(3, "");
    let (leader, _) = cluster.leader_after(0);
    let (hangs, other) = (&cluster.nodes[(leader + 1) % 3], &cluster.nodes[leader]);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let client = Client::new([format!("http://{}", other.addr)]).expect("a URL");
    let how = LockOptions { ttl: Some(Duration::from_mins(10)), ..LockOptions::default() };
    let first = runtime.block_on(client.lock("jobs", &how)).expect("it is free");
    let info = || runtime.block_on(client.lock_info("jobs")).expect("an answer");
    let request = |node: &Node| {
        let mut connection = node.client();
        let body = br#"{"wait": "1m", "ttl": "10m"}"#;
        connection.send("POST", "/v1/locks/jobs", &[("Idempotency-Key", "k")], body).expect("sent");
        connection
    };
    hangs.signal(Signal::STOP);
    drop(request(hangs));
    let mut retry = request(other);
    wait("it waits", || info().filter(|info| info.queue == 1));
    hangs.signal(Signal::CONT);
    stays(Duration::from_secs(2), "the retry waits", || info().is_some_and(|it| it.queue == 1));
    runtime.block_on(client.unlock(&first)).expect("an answer");
    assert!(retry.receive().expect("a response").json()["token"].is_u64());
}

#[test]
fn leases_outlive_a_follower_that_hangs() {
    default_timeouts();
    let cluster = Cluster::start(3, "");
    let (leader, _) = cluster.leader_after(0);
    leases_outlive(&cluster, (leader + 1) % 3);
}

#[test]
fn leases_outlive_a_leader_that_hangs() {
    default_timeouts();
    let cluster = Cluster::start(3, "");
    let (leader, _) = cluster.leader_after(0);
    leases_outlive(&cluster, leader);
}
