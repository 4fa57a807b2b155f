//! What a node remembers after it has met its cluster's successor.
//!
//! Clients trust both clusters, so the node must never serve them again, even if the successor is down
//! or has lost its volume. A node of `mmapd init` exits. A node with automatic membership keeps running.

use std::collections::BTreeMap;

use super::{RecoveryReport, ReportedData};
use crate::data_dir::{DataDir, Marker};
use store::StoreError;

/// A cluster that has replaced this node's.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Successor {
    /// The member that responded: its URL, or with automatic membership its ID. Empty if unknown.
    pub member: String,
    /// The last entry of the replaced cluster that it has recovered. Release 0.5.0 does not report it.
    pub last_entry: Option<u64>,
}

impl Successor {
    /// The content of a marker file in the replaced `cluster`.
    #[must_use]
    pub fn encode(&self, cluster: &str) -> String {
        let entry = self.last_entry.map(|it| format!(" {it}")).unwrap_or_default();
        format!("{cluster} {}{entry}\n", self.member)
    }

    /// `None` if the marker is left over from another cluster than `cluster`.
    #[must_use]
    pub fn decode(marker: &str, cluster: &str) -> Option<Self> {
        let mut words = marker.split_whitespace();
        let member = words.next().filter(|it| *it == cluster).and(words.next())?.into();
        Some(Self { member, last_entry: words.next().and_then(|it| it.parse().ok()) })
    }

    /// Describes what a node that has `committed` entries did not pass on.
    #[must_use]
    pub fn describe_unrecovered(&self, committed: u64) -> String {
        let has = match self.last_entry.filter(|last| *last < committed) {
            Some(last) => format!("has the committed entries {} to {committed}", last + 1),
            None => "may have writes".into(),
        };
        format!("This node {has} that the successor lacks")
    }
}

/// With automatic membership, the other clusters that a node has found at the listed addresses.
#[derive(Clone, Debug)]
pub struct OtherClusters {
    own: u128,
    /// The last report of each node that has another cluster's data.
    reports: BTreeMap<u64, ReportedData>,
    successor: Option<Successor>,
    is_saved: bool,
}

impl OtherClusters {
    /// Reads what earlier processes of the cluster `own` have recorded.
    pub fn load(dir: &DataDir, own: u128) -> Result<Self, StoreError> {
        let successor = dir.read(Marker::Successor)?.and_then(|marker| {
            // A corrupt marker is rebuilt without content.
            let unknown = marker.is_empty().then(Successor::default);
            Successor::decode(&String::from_utf8_lossy(&marker), &format!("{own:032x}")).or(unknown)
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
                Some(Successor { member: id.to_string(), last_entry })
            })
        });
    }

    /// Records the successor, but only once, so that an operator can delete the marker and then restart
    /// the node.
    pub fn save(&mut self, dir: &DataDir) -> Result<(), StoreError> {
        if let Some(successor) = self.successor.as_ref().filter(|_| !self.is_saved) {
            let marker = successor.encode(&format!("{:032x}", self.own));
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
    pub fn predecessor(&self, ancestors: &[u128]) -> Option<u64> {
        self.reports.iter().find(|(_, other)| ancestors.contains(&other.cluster)).map(|(id, _)| *id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_markers_of_earlier_releases_apply_only_to_their_cluster() {
        for (marker, last_entry) in [("a https://b\n", None), ("a https://b 7\n", Some(7))] {
            let successor = Successor { member: "https://b".into(), last_entry };
            assert_eq!(successor.encode("a"), marker);
            assert_eq!(Successor::decode(marker, "a"), Some(successor));
            assert_eq!(Successor::decode(marker, "c"), None);
        }
    }
}
