//! Detects a node whose state differs. At regular indexes, all nodes send each other the digest of their
//! state. A node that finds a majority with one other digest quarantines its database.

use std::collections::BTreeMap;

use super::Core;
use super::repair::bad_database;
use crate::messages::Actions;
use raft::types::{Index, NodeId};
use store::StoreError;
use wire::Maintenance;

/// How many digests are remembered. A peer may be that many digests behind or ahead.
const DIGESTS_MAX: usize = 16;

/// How the state of this node compares with the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DigestComparison {
    Same,
    Disputed,
    Diverged,
}

#[derive(Debug, Default)]
pub(super) struct Digests {
    /// By entry and node.
    recent: BTreeMap<Index, BTreeMap<NodeId, u128>>,
    /// The index at which digests differ without a quorum for either.
    disputed: Option<Index>,
}

impl Digests {
    pub(super) fn is_disputed(&self) -> bool {
        self.disputed.is_some()
    }

    /// Forgets the digests, because this node's belong to a database that is gone.
    pub(super) fn clear(&mut self) {
        self.recent.clear();
    }

    fn record(&mut self, index: Index, node: NodeId, digest: u128) {
        self.recent.entry(index).or_default().insert(node, digest);
        while self.recent.len() > DIGESTS_MAX {
            self.recent.pop_first();
        }
    }

    fn judge(&mut self, index: Index, us: NodeId, voters: &[NodeId]) -> DigestComparison {
        let Some(all) = self.recent.get(&index) else { return DigestComparison::Same };
        let comparison = compare(all, us, voters);
        match comparison {
            DigestComparison::Same if self.disputed.is_some_and(|older| older < index) => {
                self.disputed = None
            }
            DigestComparison::Disputed => self.disputed = Some(index),
            DigestComparison::Same | DigestComparison::Diverged => {}
        }
        comparison
    }
}

impl<W> Core<W> {
    /// The next index at which digests are compared, see [`super::CoreOptions::digest_entries`]. No
    /// batch of entries may go beyond it.
    pub(super) fn next_digest_index(&self) -> Index {
        let every = self.options.digest_entries;
        Index((self.applied.0 / every + 1).saturating_mul(every))
    }

    /// Sends the digest of this node's state to all members if they compare digests at this index.
    pub(super) fn send_digest(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        let index = self.applied;
        if !index.0.is_multiple_of(self.options.digest_entries) {
            return Ok(());
        }
        let digest = state::fingerprint(self.db.state());
        for to in self.others() {
            actions.packets.push(self.maintenance_packet(
                to,
                Maintenance::Digest { index, digest },
                Vec::new(),
            ));
        }
        self.compare_digest(index, self.us.node, digest, actions)
    }

    /// Records the digest of a peer or of this node, and acts on the comparison.
    pub(super) fn compare_digest(
        &mut self,
        index: Index,
        node: NodeId,
        digest: u128,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        if !index.0.is_multiple_of(self.options.digest_entries) {
            return Ok(());
        }
        self.digests.record(index, node, digest);
        let comparison = self.digests.judge(index, self.us.node, &self.raft.membership().voters);
        actions.measured.digest_mismatches += u64::from(comparison != DigestComparison::Same);
        if comparison == DigestComparison::Diverged {
            let why = format!("this node's state differs from the majority's after entry {index}");
            self.rebuild_database(bad_database("state", why), actions)?;
        }
        Ok(())
    }
}

/// Compares this node's digest with those of others. Only voters count for the majority, but a
/// learner also learns that its state is wrong.
fn compare(all: &BTreeMap<NodeId, u128>, us: NodeId, voters: &[NodeId]) -> DigestComparison {
    let Some(own) = all.get(&us) else { return DigestComparison::Same };
    let quorum = voters.len() / 2 + 1;
    let mut against: BTreeMap<u128, usize> = BTreeMap::new();
    for (node, digest) in all {
        if digest != own {
            *against.entry(*digest).or_default() += usize::from(voters.contains(node));
        }
    }
    if against.values().any(|count| *count >= quorum) {
        DigestComparison::Diverged
    } else if against.is_empty() {
        DigestComparison::Same
    } else {
        DigestComparison::Disputed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_against_it_makes_a_node_give_up() {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        let digests = |all: &[(u64, u128)]| {
            all.iter().map(|(id, digest)| (NodeId(*id), *digest)).collect::<BTreeMap<_, _>>()
        };
        for (all, voters, want, why) in [
            (&[(2, 9), (3, 9)][..], &[1, 2, 3][..], DigestComparison::Same, "we are not there yet"),
            (&[(1, 7), (2, 7)], &[1, 2, 3], DigestComparison::Same, "equal"),
            (&[(1, 7), (2, 9)], &[1, 2, 3], DigestComparison::Disputed, "one against one"),
            (&[(1, 7), (2, 9), (3, 9)], &[1, 2, 3], DigestComparison::Diverged, "two of three"),
            (&[(1, 7), (2, 9), (3, 8)], &[1, 2, 3], DigestComparison::Disputed, "no two agree"),
            (
                &[(1, 7), (2, 7), (3, 8)],
                &[1, 2, 3],
                DigestComparison::Disputed,
                "the other is wrong",
            ),
            (
                &[(1, 7), (2, 9), (3, 9)],
                &[1, 2, 3, 4, 5],
                DigestComparison::Disputed,
                "two of five",
            ),
            (&[(9, 7), (2, 9), (3, 9)], &[1, 2, 3], DigestComparison::Same, "only others speak"),
            (
                &[(1, 7), (8, 9), (9, 9)],
                &[1, 2, 3],
                DigestComparison::Disputed,
                "learners do not count",
            ),
        ] {
            assert_eq!(compare(&digests(all), NodeId(1), &ids(voters)), want, "{why}");
        }
    }
}
