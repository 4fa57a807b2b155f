//! A node that cannot serve fails its pending requests, so that clients retry on another node.
//!
//! *A removed member* gets no more entries. It keeps running, and serves again when it is added
//! again.
//!
//! *A stalled follower* sends its clients away only if its leader has applied more. If all disks
//! stall, no other node could serve them better.
//!
//! *A stalled disk* makes a leader step down (`progress`), with requests in progress. An entry
//! that the others have committed is applied here only when the disk recovers, so its result is
//! computed in advance. An entry that was neither written nor sent can never be committed, so its
//! request can go to the next leader.
//!
//! *A blocked core* runs no ticks, and cannot notice anything. The node's watchdog does that.

use super::Core;
use super::defrag_job::{APPLY_MAX, apply_budget};
use crate::messages::{Actions, Answer};
use crate::write::{Unavailable, WriteError};
use raft::types::Index;
use state::Applied;
use wire::Resource;

/// A sync that takes this long means that the disk is stalled, and not just slow.
pub(super) const STALL_US: u64 = 3_000_000;

impl<W> Core<W> {
    #[must_use]
    pub fn unavailable(&self) -> Option<Unavailable> {
        if self.ticks - self.member_at_tick > u64::from(self.options.removed_ticks) {
            return Some(Unavailable::Removed);
        }
        if self.lags_while_displaced() {
            return Some(Unavailable::FilesDisplaced);
        }
        if !self.is_behind_leader() {
            return None;
        }
        self.stalled_on().map(|resource| match resource {
            Resource::Log => Unavailable::DiskStalled,
            Resource::Database => Unavailable::DatabaseStalled,
            Resource::Link => Unavailable::NoEntries,
        })
    }

    pub(super) fn follows(&self) -> bool {
        self.raft.leader().is_some_and(|leader| leader != self.us.node)
    }

    /// Completes or fails requests that would otherwise block on this node. Runs at every tick.
    pub(super) fn check_availability(&mut self, actions: &mut Actions<W>) {
        if self.raft.leader().is_some() || self.is_member() {
            self.member_at_tick = self.ticks;
        }
        if self.raft.is_disk_stalled() {
            self.answer_committed(actions);
        }
        if self.unavailable().is_some() {
            let waiters = self.reads.take_all();
            actions.answers.extend(waiters.map(|waiter| (waiter, Answer::NotReadable(None))));
        }
    }

    /// Answers proposals that are committed but not durable here. Their entries are applied to a
    /// batch that is then dropped, so the database never gets ahead of the durable log.
    fn answer_committed(&mut self, actions: &mut Actions<W>) {
        let upto = self.raft.commit().min(self.log.written().index);
        let is_waiting = self.proposals.has_any_up_to(upto);
        if !is_waiting || self.applied < self.commit || self.is_rebuilding() {
            return;
        }
        let mut txn = self.db.begin().preview();
        let mut outcomes = Vec::new();
        let budget = apply_budget(&self.options.limits);
        for index in (self.applied.0 + 1..=upto.0.min(self.applied.0 + APPLY_MAX)).map(Index) {
            // The entry in the files may be about to be replaced.
            let entry = self.reader.entry(index);
            let Some(entry) = entry.filter(|it| self.raft.terms().at(index) == Some(it.id.term))
            else {
                break;
            };
            let before = txn.work();
            if before >= budget {
                break;
            }
            match state::apply(&mut txn, &entry, &self.options.limits) {
                // A rollback also discards the earlier entries. An error recurs when the entry is
                // really applied.
                Ok(Some(Applied::Postponed | Applied::TooLarge)) | Err(_) => break,
                Ok(outcome) => outcomes.push((entry.id, outcome, txn.work() - before)),
            }
        }
        drop(txn);
        for (id, outcome, steps) in outcomes {
            self.answer(id, outcome, steps, actions);
        }
    }

    /// Rejects proposals from `first` on that a new leader replaced before they were written to the
    /// log.
    pub(super) fn release_unwritten(&mut self, first: Index, actions: &mut Actions<W>) {
        while let Some(gone) = self.proposals.pop_unwritten_from(first) {
            let error = WriteError::NotLeader(self.raft.leader());
            actions.answers.push((gone.waiter, Answer::failed_write(error)));
        }
    }
}
