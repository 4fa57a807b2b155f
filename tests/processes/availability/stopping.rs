//! A stopping node releases its clients gradually. `tests/deploy/stopping.py` does that with thousands, and
//! behind HAProxy.
#![expect(clippy::unwrap_used, reason = "clippy does not see that helpers of tests are tests")]

use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use client::{Client, LockOptions};
use rustix::process::Signal;

use crate::harness::sse::{Events, watch};
use crate::support::process::{Cluster, Node, metric, wait, wait_at_most};
use crate::support::timing::{if_within, no_pauses, repeat_if_too_slow};

const QUERY: &str = "key=color";
const AT_ONCE: &str = "releasing all clients";
/// Their release takes over two seconds.
const WATCHES: usize = 400;
/// A node that lags by this much releases everybody.
const STALENESS_MAX: Duration = Duration::from_secs(1);
/// How long a stopping node waits for a leader.
const ELECTION_WAIT: Duration = Duration::from_millis(500);

fn open_watches(node: &Node) -> Vec<Events> {
    (0..WATCHES).map(|_| watch(node.addr, QUERY, None)).collect()
}

/// The revisions of the changes before the `draining` event.
fn until_released(events: &mut Events) -> Vec<u64> {
    let messages = std::iter::repeat_with(|| events.news());
    messages.take_while(|it| it.event != "draining").map(|it| it.id.unwrap()).collect()
}

#[test]
fn the_remaining_watches_get_changes_and_all_resume_without_a_gap() {
    no_pauses();
    for stops_leader in [false, true] {
        repeat_if_too_slow(STALENESS_MAX, |_| {
            let mut cluster = Cluster::start(3, "");
            let leader = cluster.leader_after(0).0;
            let at = if stops_leader { leader } else { (leader + 1) % 3 };
            let (node, other) = (&cluster.nodes[at], &cluster.nodes[(at + 1) % 3]);
            let mut watches = open_watches(node);
            let (mut first, mut last) = (watches.remove(0), watches.pop().unwrap());
            let during = if_within(STALENESS_MAX, || {
                node.signal(Signal::TERM);
                assert!(until_released(&mut first).is_empty());
                assert!(TcpStream::connect(node.addr).is_err(), "it accepts no new client");
                let revision = other.client().write("color", "blue");
                assert_eq!(last.news().id, Some(revision));
                revision
            })?;
            let mut seen: Vec<_> = watches.iter_mut().map(until_released).collect();
            let after = other.client().write("color", "green");
            for (events, seen) in watches.iter().zip(&mut seen) {
                let mut resumed = watch(other.addr, QUERY, events.last);
                while seen.last() != Some(&after) {
                    seen.push(resumed.news().id.unwrap());
                }
                assert_eq!(*seen, [during, after]);
            }
            assert_eq!(cluster.nodes[at].exit_code(), Some(0));
            Some(())
        });
    }
}

/// The tests send their health checks from 127.0.0.1, so that address counts as a load balancer.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs 127.0.0.2")]
fn idle_connections_stay_usable_unless_they_come_from_a_load_balancer() {
    no_pauses();
    repeat_if_too_slow(STALENESS_MAX, |_| {
        let cluster = Cluster::start(3, "");
        let leader = cluster.leader_after(0).0;
        let (node, other) = (&cluster.nodes[(leader + 1) % 3], &cluster.nodes[leader]);
        let mut watches = open_watches(node);
        let (mut balanced, mut direct) =
            (node.client(), node.client().with_source(Ipv4Addr::new(127, 0, 0, 2)));
        assert_eq!(balanced.get("/readyz").unwrap().status, 200);
        direct.write("size", "small");
        if_within(STALENESS_MAX, || {
            node.signal(Signal::TERM);
            assert!(until_released(&mut watches[WATCHES / 10]).is_empty());
            assert!(balanced.get("/v1/keys/size").is_err());
            direct.write("size", "large");
            let headers = [("Prefer", "wait=60"), ("If-None-Match", "\"absent\"")];
            let reply = direct.ask("GET", "/v1/keys/absent", &headers, b"").unwrap();
            assert_eq!(reply.json()["type"], "urn:mmapd:error:draining");
            wait("the long poll has released its connection", || direct.get("/v1/keys/size").err());
            let revision = other.client().write("color", "blue");
            assert_eq!(watches[WATCHES - 1].news().id, Some(revision));
        })
    });
}

#[test]
fn behind_a_load_balancer_long_polls_and_lock_waits_end_before_the_watches() {
    no_pauses();
    repeat_if_too_slow(STALENESS_MAX, |_| {
        let cluster = Cluster::start(3, "");
        let leader = cluster.leader_after(0).0;
        let (node, other) = (&cluster.nodes[(leader + 1) % 3], &cluster.nodes[leader]);
        let mut watches = open_watches(node);
        let (mut poll, mut lock) = (node.client(), node.client());
        assert_eq!(
            other.client().ask("POST", "/v1/locks/job", &[], br#"{"ttl":"1h"}"#).unwrap().status,
            200
        );
        poll.send(
            "GET",
            "/v1/keys/absent",
            &[("Prefer", "wait=60"), ("If-None-Match", "\"absent\"")],
            b"",
        )
        .unwrap();
        lock.send("POST", "/v1/locks/job", &[], br#"{"ttl":"1h","wait":"1m"}"#).unwrap();
        wait("the lock request is queued", || {
            (node.client().get("/v1/locks/job").ok()?.json()["queue"] == 1).then_some(())
        });
        assert_eq!(node.client().get("/readyz").unwrap().status, 200);
        assert_eq!(metric(node.addr, "mmapd_watch_streams"), Some(WATCHES as f64));
        if_within(STALENESS_MAX * 3 / 2, || {
            node.signal(Signal::TERM);
            for waiter in [&mut poll, &mut lock] {
                let reply = waiter.receive().unwrap();
                assert_eq!(reply.json()["type"], "urn:mmapd:error:draining");
                assert_eq!(reply.header("connection"), Some("close"));
            }
            let revision = other.client().write("color", "blue");
            assert_eq!(watches[WATCHES - 1].news().id, Some(revision));
        })
    });
}

#[test]
fn a_wait_for_a_lock_continues_on_another_node() {
    let mut cluster = Cluster::start(3, "");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client_of = |nodes: &[Node]| {
        Client::new(nodes.iter().map(|node| format!("http://{}", node.addr))).unwrap()
    };
    let (holder, waiter) = (client_of(&cluster.nodes[1..]), client_of(&cluster.nodes));
    let hour = Duration::from_secs(3600);
    let how = LockOptions { ttl: Some(hour), ..LockOptions::default() };
    let lock = runtime.block_on(holder.lock("job", &how)).unwrap();
    let how = LockOptions { wait: Some(Duration::from_secs(60)), ..how };
    // The first request creates its lease, and the second has a session.
    let plain = runtime.spawn({
        let (waiter, how) = (waiter.clone(), how.clone());
        async move { waiter.unlock(&waiter.lock("job", &how).await?).await }
    });
    let guarded = runtime.spawn(async move { waiter.hold("job", &how).await?.release().await });
    let both_wait = || {
        let info = runtime.block_on(holder.lock_info("job")).ok()??;
        (info.queue == 2 || plain.is_finished() || guarded.is_finished()).then_some(())
    };
    wait("both are queued", both_wait);
    cluster.nodes[0].stop();
    wait("both are queued again", both_wait);
    assert!(runtime.block_on(holder.unlock(&lock)).unwrap());
    runtime.block_on(plain).unwrap().unwrap();
    runtime.block_on(guarded).unwrap().unwrap();
}

/// The stopping node often wins that election, and must then hand over to the live voter.
#[test]
fn a_stop_during_an_election_keeps_the_watches_for_the_next_leader() {
    no_pauses();
    repeat_if_too_slow(ELECTION_WAIT, |_| {
        let mut cluster = Cluster::start(3, "");
        let leader = cluster.leader_after(0).0;
        let (at, voter) = ((leader + 1) % 3, (leader + 2) % 3);
        let mut watches = open_watches(&cluster.nodes[at]);
        cluster.nodes[voter].signal(Signal::STOP);
        cluster.nodes[leader].kill();
        let dead = cluster.nodes[leader].id;
        let (node, voter) = (&cluster.nodes[at], &cluster.nodes[voter]);
        wait("the election has begun", || node.status()?["leader"].is_null().then_some(()));
        if_within(STALENESS_MAX * 3 / 2, || {
            if_within(ELECTION_WAIT, || {
                node.signal(Signal::TERM);
                wait("the node drains", || node.log_tail().contains("draining").then_some(()));
                voter.signal(Signal::CONT);
                let new_leader = || voter.number("leader").filter(|id| *id != dead);
                wait_at_most(ELECTION_WAIT, "the election has ended", new_leader);
                voter.client().write("size", "small");
            })?;
            assert!(until_released(&mut watches[0]).is_empty());
            let revision = voter.client().write("color", "blue");
            assert_eq!(watches[WATCHES - 1].news().id, Some(revision));
            Some(())
        })?
    });
}

#[test]
fn without_another_leader_all_clients_are_released_at_once() {
    for size in [1, 3] {
        let mut cluster = Cluster::start(size, "");
        let leader = cluster.leader_after(0).0;
        let at = (leader + 1) % cluster.nodes.len();
        let mut watches = open_watches(&cluster.nodes[at]);
        if at != leader {
            cluster.nodes[leader].signal(Signal::STOP);
        }
        let node = &mut cluster.nodes[at];
        node.signal(Signal::TERM);
        assert!(watches.iter_mut().all(|events| until_released(events).is_empty()));
        assert_eq!(node.exit_code(), Some(0));
        assert!(size == 1 || node.log_tail().contains(AT_ONCE), "{}", node.log_tail());
    }
}
