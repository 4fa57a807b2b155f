//! Handles a member whose disk was rolled back to an older image.
//!
//! The leader remembers what the member has acknowledged, and sends `Acknowledged` when the member
//! rejects an append (see `raft/src/replication.rs`).

use super::Core;
use raft::types::LogId;

impl<W> Core<W> {
    /// Records that acknowledged entries up to `lost` are missing. The next write persists this,
    /// and it is cleared when the log has caught up.
    pub(super) fn note_disk_rollback(&mut self, lost: LogId) {
        let last = self.raft.last();
        telemetry::log!(ERROR, %lost, %last, "acknowledged entries are missing from the log: the disk was rolled back to an older \
         state. Fetching them from the other nodes");
        self.log.stage_amnesia(lost);
        self.amnesia_noted = true;
    }
}
