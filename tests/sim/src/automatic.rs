//! Automatic membership from a seed. Whole nodes and empty ones run the decisions of
//! `engine::bootstrap`, while they crash, pause, lose their volumes, get old ones back and are cut
//! off, and while an operator scales between three and five members.
//!
//! | promise | holds |
//! |---|---|
//! | there is one cluster | while any volume survives |
//! | a removed ID stays out until it is admitted | always |
//! | a current voter is never told to give up its data | always |
//! | the desired members end up as voters, with every acknowledged write | while a majority of the volumes survives |
#![allow(clippy::unwrap_used, reason = "clippy does not see that helpers of tests are tests")]

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use engine::bootstrap::{
    Applicant, BootstrapReply, Denial, InitialMember, Observations, Step, StoredData,
};
use engine::{Alarm, Answer, Event, MemberChange, MembershipError};
use raft::types::{Index, Membership, NodeId};
use state::auto_join::{ADMITTED, row_name};
use state::{Command, Table, View, rules};
use testing::{Rng, SimDisk};

use super::scripted::{Files, Flight, Lab, url};
use super::seeds::number;

/// The bugs in `crates/engine/bugs` that this simulation notices.
const BUGS: [&str; 2] = ["removed_id_joins", "unreachable_node_ignored"];
const SEEDS: u64 = 30;
/// Ticks with faults, and the most ticks that the cluster may need afterwards.
const CHAOS_TICKS: u64 = 900;
const CALM_TICKS: u64 = 3000;
/// Ticks after which a node gives up a request for admission.
const REQUEST_TICKS: u64 = 60;
/// Ticks for which an empty node listens for claims.
const CLAIM_TICKS: u64 = 80;
/// The cluster id in every packet of the lab.
const LAB_CLUSTER: u128 = 7;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Plan {
    Fixed(u64),
    /// Three or five members. The surplus nodes keep running.
    Scaling,
    /// All volumes but one may be lost, so the cluster need not recover.
    Reckless(u64),
    /// The first nodes keep this short list while the cluster grows to the second size. Then they lose
    /// their volumes. There is no other fault, because only a claim can stop them.
    Outgrown(u64, u64),
}

/// A volume with data. The lab has its files while it is mounted.
#[derive(Clone)]
struct Volume {
    cluster: u128,
    incarnation: u64,
    /// The members when it got its place.
    joined: Membership,
    /// The newest configuration in its log.
    latest: Membership,
    bootstrap: Option<InitialMember>,
}

/// The process of a node without data.
struct Empty {
    member: InitialMember,
    seen: Observations,
    started_at: u64,
    replies: BTreeMap<u64, BootstrapReply>,
    /// The incarnation with which it asks for admission.
    incarnation: u64,
}

#[derive(Default)]
struct Machine {
    volume: Option<Volume>,
    unmounted: Option<(Volume, SimDisk)>,
    /// The incarnation in the marker file of an empty directory.
    noted: Option<u64>,
    empty: Option<Empty>,
    /// The length of its `cluster.peers`.
    listed: u64,
    paused_until: u64,
    /// The request that it waits for, and since when.
    request: Option<(u64, u64)>,
}

enum Stage {
    Sent { to: u64 },
    Reading { leader: u64, waiter: u64 },
    Changing { leader: u64, waiter: u64 },
    Answered(Result<Membership, Denial>),
}

/// A request for admission. It goes on after its sender has given up.
struct Request {
    number: u64,
    applicant: Applicant,
    sent_at: u64,
    stage: Stage,
}

/// How often each situation occurred.
type Counts = BTreeMap<&'static str, u64>;

struct World {
    lab: Lab,
    rng: Rng,
    plan: Plan,
    now: u64,
    machines: BTreeMap<u64, Machine>,
    requests: Vec<Request>,
    desired: u64,
    cluster: Option<u128>,
    /// The newest configuration that a node has applied, as of this index.
    ruling: (Index, Membership),
    /// The IDs that were removed, and that the operator has not tried to admit since.
    removed: BTreeSet<NodeId>,
    writes: Vec<(u64, String)>,
    counts: Counts,
}

impl World {
    fn new(seed: u64) -> Self {
        let plans =
            [Plan::Fixed(3), Plan::Scaling, Plan::Fixed(5), Plan::Scaling, Plan::Reckless(3)];
        let mut rng = Rng::new(seed);
        let mut plan = plans[rng.index(plans.len())];
        if seed.is_multiple_of(10) {
            plan = [Plan::Outgrown(1, 3), Plan::Outgrown(2, 5), Plan::Outgrown(3, 7)]
                [(seed / 10 % 3) as usize];
        }
        let files = if rng.below(3) == 0 { Files::Tiny } else { Files::Lazy };
        let desired = match plan {
            Plan::Fixed(size) | Plan::Reckless(size) | Plan::Outgrown(_, size) => size,
            Plan::Scaling => 3,
        };
        Self {
            lab: Lab::new(0, |_| files),
            rng,
            plan,
            now: 0,
            machines: (1..=desired).map(|id| (id, Machine::default())).collect(),
            requests: Vec::new(),
            desired,
            cluster: None,
            ruling: Default::default(),
            removed: BTreeSet::new(),
            writes: Vec::new(),
            counts: Counts::new(),
        }
    }

    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    fn machine(&mut self, id: u64) -> &mut Machine {
        self.machines.get_mut(&id).unwrap()
    }

    fn ids(&self) -> Vec<u64> {
        self.machines.keys().copied().collect()
    }

    fn runs(&self, id: u64) -> bool {
        self.lab.nodes.contains_key(&id)
            || self.machines.get(&id).is_some_and(|it| it.empty.is_some())
    }

    fn is_awake(&self, id: u64) -> bool {
        self.runs(id) && self.machines[&id].paused_until <= self.now
    }

    fn reaches(&self, from: u64, to: u64) -> bool {
        self.is_awake(to) && !self.lab.cut.contains(&(from, to))
    }

    fn start(&mut self, id: u64) {
        let listed = match self.plan {
            Plan::Outgrown(short, _) if id <= short => short,
            Plan::Scaling if id > self.desired => 5,
            Plan::Fixed(_) | Plan::Scaling | Plan::Reckless(_) | Plan::Outgrown(..) => self.desired,
        };
        let started_at = self.now;
        let drawn = self.rng.draw();
        let incarnation = self.rng.draw();
        let machine = self.machine(id);
        machine.listed = listed;
        if let Some(volume) = machine.volume.clone() {
            self.lab.lives.insert(id, volume.incarnation);
            self.lab.joined.insert(id, volume.joined);
            return self.lab.start(id);
        }
        let members = (1..=listed).map(|id| (id, url(id))).collect();
        let member =
            InitialMember::new(id, *machine.noted.get_or_insert(drawn), String::new(), members);
        let seen = Observations::default();
        machine.empty =
            Some(Empty { member, seen, started_at, replies: BTreeMap::new(), incarnation });
    }

    fn stop(&mut self, id: u64) {
        if self.lab.nodes.contains_key(&id) {
            let latest = self.lab.raft(id).membership().clone();
            self.machine(id).volume.as_mut().unwrap().latest = latest;
            self.lab.crash(id);
        }
        let machine = self.machine(id);
        machine.empty = None;
        machine.request = None;
        machine.paused_until = 0;
    }

    /// Stops a node and gives it an empty directory.
    fn unmount(&mut self, id: u64) -> Option<(Volume, SimDisk)> {
        self.stop(id);
        self.machine(id).noted = None;
        self.machine(id).volume.take().zip(self.lab.down.remove(&id))
    }

    /// An empty node has got its place, and starts with it.
    fn settle(&mut self, id: u64, volume: Volume) {
        let cluster = *self.cluster.get_or_insert(volume.cluster);
        assert_eq!(volume.cluster, cluster, "node {id} has bootstrapped a second cluster");
        self.stop(id);
        self.lab.down.insert(id, SimDisk::new(volume.incarnation));
        self.machine(id).volume = Some(volume);
        self.start(id);
    }

    fn reply(&self, from: u64, to: u64) -> BootstrapReply {
        if !self.reaches(from, to) {
            return BootstrapReply::Nothing("does not respond".into());
        }
        let machine = &self.machines[&to];
        let state = match &machine.volume {
            Some(volume) => volume.bootstrap.as_ref(),
            None => machine.empty.as_ref().map(|it| &it.member),
        };
        state.map_or(BootstrapReply::Data, |it| BootstrapReply::InitialMember(Box::new(it.clone())))
    }

    /// Polls one more node, or decides once all were polled. Anything may happen in between.
    fn step_empty(&mut self, id: u64) {
        let empty = self.machines[&id].empty.as_ref().unwrap();
        let mut others = empty.member.others().map(|(other, _)| other);
        let next = others.find(|other| !empty.replies.contains_key(other));
        drop(others);
        let has_listened = self.now - empty.started_at >= CLAIM_TICKS;
        let reply = next.map(|other| (other, self.reply(id, other)));
        let empty = self.machine(id).empty.as_mut().unwrap();
        if let Some((other, reply)) = reply {
            empty.replies.insert(other, reply);
            return;
        }
        let replies = std::mem::take(&mut empty.replies);
        empty.seen.has_listened = has_listened;
        match empty.member.next_step(&replies, &empty.seen) {
            Step::Wait(_) => self.count("waited"),
            Step::Prepare(others) => empty.seen.prepared_for = Some(others),
            Step::Start => {
                let member = empty.member.clone();
                let (cluster, joined) = member.cluster();
                let volume = Volume {
                    cluster,
                    incarnation: member.incarnation,
                    latest: joined.clone(),
                    joined,
                    bootstrap: Some(member),
                };
                self.settle(id, volume);
            }
            Step::Join(members) => {
                let incarnation = empty.incarnation;
                let to = members[self.rng.index(members.len())];
                self.apply(id, to, incarnation, None);
            }
        }
    }

    fn step_running(&mut self, id: u64) {
        let core = &self.lab.nodes[&id].core;
        if core.raft().leader().is_some() && !self.lab.has_alarm(id, Alarm::NotAMember) {
            return;
        }
        let commit = core.raft().commit();
        let chain = core.log().chain_at(commit);
        let data = StoredData { cluster: format!("{LAB_CLUSTER:032x}"), commit: commit.0, chain };
        let to = 1 + self.rng.below(self.machines[&id].listed);
        if to != id {
            self.apply(id, to, self.lab.lives[&id], Some(data));
        }
    }

    fn apply(&mut self, id: u64, to: u64, incarnation: u64, data: Option<StoredData>) {
        if !self.reaches(id, to) {
            return;
        }
        let number = self.rng.draw();
        let sent_at = self.now;
        let applicant = Applicant { id, url: url(id), incarnation, promote: true, data };
        self.machine(id).request = Some((number, sent_at));
        self.requests.push(Request { number, applicant, sent_at, stage: Stage::Sent { to } });
    }

    /// Takes a request one stage further. Returns `None` when it has ended.
    fn advance(&mut self, request: &Request) -> Option<Option<Stage>> {
        let next = match &request.stage {
            Stage::Sent { to } => {
                let leader = self.lab.nodes.get(to)?.core.raft().leader()?.0;
                if !self.lab.nodes.contains_key(&leader) || !self.reaches(*to, leader) {
                    return None;
                }
                self.lab.waiters += 1;
                let waiter = self.lab.waiters;
                self.lab.event(leader, Event::Read(vec![waiter]));
                Stage::Reading { leader, waiter }
            }
            Stage::Reading { leader, waiter } => match self.lab.answers.get(waiter) {
                None => return Some(None),
                Some(Answer::Readable) if self.lab.nodes.contains_key(leader) => {
                    let change = MemberChange::Admit(Box::new(request.applicant.clone()));
                    Stage::Changing { leader: *leader, waiter: self.lab.change(*leader, change) }
                }
                Some(_) => return None,
            },
            Stage::Changing { leader, waiter } => match self.lab.answers.get(waiter) {
                None => return Some(None),
                Some(Answer::Changed(Ok(_) | Err(MembershipError::Unchanged))) => {
                    Stage::Answered(Ok(self
                        .lab
                        .nodes
                        .get(leader)?
                        .core
                        .raft()
                        .membership()
                        .clone()))
                }
                Some(Answer::Changed(Err(MembershipError::Denied(denial)))) => {
                    Stage::Answered(Err(*denial))
                }
                Some(_) => return None,
            },
            Stage::Answered(answer) => {
                let waits = self.machines[&request.applicant.id].request;
                if waits.is_some_and(|(number, _)| number == request.number) {
                    self.receive(&request.applicant, answer.clone());
                }
                return None;
            }
        };
        Some(Some(next))
    }

    fn receive(&mut self, applicant: &Applicant, answer: Result<Membership, Denial>) {
        let Applicant { id, incarnation, .. } = *applicant;
        match answer {
            Ok(members) if applicant.data.is_none() => {
                self.count("joined");
                let joined = Membership {
                    learners: vec![NodeId(id)],
                    voters: members.voters.into_iter().filter(|it| it.0 != id).collect(),
                    addresses: members.addresses,
                    ..Membership::default()
                };
                let cluster = self.cluster.unwrap();
                let latest = joined.clone();
                self.settle(id, Volume { cluster, incarnation, joined, latest, bootstrap: None });
            }
            Ok(_) | Err(Denial::NeedsUpgrade) => {}
            Err(Denial::Removed) => self.count("kept out"),
            Err(Denial::Responds) => self.count("predecessor responded"),
            Err(Denial::Replaced) => {
                assert!(!is_voter(&self.ruling.1, id, incarnation), "voter {id} gave up its data");
                self.count("quarantined");
                self.unmount(id);
                self.start(id);
            }
            Err(denial @ (Denial::HasLostEntries | Denial::OtherCluster)) => {
                panic!("node {id}: {denial}")
            }
        }
    }

    fn advance_requests(&mut self) {
        for mut request in std::mem::take(&mut self.requests) {
            let mut goes_on = self.now - request.sent_at < 2 * REQUEST_TICKS;
            if goes_on && self.rng.below(2) == 0 {
                let next = self.advance(&request);
                goes_on = next.is_some();
                request.stage = next.flatten().unwrap_or(request.stage);
                self.observe();
            }
            if goes_on {
                self.requests.push(request);
            } else {
                self.machine(request.applicant.id).request.take_if(|it| it.0 == request.number);
            }
        }
    }

    /// Follows the applied configurations, and checks who enters.
    fn observe(&mut self) {
        let cores = self.lab.nodes.values().map(|node| &node.core);
        let Some(core) = cores.max_by_key(|core| core.applied()) else { return };
        if core.applied() <= self.ruling.0 {
            return;
        }
        let next = core.raft().membership_at(core.applied()).clone();
        let before = std::mem::replace(&mut self.ruling, (core.applied(), next)).1.members();
        let after = self.ruling.1.members();
        for id in &after {
            assert!(!self.removed.contains(id), "{id} was removed, and has joined again");
        }
        self.removed.extend(before.into_iter().filter(|id| !after.contains(id)));
    }

    /// A node that believes it leads.
    fn leader(&mut self) -> Option<u64> {
        let mut leaders = self.ids();
        leaders.retain(|id| self.lab.leads(*id) && self.is_awake(*id));
        (!leaders.is_empty()).then(|| leaders[self.rng.index(leaders.len())])
    }

    /// Does a part of `mmapctl member admit --only`.
    fn operate(&mut self) {
        let Some(leader) = self.leader() else { return };
        let view = View::new(self.lab.nodes[&leader].core.published().snapshot());
        if view.rules() < rules::ADMISSIONS {
            return;
        }
        let ids: Vec<NodeId> = (1..=self.desired).map(NodeId).collect();
        if ids.iter().any(|id| view.is_removed(*id).unwrap()) {
            self.count("admitted");
            self.removed.retain(|id| !ids.contains(id));
            let command = Command::Catalog {
                table: Table::Admissions,
                version: view.catalog_version(Table::Admissions).unwrap(),
                changes: ids.iter().map(|id| (row_name(*id), Some(ADMITTED))).collect(),
            };
            self.lab.event(leader, Event::Propose(vec![(0, command.encode())]));
        }
        self.lab.change(leader, MemberChange::Retain { ids });
    }

    /// Whether this node's volume counts for a quorum, whichever configuration prevails.
    fn is_sound(&self, id: u64) -> bool {
        let Some(volume) = self.machines.get(&id).and_then(|it| it.volume.as_ref()) else {
            return false;
        };
        let members = self.ruling.1.members();
        let mut latest = members.iter().filter_map(|other| {
            let stored = self.machines[&other.0].volume.as_ref().map(|it| &it.latest);
            self.lab.nodes.get(&other.0).map(|node| node.core.raft().membership()).or(stored)
        });
        let has_rival =
            |it: &Request| it.applicant.id == id && it.applicant.incarnation != volume.incarnation;
        is_voter(&self.ruling.1, id, volume.incarnation)
            && latest.all(|it| is_voter(it, id, volume.incarnation))
            && !self.requests.iter().any(has_rival)
    }

    fn may_lose(&self, id: u64) -> bool {
        let mut others = self.ids();
        others.retain(|other| *other != id);
        if self.cluster.is_none() {
            return id == 1;
        }
        let spare = match self.plan {
            Plan::Reckless(_) => return others.iter().any(|it| self.machines[it].volume.is_some()),
            Plan::Fixed(size) => (size - 1) / 2,
            Plan::Scaling => 1,
            Plan::Outgrown(..) => 0,
        };
        let members = self.ruling.1.members();
        others
            .retain(|it| self.plan != Plan::Scaling || *it <= 3 || members.contains(&NodeId(*it)));
        (others.iter().filter(|it| !self.is_sound(**it)).count() as u64) < spare
    }

    fn fault(&mut self) {
        let id = 1 + self.rng.below(self.machines.len() as u64);
        match self.rng.below(12) {
            0 => self.stop(id),
            1 => self.machine(id).paused_until = self.now + self.rng.below(80),
            2 => self.lab.cut(id, &self.ids()),
            3 => self.lab.cut(id, &[1 + self.rng.below(5)]),
            4..=6 => self.lab.cut.clear(),
            7 | 8 if self.may_lose(id) => {
                self.count("volumes lost");
                if let Some(old) = self.unmount(id) {
                    self.machine(id).unmounted = Some(old);
                }
            }
            9 | 10 if self.may_lose(id) => {
                let Some((volume, disk)) = self.machine(id).unmounted.take() else { return };
                self.count("volumes returned");
                self.unmount(id);
                self.machine(id).volume = Some(volume);
                self.lab.down.insert(id, disk);
            }
            _ => {}
        }
    }

    fn scale(&mut self) {
        self.desired = if self.desired == 3 { 5 } else { 3 };
        for id in 1..=self.desired {
            self.machines.entry(id).or_default();
        }
    }

    fn tick(&mut self) {
        self.now += 1;
        for id in self.ids() {
            if !self.runs(id) && self.rng.below(15) == 0 {
                self.start(id);
            }
            if !self.is_awake(id) {
                continue;
            }
            let now = self.now;
            let machine = self.machine(id);
            machine.request.take_if(|(_, since)| now - *since > REQUEST_TICKS);
            let is_free = machine.request.is_none();
            if machine.empty.is_none() {
                self.lab.tick(id, 1);
                if is_free && self.rng.below(10) == 0 {
                    self.step_running(id);
                }
            } else if is_free && self.rng.below(4) > 0 {
                self.step_empty(id);
            }
            self.observe();
        }
        self.advance_requests();
        // Packets for a paused node wait, and any packet may be late.
        for _ in 0..3 {
            for flight in std::mem::take(&mut self.lab.net) {
                let (_, to) = flight.ends();
                if self.machines[&to].paused_until > self.now || self.rng.below(4) == 0 {
                    self.lab.net.push_back(flight);
                } else {
                    if let Flight::Packet { bytes, .. } = &flight
                        && let Some(empty) = &mut self.machine(to).empty
                    {
                        empty.seen.claimants.extend(wire::claimant(bytes).map(|id| id.0));
                    }
                    self.lab.arrive(flight);
                    self.observe();
                }
            }
        }
        if self.plan == Plan::Scaling && self.rng.below(20) == 0 {
            self.operate();
            self.observe();
        }
    }

    fn has_recovered(&self) -> bool {
        let desired: Vec<NodeId> = (1..=self.desired).map(NodeId).collect();
        let is_current = |id: &NodeId| {
            self.is_sound(id.0)
                && self.lab.nodes.get(&id.0).is_some_and(|it| {
                    it.core.applied() == self.ruling.0 && it.core.raft().leader().is_some()
                })
        };
        self.ruling.1.members() == desired && desired.iter().all(is_current)
    }

    /// The applied configuration, and what each node with data believes.
    fn describe(&self) -> String {
        let nodes = self.lab.nodes.iter().map(|(id, node)| {
            let raft = node.core.raft();
            let (role, last, commit) = (raft.role(), raft.last(), raft.commit());
            let progress: Vec<_> = raft.progress().collect();
            format!(
                "\nnode {id}, incarnation {}: {role:?} in term {}, log up to {last}, commit {commit}, \
                 alarms {:?}, {:?}, {progress:?}",
                self.lab.lives[id],
                raft.term(),
                node.core.alarms(),
                raft.membership(),
            )
        });
        format!("{:?}{}", self.ruling, nodes.collect::<String>())
    }

    fn outgrow(&mut self, short: u64) {
        while !self.has_recovered() {
            assert!(self.now < CALM_TICKS, "the cluster did not grow: {}", self.describe());
            self.tick();
        }
        for id in 1..=short {
            self.unmount(id);
        }
        for _ in 0..5 * CLAIM_TICKS {
            self.tick();
        }
        self.count("outgrown");
    }

    fn run(&mut self) {
        if let Plan::Outgrown(short, _) = self.plan {
            return self.outgrow(short);
        }
        for _ in 0..CHAOS_TICKS {
            self.tick();
            if self.rng.below(12) == 0 {
                self.fault();
            }
            if self.plan == Plan::Scaling && self.cluster.is_some() && self.rng.below(150) == 0 {
                self.scale();
            }
            if let Some(leader) = self.leader().filter(|_| self.now.is_multiple_of(5)) {
                let key = format!("k{}", self.now);
                self.writes.push((self.lab.put(leader, &key, "x"), key));
                self.observe();
            }
        }
        if matches!(self.plan, Plan::Reckless(_)) {
            return;
        }
        self.lab.cut.clear();
        while !self.has_recovered() {
            assert!(self.now < CHAOS_TICKS + CALM_TICKS, "no recovery: {}", self.describe());
            self.tick();
        }
        for (waiter, key) in std::mem::take(&mut self.writes) {
            if self.lab.is_written(waiter) {
                self.count("acknowledged");
                for id in 1..=self.desired {
                    assert!(self.lab.get(id, &key).is_some(), "node {id} has lost {key}");
                }
            }
        }
    }
}

fn is_voter(membership: &Membership, id: u64, incarnation: u64) -> bool {
    membership.voters.contains(&NodeId(id)) && membership.knows(NodeId(id), incarnation)
}

/// `SIM_SEEDS=1000` runs more seeds, from seed 1 or from `SIM_FIRST`. `tests/mutants/bugs` runs this
/// with each of [`BUGS`].
#[test]
fn no_plan_for_a_bug_breaks_automatic_membership() {
    if std::env::var("BUG").is_ok_and(|bug| !BUGS.contains(&&*bug)) {
        return;
    }
    let (first, seeds) = (number("SIM_FIRST").unwrap_or(1), number("SIM_SEEDS").unwrap_or(SEEDS));
    let mut total = Counts::new();
    for seed in first..first + seeds {
        let mut world = World::new(seed);
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| world.run())) {
            let why = panic.downcast_ref::<String>().map_or("", String::as_str);
            // A range, because `tests/mutants/bugs` reads only `SIM_SEEDS` and starts at seed 1.
            let rerun = format!("SIM_FIRST={first} SIM_SEEDS={}", seed - first + 1);
            panic!("{rerun}: seed {seed}: {why} ({:?}, tick {})", world.plan, world.now);
        }
        for (what, count) in world.counts {
            *total.entry(what).or_default() += count;
        }
    }
    println!("{total:?}");
    if seeds >= SEEDS {
        for what in ["acknowledged", "admitted", "joined", "kept out", "outgrown", "quarantined"] {
            assert!(total.contains_key(what), "never {what}: {total:?}");
        }
    }
}
