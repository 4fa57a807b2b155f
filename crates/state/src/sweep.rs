//! Removes expired keys and leases, and the oldest events and outcomes.
//!
//! The leader checks its own state and clock, and proposes a [`Sweep`]. Each node then decides what
//! to remove when it applies the entry, from the time and the numbers in the entry alone. The work
//! for one entry is limited.

use std::ops::Bound;

use super::command::{Applied, Sweep};
use super::deletions::Deletions;
use super::digest::digest;
use super::history::{self, Before, EventId, Kind};
use super::idempotency::retention;
use super::limits::{Limits, slack};
use super::state::State;
use super::view::View;
use super::{expiry, quotas, rules};
use store::{DbState, Probe, Snapshot, StoreError, Tree};

impl State<'_, '_> {
    /// Applies [`Command::Sweep`](super::Command::Sweep).
    pub(super) fn sweep(&mut self, sweep: &Sweep) -> Result<Applied, StoreError> {
        let mut more = self.continue_deletions()?;
        more |= sweep.expire && self.expire()?;
        more |= self.trim_history(sweep)?;
        more |= self.continue_counting()?;
        more |= self.forget_outcomes(sweep)?;
        Ok(Applied::Swept { more })
    }

    /// Applies [`Command::Compact`](super::Command::Compact).
    pub(super) fn compact_history(&mut self, revision: u64) -> Applied {
        let state = self.txn.state_mut();
        state.compact_revision = state.compact_revision.max(revision.min(state.revision));
        Applied::Swept { more: true }
    }

    /// Removes the oldest events, as long as they are surplus. Returns whether there are more to
    /// remove.
    fn trim_history(&mut self, sweep: &Sweep) -> Result<bool, StoreError> {
        let mut trim = Trim {
            state: self.txn.state().clone(),
            events: self.txn.entries(Tree::History),
            events_allowed: self.limits.sweep_pairs,
            bytes_allowed: if self.defers() { self.limits.sweep_bytes } else { u64::MAX },
            ..Trim::default()
        };
        let mut result = Ok(true);
        self.txn.visit(
            Tree::History,
            (Bound::Unbounded, Bound::Unbounded),
            false,
            |key, value| {
                result = trim.take(sweep, key, value);
                let is_taken = matches!(result, Ok(true));
                if is_taken {
                    trim.state.digest =
                        trim.state.digest.wrapping_sub(digest(Tree::History, key, value));
                }
                is_taken
            },
        )?;
        result?;
        *self.txn.state_mut() = trim.state;
        self.txn.delete_oldest_events(self.limits.sweep_pairs - trim.events_allowed)?;
        for key in trim.replaced {
            self.discard(Tree::Replaced, &key)?;
        }
        for (key, at) in trim.deleted {
            self.note_trimmed(&key, at.0);
            // The key may have been created again, or deleted by a later event.
            let id = history::encode_event_id(at);
            if self.txn.with_value(Tree::Deleted, &key, |it| it == id)? == Some(true) {
                self.unset(Tree::Deleted, &key, &id)?;
            }
        }
        Ok(trim.has_more)
    }
}

/// Probes the pages that [`State::trim_history`] reads.
pub(super) fn probe_history(probe: &Probe<'_>, sweep: &Sweep, limits: &Limits) {
    // The oldest values are the first to leave the page cache, so every sweep checks some of them.
    const SAMPLE: usize = 8;
    let is_sampling = probe.is_sampling();
    let stride = if is_sampling { SAMPLE } else { 1 };
    let mut trim = Trim {
        state: probe.snapshot().state().clone(),
        events: probe.snapshot().entries(Tree::History),
        events_allowed: limits.sweep_pairs.div_ceil(stride),
        bytes_allowed: limits.sweep_bytes,
        ..Trim::default()
    };
    probe.scan(Tree::History, (Bound::Unbounded, Bound::Unbounded), false, |key, _, inline| {
        let value = inline.map(Into::into).or_else(|| probe.get(Tree::History, key));
        value.is_some_and(|value| trim.take(sweep, key, &value).unwrap_or(false))
    });
    let replaced = trim.replaced.iter().map(|key| (Tree::Replaced, key));
    let deleted = trim.deleted.iter().map(|(key, _)| (Tree::Deleted, key));
    for (tree, key) in replaced.chain(deleted).step_by(stride) {
        if is_sampling || probe.sample_key() {
            probe.get(tree, key);
        }
    }
}

/// Selects the events that one sweep removes, in a single pass over the history.
#[derive(Default)]
struct Trim {
    /// The state and the number of events without those selected so far.
    state: DbState,
    events: u64,
    events_allowed: usize,
    bytes_allowed: u64,
    /// What the selected events refer to in [`Tree::Replaced`] and [`Tree::Deleted`].
    replaced: Vec<Vec<u8>>,
    deleted: Vec<(Vec<u8>, EventId)>,
    has_more: bool,
}

impl Trim {
    /// Selects the next event if it is surplus and within the limits. Returns whether it did.
    fn take(&mut self, sweep: &Sweep, key: &[u8], value: &[u8]) -> Result<bool, StoreError> {
        let (at, event) = history::decode(key, value)?;
        if at.0 >= surplus_end(&self.state, self.events, sweep) {
            return Ok(false);
        }
        if self.events_allowed == 0 || self.bytes_allowed == 0 {
            self.has_more = true;
            return Ok(false);
        }
        self.events = self.events.saturating_sub(1);
        self.events_allowed -= 1;
        self.bytes_allowed = self.bytes_allowed.saturating_sub(event.weight());
        if let Before::Moved { .. } = event.before {
            self.replaced.push(history::replaced_key(at, event.key));
        }
        if event.kind == Kind::Delete {
            self.deleted.push((event.key.to_vec(), at));
        }
        let state = &mut self.state;
        state.compact_revision = state.compact_revision.max(at.0);
        state.history_bytes = state.history_bytes.saturating_sub(event.weight());
        Ok(true)
    }
}

/// The revision below which the oldest event must be dropped, given the history's number of
/// `events`.
fn surplus_end(state: &DbState, events: u64, sweep: &Sweep) -> u64 {
    if state.history_bytes > sweep.history_bytes {
        return u64::MAX;
    }
    let old = if events > sweep.history_events { sweep.young.unwrap_or(u64::MAX) } else { 0 };
    if state.rules >= rules::ETCD_COMMANDS { old.max(state.compact_revision + 1) } else { old }
}

fn has_event_before(snapshot: &Snapshot, revision: u64) -> Result<bool, StoreError> {
    if revision <= 1 {
        return Ok(false);
    }
    let end = history::event_key((revision, 0));
    let mut events = snapshot.scan(Tree::History, Bound::Unbounded, Bound::Excluded(&end), false);
    Ok(events.next()?.is_some())
}

impl View {
    /// Have sweeps finished all deletions up to and including this revision?
    #[must_use]
    pub fn has_finished_deletions(&self, revision: u64) -> bool {
        let is_finished = |deletions: Deletions| !deletions.has_up_to(revision);
        self.revision() >= revision && Deletions::of(&self.snapshot).is_ok_and(is_finished)
    }

    /// Have sweeps removed all changes up to and including this revision?
    pub fn is_swept(&self, revision: u64) -> Result<bool, StoreError> {
        let is_given_up = self.compact_revision() >= revision;
        Ok(is_given_up && !has_event_before(&self.snapshot, revision + 1)?)
    }
}

/// Whether the leader should propose a sweep at `now_ms`. The limits have slack, so that not every
/// write causes one. Expired outcomes alone do not trigger a sweep; the next one removes them.
pub fn is_due(snapshot: &Snapshot, now_ms: u64, sweep: &Sweep) -> Result<bool, StoreError> {
    let state = snapshot.state();
    if state.deletions > 0 || quotas::is_counting(snapshot)? {
        return Ok(true);
    }
    let (history_events, history_bytes) = (slack(sweep.history_events), slack(sweep.history_bytes));
    let limits = Sweep { history_events, history_bytes, ..*sweep };
    if has_event_before(snapshot, surplus_end(state, snapshot.entries(Tree::History), &limits))? {
        return Ok(true);
    }
    let idempotency_count = slack(sweep.idempotency_count);
    let idempotency_bytes = slack(sweep.idempotency_bytes);
    let limits = Sweep { idempotency_count, idempotency_bytes, ..*sweep };
    if retention::has_surplus(snapshot, now_ms, &limits)? {
        return Ok(true);
    }
    Ok(sweep.expire && expiry::first_due(snapshot, 0, now_ms)?.is_some())
}
