//! Two histories of one cluster, after a majority has lost entries that it had acknowledged.
//!
//! A follower whose history differs from its leader's may have the last copy of acknowledged writes.
//! So it exits and keeps its files (`StoreError::Replaced`). It cannot tell which side was rolled
//! back, because either side can win an election.
//!
//! A follower compares the leader's entries with its log, or a snapshot's [`Landmarks`] with its log and
//! its own landmarks. A rolled-back majority can reuse a term, so each leader's first entry contains a
//! random number of its process. Only proof counts: a follower that is older than a snapshot's
//! landmarks installs it.
//!
//! An operator may look at any node, so the follower notifies the others first, and does nothing else
//! for about a second. Each of them raises an alarm, which names the node and the entries, and records
//! them in a marker file beside its database. The alarm ends when an operator has removed the member or
//! given it another data directory.

use std::collections::BTreeMap;

use super::Core;
use super::ending::{Cause, Ending};
use crate::data_dir::Marker;
use crate::messages::{Actions, Replaced};
use raft::message::EntryRun;
use raft::types::{Index, LogId, Membership, NodeId, Term};
use state::Landmarks;
use store::disk::marker::read_marker;
use store::log::frame::Verified;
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
        self.replaced_members.open(self.raft.membership()).chain(self.own_replaced()).collect()
    }

    pub(super) fn own_replaced(&self) -> Option<Replaced> {
        let Some(Ending { cause: Cause::Replaced { first, last }, .. }) = self.ending else {
            return None;
        };
        Some(Replaced { node: self.us.node, first, last })
    }

    /// Checks a received append against this log, before Raft sees it. Returns the first entry that is
    /// known to differ, and the last committed one from there on.
    pub(super) fn conflicting_entries(
        &self,
        term: Term,
        prev: LogId,
        entries: &EntryRun,
        frames: &Verified<'_>,
    ) -> Option<(Index, Index)> {
        if term < self.raft.term() {
            return None; // Raft rejects the append
        }
        // Raft takes entries with one term and index for equal. A rolled-back majority can reuse a
        // term, and then only the chain differs. The commit index does not limit this check, because
        // the histories may have forked long before the entry that reveals it.
        let fork = self.reader.first_fork(prev, frames);
        let first = fork.or_else(|| self.committed_conflict(prev, entries))?;
        Some((first, self.raft.commit().max(first)))
    }

    /// The first committed entry that has another term in the leader's log. Raft would truncate it.
    fn committed_conflict(&self, prev: LogId, entries: &EntryRun) -> Option<Index> {
        let ours = self.raft.terms();
        let commit = self.raft.commit();
        let runs = [prev].into_iter().chain(entries.terms.iter().copied());
        let ends = entries.terms.iter().map(|run| run.index).chain([entries.last.next()]);
        let mut theirs = runs.zip(ends).flat_map(|(run, end)| {
            (run.index.0..end.0.min(commit.0 + 1)).map(move |index| (Index(index), run.term))
        });
        let other = theirs.find(|(index, term)| ours.at(*index).is_some_and(|own| own != *term));
        other.map(|(first, _)| first)
    }

    /// Like [`Self::conflicting_entries`], for a snapshot from the leader of `term`.
    pub(super) fn conflicting_snapshot(
        &self,
        term: Term,
        theirs: &Landmarks,
    ) -> Option<(Index, Index)> {
        if term < self.raft.term() {
            return None; // Raft rejects the snapshot
        }
        let terms = self.raft.terms();
        let commit = self.raft.commit();
        // A corrupt database proves nothing, and the snapshot is its repair.
        let applied = Landmarks::of(&self.db.published().snapshot()).ok();
        let in_database = applied.and_then(|ours| ours.first_conflict(theirs));
        let in_log = theirs.iter().filter(|it| match terms.at(it.id.index) {
            Some(own) if own == it.id.term => {
                self.log.chain_at(it.id.index).is_some_and(|chain| chain != it.chain)
            }
            Some(_) => it.id.index <= commit,
            None => false,
        });
        let own = terms.runs().iter().copied().chain(terms.id_at(commit));
        let of_other_terms = own.filter(|id| id.index <= commit && theirs.contradicts(*id));
        let first = in_log.map(|it| it.id).chain(of_other_terms).map(|id| id.index);
        let first = first.chain(in_database).min()?;
        Some((first, commit.max(first)))
    }

    /// Starts the countdown to exit, for the entries that conflict with the leader's.
    pub(super) fn end_replaced(&mut self, first: Index, last: Index, actions: &mut Actions<W>) {
        self.begin_ending(Cause::Replaced { first, last });
        telemetry::log!(ERROR, %first, %last, "these entries differ from the leader's; notifying the other nodes and exiting");
        self.report_replaced(actions);
    }

    pub(super) fn report_replaced(&self, actions: &mut Actions<W>) {
        let Some(Replaced { first, last, .. }) = self.own_replaced() else { return };
        for to in self.others() {
            let report = Maintenance::Replaced { first, last };
            actions.packets.push(self.maintenance_packet(to, report, Vec::new()));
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
        if self.replaced_members.0.insert(node, report) == Some(report) {
            return Ok(());
        }
        telemetry::log!(ERROR, %node, %first, %last, "a node has exited because the cluster has two histories; keep every node's directory");
        self.save_marker(Marker::Replaced, self.replaced_members.encode())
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
