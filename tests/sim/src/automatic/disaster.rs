//! Plans in which a cluster gets a successor, and the checks of what that must keep.

use engine::bootstrap::RecoveryOrder;
use engine::data_dir::DataDir;
use testing::SimDisk;

use super::machine::data_dir;
use super::sources::Replayed;
use super::{CALM_TICKS, Plan, World};
use raft::types::ClusterId;

/// Ticks with writes before a disaster, and with faults after it.
const BEFORE_TICKS: u64 = 120;
const AFTER_TICKS: u64 = 450;
/// How often an operator looks at a cluster that does not work.
const OPERATOR_TICKS: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disaster {
    /// Most volumes are lost or late, and the operator sets `cluster.recover`.
    Majority,
    /// The same, but the operator first runs `mmapd recover` on the survivor.
    Command,
    /// All volumes are lost. One may be only late.
    Total,
    /// Nothing is lost, and `cluster.recover` names an earlier point.
    Mistake,
}

impl World {
    pub(super) fn is_disaster(&self) -> bool {
        matches!(self.plan, Plan::Disaster(..))
    }

    /// The acknowledged keys that one of these has.
    pub(super) fn keys_in(&self, sources: &[Replayed]) -> Vec<String> {
        let written = self.writes.iter().filter(|it| self.lab.is_written(it.waiter));
        let keys = written.map(|it| it.key.clone());
        keys.filter(|key| sources.iter().any(|it| it.has(key))).collect()
    }

    fn mounted_disks(&mut self) -> Vec<SimDisk> {
        self.ids().into_iter().map(|id| self.disk(id)).collect()
    }

    /// The acknowledged keys on any volume, even in quarantine.
    fn surviving_keys(&mut self) -> Vec<String> {
        let mut disks = self.mounted_disks();
        disks.extend(self.machines.values().filter_map(|it| Some(it.unmounted.clone()?.1)));
        let all: Vec<_> = disks.iter().flat_map(|disk| self.all_data(disk)).collect();
        self.keys_in(&all)
    }

    /// Records the keys of the mounted volumes, which the draft of `successor` must have.
    pub(super) fn note_recovery(&mut self, successor: ClusterId) {
        let disks = self.mounted_disks();
        let survivors: Vec<_> = disks.iter().filter_map(|disk| self.survey(disk)).collect();
        self.expected.insert(successor, self.keys_in(&survivors));
    }

    /// Checks the cluster of a node that has just started.
    pub(super) fn check_cluster(&mut self, id: u64) {
        let cluster = self.lab.clusters[&id];
        let current = *self.cluster.get_or_insert(cluster);
        if cluster == current || Some(cluster) == self.stricken || self.plan == Plan::Splits {
            return;
        }
        assert_eq!(Some(current), self.stricken, "node {id} has started a second cluster");
        self.cluster = Some(cluster);
        self.ruling = Default::default();
        self.check_tokens(id);
        let archived = self.earlier_point.as_ref().unwrap_or(&self.archives[&current]);
        let mut keys = self.keys_in(&[self.download(archived)]);
        if self.earlier_point.is_none() {
            keys.extend(self.expected.remove(&cluster).unwrap_or_default());
        }
        for key in keys {
            assert!(self.lab.get(id, &key).is_some(), "the successor lacks {key}");
        }
    }

    /// Returns a volume to an empty machine, often at the worst moment.
    pub(super) fn disturb_recovery(&mut self) {
        let id = 1 + self.rng.below(self.desired);
        let has_place = data_dir(&self.disk(id)).place().unwrap().is_some();
        if self.has_faults && !has_place && self.machines[&id].unmounted.is_some() {
            self.mount(id);
            self.start(id);
        }
    }

    /// Sets the value that the survivors print, and restarts the nodes one by one.
    fn order_recovery(&mut self) {
        let cluster = self.stricken.unwrap();
        let is_due = self.now.is_multiple_of(OPERATOR_TICKS)
            && (self.order.is_none() || (self.cluster == self.stricken && self.leader().is_none()));
        if is_due {
            let disks = self.mounted_disks();
            let all = disks.iter().filter_map(|disk| self.survey(disk));
            let old = all.filter(|it| it.db.identity().cluster == cluster);
            if let Some(term) = old.map(|it| it.log.hard.term.0).max() {
                let last_term = Some(term).filter(|_| self.earlier_point.is_none());
                self.order =
                    Some(RecoveryOrder { value: format!("{last_term:?}"), cluster, last_term });
            }
        }
        let id = 1 + self.rng.below(self.desired);
        if self.machines[&id].order != self.order && self.rng.below(4) == 0 {
            self.stop(id);
        }
    }

    /// Repeats `mmapd recover` until the machine does not crash.
    fn run_command(&mut self, id: u64) {
        loop {
            if self.change_dir(id, DataDir::finish).is_none() {
                continue;
            }
            let disk = self.disk(id);
            if Some(self.survey(&disk).unwrap().db.identity().cluster) != self.stricken {
                return self.start(id);
            }
            if self.draft_recovery(id).is_some() {
                self.change_dir(id, |dir| dir.replace_with_draft(0));
            }
        }
    }

    /// Lets the others acknowledge, and perhaps archive, writes that this node lacks.
    fn fall_behind(&mut self, id: u64) {
        self.end_faults();
        self.lab.cut(id, &self.ids());
        for tick in 0..80 {
            self.chaos_tick(u64::MAX);
            if tick == 60 && self.rng.below(2) == 0 {
                self.upload();
            }
        }
        self.end_faults();
    }

    fn strike(&mut self, disaster: Disaster) {
        self.stricken = self.cluster;
        let mut ids = self.ids();
        ids.rotate_left(self.rng.index(self.machines.len()));
        let spared = match disaster {
            Disaster::Majority | Disaster::Command => ids.len() / 2,
            Disaster::Total => 0,
            Disaster::Mistake => return,
        };
        if spared > 0 && self.rng.below(3) > 0 {
            self.fall_behind(ids[0]);
        }
        for &id in &ids[spared..] {
            let is_late = self.rng.below(2) == 0 && (spared > 0 || id == ids[0]);
            self.machine(id).unmounted = self.unmount(id).filter(|_| is_late);
        }
    }

    /// Whether a node stays out because it has writes from after the recovered term.
    fn has_fork(&self) -> bool {
        let is_void = |id: u64| {
            let data = self.reported_data(id).filter(|it| Some(it.cluster) == self.stricken);
            data.zip(self.order.as_ref()).is_some_and(|(data, order)| !order.applies_to(&data))
        };
        self.cluster != self.stricken && self.ids().into_iter().any(is_void)
    }

    fn endure(&mut self, disaster: Disaster) {
        self.strike(disaster);
        let surviving = self.surviving_keys();
        self.has_faults = true;
        if disaster == Disaster::Command {
            let id = self.ids().into_iter().find(|id| self.machines[id].volume.is_some()).unwrap();
            self.stop(id);
            self.run_command(id);
        }
        for _ in 0..AFTER_TICKS {
            self.chaos_tick(40);
            self.order_recovery();
            if self.rng.below(80) == 0 {
                self.disturb_recovery();
            }
        }
        self.end_faults();
        if self.cluster != self.stricken {
            self.serve_without_minority();
        }
        let deadline = self.now + CALM_TICKS;
        let is_pending = |it: &Self| disaster == Disaster::Mistake && it.cluster == it.stricken;
        while !self.has_fork() && (!self.has_recovered() || is_pending(self)) {
            assert!(self.now < deadline, "no recovery: {}", self.describe());
            self.tick();
            self.order_recovery();
        }
        if self.has_recovered() {
            self.check_writes();
        }
        let left = self.surviving_keys();
        for key in surviving {
            assert!(left.contains(&key), "the last copy of {key} was destroyed");
        }
    }

    pub(super) fn first_upload(&mut self) {
        while !self.archives.contains_key(&self.cluster.unwrap()) {
            self.tick();
            self.upload();
        }
    }

    pub(super) fn run_disaster(&mut self, disaster: Disaster) {
        self.calm_down();
        (0..30).for_each(|_| self.chaos_tick(u64::MAX));
        self.first_upload();
        for tick in 0..BEFORE_TICKS {
            self.chaos_tick(12);
            if self.rng.below(15) == 0 {
                self.upload();
            }
            if disaster == Disaster::Mistake && tick.is_multiple_of(10) {
                self.replace_token();
            }
            if disaster == Disaster::Mistake && tick == BEFORE_TICKS / 2 {
                self.earlier_point = self.archives.values().next().cloned();
            }
        }
        self.endure(disaster);
        // The setting is forgotten, and the archive of the predecessor is still there.
        if self.has_recovered() && self.rng.below(3) == 0 {
            self.earlier_point = None;
            self.first_upload();
            self.strike(Disaster::Total);
            self.calm_down();
        }
    }
}
