//! A survivor's part in `cluster.recover`.

use std::collections::BTreeMap;

use engine::bootstrap::{RecoveryPhase, RecoveryReport, RecoveryStep, ReportedData};
use engine::data_dir::Marker;
use state::View;
use store::Db;

use super::World;
use super::machine::{Process, data_dir};

pub(super) type Reports = BTreeMap<u64, Option<RecoveryReport>>;

/// The process of a survivor whose files are closed.
pub(super) struct Survivor(ReportedData);

fn reported(db: &Db) -> ReportedData {
    let view = View::new(db.published().snapshot());
    let applied = db.state().applied;
    ReportedData {
        ancestors: view.ancestors().unwrap().iter().map(|it| it.cluster).collect(),
        ..ReportedData::new(
            db.identity().cluster,
            applied,
            applied,
            &view.membership().unwrap_or_default(),
        )
    }
}

impl World {
    /// `None` unless the directory has data of the cluster that the node is to recover.
    pub(super) fn survivor(&mut self, id: u64) -> Option<Survivor> {
        let cluster = self.machines[&id].order.as_ref()?.cluster;
        let disk = self.disk(id);
        let data = self.survey(&disk).filter(|it| it.db.identity().cluster == cluster)?;
        let is_frozen = data_dir(&disk).has(Marker::Frozen).unwrap();
        Some(Survivor(ReportedData {
            incarnation: data.log.saved().map(|slot| slot.identity.incarnation),
            committed_term: data.end.committed.term.0,
            phase: if is_frozen { RecoveryPhase::Frozen } else { RecoveryPhase::Running },
            ..reported(&data.db)
        }))
    }

    pub(super) fn reported_data(&self, id: u64) -> Option<ReportedData> {
        if let Some(Process::Survivor(Survivor(data))) = &self.machines[&id].process {
            return Some(data.clone());
        }
        let data = reported(self.lab.nodes.get(&id)?.core.db());
        Some(ReportedData { incarnation: Some(self.lab.lives[&id]), ..data })
    }

    fn report(&mut self, id: u64) -> RecoveryReport {
        if let Some(Process::Empty(empty)) = &mut self.machine(id).process {
            empty.seen.survivor_polled = true;
        }
        let value = self.machines[&id].order.as_ref().map(|it| it.value.clone());
        RecoveryReport { id, value: value.unwrap_or_default(), data: self.reported_data(id) }
    }

    /// Polls one more node, or decides once all were polled. Anything may happen in between.
    pub(super) fn step_recovery(&mut self, id: u64) {
        let Some(order) = self.machines[&id].order.clone() else { return };
        let own = self.reported_data(id).unwrap();
        let has_started = self.lab.nodes.contains_key(&id);
        if has_started && !order.applies_to(&own) {
            return;
        }
        let mut left = self.ids();
        left.retain(|it| *it != id && !self.machines[&id].reports.contains_key(it));
        if !left.is_empty() {
            let other = left[self.rng.index(left.len())];
            let report = self.reaches(id, other).then(|| self.report(other));
            self.machine(id).reports.insert(other, report);
            return;
        }
        match order.next_step(id, &own, &std::mem::take(&mut self.machine(id).reports)) {
            RecoveryStep::Wait(_) if has_started || own.phase != RecoveryPhase::Running => {}
            _ if has_started => self.restart_after(id, |dir| dir.write(Marker::Frozen, &[])),
            RecoveryStep::Wait(_) => self.settle(id),
            RecoveryStep::Enter(phase) => {
                let entered = match phase {
                    RecoveryPhase::Running => {
                        self.count("resumed");
                        return self.settle(id);
                    }
                    RecoveryPhase::Frozen => {
                        self.change_dir(id, |dir| dir.write(Marker::Frozen, &[]))
                    }
                    RecoveryPhase::Creating => self.draft_recovery(id),
                    RecoveryPhase::Resuming => Some(()),
                };
                let survivor = Survivor(ReportedData { phase, ..own });
                self.machine(id).process = entered.map(|()| Process::Survivor(survivor));
                self.disturb_recovery();
            }
            RecoveryStep::Create => {
                self.restart_after(id, |dir| dir.replace_with_draft(0).map(drop))
            }
            RecoveryStep::Join => {
                self.count("followed the successor");
                self.restart_after(id, |dir| dir.vacate(0));
            }
        }
    }
}
