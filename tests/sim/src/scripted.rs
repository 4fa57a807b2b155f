//! Whole nodes (`node::Core`) on simulated disks, and a hand that decides which packet arrives,
//! whose clock ticks and which disk is slow: for sequences that chance does not compose.
#![allow(clippy::unwrap_used, reason = "clippy does not see that helpers of tests are tests")]

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use engine::{
    Actions, Alarm, Answer, Arrived, Channel, Core, CoreOptions, DefragJob, Event, MemberChange,
    Now, OpenOptions, PageJob, SnapshotTransfer, open,
};
use raft::config::Config;
use raft::message::SnapshotMeta;
use raft::types::{ClusterId, LogId, Membership, NodeId, Rules, Term};
use state::{Command, Conditions, Lifetime, RULES, Sweep, View};
use store::{
    CheckpointJob, DbOptions, Disk, Identity, LogOptions, PinnedCheckpoint, Receiver, Scrub,
    Shrink, StoreError, SyncJob, Unthrottled,
};
use testing::{SimDisk, SpaceReturns, Survival};
use wire::{Address, Content, Maintenance, Packet};

pub(crate) const TICK_US: u64 = 25_000;
/// More consecutive steps than any backlog needs.
pub(crate) const STEPS_MAX: u64 = 100_000;
/// How long a membership change waits for evidence with the default request timeout.
pub(crate) const PATIENCE: Duration = Duration::from_millis(3750);

/// How eagerly a node writes checkpoints and drops its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Files {
    /// The database is written when somebody asks for it, and the log is kept.
    Lazy,
    /// Both at once, and a few kilobytes of log are kept. Overwrites become patches.
    Tiny,
}

pub(crate) struct Node {
    pub(crate) disk: SimDisk,
    pub(crate) core: Core<u64>,
    /// Its syncs take for ever.
    pub(crate) slow: bool,
    pub(crate) job: Option<SyncJob>,
    /// Its compaction, if `holds_defrags`.
    pub(crate) defrag: Option<DefragJob>,
    /// Its checkpoint, if `holds_checkpoints`.
    pub(crate) checkpoint: Option<CheckpointJob>,
    /// What its scrubber has to read.
    pub(crate) scrub: Option<Scrub>,
    /// Its reads of evicted pages, which the test has to run.
    pub(crate) page_jobs: VecDeque<PageJob>,
    pub(crate) count: Count,
}

#[derive(Default)]
pub(crate) struct Count {
    /// What the metrics get.
    pub(crate) applied: u64,
    pub(crate) written: u64,
    pub(crate) repaired: u64,
    pub(crate) digest_mismatches: u64,
    pub(crate) lost_databases: usize,
    /// Segments that it began to prepare.
    pub(crate) spares: u64,
    /// The steps that the node took.
    pub(crate) steps: u64,
}

pub(crate) enum Flight {
    Packet { from: u64, to: u64, way: Channel, bytes: Vec<u8> },
    Snapshot { from: u64, cluster: ClusterId, transfer: Box<SnapshotTransfer> },
    Sent { from: u64, to: u64, installed: Option<LogId> },
}

impl Flight {
    pub(crate) fn ends(&self) -> (u64, u64) {
        match self {
            Self::Packet { from, to, .. } | Self::Sent { from, to, .. } => (*from, *to),
            Self::Snapshot { from, transfer, .. } => (*from, transfer.to.0),
        }
    }
}

/// Sender and receiver, and what was sent.
pub(crate) type Tapped = ((u64, u64), Vec<(Channel, Vec<u8>)>);

pub(crate) struct Lab {
    pub(crate) founders: u64,
    pub(crate) files: BTreeMap<u64, Files>,
    /// What the program of each node knows.
    pub(crate) rules: BTreeMap<u64, Rules>,
    /// The nodes that start with `cluster.hold_upgrade`.
    pub(crate) holds_upgrade: BTreeSet<u64>,
    /// The leader lease of the nodes that start from now on.
    pub(crate) lease: Option<u64>,
    pub(crate) nodes: BTreeMap<u64, Node>,
    pub(crate) down: BTreeMap<u64, SimDisk>,
    /// The life of each data folder, and what it was told when it joined.
    pub(crate) lives: BTreeMap<u64, u64>,
    pub(crate) joined: BTreeMap<u64, Membership>,
    /// The cluster of each node. Nothing arrives from another one.
    pub(crate) clusters: BTreeMap<u64, ClusterId>,
    pub(crate) net: VecDeque<Flight>,
    /// Snapshots take longer than anything else: they wait here while `holds_snapshots`.
    pub(crate) late: Vec<Flight>,
    pub(crate) holds_snapshots: bool,
    pub(crate) holds_defrags: bool,
    pub(crate) holds_checkpoints: bool,
    /// Other settings than those for `files`.
    tune: fn(&mut CoreOptions),
    /// The packets from one node to another, if a test wants to see them.
    pub(crate) tapped: Option<Tapped>,
    /// Entries are lost between these, and nothing else.
    pub(crate) no_entries: BTreeSet<(u64, u64)>,
    pub(crate) cut: BTreeSet<(u64, u64)>,
    pub(crate) answers: BTreeMap<u64, Answer>,
    /// Who waits to hear what became of a snapshot: sender and receiver.
    pub(crate) senders: BTreeMap<u64, (u64, u64)>,
    /// Snapshot transfers that a cut or a crash interrupted: sender and receiver. A real transfer
    /// ends with an error or a timeout, so the sender gets the failure at its next tick.
    broken_transfers: BTreeSet<(u64, u64)>,
    /// If set, an I/O error ends only the node's process, and is recorded here.
    pub(crate) exits: Option<Vec<StoreError>>,
    pub(crate) waiters: u64,
    pub(crate) starts: u64,
    pub(crate) now_us: u64,
    /// By how many milliseconds the time of day of a node is ahead.
    pub(crate) ahead_ms: BTreeMap<u64, i64>,
}

/// Tells a core whether its disk is full, as the threads around it do on a disk without a reserve.
pub(crate) fn report_disk_space<W>(core: &mut Core<W>) {
    let space = engine::SharedSpace::default();
    space.observe(core);
    core.set_full(space.get().is_full());
}

pub(crate) fn url(id: u64) -> String {
    format!("http://lab-{id}")
}

pub(crate) fn db_path() -> PathBuf {
    "/db.mmapd".into()
}

pub(crate) fn corrupt() -> StoreError {
    StoreError::Corrupt {
        file: "the database".into(),
        what: "page",
        offset: 0,
        why: "a test".into(),
    }
}

/// What a packet says about files, addresses and programs, if it is no message of the protocol.
pub(crate) fn maintenance(to: u64, packet: &[u8]) -> Option<Maintenance> {
    match content(to, packet) {
        Content::Maintenance(message) => Some(message),
        Content::Protocol(_) => None,
    }
}

pub(crate) fn content(to: u64, packet: &[u8]) -> Content {
    decode(to, packet).content
}

pub(crate) fn decode(to: u64, packet: &[u8]) -> Packet {
    let (cluster, _) = wire::addressee(packet).unwrap();
    let us = Address { cluster, node: NodeId(to), incarnation: 0, rules: RULES };
    wire::decode(us, &mut BytesMut::from(packet)).unwrap().unwrap()
}

/// A packet that `from` sends to `to`.
pub(crate) fn packet(lab: &Lab, (from, to): (u64, u64), message: Maintenance) -> Vec<u8> {
    let incarnation = lab.lives[&from];
    let us = Address { cluster: ClusterId(7), node: NodeId(from), incarnation, rules: RULES };
    wire::encode_maintenance(us, NodeId(to), message, 0).to_vec()
}

pub(crate) fn put(key: &str, value: &str, lifetime: Lifetime) -> Bytes {
    let command = Command::Put {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Bytes::copy_from_slice(value.as_bytes()),
        content_type: String::new(),
        lifetime,
        conditions: Conditions::default(),
        prev: false,
    };
    command.encode()
}

impl Lab {
    pub(crate) fn new(founders: u64, files: impl Fn(u64) -> Files) -> Self {
        Self::of_programs(founders, files, |_| RULES)
    }

    pub(crate) fn of_programs(
        founders: u64,
        files: impl Fn(u64) -> Files,
        rules: impl Fn(u64) -> Rules,
    ) -> Self {
        Self::tuned(founders, files, rules, |_| ())
    }

    pub(crate) fn tuned(
        founders: u64,
        files: impl Fn(u64) -> Files,
        rules: impl Fn(u64) -> Rules,
        tune: fn(&mut CoreOptions),
    ) -> Self {
        Self::start_founders(founders, &files, &rules, tune)
    }

    /// Not generic, so that it is compiled once, and not for each test's closures.
    fn start_founders(
        founders: u64,
        files: &dyn Fn(u64) -> Files,
        rules: &dyn Fn(u64) -> Rules,
        tune: fn(&mut CoreOptions),
    ) -> Self {
        let mut lab = Self {
            founders,
            files: (1..=9).map(|id| (id, files(id))).collect(),
            rules: (1..=9).map(|id| (id, rules(id))).collect(),
            holds_upgrade: BTreeSet::new(),
            lease: None,
            nodes: BTreeMap::new(),
            down: (1..=founders).map(|id| (id, SimDisk::new(id))).collect(),
            lives: (1..=9).map(|id| (id, 10 * id)).collect(),
            joined: BTreeMap::new(),
            clusters: (1..=9).map(|id| (id, ClusterId(7))).collect(),
            net: VecDeque::new(),
            late: Vec::new(),
            holds_snapshots: false,
            holds_defrags: false,
            holds_checkpoints: false,
            tune,
            tapped: None,
            no_entries: BTreeSet::new(),
            cut: BTreeSet::new(),
            answers: BTreeMap::new(),
            senders: BTreeMap::new(),
            broken_transfers: BTreeSet::new(),
            exits: None,
            waiters: 0,
            starts: 0,
            now_us: 1_000_000,
            ahead_ms: BTreeMap::new(),
        };
        for id in 1..=founders {
            lab.start(id);
        }
        lab
    }

    pub(crate) fn open_options(&self, id: u64) -> OpenOptions {
        let joined = self.joined.get(&id).cloned();
        let founding = (1..=self.founders).map(|id| (NodeId(id), url(id))).collect();
        OpenOptions {
            fresh: Identity {
                cluster: self.clusters[&id],
                node: NodeId(id),
                incarnation: self.lives[&id],
            },
            members: if joined.is_some() { BTreeMap::new() } else { founding },
            joined,
            log: LogOptions { dir: "/log".into(), segment_bytes: 12 << 10, repairable: true },
            db: DbOptions {
                path: db_path(),
                map_max: 32 << 20,
                patch_from: if self.files[&id] == Files::Tiny { 0 } else { store::db::PATCH_FROM },
                grow_step: 256 << 10,
                shrink: Shrink { least: 512 << 10, part: 4 },
            },
            raft: Config { lease: self.lease, ..Config::new(NodeId(id), 1000 * self.starts + id) },
            rules: self.rules[&id],
        }
    }

    pub(crate) fn start(&mut self, id: u64) {
        self.try_start(id).expect("it starts");
    }

    pub(crate) fn try_start(&mut self, id: u64) -> Result<(), StoreError> {
        self.starts += 1;
        let core = self.try_open(id, self.down.get(&id).expect("it is down"))?;
        let disk = self.down.remove(&id).expect("it is down");
        let (job, defrag, checkpoint, scrub) = (None, None, None, None);
        let (slow, count) = (false, Count::default());
        let node = Node {
            disk,
            core,
            slow,
            job,
            defrag,
            checkpoint,
            scrub,
            page_jobs: VecDeque::new(),
            count,
        };
        self.nodes.insert(id, node);
        self.event(id, Event::Tick);
        Ok(())
    }

    /// The node as it is before anything happens to it.
    pub(crate) fn open(&self, id: u64, disk: &SimDisk) -> Core<u64> {
        self.try_open(id, disk).expect("it starts")
    }

    fn try_open(&self, id: u64, disk: &SimDisk) -> Result<Core<u64>, StoreError> {
        let (parts, _) = open(Arc::new(disk.clone()), self.open_options(id))?;
        let tiny = self.files[&id] == Files::Tiny;
        let mut options = CoreOptions {
            batch_bytes: 64 << 10,
            inflight_bytes: 128 << 10,
            checkpoint_log_bytes: if tiny { 6 << 10 } else { u64::MAX },
            checkpoint_dirty_bytes: if tiny { 1 << 20 } else { 1 << 40 },
            checkpoint_ample_bytes: 0,
            checkpoint_ticks: if tiny { 80 } else { u64::MAX >> 1 },
            removed_ticks: 10,
            page_read_ticks: 100,
            absent_ticks: 1_000,
            log_max_bytes: 16 << 10,
            page_readers: 32,
            election_timeout_us: 500_000,
            mark_ticks: 2,
            log_retain_bytes: if tiny { 4 << 10 } else { u64::MAX >> 4 },
            digest_entries: 1 << 40,
            history_age_us: 0,
            limits: state::Limits::PRODUCTION,
            sweep: Sweep {
                young: None,
                expire: true,
                history_events: u64::MAX,
                history_bytes: u64::MAX,
                idempotency_ms: u64::MAX,
                idempotency_min_ms: Some(state::OUTCOME_MIN_MS),
                idempotency_count: u64::MAX,
                idempotency_bytes: u64::MAX,
            },
        };
        (self.tune)(&mut options);
        let mut core = Core::new(parts, options);
        if self.holds_upgrade.contains(&id) {
            core.hold_upgrade();
        }
        Ok(core)
    }

    /// A power loss; what was synced stays.
    pub(crate) fn crash(&mut self, id: u64) {
        self.kill(id);
        self.down.insert(id, self.down[&id].image(Survival::None));
    }

    /// The end of a process. The page cache stays.
    pub(crate) fn kill(&mut self, id: u64) {
        let node = self.nodes.remove(&id).expect("it runs");
        self.down.insert(id, node.disk);
        let unanswered = self.senders.extract_if(.., |_, (_, receiver)| *receiver == id);
        self.broken_transfers.extend(unanswered.map(|(_, ends)| ends));
        self.broken_transfers.retain(|(sender, _)| *sender != id);
    }

    /// The node gets an empty disk: another life under the same name.
    pub(crate) fn wipe(&mut self, id: u64) {
        self.crash(id);
        self.wipe_down(id);
    }

    pub(crate) fn wipe_down(&mut self, id: u64) {
        *self.lives.get_mut(&id).unwrap() += 1;
        self.down.insert(id, SimDisk::new(100 + self.lives[&id]));
    }

    pub(crate) fn raft(&self, id: u64) -> &raft::Raft {
        self.nodes[&id].core.raft()
    }

    pub(crate) fn leads(&self, id: u64) -> bool {
        self.nodes.get(&id).is_some_and(|node| node.core.raft().is_leader())
    }

    pub(crate) fn event(&mut self, id: u64, event: Event<u64>) {
        self.try_event(id, event).unwrap_or_else(|error| self.exit(id, error));
    }

    /// Handles a node's fatal error.
    pub(crate) fn exit(&mut self, id: u64, error: StoreError) {
        match &mut self.exits {
            Some(exits) if matches!(error, StoreError::Io { .. }) => exits.push(error),
            Some(_) | None => panic!("node {id} stopped: {error}"),
        }
        self.kill(id);
    }

    pub(crate) fn set_full(&mut self, id: u64, is_full: bool) {
        self.nodes.get_mut(&id).expect("it runs").core.set_full(is_full);
    }

    /// Lets something happen at a node, with all that its disk does because of it.
    pub(crate) fn try_event(&mut self, id: u64, event: Event<u64>) -> Result<(), StoreError> {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
            self.now_us += 10;
            let ahead_ms = self.ahead_ms.get(&id).copied().unwrap_or_default();
            let wall_ms = (1_700_000_000_000 + self.now_us / 1000).saturating_add_signed(ahead_ms);
            node.core.set_now(Now { wall_ms, mono_us: self.now_us });
            let mut work = Actions::default();
            node.core.handle(event, &mut work)?;
            let limit = node.count.steps + STEPS_MAX;
            node.core.step(&mut work)?;
            node.count.steps += 1;
            while work.again {
                assert!(node.count.steps < limit, "node {id} is in a busy loop");
                node.core.step(&mut work)?;
                node.count.steps += 1;
            }
            node.core.assert_invariants();
            node.count.applied += work.measured.applied;
            node.count.written += work.measured.batch_entries;
            node.count.repaired += work.measured.repaired;
            node.count.digest_mismatches += work.measured.digest_mismatches;
            node.count.lost_databases += work.measured.lost_databases.len();
            match work.sync.take() {
                Some(job) if node.slow => node.job = Some(job),
                Some(job) => events.push_back(Event::Synced(job.run()?)),
                None => {}
            }
            match work.checkpoint.take() {
                Some(job) if self.holds_checkpoints => node.checkpoint = Some(job),
                Some(job) => {
                    let done = job.run_at(&SpaceReturns(&node.disk))?;
                    events.push_back(Event::Checkpointed(Box::new(done)));
                }
                None => {}
            }
            node.page_jobs.append(&mut work.page_jobs);
            node.scrub = work.scrub.take().or_else(|| node.scrub.take());
            match work.defrag.take() {
                Some(job) if self.holds_defrags => node.defrag = Some(job),
                Some(job) => events.push_back(Event::Defragmented(job.run(&Unthrottled)?)),
                None => {}
            }
            if let Some(job) = work.spare.take() {
                node.count.spares += 1;
                events.push_back(Event::SpareMade(job.run(&Unthrottled)?));
            }
            self.send(id, work);
        }
        Ok(())
    }

    pub(crate) fn send(&mut self, from: u64, work: Actions<u64>) {
        for packet in work.packets {
            let (to, way, mut bytes) = (packet.to.0, packet.channel, packet.head);
            packet.frames.iter().for_each(|part| bytes.extend_from_slice(part));
            if let Some((_, heard)) = self.tapped.as_mut().filter(|(ends, _)| *ends == (from, to)) {
                heard.push((way, bytes.clone()));
            }
            if way != Channel::Bulk || !self.no_entries.contains(&(from, to)) {
                self.net.push_back(Flight::Packet { from, to, way, bytes });
            }
        }
        for transfer in work.snapshots {
            let flight = Flight::Snapshot {
                from,
                cluster: self.clusters[&from],
                transfer: Box::new(transfer),
            };
            if self.holds_snapshots { self.late.push(flight) } else { self.net.push_back(flight) }
        }
        for (waiter, answer) in work.answers {
            match self.senders.remove(&waiter) {
                Some((sender, to)) => {
                    let Answer::Installed(installed) = answer else { panic!("{answer:?}") };
                    self.net.push_back(Flight::Sent { from: to, to: sender, installed });
                }
                None => drop(self.answers.insert(waiter, answer)),
            }
        }
        self.drop_cut_flights();
    }

    /// Nothing gets from one to the other any more, what is under way included.
    pub(crate) fn cut(&mut self, a: u64, others: &[u64]) {
        for &b in others {
            self.cut.extend([(a, b), (b, a)]);
        }
        self.drop_cut_flights();
    }

    fn drop_cut_flights(&mut self) {
        let (cut, broken) = (&self.cut, &mut self.broken_transfers);
        self.net.retain(|flight| {
            let (from, to) = flight.ends();
            let transfer = match flight {
                Flight::Packet { .. } => None,
                Flight::Snapshot { .. } => Some((from, to)),
                Flight::Sent { .. } => Some((to, from)),
            };
            let is_cut = cut.contains(&(from, to));
            broken.extend(transfer.filter(|_| is_cut));
            !is_cut
        });
    }

    pub(crate) fn try_packet(&mut self, to: u64, bytes: &[u8]) -> Result<(), StoreError> {
        if wire::addressee(bytes).unwrap().0 != self.clusters[&to] {
            return Ok(());
        }
        self.try_event(to, Event::Packet(decode(to, bytes)))
    }

    pub(crate) fn arrive(&mut self, flight: Flight) {
        match flight {
            Flight::Packet { to, bytes, .. } => {
                self.try_packet(to, &bytes).unwrap_or_else(|error| self.exit(to, error));
            }
            Flight::Snapshot { from, cluster, transfer } => {
                let SnapshotTransfer { to: NodeId(to), term, meta, pinned } = *transfer;
                // A real node keeps the file of a snapshot locked until the core has responded.
                let is_locked = self.exits.is_some() && self.senders.values().any(|it| it.1 == to);
                let can_receive =
                    self.nodes.contains_key(&to) && self.clusters[&to] == cluster && !is_locked;
                match can_receive.then(|| self.try_receive(from, to, term, meta, &pinned)) {
                    Some(Ok(arrived)) => self.event(to, Event::SnapshotArrived(Box::new(arrived))),
                    Some(Err(StoreError::Io { .. })) | None => {
                        self.event(from, Event::SnapshotSent(NodeId(to), None));
                    }
                    Some(Err(error)) => panic!("node {to} rejects a snapshot: {error}"),
                }
            }
            Flight::Sent { from, to, installed } => {
                self.event(to, Event::SnapshotSent(NodeId(from), installed));
            }
        }
    }

    /// All chunks of a snapshot, in a file beside the database.
    pub(crate) fn receive(
        &mut self,
        from: u64,
        to: u64,
        term: Term,
        meta: SnapshotMeta,
        pinned: &PinnedCheckpoint,
    ) -> Arrived<u64> {
        self.try_receive(from, to, term, meta, pinned).unwrap()
    }

    fn try_receive(
        &mut self,
        from: u64,
        to: u64,
        term: Term,
        meta: SnapshotMeta,
        pinned: &PinnedCheckpoint,
    ) -> Result<Arrived<u64>, StoreError> {
        let disk: Arc<dyn Disk> = Arc::new(self.nodes[&to].disk.clone());
        let path = store::db::unfinished(&db_path());
        let identity = Identity { cluster: self.clusters[&to], node: NodeId(to), incarnation: 1 };
        let mut receiver = Receiver::create(disk, &path, identity, 32 << 20)?;
        let mut place = 0;
        while let Some(chunk) = pinned.chunk(place)? {
            receiver.push(&chunk)?;
            place += 1;
        }
        let chain = receiver.finish()?.chain;
        self.waiters += 1;
        self.senders.insert(self.waiters, (from, to));
        Ok(Arrived { waiter: self.waiters, from: NodeId(from), term, meta, chain, path })
    }

    /// Delivers what goes between these, until nothing does or `enough`.
    pub(crate) fn deliver_until(&mut self, among: &[u64], enough: impl Fn(&Self) -> bool) {
        for _ in 0..100_000 {
            let goes = |flight: &Flight| {
                among.contains(&flight.ends().0) && among.contains(&flight.ends().1)
            };
            let Some(at) = self.net.iter().position(goes) else { return };
            if enough(self) {
                return;
            }
            let flight = self.net.remove(at).unwrap();
            self.arrive(flight);
        }
        panic!("the messages never end");
    }

    pub(crate) fn deliver(&mut self, among: &[u64]) {
        self.deliver_until(among, |_| false);
    }

    pub(crate) fn tick(&mut self, id: u64, times: u64) {
        for _ in 0..times {
            let broken = self.broken_transfers.extract_if(.., |(sender, _)| *sender == id);
            for (_, to) in broken.collect::<Vec<_>>() {
                self.event(id, Event::SnapshotSent(NodeId(to), None));
            }
            self.event(id, Event::Tick);
        }
    }

    /// These live on among themselves for so many ticks.
    pub(crate) fn go_on(&mut self, among: &[u64], ticks: u64) {
        for _ in 0..ticks {
            for &id in among {
                if self.nodes.contains_key(&id) {
                    self.tick(id, 1);
                }
            }
            self.deliver(among);
        }
    }

    /// Like [`Self::go_on`], but time passes with each tick.
    pub(crate) fn wait_ms(&mut self, among: &[u64], time_ms: u64) {
        for _ in 0..time_ms * 1000 / TICK_US {
            self.now_us += TICK_US;
            self.go_on(among, 1);
        }
    }

    /// Like [`Self::go_on`], for nodes 1 to 3 and the sender. Returns the packets from one to the other.
    pub(crate) fn overhear(&mut self, ticks: u64, ends: (u64, u64)) -> Vec<(Channel, Vec<u8>)> {
        let mut heard = Vec::new();
        for _ in 0..ticks {
            (1..=ends.0.max(3)).for_each(|id| self.tick(id, 1));
            while let Some(flight) = self.net.pop_front() {
                if let Flight::Packet { way, bytes, .. } = &flight
                    && flight.ends() == ends
                {
                    heard.push((*way, bytes.clone()));
                }
                self.arrive(flight);
            }
        }
        heard
    }

    pub(crate) fn has_alarm(&self, id: u64, alarm: Alarm) -> bool {
        self.nodes.get(&id).is_some_and(|node| node.core.alarms().contains(&alarm))
    }

    /// Ends the sync of a slow disk, which is not slow any more.
    pub(crate) fn finish_sync(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).unwrap();
        node.slow = false;
        let synced = node.job.take().expect("the disk was busy").run().unwrap();
        self.event(id, Event::Synced(synced));
    }

    /// Ends a checkpoint that was held.
    pub(crate) fn finish_checkpoint(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).unwrap();
        let done = node.checkpoint.take().expect("it was begun").run().unwrap();
        self.event(id, Event::Checkpointed(Box::new(done)));
    }

    /// Asks for a checkpoint with all that a node has applied. The next tick begins it.
    pub(crate) fn want_checkpoint(&mut self, id: u64) {
        let core = &mut self.nodes.get_mut(&id).unwrap().core;
        assert!(core.pin_for_backup(core.applied()).is_none(), "the last one is older");
    }

    /// `id` campaigns among `with`, who hear no leader any more. Did it win? What a new leader
    /// says first is still under way then.
    pub(crate) fn campaigns(&mut self, id: u64, with: &[u64]) -> bool {
        let all: Vec<u64> = with.iter().copied().chain([id]).collect();
        for &other in &all {
            self.tick(other, 25);
        }
        self.net.clear();
        for _ in 0..200 {
            self.tick(id, 1);
            self.deliver_until(&all, |lab| lab.leads(id));
            if self.leads(id) {
                return true;
            }
        }
        false
    }

    pub(crate) fn elect(&mut self, id: u64, with: &[u64]) {
        assert!(self.campaigns(id, with), "{id} is elected: {:?}", self.raft(id));
    }

    pub(crate) fn put(&mut self, id: u64, key: &str, value: &str) -> u64 {
        self.waiters += 1;
        let put = put(key, value, Lifetime::Endless);
        self.event(id, Event::Propose(vec![(self.waiters, put)]));
        self.waiters
    }

    /// Writes a key that lasts for so many milliseconds.
    pub(crate) fn put_for(&mut self, id: u64, key: &str, value: &str, ttl_ms: u64) {
        self.waiters += 1;
        let put = put(key, value, Lifetime::Ttl(ttl_ms));
        self.event(id, Event::Propose(vec![(self.waiters, put)]));
    }

    /// Writes numbers to a few keys, many in one step.
    pub(crate) fn put_many(&mut self, id: u64, count: u64) {
        let puts = (0..count).map(|number| {
            put(&format!("many{}", number % 50), &number.to_string(), Lifetime::Endless)
        });
        let first = self.waiters + 1;
        self.waiters += count;
        self.event(id, Event::Propose((first..).zip(puts).collect()));
    }

    pub(crate) fn is_written(&self, waiter: u64) -> bool {
        matches!(self.answers.get(&waiter), Some(Answer::Write { result: Ok(_), .. }))
    }

    pub(crate) fn get(&self, id: u64, key: &str) -> Option<String> {
        let view = View::new(self.nodes[&id].core.published().snapshot());
        let found = view.get(key.as_bytes()).unwrap();
        found.map(|record| String::from_utf8(record.value.to_vec()).unwrap())
    }

    pub(crate) fn change(&mut self, id: u64, change: MemberChange) -> u64 {
        self.waiters += 1;
        self.event(id, Event::ChangeMembers(self.waiters, change, "ann".into(), PATIENCE));
        self.waiters
    }

    /// A cluster of `founders` that agrees on everything, also on whose lives count; `id` leads.
    pub(crate) fn settled(founders: u64, files: impl Fn(u64) -> Files, id: u64) -> Self {
        Self::settled_with(founders, files, id, |_| ())
    }

    /// The same with other settings.
    pub(crate) fn settled_with(
        founders: u64,
        files: impl Fn(u64) -> Files,
        id: u64,
        tune: fn(&mut CoreOptions),
    ) -> Self {
        Self::tuned(founders, files, |_| RULES, tune).settle_on(id)
    }

    fn settle_on(mut self, id: u64) -> Self {
        let all: Vec<u64> = (1..=self.founders).collect();
        let others: Vec<u64> = all.iter().copied().filter(|other| *other != id).collect();
        self.elect(id, &others);
        self.go_on(&all, 12);
        for &other in &all {
            assert_eq!(self.raft(other).membership().incarnations.len(), all.len());
            assert_eq!(self.nodes[&other].core.applied(), self.raft(id).last().index);
        }
        self
    }

    /// A node alone, which leads.
    pub(crate) fn alone(files: Files) -> Self {
        Self::alone_with(files, |_| ())
    }

    /// The same with other settings.
    pub(crate) fn alone_with(files: Files, tune: fn(&mut CoreOptions)) -> Self {
        let mut lab = Self::tuned(1, |_| files, |_| RULES, tune);
        lab.tick(1, 100);
        assert!(lab.leads(1));
        lab
    }

    /// Enough writes that nodes with tiny files drop the first part of their logs.
    pub(crate) fn write_much(&mut self, id: u64, among: &[u64]) {
        let value = "x".repeat(300);
        for number in 0..150 {
            let put = self.put(id, &format!("much{}", number % 7), &value);
            self.deliver(among);
            assert!(self.is_written(put), "{number}: {:?}", self.answers.get(&put));
            if number % 10 == 0 {
                self.go_on(among, 1);
            }
        }
        self.go_on(among, 8);
    }

    /// While a node is down, its disk changes the entry that holds `value`.
    pub(crate) fn damage(&mut self, id: u64, value: &str) {
        let disk = &self.down[&id];
        let mut found = 0;
        for name in disk.list(Path::new("/log")).unwrap() {
            let path = Path::new("/log").join(name);
            let bytes = disk.contents(&path);
            let places = bytes.windows(value.len()).enumerate();
            for (at, _) in places.filter(|(_, window)| *window == value.as_bytes()) {
                disk.damage(&path, at as u64, b"?");
                found += 1;
            }
        }
        assert!(found > 0, "{value} is in the log");
    }

    /// Ten writes that everybody has, `needle-1` to `needle-10`.
    pub(crate) fn write_needles(&mut self, id: u64, among: &[u64]) {
        for number in 1..=10 {
            let put = self.put(id, &format!("k{number}"), &format!("needle-{number}."));
            self.deliver(among);
            assert!(self.is_written(put));
        }
        self.go_on(among, 8);
    }
}
