//! Automatic membership from a seed. Nodes start through `engine::data_dir` and `engine::bootstrap`,
//! while they crash, pause, lose their volumes, get old ones back and are cut off, and while an operator
//! scales the cluster or recovers it.
//!
//! | promise | holds |
//! |---|---|
//! | there is one cluster, and after a disaster at most one successor | always |
//! | a directory that has voted never starts empty as the same member | always |
//! | a removed ID stays out until it is admitted | always |
//! | a current voter is never told to give up its data | always |
//! | a quorum serves while the other nodes stay dead | always |
//! | the desired members end up as voters, with every acknowledged write | while a majority of the volumes survives |
//! | a successor has every acknowledged write of the mounted volumes and the archive | unless it begins at an earlier point |
//! | a successor accepts the tokens that are valid both at its point and in the newest data | if it begins at an earlier point |
//! | no node destroys the last copy of an acknowledged write | always |
#![allow(clippy::unwrap_used, reason = "clippy does not see that helpers of tests are tests")]

mod admission;
mod disaster;
pub(crate) mod machine;
mod minority;
mod recovery;
mod sources;
mod splits;
mod tokens;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use engine::bootstrap::RecoveryOrder;
use engine::{Event, MemberChange};
use raft::types::{ClusterId, Index, Membership, NodeId};
use state::auto_join::{ADMITTED, row_name};
use state::{Command, PREVIOUS_RULES, Table, View};
use store::Disk;
use testing::{Rng, Survival};

use super::scripted::{Files, Flight, Lab, db_path};
use super::search::{catch, run_many};
use admission::Request;
use disaster::Disaster;
use machine::{Machine, Process};
use sources::Archived;

const SEEDS: u64 = 30;
/// Ticks with faults, and the most ticks that the cluster may need afterwards.
const CHAOS_TICKS: u64 = 900;
const CALM_TICKS: u64 = 3000;
/// Ticks after which a node gives up a request for admission.
const REQUEST_TICKS: u64 = 60;
/// Ticks for which an empty node listens for claims.
const CLAIM_TICKS: u64 = 80;
/// The node with `cluster.join` in [`Plan::Joining`].
const JOINER: u64 = 4;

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
    /// Three listed nodes, and one with `cluster.join`.
    Joining,
    Disaster(Disaster, u64),
    /// Operators run `mmapd recover` on any of five machines, whether or not the cluster is lost.
    Splits,
}

#[derive(Clone)]
struct Write {
    cluster: ClusterId,
    waiter: u64,
    key: String,
    sent_at: u64,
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
    cluster: Option<ClusterId>,
    /// The newest configuration that a node has applied, as of this index.
    ruling: (Index, Membership),
    /// The IDs that were removed, and that the operator has not tried to admit since.
    removed: BTreeSet<NodeId>,
    /// The incarnations that have started with an empty directory.
    incarnations: BTreeSet<u64>,
    /// The incarnations that have asked for a place whose holder the leader did not hear.
    unopposed: BTreeSet<u64>,
    writes: Vec<Write>,
    /// Whether machines crash while they change their directories, and volumes return.
    has_faults: bool,
    /// The nodes that nothing restarts.
    dead: Vec<NodeId>,
    archives: BTreeMap<ClusterId, Archived>,
    /// The cluster that has had a disaster.
    stricken: Option<ClusterId>,
    /// `cluster.recover` for the next start of each node, and the point in it.
    order: Option<RecoveryOrder>,
    earlier_point: Option<Archived>,
    /// The keys that each drafted successor must have.
    expected: BTreeMap<ClusterId, Vec<String>>,
    /// The tokens that each drafted successor must accept, if it begins at an earlier point.
    expected_tokens: BTreeMap<ClusterId, BTreeSet<String>>,
    counts: Counts,
}

impl World {
    fn new(seed: u64, plan: Plan) -> Self {
        let mut rng = Rng::new(seed);
        let files = if rng.below(3) == 0 { Files::Tiny } else { Files::Lazy };
        let desired = match plan {
            Plan::Fixed(size)
            | Plan::Reckless(size)
            | Plan::Outgrown(_, size)
            | Plan::Disaster(_, size) => size,
            Plan::Joining => JOINER,
            Plan::Scaling => 3,
            Plan::Splits => 5,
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
            incarnations: BTreeSet::new(),
            unopposed: BTreeSet::new(),
            writes: Vec::new(),
            has_faults: true,
            dead: Vec::new(),
            archives: BTreeMap::new(),
            stricken: None,
            order: None,
            earlier_point: None,
            expected: BTreeMap::new(),
            expected_tokens: BTreeMap::new(),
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
            || self.machines.get(&id).is_some_and(|it| it.process.is_some())
    }

    fn is_awake(&self, id: u64) -> bool {
        self.runs(id) && self.machines[&id].paused_until <= self.now
    }

    fn reaches(&self, from: u64, to: u64) -> bool {
        self.is_awake(to) && !self.lab.cut.contains(&(from, to))
    }

    /// Follows the applied configurations, and checks who enters.
    fn observe(&mut self) {
        let nodes =
            self.lab.nodes.iter().filter(|(id, _)| Some(self.lab.clusters[id]) == self.cluster);
        let cores = nodes.map(|(_, node)| &node.core);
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
        let is_automatic = |id: &NodeId| self.machines[&id.0].settings.is_automatic;
        self.removed
            .extend(before.into_iter().filter(|id| !after.contains(id) && is_automatic(id)));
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
        if view.rules() < PREVIOUS_RULES {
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
        Some(volume.cluster) == self.cluster
            && is_voter(&self.ruling.1, id, volume.incarnation)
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
            Plan::Scaling | Plan::Joining => 1,
            Plan::Outgrown(..) | Plan::Disaster(..) | Plan::Splits => 0,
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
            9 | 10 if self.may_lose(id) && !self.machines[&id].settings.joins => self.mount(id),
            11 if self.may_lose(id) && self.machines[&id].volume.is_some() => self.delete_files(id),
            _ => {}
        }
    }

    /// Deletes a node's log, and perhaps its database. The markers stay.
    fn delete_files(&mut self, id: u64) {
        self.stop(id);
        self.machine(id).volume = None;
        let disk = self.disk(id);
        let log = Path::new("/log");
        for name in disk.list(log).unwrap() {
            disk.remove(&log.join(name)).unwrap();
        }
        if self.rng.below(2) == 0 || self.machines[&id].settings.joins {
            store::db::discard(&disk, &db_path()).unwrap();
        }
        self.lab.down.insert(id, disk.image(Survival::All));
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
            if !self.runs(id) && !self.dead.contains(&NodeId(id)) && self.rng.below(15) == 0 {
                self.start(id);
            }
            if !self.is_awake(id) {
                continue;
            }
            let now = self.now;
            let machine = self.machine(id);
            machine.request.take_if(|(_, since)| now - *since > REQUEST_TICKS);
            let is_free = machine.request.is_none();
            if machine.process.is_none() {
                self.lab.tick(id, 1);
            }
            if is_free {
                self.step(id);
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
                        && let Some(Process::Empty(empty)) = &mut self.machine(to).process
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
        if self.plan == Plan::Joining {
            self.rejoin_foreign_learner();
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
        let reports: Vec<_> = self.ids().into_iter().map(|id| self.reported_data(id)).collect();
        format!("{:?}{}\n{:?}: {reports:?}", self.ruling, nodes.collect::<String>(), self.order)
    }

    fn end_faults(&mut self) {
        self.has_faults = false;
        self.lab.cut.clear();
    }

    fn calm_down(&mut self) {
        self.end_faults();
        let deadline = self.now + CALM_TICKS;
        while !self.has_recovered() {
            assert!(self.now < deadline, "no recovery: {}", self.describe());
            self.tick();
        }
    }

    /// A tick with writes, and with a fault in one of `rarity` ticks.
    fn chaos_tick(&mut self, rarity: u64) {
        self.tick();
        if self.rng.below(rarity) == 0 {
            self.fault();
        }
        if let Some(leader) = self.leader().filter(|_| self.now.is_multiple_of(5)) {
            self.write(leader, format!("k{}", self.now));
            self.observe();
        }
    }

    fn write(&mut self, leader: u64, key: String) -> u64 {
        let waiter = self.lab.put(leader, &key, "x");
        self.writes.push(Write {
            cluster: self.lab.clusters[&leader],
            waiter,
            key,
            sent_at: self.now,
        });
        waiter
    }

    /// Checks that every member has what the current cluster has acknowledged.
    fn check_writes(&mut self) {
        for Write { cluster, waiter, key, .. } in self.writes.clone() {
            if Some(cluster) == self.cluster && self.lab.is_written(waiter) {
                self.count("acknowledged");
                for id in 1..=self.desired {
                    assert!(self.lab.get(id, &key).is_some(), "node {id} has lost {key}");
                }
            }
        }
    }

    fn outgrow(&mut self, short: u64) {
        self.calm_down();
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
        if let Plan::Disaster(disaster, _) = self.plan {
            return self.run_disaster(disaster);
        }
        if self.plan == Plan::Splits {
            return self.run_splits();
        }
        for _ in 0..CHAOS_TICKS {
            self.chaos_tick(12);
            if self.plan == Plan::Scaling && self.cluster.is_some() && self.rng.below(150) == 0 {
                self.scale();
            }
        }
        self.serve_without_minority();
        if !matches!(self.plan, Plan::Reckless(_)) {
            self.calm_down();
            self.check_writes();
        }
    }
}

fn is_voter(membership: &Membership, id: u64, incarnation: u64) -> bool {
    membership.voters.contains(&NodeId(id)) && membership.knows(NodeId(id), incarnation)
}

const MEMBERSHIP_BUGS: &[&str] =
    &["lost_data_starts_empty", "removed_id_joins", "unreachable_node_ignored"];
const RECOVERY_BUGS: &[&str] =
    &["newer_archive_ignored", "older_survivor_recovers", "quarantine_deletes"];
const SPLIT_BUGS: &[&str] = &["older_url_forgotten", "sibling_ignored", "successor_forgotten"];
/// The bugs in `crates/*/bugs` that this simulator notices.
pub(crate) const BUGS: [&[&str]; 3] = [MEMBERSHIP_BUGS, RECOVERY_BUGS, SPLIT_BUGS];

#[test]
fn no_plan_for_a_bug_breaks_automatic_membership() {
    let plan = |seed: u64| {
        let outgrown = [Plan::Outgrown(1, 3), Plan::Outgrown(2, 5), Plan::Outgrown(3, 7)];
        match seed % 10 {
            0 => outgrown[(seed / 10 % 3) as usize],
            1 | 6 => Plan::Fixed(3),
            2 | 7 => Plan::Reckless(3),
            3 => Plan::Fixed(5),
            4 => Plan::Joining,
            _ => Plan::Scaling,
        }
    };
    run_seeds(
        plan,
        MEMBERSHIP_BUGS,
        &["admitted", "kept out", "outgrown", "quarantined", "rejoined"],
    );
}

#[test]
fn no_plan_for_a_bug_breaks_a_recovery() {
    let plan = |seed: u64| match seed % 8 {
        0 => Plan::Disaster(Disaster::Mistake, 3),
        1 => Plan::Disaster(Disaster::Total, 3),
        2 | 3 => Plan::Disaster(Disaster::Command, 3),
        4 | 5 => Plan::Disaster(Disaster::Majority, 3),
        _ => Plan::Disaster(Disaster::Majority, 5),
    };
    let situations = [
        "followed the successor",
        "recovered from a survivor",
        "recovered from the archive",
        "recovered to a point",
        "restored",
        "resumed",
        "kept a token",
        "withdrew a token",
    ];
    run_seeds(plan, RECOVERY_BUGS, &situations);
}

#[test]
fn no_plan_for_a_bug_hides_a_second_cluster() {
    run_seeds(|_| Plan::Splits, SPLIT_BUGS, splits::SITUATIONS);
}

/// `tests/mutants/bugs` runs this with each of `bugs`, from `crates/*/bugs`. Each of `situations` must occur.
fn run_seeds(plan: fn(u64) -> Plan, bugs: &[&str], situations: &[&str]) {
    if std::env::var("BUG").is_ok_and(|bug| !bugs.contains(&&*bug)) {
        return;
    }
    let run = |seed| {
        let mut world = World::new(seed, plan(seed));
        catch(|| world.run())
            .map_err(|why| format!("{why} ({:?}, tick {})", world.plan, world.now))?;
        Ok(world.counts)
    };
    let add = |total: &mut Counts, counts: &Counts| {
        for (what, count) in counts {
            *total.entry(what).or_default() += count;
        }
    };
    let Some((_, total)) = run_many(SEEDS, run, add) else { return };
    let common = [
        "acknowledged",
        "crashed in a change",
        "joined",
        "served without a voter",
        "volumes returned",
    ];
    for what in common.iter().filter(|_| plan(0) != Plan::Splits).chain(situations) {
        assert!(total.contains_key(what), "never {what}: {total:?}");
    }
}
