//! Applies entries that are committed and durable here, and answers the clients.

use super::Core;
use super::checkpoints::Usage;
use super::defrag_job::{APPLY_BATCH, APPLY_MAX, IsReady, apply_batch, apply_budget};
use crate::messages::{Actions, Answer, Now};
use crate::write::WriteError;
use raft::message::Input;
use raft::types::{Index, LogId};
use store::StoreError;

/// The smallest batch that is read from the log while entries are costly.
const BATCH_MIN: u64 = 16;
/// For this many ticks after a costly entry or a slow step, threads that serve connections apply no
/// entries.
const COSTLY_TICKS: u64 = 40;

/// Tells the core, which reads no clock, that a step is taking too long. Waiting for a page counts
/// as no work, so with a cold cache a few hundred entries could outlast the election timeout.
///
/// It is asked between entries. It cannot interrupt a large entry, or the prefetch of a group.
pub trait StepTimer: Send + std::fmt::Debug {
    /// Whether the step that began at `start` must yield. The result changes no replicated state.
    fn is_overdue(&mut self, start: Now) -> bool;
}

/// The error for a committed entry that the log does not have.
pub(super) fn unreadable(index: Index) -> StoreError {
    StoreError::Corrupt {
        file: "the log".into(),
        what: "entry",
        offset: 0,
        why: format!("entry {index} is committed but cannot be read"),
    }
}

impl<W> Core<W> {
    /// Limits the duration of steps. Without a timer, only their work is limited.
    pub fn set_step_timer(&mut self, timer: Box<dyn StepTimer>) {
        self.step_timer = Some(timer);
    }

    /// Applies entries that are committed and locally durable, and responds to their clients. It
    /// yields after a number of entries, an amount of work or some time, so that ticks and packets
    /// get a turn.
    pub(super) fn apply(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        let end = Index(self.applied.0 + APPLY_MAX);
        let start = self.applied;
        let batch =
            self.yielded_after.take().map_or(APPLY_BATCH, |it| it.clamp(BATCH_MIN, APPLY_BATCH));
        let mut budget = apply_budget(&self.options.limits);
        let costly = budget / 4;
        while self.can_apply() && self.applied < end && budget > 0 {
            let upto = Index(self.applied.0 + batch).min(end).min(self.commit);
            let upto =
                self.page_reads.before_waiting(self.applied, upto).min(self.next_digest_index());
            let upto = self.damaged_ahead().map_or(upto, |first| upto.min(first.prev()));
            let upto = self.keep_unread_changes(upto);
            let limits = &self.options.limits;
            let mut is_overdue = false;
            let is_enough = &mut |work| {
                is_overdue = self.step_timer.as_mut().is_some_and(|it| it.is_overdue(self.now));
                is_overdue || work >= budget
            };
            let is_ready: IsReady<'_> =
                &|base, entry, request| self.page_reads.is_ready(base, entry, request, limits);
            let outcomes =
                match apply_batch(&mut self.db, &self.reader, upto, limits, is_ready, is_enough) {
                    Ok(outcomes) => outcomes.ok_or_else(|| unreadable(self.applied.next()))?,
                    Err(error @ StoreError::Corrupt { .. }) => {
                        return self.rebuild_database(error, actions);
                    }
                    Err(error) => return Err(error),
                };
            if is_overdue {
                budget = 0;
                self.costly_until_tick = self.ticks + COSTLY_TICKS;
            }
            let Some(upto) = outcomes.last().map(|(id, ..)| id.index) else {
                self.read_pages_of_next(actions);
                break;
            };
            actions.measured.applied += upto.0 - self.applied.0;
            self.applied = upto;
            if outcomes.iter().any(|(_, applied, _)| applied.is_none()) {
                self.note_members()?;
            }
            for (id, applied, steps) in outcomes {
                budget = budget.saturating_sub(steps);
                actions.measured.steps += steps;
                if let Some(state::Applied::Swept { more }) = &applied {
                    self.sweep_state.more = *more;
                    self.sweep_state.round.note_sweep(*more);
                } else {
                    self.sweep_state.round.note_other_entry(steps);
                    if steps > costly {
                        self.costly_until_tick = self.ticks + COSTLY_TICKS;
                    }
                }
                self.answer(id, applied, steps, actions);
            }
            // A node that rebuilds its database applies entries for the second time, and the
            // protocol already knows about them.
            if upto > self.raft.applied() {
                self.step_raft(Input::Applied { index: upto }, actions)?;
            }
            self.send_digest(actions)?;
        }
        self.read_pages_ahead(actions);
        if budget == 0 {
            self.yielded_after = Some(self.applied.0.saturating_sub(start.0));
            self.send_heartbeats(actions)?;
        }
        if self.is_rebuilding() {
            return Ok(());
        }
        self.advance_defrag();
        let answer = self.confirmed_read();
        let readable = self.reads.take_readable(self.applied);
        actions.answers.extend(readable.map(|waiter| (waiter, answer.clone())));
        Ok(())
    }

    /// Starts a round of heartbeats after a long step. A step passes only one tick however long it
    /// took, so the regular heartbeats fall behind the clocks of faster followers.
    pub(super) fn send_heartbeats(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        if !self.raft.is_leader() {
            return Ok(());
        }
        let token = self.reads.next_token();
        self.step_raft(Input::Read { token }, actions)
    }

    /// Ends the next batch before any entry that trims the history. If the batch starts with such
    /// an entry, saves the current snapshot for the watches first.
    fn keep_unread_changes(&self, upto: Index) -> Index {
        if !self.backlog.has_reader() {
            return upto;
        }
        let trims =
            |index| self.reader.entry(Index(index)).is_some_and(|it| state::trims_history(&it));
        if trims(self.applied.0 + 1) && !self.is_rebuilding() {
            self.backlog.offer(state::View::new(self.db.published().snapshot()));
        }
        (self.applied.0 + 2..=upto.0)
            .find(|index| trims(*index))
            .map_or(upto, |index| Index(index - 1))
    }

    /// Is there an entry that can be applied now?
    pub(super) fn can_apply(&self) -> bool {
        self.applied < self.commit
            && self.rebuild.has_usable_database()
            && !self.page_reads.is_waiting(self.applied.next())
            && !self.is_ahead_of_the_disk()
            && self.damaged_ahead() != Some(self.applied.next())
    }

    /// Whether applying must wait for the running checkpoint. Until it finishes, memory holds new
    /// changes, its unwritten pages, and pages pinned by slow readers. To bound that, committed
    /// entries wait in the log. The limit that includes pinned pages is higher, because finishing
    /// the checkpoint does not free them.
    pub(super) fn is_ahead_of_the_disk(&self) -> bool {
        self.checkpoints.is_ahead(Usage::from(&self.db))
    }

    /// Will entries soon wait for the running checkpoint, unless it writes faster?
    #[must_use]
    pub fn is_checkpoint_late(&self) -> bool {
        self.checkpoints.is_late(Usage::from(&self.db))
    }

    pub(super) fn answer(
        &mut self,
        id: LogId,
        applied: Option<state::Applied>,
        steps: u64,
        actions: &mut Actions<W>,
    ) {
        while let Some(proposal) = self.proposals.pop_up_to(id.index) {
            let answer = if proposal.id == id {
                let latency = self.now.mono_us.saturating_sub(proposal.since_us);
                actions.measured.commit_latency_us.push(latency);
                // The only clients that wait for an entry without a command are those that change
                // the membership.
                match applied.clone() {
                    Some(applied) => Answer::Write { result: Ok(applied), steps },
                    None => Answer::Changed(Ok(id.index)),
                }
            } else {
                // Another entry was committed at this index, so this proposal never will be.
                Answer::failed_write(WriteError::NotLeader(self.raft.leader()))
            };
            actions.answers.push((proposal.waiter, answer));
        }
    }
}
