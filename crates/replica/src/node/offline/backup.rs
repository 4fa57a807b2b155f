//! Makes a backup from the files of a node that is not running, for `mmapd backup`.
//!
//! The result has the format of `GET /v1/backup`, so `mmapd restore` makes a new cluster from it.
//! That is how an operator saves the data of the last node of a cluster whose majority is lost for
//! good. It is also why every entry of the log counts here: perhaps only the lost nodes knew that a
//! write was acknowledged.
//!
//! The files are only read. The last checkpoint is copied to a draft elsewhere and verified, the
//! log is applied to it, and the draft is streamed.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use super::{Files, apply, members};
use crate::node::backup::Backup;
use raft::types::{EntryKind, Index, LogId, Membership, NodeId};
use store::db::discard;
use store::disk::LinuxDisk;
use store::inspect::{DbInspector, Findings, LogReport, Severity, inspect_log};
use store::{
    Db, DbOptions, DbState, Disk, Identity, PinnedCheckpoint, Receiver, Shrink, StoreError,
};

/// The content of a backup made by [`Files::backup`].
#[derive(Clone, Debug)]
pub struct Saved {
    pub keys: u64,
    pub revision: u64,
    /// The last entry that is included.
    pub last: LogId,
    /// The last entry that is committed according to the files.
    pub committed: Index,
    /// The node that the files belong to.
    pub node: NodeId,
    /// The voters of its cluster.
    pub voters: Vec<NodeId>,
}

/// Why no backup was made.
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    /// Other voters may have more entries, and the operator did not say that they are lost.
    #[error("{node} is not the only voter of its cluster")]
    NotAlone {
        /// Whose files these are.
        node: NodeId,
        /// The voters of its cluster.
        voters: Vec<NodeId>,
    },
    /// The files cannot be read, or the draft cannot be written.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Files {
    /// Makes a backup of everything that is durable here. If this node is not the only voter of its
    /// cluster, that is rejected unless `lost` says that no majority is left. `configured` are the
    /// members in case the files do not name them. The backup is read from a database at `draft`,
    /// which the caller has to remove in any case.
    pub fn backup(
        &self,
        configured: &BTreeMap<NodeId, String>,
        map_max: u64,
        lost: bool,
        draft: &Path,
    ) -> Result<(Saved, Backup), OfflineError> {
        self.refuse_damage(configured)?;
        let log = inspect_log(&*self.disk, &self.log, &mut |_| {})?;
        let (pinned, identity, map_max) = self.checkpoint(map_max)?;
        let stored = pinned.as_ref().map_or_else(DbState::default, |it| it.state().clone());
        let applied = stored.applied;
        // If the node crashed while it installed a snapshot, the log may still be the old one.
        let installed = log.saved().and_then(|slot| slot.install);
        let stale = installed.is_some_and(|install| install.last == applied);
        let last = if stale { applied.index } else { log.last().index.max(applied.index) };
        let committed = if stale { applied.index } else { log.commit.max(applied.index).min(last) };
        let voters = Self::voters(&log, &stored, configured, committed);
        if voters != [identity.node] && !lost {
            return Err(OfflineError::NotAlone { node: identity.node, voters });
        }
        let committed = if voters == [identity.node] { last } else { committed };

        let disk: Arc<dyn Disk> = Arc::new(LinuxDisk::new(None));
        if let Some(pinned) = pinned {
            let mut receiver = Receiver::create(disk.clone(), draft, identity, map_max)?;
            for n in 0..pinned.chunks() {
                receiver.push(&pinned.chunk(n)?.expect("there are that many"))?;
            }
            drop(receiver.finish()?);
        } else {
            // The database has no checkpoint yet, so everything is in the log.
            discard(&*disk, draft)?;
        }
        let mut db = Db::open(disk, options(draft, map_max), identity)?;
        apply(&mut db, &log, last)?;
        if let Some(job) = db.begin_checkpoint()? {
            drop(db.finish_checkpoint(job.run()?)?);
        }
        let pinned = db.pin().ok_or_else(|| self.nothing())?;
        let (state, keys) = (pinned.state().clone(), state::keys(&db.published().snapshot()));
        let (revision, last) = (state.revision, state.applied);
        let saved = Saved { keys, revision, last, committed, node: identity.node, voters };
        let view = state::View::new(db.published().snapshot());
        Ok((saved, Backup::new(identity.cluster, pinned, &view)))
    }

    /// Rejects files with corruption that affects the backup. Corrupt entries that the database has
    /// already applied are not needed.
    fn refuse_damage(&self, configured: &BTreeMap<NodeId, String>) -> Result<(), StoreError> {
        let checked = self.check(configured, &mut |_| {})?;
        let bad = |harm| matches!(harm, Severity::Keys | Severity::Contradiction);
        match checked.findings.list.into_iter().find(|finding| bad(finding.harm)) {
            None => Ok(()),
            Some(found) => Err(StoreError::Corrupt {
                file: found.file,
                what: found.what,
                offset: found.offset,
                why: found.why,
            }),
        }
    }

    fn nothing(&self) -> StoreError {
        super::absent(&self.db, "nothing was ever written to it")
    }

    /// The last checkpoint on the disk, if there is one, the identity of its node, and how many
    /// bytes may be mapped.
    fn checkpoint(
        &self,
        map_max: u64,
    ) -> Result<(Option<PinnedCheckpoint>, Identity, u64), StoreError> {
        let look = DbInspector::open(&*self.disk, &self.db, &mut Findings::default())?;
        let (size, identity) = match &look {
            Some(look) => (look.size_bytes(), look.identity()),
            None => (0, None),
        };
        drop(look);
        let identity = identity.ok_or_else(|| super::absent(&self.db, "there is no database"))?;
        let map_max = map_max.max(size.saturating_mul(2));
        let mut db = Db::open(self.disk.clone(), options(&self.db, map_max), identity)?;
        Ok((db.pin(), identity, map_max))
    }

    /// All voters of the newest configuration and of the newest committed one.
    fn voters(
        log: &LogReport,
        state: &DbState,
        configured: &BTreeMap<NodeId, String>,
        committed: Index,
    ) -> Vec<NodeId> {
        let newest = members(log, state, configured);
        let applied = state.applied.index;
        let since = (applied.0 + 1).max(log.first().0)..=committed.0.min(log.last().index.0);
        let entries = since.rev().filter_map(|place| log.entry(Index(place)));
        let known = entries.into_iter().find(|entry| entry.kind == EntryKind::Config);
        let stored = known.map_or(state.membership.clone(), |entry| entry.payload.into());
        let known = super::membership_of(&stored, &Membership::of(configured.clone()));
        let of = |one: Membership| one.voters.into_iter().chain(one.outgoing);
        let mut voters: Vec<NodeId> = of(newest).chain(of(known)).collect();
        voters.sort_unstable();
        voters.dedup();
        voters
    }
}

fn options(path: &Path, map_max: u64) -> DbOptions {
    DbOptions {
        path: path.to_owned(),
        map_max,
        patch_from: store::db::PATCH_FROM,
        grow_step: 1 << 24,
        shrink: Shrink::default(),
    }
}
