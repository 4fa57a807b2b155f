//! Truncates the front of the log: entries that a checkpoint of the database covers, or all entries
//! when a snapshot replaces the database.

use std::sync::Arc;

use super::append::SegmentDraft;
use super::hard_state::PendingInstall;
use super::reader::EntryTable;
use super::segment::path_of;
use super::{Log, SegmentFile, StagedEntries};
use crate::disk::map::AppendMap;
use crate::error::StoreError;
use raft::types::{Index, LogId};

/// Length of the first segment after a snapshot.
const FIRST_SEGMENT: u64 = 1 << 20;

/// The first segment of a log that is about to be reset.
#[derive(Debug)]
#[must_use = "the log is not reset yet"]
pub struct PreparedReset(SegmentDraft);

impl Log {
    /// Drops the segments whose entries all have an index of at most `upto`, and leaves their files to
    /// [`Log::remove_obsolete`]. Returns the entry before the new first one, or `None` if no segment
    /// could be dropped.
    pub fn truncate_log(&mut self, mut upto: Index) -> Option<LogId> {
        if self.are_members_staged {
            return None;
        }
        // The entry before the first one must have a known chain hash, and no later segment may have
        // replaced it.
        let keep = self.segments.iter().rposition(|SegmentFile { header, .. }| {
            upto = upto.min(header.prev.index);
            header.prev.index == upto && header.prev_chain.is_some()
        });
        let Some(keep @ 1..) = keep else { return None };
        let header = self.segments[keep].header;
        let chain = header.prev_chain.expect("looked for above");
        let gone: Vec<SegmentFile> = self.segments.drain(..keep).collect();
        {
            let mut table = self.table_mut();
            let dropped = header.prev.index.0 - table.base.index.0;
            let dropped = usize::try_from(dropped).expect("places fit memory");
            table.locations.drain(..dropped);
            table.base = header.prev;
            table.base_chain = chain;
            table.damaged = table.damaged.split_off(&header.prev.index.next());
            for segment in &gone {
                table.segments.remove(&segment.number);
            }
        }
        self.rules = self.rules.split_off(&header.prev.index.next());
        self.count_damaged();
        self.obsolete.extend(gone);
        Some(header.prev)
    }

    /// Whether a dropped segment still has its file.
    #[must_use]
    pub fn has_obsolete(&self) -> bool {
        !self.obsolete.is_empty()
    }

    /// Durably removes the file of the oldest dropped segment. A crash then leaves no gap, so a gap
    /// always means that a segment was lost. Dropping the returned map frees the disk space.
    ///
    /// # Errors
    /// `Io`.
    pub fn remove_obsolete(&mut self) -> Result<Option<Arc<AppendMap>>, StoreError> {
        let Some(segment) = self.obsolete.front() else { return Ok(None) };
        match self.disk.remove(&path_of(&self.options.dir, segment.header.sequence)) {
            // Another process has deleted or replaced the segment.
            Err(_) if self.disk.displaced().is_some() => {}
            removed => removed?,
        }
        self.disk.sync_dir(&self.options.dir)?;
        Ok(self.obsolete.pop_front().map(|segment| segment.map))
    }

    /// Removes all entries and continues after `base`, up to which the database has a snapshot.
    /// Call it between [`Log::begin_install`] and [`Log::end_install`].
    ///
    /// # Errors
    /// `Io`.
    pub fn reset(&mut self, base: LogId, chain: u64) -> Result<(), StoreError> {
        let prepared = self.prepare_reset(base, chain)?;
        self.finish_reset(prepared)
    }

    /// The first half of [`Log::reset`]. It does all the writes and changes no entry, so a caller can
    /// run it before it replaces the database, and still give up.
    ///
    /// # Errors
    /// `Io`.
    pub fn prepare_reset(&mut self, base: LogId, chain: u64) -> Result<PreparedReset, StoreError> {
        assert!(self.syncing.is_none(), "no batch is on its way");
        self.seal()?;
        // Short, because the node waits until the segment is filled with zeros. A spare segment is
        // prepared in the meantime.
        let len = self.options.segment_bytes.min(FIRST_SEGMENT);
        self.draft_segment(base, Some(chain), len, true).map(PreparedReset)
    }

    /// The second half of [`Log::reset`], which only renames and removes files.
    ///
    /// # Errors
    /// `Io`: the process must exit, even if the disk is full.
    ///
    /// # Panics
    /// If the log has begun a segment since [`Log::prepare_reset`].
    pub fn finish_reset(&mut self, PreparedReset(draft): PreparedReset) -> Result<(), StoreError> {
        let base = draft.header.prev;
        let base_chain = draft.header.prev_chain.expect("a reset names its chain hash");
        self.staged = StagedEntries::default();
        self.rules.clear();
        self.obsolete.extend(self.segments.drain(..));
        *self.table_mut() = EntryTable { base, base_chain, ..EntryTable::default() };
        self.written = base;
        self.mark_staged = false;
        self.count_damaged();
        self.begin_segment(draft).map_err(StoreError::unrecoverable)?;
        self.synced = self.position();
        self.unproven = self.synced;
        self.proven = self.synced;
        while self.remove_obsolete().map_err(StoreError::unrecoverable)?.is_some() {}
        Ok(())
    }

    /// Records durably that a snapshot is about to replace the database.
    ///
    /// # Errors
    /// `Io`. The record is then staged for the next write, so the database must stay.
    pub fn begin_install(&mut self, install: PendingInstall) -> Result<(), StoreError> {
        self.hard.saved.install = Some(install);
        self.note_durable();
        self.save_hard_state()
    }

    /// Records durably that log and database agree again.
    ///
    /// # Errors
    /// `Io`. The record is then staged for the next write.
    pub fn end_install(&mut self) -> Result<(), StoreError> {
        self.hard.saved.install = None;
        self.note_durable();
        self.save_hard_state()
    }
}
