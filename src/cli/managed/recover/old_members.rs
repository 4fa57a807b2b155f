//! Asks the old cluster's other members, and refuses a recovery that would split the cluster or lose
//! their writes.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;

use crate::exit::Fatal;
use crate::server::managed::block_on;
use credentials::Credentials;
use credentials::pki::Roster;
use raft::types::{Index, LogId, Membership, NodeId, Term};
use replica::peers::inquiry::{Inquired, is_successor, status_as_peer, status_as_stranger};

const TIMEOUT: Duration = Duration::from_secs(3);

/// The old cluster, according to the data that is recovered.
pub(super) struct OldCluster<'a> {
    pub(super) id: String,
    pub(super) membership: Membership,
    pub(super) roster: Option<&'a Roster>,
    /// The member whose data is on this machine.
    pub(super) survivor: Option<NodeId>,
    /// The last recovered entry. Its term does not matter if it is committed.
    pub(super) last: LogId,
    pub(super) committed: Index,
}

#[derive(Debug)]
enum Found {
    Silent(String),
    /// A status has only the member's current term, so `last` is an upper bound.
    Running {
        last: LogId,
        has_leader: bool,
    },
    Unauthorized,
    Successor,
}

impl OldCluster<'_> {
    /// Returns a description of each other member, unless one of them rules out the recovery.
    pub(super) fn check(&self, credentials: Option<&Credentials>) -> Result<Vec<String>, Fatal> {
        let addresses = self.addresses();
        let requests = addresses.values().map(|url| self.ask(url, credentials));
        let responses = block_on(async { Ok(join_all(requests).await) })?;
        let found: BTreeMap<_, _> = addresses.keys().copied().zip(responses).collect();
        let name = |id: NodeId| format!("node {} at {}", id.0, addresses[&id]);
        if let Some((id, why)) = self.objection(&found) {
            return Err(Fatal::failure(format!("{} {why}", name(id))));
        }
        let describe = |(id, found): (NodeId, Found)| {
            if let Found::Silent(why) = found {
                format!("{} is unreachable: {why}", name(id))
            } else {
                format!("{} is running, and has no newer writes; stop it", name(id))
            }
        };
        Ok(found.into_iter().map(describe).collect())
    }

    fn addresses(&self) -> BTreeMap<NodeId, String> {
        // After `mmapd restore`, only the roster still names the old members.
        if let Some(roster) = self.roster.filter(|it| it.cluster != self.id) {
            return roster.members.iter().map(|(id, it)| (NodeId(*id), it.url.clone())).collect();
        }
        let enrolled = self.roster.iter().flat_map(|it| &it.members);
        let enrolled = enrolled.map(|(id, it)| (NodeId(*id), it.url.clone()));
        let all = enrolled.chain(self.membership.addresses.clone());
        all.filter(|(id, _)| Some(*id) != self.survivor).collect()
    }

    async fn ask(&self, url: &str, credentials: Option<&Credentials>) -> Found {
        let as_peer = async { Some(status_as_peer(url, credentials?, TIMEOUT).await) };
        // This also finds a member that rejects an expired or rotated certificate in the handshake.
        let as_stranger = async { Some(status_as_stranger(url, self.roster?, TIMEOUT).await) };
        let has_proof = async { Some(is_successor(url, self.roster?, TIMEOUT).await) };
        let status = match tokio::join!(as_peer, as_stranger, has_proof) {
            (_, _, Some(true)) => return Found::Successor,
            (None | Some(Inquired::Silent(_)), Some(status), _) | (Some(status), _, _) => status,
            (None, None, _) => Inquired::Silent("this machine has no credentials".into()),
        };
        match status {
            Inquired::Responded(status) if status.cluster_id == self.id => Found::Running {
                last: LogId { term: Term(status.term), index: Index(status.last_log_index) },
                has_leader: status.leader.is_some(),
            },
            Inquired::Responded(_) => Found::Silent("another cluster has its address".into()),
            Inquired::Unauthorized => Found::Unauthorized,
            Inquired::Silent(why) => Found::Silent(why),
        }
    }

    /// A member that rules out the recovery, and the rest of a sentence about it.
    fn objection(&self, found: &BTreeMap<NodeId, Found>) -> Option<(NodeId, &'static str)> {
        let is_left = |id: &&NodeId| {
            self.survivor == Some(**id) || matches!(found.get(id), Some(Found::Running { .. }))
        };
        let Membership { voters, outgoing, .. } = &self.membership;
        let is_quorum = voters.iter().filter(is_left).count() > voters.len() / 2
            && (outgoing.is_empty()
                || outgoing.iter().filter(is_left).count() > outgoing.len() / 2);
        let why = |found: &Found| match found {
            Found::Successor => Some(
                "already belongs to this cluster's successor; join that with an empty directory",
            ),
            Found::Running { has_leader, .. } if *has_leader || is_quorum => Some(
                "responds, and the cluster still has a quorum; start its stopped nodes, and replace \
                 the lost ones as docs/members.md describes",
            ),
            Found::Running { last, .. } if last.index > self.committed && *last > self.last => {
                Some(
                    "may have newer writes; stop it, print the plan there too, and recover the node \
                 whose last entry has the higher term, then index",
                )
            }
            Found::Unauthorized => Some(
                "is running, but does not tell this machine its state; if its cluster has no \
                 quorum, stop it, and recover there if it has data",
            ),
            Found::Running { .. } | Found::Silent(_) => None,
        };
        found.iter().find_map(|(id, found)| Some((*id, why(found)?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(term: u64, index: u64) -> LogId {
        LogId { term: Term(term), index: Index(index) }
    }

    /// Node 1 has committed entry 8 and has entry 10 of term 2. Node 2 responds with `last`.
    fn objection(voters: u64, last: LogId) -> &'static str {
        let members = (1..=voters).map(|id| (NodeId(id), String::new())).collect();
        let old = OldCluster {
            id: String::new(),
            membership: Membership::of(members),
            roster: None,
            survivor: Some(NodeId(1)),
            last: entry(2, 10),
            committed: Index(8),
        };
        let found = [(NodeId(2), Found::Running { last, has_leader: false })].into();
        old.objection(&found).map_or("", |(_, why)| why)
    }

    #[test]
    fn the_stopped_survivor_counts_towards_a_quorum() {
        assert!(objection(3, entry(2, 10)).contains("has a quorum"));
        assert_eq!(objection(4, entry(2, 10)), "");
    }

    #[test]
    fn a_member_is_newer_by_term_and_then_index() {
        for newer in [entry(2, 11), entry(3, 9)] {
            assert!(objection(5, newer).contains("newer writes"));
        }
        for older in [entry(1, 20), entry(2, 9), entry(3, 8)] {
            assert_eq!(objection(5, older), "");
        }
    }
}
