//! The state of a database that is lost or corrupt, until it has been rebuilt. `repair.rs` does the work.
//!
//! A corrupt database is first *condemned*, and then quarantined as soon as the disk has space for an
//! empty one. A node whose log does not continue its database is *stateless*, and asks for a snapshot.

use raft::types::Index;

/// Ticks between two requests for a snapshot.
const REQUEST_TICKS: u64 = 80;

#[derive(Debug)]
pub(super) struct Rebuild {
    /// The database ends before the first readable entry of the log, so only a snapshot helps.
    is_stateless: bool,
    /// Readers wait until the database has applied this entry.
    goal: Option<Index>,
    /// Why the database must be quarantined, while there is no disk space for its replacement.
    condemned: Option<String>,
    /// The tick of the last request for a snapshot.
    requested_at: u64,
}

impl Rebuild {
    pub(super) fn new(is_stateless: bool, goal: Option<Index>) -> Self {
        Self { is_stateless, goal, condemned: None, requested_at: 0 }
    }

    pub(super) fn is_running(&self) -> bool {
        self.goal.is_some()
    }

    pub(super) fn is_stateless(&self) -> bool {
        self.is_stateless
    }

    pub(super) fn set_stateless(&mut self, is_stateless: bool) {
        self.is_stateless = is_stateless;
    }

    pub(super) fn is_condemned(&self) -> bool {
        self.condemned.is_some()
    }

    /// Whether entries can be applied to the database.
    pub(super) fn has_usable_database(&self) -> bool {
        !self.is_stateless && !self.is_condemned()
    }

    /// Readers may have seen the entry `applied`, so they must wait until the new database has it too.
    pub(super) fn condemn(&mut self, why: String, applied: Index) {
        self.goal = self.goal.max(Some(applied));
        self.condemned.get_or_insert(why);
    }

    /// Records that an empty database has replaced the condemned one, and returns why that was condemned.
    pub(super) fn quarantined(&mut self, is_stateless: bool) -> String {
        self.is_stateless = is_stateless;
        self.requested_at = 0;
        self.condemned.take().unwrap_or_default()
    }

    /// Records that a snapshot has replaced the database, and returns whether that was condemned.
    pub(super) fn snapshot_installed(&mut self) -> bool {
        self.is_stateless = false;
        self.condemned.take().is_some()
    }

    /// Ends the rebuild if it is complete, and returns whether this call has ended it.
    pub(super) fn try_finish(&mut self, applied: Index) -> bool {
        let is_usable = self.has_usable_database();
        self.goal.take_if(|goal| is_usable && applied >= *goal).is_some()
    }

    /// Whether it is time to request a snapshot. If so, the caller must send the request.
    pub(super) fn take_due_request(&mut self, tick: u64) -> bool {
        let is_due = self.is_stateless && tick - self.requested_at >= REQUEST_TICKS;
        if is_due {
            self.requested_at = tick;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_wait_for_the_newest_entry_that_any_lost_database_had() {
        let mut rebuild = Rebuild::new(false, None);
        rebuild.condemn("first".into(), Index(9));
        assert!(!rebuild.try_finish(Index(9)), "the condemned database does not count");
        assert_eq!(rebuild.quarantined(false), "first");
        rebuild.condemn("second".into(), Index(4));
        assert_eq!(rebuild.quarantined(true), "second");
        assert!(!rebuild.try_finish(Index(9)), "a stateless node needs a snapshot");
        rebuild.snapshot_installed();
        assert!(!rebuild.try_finish(Index(8)));
        assert!(rebuild.try_finish(Index(9)) && !rebuild.is_running());
    }
}
