//! The state without its history, as backups and restored clusters have it.
//!
//! From [`rules::COMPACT_BACKUPS`] on, an entry has the same outcome and the same effect on the trees
//! of [`WITHOUT_HISTORY`], whatever the history contains. So a log can be replayed on a backup:
//!
//! * No command reads a past revision.
//! * A write reads the history only to link its event, and those reads cost no steps.
//! * A link never leads to the compact revision or before it, and a deferred deletion writes no
//!   events there. The compact revision of a backup is its revision.
//! * Only a sweep's `more` depends on the history. Sweeps have no idempotency key, so that outcome
//!   is never stored.

use std::ops::Bound;

use bytes::Bytes;

use super::digest::digest;
use super::rules;
use super::state::State;
use super::{Limits, Table, View};
use raft::types::ClusterId;
use store::{Db, DbState, PairStream, PinnedCheckpoint, Selection, StoreError, Tree};

/// The trees in a backup. Without `Session`, a replay would apply retried requests twice.
pub const WITHOUT_HISTORY: Selection =
    Selection { trees: &[Tree::Kv, Tree::Ttl, Tree::Session, Tree::Meta], digest };

/// The rows of [`Table::Settings`] that say how to reach `backup.url`.
pub const ACCESS_SETTINGS: [&str; 5] = [
    "backup.endpoint",
    "backup.region",
    "backup.virtual_hosted",
    "backup.server_side_encryption",
    "backup.kms_key_id",
];

/// The row of [`Table::Archive`] that the archiver maintains.
pub const RECORD: &[u8] = b"record";
/// The row of [`Table::Archive`] with the backup URLs of the clusters that this one has replaced.
pub const PREDECESSOR_URLS: &[u8] = b"predecessor-urls";
/// The row of [`Table::Archive`] that holds [`View::ancestors`].
const ANCESTORS: &[u8] = b"ancestors";
/// The row with their [`Ancestor::replaced_ms`], for the first ones that have it.
const REPLACED: &[u8] = b"replaced";
/// The row with [`View::origins`].
const ORIGINS: &[u8] = b"origins";
const ANCESTORS_MAX: usize = 64;

/// A cluster from which this one was restored, directly or through others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ancestor {
    pub cluster: ClusterId,
    /// Its last entry that was restored, or that a recovery deliberately gave up.
    pub index: u64,
    /// Set if recoveries have replaced it with this cluster, which is then more than a copy. A write
    /// with a later stamp shows that it still runs.
    pub replaced_ms: Option<u64>,
}

impl Ancestor {
    /// The ancestors of a cluster that is restored from this one, whose own ancestors are `older`.
    #[must_use]
    pub fn with_older(self, older: Vec<Self>) -> Vec<Self> {
        // A copy of a recovered cluster replaces nothing.
        let inherit = |it: Self| Self { replaced_ms: self.replaced_ms.and(it.replaced_ms), ..it };
        std::iter::once(self).chain(older.into_iter().map(inherit)).collect()
    }
}

/// An ancestor whose state a cluster continues. If a recovery went back to a state from before an
/// ancestor, that ancestor is not an origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    pub cluster: ClusterId,
    /// Its last entry in that state. [`Ancestor::index`] also includes the discarded ones.
    pub index: u64,
}

fn encode_entries(entries: impl Iterator<Item = (ClusterId, u64)>) -> Vec<u8> {
    let encode = |(cluster, index): (ClusterId, u64)| {
        [&cluster.0.to_le_bytes()[..], &index.to_le_bytes()].concat()
    };
    entries.take(ANCESTORS_MAX).flat_map(encode).collect()
}

fn decode_entries(row: Option<&[u8]>) -> impl Iterator<Item = (ClusterId, u64)> {
    row.unwrap_or_default().chunks(24).filter_map(|bytes| {
        let (cluster, index) = bytes.split_first_chunk()?;
        Some((ClusterId(u128::from_le_bytes(*cluster)), u64::from_le_bytes(*index.first_chunk()?)))
    })
}

/// What a new cluster knows about its backups from the start.
#[derive(Clone, Debug, Default)]
pub struct InheritedBackups {
    /// The cluster settings to store or to remove.
    pub settings: Vec<(String, Option<String>)>,
    /// The row [`RECORD`].
    pub record: Option<Vec<u8>>,
    /// The row [`PREDECESSOR_URLS`].
    pub predecessor_urls: Option<Vec<u8>>,
}

/// Streams a checkpoint without its history. Returns `None` if its rules need the history.
#[must_use]
pub fn stream(pinned: &PinnedCheckpoint) -> Option<PairStream> {
    let state = pinned.state();
    if state.rules < rules::COMPACT_BACKUPS {
        return None;
    }
    Some(pinned.stream_pairs(WITHOUT_HISTORY, compacted(state)))
}

fn compacted(state: &DbState) -> DbState {
    DbState { compact_revision: state.revision, history_bytes: 0, ..state.clone() }
}

/// Removes the history that a backup contained or a replay has written. The state is then the same
/// whichever full backup the replay began with.
///
/// Under older rules all backups have the history. It stays, because other nodes may be restored by
/// the previous release.
pub fn drop_history(db: &mut Db) -> Result<(), StoreError> {
    if db.state().rules < rules::COMPACT_BACKUPS {
        return Ok(());
    }
    let snapshot = db.published().snapshot();
    let mut state = compacted(db.state());
    let mut txn = db.begin();
    for tree in Tree::ALL.into_iter().filter(|tree| !WITHOUT_HISTORY.trees.contains(tree)) {
        let mut scan = snapshot.scan(tree, Bound::Unbounded, Bound::Unbounded, false);
        while let Some((key, value)) = scan.next()? {
            state.digest = state.digest.wrapping_sub(digest(tree, key, value));
            txn.delete(tree, key)?;
        }
    }
    *txn.state_mut() = state;
    txn.commit().map(drop)
}

/// Removes the archive's record and the stored destination, so that a restored cluster does not write
/// to the original's archive. Returns whether a destination was stored.
///
/// Stored recipients stay, but a choice of clear text goes: neither may weaken the next archive.
pub fn drop_archive(db: &mut Db) -> Result<bool, StoreError> {
    const RECIPIENTS: &[u8] = b"backup.encrypt_to";
    let view = View::new(db.published().snapshot());
    let is_clear_text =
        view.catalog_row(Table::Settings, RECIPIENTS)?.is_some_and(<[u8]>::is_empty);
    let revision = db.state().revision;
    let mut txn = db.begin();
    let mut state = State::without_request(&mut txn, revision, &Limits::PRODUCTION)?;
    state.drop_table(Table::Archive)?;
    let url = state.drop_row(Table::Settings, b"backup.url")?;
    for name in ACCESS_SETTINGS {
        state.drop_row(Table::Settings, name.as_bytes())?;
    }
    if is_clear_text {
        state.drop_row(Table::Settings, RECIPIENTS)?;
    }
    txn.commit()?;
    Ok(url.is_some_and(|url| !url.is_empty()))
}

/// Replaces the archive's record, so that a new cluster begins its own archive.
pub fn restart_archive(db: &mut Db, inherited: &InheritedBackups) -> Result<(), StoreError> {
    let InheritedBackups { settings, record, predecessor_urls } = inherited;
    let version = View::new(db.published().snapshot()).catalog_version(Table::Settings)?;
    let rows = settings.iter().cloned().map(|(name, value)| (name.into(), value.map(Into::into)));
    let index = db.state().applied.index.0;
    let mut txn = db.begin();
    let mut state = State::without_request(&mut txn, index, &Limits::PRODUCTION)?;
    state.drop_table(Table::Archive)?;
    for (name, row) in [(RECORD, record), (PREDECESSOR_URLS, predecessor_urls)] {
        if let Some(row) = row {
            state.add_row(Table::Archive, name, row)?;
        }
    }
    if !settings.is_empty() {
        state.change_catalog(Table::Settings, version, &rows.collect::<Vec<_>>())?;
    }
    txn.commit().map(drop)
}

/// Stores or removes rows of a table. Without changes, the table keeps its version.
pub fn change_rows(
    db: &mut Db,
    table: Table,
    changes: &[(Bytes, Option<Bytes>)],
) -> Result<(), StoreError> {
    if changes.is_empty() {
        return Ok(());
    }
    let version = View::new(db.published().snapshot()).catalog_version(table)?;
    let index = db.state().applied.index.0;
    let mut txn = db.begin();
    let mut state = State::without_request(&mut txn, index, &Limits::PRODUCTION)?;
    state.change_catalog(table, version, changes)?;
    txn.commit().map(drop)
}

/// Removes one row of a table. Returns whether it existed.
pub fn drop_row(db: &mut Db, table: Table, name: &str) -> Result<bool, StoreError> {
    let revision = db.state().revision;
    let mut txn = db.begin();
    let mut state = State::without_request(&mut txn, revision, &Limits::PRODUCTION)?;
    let existed = state.drop_row(table, name.as_bytes())?.is_some();
    txn.commit()?;
    Ok(existed)
}

/// Stores [`View::ancestors`]. Call it after [`drop_archive`] or [`restart_archive`].
pub fn record_ancestors(db: &mut Db, ancestors: &[Ancestor]) -> Result<(), StoreError> {
    let mut rows =
        vec![(ANCESTORS, encode_entries(ancestors.iter().map(|it| (it.cluster, it.index))))];
    let replaced = ancestors.iter().take(ANCESTORS_MAX).map_while(|it| it.replaced_ms);
    let replaced: Vec<u8> = replaced.flat_map(u64::to_le_bytes).collect();
    if !replaced.is_empty() {
        rows.push((REPLACED, replaced));
    }
    add_archive_rows(db, &rows)
}

/// Stores [`View::origins`]. Call it after [`drop_archive`] or [`restart_archive`].
pub fn record_origins(db: &mut Db, origins: &[Origin]) -> Result<(), StoreError> {
    let row = encode_entries(origins.iter().map(|it| (it.cluster, it.index)));
    add_archive_rows(db, &[(ORIGINS, row)])
}

/// Does nothing under rules that have no [`Table::Archive`].
fn add_archive_rows(db: &mut Db, rows: &[(&[u8], Vec<u8>)]) -> Result<(), StoreError> {
    if db.state().rules < rules::ARCHIVE_RECORD {
        return Ok(());
    }
    let revision = db.state().revision;
    let mut txn = db.begin();
    let mut state = State::without_request(&mut txn, revision, &Limits::PRODUCTION)?;
    for (name, row) in rows {
        state.add_row(Table::Archive, name, row)?;
    }
    txn.commit().map(drop)
}

impl View {
    /// Newest first. The list ends at a restore that did not record its origin, as before 0.9.0.
    pub fn origins(&self) -> Result<Vec<Origin>, StoreError> {
        let entries = decode_entries(self.catalog_row(Table::Archive, ORIGINS)?);
        Ok(entries.map(|(cluster, index)| Origin { cluster, index }).collect())
    }

    /// The clusters from which this one was restored, newest first.
    pub fn ancestors(&self) -> Result<Vec<Ancestor>, StoreError> {
        let replaced = self.catalog_row(Table::Archive, REPLACED)?.unwrap_or_default();
        let mut replaced = replaced.as_chunks().0.iter().copied().map(u64::from_le_bytes);
        let entries = decode_entries(self.catalog_row(Table::Archive, ANCESTORS)?);
        let ancestor = |(cluster, index)| Ancestor { cluster, index, replaced_ms: replaced.next() };
        Ok(entries.map(ancestor).collect())
    }
}
