//! What a node learned when it joined a cluster: its own identity and the addresses of the members.
//! It is kept beside the database and written before any other file. So after a crash, a node has
//! either not joined or knows its cluster. It never bootstraps a new cluster by mistake.

use std::path::Path;

pub use crate::peers::{JoinError, JoinRequest, join as ask};
use raft::types::Membership;
use settings::Config;
use store::StoreError;
use store::disk::marker::{read_marker, write_marker};
use store::disk::{LinuxDisk, beside};

/// The cluster that this node joined, and its identity there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joined {
    pub cluster: u128,
    /// The incarnation that this node sent when it joined.
    pub incarnation: u64,
    /// The members at that time; this node is a learner.
    pub membership: Membership,
}

impl Joined {
    /// Reads the marker file. Returns `None` if this node has not joined a cluster.
    pub fn load(config: &Config) -> Result<Option<Self>, StoreError> {
        let path = beside(&config.storage.db, "joined");
        let Some(bytes) = read_marker(&LinuxDisk::new(None), &path)? else { return Ok(None) };
        Self::decode(&bytes).map(Some).ok_or_else(|| StoreError::Corrupt {
            file: path.display().to_string(),
            what: "note",
            offset: 0,
            why: "invalid join marker".to_owned(),
        })
    }

    /// Writes and syncs the marker file beside the database `db`.
    pub fn save(&self, db: &Path) -> Result<(), StoreError> {
        write_marker(&LinuxDisk::new(None), &beside(db, "joined"), &self.encode())
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = self.cluster.to_le_bytes().to_vec();
        bytes.extend(self.incarnation.to_le_bytes());
        bytes.extend(wire::encode_membership(&self.membership));
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (cluster, rest) = bytes.split_first_chunk()?;
        let (incarnation, rest) = rest.split_first_chunk()?;
        Some(Self {
            cluster: u128::from_le_bytes(*cluster),
            incarnation: u64::from_le_bytes(*incarnation),
            membership: wire::decode_membership(rest).ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::types::NodeId;

    #[test]
    fn a_place_in_a_cluster_survives_its_encoding() {
        let joined = Joined {
            cluster: 7 << 90,
            incarnation: 9,
            membership: Membership { learners: vec![NodeId(4)], ..Membership::default() },
        };
        let bytes = joined.encode();
        assert_eq!(Joined::decode(&bytes), Some(joined));
        for cut in 0..bytes.len() {
            assert_eq!(Joined::decode(&bytes[..cut]), None, "cut at {cut}");
        }
    }
}
