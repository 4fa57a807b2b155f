//! A machine's process, from the contents of its disk to a running node. It makes the same calls to
//! `engine::data_dir` as the real one, and may crash at any disk operation in them.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use engine::bootstrap::{BootstrapReply, InitialMember, Observations, RecoveryOrder, Step};
use engine::data_dir::{ClusterSettings, DataDir, Marker, StartupAction, startup_action};
use raft::types::{ClusterId, Membership};
use store::StoreError;
use testing::{SimDisk, Survival};

use super::recovery::{Reports, Survivor};
use super::{CLAIM_TICKS, JOINER, Plan, World};
use crate::scripted::{db_path, url};

/// What the checks know about a volume on which a node has run.
#[derive(Clone)]
pub(super) struct Volume {
    pub(super) cluster: ClusterId,
    pub(super) incarnation: u64,
    /// The newest configuration in its log.
    pub(super) latest: Membership,
}

/// A node with automatic membership and without a cluster.
pub(super) struct Empty {
    member: InitialMember,
    pub(super) seen: Observations,
    started_at: u64,
    replies: BTreeMap<u64, BootstrapReply>,
    /// The incarnation with which it asks for admission.
    incarnation: u64,
}

/// A process whose node has not started.
pub(super) enum Process {
    Empty(Box<Empty>),
    /// It has `cluster.join`, and asks with this incarnation.
    Joining(u64),
    /// It cannot open its files, and asks with this incarnation.
    Unusable(u64),
    Survivor(Survivor),
}

#[derive(Default)]
pub(super) struct Machine {
    pub(super) volume: Option<Volume>,
    pub(super) unmounted: Option<(Volume, SimDisk)>,
    pub(super) process: Option<Process>,
    pub(super) settings: ClusterSettings,
    /// Its `cluster.recover`, and the responses to its current poll.
    pub(super) order: Option<RecoveryOrder>,
    pub(super) reports: Reports,
    pub(super) paused_until: u64,
    /// The request that it waits for, and since when.
    pub(super) request: Option<(u64, u64)>,
}

pub(crate) fn data_dir(disk: &SimDisk) -> DataDir {
    DataDir::lock(Arc::new(disk.clone()), &db_path(), Path::new("/log")).unwrap()
}

impl World {
    pub(super) fn disk(&mut self, id: u64) -> SimDisk {
        match self.lab.nodes.get(&id) {
            Some(node) => node.disk.clone(),
            None => self.lab.down.entry(id).or_insert_with(|| SimDisk::new(id)).clone(),
        }
    }

    /// Changes the directory of a node that has not started. `None` if the machine crashes meanwhile.
    pub(super) fn change_dir<T>(
        &mut self,
        id: u64,
        change: impl FnOnce(&DataDir) -> Result<T, StoreError>,
    ) -> Option<T> {
        let disk = self.disk(id);
        let crashes = self.has_faults && self.rng.below(3) == 0;
        let most = [8, 40, 120][self.rng.index(3)];
        let limit = if crashes { disk.op_count() + self.rng.below(most) } else { u64::MAX };
        disk.stop_after(limit);
        let changed = change(&data_dir(&disk));
        disk.stop_after(u64::MAX);
        if disk.op_count() <= limit {
            return Some(changed.unwrap());
        }
        self.count("crashed in a change");
        let survival = [Survival::None, Survival::All][self.rng.index(2)];
        self.lab.down.insert(id, disk.image(survival));
        self.stop(id);
        None
    }

    pub(super) fn restart_after(
        &mut self,
        id: u64,
        change: impl FnOnce(&DataDir) -> Result<(), StoreError>,
    ) {
        self.stop(id);
        if self.change_dir(id, change).is_some() {
            self.start(id);
        }
    }

    fn settings(&self, id: u64) -> ClusterSettings {
        let listed = match self.plan {
            Plan::Outgrown(short, _) if id <= short => short,
            Plan::Scaling if id > self.desired => 5,
            Plan::Joining => JOINER - 1,
            Plan::Fixed(_)
            | Plan::Scaling
            | Plan::Reckless(_)
            | Plan::Outgrown(..)
            | Plan::Disaster(..)
            | Plan::Splits => self.desired,
        };
        let joins = self.plan == Plan::Joining && id == JOINER;
        ClusterSettings {
            id,
            members: (1..=listed).map(|id| (id, url(id))).collect(),
            lists_peers: !joins,
            is_automatic: !joins,
            joins,
            ..ClusterSettings::default()
        }
    }

    pub(super) fn start(&mut self, id: u64) {
        self.machine(id).settings = self.settings(id);
        self.machine(id).order = self.order.clone();
        if self.change_dir(id, DataDir::finish).is_none() {
            return;
        }
        match self.survivor(id) {
            Some(survivor) => self.machine(id).process = Some(Process::Survivor(survivor)),
            None => self.settle(id),
        }
    }

    /// Begins the startup action.
    pub(super) fn settle(&mut self, id: u64) {
        let settings = self.machines[&id].settings.clone();
        let drawn = self.rng.draw();
        let incarnation = self.rng.draw();
        let action = self.change_dir(id, |dir| {
            dir.remove(Marker::Frozen)?;
            let action = startup_action(&dir.inspect()?, &settings, drawn).unwrap();
            if let StartupAction::Automatic(member) = &action {
                dir.forget_lost_data()?;
                dir.save_initial_member(member)?;
            }
            Ok(action)
        });
        let process = match action {
            None => return,
            Some(StartupAction::Nothing) => return self.start_node(id),
            Some(StartupAction::Join) => Process::Joining(incarnation),
            Some(StartupAction::Automatic(member)) => Process::Empty(Box::new(Empty {
                member: *member,
                seen: Observations::default(),
                started_at: self.now,
                replies: BTreeMap::new(),
                incarnation,
            })),
            Some(action) => panic!("node {id}: {action:?}"),
        };
        self.machine(id).volume = None;
        self.machine(id).process = Some(process);
    }

    fn start_node(&mut self, id: u64) {
        let options = self.lab.open_options(id);
        if self.change_dir(id, |dir| dir.settle_restored(&options.db, &options.log)).is_none() {
            return;
        }
        let dir = data_dir(&self.disk(id));
        self.lab.joined.remove(&id);
        if let Some(place) = dir.place().unwrap() {
            let is_new = dir.has_data().unwrap() || self.incarnations.insert(place.incarnation);
            assert!(is_new, "node {id} starts empty as a member that has run before");
            self.lab.clusters.insert(id, place.cluster);
            self.lab.lives.insert(id, place.incarnation);
            self.lab.joined.insert(id, place.membership);
        }
        let us = match engine::open(dir.disk().clone(), self.lab.open_options(id)) {
            Err(StoreError::Corrupt { .. }) if self.machines[&id].volume.is_none() => {
                self.machine(id).process = Some(Process::Unusable(self.rng.draw()));
                return;
            }
            opened => opened.unwrap().0.us,
        };
        dir.note_start().unwrap();
        self.lab.clusters.insert(id, us.cluster);
        self.lab.lives.insert(id, us.incarnation);
        self.lab.start(id);
        let latest = self.lab.raft(id).membership().clone();
        self.machine(id).process = None;
        self.machine(id).volume =
            Some(Volume { cluster: us.cluster, incarnation: us.incarnation, latest });
        self.check_cluster(id);
    }

    pub(super) fn stop(&mut self, id: u64) {
        if self.lab.nodes.contains_key(&id) {
            let latest = self.lab.raft(id).membership().clone();
            self.machine(id).volume.as_mut().unwrap().latest = latest;
            self.lab.crash(id);
        }
        let machine = self.machine(id);
        machine.process = None;
        machine.request = None;
        machine.reports.clear();
        machine.paused_until = 0;
    }

    /// Stops a node and gives it an empty directory.
    pub(super) fn unmount(&mut self, id: u64) -> Option<(Volume, SimDisk)> {
        self.stop(id);
        self.machine(id).volume.take().zip(self.lab.down.remove(&id))
    }

    /// Mounts a machine's old volume over its directory, which makes its process restart.
    pub(super) fn mount(&mut self, id: u64) {
        let Some((volume, disk)) = self.machine(id).unmounted.take() else { return };
        self.count("volumes returned");
        self.unmount(id);
        self.machine(id).volume = Some(volume);
        self.lab.down.insert(id, disk);
    }

    /// Takes the next step of a process that waits for no response.
    pub(super) fn step(&mut self, id: u64) {
        match self.machines[&id].process {
            None if self.rng.below(10) == 0 && self.machines[&id].settings.is_automatic => {
                self.check_place(id)
            }
            _ if self.rng.below(4) == 0 => {}
            None | Some(Process::Survivor(_)) => self.step_recovery(id),
            Some(Process::Empty(_)) => self.step_empty(id),
            Some(Process::Joining(incarnation) | Process::Unusable(incarnation)) => {
                let to = self.listed_node(id);
                self.apply(id, to, incarnation, None);
            }
        }
    }

    fn reply(&mut self, from: u64, to: u64) -> BootstrapReply {
        if !self.reaches(from, to) {
            return BootstrapReply::Nothing("is unreachable".into());
        }
        let member = match &self.machines[&to].process {
            None => data_dir(&self.disk(to)).initial_member().unwrap(),
            Some(Process::Empty(empty)) => Some(empty.member.clone()),
            Some(_) => return BootstrapReply::Nothing("is not bootstrapping".into()),
        };
        member.map_or(BootstrapReply::Data, |it| BootstrapReply::InitialMember(Box::new(it)))
    }

    fn empty(&mut self, id: u64) -> &mut Empty {
        let Some(Process::Empty(empty)) = &mut self.machine(id).process else { unreachable!() };
        empty
    }

    /// Polls one more node, or decides once all were polled. Anything may happen in between.
    fn step_empty(&mut self, id: u64) {
        let now = self.now;
        let empty = self.empty(id);
        let next = empty.member.others().map(|it| it.0).find(|it| !empty.replies.contains_key(it));
        if let Some(other) = next {
            let reply = self.reply(id, other);
            self.empty(id).replies.insert(other, reply);
            return;
        }
        let published = empty.member.clone();
        empty.seen.has_listened = now - empty.started_at >= CLAIM_TICKS;
        let step = empty.member.next_step(&std::mem::take(&mut empty.replies), &empty.seen);
        empty.seen.survivor_polled = false;
        let member = empty.member.clone();
        if member != published
            && self.change_dir(id, |dir| dir.save_initial_member(&member)).is_none()
        {
            return;
        }
        match step {
            Step::Wait(_) => self.count("waited"),
            Step::Prepare(others) => {
                if self.prepare(id).is_none() {
                    return;
                }
                let state = data_dir(&self.disk(id)).inspect().unwrap();
                let current = state.automatic_member(&self.machines[&id].settings, self.rng.draw());
                let empty = self.empty(id);
                empty.seen.prepared_for = Some(others);
                if current.incarnation != member.incarnation {
                    empty.member = current;
                }
            }
            Step::Start => self.start_node(id),
            Step::Join(members) => {
                let incarnation = self.empty(id).incarnation;
                let to = members[self.rng.index(members.len())];
                self.apply(id, to, incarnation, None);
            }
        }
    }
}
