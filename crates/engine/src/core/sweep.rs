//! The leader proposes to remove what has expired. What exactly is removed is decided when the
//! entry is applied, so all nodes remove the same.

use std::collections::VecDeque;

use super::Core;
use super::sweep_rounds::Round;
use crate::messages::Actions;
use raft::types::{EntryKind, Index};
use state::{Command, Request, Sweep, rules};
use store::{StoreError, Tree};

/// A full disk keeps 1/`FULL_DISK_PART` of the history, and outcomes for that part of their time.
const FULL_DISK_PART: u64 = 16;
/// Above this size, the history is also limited to the remaining free space.
const HISTORY_MIN: u64 = 64 << 20;

/// Only entries store the replicated clock. While something can expire, an idle leader writes one this
/// often, so that a crash of all nodes prolongs TTLs by no more than this.
const CLOCK_INTERVAL_MS: u64 = 120_000;

#[derive(Debug, Default)]
pub(super) struct SweepState {
    /// The newest sweep entry.
    proposed: Index,
    /// The last sweep has not removed everything that is due.
    pub(super) more: bool,
    pub(super) round: Round,
    /// A lack of space has shortened the time for which outcomes are kept.
    shortens_outcomes: bool,
    ages: Ages,
    /// The newest sweep trims the history for its size.
    trims_for_size: bool,
    /// The newest revision that was dropped for that reason.
    trimmed: u64,
}

/// The age of a change is known to 1/`AGE_STEPS` of `storage.history_age`.
const AGE_STEPS: u64 = 64;

/// Samples of (monotonic time, revision). Revisions found at startup count as new, so the history
/// is never shorter than configured.
#[derive(Debug, Default)]
struct Ages(VecDeque<(u64, u64)>);

impl Ages {
    /// Records the current revision. Returns the first one that may be younger than `age_us`.
    fn young(&mut self, now_us: u64, revision: u64, age_us: u64) -> u64 {
        let since = |(at_us, _): &(u64, u64)| now_us.saturating_sub(*at_us);
        if self.0.back().is_none_or(|last| since(last) >= age_us / AGE_STEPS) {
            self.0.push_back((now_us, revision));
        }
        while self.0.get(1).is_some_and(|second| since(second) >= age_us) {
            self.0.pop_front();
        }
        self.0.front().filter(|first| since(first) >= age_us).map_or(0, |(_, old)| old + 1)
    }
}

/// The time for which to keep outcomes that take `bytes`. It falls with the `free` space, once that is less.
fn shortened(min_ms: u64, bytes: u64, free: u64) -> u64 {
    let scaled = u128::from(min_ms) * u128::from(free) / u128::from(bytes.max(1));
    u64::try_from(scaled).unwrap_or(u64::MAX).clamp(min_ms / FULL_DISK_PART, min_ms)
}

/// How much history the leader keeps.
#[derive(Clone, Copy, Debug)]
pub struct HistoryLimits {
    pub events: u64,
    pub bytes: u64,
    /// Changes younger than this are exempt from `events`.
    pub age_us: u64,
}

impl<W> Core<W> {
    /// Replaces the limits that the core was created with.
    pub fn limit_history(&mut self, limits: HistoryLimits) {
        self.options.sweep.history_events = limits.events;
        self.options.sweep.history_bytes = limits.bytes;
        self.options.history_age_us = limits.age_us;
    }

    /// Has this node, as the leader, dropped changes that are younger than `storage.history_age`?
    #[must_use]
    pub fn is_history_short(&self) -> bool {
        let SweepState { ages, trimmed, .. } = &self.sweep_state;
        self.options.history_age_us > 0 && ages.0.front().is_some_and(|(_, old)| trimmed > old)
    }

    /// How large the history may be now.
    fn history_limit(&self) -> u64 {
        let configured = self.options.sweep.history_bytes;
        if self.is_disk_full() {
            // Deleted values stay in the history, so only trimming it frees their pages.
            return configured.min(HISTORY_MIN) / FULL_DISK_PART;
        }
        if self.db.state().history_bytes <= HISTORY_MIN {
            return configured;
        }
        configured.min(self.db.free_space().max(HISTORY_MIN))
    }

    /// How long outcomes are kept now, whatever their size.
    fn outcome_min_ms(&self) -> Option<u64> {
        let state = self.db.state();
        let sweep = &self.options.sweep;
        if state.rules < rules::YOUNG_OUTCOMES {
            return None;
        }
        let configured = sweep.idempotency_min_ms?;
        if state.session_bytes <= sweep.idempotency_bytes {
            return Some(configured);
        }
        let free = if self.is_disk_full() { 0 } else { self.db.free_space() };
        Some(shortened(configured, state.session_bytes, free))
    }

    /// Logs when sweeps begin to evict outcomes early.
    fn note_outcome_min(&mut self, min_ms: Option<u64>) {
        let is_short = min_ms.is_some() && min_ms < self.options.sweep.idempotency_min_ms;
        if is_short && !self.sweep_state.shortens_outcomes {
            telemetry::log!(
                WARN,
                kept_ms = min_ms,
                "idempotency results are evicted early, so a late retry may be applied twice: \
                 free disk space"
            );
        }
        self.sweep_state.shortens_outcomes = is_short;
    }

    /// Proposes a round of sweeps if something is due. Only one round is in progress at a time.
    pub(super) fn sweep_when_due(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        let now_us = self.now.mono_us;
        let age_us = self.options.history_age_us;
        let young = self.sweep_state.ages.young(now_us, self.db.state().revision, age_us);
        if !self.raft.is_leader() {
            self.sweep_state.proposed = Index(0);
            self.sweep_state.more = false;
            self.sweep_state.round = Round::default();
            return Ok(());
        }
        // An earlier leader's entries may already remove the data that is due. Waiting for clients'
        // entries too would let them starve the sweeps.
        let has_inherited = self.can_apply() && self.db.state().applied.term < self.raft.term();
        let is_not_ready = self.is_rebuilding() || self.is_below_floor();
        if self.applied < self.sweep_state.proposed || has_inherited || is_not_ready {
            return Ok(());
        }
        self.sweep_state.more = false;
        if std::mem::take(&mut self.sweep_state.trims_for_size) {
            let was_short = self.is_history_short();
            self.sweep_state.trimmed = self.db.state().compact_revision;
            if self.is_history_short() && !was_short {
                telemetry::log!(
                    WARN,
                    limit = self.history_limit(),
                    "changes younger than storage.history_age were dropped: raise \
                     storage.history_bytes, or free disk space"
                );
            }
        }
        let young = (age_us > 0).then_some(young);
        // Clients that had no leader get time to renew their leases.
        let expire = self.clock.is_running(now_us);
        let history_bytes = self.history_limit();
        let idempotency_min_ms = self.outcome_min_ms();
        let sweep =
            Sweep { expire, young, history_bytes, idempotency_min_ms, ..self.options.sweep };
        let now_ms = self.clock.for_entry(now_us);
        let snapshot = self.db.published().snapshot();
        let saves_clock = now_ms - self.clock.last_entry_ms() >= CLOCK_INTERVAL_MS
            && snapshot.entries(Tree::Ttl) > 0;
        let overdue_ms = state::is_due(&snapshot, now_ms, &sweep).and_then(|is_due| {
            if is_due || saves_clock {
                state::overdue_ms(&snapshot, now_ms).map(Some)
            } else {
                Ok(None)
            }
        });
        drop(snapshot);
        let overdue_ms = match overdue_ms {
            Ok(None) => return Ok(()),
            Ok(Some(overdue_ms)) => overdue_ms,
            Err(error @ StoreError::Corrupt { .. }) => {
                return self.rebuild_database(error, actions);
            }
            Err(error) => return Err(error),
        };
        // If the protocol rejects it now, the next tick tries again.
        let request = Request { wall_ms: self.now.wall_ms, ..Command::Sweep(sweep).into() };
        if !self.has_pages_of_sweep(&request, now_ms, actions) {
            return Ok(());
        }
        let size = self.sweep_state.round.next_size(overdue_ms, &self.options.limits);
        let payload = request.encode();
        let payloads: Vec<_> = (0..size).map(|_| payload.clone()).collect();
        if let Some(first) = self.propose_all_own(EntryKind::Command, &payloads, actions)? {
            self.sweep_state.proposed = Index(first.index.0 + size - 1);
            self.sweep_state.round.begin_next();
            self.note_outcome_min(idempotency_min_ms);
            self.sweep_state.trims_for_size = self.db.state().history_bytes > history_bytes;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outcomes_are_kept_for_less_time_only_when_they_exceed_the_free_space() {
        let kept = [u64::MAX, 1000, 500, 0].map(|free| shortened(120_000, 1000, free));
        assert_eq!(kept, [120_000, 120_000, 60_000, 7500]);
    }

    #[test]
    fn a_change_is_young_for_at_least_its_age_and_little_longer() {
        let (mut ages, age) = (Ages::default(), 100 * AGE_STEPS);
        for now in 0..3 * age {
            // One change in each microsecond, after those from before the start.
            let young = ages.young(now, 500 + now, age);
            let exact = now.checked_sub(age).map_or(0, |then| 501 + then);
            assert!(young <= exact && exact <= young + 100, "{young} at {now}");
            assert!(ages.0.len() as u64 <= AGE_STEPS + 2);
        }
    }
}
