//! Snapshots: for followers whose next entry is compacted away (Raft 7).
//!
//! The driver streams and installs snapshots, and this file decides when. While a snapshot is being
//! installed the log does not change: the node drops appends, which its leader resends, and does
//! not campaign.

use super::message::{Effects, Message, SnapshotMeta};
use super::progress::ReplicationState;
use super::types::{LogId, NodeId, Term};
use super::{Raft, Role};

impl Raft {
    pub(super) fn snapshot_received(
        &mut self,
        from: NodeId,
        term: Term,
        meta: SnapshotMeta,
        out: &mut Effects,
    ) {
        out.install = Some(None);
        if term < self.hard.term {
            // The sender does not lead any more, so its snapshot may be outdated. The newer leader
            // sends what is missing.
            self.send(from, Message::HeartbeatReply { read_seq: 0 });
            return;
        }
        if term > self.hard.term {
            self.become_follower(term, None, out);
        }
        self.follow(from, out);
        if meta.last.index <= self.commit {
            if let Some(held) = self.terms.at(meta.last.index) {
                assert_eq!(held, meta.last.term, "I11: a snapshot contradicts a committed entry");
            }
            let (matched, read_seq) = (self.commit, self.seen_seq);
            self.send(from, Message::Accepted { matched, read_seq });
        } else if self.installing.is_none() {
            self.installing = Some(meta.clone());
            out.install = Some(Some(meta));
        }
    }

    /// The snapshot is the durable state now. If the log has the last entry of the snapshot, the
    /// entries after it stay. Otherwise the whole log is dropped (Raft figure 13, steps 6 and 7).
    pub(super) fn snapshot_installed(&mut self, meta: SnapshotMeta) {
        assert_eq!(self.installing.take().as_ref(), Some(&meta), "only what was asked for");
        assert!(meta.last.index > self.commit, "the log did not move meanwhile");
        let SnapshotMeta { last, membership } = meta;
        let is_kept = self.terms.at(last.index) == Some(last.term);
        if is_kept {
            self.terms.compact(last);
            self.members.set_base(last.index, membership);
        } else {
            self.terms.reset(last);
            self.members.reset(membership);
        }
        self.writes.install(last.index, !is_kept);
        self.agreed = self.agreed.max(last.index);
        self.commit = last.index;
        self.published = last.index;
        self.applied = last.index;
        if let Some(leader) = self.leader() {
            let (matched, read_seq) = (last.index, self.seen_seq);
            self.send(leader, Message::Accepted { matched, read_seq });
        }
    }

    pub(super) fn snapshot_sent(
        &mut self,
        to: NodeId,
        installed: Option<LogId>,
        out: &mut Effects,
    ) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress.get_mut(&to) else { return };
        if !matches!(progress.flow, ReplicationState::Snapshot { .. }) {
            return;
        }
        if let Some(last) = installed {
            progress.probe(last.index.next());
            self.replicate(to, out);
        } else {
            progress.probe(progress.matched.next());
            progress.pause();
        }
    }
}
