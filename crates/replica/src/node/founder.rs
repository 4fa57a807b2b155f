//! What a founder tells the other founders, and the note of it beside the database.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::join::Joined;
use super::random::chance;
use raft::types::{Membership, NodeId};
use settings::Config;
use store::StoreError;
use store::disk::note::{read_note, write_note};
use store::disk::{LinuxDisk, beside};

/// What a founder tells the other founders.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Founder {
    /// Its node id.
    pub id: u64,
    /// The incarnation of its data folder.
    #[serde(rename = "life")]
    pub incarnation: u64,
    /// The name of the cluster, from its settings.
    pub name: String,
    /// The members, from its settings.
    pub members: BTreeMap<u64, String>,
    /// Founders that an operator has left out.
    pub without: BTreeSet<u64>,
    /// The incarnations of all founders that it knows about, including its own.
    #[serde(rename = "lives")]
    pub incarnations: BTreeMap<u64, u64>,
    /// The backup that its data comes from, if any.
    pub restored: Option<Source>,
    /// It has founded the cluster, so this is its final message.
    pub founded: bool,
}

/// A restored backup, and the earliest revision at which the new cluster may begin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    /// Identifies the backup by its content.
    pub backup: String,
    /// The revision in the backup.
    pub revision: u64,
    /// The earliest first revision that this founder accepts; after the founding, the first
    /// revision of the cluster.
    pub first: u64,
    /// Whether the files were rewritten for the founded cluster.
    #[serde(default)]
    pub settled: bool,
}

/// The path of a note that must exist before there is data.
pub(super) fn note(config: &Config, name: &str) -> PathBuf {
    beside(&config.storage.db, name)
}

impl Founder {
    /// Reads the note; `None` if this node founds no cluster, or has not begun to.
    ///
    /// # Errors
    /// `Io`, `Corrupt`.
    pub fn load(config: &Config) -> Result<Option<Self>, StoreError> {
        let path = note(config, "founder");
        let Some(bytes) = read_note(&LinuxDisk::new(None), &path)? else { return Ok(None) };
        serde_json::from_slice(&bytes).map(Some).map_err(|error| StoreError::Corrupt {
            file: path.display().to_string(),
            what: "note",
            offset: 0,
            why: format!("it does not say what was founded: {error}"),
        })
    }

    /// Writes the note. It is durable when this returns.
    ///
    /// # Errors
    /// `Io`.
    pub fn save(&self, config: &Config) -> Result<(), StoreError> {
        let bytes = serde_json::to_vec(self).expect("it is plain data");
        write_note(&LinuxDisk::new(None), &note(config, "founder"), &bytes)
    }

    /// A founder with the members of the settings and a new incarnation.
    #[must_use]
    pub fn new(config: &Config) -> Self {
        let (id, incarnation) = (config.node.id, chance());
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

    /// The founded cluster, and this node's place in it.
    ///
    /// # Panics
    /// If the cluster is not founded yet.
    #[must_use]
    pub fn place(&self) -> Joined {
        assert!(self.founded, "the id of a cluster names all of its founders");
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
