//! Random simulation of a cluster, from a seed. Messages are lost, repeated and reordered, links
//! are cut, crashes lose what was not synced, clocks stop, and windows are tiny. Members join and
//! leave. Faults prefer the moments that hurt: right after a node gave its vote, and while a leader
//! appends.
//!
//! Checked after every event: one leader per term (I1), log matching (I3), leader completeness
//! (I4), one entry per index (I5, I11), one vote per term and node (I12), durable on a majority
//! when committed (I9), reads not older than what was acknowledged before them (I19). At the end
//! all faults stop. A quorum must serve while the other nodes stay dead, and then the whole cluster
//! must agree and take a write (I18). Both are checked again after interrupted membership changes.
//!
//! `SIM_SEED=7 cargo test --test protocol random` replays one seed, `SIM_SECONDS=600` searches for
//! longer, and `SIM_FIRST=7 SIM_SEEDS=200` runs 200 seeds from seed 7 on, however long that takes.
//! A search lists all seeds that fail.

mod members;
mod minority;
mod quorum;

use std::collections::{BTreeMap, BinaryHeap};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use raft::config::Config;
use raft::message::{Effects, Input, IoToken, Message, ReadOutcome};
use raft::types::{Index, LogId, Membership, NodeId, Term};

use crate::host::{Disk, Entry, Host, Packet, payloads};

/// The default number of seeds. With fewer, some situations may not occur.
const SEEDS: u64 = 300;
/// Units of time per tick.
const TICK: u64 = 10;
/// How long faults happen, in ticks.
const CHAOS: u64 = 1_500;
/// How many ticks a cluster may take to work again after the last fault.
const PATIENCE: u64 = 600;
/// More ticks for each entry that a node lacks, because some seeds send one entry at a time.
const PATIENCE_PER_ENTRY: u64 = 4;
/// How many membership changes are interrupted at the end.
const INTERRUPTIONS: u64 = 3;
/// More pending events mean that messages multiply, and the run would never finish. Correct runs reach
/// about 100,000: if a full window of single entries is reordered, the leader sends it many times.
const PENDING_MAX: usize = 1_000_000;

#[derive(Clone, Debug)]
pub(crate) struct Rng(u64);

impl Rng {
    pub(crate) fn new(seed: u64) -> Self {
        let mut rng = Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
        for _ in 0..8 {
            rng.below(2);
        }
        rng
    }

    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) % bound
    }

    pub(crate) fn percent(&mut self, chance: u64) -> bool {
        self.below(100) < chance
    }

    pub(crate) fn of<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[usize::try_from(self.below(choices.len() as u64)).unwrap()]
    }
}

/// The faults of one seed, most of them in percent.
#[derive(Clone, Debug)]
struct Faults {
    loss: u64,
    duplicate: u64,
    latency: u64,
    disk: u64,
    crash: u64,
    crash_after_vote: u64,
    rival: u64,
    isolate_writer: u64,
    compact_after: u64,
    change: u64,
}

#[derive(Clone, Debug)]
enum Event {
    Tick(NodeId),
    Deliver(Box<Packet>),
    Sync {
        node: NodeId,
        life: u64,
        io: IoToken,
    },
    SnapshotLost {
        from: NodeId,
        to: NodeId,
        life: u64,
    },
    Restart(NodeId),
    Rejoin,
    Client,
    Fault,
    Campaign(NodeId),
    /// The first node learns, rightly or not, that the process of the second has ended.
    Gone(NodeId, NodeId),
}

/// One tick, which must lead to nothing if the node has said so.
fn tick(host: &mut Host, sent: &mut Vec<Packet>) -> Effects {
    let state = |host: &Host| (host.raft.role(), host.raft.term(), host.raft.commit());
    let (is_quiet, before) = (host.raft.quiet_ticks() > 0, state(host));
    let out = host.step(Input::Tick, &[], sent);
    assert!(!is_quiet || sent.is_empty() && state(host) == before, "not quiet: {:?}", host.raft);
    out
}

impl Event {
    /// The node that acts. It cannot while it is paused.
    fn acts(&self) -> Option<NodeId> {
        match self {
            Self::Tick(id) | Self::Campaign(id) | Self::Gone(id, _) => Some(*id),
            Self::Deliver(packet) => Some(packet.to()),
            Self::Sync { node, .. } => Some(*node),
            Self::SnapshotLost { .. }
            | Self::Restart(_)
            | Self::Rejoin
            | Self::Client
            | Self::Fault => None,
        }
    }
}

/// Ordered by time and then by number, so that the same seed gives the same order.
#[derive(Debug)]
struct Due(u64, u64, Event);

impl PartialEq for Due {
    fn eq(&self, other: &Self) -> bool {
        (self.0, self.1) == (other.0, other.1)
    }
}
impl Eq for Due {}
impl PartialOrd for Due {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Due {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (other.0, other.1).cmp(&(self.0, self.1))
    }
}

/// What all nodes together have done so far.
#[derive(Debug, Default)]
struct Seen {
    leaders: BTreeMap<Term, NodeId>,
    votes: BTreeMap<(Term, NodeId), NodeId>,
    /// Every entry that was ever in a log: its payload and its predecessor.
    entries: BTreeMap<LogId, (u64, LogId)>,
    /// All entries that any node has applied. The entry at index i is at i - 1.
    committed: Vec<Entry>,
    /// The term of the node that applied each of them first.
    committed_in: Vec<Term>,
    /// Leaders have committed the entries up to here.
    safe: Index,
    /// The newest members in committed entries.
    members: Membership,
    /// The reads under way, and the index that each must see.
    reads: BTreeMap<(NodeId, u64), Index>,
    /// The index at which each node served its last read.
    served: BTreeMap<NodeId, Index>,
}

#[derive(Debug, Default, PartialEq, Eq, Clone, Copy)]
struct Numbers {
    steps: u64,
    leaders: usize,
    committed: usize,
    crashes: u64,
    reads: u64,
    snapshots: u64,
    changes: u64,
    /// How often a quorum served while voters were dead.
    served_without_voters: u64,
    trace: u64,
}

struct Sim {
    rng: Rng,
    now: u64,
    births: u64,
    events: BinaryHeap<Due>,
    pending_max: usize,
    config: Config,
    faults: Faults,
    nodes: Vec<NodeId>,
    hosts: BTreeMap<NodeId, Host>,
    down: BTreeMap<NodeId, Disk>,
    lives: BTreeMap<NodeId, u64>,
    syncing: BTreeMap<NodeId, u64>,
    /// Nodes whose clock stands still, and until when.
    asleep: BTreeMap<NodeId, u64>,
    /// Processes that are paused, and until when.
    paused: BTreeMap<NodeId, u64>,
    /// Links that are cut, each in one direction.
    cut: Vec<(NodeId, NodeId)>,
    /// The nodes that nothing restarts.
    dead: Vec<NodeId>,
    calm: bool,
    next_payload: u64,
    seen: Seen,
    numbers: Numbers,
}

impl Sim {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let size = rng.of(&[3, 3, 3, 5, 5, 4, 2, 1]);
        let voters: Vec<NodeId> = (1..=size).map(NodeId).collect();
        let learners: Vec<NodeId> = (size + 1..=size + rng.of(&[0, 0, 1])).map(NodeId).collect();
        let members: Vec<NodeId> = voters.iter().chain(&learners).copied().collect();
        let membership = Membership { voters, learners, ..Membership::default() };
        let mut config = Config::new(NodeId(1), seed);
        if seed.is_multiple_of(8) {
            config.heartbeat_ticks = 2; // early elections then have half the timeout
        }
        config.max_inflight = rng.of(&[1, 2, 256]);
        config.max_batch_entries = rng.of(&[1, 3, 1000]);
        config.max_uncommitted_bytes = rng.of(&[40, 1 << 20]);
        if rng.percent(50) {
            // Clocks do not drift here, so a lease may last as long as the promise: that many
            // ticks can be seen in the time of one less.
            config.lease = Some(u64::from(config.election_ticks - 1) * TICK);
        }
        let faults = Faults {
            loss: rng.of(&[0, 2, 10, 25]),
            duplicate: rng.of(&[0, 0, 5, 20]),
            latency: rng.of(&[2, 10, 60, 200]),
            disk: rng.of(&[1, 10, 60, 60 * TICK]),
            crash: rng.of(&[0, 5, 15, 40]),
            crash_after_vote: rng.of(&[0, 30]),
            rival: rng.of(&[0, 25, 60]),
            isolate_writer: rng.of(&[0, 3, 10]),
            compact_after: rng.of(&[5, 30, 1_000_000]),
            change: [0, 0, 0, 0, 0, 0, 5, 10, 20, 40][usize::try_from(seed % 10).unwrap()],
        };
        // Those that are no members yet know nothing.
        let more = if faults.change > 0 { 2 } else { 0 };
        let nodes: Vec<NodeId> = (1..=members.len() as u64 + more).map(NodeId).collect();
        let mut sim = Self {
            rng,
            now: 0,
            births: 0,
            events: BinaryHeap::new(),
            pending_max: PENDING_MAX,
            config,
            faults,
            nodes: nodes.clone(),
            hosts: BTreeMap::new(),
            down: BTreeMap::new(),
            lives: BTreeMap::new(),
            syncing: BTreeMap::new(),
            asleep: BTreeMap::new(),
            paused: BTreeMap::new(),
            cut: Vec::new(),
            dead: Vec::new(),
            calm: false,
            next_payload: 1,
            seen: Seen { members: membership.clone(), ..Seen::default() },
            numbers: Numbers::default(),
        };
        for id in nodes {
            let known =
                if members.contains(&id) { membership.clone() } else { Membership::default() };
            sim.down.insert(id, Disk { base_membership: known, ..Disk::default() });
            sim.restart(id);
            let first = sim.rng.below(TICK);
            sim.after(first, Event::Tick(id));
        }
        sim.after(20 * TICK, Event::Fault);
        sim.after(TICK, Event::Client);
        sim
    }

    fn after(&mut self, delay: u64, event: Event) {
        self.births += 1;
        self.events.push(Due(self.now + delay, self.births, event));
    }

    fn run(&mut self) -> Numbers {
        while self.now < CHAOS * TICK {
            self.next();
        }
        self.serve_without_minority();
        self.settle();
        for _ in 0..INTERRUPTIONS {
            self.interrupt_change();
            self.serve_without_minority();
            self.settle();
        }
        self.numbers.leaders = self.seen.leaders.len();
        self.numbers.committed = self.seen.committed.len();
        self.numbers
    }

    /// How many ticks the running nodes may take to serve.
    fn patience(&self) -> u64 {
        let longest = self.hosts.values().map(|host| host.raft.last().index.0).max();
        let behind = self.hosts.values().map(|host| host.raft.applied().0).min();
        let backlog = longest.unwrap_or(0) - behind.unwrap_or(0);
        PATIENCE + PATIENCE_PER_ENTRY * backlog
    }

    /// `fresh` is the term of the leader that took the last write, and its payload. A leader keeps
    /// what it took, so only a later one is asked again. More writes would keep the run from ending.
    fn propose_once_per_term(&mut self, fresh: &mut Option<(Term, u64)>) {
        let Some(leader) = self.leader() else { return };
        let (term, payload) = (self.hosts[&leader].raft.term(), self.next_payload);
        if fresh.is_none_or(|(took, _)| took < term) && self.propose(leader, 1) {
            *fresh = Some((term, payload));
        }
    }

    /// Starts all nodes, and waits until all members have applied a new write.
    fn settle(&mut self) {
        self.heal();
        let (asked, patience) = (self.now, self.patience());
        let mut fresh = None;
        let mut agreed = None;
        loop {
            self.next();
            let waited = (self.now - asked) / TICK;
            assert!(
                waited < patience,
                "I18: no service after {waited} quiet ticks: {}",
                self.state()
            );
            if waited >= 50 {
                self.propose_once_per_term(&mut fresh);
            }
            let everywhere = |(_, payload): (Term, u64)| {
                let all = Index(self.seen.committed.len() as u64);
                let members = &self.seen.members;
                // The cheap half first: this is asked at each event.
                !members.is_joint()
                    && members.members().iter().all(|id| self.hosts[id].raft.applied() == all)
                    && self.seen.committed.iter().any(|entry| entry.payload == payload)
            };
            if fresh.is_some_and(everywhere) {
                // A round may have begun with the very commit that ended the backlog: its echoes
                // are under way.
                let since = *agreed.get_or_insert(waited);
                let waiting = &self.seen.reads;
                if !waiting.is_empty() {
                    let is_late = waited - since > u64::from(self.config.election_ticks);
                    assert!(!is_late, "I19: reads that nobody answers: {waiting:?}");
                    continue;
                }
                return;
            }
        }
    }

    fn state(&self) -> String {
        let one = |host: &Host| {
            let raft = &host.raft;
            let (role, term, last, commit) = (raft.role(), raft.term(), raft.last(), raft.commit());
            let progress: Vec<_> = raft.progress().collect();
            let leader = raft.leader();
            format!(
                "\n{}: {role:?} of {leader:?} term {term} last {last} commit {commit} {:?} {progress:?}",
                raft.id(),
                raft.membership()
            )
        };
        self.hosts.values().map(one).collect()
    }

    fn leader(&self) -> Option<NodeId> {
        let leads = |(id, host): (&NodeId, &Host)| host.raft.is_leader().then_some(*id);
        self.hosts.iter().filter_map(leads).next_back()
    }

    fn heal(&mut self) {
        self.calm = true;
        self.cut.clear();
        self.asleep.clear();
        // What a paused node was kept from is put off until its pause would have ended. Without
        // this its clock would stand still in the quiet time, too.
        let (now, paused) = (self.now, std::mem::take(&mut self.paused));
        let wake = |Due(time, birth, event): Due| {
            let is_held = event.acts().is_some_and(|id| paused.get(&id) == Some(&time));
            Due(if is_held { now } else { time }, birth, event)
        };
        self.events = std::mem::take(&mut self.events).into_iter().map(wake).collect();
        (self.faults.loss, self.faults.duplicate, self.faults.latency) = (0, 0, 5);
        self.faults.disk = 3;
        for id in self.nodes.clone() {
            self.restart(id);
        }
    }

    fn next(&mut self) {
        assert!(self.events.len() < self.pending_max, "message storm: {}", self.state());
        let Due(time, _, event) = self.events.pop().expect("ticks never end");
        self.now = time;
        if let Some(until) =
            event.acts().and_then(|id| self.paused.get(&id)).filter(|at| **at > time)
        {
            self.after(until - time, event);
            return;
        }
        match event {
            Event::Tick(id) => {
                self.after(TICK, Event::Tick(id));
                if self.asleep.get(&id).is_none_or(|&until| until <= time) {
                    self.with(id, tick);
                }
            }
            Event::Deliver(packet) => self.deliver(*packet),
            Event::Sync { node, life, io } => {
                if self.lives[&node] == life {
                    self.syncing.remove(&node);
                    self.with(node, |host, sent| host.sync(io, sent));
                }
            }
            Event::SnapshotLost { from, to, life } => {
                if self.lives[&from] == life {
                    self.step(from, Input::SnapshotSent { to, installed: None }, &[]);
                }
            }
            Event::Restart(id) => self.restart(id),
            Event::Rejoin => self.cut.clear(),
            Event::Client => self.client(),
            Event::Fault => self.fault(),
            Event::Campaign(id) => {
                self.step(id, Input::Campaign, &[]);
            }
            Event::Gone(id, peer) => {
                self.step(id, Input::LeaderGone { peer }, &[]);
            }
        }
    }

    fn deliver(&mut self, packet: Packet) {
        if self.cut.contains(&(packet.from(), packet.to())) {
            return;
        }
        self.with(packet.to(), |host, sent| host.receive(packet, sent));
    }

    fn step(&mut self, id: NodeId, input: Input, entries: &[Entry]) -> Option<Effects> {
        self.with(id, |host, sent| host.step(input, entries, sent))
    }

    /// Lets one node act, checks what it did, and sends its messages.
    fn with(
        &mut self,
        id: NodeId,
        act: impl FnOnce(&mut Host, &mut Vec<Packet>) -> Effects,
    ) -> Option<Effects> {
        let host = self.hosts.get_mut(&id)?;
        if self.config.lease.is_some() {
            let _ = host.step(Input::Clock { now: self.now }, &[], &mut Vec::new());
        }
        let (was_leader, members) = (host.raft.is_leader(), host.raft.membership().clone());
        let mut sent = Vec::new();
        let out = act(host, &mut sent);
        let raft = &host.raft;
        if raft.applied().0 - host.log.base.index.0 >= self.faults.compact_after {
            host.compact(&mut sent);
        }
        self.numbers.steps += 1;
        let host = &self.hosts[&id];
        let words = [self.now, id.0, host.raft.term().0, host.raft.commit().0, sent.len() as u64];
        for word in words {
            self.numbers.trace = (self.numbers.trace ^ word).wrapping_mul(0x0100_0000_01b3);
        }
        self.check(id, &out, was_leader, &members);
        if let Some(io) = self.hosts[&id].newest_write()
            && !self.syncing.contains_key(&id)
        {
            let life = self.lives[&id];
            self.syncing.insert(id, life);
            let delay = self.rng.below(self.faults.disk) + 1;
            self.after(delay, Event::Sync { node: id, life, io });
        }
        let voted = sent.iter().any(is_grant);
        for packet in sent {
            self.send(packet);
        }
        self.strike(id, voted, !out.appends.is_empty());
        Some(out)
    }

    fn send(&mut self, packet: Packet) {
        if let Packet::Snapshot { from, to, .. } = packet {
            self.numbers.snapshots += 1;
            let life = self.lives[&from];
            self.after(60 * TICK, Event::SnapshotLost { from, to, life });
        }
        if self.rng.percent(self.faults.duplicate) {
            let delay = self.rng.below(4 * self.faults.latency) + 1;
            self.after(delay, Event::Deliver(Box::new(packet.clone())));
        }
        if !self.rng.percent(self.faults.loss) {
            let delay = self.rng.below(self.faults.latency) + 1;
            self.after(delay, Event::Deliver(Box::new(packet)));
        }
    }

    /// Faults right after a vote, and while a leader appends.
    fn strike(&mut self, id: NodeId, voted: bool, appended: bool) {
        if self.calm {
            return;
        }
        if voted && self.rng.percent(self.faults.crash_after_vote) {
            self.crash(id);
            self.restart(id);
        }
        if voted && self.rng.percent(self.faults.rival) {
            let rival = self.rng.of(&self.nodes.clone());
            self.after(0, Event::Campaign(rival));
        }
        let leads = self.hosts.get(&id).is_some_and(|host| host.raft.is_leader());
        if appended && leads && self.rng.percent(self.faults.isolate_writer) {
            let friend = self.rng.of(&self.nodes.clone());
            self.isolate(&[id, friend]);
        }
    }

    fn isolate(&mut self, group: &[NodeId]) {
        let one_way = self.rng.percent(20);
        for &a in &self.nodes {
            for &b in &self.nodes {
                if group.contains(&a) != group.contains(&b) && !(one_way && group.contains(&a)) {
                    self.cut.push((a, b));
                }
            }
        }
        let delay = self.rng.below(120 * TICK);
        self.after(delay, Event::Rejoin);
    }

    fn fault(&mut self) {
        if self.calm {
            return;
        }
        let delay = self.rng.below(50 * TICK) + 1;
        self.after(delay, Event::Fault);
        if self.faults.change > 0 && self.rng.percent(self.faults.change) {
            self.change_members();
        }
        let id = self.rng.of(&self.nodes.clone());
        if self.rng.percent(self.faults.crash) {
            self.crash(id);
            let delay = if self.rng.percent(30) { 1 } else { self.rng.below(80 * TICK) };
            self.after(delay, Event::Restart(id));
        }
        match self.rng.below(12) {
            0 => self.isolate(&[id]),
            1 => {
                let other = self.rng.of(&self.nodes.clone());
                self.isolate(&[id, other]);
            }
            2 => {
                self.step(id, Input::Campaign, &[]);
            }
            3 => {
                let to = self.rng.of(&self.nodes.clone());
                let resigns = to.0.is_multiple_of(2) && self.now.is_multiple_of(2);
                let input = if resigns { Input::Resign { to } } else { Input::Transfer { to } };
                self.step(id, input, &[]);
            }
            4 => {
                let peer = self.rng.of(&self.nodes.clone());
                self.step(id, Input::Unreachable { peer }, &[]);
            }
            5 => {
                // Those whose clock runs elect another leader before this one steps down.
                let id = self.leader().unwrap_or(id);
                let until = self.now + self.rng.below(100 * TICK);
                self.asleep.insert(id, until);
                self.isolate(&[id]);
            }
            6 => {
                let until = self.now + self.rng.below(80 * TICK);
                // Not sooner than a pause under way: that is how long its events are put off.
                let end = self.paused.entry(id).or_default();
                *end = until.max(*end);
            }
            7 => {
                let peer = self.rng.of(&self.nodes.clone());
                self.step(id, Input::LeaderGone { peer }, &[]);
            }
            8 => self.forget_promises(),
            _ => {}
        }
    }

    /// Cuts off the leader, restarts all others, and lets them campaign. A node that has forgotten
    /// its promise to the leader's lease would vote for them.
    fn forget_promises(&mut self) {
        let Some(leader) = self.leader() else { return };
        self.isolate(&[leader]);
        for other in self.nodes.clone() {
            if other != leader {
                self.crash(other);
                self.restart(other);
                let delay = self.rng.below(TICK) + 1;
                self.after(delay, Event::Campaign(other));
            }
        }
    }

    fn crash(&mut self, id: NodeId) {
        if let Some(host) = self.hosts.remove(&id) {
            let kept = self.rng.below(host.writes_under_way() as u64 + 1);
            self.down.insert(id, host.crash(usize::try_from(kept).unwrap()));
            self.seen.reads.retain(|(node, _), _| *node != id);
            self.numbers.crashes += 1;
            for other in self.nodes.clone() {
                if other != id && self.rng.percent(50) {
                    self.after(1, Event::Gone(other, id));
                }
            }
        }
    }

    fn restart(&mut self, id: NodeId) {
        if !self.dead.contains(&id)
            && let Some(disk) = self.down.remove(&id)
        {
            let life = self.lives.entry(id).or_default();
            *life += 1;
            let seed = self.config.seed.wrapping_mul(1_000_003) + id.0 * 65_537 + *life;
            let config = Config { id, seed, ..self.config.clone() };
            self.syncing.remove(&id);
            self.hosts.insert(id, Host::start(config, disk));
        }
    }

    fn client(&mut self) {
        if self.calm {
            return;
        }
        let delay = self.rng.below(3 * TICK) + 1;
        self.after(delay, Event::Client);
        let id = self.rng.of(&self.nodes.clone());
        let pause = self.paused.get(&id).is_some_and(|until| *until > self.now);
        if self.rng.percent(60) {
            let count = self.rng.of(&[1, 1, 2, 7]);
            let target = self.leader().unwrap_or(id);
            self.propose(target, count);
        } else if self.hosts.contains_key(&id) && !pause {
            let token = self.begin_read(id);
            let lease = self.config.lease.is_some() && self.rng.percent(50);
            let input = if lease { Input::LeaseRead { token } } else { Input::Read { token } };
            self.step(id, input, &[]);
        }
    }

    /// Returns the read's token.
    fn begin_read(&mut self, id: NodeId) -> u64 {
        self.numbers.reads += 1;
        self.seen.reads.insert((id, self.numbers.reads), Index(self.seen.committed.len() as u64));
        self.numbers.reads
    }

    fn propose(&mut self, id: NodeId, count: u64) -> bool {
        let numbers: Vec<u64> =
            (self.next_payload..).take(usize::try_from(count).unwrap()).collect();
        self.next_payload += count;
        let sizes = vec![8; numbers.len()];
        let out = self.step(id, Input::Propose { sizes }, &payloads(&numbers));
        out.is_some_and(|out| matches!(out.proposed, Some(Ok(_))))
    }

    /// `members`: whose answers counted in this step.
    fn check(&mut self, id: NodeId, out: &Effects, was_leader: bool, members: &Membership) {
        let host = self.hosts.get_mut(&id).expect("it acted");
        let (raft, log) = (&host.raft, &host.log);
        for append in &out.appends {
            for at in append.first.0..=append.last.0 {
                let Some(entry) = log.at(Index(at)) else { continue };
                let prev = log.at(Index(at - 1)).map_or(log.base, |prev| prev.id);
                let known = self.seen.entries.entry(entry.id).or_insert((entry.payload, prev));
                assert_eq!(*known, (entry.payload, prev), "I3: two entries {}", entry.id);
            }
        }
        for envelope in &out.messages {
            if envelope.message == (Message::VoteReply { granted: true }) {
                let vote = self.seen.votes.entry((envelope.term, id)).or_insert(envelope.to);
                assert_eq!(*vote, envelope.to, "I12: {id} votes twice in term {}", envelope.term);
            }
        }
        if raft.is_leader() {
            let leader = self.seen.leaders.entry(raft.term()).or_insert(id);
            assert_eq!(*leader, id, "I1: two leaders in term {}", raft.term());
            // Its own vote is durable, since it counted.
            let vote = *self.seen.votes.entry((raft.term(), id)).or_insert(id);
            assert_eq!(vote, id, "I12: {id} votes twice in term {}", raft.term());
            if !was_leader {
                // A paused candidate may win its old term late: it need not hold what later
                // terms committed, and cannot commit anything.
                let earlier = self.seen.committed.iter().zip(&self.seen.committed_in);
                let earlier = earlier.filter(|(_, term)| **term < raft.term());
                for (entry, _) in earlier {
                    let held = raft.terms().at(entry.id.index);
                    let is_held = held == Some(entry.id.term) || entry.id.index < log.base.index;
                    assert!(is_held, "I4: leader {id} lacks the committed {}", entry.id);
                }
            }
        }
        let (term, commit) = (raft.term(), raft.commit());
        if was_leader && commit > self.seen.safe {
            let id = log.at(commit).map_or(log.base, |entry| entry.id);
            let is_safe = self.is_on_majorities(id, members);
            assert!(is_safe, "I9: {id} is committed and not on a majority of disks");
            self.seen.safe = commit;
        }
        let host = self.hosts.get_mut(&id).expect("it acted");
        for entry in std::mem::take(&mut host.applied) {
            let place = usize::try_from(entry.id.index.0).unwrap() - 1;
            match self.seen.committed.get(place) {
                Some(known) => assert_eq!(*known, entry, "I5: two entries at {}", entry.id.index),
                None => {
                    assert_eq!(self.seen.committed.len(), place, "I5: a gap in what is applied");
                    let is_safe = entry.id.index <= self.seen.safe;
                    assert!(is_safe, "I9: {} was applied before a leader committed it", entry.id);
                    if let Some(config) = &entry.config {
                        self.seen.members = config.clone();
                    }
                    self.seen.committed.push(entry);
                    self.seen.committed_in.push(term);
                }
            }
        }
        for (token, outcome) in &out.reads {
            let floor = self.seen.reads.remove(&(id, *token)).expect("each read is answered once");
            if let ReadOutcome::At(index) = outcome {
                assert!(*index >= floor, "I19: a read at {index} began after {floor} was applied");
                self.seen.served.insert(id, *index);
            }
        }
    }
}

fn is_grant(packet: &Packet) -> bool {
    matches!(packet, Packet::Message(envelope, _)
        if envelope.message == Message::VoteReply { granted: true })
}

/// Runs a seed, and returns the promise that was broken as an error.
fn run(seed: u64) -> Result<Numbers, String> {
    let result = catch_unwind(AssertUnwindSafe(|| Sim::new(seed).run()));
    result.map_err(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        text.or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string)).unwrap_or_default()
    })
}

pub(crate) fn env(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

#[test]
fn no_seed_breaks_a_promise() {
    if let Some(seed) = env("SIM_SEED") {
        println!("{:#?}", Sim::new(seed).run());
        return;
    }
    let (begun, seeds) = (Instant::now(), env("SIM_SEEDS").unwrap_or(SEEDS));
    let seconds = Duration::from_secs(env("SIM_SECONDS").unwrap_or(0));
    // One failure is enough to notice a planted bug.
    let stops_early = std::env::var_os("BUG").is_some();
    let (mut total, first) = (Numbers::default(), env("SIM_FIRST").unwrap_or(1));
    let (mut seed, mut failures) = (first, Vec::new());
    while seed - first < seeds || begun.elapsed() < seconds {
        match run(seed) {
            Ok(numbers) => {
                total.steps += numbers.steps;
                total.leaders += numbers.leaders;
                total.committed += numbers.committed;
                total.crashes += numbers.crashes;
                total.reads += numbers.reads;
                total.snapshots += numbers.snapshots;
                total.changes += numbers.changes;
                total.served_without_voters += numbers.served_without_voters;
            }
            Err(why) if stops_early => panic!("SIM_SEED={seed}: {why}"),
            Err(why) => failures.push(format!("SIM_SEED={seed}: {why}")),
        }
        seed += 1;
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    println!("{} seeds from {first} pass in {:.1?}: {total:?}", seed - first, begun.elapsed());
    if seeds >= SEEDS {
        let Numbers { leaders, committed, crashes, reads, snapshots, changes, .. } = total;
        for count in [leaders as u64, committed as u64, crashes, reads, snapshots, changes] {
            assert!(count >= seeds / 2, "a situation was too rare: {total:?}");
        }
        assert!(total.served_without_voters >= seeds, "voters were rarely dead: {total:?}");
    }
}

#[test]
fn one_seed_is_one_trace() {
    // Mutation tests run this, and would time out before a message storm reaches the usual limit.
    let run = |seed| Sim { pending_max: PENDING_MAX / 100, ..Sim::new(seed) }.run();
    for seed in 1..=3 {
        assert_eq!(run(seed), run(seed));
    }
}
