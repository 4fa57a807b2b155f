//! Asks the old cluster's other members, and refuses a recovery that would split the cluster or lose
//! their writes.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;

use crate::exit::Fatal;
use crate::server::managed::block_on;
use credentials::Credentials;
use credentials::pki::Roster;
use raft::types::{Index, LogId, NodeId, Term};
use replica::node::bootstrap::{Objection, OldMember, RecoveredData};
use replica::peers::inquiry::{Inquired, status_as_peer, status_as_stranger, succession};

const TIMEOUT: Duration = Duration::from_secs(3);

/// The old cluster, according to the data that is recovered.
pub(super) struct OldCluster<'a> {
    pub(super) id: String,
    pub(super) roster: Option<&'a Roster>,
    pub(super) data: RecoveredData,
}

impl OldCluster<'_> {
    /// Returns a description of each other member, unless one of them rules out the recovery.
    pub(super) fn check(&self, credentials: Option<&Credentials>) -> Result<Vec<String>, Fatal> {
        let addresses = self.addresses();
        let requests = addresses.values().map(|url| self.ask(url, credentials));
        let responses = block_on(async { Ok(join_all(requests).await) })?;
        let found: BTreeMap<_, _> = addresses.keys().copied().zip(responses).collect();
        let name = |id: NodeId| format!("node {} at {}", id.0, addresses[&id]);
        if let Some((id, why)) = self.data.objection(&found) {
            return Err(Fatal::failure(format!("{} {}", name(id), explain(why))));
        }
        let describe = |(id, found): (NodeId, OldMember)| {
            if let OldMember::Silent(why) = found {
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
        let all = enrolled.chain(self.data.membership.addresses.clone());
        all.filter(|(id, _)| Some(*id) != self.data.survivor).collect()
    }

    async fn ask(&self, url: &str, credentials: Option<&Credentials>) -> OldMember {
        let as_peer = async { Some(status_as_peer(url, credentials?, TIMEOUT).await) };
        // This also finds a member that rejects an expired or rotated certificate in the handshake.
        let as_stranger = async { Some(status_as_stranger(url, self.roster?, TIMEOUT).await) };
        let proof = async { succession(url, self.roster?, TIMEOUT).await };
        let status = match tokio::join!(as_peer, as_stranger, proof) {
            (_, _, Some(_)) => return OldMember::Successor,
            (None | Some(Inquired::Silent(_)), Some(status), _) | (Some(status), _, _) => status,
            (None, None, _) => Inquired::Silent("this machine has no credentials".into()),
        };
        match status {
            Inquired::Responded(status) if status.cluster_id == self.id => OldMember::Running {
                last: LogId { term: Term(status.term), index: Index(status.last_log_index) },
                has_leader: status.leader.is_some(),
            },
            Inquired::Responded(_) => OldMember::Silent("another cluster has its address".into()),
            Inquired::Unauthorized => OldMember::Unauthorized,
            Inquired::Silent(why) => OldMember::Silent(why),
        }
    }
}

/// The rest of a sentence about the member.
fn explain(objection: Objection) -> &'static str {
    match objection {
        Objection::HasSuccessor => {
            "already belongs to this cluster's successor; join that with an empty directory"
        }
        Objection::HasQuorum => {
            "responds, and the cluster still has a quorum; start its stopped nodes, and replace \
             the lost ones as docs/members.md describes"
        }
        Objection::MayBeNewer => {
            "may have newer writes; stop it, print the plan there too, and recover the node \
             whose last entry has the higher term, then index"
        }
        Objection::UnknownState => {
            "is running, but does not tell this machine its state; if its cluster has no \
             quorum, stop it, and recover there if it has data. To test a recovery, pass --rehearse"
        }
    }
}
