//! What a node learned when it joined a cluster: its own identity and the addresses of the members.
//! It is kept beside the database and written before any other file. So after a crash, a node has
//! either not joined or knows its cluster. It never bootstraps a new cluster by mistake.

use raft::types::{ClusterId, Membership};

use crate::bootstrap::InitialMember;

/// The cluster that this node joined, and its identity there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joined {
    pub cluster: ClusterId,
    /// The incarnation that this node sent when it joined.
    pub incarnation: u64,
    /// The members at that time; this node is a learner.
    pub membership: Membership,
}

impl Joined {
    /// The place of a member whose bootstrap is complete.
    pub(super) fn of(member: &InitialMember) -> Self {
        let (cluster, membership) = member.cluster();
        Self { cluster, incarnation: member.incarnation, membership }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = self.cluster.0.to_le_bytes().to_vec();
        bytes.extend(self.incarnation.to_le_bytes());
        bytes.extend(wire::encode_membership(&self.membership));
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (cluster, rest) = bytes.split_first_chunk()?;
        let (incarnation, rest) = rest.split_first_chunk()?;
        Some(Self {
            cluster: ClusterId(u128::from_le_bytes(*cluster)),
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
            cluster: ClusterId(7 << 90),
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
