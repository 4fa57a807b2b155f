//! Real processes, a real network and real faults, for as long as asked, and judged.
//!
//! Clients on every node write and read while nodes are killed, stopped, replaced and cut off; what
//! they saw must be linearizable. At the end a majority must serve while the others stay dead, or stuck.
//! `TORTURE_OPS` says how many operations. Cuts need root, for network
//! namespaces (`harness/net.rs`); if they may be skipped, the rest runs. Times are printed
//! (`--nocapture`), and nothing depends on them.

use crate::support;

mod counters;
mod nemesis;
mod once;
mod volume;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Instant;

use crate::harness::load::Load;
use crate::harness::net::Net;
use crate::harness::skip::require;
use crate::support::timing::{default_timeouts, no_pauses};
use counters::Counters;
use linear::{Action, History, Operation, Outcome};
use nemesis::{Fault, Nemesis};
use support::process::{Client, Cluster, Node, wait, wait_for_more};
use volume::Volume;

/// Files so small that segments are rolled and checkpoints made all the time, and whoever was
/// away for long needs a snapshot.
const SMALL_FILES: &str = r#"
[limits]
value = "64KiB"
[storage]
segment = "256KiB"
checkpoint_log = "512KiB"
checkpoint_interval = "500ms"
log_retain = "0B"
"#;

fn env_or(name: &str, default: u64) -> u64 {
    let number = |text: String| text.parse().unwrap_or_else(|_| panic!("{name} is a number"));
    std::env::var(name).map_or(default, number)
}

#[test]
fn what_clients_see_is_linearizable_whatever_happens() {
    torture(None);
}

fn torture_on(file_system: &str) {
    if let Some(volume) = require(file_system, Volume::mount(file_system)) {
        torture(Some(&volume));
    }
}

#[test]
#[ignore = "the stage `full-volumes` of .ci/long runs it"]
fn all_nodes_share_a_volume_that_fills_btrfs() {
    torture_on("btrfs");
}

#[test]
#[ignore = "the stage `full-volumes` of .ci/long runs it"]
fn all_nodes_share_a_volume_that_fills_ext4() {
    torture_on("ext4");
}

#[test]
#[ignore = "the stage `full-volumes` of .ci/long runs it"]
fn all_nodes_share_a_volume_that_fills_xfs() {
    torture_on("xfs");
}

fn torture(volume: Option<&Volume>) {
    default_timeouts();
    let ops = env_or("TORTURE_OPS", 20_000);
    let seed = env_or("TORTURE_SEED", 1);
    let size = u8::try_from(env_or("TORTURE_NODES", 3)).expect("few nodes");
    let net = require("netns", Net::new(size));
    let mut cluster = match &net {
        Some(net) => {
            net.enter();
            let place = |(space, addr)| (Some(space), addr);
            Cluster::at(net.places().into_iter().map(place).collect(), SMALL_FILES)
        }
        None => Cluster::new(u64::from(size), SMALL_FILES),
    };
    if let Some(volume) = volume {
        cluster.nodes.iter_mut().for_each(|node| volume.host(node));
    }
    cluster.start_all();
    let addrs: Vec<SocketAddr> = cluster.nodes.iter().map(|node| node.addr).collect();
    let load = Load::long(2_000, &["200ms", "1s", "1s", "5s"]);
    // So much that a new machine needs a snapshot, which takes a moment.
    for number in 0..200 {
        let reply = cluster.nodes[0].client().put(&format!("ballast{number}"), [b'x'; 60_000]);
        assert_eq!(reply.expect("an answer").status, 201);
    }
    let mut nemesis = Nemesis::new(cluster, net, volume, &load, seed);
    let start = Instant::now();
    thread::scope(|scope| {
        let clients = load.run_pinned(scope, &addrs, 2);
        let counters = Counters::start(scope, &addrs, &load);
        nemesis.rage(ops);
        nemesis.serve_without_minority();
        nemesis.serve_with_stuck_leader();
        drop(clients);
        counters.judge(&nemesis.cluster);
    });
    nemesis.cluster.settle();
    println!(
        "torture: {} operations on {size} nodes in {:?}: {} kills, {} pauses, {} machines replaced, {} \
         partitions or machines without power, {} full disks with {} exits, seed {seed}",
        load.ended(),
        start.elapsed(),
        nemesis.count(|fault| matches!(fault, Fault::Kill(_))),
        nemesis.count(|fault| matches!(fault, Fault::Pause(_))),
        nemesis.count(|fault| matches!(fault, Fault::Replace(_))),
        nemesis.count(|fault| {
            !matches!(fault, Fault::Kill(_) | Fault::Pause(_) | Fault::Replace(_) | Fault::Fill(_))
        }),
        nemesis.count(|fault| matches!(fault, Fault::Fill(_))),
        nemesis.full_disk_exits,
    );
    println!("torture: writes went on after {:?} without a leader's power", nemesis.silences);
    for node in &nemesis.cluster.nodes {
        let reply = node.client().put("after", format!("by {}", node.id)).expect("an answer");
        assert!(matches!(reply.status, 200 | 201), "{}: {}", reply.status, reply.text());
    }
    load.judge("torture", &nemesis.cluster);
}

/// An operation as it was, on a clock with room between two readings.
fn stretched(op: &Operation) -> Operation {
    let called = op.called * 4;
    Operation { called, returned: op.returned.saturating_mul(4), ..op.clone() }
}

/// A history with what `extra` makes of the operations on one key, chosen by whether it can.
fn planted(
    history: &History,
    not: &[u8],
    extra: impl Fn(&[Operation]) -> Option<(u64, Action, Outcome)>,
) -> (Vec<u8>, (u64, Action, Outcome)) {
    let mut keys = history.keys().filter(|(key, _)| *key != not);
    let found = keys.find_map(|(key, ops)| {
        let ops: Vec<Operation> = ops.iter().map(stretched).collect();
        Some((key.to_vec(), extra(&ops)?))
    });
    found.expect("long enough for one key to do")
}

fn written(op: &Operation) -> Option<&Vec<u8>> {
    match (&op.action, &op.outcome) {
        (Action::Put { value, .. }, Outcome::Done { .. }) => Some(value),
        _ => None,
    }
}

/// A read of what was overwritten before it began.
fn stale_read(ops: &[Operation]) -> Option<(u64, Action, Outcome)> {
    let old = ops.iter().filter(|op| written(op).is_some()).nth(5)?;
    let new = ops.iter().find(|op| written(op).is_some() && op.called > old.returned)?;
    Some((new.returned, Action::Get, Outcome::read(written(old).map(Vec::as_slice))))
}

/// A write that was acknowledged, before which and after which the same value was there.
fn lost_write(ops: &[Operation]) -> Option<(u64, Action, Outcome)> {
    let writes = ops.iter().filter_map(|op| Some((written(op)?, op.returned)));
    let mut seen = writes.filter(|(value, returned)| {
        ops.iter().any(|op| {
            let same = matches!(&op.outcome, Outcome::Read { value: Some(v), .. } if v == *value);
            same && op.called > *returned
        })
    });
    seen.next().map(|(_, returned)| (returned, Action::put("lost"), Outcome::done()))
}

#[test]
fn one_stale_read_and_one_lost_write_among_thousands_are_found() {
    let cluster = Cluster::start(3, "");
    let addrs: Vec<SocketAddr> = cluster.nodes.iter().map(|node| node.addr).collect();
    let load = Load::default();
    thread::scope(|scope| {
        let _clients = load.run_pinned(scope, &addrs, 2);
        for count in (200..=2_000).step_by(200) {
            wait("more operations", || (load.ended() > count).then_some(()));
        }
    });
    load.judge("before anything is planted", &cluster);
    let seen = load.history();
    let (stale, read) = planted(&seen, b"", stale_read);
    let (lost, write) = planted(&seen, &stale, lost_write);
    let mut history = History::default();
    for (key, ops) in seen.keys() {
        for op in ops.iter().map(stretched) {
            history.push((op.called, op.returned), key, op.action, op.outcome);
        }
    }
    history.check().expect_linearizable();
    for (key, (after, action, outcome)) in [(&stale, read), (&lost, write)] {
        history.push((after + 1, after + 2), key, action, outcome);
    }
    let verdict = history.check();
    let mut found: Vec<_> = verdict.violations.iter().map(|v| v.key.clone()).collect();
    let mut want = vec![stale, lost];
    found.sort();
    want.sort();
    assert_eq!(found, want, "{verdict}");
}

/// Asks the nodes in turn until one acknowledges the write.
fn insist(nodes: &[&Node], key: &str) {
    let mut clients: Vec<Client> = nodes.iter().map(|node| node.client()).collect();
    let mut turn = 0;
    wait("a write is acknowledged", || {
        turn += 1;
        let at = turn % clients.len();
        // A request that was on its way to the lost leader does not hold up the next one.
        let path = format!("/v1/keys/{key}?timeout=300ms");
        let reply = clients[at].ask("PUT", &path, &[], key.as_bytes()).ok()?;
        matches!(reply.status, 200 | 201).then_some(())
    });
}

fn without(cluster: &Cluster, not: usize) -> Vec<&Node> {
    (0..).zip(&cluster.nodes).filter(|&(at, _)| at != not).map(|(_, node)| node).collect()
}

/// Waits until a node that was away is about as far as the others.
fn caught_up(cluster: &Cluster, at: usize) {
    wait("it has caught up", || {
        let applied = |node: &Node| node.number("applied_index");
        let most = cluster.nodes.iter().filter_map(applied).max()?;
        (applied(&cluster.nodes[at])? + 200 > most).then_some(())
    });
}

#[test]
fn twenty_killed_leaders_cost_time_and_no_write() {
    const KILLS: usize = 20;
    let mut cluster = Cluster::start(3, "");
    let addrs: Vec<SocketAddr> = cluster.nodes.iter().map(|node| node.addr).collect();
    let load = Load::long(2_000, &[]);
    let mut times = Vec::new();
    thread::scope(|scope| {
        let _clients = load.run_pinned(scope, &addrs, 1);
        for kill in 0..KILLS {
            let (leader, _) = cluster.leader_after(0);
            wait_for_more("writes before the kill", 50, || load.acknowledged());
            let start = Instant::now();
            cluster.nodes[leader].kill();
            insist(&without(&cluster, leader), &format!("after-kill-{kill}"));
            times.push(start.elapsed());
            cluster.nodes[leader].start();
            caught_up(&cluster, leader);
        }
    });
    cluster.settle();
    for node in &cluster.nodes {
        for kill in 0..KILLS {
            let key = format!("after-kill-{kill}");
            assert_eq!(node.client().read(&key).expect("an answer").text(), key);
        }
    }
    load.judge("failover", &cluster);
    println!("failover, from the kill to a write on another node: {times:?}");
    times.sort();
    println!("failover: median {:?}, max {:?}", times[KILLS / 2], times[KILLS - 1]);
}

/// Writes and reads through one node, and what went wrong.
#[derive(Debug, Default)]
struct Patient {
    stop: AtomicBool,
    answered: AtomicU64,
    /// Operations now under way that nobody may fail.
    failed: Mutex<Vec<String>>,
}

impl Patient {
    fn run(&self, addr: SocketAddr, name: &str) {
        let mut client = Client::to(addr);
        let mut count = 0;
        while !self.stop.load(Ordering::Relaxed) {
            count += 1;
            let (key, value) = (format!("{name}-{}", count % 10), count.to_string());
            let start = Instant::now();
            let put = client.put(&key, &value);
            let took = start.elapsed();
            let fine = matches!(&put, Ok(reply) if matches!(reply.status, 200 | 201));
            let get = client.read(&key);
            let same = matches!(&get, Ok(reply) if reply.status == 200 && reply.text() == value);
            for (fine, what) in [(fine, put), (same, get)] {
                if !fine {
                    let mut failed = self.failed.lock().unwrap_or_else(PoisonError::into_inner);
                    let what = what.map(|reply| (reply.status, reply.text()));
                    failed.push(format!("{key} through {addr} after {took:?}: {what:?}"));
                }
            }
            self.answered.fetch_add(2, Ordering::Relaxed);
        }
    }

    fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    fn answers(&self, count: u64) {
        wait_for_more("answers", count, || self.answered.load(Ordering::Relaxed));
    }
}

struct Relieve<'p>(&'p Patient);

impl Drop for Relieve<'_> {
    fn drop(&mut self) {
        self.0.stop();
    }
}

#[test]
fn a_rolling_restart_fails_no_request_of_the_others() {
    const ROUNDS: usize = 15;
    // A follower that is paused until the leader has exited cannot learn its write's outcome.
    no_pauses();
    let mut cluster = Cluster::start(3, "");
    let mut failed = Vec::new();
    let (mut answered, mut leaders) = (0, 0);
    for round in 0..ROUNDS {
        // The leader as often as not, and every node in its turn.
        let (leader, _) = cluster.leader_after(0);
        let leaves = if round % 3 == 2 { round / 3 % 3 } else { leader };
        leaders += u64::from(leaves == leader);
        let patient = Patient::default();
        let others: Vec<SocketAddr> = without(&cluster, leaves).iter().map(|n| n.addr).collect();
        thread::scope(|scope| {
            for (name, &addr) in (0..).zip(others.iter().cycle().take(6)) {
                let (name, patient) = (format!("r{round}c{name}"), &patient);
                scope.spawn(move || patient.run(addr, &name));
            }
            let _stop = Relieve(&patient);
            patient.answers(200);
            let start = Instant::now();
            cluster.nodes[leaves].stop();
            println!("rolling: node {} gone after {:?}", leaves + 1, start.elapsed());
            patient.answers(100);
            cluster.nodes[leaves].start();
            cluster.leader_after(0);
            patient.answers(100);
        });
        answered += patient.answered.load(Ordering::Relaxed);
        let these = patient.failed.into_inner().unwrap_or_else(PoisonError::into_inner);
        failed.extend(these.into_iter().map(|what| format!("round {round}: {what}")));
    }
    println!(
        "rolling: {ROUNDS} restarts, {leaders} of a leader, {answered} requests, {} failed",
        failed.len()
    );
    assert!(failed.is_empty(), "{} of {answered} failed:\n{}", failed.len(), failed.join("\n"));
}
