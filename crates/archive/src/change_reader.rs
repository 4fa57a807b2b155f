//! Reads the changes of a key range from the history that a replay writes.
//!
//! The replay also repeats the cluster's compactions, so its temporary database stays as small as a
//! node's. The changes are therefore read after each batch of entries, like a watch.

use std::ops::ControlFlow;

use crate::source::{Progress, Report};
use state::{Change, ChangeBudget, ChangeLimit, ChangePosition, KeyRange, View};
use store::StoreError;

/// The most events examined for one call of a [`Visitor`].
const EVENTS_MAX: usize = 4096;
/// The most bytes passed to one call.
const BYTES_MAX: usize = 1 << 20;

/// Receives changes in order, with an estimate of the replicated clock's present value, by which
/// their keys expire.
pub type Visitor<'a> = &'a mut dyn FnMut(Vec<Change>, u64) -> ControlFlow<()>;

pub(crate) struct ChangeReader<'a> {
    pub(crate) range: &'a KeyRange,
    pub(crate) position: ChangePosition,
    pub(crate) now_ms: u64,
    pub(crate) visit: Visitor<'a>,
    pub(crate) report: Report<'a>,
}

impl ChangeReader<'_> {
    /// Visits all new changes in `view`.
    pub(crate) fn read(&mut self, view: &View) -> Result<ControlFlow<()>, StoreError> {
        // Only a sweep that expires more keys than the history can hold removes its own changes.
        if let Err(gone) = view.kept(self.position.revision()) {
            (self.report)(Progress::Warning(format!(
                "the keys that expired at revision {} exceeded the history's limits, and are not \
                 listed",
                gone.oldest
            )));
            self.position = ChangePosition::after(gone.oldest);
        }
        let budget = ChangeBudget::from(ChangeLimit { events: EVENTS_MAX, bytes: BYTES_MAX });
        while self.position.revision() < view.revision() {
            let (changes, next) =
                view.changes_of(&self.position, |key| self.range.contains(key), budget)?;
            self.position = next;
            if !changes.is_empty() && (self.visit)(changes, self.now_ms).is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}
