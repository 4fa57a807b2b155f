//! The state that initial members exchange during bootstrap.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use raft::types::{ClusterId, Membership, NodeId};

/// The bootstrap state of one initial member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InitialMember {
    pub id: u64,
    /// The incarnation of its data directory.
    #[serde(rename = "life")]
    pub incarnation: u64,
    /// The name of the cluster, from its settings.
    pub name: String,
    /// The members, from its settings.
    pub members: BTreeMap<u64, String>,
    /// Initial members that an operator has excluded.
    pub without: BTreeSet<u64>,
    /// The known incarnations of the initial members, including this one.
    #[serde(rename = "lives")]
    pub incarnations: BTreeMap<u64, u64>,
    /// The backup that its data comes from, if any.
    pub restored: Option<Source>,
    /// Bootstrap is complete, so this state is final.
    #[serde(rename = "founded")]
    pub bootstrapped: bool,
}

/// A restored backup, and the earliest revision at which the new cluster may begin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    /// Identifies the backup by its content.
    pub backup: String,
    /// The revision in the backup.
    pub revision: u64,
    /// The lowest starting revision that this member accepts. After bootstrap, the cluster's
    /// starting revision.
    pub first: u64,
    /// Whether the files have been rewritten for the new cluster.
    #[serde(default)]
    pub settled: bool,
    /// The archive and its last entry, if the node restored it automatically. Such data is only a
    /// copy, which the node may delete until bootstrap is complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<String>,
}

impl InitialMember {
    /// A member that knows no other incarnation yet.
    #[must_use]
    pub fn new(id: u64, incarnation: u64, name: String, members: BTreeMap<u64, String>) -> Self {
        let incarnations = BTreeMap::from([(id, incarnation)]);
        Self { id, incarnation, name, members, incarnations, ..Self::default() }
    }

    /// The new cluster's id and membership.
    ///
    /// # Panics
    /// If bootstrap is not complete.
    #[must_use]
    pub fn cluster(&self) -> (ClusterId, Membership) {
        assert!(self.bootstrapped, "the id of a cluster names all of its founders");
        let mut hash = xxhash_rust::xxh3::Xxh3::new();
        let mut add = |bytes: &[u8]| {
            hash.update(&(bytes.len() as u64).to_le_bytes());
            hash.update(bytes);
        };
        add(self.name.as_bytes());
        for (id, url) in &self.members {
            add(&id.to_le_bytes());
            add(url.as_bytes());
        }
        for (id, incarnation) in &self.incarnations {
            add(&id.to_le_bytes());
            add(&incarnation.to_le_bytes());
        }
        let members = self.members.iter().map(|(id, url)| (NodeId(*id), url.clone()));
        let mut membership = Membership::of(members.collect());
        // This node's own incarnation is missing, so that the first leader has to add it. That
        // brings the members into the log, and from there into every database.
        let others = self.incarnations.iter().filter(|(id, _)| **id != self.id);
        membership.incarnations =
            others.map(|(id, incarnation)| (NodeId(*id), *incarnation)).collect();
        (ClusterId(hash.digest128()), membership)
    }
}
