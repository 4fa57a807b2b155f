//! Turns a restored database into the files of a new cluster.
//!
//! A restore does not know the other machines on which the same backup is restored. So when the nodes
//! first start, they agree, as in any bootstrap, on the ID of their cluster and on where its log
//! begins. Then each node rewrites its files. Until they are complete, its marker says that they have
//! to be rewritten.

use std::sync::Arc;

use raft::message::IoToken;
use raft::types::{HardState, Index, LogId, NodeId};
use store::{Db, DbOptions, DbState, Disk, Identity, Log, LogOptions, PendingInstall, StoreError};

use super::{DataDir, DraftKind, Joined};
use crate::bootstrap::InitialMember;

/// The identity and initial log position of a new cluster.
#[derive(Clone, Debug)]
pub struct Beginning {
    pub identity: Identity,
    pub base: LogId,
    pub chain: u64,
    /// The encoded members.
    pub membership: Vec<u8>,
}

impl Beginning {
    /// Changes a database so that it continues from here. Returns the number of keys.
    pub fn rebase(&self, disk: &Arc<dyn Disk>, options: DbOptions) -> Result<u64, StoreError> {
        let mut db = Db::take_over(disk.clone(), options, self.identity)?;
        // The file keeps two checkpoints, and neither may be from the old cluster.
        for _ in 0..2 {
            let state = self.state(db.state());
            let mut txn = db.begin();
            *txn.state_mut() = state;
            state::begin_own_revisions(&mut txn)?;
            state::forget_terms(&mut txn)?;
            txn.commit()?;
            checkpoint(&mut db)?;
        }
        Ok(state::keys(&db.published().snapshot()))
    }

    fn state(&self, old: &DbState) -> DbState {
        DbState {
            applied: self.base,
            chain: self.chain,
            revision: self.base.index.0,
            // A client that has seen later changes of the old cluster must get an error instead of
            // continuing here.
            compact_revision: self.base.index.0,
            membership: self.membership.clone(),
            time_ms: old.time_ms.saturating_add(1),
            ..old.clone()
        }
    }

    /// Creates a log that begins where the rebased database ends.
    pub fn make_log(&self, disk: &Arc<dyn Disk>, options: LogOptions) -> Result<(), StoreError> {
        let Self { identity, base, chain, .. } = *self;
        let (mut log, _) = Log::open(disk.clone(), options, identity.node, || identity)?;
        // No node was elected in the term of the last entry, so this node cannot have voted in it.
        log.stage_hard_state(HardState { term: base.term, vote: None });
        if let Some(job) = log.write(IoToken(1))? {
            log.synced(job.run()?);
        }
        log.begin_install(PendingInstall { last: base, chain })?;
        log.reset(base, chain)?;
        log.end_install()?;
        log.mark_clean()
    }
}

/// Writes a checkpoint synchronously, for a database without a running node.
pub fn checkpoint(db: &mut Db) -> Result<(), StoreError> {
    if let Some(job) = db.begin_checkpoint()? {
        drop(db.finish_checkpoint(job.run()?)?);
    }
    Ok(())
}

impl DataDir {
    /// Publishes the draft of a restore in an empty directory, for the bootstrap of `member`.
    pub fn publish_restored(&self, member: &InitialMember) -> Result<(), StoreError> {
        // Without the marker, the data would look like that of a running cluster.
        self.save_initial_member(member)?;
        self.publish_draft(DraftKind::Restore)
    }

    /// Rewrites a restored node's files for the cluster that it has bootstrapped, if that is due.
    pub fn settle_restored(&self, db: &DbOptions, log: &LogOptions) -> Result<(), StoreError> {
        let Some(mut member) = self.initial_member()? else { return Ok(()) };
        let Some(source) = &mut member.restored else { return Ok(()) };
        if !member.bootstrapped || source.settled {
            return Ok(());
        }
        source.settled = true;
        let index = Index(source.first);
        let Joined { cluster, incarnation, mut membership } = Joined::of(&member);
        let identity = Identity { cluster, node: NodeId(member.id), incarnation };
        // This database names the members, so no leader has to add this node.
        membership.incarnations.insert(identity.node, incarnation);
        let term = Db::take_over(self.disk.clone(), db.clone(), identity)?.state().applied.term;
        let beginning = Beginning {
            identity,
            base: LogId { term, index },
            // All nodes of the cluster compute the same value, and no other cluster does.
            chain: xxhash_rust::xxh3::xxh3_64(&cluster.0.to_le_bytes()),
            membership: wire::encode_membership(&membership),
        };
        beginning.rebase(&self.disk, db.clone())?;
        let dir = self.begin_draft(DraftKind::Restore)?.log;
        beginning.make_log(&self.disk, LogOptions { dir, ..log.clone() })?;
        for file in self.log_files()? {
            self.disk.remove(&file)?;
        }
        self.publish_log(DraftKind::Restore)?;
        self.save_initial_member(&member)
    }
}
