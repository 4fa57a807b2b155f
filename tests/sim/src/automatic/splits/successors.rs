//! Nodes look for their cluster's successor at their peers' addresses. The clients ignore the result,
//! so that the archives remain the only protection for the other checks.

use engine::OtherClusters;
use engine::bootstrap::RecoveryReport;

use super::super::machine::data_dir;
use super::{CHECK_TICKS, Splits, World};
use raft::types::ClusterId;

/// What a running node believes, and what it has really met.
#[derive(Default)]
pub(super) struct Encounter {
    /// The memory of its process, with its cluster's ID.
    process: Option<(ClusterId, OtherClusters)>,
    /// The last cluster in which it has met a successor.
    replaced: Option<ClusterId>,
}

impl World {
    pub(super) fn look_for_successor(&mut self, splits: &mut Splits, id: u64) {
        let encounter = splits.encounters.entry(id).or_default();
        if !self.runs(id) {
            encounter.process = None;
            return;
        }
        let own = self.lab.clusters[&id];
        let is_started = encounter.process.as_ref().is_none_or(|(cluster, _)| *cluster != own);
        if is_started {
            let loaded = OtherClusters::load(&data_dir(&self.disk(id)), own).unwrap();
            if loaded.successor().is_some() {
                self.count("remembered a successor");
            }
            encounter.process = Some((own, loaded));
        }
        let (_, others) = encounter.process.as_mut().unwrap();
        if (self.now + id).is_multiple_of(CHECK_TICKS) {
            let mut peers = self.ids();
            peers.retain(|it| *it != id && self.runs(*it) && self.reaches(id, *it));
            if peers.iter().any(|it| splits.lives[&self.lab.clusters[it]].replaced.contains(&own)) {
                encounter.replaced = Some(own);
            }
            let report =
                |id| RecoveryReport { id, value: String::new(), data: self.reported_data(id) };
            others.update(peers.into_iter().map(report));
            others.save(&data_dir(&self.disk(id))).unwrap();
        }
        assert_eq!(
            others.successor().is_some(),
            encounter.replaced == Some(own),
            "whether node {id} rejects clients"
        );
    }
}
