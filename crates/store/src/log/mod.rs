//! The log of Raft entries, in segment files.
//!
//! Segments are only appended to. When Raft replaces the end of the log, the new entries are
//! appended under their old indexes and supersede the earlier ones.
//!
//! The log has one writer. It stages entries and writes all staged entries as one batch. Then it
//! returns a job that makes the batch durable. The next batch is written only when that job is
//! done, so at most the last batch of a log can be incomplete after a crash. Recovery relies on
//! that.
//!
//! On a full disk, any function that writes can fail with an error that satisfies
//! [`crate::is_no_space`]. The log then has the same entries as before, all that was staged is still
//! staged, and the call can be repeated. After any other error the process must exit.
//!
//! Damage of durable entries never shortens the log silently:
//!
//! * If other nodes have copies, damaged entries remain part of the log, with index, term and hash,
//!   until [`Log::repair`] gets a copy. If even these are lost, the log reports that acknowledged
//!   entries may be missing.
//! * A single node refuses to start, and the error says what is lost.

mod active;
mod append;
pub(crate) mod batches;
mod blocks;
pub mod frame;
pub(crate) mod hard_state;
mod headless;
pub(crate) mod reader;
pub(crate) mod recovery;
mod repair;
mod salvage;
mod scan;
pub(crate) mod segment;
mod shutdown;
pub(crate) mod spare;
mod truncate;

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::{Arc, PoisonError, RwLock, RwLockWriteGuard};

use bytes::Bytes;

use super::disk::map::AppendMap;
use super::disk::{Disk, Region};
use super::error::StoreError;
use crate::identity::Identity;
use active::ActiveSegment;
use append::Appended;
use blocks::BatchSizes;
use frame::{FrameError, Verified};
use hard_state::{HardStateFile, NotedMembers, PendingInstall};
use raft::message::IoToken;
use raft::types::{EntryKind, HardState, Index, LogId, NodeId, Rules};
use reader::{EntryTable, LogReader};
pub use recovery::is_log_file;
use segment::SegmentHeader;
use spare::SpareSegments;
pub use truncate::PreparedReset;

/// Settings of a log.
#[derive(Clone, Debug)]
pub struct LogOptions {
    /// Directory of the segments and of `hard.state`.
    pub dir: PathBuf,
    /// Bytes of a segment. A larger batch gets a larger segment.
    pub segment_bytes: u64,
    /// Whether other nodes have copies of the entries. If so, damaged entries are kept for repair.
    /// Otherwise opening a damaged log fails.
    pub repairable: bool,
}

/// What a log contains when it is opened.
#[derive(Clone, Debug)]
pub struct Recovered {
    /// The node and cluster that own the files.
    pub identity: Identity,
    /// Term and vote.
    pub hard_state: HardState,
    /// The entry before the first one of the log.
    pub base: LogId,
    /// The chain hash of `base`.
    pub base_chain: u64,
    /// The first entry of each term, in order.
    pub runs: Vec<LogId>,
    /// The last entry. `base` if the log is empty.
    pub last: LogId,
    /// The newest commit index that the log mentions.
    pub commit: Index,
    /// Payloads of the configuration entries.
    pub configs: Vec<(Index, Vec<u8>)>,
    /// The snapshot whose installation was interrupted.
    pub pending_install: Option<PendingInstall>,
    /// A description of the incomplete batch that was cut off the end.
    pub cut: Option<String>,
    /// Ranges of damaged entries, first and last index, ascending.
    pub damaged: Vec<(Index, Index)>,
    /// Set if acknowledged entries may be missing. None of them is later than this one.
    pub amnesia: Option<LogId>,
    /// The number of corrupt slots in `hard.state` that this recovery has rewritten.
    pub repaired_slots: u64,
    /// Why this recovery lost entries, if it did.
    pub lost: Option<String>,
    /// Files that this recovery moved to the quarantine directory.
    pub quarantined: Vec<String>,
}

/// A segment on disk.
#[derive(Debug)]
pub(super) struct SegmentFile {
    pub(super) header: SegmentHeader,
    pub(super) map: Arc<AppendMap>,
    pub(super) number: u32,
}

/// Entries that are part of the log and not written yet.
#[derive(Debug, Default)]
pub(super) struct StagedEntries {
    first: Index,
    /// The chain hash of the entry before `first`; `None`: lost, because the header of that entry
    /// is damaged.
    prev_chain: Option<u64>,
    frames: Vec<u8>,
    /// For each entry its id, the offset of its frame in `frames`, and its chain hash.
    entries: Vec<(LogId, usize, u64)>,
}

/// The log of a node. One thread owns it; other threads read through a [`LogReader`].
#[derive(Debug)]
pub struct Log {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) options: LogOptions,
    pub(super) hard: HardStateFile,
    /// `hard` has changes that no sync covers yet.
    hard_staged: bool,
    /// Among them are the members, so the entries that name them must stay.
    are_members_staged: bool,
    pub(super) staged: StagedEntries,
    pub(super) mark_staged: bool,
    /// The entries of the latest write leave a sector all zeros, as if it had not been written.
    pub(super) has_zero_sector: bool,
    pub(super) reader: LogReader,
    /// The entries that activate new rules, including staged ones.
    pub(super) rules: BTreeMap<Index, Rules>,
    /// Ranges of damaged entries, a copy of what the reader has.
    pub(super) damaged: Vec<(Index, Index)>,
    pub(super) segments: Vec<SegmentFile>,
    /// Dropped segments whose files still exist, the oldest first.
    obsolete: VecDeque<SegmentFile>,
    active: Option<ActiveSegment>,
    next_sequence: u64,
    next_position: u64,
    next_number: u32,
    /// Everything before this position is durable.
    pub(super) synced: u64,
    /// The end of the last batch that has entries.
    pub(super) unproven: u64,
    /// Everything before this position is durable, and a record in the files says so.
    pub(super) proven: u64,
    /// The end of the batch that is being made durable.
    pub(super) syncing: Option<u64>,
    /// The commit index for the next batch.
    pub(super) commit: Index,
    /// The highest commit index in a written batch. Seals do not count, because recovery does not
    /// read their commit index.
    pub(super) written_commit: Index,
    pub(super) written: LogId,
    pub(super) spares: SpareSegments,
    pub(super) batch_sizes: BatchSizes,
}

/// Makes one batch durable. It may run on any thread.
#[derive(Debug)]
#[must_use = "nothing is durable before it has run"]
pub struct SyncJob {
    hard: Option<Arc<dyn Region>>,
    log: Option<Appended>,
    io: IoToken,
}

/// The result of a [`SyncJob`].
#[derive(Debug)]
pub struct Synced {
    io: IoToken,
}

impl SyncJob {
    /// Waits until the disk has the batch.
    ///
    /// # Errors
    /// `Io`: the process must exit, and no entry of the batch may be acknowledged.
    pub fn run(self) -> Result<Synced, StoreError> {
        if let Some(region) = self.hard {
            hard_state::sync(&*region)?;
        }
        if let Some(appended) = self.log {
            appended.sync()?;
        }
        Ok(Synced { io: self.io })
    }

    /// Bytes of the batch in the log.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.log.as_ref().map_or(0, |appended| appended.len)
    }
}

impl Log {
    /// Opens the log of `node`. Creates it with the identity from `fresh` if there is none.
    ///
    /// # Errors
    /// `Foreign`: the files belong to another node or cluster. `Corrupt`: durable entries are
    /// damaged or missing. `Invalid`: the path is not a directory.
    pub fn open(
        disk: Arc<dyn Disk>,
        options: LogOptions,
        node: NodeId,
        fresh: impl FnOnce() -> Identity,
    ) -> Result<(Self, Recovered), StoreError> {
        Self::open_as_member(disk, options, node, fresh, |_| false)
    }

    /// Like [`Self::open`], but the log is also repairable if `has_peers` accepts its saved members. The
    /// settings of a cluster's first node do not name those that have joined since.
    ///
    /// # Errors
    /// See [`Self::open`].
    pub fn open_as_member(
        disk: Arc<dyn Disk>,
        mut options: LogOptions,
        node: NodeId,
        fresh: impl FnOnce() -> Identity,
        has_peers: impl FnOnce(&NotedMembers) -> bool,
    ) -> Result<(Self, Recovered), StoreError> {
        disk.make_dir(&options.dir)?;
        // An earlier process may have created, renamed or removed files without syncing the
        // directory. Recovery relies on the names it finds, so a power loss must not undo them.
        disk.sync_dir(&options.dir)?;
        recovery::refuse_without_hard_state(&*disk, &options.dir)?;
        let mut hard = HardStateFile::open(&*disk, &options.dir.join("hard.state"), fresh)?;
        if hard.saved.identity.node != node {
            return Err(StoreError::Foreign {
                file: options.dir.display().to_string(),
                found: format!("node {}", hard.saved.identity.node.0),
                wanted: format!("node {}", node.0),
                from_cluster_id: false,
            });
        }
        options.repairable |= hard.members.as_ref().is_some_and(has_peers);
        let (mut found, lost, quarantined) = salvage::recover(&*disk, &options, &mut hard)?;
        let reader = LogReader { table: Arc::new(RwLock::new(std::mem::take(&mut found.table))) };
        let mut log = Self {
            disk,
            options,
            hard,
            hard_staged: false,
            are_members_staged: false,
            staged: StagedEntries::default(),
            mark_staged: false,
            has_zero_sector: false,
            rules: found.rules,
            reader,
            damaged: Vec::new(),
            segments: found.segments,
            obsolete: VecDeque::new(),
            active: found.active,
            next_sequence: found.next_sequence,
            next_position: found.next_position,
            next_number: found.next_number,
            synced: found.end,
            unproven: found.end,
            proven: 0,
            syncing: None,
            commit: Index(0),
            written_commit: found.commit,
            written: LogId::default(),
            spares: SpareSegments::default(),
            batch_sizes: BatchSizes::default(),
        };
        log.count_damaged();
        log.share_durable();
        let (base, base_chain, last) = {
            let table = log.reader.lock();
            let last = table.id_and_chain_at(table.last()).map_or(table.base, |(id, _)| id);
            (table.base, table.base_chain, last)
        };
        log.written = last;
        log.believe(found.batch_state, last);
        log.hard.saved.clean = false;
        log.note_durable();
        log.hard.save()?;
        log.proven = log.synced;
        let recovered = Recovered {
            identity: log.hard.saved.identity,
            hard_state: log.hard.saved.hard,
            base,
            base_chain,
            runs: found.runs,
            last,
            commit: found.commit.min(last.index),
            configs: found.configs.into_iter().collect(),
            pending_install: log.hard.saved.install,
            cut: found.cut,
            damaged: log.damaged.clone(),
            amnesia: log.hard.saved.amnesia,
            repaired_slots: log.hard.repaired_slots,
            lost,
            quarantined,
        };
        Ok((log, recovered))
    }

    /// Adopts term and vote from the batches if they are newer: each batch has a second copy of
    /// both.
    fn believe(&mut self, batch: HardState, last: LogId) {
        let hard = &mut self.hard.saved.hard;
        if batch.term > hard.term || (batch.term == hard.term && hard.vote.is_none()) {
            *hard = batch;
        }
        if last.term > hard.term {
            *hard = HardState { term: last.term, vote: None };
        }
    }

    pub(super) fn table_mut(&self) -> RwLockWriteGuard<'_, EntryTable> {
        self.reader.table.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Saves term and vote with the next write, before its entries.
    pub fn stage_hard_state(&mut self, state: HardState) {
        assert!(state.term >= self.hard.saved.hard.term, "a term never falls");
        self.hard.saved.hard = state;
        self.hard_staged = true;
    }

    /// Appends one entry. It replaces the entry at its index and all after it.
    pub fn stage_own(&mut self, id: LogId, kind: EntryKind, payload: &[u8], time_ms: u64) {
        let prev_chain = self.begin_at(id.index).expect("a log is recovered with its last chain");
        let at = self.staged.frames.len();
        let chain = frame::encode(id, kind, time_ms, prev_chain, payload, &mut self.staged.frames);
        self.note_rules(id.index, kind, payload);
        self.staged.entries.push((id, at, chain));
    }

    /// Appends frames from the leader, from the one with the index `first` on. They replace the
    /// entry at that index and all after it.
    ///
    /// # Errors
    /// `Corrupt` if that frame is missing, or if it does not continue this log although the leader
    /// says that both logs agree up to `first`: then the histories have diverged.
    pub fn stage_frames(&mut self, first: Index, run: &Verified<'_>) -> Result<(), StoreError> {
        let (frames, bytes) = run.starting_at(first).ok_or_else(|| diverged(FrameError::Short))?;
        if let (Some(chain), Some(frame)) = (self.begin_at(first), frames.first())
            && !frame.continues(chain)
        {
            return Err(diverged(FrameError::Chain(frame.id)));
        }
        let mut at = self.staged.frames.len();
        for frame in frames {
            self.note_rules(frame.id.index, frame.kind, frame.payload);
            self.staged.entries.push((frame.id, at, frame.chain));
            at += frame.size;
        }
        self.staged.frames.extend_from_slice(bytes);
        Ok(())
    }

    /// Drops staged entries from `index` on, so that `index` comes next. Returns the chain hash of
    /// the entry before it.
    fn begin_at(&mut self, index: Index) -> Option<u64> {
        self.rules.split_off(&index);
        let staged = &mut self.staged;
        if !staged.entries.is_empty() && index >= staged.first {
            let keep = usize::try_from(index.0 - staged.first.0).expect("staged fits memory");
            assert!(keep <= staged.entries.len(), "entries follow each other");
            if let Some((_, at, _)) = staged.entries.get(keep) {
                staged.frames.truncate(*at);
                staged.entries.truncate(keep);
            }
            return staged.entries.last().map_or(staged.prev_chain, |(.., chain)| Some(*chain));
        }
        let table = self.reader.lock();
        assert!(index > table.base.index, "what is compacted is committed and stays");
        let chain = table.chain_at(index.prev()).expect("the log has the entry before");
        drop(table);
        *staged = StagedEntries { first: index, prev_chain: chain, ..StagedEntries::default() };
        chain
    }

    /// Is there anything to write?
    #[must_use]
    pub fn has_staged(&self) -> bool {
        self.hard_staged || self.mark_staged || !self.staged.entries.is_empty()
    }

    /// Sets the commit index to be recorded in the next batch.
    pub fn set_commit(&mut self, commit: Index) {
        self.commit = commit;
    }

    /// Writes everything that is staged as one batch. Readers see it at once; the returned job
    /// makes it durable. `None`: nothing was staged.
    ///
    /// # Errors
    /// `Io`. Everything is still staged then.
    ///
    /// # Panics
    /// If the job of the batch before was not passed to [`Log::synced`].
    pub fn write(&mut self, io: IoToken) -> Result<Option<SyncJob>, StoreError> {
        if !self.has_staged() {
            return Ok(None);
        }
        assert!(self.syncing.is_none(), "one batch at a time: only the last may be unproven");
        if self.hard_staged {
            self.note_durable();
            self.hard.write()?;
        }
        let log = if !self.staged.entries.is_empty() {
            Some(self.write_batch()?)
        } else if self.mark_staged {
            self.write_mark()?
        } else {
            None
        };
        // Nothing can fail any more.
        let hard = std::mem::take(&mut self.hard_staged).then(|| self.hard.region());
        self.mark_staged = false;
        self.syncing = Some(if log.is_some() { self.position() } else { self.synced });
        Ok(Some(SyncJob { hard, log, io }))
    }

    /// As [`LogReader::frames`], but also for staged entries, which are copied.
    #[must_use]
    pub fn frames(
        &self,
        first: Index,
        last: Index,
        max_bytes: usize,
    ) -> Option<(Vec<Bytes>, Index)> {
        let written = self.written().index;
        if first <= written {
            return self.reader.frames(first, last.min(written), max_bytes);
        }
        let StagedEntries { entries, frames, .. } = &self.staged;
        let place = |index: Index| usize::try_from(index.0.checked_sub(self.staged.first.0)?).ok();
        let (first, last) = (place(first)?, place(last)?);
        let (_, start, _) = *entries.get(first..=last)?.first()?;
        let end_of = |at: usize| entries.get(at + 1).map_or(frames.len(), |(_, next, _)| *next);
        let fitting = (first..=last).take_while(|at| end_of(*at) - start <= max_bytes);
        let last = fitting.last().unwrap_or(first);
        Some((vec![Bytes::copy_from_slice(&frames[start..end_of(last)])], entries[last].0.index))
    }

    /// Saves `hard.state` durably. After an error its changes are staged for the next write, which
    /// also makes all slots equal again.
    fn save_hard_state(&mut self) -> Result<(), StoreError> {
        let saved =
            if self.syncing.is_some() { self.hard.save_at_once() } else { self.hard.save() };
        saved.inspect_err(|_| self.hard_staged = true)
    }

    /// Publishes the durable position to readers.
    fn share_durable(&self) {
        let open = self.active.as_ref().map(|active| {
            let synced = self.synced.saturating_sub(active.header.base);
            (active.number, active.map().written().min(synced))
        });
        self.table_mut().durable = open.unwrap_or((self.next_number, 0));
    }

    /// The position of the next byte in the log.
    pub(super) fn position(&self) -> u64 {
        match &self.active {
            Some(active) => active.header.base + active.map().written(),
            None => self.synced,
        }
    }

    /// Records that a batch is durable.
    pub fn synced(&mut self, synced: Synced) -> IoToken {
        self.synced = self.syncing.take().expect("a job was running");
        self.are_members_staged &= self.hard_staged;
        self.share_durable();
        synced.io
    }

    /// Copies the durable position and the last entry to the hard state. The next save writes them.
    pub(super) fn note_durable(&mut self) {
        self.hard.saved.durable = self.synced;
        let table = self.reader.lock();
        let (last, chain) = table.id_and_chain_at(table.last()).unwrap_or_default();
        drop(table);
        self.hard.saved.last = last;
        self.hard.saved.chain = chain;
    }

    /// The last entry that is written and will not be replaced by a staged one.
    #[must_use]
    pub fn written(&self) -> LogId {
        if self.staged.entries.is_empty() || self.staged.first > self.written.index {
            return self.written;
        }
        let kept = self.reader.lock().id_at(self.staged.first.prev());
        kept.expect("the log has the entry before the staged ones").0
    }

    /// Term and vote as `hard.state` has them in all slots, not necessarily durably.
    #[must_use]
    pub fn written_hard_state(&self) -> HardState {
        self.hard.written()
    }

    /// The first index. One after the last if the log is empty.
    #[must_use]
    pub fn first(&self) -> Index {
        self.reader.lock().base.index.next()
    }

    /// The entries that activate new rules.
    #[must_use]
    pub fn rules(&self) -> &BTreeMap<Index, Rules> {
        &self.rules
    }

    /// The members of the cluster as saved beside term and vote.
    #[must_use]
    pub fn members(&self) -> Option<&NotedMembers> {
        self.hard.members.as_ref()
    }

    /// Saves the members as of the applied entry `at`, durably, unless they are saved already.
    ///
    /// # Errors
    /// `Io`. The members are then staged for the next write.
    pub fn note_members(&mut self, at: LogId, membership: &[u8]) -> Result<(), StoreError> {
        let is_news = |noted: &NotedMembers| noted.membership != membership;
        if membership.is_empty() || !self.hard.members.as_ref().is_none_or(is_news) {
            return Ok(());
        }
        self.hard.members = Some(NotedMembers { at, membership: membership.to_vec() });
        self.save_hard_state().inspect_err(|_| self.are_members_staged = true)
    }

    pub(super) fn note_rules(&mut self, index: Index, kind: EntryKind, payload: &[u8]) {
        if kind == EntryKind::Rules
            && let Some(rules) = Rules::decode(payload)
        {
            self.rules.insert(index, rules);
        }
    }

    /// The name of `hard.state`, and the open file.
    pub(crate) fn hard_state_file(&self) -> (String, Arc<dyn Region>) {
        (self.options.dir.join("hard.state").display().to_string(), self.hard.region())
    }

    /// A handle for reading the log on any thread.
    #[must_use]
    pub fn reader(&self) -> LogReader {
        self.reader.clone()
    }

    /// The chain hash of a written entry, or of the one before the first.
    #[must_use]
    pub fn chain_at(&self, index: Index) -> Option<u64> {
        self.reader.lock().id_and_chain_at(index).map(|(_, chain)| chain)
    }

    /// Free bytes on the disk of the log; `None`: unknown.
    #[must_use]
    pub fn free_bytes(&self) -> Option<u64> {
        self.disk.free_bytes(&self.options.dir)
    }

    /// Bytes written in all segments.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.map.written()).sum()
    }
}

fn diverged(error: FrameError) -> StoreError {
    StoreError::Corrupt {
        file: "entries from the leader".into(),
        what: "entry",
        offset: 0,
        why: format!("{error}: this node's log is not a copy of the leader's"),
    }
}
