//! High-water marks, from rules 6 on. Each is a pair in the tree `Meta`, with a key of one byte and
//! a u64, little-endian. A missing pair means 0.

use super::meta_prefix::MetaPrefix;
use super::state::State;
use super::view::View;
use super::{Limits, rules};
use store::{StoreError, Tree, Txn};

#[derive(Clone, Copy, Debug)]
#[repr(u8)]
pub(super) enum Mark {
    /// States before this revision cannot be read, although the history has its changes.
    OldestRevision = MetaPrefix::OldestRevision as u8,
    /// The highest id of a member that was removed while no member had a higher one.
    RemovedMember = MetaPrefix::RemovedMember as u8,
    /// Earlier revisions may be those of another cluster, whose later changes this one never had. It is
    /// set by a restore, a recovery or an import, and when [`rules::QUIET_WATCHES`] begins, because
    /// older releases recorded none of these.
    OwnSince = MetaPrefix::OwnSince as u8,
    /// The records up to this revision come from `mmapd import` of 0.8.0, which began revisions again.
    /// So a client with any later revision may still know an older value of such a key.
    Imported = MetaPrefix::Imported as u8,
}

pub(super) fn number(stored: Option<&[u8]>) -> u64 {
    stored.and_then(<[u8]>::first_chunk).map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

/// The highest id in an encoded membership.
pub(super) fn highest_member(membership: &[u8]) -> u64 {
    let members = wire::decode_membership(membership).map(|it| it.members());
    members.into_iter().flatten().map(|id| id.0).max().unwrap_or(0)
}

/// Sets `Mark::OwnSince` to the store's revision. That may lower it, because a restore chooses its first
/// revision again when its nodes bootstrap.
///
/// # Errors
/// Those of the store.
pub fn begin_own_revisions(txn: &mut Txn<'_>) -> Result<(), StoreError> {
    set_to_revision(txn, Mark::OwnSince)
}

pub(super) fn set_to_revision(txn: &mut Txn<'_>, mark: Mark) -> Result<(), StoreError> {
    let revision = txn.state().revision;
    if txn.state().rules < rules::QUIET_WATCHES || revision == 0 {
        return Ok(());
    }
    let key = [mark as u8];
    let old = txn.get(Tree::Meta, &key)?;
    let mut state = State::without_request(txn, revision, &Limits::PRODUCTION)?;
    state.set(Tree::Meta, &key, &revision.to_le_bytes(), old.as_deref())
}

impl State<'_, '_> {
    pub(super) fn raise(&mut self, mark: Mark, to: u64) -> Result<(), StoreError> {
        let old = self.txn.get(Tree::Meta, &[mark as u8])?;
        if to <= number(old.as_deref()) {
            return Ok(());
        }
        self.set(Tree::Meta, &[mark as u8], &to.to_le_bytes(), old.as_deref())
    }
}

impl View {
    fn mark(&self, mark: Mark) -> Result<u64, StoreError> {
        Ok(number(self.snapshot.get(Tree::Meta, &[mark as u8])?.as_deref()))
    }

    /// The oldest revision whose state clients may read.
    pub fn oldest_revision(&self) -> Result<u64, StoreError> {
        Ok(self.mark(Mark::OldestRevision)?.max(self.compact_revision()))
    }

    /// Whether this cluster has made all changes after `revision`, and no client of etcd has compacted
    /// them. The history may have been trimmed nevertheless.
    pub(super) fn continues_from(&self, revision: u64) -> Result<bool, StoreError> {
        Ok(self.rules() >= rules::QUIET_WATCHES
            && revision >= self.mark(Mark::OwnSince)?
            && revision.saturating_add(1) >= self.mark(Mark::OldestRevision)?)
    }

    /// See [`Mark::Imported`].
    pub(super) fn imported_revision(&self) -> Result<u64, StoreError> {
        self.mark(Mark::Imported)
    }

    /// The highest id that a member has, or has had since rules 6 began.
    pub fn highest_member_id(&self) -> Result<u64, StoreError> {
        Ok(self.mark(Mark::RemovedMember)?.max(highest_member(&self.snapshot.state().membership)))
    }
}
