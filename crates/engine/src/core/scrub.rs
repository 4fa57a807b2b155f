//! Repairs on-disk corruption found by the scrubber.
//!
//! * *Log entries*: an entry that memory still has intact is written again. Other entries are
//!   fetched from the peers, as after a start.
//! * *Term and vote*: they are written again from memory.
//! * *The database*: it is written again from memory. If memory is corrupt as well, the database is
//!   rebuilt from the peers.
//! * *A meta page*: the other meta page is intact, and the next checkpoint but one overwrites the
//!   corrupt one.

use super::Core;
use super::full_disk::Work;
use super::repair::bad_database;
use crate::messages::Actions;
use raft::types::Index;
use store::{Finding, Scrub, StoreError};

impl<W> Core<W> {
    /// Gives the scrubber the log and the database to verify.
    pub(super) fn begin_scrub(&mut self, actions: &mut Actions<W>) {
        self.health.scrubbed = self.db.generation();
        actions.scrub = Some(Scrub::new(&self.log, &self.db));
    }

    pub(super) fn handle_finding(&mut self, finding: &Finding) {
        self.health.disk_damage = true;
        match finding {
            Finding::Log { first, last, .. } => {
                let held = first.0.max(self.log.first().0)..=last.0.min(self.raft.last().index.0);
                for index in held.map(Index) {
                    if self.reader.frames(index, index, usize::MAX).is_some() {
                        self.health.rewrite.insert(index);
                    } else if self.others().is_empty() {
                        telemetry::log!(ERROR, entry = %index, "it cannot be repaired: there is no other copy");
                    } else {
                        self.log.mark_damaged(index, index);
                    }
                }
            }
            Finding::HardState { .. } => self.log.stage_hard_state(self.log.hard_state()),
            Finding::Db { page, .. } => {
                if self.health.scrubbed == self.db.generation() && !self.is_rebuilding() {
                    self.db.doubt(*page);
                    self.distrust_copy();
                    self.health.rewrite_db_at = Some(self.ticks);
                }
            }
            Finding::Meta { .. } => self.checkpoints.request(),
            // The scrubber has rewritten it.
            Finding::Marker { .. } => {}
        }
    }

    /// Handles a failed rewrite of the database: the copy in memory is corrupt too.
    pub(super) fn cannot_rewrite(
        &mut self,
        why: String,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        if self.others().is_empty() {
            telemetry::log!(ERROR, %why, "the database cannot be repaired: there is no other copy");
            return Ok(());
        }
        self.rebuild_database(bad_database("page", why), actions)
    }

    /// Writes the entries again that are corrupt on the disk and intact in memory. They are not marked
    /// as corrupt, so that a leader does not step down because of them.
    pub(super) fn rewrite_damaged_entries(
        &mut self,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        if self.health.rewrite.is_empty() || !self.may_repair_log() {
            return Ok(());
        }
        let rewritten = self.log.rewrite(&self.health.rewrite);
        if let Some(count) = self.attempted(Work::Repair, rewritten)? {
            self.health.rewrite.clear();
            actions.measured.repaired += count;
        }
        Ok(())
    }
}
