//! Outgoing snapshot transfers. If a member rejects a snapshot, for example because its disk is
//! full, the leader retries with exponential backoff, because a snapshot is expensive for both
//! nodes and for the network between them.
//!
//! A large snapshot takes minutes. The log keeps the entries after it until its receiver has caught
//! up. Otherwise each snapshot would be too old when it arrives.

use std::collections::{BTreeMap, BTreeSet};

use super::Core;
use crate::messages::{Actions, SnapshotTransfer};
use raft::message::{Input, SnapshotMeta};
use raft::types::{Index, LogId, NodeId};
use store::StoreError;

/// Initial backoff in ticks. It starts at the second rejection, since a single one may be
/// transient.
const PAUSE: u64 = 40;
/// How often the pause doubles.
const DOUBLINGS: u32 = 5;
/// Consecutive rejections that raise an alarm.
const ALARM: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct SnapshotTransfers {
    /// Peers with a transfer in progress or in backoff.
    under_way: BTreeSet<NodeId>,
    refused: BTreeMap<NodeId, Refused>,
    /// Receivers that have not caught up yet, with the last entry of their snapshot.
    catching_up: BTreeMap<NodeId, Index>,
}

/// Consecutive rejections by one peer.
#[derive(Debug, Default)]
struct Refused {
    times: u32,
    /// The tick at which the backoff ends.
    again_at: Option<u64>,
}

impl SnapshotTransfers {
    /// Registers a transfer. Returns `false` if one is already in progress or in backoff.
    pub(super) fn begin(&mut self, to: NodeId) -> bool {
        self.under_way.insert(to)
    }

    /// Records which entry the snapshot for this peer ends with.
    pub(super) fn ends_with(&mut self, to: NodeId, last: Index) {
        self.catching_up.insert(to, last);
    }

    pub(super) fn is_under_way(&self, to: NodeId) -> bool {
        self.under_way.contains(&to)
    }

    pub(super) fn end(&mut self, to: NodeId) {
        self.under_way.remove(&to);
    }

    /// Records a rejection. Returns whether to retry immediately.
    fn refuse(&mut self, to: NodeId, tick: u64) -> bool {
        let refused = self.refused.entry(to).or_default();
        refused.times = refused.times.saturating_add(1);
        let doublings = refused.times.checked_sub(2);
        refused.again_at = doublings.map(|times| tick + (PAUSE << times.min(DOUBLINGS)));
        refused.again_at.is_none()
    }

    pub(super) fn is_alarm(&self) -> bool {
        self.refused.values().any(|refused| refused.times >= ALARM)
    }
}

impl<W> Core<W> {
    /// Sends the last checkpoint to a peer, if the peer may get it and knows its rules.
    pub(super) fn send_snapshot(
        &mut self,
        to: NodeId,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        let knows = self.known_rules(to).unwrap_or_default();
        let may_send = self.may_send_to(to) && !self.is_rebuilding();
        let pinned = if may_send { self.db.pin() } else { None };
        let pinned = pinned.filter(|pinned| pinned.state().rules <= knows);
        let Some(pinned) = pinned else {
            self.snapshot_transfers.end(to);
            return self.step_raft(Input::SnapshotSent { to, installed: None }, actions);
        };
        let state = pinned.state();
        let membership = self.raft.membership_at(state.applied.index).clone();
        let meta = SnapshotMeta { last: state.applied, membership };
        self.snapshot_transfers.begin(to);
        self.snapshot_transfers.ends_with(to, meta.last.index);
        actions.snapshots.push(SnapshotTransfer { to, term: self.raft.term(), meta, pinned });
        Ok(())
    }

    /// The index after which the log must keep entries for snapshot receivers. `droppable` is how
    /// far the log could be truncated otherwise.
    pub(super) fn transfers_need(&mut self, droppable: Index) -> Option<Index> {
        let raft = &self.raft;
        let timeout = self.options.absent_ticks;
        let matched = |id: &NodeId| {
            let (_, progress) = raft.progress().find(|(other, _)| other == id)?;
            (progress.silent_ticks < timeout).then_some(progress.matched)
        };
        self.snapshot_transfers.catching_up.retain(|id, last| {
            // `matched` reaches `last` only once the peer has installed the snapshot.
            matched(id).is_some_and(|matched| matched < droppable.max(*last))
        });
        let catching_up = self.snapshot_transfers.catching_up.iter();
        let needed = catching_up.filter_map(|(id, last)| Some(matched(id)?.max(*last))).min()?;
        self.log_leaves_disk_space().then_some(needed)
    }

    /// Handles the end of a transfer. If the peer installed the snapshot, `installed` is the last
    /// entry in it.
    pub(super) fn snapshot_sent(
        &mut self,
        to: NodeId,
        installed: Option<LogId>,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        if installed.is_some() {
            self.snapshot_transfers.refused.remove(&to);
        } else {
            self.learners.snapshot_failed(to);
        }
        self.snapshot_transfers.end(to);
        self.step_raft(Input::SnapshotSent { to, installed }, actions)
    }

    /// Handles a rejected snapshot. Raft retries as soon as it learns of the failure, so the report
    /// is delayed until the backoff ends.
    pub(super) fn snapshot_refused(
        &mut self,
        to: NodeId,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        if self.raft.is_leader() && !self.snapshot_transfers.refuse(to, self.ticks) {
            return Ok(());
        }
        self.snapshot_sent(to, None, actions)
    }

    /// Reports the failed transfers whose backoff has ended. Runs at every tick.
    pub(super) fn end_pauses(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        if self.snapshot_transfers.refused.is_empty() {
            return Ok(());
        }
        let leads = self.raft.is_leader();
        let ticks = self.ticks;
        let members = self.others();
        let is_over = |again_at: u64| !leads || ticks >= again_at;
        let mut over = Vec::new();
        for (to, refused) in &mut self.snapshot_transfers.refused {
            if refused.again_at.take_if(|again_at| is_over(*again_at)).is_some() {
                over.push(*to);
            }
        }
        // Backoff state is dropped when leadership is lost or the peer is removed.
        self.snapshot_transfers.refused.retain(|to, _| leads && members.contains(to));
        for to in over {
            self.snapshot_sent(to, None, actions)?;
        }
        Ok(())
    }
}
