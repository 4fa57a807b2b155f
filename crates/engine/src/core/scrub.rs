//! Repairs on-disk corruption found by the scrubber.
//!
//! * *Log entries*: an entry that memory still has intact is written again. Other entries are
//!   fetched from the peers, as after a start.
//! * *Term and vote*: they are written again from memory.
//! * *The database*: it is written again from memory. If memory is corrupt as well, the database is
//!   rebuilt from the peers.
//! * *A meta page*: the other meta page is intact, and the next checkpoint but one overwrites the
//!   corrupt one.

use std::collections::BTreeSet;

use super::Core;
use super::full_disk::Work;
use super::repair::bad_database;
use crate::messages::Actions;
use raft::types::Index;
use store::{Finding, Scrub, StoreError};

/// What the scrubber has found, and which of that is not repaired yet.
#[derive(Debug, Default)]
pub(super) struct Findings {
    /// The running scrub or the last one found corruption.
    has_damage: bool,
    /// The generation of the database that the scrubber reads. Findings in another one are ignored.
    generation: u64,
    /// Entries that are corrupt on the disk and intact in memory.
    entries: BTreeSet<Index>,
    /// From this tick on, the database must be rewritten as soon as no defragmentation is running.
    rewrite_database_at: Option<u64>,
}

impl Findings {
    pub(super) fn has_damage(&self) -> bool {
        self.has_damage
    }

    pub(super) fn scrub_finished(&mut self, is_clean: bool) {
        self.has_damage = !is_clean;
    }

    pub(super) fn plans_database_rewrite(&self) -> bool {
        self.rewrite_database_at.is_some()
    }

    pub(super) fn rewrite_database_at(&mut self, tick: u64) {
        self.rewrite_database_at = Some(tick);
    }

    /// Whether it is time to rewrite the database. If so, the caller must begin with that.
    pub(super) fn take_due_rewrite(&mut self, tick: u64) -> bool {
        self.rewrite_database_at.take_if(|at| tick >= *at).is_some()
    }
}

impl<W> Core<W> {
    /// Gives the scrubber the log and the database to verify.
    pub(super) fn begin_scrub(&mut self, actions: &mut Actions<W>) {
        self.findings.generation = self.db.generation();
        actions.scrub = Some(Scrub::new(&self.log, &self.db));
    }

    pub(super) fn handle_finding(&mut self, finding: &Finding) {
        self.findings.has_damage = true;
        match finding {
            Finding::Log { first, last, .. } => {
                let held = first.0.max(self.log.first().0)..=last.0.min(self.raft.last().index.0);
                for index in held.map(Index) {
                    if self.reader.frames(index, index, usize::MAX).is_some() {
                        self.findings.entries.insert(index);
                    } else if self.others().is_empty() {
                        telemetry::log!(ERROR, entry = %index, "it cannot be repaired: there is no other copy");
                    } else {
                        self.log.mark_damaged(index, index);
                    }
                }
            }
            Finding::HardState { .. } => self.log.stage_hard_state(self.log.hard_state()),
            Finding::Db { page, .. } => {
                if self.findings.generation == self.db.generation() && !self.is_rebuilding() {
                    self.db.doubt(*page);
                    self.distrust_copy();
                    self.findings.rewrite_database_at(self.ticks);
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
        if self.findings.entries.is_empty() || !self.may_repair_log() {
            return Ok(());
        }
        let rewritten = self.log.rewrite(&self.findings.entries);
        if let Some(count) = self.attempted(Work::Repair, rewritten)? {
            self.findings.entries.clear();
            actions.measured.repaired += count;
        }
        Ok(())
    }
}
