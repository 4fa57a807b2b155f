//! The state that initial members exchange during bootstrap, and its marker file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::join::Joined;
use crate::node::random::random_u64;
use raft::types::{Membership, NodeId};
use settings::Config;
use store::StoreError;
use store::disk::marker::{read_marker, write_marker};
use store::disk::{LinuxDisk, beside};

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
}

/// The path of a marker file beside the database.
pub(crate) fn marker_path(config: &Config, name: &str) -> PathBuf {
    beside(&config.storage.db, name)
}

impl InitialMember {
    /// Reads the marker file. Returns `None` if this node has not started a bootstrap.
    pub fn load(config: &Config) -> Result<Option<Self>, StoreError> {
        let path = marker_path(config, "founder");
        let Some(bytes) = read_marker(&LinuxDisk::new(None), &path)? else { return Ok(None) };
        serde_json::from_slice(&bytes).map(Some).map_err(|error| StoreError::Corrupt {
            file: path.display().to_string(),
            what: "note",
            offset: 0,
            why: format!("invalid bootstrap marker: {error}"),
        })
    }

    /// Writes and syncs the marker file.
    pub fn save(&self, config: &Config) -> Result<(), StoreError> {
        let bytes = serde_json::to_vec(self).expect("it is plain data");
        write_marker(&LinuxDisk::new(None), &marker_path(config, "founder"), &bytes)
    }

    /// Starts with the configured members and a new incarnation.
    #[must_use]
    pub fn new(config: &Config) -> Self {
        let (id, incarnation) = (config.node.id, random_u64());
        let (name, members) = (config.cluster.name.clone(), config.members());
        Self {
            id,
            incarnation,
            name,
            members,
            incarnations: BTreeMap::from([(id, incarnation)]),
            ..Self::default()
        }
    }

    /// The new cluster's id and membership.
    ///
    /// # Panics
    /// If bootstrap is not complete.
    #[must_use]
    pub fn place(&self) -> Joined {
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
        Joined { cluster: hash.digest128(), incarnation: self.incarnation, membership }
    }
}
