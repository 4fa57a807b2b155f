//! Charges a caller for the work that its write really took.

use std::time::Duration;

use tokio::time::sleep;

use super::queue::Turn;
use super::write_cost;
use crate::error::ApiError;
use replica::node::{Consistency, Handle};
use replica::tasks;

/// The time that an abandoned entry gets to be committed. A linearizable read then waits for it.
const COMMIT_TIME: Duration = Duration::from_millis(25);
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// A write's part of its caller's window.
pub(crate) struct WriteTurn<'a> {
    handle: &'a Handle,
    /// `None` once a task has taken it over.
    turn: Option<Turn>,
    /// The units that the command's size accounts for.
    expected: u64,
    /// The entry may be in the log, and its result has not arrived.
    is_pending: bool,
}

impl<'a> WriteTurn<'a> {
    #[inline]
    pub(super) fn new(handle: &'a Handle, turn: Turn, expected: u64) -> Self {
        Self { handle, turn: Some(turn), expected, is_pending: false }
    }

    /// Call before proposing, and [`Self::charge`] or [`Self::fail`] afterwards.
    #[inline]
    pub(crate) fn begin(&mut self) {
        self.is_pending = true;
    }

    pub(crate) fn fail(&mut self, error: &ApiError) {
        self.is_pending = matches!(error, ApiError::OutcomeUnknown(_));
    }

    /// Charges for the `steps` of the applied entry. While other callers are present, a large excess
    /// keeps the window closed for as long again as it took.
    #[inline]
    pub(crate) fn charge(&mut self, steps: u64) {
        self.is_pending = false;
        let units = write_cost::of_steps(steps);
        let excess = units.saturating_sub(self.expected);
        let is_large = excess > write_cost::SHARED;
        let Some(turn) = &mut self.turn else { return };
        if !is_large && !turn.is_uncertain() {
            return;
        }
        let is_contended = turn.settle(units);
        if is_contended && is_large {
            self.hold_for(write_cost::time_of(excess));
        }
    }

    #[cold]
    fn hold_for(&mut self, pause: Duration) {
        let turn = self.turn.take();
        tasks::spawn(async move {
            sleep(pause).await;
            drop(turn);
        });
    }

    /// Holds the turn until the entry is probably applied. Otherwise a client
    /// could fill the log with costly entries by disconnecting or with a short timeout.
    #[cold]
    fn abandon(&mut self) {
        let Some(turn) = self.turn.take_if(|turn| turn.is_uncertain()) else { return };
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let handle = self.handle.clone();
        turn.forget_measurement();
        tasks::spawn_on(&runtime, async move {
            sleep(COMMIT_TIME).await;
            drop(handle.view(Consistency::Linearizable, APPLY_TIMEOUT).await);
            drop(turn);
        });
    }
}

impl Drop for WriteTurn<'_> {
    #[inline]
    fn drop(&mut self) {
        if self.is_pending {
            self.abandon();
        }
    }
}
