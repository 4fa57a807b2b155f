//! Where the retained history begins, for every response that reaches its end.

use std::fmt;

use api::moment;
use state::View;
use store::StoreError;

/// The oldest revision that can be read, and the time since which the history is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryStart {
    /// The history has all changes after this revision. It is 0 until the history is trimmed.
    pub revision: u64,
    /// The stamp of the first of those changes; 0 if unknown, or if nothing was trimmed.
    since_ms: u64,
}

impl HistoryStart {
    /// The start of the history for reads.
    pub fn of(view: &View) -> Result<Self, StoreError> {
        Self::after(view, view.oldest_revision()?)
    }

    pub(crate) fn after(view: &View, revision: u64) -> Result<Self, StoreError> {
        let since_ms = if revision == 0 { 0 } else { view.first_stamp_ms(revision)? };
        Ok(Self { revision, since_ms })
    }

    /// The field `complete_since` of responses.
    #[must_use]
    pub fn complete_since(&self) -> Option<String> {
        moment::format_time(self.since_ms)
    }
}

impl fmt::Display for HistoryStart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the oldest available revision is {}", self.revision)?;
        let Some(since) = self.complete_since() else { return Ok(()) };
        write!(f, ", and the history is complete since {since}")
    }
}
