//! Whether `mmapd recover` would split the old cluster or lose another member's writes.

use std::collections::BTreeMap;

use raft::quorum::Quorum;
use raft::types::{Index, LogId, Membership, NodeId};

#[derive(Debug)]
pub struct RecoveredData {
    pub membership: Membership,
    /// The member whose data is on this machine.
    pub survivor: Option<NodeId>,
    /// The last recovered entry. Its term does not matter if it is committed.
    pub last: LogId,
    pub committed: Index,
}

/// What was found at another member's address.
#[derive(Clone, Debug)]
pub enum OldMember {
    Silent(String),
    /// A status has only the member's current term, so `last` is an upper bound.
    Running {
        last: LogId,
        has_leader: bool,
    },
    Unauthorized,
    Successor,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Objection {
    HasSuccessor,
    HasQuorum,
    MayBeNewer,
    UnknownState,
}

impl RecoveredData {
    /// The first member that rules out the recovery. The stopped survivor counts towards a quorum.
    ///
    /// A witness counts only through a member that has a leader. It votes for no node that lacks its
    /// last entry, so a node without a leader may need the recovery although the witness works.
    #[must_use]
    pub fn objection(&self, found: &BTreeMap<NodeId, OldMember>) -> Option<(NodeId, Objection)> {
        let is_quorum = Quorum::of(&self.membership).reached(false, |id| {
            self.survivor == Some(id) || matches!(found.get(&id), Some(OldMember::Running { .. }))
        });
        let why = |member: &OldMember| match *member {
            OldMember::Successor => Some(Objection::HasSuccessor),
            OldMember::Running { has_leader, .. } if has_leader || is_quorum => {
                Some(Objection::HasQuorum)
            }
            OldMember::Running { last, .. } => {
                (last.index > self.committed && last > self.last).then_some(Objection::MayBeNewer)
            }
            OldMember::Unauthorized => Some(Objection::UnknownState),
            OldMember::Silent(_) => None,
        };
        found.iter().find_map(|(id, member)| Some((*id, why(member)?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::types::Term;

    fn entry(term: u64, index: u64) -> LogId {
        LogId { term: Term(term), index: Index(index) }
    }

    /// Sets of nodes are bit masks. The data has committed entry 8, and ends at entry 10 of term 2.
    fn data(voters: u8, outgoing: u8, has_survivor: bool) -> RecoveredData {
        let ids = |set: u8| (0..4_u64).filter(|id| (set >> id) & 1 == 1).map(NodeId).collect();
        RecoveredData {
            membership: Membership {
                voters: ids(voters),
                outgoing: ids(outgoing),
                ..Membership::default()
            },
            survivor: has_survivor.then_some(NodeId(0)),
            last: entry(2, 10),
            committed: Index(8),
        }
    }

    #[test]
    fn objections_in_all_configurations_of_four_nodes() {
        let running =
            |term, index, has_leader| OldMember::Running { last: entry(term, index), has_leader };
        // Each state, with its objection if no quorum is left.
        let states = [
            (OldMember::Silent(String::new()), None),
            (OldMember::Unauthorized, Some(Objection::UnknownState)),
            (OldMember::Successor, Some(Objection::HasSuccessor)),
            (running(2, 10, true), Some(Objection::HasQuorum)),
            (running(2, 11, false), Some(Objection::MayBeNewer)),
            (running(3, 9, false), Some(Objection::MayBeNewer)),
            (running(2, 10, false), None),
            (running(2, 9, false), None),
            (running(1, 20, false), None),
            (running(3, 8, false), None),
        ];
        // Each decimal digit selects the state of one node.
        for code in 0..2000_usize {
            let has_survivor = code >= 1000;
            let others = [(1, code), (2, code / 10), (3, code / 100)];
            let others = others.map(|(id, digit)| (NodeId(id), &states[digit % 10]));
            let found = BTreeMap::from(others.map(|(id, (state, _))| (id, state.clone())));
            let runs = |id: &NodeId| matches!(found[id], OldMember::Running { .. });
            let left = found.keys().copied().filter(runs).map(|id| 1_u8 << id.0).sum::<u8>()
                + u8::from(has_survivor);
            let is_majority = |set: u8| (set & left).count_ones() > (set & !left).count_ones();
            for (voters, outgoing) in (16..=u8::MAX).map(|sets| (sets / 16, sets % 16)) {
                let is_quorum = is_majority(voters) && (outgoing == 0 || is_majority(outgoing));
                let expected = others.iter().find_map(|(id, (_, alone))| {
                    let why = if is_quorum && runs(id) { Objection::HasQuorum } else { (*alone)? };
                    Some((*id, why))
                });
                let data = data(voters, outgoing, has_survivor);
                assert_eq!(data.objection(&found), expected, "{data:?} {found:?}");
            }
        }
    }
}
