//! Reads the changes of a key range from the history that a replay writes.
//!
//! The replay also repeats the cluster's compactions, so its temporary database stays as small as a
//! node's. The follower therefore reads after each batch of entries, like a watch.

use std::ops::ControlFlow;

use crate::source::{Progress, Report};
use state::{Change, ChangeBudget, ChangePosition, KeyRange, View};
use store::StoreError;

/// The events examined and the bytes returned for one call of a [`Visitor`].
const PIECE: (usize, usize) = (4096, 1 << 20);

/// Receives changes in order, with an estimate of the replicated clock's present value, by which
/// their keys expire.
pub type Visitor<'a> = &'a mut dyn FnMut(Vec<Change>, u64) -> ControlFlow<()>;

pub(crate) struct Follower<'a> {
    pub(crate) range: &'a KeyRange,
    pub(crate) position: ChangePosition,
    pub(crate) now_ms: u64,
    pub(crate) visit: Visitor<'a>,
    pub(crate) report: Report<'a>,
}

impl Follower<'_> {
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
        let budget = ChangeBudget { between: PIECE, within: PIECE };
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
