//! With automatic membership, tracks the listed nodes that run another cluster, and records a
//! [`Successor`] among them beside the database.

use std::collections::BTreeMap;

use crate::bootstrap::{RecoveryReport, ReportedData, Successor, SuccessorMember};
use crate::data_dir::{DataDir, Marker};
use raft::types::ClusterId;
use store::StoreError;

/// The other clusters that a node has found at the listed addresses.
#[derive(Clone, Debug)]
pub struct OtherClusters {
    own: ClusterId,
    /// The last report of each node that has another cluster's data.
    reports: BTreeMap<u64, ReportedData>,
    successor: Option<Successor>,
    is_saved: bool,
}

impl OtherClusters {
    /// Reads what earlier processes of the cluster `own` have recorded.
    pub fn load(dir: &DataDir, own: ClusterId) -> Result<Self, StoreError> {
        let successor = dir.read(Marker::Successor)?.and_then(|marker| {
            // A corrupt marker is rebuilt without content.
            let unknown = marker.is_empty().then(Successor::default);
            Successor::decode(&String::from_utf8_lossy(&marker), &own.to_string()).or(unknown)
        });
        Ok(Self { own, reports: BTreeMap::new(), is_saved: successor.is_some(), successor })
    }

    /// Takes the responses to one poll.
    pub fn update(&mut self, reports: impl IntoIterator<Item = RecoveryReport>) {
        for RecoveryReport { id, data, .. } in reports {
            self.reports.remove(&id);
            self.reports.extend(data.filter(|it| it.cluster != self.own).map(|it| (id, it)));
        }
        self.successor = self.successor.take().or_else(|| {
            self.reports.iter().find_map(|(id, other)| {
                let position = other.ancestors.iter().position(|it| *it == self.own)?;
                let last_entry = other.ancestor_entries.get(position).copied();
                Some(Successor { member: SuccessorMember::Id(*id), last_entry })
            })
        });
    }

    /// Records the successor, but only once, so that an operator can delete the marker and then restart
    /// the node.
    pub fn save(&mut self, dir: &DataDir) -> Result<(), StoreError> {
        if let Some(successor) = &self.successor
            && !self.is_saved
        {
            let marker = successor.encode(&self.own.to_string());
            dir.write(Marker::Successor, marker.as_bytes())?;
            self.is_saved = true;
        }
        Ok(())
    }

    /// Whether no listed node is known to have another cluster's data.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.reports.is_empty()
    }

    #[must_use]
    pub fn successor(&self) -> Option<&Successor> {
        self.successor.as_ref()
    }

    /// A listed node that belongs to one of this cluster's `ancestors`.
    #[must_use]
    pub fn predecessor(&self, ancestors: &[ClusterId]) -> Option<u64> {
        self.reports.iter().find(|(_, other)| ancestors.contains(&other.cluster)).map(|(id, _)| *id)
    }
}
