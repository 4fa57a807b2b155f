//! Clusters whose disks and links stay slow while they are judged. `random` heals such faults first,
//! so it cannot see an election that always times out, or entries that are sent again and again.
//!
//! Time is in milliseconds, with the default settings. As between real nodes, each link has three lanes
//! that deliver in order, and connecting one takes a round trip.

use std::collections::BTreeMap;

use raft::config::Config;
use raft::message::{Input, IoToken, Message};
use raft::types::{Index, Membership, NodeId};

use crate::host::{Disk, Host, Packet, payloads};
use crate::random::{Rng, env};

const TICK: u64 = 25;
/// The election timeout.
const T: u64 = 20 * TICK;

#[derive(Debug)]
enum Event {
    Tick,
    Deliver(Box<Packet>),
    Synced(IoToken),
    LeaderGone(NodeId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Lane {
    Appends,
    Votes,
    Control,
}

impl Lane {
    fn of(message: &Message) -> Self {
        let is_request = matches!(message, Message::PreVote { .. } | Message::Vote { .. });
        if matches!(message, Message::Append { .. }) {
            Self::Appends
        } else if is_request
            || matches!(message, Message::PreVoteReply { .. } | Message::VoteReply { .. })
        {
            Self::Votes
        } else {
            Self::Control
        }
    }
}

/// Each sync and each packet takes between three quarters of its time and all of it.
#[derive(Clone, Copy, Debug)]
struct Conditions {
    sync: u64,
    round_trip: u64,
    /// The time for which an entry occupies its lane.
    per_entry: u64,
}

const HEALTHY: Conditions = Conditions { sync: 2, round_trip: 2, per_entry: 0 };

struct Cluster {
    rng: Rng,
    now: u64,
    conditions: Conditions,
    /// By time and order of creation.
    events: BTreeMap<(u64, u64), (NodeId, Event)>,
    created: u64,
    hosts: BTreeMap<NodeId, Host>,
    syncing: Vec<NodeId>,
    /// Nodes that get no appends.
    lagging: Vec<NodeId>,
    /// The arrival of the last packet, by sender and receiver.
    lanes: BTreeMap<(NodeId, NodeId, Lane), u64>,
    entries_sent: u64,
}

impl Cluster {
    /// A healthy cluster that has committed a write.
    fn new(seed: u64, size: u64) -> Self {
        let voters: Vec<NodeId> = (1..=size).map(NodeId).collect();
        let members = Membership { voters: voters.clone(), ..Membership::default() };
        let start = |id: &NodeId| {
            let disk = Disk { base_membership: members.clone(), ..Disk::default() };
            (*id, Host::start(Config::new(*id, seed.wrapping_mul(1009) + id.0), disk))
        };
        let mut cluster = Self {
            rng: Rng::new(seed),
            now: 0,
            conditions: HEALTHY,
            events: BTreeMap::new(),
            created: 0,
            hosts: voters.iter().map(start).collect(),
            syncing: Vec::new(),
            lagging: Vec::new(),
            lanes: BTreeMap::new(),
            entries_sent: 0,
        };
        for id in voters {
            let phase = cluster.rng.below(TICK);
            cluster.at(phase, id, Event::Tick);
        }
        cluster.time_to_write(20 * T);
        let wait = T + cluster.rng.below(T);
        cluster.wait(wait);
        cluster
    }

    fn at(&mut self, time: u64, id: NodeId, event: Event) {
        self.created += 1;
        self.events.insert((time, self.created), (id, event));
    }

    fn about(&mut self, time: u64) -> u64 {
        time - self.rng.below(time / 4 + 1)
    }

    fn leader(&self) -> Option<NodeId> {
        self.hosts.values().find(|host| host.raft.is_leader()).map(|host| host.raft.id())
    }

    fn next(&mut self) {
        let ((time, _), (id, event)) = self.events.pop_first().expect("ticks never end");
        self.now = time;
        let Some(host) = self.hosts.get_mut(&id) else { return };
        let mut sent = Vec::new();
        match event {
            Event::Tick => {
                drop(host.step(Input::Tick, &[], &mut sent));
                self.at(time + TICK, id, Event::Tick);
            }
            Event::Deliver(packet) => drop(host.receive(*packet, &mut sent)),
            Event::Synced(io) => {
                drop(host.sync(io, &mut sent));
                self.syncing.retain(|other| *other != id);
            }
            Event::LeaderGone(peer) => drop(host.step(Input::LeaderGone { peer }, &[], &mut sent)),
        }
        self.carry_out(id, sent);
    }

    fn carry_out(&mut self, id: NodeId, sent: Vec<Packet>) {
        if let Some(io) = self.hosts[&id].newest_write()
            && !self.syncing.contains(&id)
        {
            self.syncing.push(id);
            let end = self.now + self.about(self.conditions.sync);
            self.at(end, id, Event::Synced(io));
        }
        for packet in sent {
            let Packet::Message(envelope, entries) = &packet else {
                unreachable!("no log is compacted")
            };
            let (to, entries) = (envelope.to, entries.len() as u64);
            let lane = Lane::of(&envelope.message);
            if lane == Lane::Appends && self.lagging.contains(&to) {
                continue;
            }
            self.entries_sent += entries;
            let earliest = self.now + self.about(self.conditions.round_trip / 2);
            let last =
                self.lanes.entry((id, to, lane)).or_insert(earliest + self.conditions.round_trip);
            *last = earliest.max(*last) + entries * self.conditions.per_entry;
            let arrival = *last;
            self.at(arrival, to, Event::Deliver(Box::new(packet)));
        }
    }

    fn wait(&mut self, time: u64) {
        let end = self.now + time;
        while self.now < end {
            self.next();
        }
    }

    /// Returns the index of the last entry if the leader accepts them.
    fn propose(&mut self, leader: NodeId, count: usize) -> Option<Index> {
        let (host, mut sent) = (self.hosts.get_mut(&leader).unwrap(), Vec::new());
        let input = Input::Propose { sizes: vec![8; count] };
        let is_accepted = host.step(input, &payloads(&vec![1; count]), &mut sent).proposed?.is_ok();
        let last = host.raft.last().index;
        self.carry_out(leader, sent);
        is_accepted.then_some(last)
    }

    /// Proposes a write to each new leader. Returns the time until one has applied it.
    fn time_to_write(&mut self, limit: u64) -> u64 {
        let (start, mut proposed) = (self.now, None);
        loop {
            if let Some(leader) = self.leader() {
                let raft = &self.hosts[&leader].raft;
                let term = raft.term();
                match proposed {
                    Some((then, index)) if then == term && raft.applied() >= index => {
                        return self.now - start;
                    }
                    Some((then, _)) if then == term => {}
                    Some(_) | None => proposed = self.propose(leader, 1).map(|index| (term, index)),
                }
            }
            assert!(self.now - start < limit, "no write in {limit} ms with {:?}", self.conditions);
            self.next();
        }
    }

    /// Returns the time until a new leader has committed its first entry.
    fn time_to_commit(&mut self, limit: u64) -> u64 {
        let start = self.now;
        let last = self.hosts.values().map(|host| host.raft.last().index).max().unwrap();
        while self.hosts.values().all(|host| host.raft.commit() <= last) {
            assert!(self.now - start < limit, "no commit in {limit} ms with {:?}", self.conditions);
            self.next();
        }
        self.now - start
    }

    /// Ends the leader's process. If `is_noticed`, the others see its connections close.
    fn kill_leader(&mut self, is_noticed: bool) {
        let leader = self.leader().expect("a leader");
        self.hosts.remove(&leader);
        for id in Vec::from_iter(self.hosts.keys().copied().filter(|_| is_noticed)) {
            // After its last packet, and after an attempt to connect.
            let time = self.now + 3 * self.conditions.round_trip / 2 + self.rng.below(8);
            self.at(time, id, Event::LeaderGone(leader));
        }
    }

    /// The follower that comes first in the order of campaigns.
    fn first_follower(&self) -> NodeId {
        *self.hosts.keys().find(|id| Some(**id) != self.leader()).unwrap()
    }
}

/// Runs the seeds that `SIM_FIRST` and `SIM_SEEDS` select. Returns their results in ascending order.
fn each_seed(run: impl Fn(u64) -> u64) -> Vec<u64> {
    let first = env("SIM_FIRST").unwrap_or(1);
    let run = |seed| {
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| run(seed)));
        result.unwrap_or_else(|_| panic!("SIM_FIRST={seed} SIM_SEEDS=1 fails"))
    };
    let mut results: Vec<u64> = (first..first + env("SIM_SEEDS").unwrap_or(200)).map(run).collect();
    results.sort_unstable();
    println!("median {}, at most {:?}", results[results.len() / 2], results.last());
    results
}

/// A failover takes four syncs and three round trips in a row. The limit allows for the time until the
/// leader's loss is noticed, and for a failed election.
#[test]
fn no_seed_keeps_a_slow_quorum_from_committing() {
    each_seed(|seed| {
        let mut cluster = Cluster::new(seed, [3, 5][usize::from(seed.is_multiple_of(3))]);
        let sync = cluster.rng.of(&[2, 100, 450, 900, 2000]);
        let round_trip = cluster.rng.of(&[2, 100, 300, 460]);
        cluster.conditions = Conditions { sync, round_trip, ..HEALTHY };
        if cluster.hosts.len() == 5 && cluster.rng.percent(50) {
            cluster.hosts.remove(&cluster.first_follower());
        }
        let is_noticed = cluster.rng.percent(50);
        cluster.kill_leader(is_noticed);
        let limit = 8 * T + 8 * (sync + round_trip);
        // Three followers can commit before their leader has synced. If that takes longer than the
        // timeout, the leader counts as stalled and resigns, perhaps before a write.
        if cluster.hosts.len() == 4 && sync > T {
            cluster.time_to_commit(limit)
        } else {
            cluster.time_to_write(limit)
        }
    });
}

#[test]
fn no_seed_delays_a_healthy_failover_by_a_timeout() {
    each_seed(|seed| {
        let mut cluster = Cluster::new(seed, [3, 5][usize::from(seed.is_multiple_of(2))]);
        let first = cluster.first_follower();
        match cluster.rng.below(3) {
            0 if cluster.hosts.len() == 5 => drop(cluster.hosts.remove(&first)),
            1 => cluster.lagging.push(first),
            _ => {}
        }
        cluster.time_to_write(T);
        cluster.kill_leader(true);
        cluster.lagging.clear();
        cluster.time_to_write(6 * TICK)
    });
}

#[test]
fn no_seed_sends_a_returning_follower_its_entries_twice() {
    const MISSED: u64 = 3000;
    each_seed(|seed| {
        let mut cluster = Cluster::new(seed, 3);
        let (leader, follower) = (cluster.leader().unwrap(), cluster.first_follower());
        cluster.lagging.push(follower);
        cluster.propose(leader, usize::try_from(MISSED).unwrap());
        cluster.wait(T);
        cluster.lagging.clear();
        let (sync, round_trip) = (cluster.rng.of(&[2, 300]), cluster.rng.of(&[2, 300]));
        cluster.conditions = Conditions { sync, round_trip, per_entry: 1 + cluster.rng.below(3) };
        cluster.entries_sent = 0;
        while cluster.hosts[&follower].raft.applied() < cluster.hosts[&leader].raft.commit() {
            assert!(
                cluster.entries_sent <= MISSED + 1,
                "{} entries were sent",
                cluster.entries_sent
            );
            assert!(cluster.now < 60 * T, "it never catches up");
            cluster.next();
        }
        cluster.entries_sent
    });
}
