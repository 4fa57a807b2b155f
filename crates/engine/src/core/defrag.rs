//! Defragmentation: a new file is written beside the old one while entries are still being applied,
//! and then replaces it.
//!
//! The job copies the newest snapshot, applies to the copy what this node has applied meanwhile,
//! and returns the copy when it has nearly caught up. The node applies the rest, a few entries in
//! each step. When both databases have the same state, including digest and chain, the copy
//! replaces the database. Until then the log keeps everything after the snapshot; afterwards it
//! keeps, as always, everything after the last checkpoint but one.
//!
//! When the node stops, the job ends at its next piece. After a crash, the next start removes the
//! unfinished file.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::Core;
use super::defrag_job::{
    APPLY_BATCH, DefragDone, DefragError, DefragJob, Defragmented, apply_batch, apply_budget,
};
use crate::messages::{Actions, Answer, Garbage};
use raft::types::Index;
use store::db::discard;
use store::{Db, StoreError, unless_full};

/// Entries that one step applies to the copy. If the step has applied many entries to the database,
/// it applies twice as many to the copy instead.
const SWAP_SLICE: u64 = 128;
/// Ticks until a repair that ran out of space begins again. Each attempt may write a whole database.
const REWRITE_RETRY_TICKS: u64 = 1200;

#[derive(Debug)]
pub(super) struct Defrag<W> {
    /// `None` if the node started the defragmentation itself to repair on-disk corruption.
    waiter: Option<W>,
    since_us: u64,
    /// The log has to keep the entries after this one.
    after: Index,
    /// The last entry that the job may apply to the copy, because it is applied here.
    applied: Arc<AtomicU64>,
    /// The generation of the copied database. If another file has replaced that database, the copy
    /// is useless.
    generation: u64,
    /// The scrubber found corruption in the database, so the copy may contain it.
    distrusted: bool,
    /// The copy, once the job has returned it.
    copy: Option<Box<Db>>,
    path: PathBuf,
}

/// Responds to the client that requested the defragmentation, if any.
fn answer<W>(
    waiter: Option<W>,
    outcome: Result<Defragmented, DefragError>,
    actions: &mut Actions<W>,
) {
    actions.answers.extend(waiter.map(|waiter| (waiter, Answer::Defragmented(outcome))));
}

impl<W> Core<W> {
    /// Starts a defragmentation unless one is running.
    pub(super) fn begin_defrag(&mut self, waiter: Option<W>, actions: &mut Actions<W>) {
        if self.defrag.is_some() {
            return answer(waiter, Err(DefragError::Busy), actions);
        }
        let copying = self.db.begin_defragment();
        let applied = Arc::new(AtomicU64::new(self.applied.0));
        self.defrag = Some(Defrag {
            waiter,
            since_us: self.now.mono_us,
            after: copying.applied().index,
            applied: Arc::clone(&applied),
            generation: self.db.generation(),
            distrusted: false,
            copy: None,
            path: copying.path().to_owned(),
        });
        actions.defrag = Some(DefragJob {
            limits: self.options.limits,
            copying,
            disk: Arc::clone(&self.disk),
            log: self.reader.clone(),
            applied,
            dirty_max: self.options.checkpoint_dirty_bytes,
        });
    }

    /// Handles the end of the job.
    pub(super) fn defragmented(
        &mut self,
        done: DefragDone,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        match done.copy {
            Ok(copy) => {
                if let Some(defrag) = &mut self.defrag {
                    defrag.copy = Some(copy);
                }
                Ok(())
            }
            Err(why) => {
                let Some(defrag) = self.defrag.take() else { return Ok(()) };
                self.defrag_failed(defrag.waiter, why, actions)
            }
        }
    }

    fn defrag_failed(
        &mut self,
        waiter: Option<W>,
        why: DefragError,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        match (waiter, why) {
            (None, DefragError::Damaged(why)) => return self.cannot_rewrite(why, actions),
            (None, DefragError::NoSpace) => {
                telemetry::log!(
                    WARN,
                    "the disk is too full to rewrite the corrupt database; retrying"
                );
                self.findings.rewrite_database_at(self.ticks + REWRITE_RETRY_TICKS);
            }
            (waiter, why) => answer(waiter, Err(why), actions),
        }
        Ok(())
    }

    /// Records that the copy may contain corruption, so that it does not replace the database.
    pub(super) fn distrust_copy(&mut self) {
        if let Some(defrag) = &mut self.defrag {
            defrag.distrusted = true;
        }
    }

    /// The log has to keep the entries after this one.
    pub(super) fn defrag_needs(&self) -> Option<Index> {
        self.defrag.as_ref().map(|defrag| defrag.after)
    }

    /// Is a copy about to replace the database?
    pub(super) fn is_swapping(&self) -> bool {
        self.defrag.as_ref().is_some_and(|defrag| defrag.copy.is_some())
    }

    /// A received snapshot makes the copy useless, so the swap waits for its installation.
    pub(super) fn can_swap(&self) -> bool {
        self.is_swapping() && self.arrived_snapshot.is_none()
    }

    pub(super) fn is_copying(&self) -> bool {
        self.defrag.as_ref().is_some_and(|defrag| defrag.copy.is_none())
    }

    /// Allows the job to apply the entries that are applied here.
    pub(super) fn advance_defrag(&self) {
        if let Some(defrag) = &self.defrag {
            defrag.applied.store(self.applied.0, Ordering::Release);
        }
    }

    /// Applies some missing entries to the copy, and replaces the database with it when nothing is
    /// missing. The copy also catches up while a checkpoint keeps the database in place. Otherwise
    /// the backlog would grow too large for one step.
    pub(super) fn swap_defragmented(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        if !self.can_swap() {
            return Ok(());
        }
        let Some(mut defrag) = self.defrag.take() else { return Ok(()) };
        let Some(mut copy) = defrag.copy.take() else { return Ok(()) };
        let gone =
            defrag.generation != self.db.generation() || defrag.distrusted || self.is_rebuilding();
        let refusal = if gone {
            Some(DefragError::Superseded)
        } else {
            let most = SWAP_SLICE.max(2 * actions.measured.applied);
            let upto = self.applied.0.min(copy.state().applied.index.0 + most);
            // The copy must gain on the database, however costly the entries are.
            let mut budget = apply_budget(&self.options.limits) + actions.measured.steps;
            while copy.state().applied.index.0 < upto && budget > 0 {
                let next = upto.min(copy.state().applied.index.0 + APPLY_BATCH);
                let limits = &self.options.limits;
                let is_enough = &mut |work| work >= budget;
                let outcomes = apply_batch(
                    &mut copy,
                    &self.reader,
                    Index(next),
                    limits,
                    &|_, _, _| true,
                    is_enough,
                )?
                .ok_or_else(|| super::apply::unreadable(copy.state().applied.index.next()))?;
                budget = budget.saturating_sub(outcomes.iter().map(|(.., steps)| steps).sum());
            }
            if budget == 0 {
                self.send_heartbeats(actions)?;
            }
            if copy.state().applied.index < self.applied || self.checkpoints.is_running() {
                defrag.copy = Some(copy);
                self.defrag = Some(defrag);
                return Ok(());
            }
            if copy.state() != self.db.state() {
                Some(DefragError::Differs)
            } else if self.check_displaced() {
                Some(DefragError::Displaced)
            } else {
                None
            }
        };
        let Defrag { waiter, since_us, path, .. } = defrag;
        if let Some(why) = refusal {
            actions.garbage.push(Garbage::Db(copy));
            unless_full(discard(&*self.disk, &path))?;
            answer(waiter, Err(why), actions);
            return Ok(());
        }
        let before_bytes = self.db.size_bytes();
        let Some(old) = unless_full(self.db.adopt(*copy))? else {
            unless_full(discard(&*self.disk, &path))?;
            return self.defrag_failed(waiter, DefragError::NoSpace, actions);
        };
        actions.garbage.push(Garbage::Db(Box::new(old)));
        actions.measured.defrag_us = Some(self.now.mono_us.saturating_sub(since_us));
        let defragmented = Defragmented {
            before_bytes,
            after_bytes: self.db.size_bytes(),
            live_bytes: self.db.live_bytes(),
            revision: self.db.state().revision,
        };
        answer(waiter, Ok(defragmented), actions);
        Ok(())
    }
}
