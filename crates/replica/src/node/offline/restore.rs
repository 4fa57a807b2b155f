//! Makes the files of a new node from a backup, for `mmapd restore`.
//!
//! The result is a new cluster, different from the one that was backed up and from that of any
//! other restore. It has a new id, so that nodes of other clusters do not talk to it. Its log
//! begins far after the end of the old one, so that no revision has two meanings. It begins at
//! least at the current number of microseconds since 1970. So a later restore begins after the
//! revisions of an earlier one without knowing them. Until 2255, programs that use floating point
//! can represent these numbers exactly.
//!
//! Nodes that are restored for one cluster agree on its id and beginning when they first start, as
//! in any bootstrap (`DataDir::settle_restored`). The files that are made here can be used by a single
//! node as they are.
//!
//! As for an import, everything is made beside the configured files, and renamed when all of it is
//! durable: the database first and `hard.state` last.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::import::{ImportError, check_empty};
use crate::node::backup::{BackupError, BackupReader, Description};
use crate::node::clock::wall_ms;
use crate::node::options::{cluster_settings, db_options, lock, open_options};
use crate::node::random::{draw_cluster, random_u64};
use crate::node::restore_note::{RestoreDetails, RestoreNote};
use credentials::auth::Accounts;
use engine::bootstrap::{InitialMember, Source};
use engine::data_dir::{Beginning, DataDir, DraftKind, checkpoint};
use engine::{Withdrawal, node_ids};
use raft::types::{ClusterId, Index, LogId, Membership, NodeId, Term};
use settings::Config;
use state::backup::{
    Ancestor, InheritedBackups, Origin, WITHOUT_HISTORY, change_rows, drop_archive, drop_history,
    drop_row, record_ancestors, record_origins, restart_archive,
};
use state::{Table, View};
use store::disk::LinuxDisk;
use store::{
    Db, DbOptions, Disk, Identity, LogOptions, PairHeader, PairReceiver, Receiver, StoreError,
};

/// The least number of revisions between a backup and the restored cluster, unless one is given.
pub const DEFAULT_BUMP: u64 = 1_000_000_000;

#[derive(Clone, Debug)]
pub struct Restored {
    /// Number of keys in the store.
    pub keys: u64,
    /// The revision of the new store.
    pub revision: u64,
    /// The revision in the backup.
    pub was: u64,
    /// The id of the new cluster, if it has a single node.
    pub cluster: ClusterId,
    /// How many members were named.
    pub members: usize,
    /// Whether the backup had a stored `backup.url`, which the new cluster does not have.
    pub dropped_backup_url: bool,
    /// Set if the original cluster required authentication, and this node will not.
    pub access_warning: Option<&'static str>,
    /// The directory to which a recovery has moved the old database.
    pub quarantine: Option<PathBuf>,
}

/// Why nothing was restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The backup does not fit these settings.
    #[error("{0}")]
    Unfit(String),
    /// There is a store already, or its files cannot be written.
    #[error(transparent)]
    Place(#[from] ImportError),
}

impl From<StoreError> for RestoreError {
    fn from(error: StoreError) -> Self {
        Self::Place(error.into())
    }
}

/// The database of a restore, before it becomes that of a new cluster.
pub struct Draft {
    disk: Arc<dyn Disk>,
    options: DbOptions,
    identity: Identity,
    /// The cluster that was backed up.
    pub source: ClusterId,
    /// If `source` is itself an unused restore, the cluster and the entry that the event names.
    pub original: Option<(ClusterId, u64)>,
    /// By default, the new cluster is a copy of `source` at the restored entry.
    pub ancestors: Option<Vec<Ancestor>>,
    pub backups: InheritedBackups,
    pub withdrawal: Withdrawal,
    pub details: RestoreDetails,
    /// For [`Source::archive`].
    pub archive: Option<String>,
    /// For [`RestoreNote::point_ms`].
    pub point_ms: Option<u64>,
}

impl std::fmt::Debug for Draft {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Draft").field(&self.options.path).finish()
    }
}

impl Draft {
    fn new(disk: Arc<dyn Disk>, options: DbOptions, node: NodeId) -> Self {
        let identity = Identity { cluster: draw_cluster(), node, incarnation: random_u64() };
        Self {
            disk,
            options,
            identity,
            source: ClusterId::default(),
            original: None,
            ancestors: None,
            backups: InheritedBackups::default(),
            withdrawal: Withdrawal::default(),
            details: RestoreDetails::default(),
            archive: None,
            point_ms: None,
        }
    }

    /// A draft that no node will use. The caller removes its file.
    #[must_use]
    pub fn scratch(path: &Path, map_max: u64) -> Self {
        let options =
            DbOptions { path: path.to_owned(), map_max, ..db_options(&Config::default()) };
        Self::new(Arc::new(LinuxDisk::new(None)), options, NodeId(1))
    }

    fn begin(dir: &DataDir, config: &Config) -> Result<Self, RestoreError> {
        let path = dir.begin_draft(DraftKind::Restore)?.db;
        let options = DbOptions { path, ..db_options(config) };
        Ok(Self::new(dir.disk().clone(), options, NodeId(config.node.id)))
    }

    #[must_use]
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.options.path
    }

    /// Replaces the draft with the database in a backup, and verifies it.
    pub fn unpack(&mut self, reader: &mut BackupReader<impl Read>) -> Result<(), RestoreError> {
        self.source = reader.description().cluster;
        receive(&self.disk, reader, &self.options, self.identity)
    }

    /// Replaces the draft with an empty database.
    pub fn create(&mut self) -> Result<Db, StoreError> {
        store::db::discard(&*self.disk, &self.options.path)?;
        Db::open(self.disk.clone(), self.options.clone(), self.identity)
    }

    /// Opens the database at its last checkpoint.
    pub fn open(&self) -> Result<Db, StoreError> {
        if !self.disk.exists(self.path())? {
            let missing = std::io::ErrorKind::NotFound.into();
            return Err(StoreError::io("open", self.path().display().to_string())(missing));
        }
        Db::take_over(self.disk.clone(), self.options.clone(), self.identity)
    }

    /// What an earlier point means for the accounts, for the operator.
    pub fn access_lines(&self) -> impl Iterator<Item = String> {
        self.withdrawal.lines.iter().cloned().chain(self.details.access.lines())
    }

    /// The state at the last checkpoint. Drop it before the draft changes.
    pub fn view(&self) -> Result<View, StoreError> {
        Ok(View::new(self.open()?.published().snapshot()))
    }
}

/// Makes the files of a node from the database that `fill` writes. The new revisions begin at
/// least `bump` after its last entry.
///
/// # Errors
/// See [`RestoreError`]. The configured files do not exist then.
pub fn restore<T, E: From<RestoreError>>(
    dir: &DataDir,
    config: &Config,
    bump: u64,
    fill: impl FnOnce(&mut Draft) -> Result<T, E>,
) -> Result<(Restored, T), E> {
    check_restorable(dir, config)?;
    let mut draft = Draft::begin(dir, config)?;
    let done = fill(&mut draft).and_then(|it| Ok((publish(dir, config, &draft, bump)?, it)));
    remove_draft(dir);
    done
}

/// Like [`restore`], but the directory may have data, which goes to quarantine once the new files are
/// complete. The new cluster has only this node, and keeps the destination of its backups.
pub fn recover<T, E: From<RestoreError>>(
    dir: &DataDir,
    config: &Config,
    fill: impl FnOnce(&mut Draft) -> Result<T, E>,
) -> Result<(Restored, T), E> {
    let (restored, filled) = draft_recovery(dir, config, fill)?;
    let quarantine = dir.replace_with_draft(wall_ms());
    remove_draft(dir);
    Ok((Restored { quarantine: quarantine.map_err(RestoreError::from)?, ..restored }, filled))
}

/// The part of [`recover`] before [`DataDir::replace_with_draft`], which leaves the data as it is.
pub fn draft_recovery<T, E: From<RestoreError>>(
    dir: &DataDir,
    config: &Config,
    fill: impl FnOnce(&mut Draft) -> Result<T, E>,
) -> Result<(Restored, T), E> {
    let mut draft = Draft::begin(dir, config)?;
    let done = fill(&mut draft).and_then(|filled| {
        let (restored, _) = complete(dir, config, &draft, DEFAULT_BUMP, Purpose::Recovery)?;
        Ok((restored, filled))
    });
    done.inspect_err(|_| remove_draft(dir))
}

/// Calls `fill` with a draft that is then removed.
pub fn preview<T, E: From<RestoreError>>(
    dir: &DataDir,
    config: &Config,
    fill: impl FnOnce(&mut Draft) -> Result<T, E>,
) -> Result<T, E> {
    let filled = fill(&mut Draft::begin(dir, config)?);
    remove_draft(dir);
    filled
}

/// Errors are ignored: a draft is not part of a store, and the next restore removes it too.
pub(crate) fn remove_draft(dir: &DataDir) {
    let _ = dir.discard_draft(DraftKind::Restore);
}

fn check_restorable(dir: &DataDir, config: &Config) -> Result<(), RestoreError> {
    check_empty(dir)?;
    if !config.cluster.join.is_empty() || dir.joined()?.is_some() {
        let why = "a node that joins gets its data from the cluster; name the members with \
                   cluster.peers instead of cluster.join";
        return Err(RestoreError::Unfit(why.into()));
    }
    if !config.cluster.id.is_empty() {
        let why = "a restore creates a new cluster, but cluster.id names an existing one: remove it \
         from the config file; the new id is logged after bootstrap";
        return Err(RestoreError::Unfit(why.into()));
    }
    Ok(())
}

fn publish(
    dir: &DataDir,
    config: &Config,
    draft: &Draft,
    bump: u64,
) -> Result<Restored, RestoreError> {
    let (restored, member) = complete(dir, config, draft, bump, Purpose::Restore)?;
    // Files may have been copied into the directory meanwhile.
    check_empty(dir)?;
    dir.publish_restored(&member)?;
    Ok(restored)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Restore,
    Recovery,
}

/// Turns the draft into the database and the log of a new cluster.
fn complete(
    dir: &DataDir,
    config: &Config,
    draft: &Draft,
    bump: u64,
    purpose: Purpose,
) -> Result<(Restored, InitialMember), RestoreError> {
    let mut db = draft.open()?;
    drop_history(&mut db)?;
    change_rows(&mut db, Table::Accounts, &draft.withdrawal.rows)?;
    let source =
        Ancestor { cluster: draft.source, index: db.state().applied.index.0, replaced_ms: None };
    let view = View::new(db.published().snapshot());
    let of_copy = source.with_older(view.ancestors()?);
    let mut ancestors = draft.ancestors.clone().unwrap_or(of_copy);
    let mut origins = view.origins()?;
    drop(view);
    origins.insert(0, Origin { cluster: source.cluster, index: source.index });
    let (dropped_backup_url, members) = match purpose {
        Purpose::Restore => (drop_archive(&mut db)?, config.members()),
        Purpose::Recovery => (false, [(config.node.id, config.node.advertise.clone())].into()),
    };
    if purpose == Purpose::Recovery || db.state().rules >= state::rules::RESTORE_INHERITS {
        restart_archive(&mut db, &draft.backups)?;
    } else {
        ancestors.iter_mut().for_each(|it| it.replaced_ms = None);
    }
    let access_warning = match purpose {
        Purpose::Restore => drop_requirement(&mut db, config)?,
        Purpose::Recovery => None,
    };
    if draft.source != ClusterId::default() {
        record_ancestors(&mut db, &ancestors)?;
        if purpose == Purpose::Recovery || db.state().rules >= state::rules::RESTORE_ORIGINS {
            record_origins(&mut db, &origins)?;
        }
    }
    checkpoint(&mut db)?;
    let reached = Description::of(draft.source, db.state());
    drop(db);
    let membership = Membership::of(node_ids(&members));
    let beginning = beginning_after(&reached, draft.identity, &membership, bump)?;
    let keys = beginning.rebase(&draft.disk, draft.options.clone())?;
    let log = open_options(config, None).log;
    beginning
        .make_log(&draft.disk, LogOptions { dir: dir.draft(DraftKind::Restore).log, ..log })?;
    if draft.source != ClusterId::default() {
        let (source, revision) = draft.original.unwrap_or((draft.source, reached.applied.index.0));
        let note = RestoreNote {
            incarnation: draft.identity.incarnation,
            author: author(draft, purpose).into(),
            source,
            revision,
            point_ms: draft.point_ms,
            details: draft.details.clone(),
        };
        note.save(&*draft.disk, &config.storage.db)?;
    }
    let restored = Restored {
        keys,
        revision: beginning.base.index.0,
        was: reached.revision,
        cluster: beginning.identity.cluster,
        members: members.len(),
        dropped_backup_url,
        access_warning,
        quarantine: None,
    };
    Ok((restored, bootstrap_state(config, &reached, &beginning, draft.archive.clone())))
}

/// Removes the requirement to authenticate, so that a backup stays readable without the original's
/// files. All nodes must restore the same state, so only the warning depends on `config`.
fn drop_requirement(db: &mut Db, config: &Config) -> Result<Option<&'static str>, StoreError> {
    const WARNING: &str = "the original cluster required authentication, but this node's settings \
                           do not, so every client has full access; set auth.required to prevent that";
    if !drop_row(db, Table::Accounts, Accounts::REQUIRED_ROW)? || config.auth.is_required() {
        return Ok(None);
    }
    let rows = View::new(db.published().snapshot()).catalog(Table::Accounts)?.rows;
    if Accounts::decode(&rows).is_none_or(|accounts| accounts.enabled) {
        return Ok(None);
    }
    telemetry::log!(WARN, "{WARNING}");
    Ok(Some(WARNING))
}

/// The command or setting that the restore's event names.
fn author(draft: &Draft, purpose: Purpose) -> &'static str {
    match purpose {
        _ if draft.details.recover_setting.is_some() => "cluster.recover",
        Purpose::Restore if draft.archive.is_some() => "backup.restore",
        Purpose::Restore => "mmapd restore",
        Purpose::Recovery => "mmapd recover",
    }
}

/// Completes a restore that was interrupted after its database had got its final name.
pub fn resume(config: &Config) -> Result<(), StoreError> {
    if config.storage.log.join("hard.state").exists() {
        return Ok(());
    }
    lock(config)?.publish_log(DraftKind::Restore)
}

/// Checks everything about a backup that [`restore`] checks, by writing its database to the file
/// `scratch`. The caller removes that file.
pub fn verify(
    reader: &mut BackupReader<impl Read>,
    scratch: &Path,
    map_max: u64,
) -> Result<(), RestoreError> {
    let mut draft = Draft::scratch(scratch, map_max);
    let beginning =
        beginning_after(reader.description(), draft.identity, &Membership::default(), 1)?;
    draft.unpack(reader)?;
    beginning
        .rebase(&draft.disk, draft.options)
        .map(drop)
        .map_err(|error| its_fault(reader.at(), error))
}

/// The bootstrap state for the node's first start.
fn bootstrap_state(
    config: &Config,
    old: &Description,
    beginning: &Beginning,
    archive: Option<String>,
) -> InitialMember {
    let mut hash = xxhash_rust::xxh3::Xxh3::new();
    hash.update(&old.cluster.0.to_le_bytes());
    hash.update(&old.digest.to_le_bytes());
    hash.update(&old.chain.to_le_bytes());
    hash.update(&old.applied.index.0.to_le_bytes());
    let mut initial_member = cluster_settings(config).new_member(beginning.identity.incarnation);
    if config.cluster.peers.is_empty() {
        initial_member.members.clear(); // the settings of the first start may name them
    }
    let (backup, revision) = (format!("{:032x}", hash.digest128()), old.revision);
    initial_member.restored =
        Some(Source { backup, revision, first: beginning.base.index.0, settled: false, archive });
    initial_member
}

fn beginning_after(
    old: &Description,
    identity: Identity,
    membership: &Membership,
    bump: u64,
) -> Result<Beginning, RestoreError> {
    let newest = old.applied.index.0.max(old.revision);
    let micros = wall_ms().saturating_mul(1000);
    let index = newest.checked_add(bump).map(|index| index.max(micros));
    let term = old.applied.term.0.checked_add(1);
    let (Some(term), Some(index)) = (term, index) else {
        return Err(RestoreError::Unfit(
            "the backup's revision is too high to continue from".into(),
        ));
    };
    let base = LogId { term: Term(term), index: Index(index) };
    let encoded = wire::encode_membership(membership);
    if encoded.len() > wire::MEMBERSHIP_MAX {
        return Err(RestoreError::Unfit("the members' names and URLs are too long".into()));
    }
    Ok(Beginning { identity, base, chain: random_u64(), membership: encoded })
}

/// Writes the database of the backup to its draft file and verifies it.
fn receive(
    disk: &Arc<dyn Disk>,
    reader: &mut BackupReader<impl Read>,
    options: &DbOptions,
    identity: Identity,
) -> Result<(), RestoreError> {
    let description = reader.description().clone();
    let start = reader.at();
    let mut first = Vec::new();
    reader.next(&mut first)?;
    let fits = if let Some(header) = PairHeader::decode(&first) {
        let fits = description.fits(header.state()) && description.cluster == header.cluster();
        let mut receiver = PairReceiver::create(&**disk, options, WITHOUT_HISTORY, header)?;
        push_rest(reader, |chunk| receiver.push(chunk))?;
        receiver.finish(identity).map_err(|error| its_fault(reader.at(), error))?;
        fits
    } else {
        let receiver = Receiver::create(disk.clone(), &options.path, identity, options.map_max)?;
        let mut receiver = receiver.from_cluster(description.cluster);
        receiver.push(&first).map_err(|error| its_fault(start, error))?;
        push_rest(reader, |chunk| receiver.push(chunk))?;
        description.fits(&receiver.finish().map_err(|error| its_fault(reader.at(), error))?)
    };
    if !fits {
        let why = "the backup's database does not match its header".to_owned();
        return Err(BackupError::Damaged { at: 0, why }.into());
    }
    Ok(())
}

fn push_rest(
    reader: &mut BackupReader<impl Read>,
    mut push: impl FnMut(&[u8]) -> Result<(), StoreError>,
) -> Result<(), RestoreError> {
    let mut chunk = Vec::new();
    loop {
        let at = reader.at();
        if !reader.next(&mut chunk)? {
            return Ok(());
        }
        push(&chunk).map_err(|error| its_fault(at, error))?;
    }
}

/// Reports corruption found during the restore as an error in the backup.
fn its_fault(at: u64, error: StoreError) -> RestoreError {
    match error {
        StoreError::Corrupt { what, why, .. } => {
            BackupError::Damaged { at, why: format!("{what}: {why}") }.into()
        }
        StoreError::Foreign { found, wanted, .. } => {
            let why = format!("the header names {wanted}, but the database belongs to {found}");
            BackupError::Damaged { at, why }.into()
        }
        error @ (StoreError::Full { .. }
        | StoreError::Locked { .. }
        | StoreError::BeingRead { .. }
        | StoreError::Invalid { .. }
        | StoreError::Outdated { .. }
        | StoreError::Replaced { .. }
        | StoreError::Duplicate { .. }
        | StoreError::Ended
        | StoreError::OverBudget
        | StoreError::Io { .. }) => error.into(),
    }
}
