//! Retains snapshots whose history the watches have not read yet and newer snapshots have dropped.
//!
//! A follower may apply a write, a compaction and its sweep within a millisecond, so the task that
//! reads changes for the watches could miss the write. The core therefore saves a snapshot here
//! before it applies an entry that may trim the history.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use state::View;

/// Each state pins pages. A reader that falls further behind loses the oldest changes.
const STATES_MAX: usize = 32;

/// Shared by the core and the reader of changes.
#[derive(Debug, Default)]
pub struct Backlog(Mutex<Option<Unread>>);

/// Exists while there are watches.
#[derive(Debug, Default)]
struct Unread {
    /// The changes up to this revision were read.
    position: u64,
    /// Oldest first.
    states: VecDeque<View>,
}

impl Backlog {
    fn unread(&self) -> MutexGuard<'_, Option<Unread>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn has_reader(&self) -> bool {
        self.unread().is_some()
    }

    /// Keeps this state if it has unread changes.
    pub(crate) fn offer(&self, state: View) {
        let mut unread = self.unread();
        let Some(Unread { position, states }) = &mut *unread else { return };
        if state.revision() > states.back().map_or(*position, View::revision) {
            states.push_back(state);
            states.drain(..states.len().saturating_sub(STATES_MAX));
        }
    }

    /// Records the revision up to which changes were read. `None` means that there are no watches.
    pub fn set_position(&self, position: Option<u64>) {
        let mut unread = self.unread();
        let Some(position) = position else { return *unread = None };
        let unread = unread.get_or_insert_default();
        unread.position = position;
        unread.states.retain(|state| state.revision() > position);
    }

    /// A state that has the next changes after `position`.
    pub fn state_after(&self, position: u64) -> Option<View> {
        let has_them = |state: &&View| state.revision() > position && state.kept(position).is_ok();
        self.unread().as_ref()?.states.iter().rfind(has_them).cloned()
    }
}
