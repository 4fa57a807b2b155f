//! What survives in the files of a stopped node, as the source of a recovery or a backup.
//!
//! Every entry of the log counts, because perhaps only the lost nodes knew that a write was
//! acknowledged. The files are only read.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use super::restore::Draft;
use super::{Files, absent, apply, members};
use crate::node::restore_note::RestoreNote;
use engine::data_dir::Marker;
use engine::membership_of;
use engine::recovery_source::SurvivorEnd;
use raft::types::{ClusterId, EntryKind, Index, LogId, Membership, NodeId};
use state::View;
use store::db::discard;
use store::inspect::readonly::ReadOnlyDisk;
use store::inspect::{DbInspector, Findings, LogReport, Severity, inspect_log};
use store::{Db, DbOptions, DbState, Disk, Entry, Identity, Receiver, Shrink, StoreError};

/// The result of [`Files::survey`].
#[derive(Debug)]
pub struct Survey {
    pub identity: Identity,
    /// The last entry that can be applied.
    pub last: LogId,
    /// The last of those entries that is committed according to the files.
    pub committed: LogId,
    /// How many entries follow `last`. The first of them is corrupt.
    pub unusable_entries: u64,
    /// Without a log, `last` is the database's last checkpoint.
    pub has_log: bool,
    /// The newest configuration.
    pub membership: Membership,
    /// The voters of the newest configuration and of the newest committed one.
    pub voters: Vec<NodeId>,
    /// Neither of those configurations has another voter or a witness.
    pub is_only_voter: bool,
    /// The wall-clock time of the last change; 0 if the history does not have it.
    pub changed_ms: u64,
    /// The state after `last`.
    pub view: View,
    /// Set if the data was restored, and no node has started with it since.
    pub restore_note: Option<RestoreNote>,
    checkpoint: DbState,
    /// Empty if it is older than the checkpoint's snapshot.
    log: LogReport,
    pub(super) options: DbOptions,
}

impl Files {
    /// Verifies the files, and applies the log in memory. They must stay locked while the result is
    /// used. `configured` are the members in case the files do not name them.
    ///
    /// # Errors
    /// `Corrupt` if the database is corrupt or missing, or contradicts the log.
    pub fn survey(
        &self,
        configured: &BTreeMap<NodeId, String>,
        map_max: u64,
    ) -> Result<Survey, StoreError> {
        let mut log = self.verified_log(configured)?;
        let has_log = log.found;
        let (identity, options) = self.database(map_max)?;
        let mut db = Db::open(self.disk.clone(), options.clone(), identity)?;
        let checkpoint = db.state().clone();
        // If the node crashed while it installed a snapshot, the log may still be the old one.
        let installed = log.saved().and_then(|slot| slot.install);
        if installed.is_some_and(|install| install.last == checkpoint.applied) {
            log = LogReport::default();
        }
        apply(&mut db, &log, log.last().index)?;
        let last = db.state().applied;
        let committed = log.identity(log.commit.min(last.index)).map(|(id, _)| id);
        let committed = committed.unwrap_or_default().max(checkpoint.applied);
        let membership = members(&log, &checkpoint, configured);
        let certain = committed_members(&log, &checkpoint, configured, committed.index);
        let has_witness = membership.witness.is_some() || certain.witness.is_some();
        let voters = voters_of([membership.clone(), certain]);
        let is_only_voter = voters == [identity.node] && !has_witness;
        let view = View::new(db.published().snapshot());
        // A note outlasts the first start until the cluster has recorded its event.
        let note =
            RestoreNote::load(&*self.disk, &self.db, identity.incarnation).unwrap_or_default();
        let is_unused = last == log.base && !self.disk.exists(&Marker::Started.path(&self.db))?;
        Ok(Survey {
            identity,
            last,
            committed: if is_only_voter { last } else { committed },
            unusable_entries: log.last().index.0.saturating_sub(last.index.0),
            has_log,
            membership,
            voters,
            is_only_voter,
            changed_ms: view.newest_stamp_ms(db.state().revision).unwrap_or(0),
            view,
            restore_note: note.filter(|_| is_unused),
            checkpoint,
            log,
            options,
        })
    }

    /// Corrupt entries are no error, because the database may have applied them already.
    fn verified_log(&self, configured: &BTreeMap<NodeId, String>) -> Result<LogReport, StoreError> {
        let checked = self.check(configured, &mut |_| {})?;
        let is_fatal =
            |harm| harm == Severity::Keys || (harm == Severity::Contradiction && checked.log.found);
        match checked.findings.list.into_iter().find(|finding| is_fatal(finding.harm)) {
            None => Ok(checked.log),
            Some(found) => Err(StoreError::Corrupt {
                file: found.file,
                what: found.what,
                offset: found.offset,
                why: found.why,
            }),
        }
    }

    /// The cluster and the last committed entry, as far as corrupt or incomplete files show them.
    pub fn last_commit(&self) -> Result<(Option<ClusterId>, LogId), StoreError> {
        let log = inspect_log(&*self.disk, &self.log, &mut |_| {})?;
        let file = DbInspector::open(&*self.disk, &self.db, &mut Findings::default())?;
        let identity = file.as_ref().and_then(DbInspector::identity);
        let identity = identity.or(log.saved().map(|slot| slot.identity));
        let applied = file.as_ref().and_then(DbInspector::state).map(|state| state.applied);
        let logged = log.identity(log.commit).map_or(log.base, |(id, _)| id);
        Ok((identity.map(|it| it.cluster), logged.max(applied.unwrap_or_default())))
    }

    fn database(&self, map_max: u64) -> Result<(Identity, DbOptions), StoreError> {
        let missing = || absent(&self.db, "there is no database");
        let file = DbInspector::open(&*self.disk, &self.db, &mut Findings::default())?;
        let file = file.ok_or_else(missing)?;
        let options = DbOptions {
            path: self.db.clone(),
            map_max: map_max.max(file.size_bytes().saturating_mul(2)),
            patch_from: store::db::PATCH_FROM,
            grow_step: 1 << 24,
            shrink: Shrink::default(),
        };
        Ok((file.identity().ok_or_else(missing)?, options))
    }
}

impl Survey {
    #[must_use]
    pub fn end(&self) -> SurvivorEnd {
        SurvivorEnd { last: self.last, committed: self.committed }
    }

    /// The chain hash of an entry, unless it was compacted or is after [`Self::last`].
    #[must_use]
    pub fn chain(&self, index: Index) -> Option<u64> {
        if index == self.checkpoint.applied.index {
            return Some(self.checkpoint.chain);
        }
        self.log.identity(index).filter(|_| index <= self.last.index).map(|(_, chain)| chain)
    }

    /// An entry of the log, unless it was compacted or is corrupt.
    #[must_use]
    pub fn entry(&self, index: Index) -> Option<Entry> {
        self.log.entry(index)
    }

    /// Replaces the draft with the state after `last`, an entry from [`Self::committed`] on.
    pub fn fill(&self, draft: &mut Draft, last: Index) -> Result<(), StoreError> {
        draft.source = self.identity.cluster;
        self.copy(draft.disk().clone(), draft.path(), last).map(drop)
    }

    /// Copies and verifies the checkpoint, applies the log to the copy, and makes that durable.
    pub(super) fn copy(
        &self,
        disk: Arc<dyn Disk>,
        path: &Path,
        last: Index,
    ) -> Result<Db, StoreError> {
        let Self { identity, options, .. } = self;
        let pinned = Db::open(Arc::new(ReadOnlyDisk), options.clone(), *identity)?.pin();
        if let Some(pinned) = pinned {
            let mut receiver = Receiver::create(disk.clone(), path, *identity, options.map_max)?;
            for n in 0..pinned.chunks() {
                receiver.push(&pinned.chunk(n)?.expect("there are that many"))?;
            }
            drop(receiver.finish()?);
        } else {
            // The database has no checkpoint yet, so everything is in the log.
            discard(&*disk, path)?;
        }
        let mut db = Db::open(disk, DbOptions { path: path.into(), ..options.clone() }, *identity)?;
        if let Some(corruption) = apply(&mut db, &self.log, last)? {
            return Err(corruption);
        }
        engine::data_dir::checkpoint(&mut db)?;
        Ok(db)
    }
}

fn committed_members(
    log: &LogReport,
    state: &DbState,
    configured: &BTreeMap<NodeId, String>,
    committed: Index,
) -> Membership {
    let unapplied = state.applied.index.next().0..=committed.0;
    let mut entries = unapplied.rev().filter_map(|index| log.entry(Index(index)));
    let newest = entries.find(|entry| entry.kind == EntryKind::Config);
    let encoded = newest.map_or(state.membership.clone(), |entry| entry.payload.into());
    membership_of(&encoded, &Membership::of(configured.clone()))
}

fn voters_of(configurations: [Membership; 2]) -> Vec<NodeId> {
    let all = configurations.into_iter().flat_map(|it| it.voters.into_iter().chain(it.outgoing));
    let mut voters: Vec<_> = all.collect();
    voters.sort_unstable();
    voters.dedup();
    voters
}
