//! Runs a [`Lab`] on a timeline, with disks, links and CPUs that stay as slow as a test makes them.
//!
//! Times are microseconds, and the timers have their default settings. Each link has three lanes that
//! deliver in order, and a client writes to the leader at a steady rate.
#![expect(clippy::unwrap_used, reason = "clippy does not see that helpers of tests are tests")]

use std::collections::BTreeMap;
use std::time::Duration;

use engine::{Answer, Channel, Core, CoreOptions, Event, MemberChange, MembershipError};
use raft::types::{Index, NodeId, Term};
use store::{CheckpointJob, SyncJob};
use testing::{Rng, SpaceReturns};

use crate::scripted::{Files, Flight, Lab};

pub(super) const MS: u64 = 1000;
pub(super) const SECOND: u64 = 1000 * MS;
const TICK: u64 = 25 * MS;
/// The election timeout.
pub(super) const T: u64 = 20 * TICK;
/// After this time, a lane replaces a connection that delivers nothing.
const HANG_TIMEOUT: u64 = 2500 * MS;
/// Bytes that a connection reads at a time.
const CHUNK: u64 = 8 << 10;

/// One node's hardware. Each sync takes between three quarters of `sync` and all of it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Machine {
    pub(super) sync: u64,
    /// No sync of the log ends before this time.
    pub(super) log_stalls_until: u64,
    pub(super) checkpoint_hangs: bool,
    /// The process runs for one tick, and is then suspended for this long.
    pub(super) suspension: u64,
}

/// One direction between two nodes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Link {
    pub(super) delay: u64,
    /// A lane's connection hangs after a packet that does not fit into one frame of the network.
    pub(super) drops_large: bool,
    /// Bytes a second for each lane, if they are limited.
    pub(super) rate: Option<u64>,
    pub(super) carried: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Lane {
    sends_until: u64,
    delivers_until: u64,
    hangs_until: u64,
}

enum Happening {
    Tick,
    Synced(SyncJob),
    Checkpointed(Box<CheckpointJob>),
    Deliver(Flight),
    /// So many bytes of a packet have arrived.
    Arriving(u64),
    Core(Event<u64>),
}

/// A write that was acknowledged.
#[derive(Clone, Copy, Debug)]
pub(super) struct Write {
    pub(super) sent: u64,
    pub(super) done: u64,
    number: u64,
}

pub(super) struct World {
    pub(super) lab: Lab,
    pub(super) rng: Rng,
    pub(super) machines: BTreeMap<u64, Machine>,
    pub(super) links: BTreeMap<(u64, u64), Link>,
    /// The interval between the client's writes, and their size. `None`: it does not write.
    pub(super) load: Option<(u64, usize)>,
    pub(super) writes: Vec<Write>,
    /// Each term's leader.
    pub(super) leaders: BTreeMap<Term, u64>,
    lanes: BTreeMap<(u64, u64, u8), Lane>,
    /// By time and order of creation.
    timeline: BTreeMap<(u64, u64), (u64, Happening)>,
    created: u64,
    next_write: u64,
    /// When each unanswered write was sent, by waiter.
    pending: BTreeMap<u64, u64>,
}

fn options(options: &mut CoreOptions) {
    options.removed_ticks = 40;
    options.page_read_ticks = 400;
    options.checkpoint_dirty_bytes = 128 << 10;
    options.log_retain_bytes = 8 << 20;
    options.sweep.history_events = 256;
}

impl World {
    /// A healthy cluster that has been writing for a while. Node 1 leads.
    pub(super) fn new(seed: u64, size: u64) -> Self {
        Self::of(seed, Lab::settled_with(size, |_| Files::Lazy, 1, options))
    }

    pub(super) fn of(seed: u64, mut lab: Lab) -> Self {
        let ids: Vec<u64> = lab.nodes.keys().copied().collect();
        lab.holds_checkpoints = true;
        lab.nodes.values_mut().for_each(|node| node.slow = true);
        let pairs = ids.iter().flat_map(|from| ids.iter().map(|to| (*from, *to)));
        let mut world = Self {
            rng: Rng::new(seed),
            machines: ids.iter().map(|id| (*id, Machine::default())).collect(),
            links: pairs.map(|pair| (pair, Link::default())).collect(),
            load: Some((200 * MS, 10)),
            writes: Vec::new(),
            leaders: BTreeMap::new(),
            lanes: BTreeMap::new(),
            timeline: BTreeMap::new(),
            created: 0,
            next_write: 0,
            pending: BTreeMap::new(),
            lab,
        };
        world.set_all(MS, MS);
        for id in ids {
            let phase = world.rng.below(TICK);
            world.after(phase, id, Happening::Tick);
        }
        let warm_up = 2 * SECOND + world.rng.below(SECOND);
        world.wait(warm_up);
        world
    }

    pub(super) fn now(&self) -> u64 {
        self.lab.now_us
    }

    /// The nodes that run.
    pub(super) fn ids(&self) -> Vec<u64> {
        self.lab.nodes.keys().copied().collect()
    }

    pub(super) fn core(&self, id: u64) -> &Core<u64> {
        &self.lab.nodes[&id].core
    }

    pub(super) fn machine(&mut self, id: u64) -> &mut Machine {
        self.machines.get_mut(&id).unwrap()
    }

    pub(super) fn leader(&self) -> Option<u64> {
        let leaders = self.lab.nodes.keys().filter(|id| self.lab.leads(**id));
        leaders.max_by_key(|id| self.lab.raft(**id).term()).copied()
    }

    pub(super) fn pick<V: Copy>(&mut self, values: &[V]) -> V {
        values[self.rng.index(values.len())]
    }

    pub(super) fn set_all(&mut self, sync: u64, round_trip: u64) {
        self.machines.values_mut().for_each(|machine| machine.sync = sync);
        self.links.values_mut().for_each(|link| link.delay = round_trip / 2);
    }

    /// Changes the links that `selects` accepts by their sender and receiver.
    pub(super) fn change_links(
        &mut self,
        selects: impl Fn(u64, u64) -> bool,
        change: impl Fn(&mut Link),
    ) {
        let selected = self.links.iter_mut().filter(|((from, to), _)| selects(*from, *to));
        selected.for_each(|(_, link)| change(link));
    }

    fn after(&mut self, time: u64, id: u64, happening: Happening) {
        self.created += 1;
        self.timeline.insert((self.now() + time, self.created), (id, happening));
    }

    fn about(&mut self, time: u64) -> u64 {
        time - self.rng.below(time / 4 + 1)
    }

    pub(super) fn wait(&mut self, time: u64) {
        self.wait_until(time, |_| false);
    }

    /// Returns whether `condition` came true within `limit`.
    pub(super) fn wait_until(
        &mut self,
        limit: u64,
        mut condition: impl FnMut(&Self) -> bool,
    ) -> bool {
        let end = self.now() + limit;
        while !condition(self) {
            if self.now() >= end {
                return false;
            }
            self.next();
        }
        true
    }

    /// Whether a write that is sent from now on succeeds within `limit`.
    pub(super) fn writes_within(&mut self, limit: u64) -> bool {
        let start = self.now();
        self.wait_until(limit, |world| world.writes.last().is_some_and(|it| it.sent >= start))
    }

    pub(super) fn event(&mut self, id: u64, event: Event<u64>) {
        self.lab.event(id, event);
        self.carry_out(id);
    }

    /// Sends a write to the leader, if there is one.
    pub(super) fn write(&mut self, bytes: usize) {
        let Some(leader) = self.leader() else { return };
        let (number, sent) = (self.lab.waiters + 1, self.now());
        let value = format!("{number:020}{}", "x".repeat(bytes));
        self.pending.insert(self.lab.put(leader, &key(number), &value), sent);
        self.carry_out(leader);
    }

    /// Sends a linearizable read to node `id`.
    pub(super) fn read(&mut self, id: u64) {
        self.lab.waiters += 1;
        self.event(id, Event::Read(vec![self.lab.waiters]));
    }

    /// Asks the leader for a membership change, and returns the result if it comes within a minute.
    pub(super) fn change(
        &mut self,
        change: MemberChange,
        patience: u64,
    ) -> Option<Result<Index, MembershipError>> {
        let (leader, patience) = (self.leader()?, Duration::from_micros(patience));
        self.lab.waiters += 1;
        let waiter = self.lab.waiters;
        self.event(leader, Event::ChangeMembers(waiter, change, "ann".into(), patience));
        self.wait_until(60 * SECOND, |world| world.lab.answers.contains_key(&waiter));
        let Answer::Changed(outcome) = self.lab.answers.remove(&waiter)? else { return None };
        Some(outcome)
    }

    fn next(&mut self) {
        if let Some((interval, bytes)) = self.load
            && self.now() >= self.next_write
        {
            self.next_write = self.now() + interval / 2 + self.rng.below(interval);
            self.write(bytes);
        }
        let ((time, _), (id, happening)) = self.timeline.pop_first().expect("ticks never end");
        self.lab.now_us = self.now().max(time);
        let Some(node) = self.lab.nodes.get(&id) else { return };
        let (machine, now) = (self.machines[&id], self.now());
        let phase = now % (TICK + machine.suspension);
        if phase >= TICK {
            return self.after(TICK + machine.suspension - phase, id, happening);
        }
        match happening {
            Happening::Tick => {
                // A tick that is late by a whole period is dropped, as in a real node.
                let next =
                    if machine.suspension > 0 { TICK } else { TICK - (now - time).min(TICK) };
                self.after(next, id, Happening::Tick);
                self.lab.tick(id, 1);
            }
            Happening::Synced(_) if now < machine.log_stalls_until => {
                self.after((machine.log_stalls_until - now).min(SECOND), id, happening);
            }
            Happening::Synced(job) => self.lab.event(id, Event::Synced(job.run().unwrap())),
            Happening::Checkpointed(_) if machine.checkpoint_hangs => {
                self.after(SECOND, id, happening)
            }
            Happening::Checkpointed(job) => {
                let done = job.run_at(&SpaceReturns(&node.disk)).unwrap();
                self.lab.event(id, Event::Checkpointed(Box::new(done)));
            }
            Happening::Deliver(flight) => self.lab.arrive(flight),
            Happening::Arriving(bytes) => node.core.arrivals().advanced(bytes.try_into().unwrap()),
            Happening::Core(event) => self.lab.event(id, event),
        }
        self.carry_out(id);
    }

    /// Schedules what node `id` has started, and collects its answers.
    fn carry_out(&mut self, id: u64) {
        let took = self.about(self.machines[&id].sync);
        let node = self.lab.nodes.get_mut(&id).unwrap();
        if node.core.raft().is_leader() {
            self.leaders.insert(node.core.raft().term(), id);
        }
        let (sync, checkpoint) = (node.job.take(), node.checkpoint.take());
        if let Some(job) = sync {
            self.after(took, id, Happening::Synced(job));
        }
        if let Some(job) = checkpoint {
            self.after(took, id, Happening::Checkpointed(Box::new(job)));
        }
        while let Some(flight) = self.lab.net.pop_front() {
            self.send(flight);
        }
        let done = self.now();
        for (number, answer) in
            self.lab.answers.extract_if(.., |waiter, _| self.pending.contains_key(waiter))
        {
            if matches!(answer, Answer::Write { result: Ok(_), .. }) {
                self.writes.push(Write { sent: self.pending[&number], done, number });
            }
        }
    }

    fn send(&mut self, flight: Flight) {
        let (from, to) = flight.ends();
        let (way, bytes) = match &flight {
            Flight::Packet { way, bytes, .. } => (*way, bytes.len() as u64),
            Flight::Snapshot { .. } | Flight::Sent { .. } => (Channel::Vote, 0),
        };
        let (link, now) = (self.links[&(from, to)], self.now());
        let delay = self.about(link.delay);
        let lane = self.lanes.entry((from, to, way as u8)).or_default();
        if now < lane.hangs_until {
            return;
        }
        if link.drops_large && bytes > 1400 {
            lane.hangs_until = now + HANG_TIMEOUT;
            return self.after(HANG_TIMEOUT, from, Happening::Core(Event::Unreachable(NodeId(to))));
        }
        let time_for = |bytes: u64| link.rate.map_or(0, |rate| bytes * SECOND / rate);
        let start = lane.sends_until.max(now);
        lane.sends_until = start + time_for(bytes);
        lane.delivers_until = lane.delivers_until.max(lane.sends_until + delay);
        let arrival = lane.delivers_until;
        for part in (1..=bytes / CHUNK).map(|chunks| chunks * CHUNK) {
            self.after(start + time_for(part) + delay - now, to, Happening::Arriving(part));
        }
        self.links.get_mut(&(from, to)).unwrap().carried += bytes;
        self.after(arrival - now, to, Happening::Deliver(flight));
    }

    /// The longest time without an acknowledged write since `start`.
    pub(super) fn longest_pause(&self, start: u64) -> u64 {
        let done = self.writes.iter().map(|it| it.done).filter(|done| *done > start);
        let times: Vec<u64> = [start].into_iter().chain(done).chain([self.now()]).collect();
        times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap()
    }

    /// The median duration of the writes in the next `time`.
    pub(super) fn median_write(&mut self, time: u64) -> u64 {
        let first = self.writes.len();
        self.wait(time);
        let mut took: Vec<u64> = self.writes[first..].iter().map(|it| it.done - it.sent).collect();
        took.sort_unstable();
        *took.get(took.len() / 2).expect("writes succeed")
    }

    /// Asserts that node `id` has each acknowledged write, or a later value of its key.
    pub(super) fn assert_has_writes(&self, id: u64) {
        for Write { number, .. } in &self.writes {
            let stored = self.lab.get(id, &key(*number)).unwrap_or_default();
            assert!(stored >= format!("{number:020}"), "node {id} lacks write {number}");
        }
    }
}

fn key(number: u64) -> String {
    format!("k{}", number % 100)
}
