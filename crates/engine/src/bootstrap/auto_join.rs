//! The leader's answer to a node with automatic membership that asks for its place.
//!
//! An admitted node becomes a learner, in one change that also takes the vote from the member it
//! replaces. The remaining voters commit that change, so they have every acknowledged write.
//!
//! The leader must complete a linearizable read after the request arrives. Otherwise it could be a
//! deposed one, and tell a current member to give up its data.

use serde::{Deserialize, Serialize};

use raft::types::{ClusterId, Membership, NodeId};
use state::backup::Ancestor;

/// A node that asks to be a member.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Applicant {
    pub id: u64,
    pub url: String,
    pub incarnation: u64,
    /// Whether it should vote once it has caught up.
    pub promote: bool,
    /// `None` if its directory is empty.
    pub data: Option<StoredData>,
}

/// What an applicant's directory holds.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct StoredData {
    /// The cluster's id in hexadecimal.
    pub cluster: String,
    /// The last entry that it knows to be committed.
    pub commit: u64,
    /// That entry's chain hash, if its log has the entry.
    pub chain: Option<u64>,
}

/// What the leader knows about an applicant's ID and data.
#[derive(Clone, Copy, Debug)]
pub struct LeaderKnowledge<'a> {
    pub cluster: ClusterId,
    pub ancestors: &'a [Ancestor],
    /// The committed configuration.
    pub membership: &'a Membership,
    pub commit: u64,
    /// The chain hash at [`StoredData::commit`], if the leader's log still has the entry.
    pub chain: Option<u64>,
    /// The member with this ID has responded within an election timeout.
    pub responds: bool,
    pub is_removed: bool,
}

/// Why an applicant is not admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum Denial {
    #[error("this node's ID was removed; `mmapctl member admit ID` lets it join again")]
    Removed,
    #[error("the member with this node's ID still responds")]
    Responds,
    /// The applicant should set its data aside and ask again.
    #[error("this node's data is that of a member that has been replaced")]
    Replaced,
    #[error(
        "this node's data has committed entries that the cluster lacks; save them with `mmapd \
         backup`, then empty its directory"
    )]
    HasLostEntries,
    #[error(
        "this node's data belongs to another cluster, and may be its last copy; empty the \
         directory if it is not needed"
    )]
    OtherCluster,
}

impl Applicant {
    /// Whether the membership must change for this node. It need not if the node is a member already.
    pub fn judge(&self, leader: &LeaderKnowledge<'_>) -> Result<bool, Denial> {
        let id = NodeId(self.id);
        let is_member = leader.membership.members().contains(&id);
        let recorded = leader.membership.incarnations.get(&id);
        if let Some(data) = &self.data {
            let is_of = |cluster: ClusterId| data.cluster == cluster.to_string();
            if !is_of(leader.cluster) {
                let mut ancestors = leader.ancestors.iter();
                return Err(match ancestors.find(|it| is_of(it.cluster)) {
                    Some(restored) if data.commit <= restored.index => Denial::Replaced,
                    Some(_) => Denial::HasLostEntries,
                    None => Denial::OtherCluster,
                });
            }
            if is_member && leader.membership.knows(id, self.incarnation) {
                return Ok(false);
            }
            let differs = data.chain.zip(leader.chain).is_some_and(|(its, ours)| its != ours);
            if data.commit > leader.commit || (data.commit > 0 && differs) {
                return Err(Denial::HasLostEntries);
            }
        }
        if !is_member {
            return if leader.is_removed { Err(Denial::Removed) } else { Ok(true) };
        }
        if recorded == Some(&self.incarnation) {
            Ok(false)
        } else if self.data.is_some() {
            Err(Denial::Replaced)
        } else if leader.responds {
            Err(Denial::Responds)
        } else {
            Ok(true)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outdated_data_is_given_up_only_if_the_cluster_has_its_entries() {
        let mut membership = Membership::of([(NodeId(3), "http://c:1".to_owned())].into());
        membership.incarnations.insert(NodeId(3), 31);
        let leader = LeaderKnowledge {
            cluster: ClusterId(7),
            ancestors: &[Ancestor { cluster: ClusterId(6), index: 10, replaced_ms: None }],
            membership: &membership,
            commit: 20,
            chain: Some(5),
            responds: false,
            is_removed: false,
        };
        for (id, incarnation, cluster, commit, chain, expected) in [
            (3, 31, 7, 21, 6, Ok(false)),
            (3, 30, 7, 10, 5, Err(Denial::Replaced)),
            (3, 30, 7, 10, 6, Err(Denial::HasLostEntries)),
            (3, 30, 7, 21, 5, Err(Denial::HasLostEntries)),
            (3, 30, 8, 10, 5, Err(Denial::OtherCluster)),
            (4, 40, 6, 10, 9, Err(Denial::Replaced)),
            (4, 40, 6, 11, 9, Err(Denial::HasLostEntries)),
            (4, 40, 7, 10, 5, Ok(true)),
            (4, 40, 7, 10, 6, Err(Denial::HasLostEntries)),
        ] {
            let cluster = ClusterId(cluster).to_string();
            let data = Some(StoredData { cluster, commit, chain: Some(chain) });
            let applicant = Applicant { id, url: String::new(), incarnation, promote: true, data };
            assert_eq!(applicant.judge(&leader), expected, "{applicant:?}");
        }
    }
}
