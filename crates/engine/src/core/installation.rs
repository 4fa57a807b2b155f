//! Installs a received snapshot, which replaces the database and often the log.
//!
//! All writes come before the database is renamed into place. So a full disk leaves both as they were,
//! and the installation is repeated later. Only renames and removals follow. If one of them fails, or
//! the process ends, the next start completes the installation (`open.rs`).
//!
//! A snapshot waits for the running checkpoint and for the log's writes. If those wait for disk space,
//! the snapshot may have taken it, so the snapshot is deleted and its sender tries again later.

use std::path::Path;

use super::full_disk::Work;
use super::{Core, last_entry_time};
use crate::messages::{Actions, Answer, Arrived, Garbage};
use crate::write::WriteError;
use raft::message::Input;
use raft::types::{Index, LogId};
use state::Landmarks;
use store::db::discard;
use store::{Db, PendingInstall, StoreError, unless_full};
use wire::Resource;

impl<W> Core<W> {
    /// Keeps a snapshot for [`Core::install_arrived`], in place of one that Raft has not accepted.
    pub(super) fn snapshot_arrived(&mut self, arrived: Arrived<W>, actions: &mut Actions<W>) {
        let rejected =
            if self.is_installing { Some(arrived) } else { self.arrived_snapshot.replace(arrived) };
        actions.answers.extend(rejected.map(|it| (it.waiter, Answer::Installed(None))));
    }

    /// Installs a received snapshot as soon as no job is running, because log and database change
    /// together.
    pub(super) fn install_arrived(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        if self.arrived_snapshot.is_none() {
            return Ok(());
        }
        let must_wait = self.is_log_busy()
            || self.checkpoints.is_running()
            || !self.may_try(Work::Installation);
        if must_wait && !self.must_give_up_space() {
            return Ok(());
        }
        if self.check_displaced() {
            // Its path may lead to another node's file now, so that is not removed.
            let rejected = if self.is_installing { None } else { self.arrived_snapshot.take() };
            actions.answers.extend(rejected.map(|it| (it.waiter, Answer::Installed(None))));
            return Ok(());
        }
        let Some(arrived) = self.arrived_snapshot.take() else { return Ok(()) };
        if !must_wait && (self.is_installing || self.accept(&arrived, actions)?) {
            return self.install(arrived, actions);
        }
        unless_full(discard(&*self.disk, &arrived.path))?;
        actions.answers.push((arrived.waiter, Answer::Installed(None)));
        Ok(())
    }

    /// Whether the waiting snapshot holds disk space that the work before it needs. A snapshot that
    /// Raft has accepted cannot be given up.
    fn must_give_up_space(&self) -> bool {
        let log_waits = self.is_waiting(Work::Log) && self.stalled_on() == Some(Resource::Log);
        let checkpoint_waits = self.is_disk_full() && self.has_hung_checkpoint();
        !self.is_installing && (log_waits || checkpoint_waits)
    }

    /// Installs an accepted snapshot, or keeps it if the disk is full.
    fn install(&mut self, arrived: Arrived<W>, actions: &mut Actions<W>) -> Result<(), StoreError> {
        let last = arrived.meta.last;
        let replaced =
            self.replace_files(PendingInstall { last, chain: arrived.chain }, &arrived.path);
        let old = self.attempted(Work::Installation, replaced)?;
        // Log and database agree, whether both were replaced or neither.
        unless_full(self.log.end_install())?;
        let Some(old) = old else {
            self.arrived_snapshot = Some(arrived);
            return Ok(());
        };
        actions.garbage.push(Garbage::Db(Box::new(old)));
        let Arrived { waiter, meta, .. } = arrived;
        let is_newer = std::mem::take(&mut self.is_installing);
        if is_newer {
            self.commit = self.commit.max(last.index);
        }
        self.continue_after(last, actions)?;
        actions.answers.push((waiter, Answer::Installed(Some(last))));
        if is_newer {
            return self.step_raft(Input::SnapshotInstalled { meta }, actions);
        }
        self.step_raft(Input::StateRestored { meta }, actions)?;
        self.report_health(actions)?; // damaged entries that the snapshot covers no longer matter
        if last.index > self.raft.applied() {
            self.step_raft(Input::Applied { index: last.index }, actions)?;
        }
        Ok(())
    }

    /// Decides whether to install a snapshot. Sets `is_installing` if Raft asks for that.
    fn accept(
        &mut self,
        arrived: &Arrived<W>,
        actions: &mut Actions<W>,
    ) -> Result<bool, StoreError> {
        let Arrived { from, term, ref meta, ref path, .. } = *arrived;
        let theirs = match unless_full(self.db.prepare_install(path, Landmarks::of)) {
            Ok(Some(theirs)) if theirs.last.id == meta.last => theirs,
            // A full disk has removed the file, or a defragmentation has reused the name of a salvaged
            // one while it waited. The sender tries again.
            Ok(_) | Err(StoreError::Corrupt { .. }) => return Ok(false),
            Err(error) => return Err(error),
        };
        if self.own_replaced().is_some() {
            return Ok(false);
        }
        if let Some((first, last)) = self.conflicting_snapshot(term, &theirs) {
            self.end_replaced(first, last, actions);
            return Ok(false);
        }
        if self.rebuild.is_stateless() && meta.last.index <= self.raft.commit() {
            // It replaces a lost database, and the log continues from it, so Raft has nothing to
            // decide. If it ends before the first entry of the log, the next one will be newer.
            // A node that only lacks a later entry still serves its state, which must not go back.
            let goes_back = meta.last.index < self.applied && !self.is_rebuilding();
            return Ok(self.has_entry(meta.last) && !goes_back);
        }
        if from == self.us.node {
            // This node salvaged the database itself, but has received a snapshot meanwhile.
            return Ok(false);
        }
        self.effects().install = None;
        self.step_raft(Input::SnapshotReceived { from, term, meta: meta.clone() }, actions)?;
        self.is_installing = self.effects().install.take().flatten().is_some();
        Ok(self.is_installing)
    }

    fn has_entry(&self, id: LogId) -> bool {
        self.reader.term_at(id.index) == Some(id.term)
    }

    /// Replaces the database with the file `path`, and the log unless it continues from there. Returns
    /// the old database.
    fn replace_files(&mut self, install: PendingInstall, path: &Path) -> Result<Db, StoreError> {
        let PendingInstall { last, chain } = install;
        let reset =
            if self.has_entry(last) { None } else { Some(self.log.prepare_reset(last, chain)?) };
        self.log.begin_install(install)?;
        let old = self.db.finish_install(path)?;
        if let Some(reset) = reset {
            self.log.finish_reset(reset)?;
        }
        Ok(old)
    }

    /// Adopts the state of the installed database, which ends with the entry `last`.
    fn continue_after(&mut self, last: LogId, actions: &mut Actions<W>) -> Result<(), StoreError> {
        self.applied = last.index;
        self.note_database_installed();
        self.clock.note_last_entry(last_entry_time(&self.log, &self.db));
        self.note_members()?;
        actions.measured.installed = true;
        self.answer_skipped(last.index, actions);
        Ok(())
    }

    /// Answers the proposals that wait for entries covered by a snapshot. It is unknown whether the
    /// snapshot contains them.
    fn answer_skipped(&mut self, last: Index, actions: &mut Actions<W>) {
        while let Some(skipped) = self.proposals.pop_up_to(last) {
            let answer = Answer::failed_write(WriteError::LEADER_CHANGED);
            actions.answers.push((skipped.waiter, answer));
        }
    }
}
