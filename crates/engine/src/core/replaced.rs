//! Committed entries that a majority lost, and that one node still has.
//!
//! That node must not follow the others, which have replaced the entries. So it exits and keeps its
//! files (`StoreError::Replaced`). An operator may look at any node, so the node notifies the
//! others first, and does nothing else for about a second. Each of them raises an alarm, which
//! names the node and the entries, and records them in a marker file beside its database. The alarm
//! ends when an operator has removed the member or given it another data directory.

use std::collections::BTreeMap;

use super::Core;
use super::ending::{Cause, Ending};
use crate::data_dir::Marker;
use crate::messages::{Actions, Replaced};
use raft::types::{Index, Membership, NodeId, Rules};
use store::disk::marker::{read_marker, write_marker};
use store::{Db, Disk, StoreError};
use wire::Maintenance;

/// The suffix of the marker file.
const MARKER: &str = Marker::Replaced.extension();

/// What members reported about their entries, with the incarnation of the data directory that
/// contains them, if the cluster knew it.
#[derive(Debug, Default)]
pub(super) struct Reports(BTreeMap<NodeId, (Option<u64>, Replaced)>);

impl Reports {
    /// Loads the reports from the marker file.
    pub(super) fn load(disk: &dyn Disk, db: &Db) -> Self {
        let noted = read_marker(disk, &db.beside(MARKER)).unwrap_or_else(|error| {
            telemetry::log!(ERROR, %error, "cannot read the record of replaced committed entries");
            None
        });
        Self(noted.as_deref().map(decode).unwrap_or_default())
    }

    /// The reports that no operator has dealt with yet.
    fn open(&self, membership: &Membership) -> impl Iterator<Item = Replaced> {
        let is_open = |node, incarnation: &Option<u64>| {
            let known = membership.incarnations.get(node);
            membership.members().contains(node)
                && (incarnation.is_none() || known == incarnation.as_ref())
        };
        self.0
            .iter()
            .filter(move |(node, (incarnation, _))| is_open(*node, incarnation))
            .map(|(_, it)| it.1)
    }

    fn encode(&self) -> Vec<u8> {
        let numbers = self.0.values().flat_map(|(incarnation, it)| {
            [
                it.node.0,
                it.first.0,
                it.last.0,
                u64::from(incarnation.is_some()),
                incarnation.unwrap_or_default(),
            ]
        });
        numbers.flat_map(u64::to_le_bytes).collect()
    }
}

fn decode(bytes: &[u8]) -> BTreeMap<NodeId, (Option<u64>, Replaced)> {
    let (numbers, _) = bytes.as_chunks::<8>();
    let numbers: Vec<u64> = numbers.iter().copied().map(u64::from_le_bytes).collect();
    let (reports, _) = numbers.as_chunks::<5>();
    let report = |[node, first, last, has_incarnation, incarnation]: &[u64; 5]| {
        let node = NodeId(*node);
        let it = Replaced { node, first: Index(*first), last: Index(*last) };
        (node, ((*has_incarnation != 0).then_some(*incarnation), it))
    };
    reports.iter().map(report).collect()
}

impl<W> Core<W> {
    /// Committed entries that the cluster has replaced, by the member that still has them.
    #[must_use]
    pub fn replaced(&self) -> Vec<Replaced> {
        self.reports.open(self.raft.membership()).chain(self.own_replaced()).collect()
    }

    fn own_replaced(&self) -> Option<Replaced> {
        let Some(Ending { cause: Cause::Replaced { first, last }, .. }) = self.ending else {
            return None;
        };
        Some(Replaced { node: self.us.node, first, last })
    }

    /// Starts the countdown to exit. The cluster has replaced this node's entries from `first` on,
    /// which were committed up to `last`.
    pub(super) fn end_replaced(&mut self, first: Index, last: Index, actions: &mut Actions<W>) {
        self.begin_ending(Cause::Replaced { first, last });
        telemetry::log!(ERROR, %first, %last, "these entries were committed, and the other nodes have replaced them: this node \
         notifies them and exits");
        self.report_replaced(actions);
    }

    pub(super) fn report_replaced(&self, actions: &mut Actions<W>) {
        let Some(Replaced { first, last, .. }) = self.own_replaced() else { return };
        for to in self.others() {
            // Nodes of version 0.1.0 do not know this message and would close the stream.
            if self.known_rules(to) != Some(Rules::FIRST) {
                actions.packets.push(self.maintenance_packet(
                    to,
                    Maintenance::Replaced { first, last },
                    Vec::new(),
                ));
            }
        }
    }

    /// Records the report of a member that ends because its entries were replaced.
    pub(super) fn note_replaced(
        &mut self,
        node: NodeId,
        (first, last): (Index, Index),
    ) -> Result<(), StoreError> {
        let incarnation = self.raft.membership().incarnations.get(&node).copied();
        let report = (incarnation, Replaced { node, first, last });
        if self.reports.0.insert(node, report) == Some(report) {
            return Ok(());
        }
        telemetry::log!(ERROR, %node, %first, %last, "a node has exited because committed entries that it holds were replaced: a majority \
         had lost them. Do not empty its directory before they are saved");
        write_marker(&*self.disk, &self.db.beside(MARKER), &self.reports.encode())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_open_until_the_member_is_removed_or_has_another_folder() {
        let node = NodeId(2);
        let it = Replaced { node, first: Index(5), last: Index(9) };
        let reports = Reports([(node, (Some(7), it))].into());
        let reports = Reports(decode(&reports.encode()));
        for (members, incarnation, is_open) in
            [(&[1, 2][..], 7, true), (&[1, 2], 8, false), (&[1], 7, false)]
        {
            let membership = Membership {
                voters: members.iter().copied().map(NodeId).collect(),
                incarnations: [(node, incarnation)].into(),
                ..Membership::default()
            };
            let open: Vec<Replaced> = reports.open(&membership).collect();
            assert_eq!(
                open,
                if is_open { vec![it] } else { vec![] },
                "{members:?}, incarnation {incarnation}"
            );
        }
    }
}
