//! Tools for the files of a node that is not running. [`import`] and [`restore`] create them.
//! `mmapd check`, `dump`, `export` and `backup` read them through [`Files`], whose disk rejects
//! writes.
//!
//! Text for people is written by the command line, not here.

mod backup;
mod dump;
pub mod import;
mod json;
mod paired_db;
pub mod restore;
mod single_node;
mod stored_id;
mod survey;

#[cfg(test)]
mod tests;

pub use dump::{Line, Wanted};
pub use engine::data_dir::quarantined_logs;
pub use paired_db::{note_paths, paired_db};
pub(crate) use single_node::has_only_run_alone;
pub use stored_id::{refuse_duplicate, stored_id, stored_identity};
pub use survey::Survey;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use engine::data_dir::{DataDir, Joined};
use engine::{APPLY_BATCH, membership_of, refuse_newer};
use import::has_data;
use raft::types::{EntryKind, Index, LogId, Membership, NodeId};
use state::{Item, Record, View};
use store::disk::beside;
use store::inspect::readonly::ReadOnlyDisk;
use store::inspect::{
    Checkpoint, DbInspector, DbVisitor, Finding, Findings, LogReport, MetaSlot, Severity,
    WhichCheckpoint, inspect_log,
};
use store::{Db, DbOptions, DbState, Disk, Identity, Shrink, StoreError, Tree};

/// The value of `Finding::what` for marker files.
const MARKER: &str = "marker file";

/// Rebuilds corrupt marker files before startup. Those that cannot be rebuilt fail when they are
/// read.
pub fn repair_markers(dir: &DataDir) -> Result<(), StoreError> {
    if dir.corrupt_markers()?.is_empty() {
        return Ok(());
    }
    let place = if dir.disk().exists(dir.db())? { Files::within(dir).place()? } else { None };
    dir.repair_markers(place.as_ref()).map(drop)
}

/// Checks a database without a log, as [`Files::check`] does.
pub fn check_database(path: &Path) -> Result<Findings, StoreError> {
    let mut findings = Findings::default();
    let file = DbInspector::open(&ReadOnlyDisk, path, &mut findings)?;
    let file = file.ok_or_else(|| absent(path, "the database does not exist"))?;
    check_db(&file, &mut findings, &mut |_| {});
    Ok(findings)
}

/// The files of a node, locked so that no daemon can use them.
pub struct Files {
    disk: Arc<dyn Disk>,
    db: PathBuf,
    log: PathBuf,
    _locks: Vec<Box<dyn Send + Sync>>,
}

impl std::fmt::Debug for Files {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Files").field("db", &self.db).field("log", &self.log).finish()
    }
}

/// The result of [`Files::check`].
#[derive(Debug, Default)]
pub struct Checked {
    pub log: LogReport,
    /// The database; `None` if there is none.
    pub db: Option<DbChecked>,
    /// Is the node the only voter, so that no peer has a copy?
    pub alone: bool,
    /// Everything that is wrong in the log, in the database and between them.
    pub findings: Findings,
    /// Observations that do not indicate corruption.
    pub notes: Vec<String>,
    /// The [`meaning`] of findings outside the store, by file.
    remedies: BTreeMap<String, (Repair, String)>,
}

impl Checked {
    /// Adds a corrupt file of `tls.managed`.
    pub fn add_credential_file(&mut self, path: &Path, why: &str, remedy: (Repair, String)) {
        let file = path.display().to_string();
        self.remedies.insert(file.clone(), remedy);
        let why = why.to_owned();
        self.findings.push(Finding { file, what: "credential file", why, ..Finding::default() });
    }
}

/// What [`Files::check`] found in the database.
#[derive(Debug)]
pub struct DbChecked {
    pub file: String,
    pub bytes: u64,
    /// The node that the file belongs to.
    pub identity: Option<Identity>,
    /// The two meta pages.
    pub slots: [MetaSlot; 2],
    /// The checkpoint that is in use.
    pub newest: Option<Checkpoint>,
    /// The checkpoint before it, which is a spare.
    pub older: Option<Checkpoint>,
    /// The digest computed from the keys; `None` if not all of them can be read.
    pub digest: Option<u128>,
}

/// Where corrupt data can be recovered from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repair {
    /// A second copy on this node is intact.
    Here,
    /// The other nodes have the data.
    Peers,
    /// It can be rebuilt from the rest of this node's files.
    Rebuild,
    /// The data is lost.
    No,
}

impl Repair {
    /// The name in JSON output.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Here => "here",
            Self::Peers => "peers",
            Self::Rebuild => "rebuild",
            Self::No => "no",
        }
    }
}

impl Files {
    /// Finds and locks the files of a node.
    ///
    /// # Errors
    /// `Locked` if a daemon uses them, `Io` if neither exists.
    pub fn open(db: &Path, log: &Path) -> Result<Self, StoreError> {
        let disk: Arc<dyn Disk> = Arc::new(ReadOnlyDisk);
        let has_db = disk.exists(db)?;
        let names = disk.list(log)?;
        if !has_db && !has_data(&names) {
            return Err(absent(
                db,
                &format!("neither the database nor the log {} exists", log.display()),
            ));
        }
        let mut locks = vec![disk.lock_parent(&log.join("LOCK"))?];
        if has_db {
            locks.push(disk.lock(&beside(db, "lock"))?);
        }
        if !names.is_empty() {
            locks.push(disk.lock(&log.join("LOCK"))?);
        }
        Ok(Self { disk, db: db.to_owned(), log: log.to_owned(), _locks: locks })
    }

    pub fn has_log(&self) -> Result<bool, StoreError> {
        Ok(has_data(&self.disk.list(&self.log)?))
    }

    /// Like [`Files::open`], for a caller that holds the locks.
    #[must_use]
    pub fn within(dir: &DataDir) -> Self {
        let disk = Arc::new(ReadOnlyDisk);
        Self {
            disk,
            db: dir.db().into(),
            log: dir.log().into(),
            _locks: vec![Box::new(dir.clone())],
        }
    }

    /// Checks every byte that matters. `progress` gets the number of bytes after each part.
    /// `configured` are the members in case the files do not name them.
    ///
    /// # Errors
    /// `Io` if the operating system refuses to read. Corruption is not an error.
    pub fn check(
        &self,
        configured: &BTreeMap<NodeId, String>,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Checked, StoreError> {
        let mut log = inspect_log(&*self.disk, &self.log, progress)?;
        let mut findings = std::mem::take(&mut log.findings);
        let mut notes = std::mem::take(&mut log.notes);
        let file = DbInspector::open(&*self.disk, &self.db, &mut findings)?;
        let db = file.map(|file| check_db(&file, &mut findings, progress));
        if let Some(torn) = &log.torn {
            notes.push(format!(
                "a torn tail, never acknowledged: {torn}; the next start truncates it"
            ));
        }
        let newest = db.as_ref().and_then(|db| db.newest.as_ref());
        if let (Some(db), Some(newest)) = (&db, newest) {
            agree(&log, db, newest, &mut findings, &mut notes);
        } else if db.is_none() && log.last().index > Index(0) {
            let (file, what) = (self.db.display().to_string(), "database");
            let (why, harm) = ("the file is missing".to_owned(), Severity::Keys);
            findings.push(Finding { file, what, why, harm, ..Finding::default() });
        }
        let state = newest.map(|newest| newest.state.clone()).unwrap_or_default();
        let alone = members(&log, &state, configured).voters.len() <= 1;
        let has_place = place_of(&log, &state).is_some();
        let dir = DataDir::unlocked(self.disk.clone(), &self.db, &self.log);
        for marker in dir.corrupt_markers()? {
            let is_spare = dir.can_rebuild(marker, has_place);
            findings.push(Finding {
                file: marker.path(&self.db).display().to_string(),
                what: MARKER,
                why: "it does not match its checksum".to_owned(),
                harm: if is_spare { Severity::Spare } else { Severity::Vote },
                ..Finding::default()
            });
        }
        Ok(Checked { log, db, alone, findings, notes, remedies: BTreeMap::new() })
    }

    /// The node's cluster and its members, if log and database name them.
    pub(super) fn place(&self) -> Result<Option<Joined>, StoreError> {
        let log = inspect_log(&*self.disk, &self.log, &mut |_| {})?;
        let file = DbInspector::open(&*self.disk, &self.db, &mut Findings::default())?;
        let state = file.as_ref().and_then(DbInspector::state).cloned().unwrap_or_default();
        Ok(place_of(&log, &state))
    }

    /// The newest state that is certain: the last checkpoint, and the log entries that are known to
    /// be committed. `configured` are the members in case the files do not name them.
    ///
    /// # Errors
    /// Those of the store; `Corrupt` if a needed entry is corrupt.
    pub fn newest(
        &self,
        configured: &BTreeMap<NodeId, String>,
        map_max: u64,
    ) -> Result<Newest, StoreError> {
        let (newest, damage) = self.newest_readable(configured, map_max)?;
        damage.map_or(Ok(newest), Err)
    }

    /// Like [`Files::newest`], but stops at the first corrupt entry and also returns its error.
    fn newest_readable(
        &self,
        configured: &BTreeMap<NodeId, String>,
        map_max: u64,
    ) -> Result<(Newest, Option<StoreError>), StoreError> {
        let log = inspect_log(&*self.disk, &self.log, &mut |_| {})?;
        let mut findings = Findings::default();
        let file = DbInspector::open(&*self.disk, &self.db, &mut findings)?;
        let no = |why: &str| StoreError::Corrupt {
            file: self.db.display().to_string(),
            what: "database",
            offset: 0,
            why: why.to_owned(),
        };
        let file = file.ok_or_else(|| no("there is none"))?;
        let identity = file.identity().ok_or_else(|| no("neither meta page is intact"))?;
        let size = file.size_bytes();
        drop(file);
        let options = DbOptions {
            path: self.db.clone(),
            map_max: map_max.max(size.saturating_mul(2)),
            patch_from: store::db::PATCH_FROM,
            grow_step: 1 << 24,
            shrink: Shrink::default(),
        };
        let mut db = Db::open(self.disk.clone(), options, identity)?;
        let applied = db.state().applied;
        let members = members(&log, db.state(), configured);
        let alone = members.voters.len() <= 1 && members.witness.is_none();
        let certain = if alone { log.last().index } else { log.commit.min(log.last().index) };
        let damage = apply(&mut db, &log, certain)?;
        let (state, view) = (db.state().clone(), View::new(db.published().snapshot()));
        let certain = state.applied.index;
        let last = log.last().index;
        let has_peers = members.members().len() > 1;
        Ok((Newest { state, checkpoint: applied, certain, last, alone, has_peers, view }, damage))
    }

    /// Roughly how many bytes a check reads.
    pub fn size_bytes(&self) -> Result<u64, StoreError> {
        let mut bytes = 0;
        let files = self.disk.list(&self.log)?.into_iter().filter(|name| name.ends_with(".seg"));
        let files = files.map(|name| self.log.join(name)).chain([self.db.clone()]);
        for path in files {
            let kind = store::disk::FileKind::Log;
            bytes += self.disk.open(&path, kind, 0)?.map_or(0, |region| region.len());
        }
        Ok(bytes)
    }
}

/// The result of [`Files::newest`].
#[derive(Debug)]
pub struct Newest {
    /// The last entry in the database file.
    pub checkpoint: LogId,
    /// The last entry that is included in the state.
    pub certain: Index,
    /// The last entry of the log.
    pub last: Index,
    /// Whether the node is the only voter, and has no witness. Then every durable entry is committed.
    pub alone: bool,
    /// Whether the cluster has other members, including learners.
    pub has_peers: bool,
    /// What the database says about the state.
    pub state: DbState,
    pub view: View,
}

impl Newest {
    /// Calls `visit` with each key in order until it returns `false`.
    pub fn scan(&self, visit: impl FnMut(Item<'_>) -> bool) -> Result<(), StoreError> {
        self.view.scan(&state::Range::prefix(&[]), visit)
    }

    /// The remaining TTL of the key or its lease in milliseconds. `None` if the key never expires.
    pub fn time_left(&self, record: &Record<'_>) -> Result<Option<u64>, StoreError> {
        time_left(&self.view, record)
    }
}

fn time_left(view: &View, record: &Record<'_>) -> Result<Option<u64>, StoreError> {
    let end = if record.lease == 0 {
        Some(record.expiry_ms).filter(|end| *end != 0)
    } else {
        Some(
            view.lease(record.lease)?
                .map_or(0, |found| view.time_ms() + found.lease.left_ms(view.time_ms())),
        )
    };
    // A key that has expired but is not deleted yet gets the minimum TTL.
    Ok(end.map(|end| end.saturating_sub(view.time_ms()).max(1)))
}

/// The identity in the log, with members that are known to be committed.
fn place_of(log: &LogReport, state: &DbState) -> Option<Joined> {
    let Identity { cluster, incarnation, .. } = log.saved()?.identity;
    let committed = (log.first().0..=log.commit.min(log.last().index).0).map(Index);
    let mut entries = committed.filter_map(|index| log.entry(index));
    let membership = wire::decode_membership(&state.membership).ok().or_else(|| {
        let first = entries.find(|entry| entry.kind == EntryKind::Config)?;
        wire::decode_membership(&first.payload).ok()
    })?;
    Some(Joined { cluster, incarnation, membership })
}

/// The newest members that the files name, or else the configured ones.
fn members(log: &LogReport, state: &DbState, configured: &BTreeMap<NodeId, String>) -> Membership {
    let configured = membership_of(&state.membership, &Membership::of(configured.clone()));
    let places = (state.applied.index.0 + 1).max(log.first().0)..=log.last().index.0;
    let entries = places.filter_map(|place| log.entry(Index(place)));
    let newest = entries.rev().find(|entry| entry.kind == EntryKind::Config);
    newest.map_or(configured.clone(), |entry| membership_of(&entry.payload, &configured))
}

/// Applies the entries up to `certain`, or up to one that cannot be read. Returns that corruption.
fn apply(db: &mut Db, log: &LogReport, certain: Index) -> Result<Option<StoreError>, StoreError> {
    let mut applied = db.state().applied.index;
    let known = |rules| refuse_newer(rules, state::RULES, &log.dir);
    known(db.state().rules)?;
    while applied < certain {
        let upto = Index(certain.0.min(applied.0 + APPLY_BATCH));
        let mut txn = db.begin();
        for place in applied.0 + 1..=upto.0 {
            let Some(entry) = log.entry(Index(place)) else {
                txn.commit()?;
                return Ok(Some(StoreError::Corrupt {
                    file: log.dir.clone(),
                    what: "entry",
                    offset: 0,
                    why: format!(
                        "entry {place} is needed but cannot be read; `mmapd check` has \
                         details, and `mmapd dump` shows what can be read"
                    ),
                }));
            };
            state::apply(&mut txn, &entry, &state::Limits::PRODUCTION)?;
            known(txn.state().rules)?;
        }
        txn.commit()?;
        applied = upto;
    }
    Ok(None)
}

struct Digesting<'a, 's> {
    findings: &'a mut Findings,
    progress: &'a mut dyn FnMut(u64),
    digest: u128,
    indexes: state::Indexes<'s>,
    /// The first key whose value is not a valid record.
    strange: Option<Bytes>,
}

impl DbVisitor for Digesting<'_, '_> {
    fn pair(&mut self, tree: Tree, key: &[u8], value: &[u8]) -> bool {
        self.digest = self.digest.wrapping_add(state::digest(tree, key, value));
        self.indexes.pair(tree, key, value);
        if tree == Tree::Kv && self.strange.is_none() && Record::decode(value).is_none() {
            self.strange = Some(Bytes::copy_from_slice(key));
        }
        true
    }

    fn wrong(&mut self, finding: Finding) -> bool {
        self.findings.push(finding);
        true
    }

    fn read(&mut self, bytes: u64) {
        (self.progress)(bytes);
    }
}

fn check_db(
    file: &DbInspector,
    findings: &mut Findings,
    progress: &mut dyn FnMut(u64),
) -> DbChecked {
    let walk = |which: WhichCheckpoint, findings: &mut Findings, progress: &mut dyn FnMut(u64)| {
        let snapshot = file.snapshot(which)?;
        let indexes = state::Indexes::new(&snapshot);
        let mut seen = Digesting { findings, progress, digest: 0, indexes, strange: None };
        let about = file.walk(which, &mut seen)?;
        let Digesting { digest, indexes, strange, .. } = seen;
        let mut wrong = |what, why| {
            let harm =
                if which == WhichCheckpoint::Newest { Severity::Keys } else { Severity::Spare };
            let file = file.name().to_owned();
            findings.push(Finding { file, what, why, harm, ..Finding::default() });
        };
        if let Some(key) = strange {
            wrong("record", format!("the value of key \"{}\" is not a record", key.escape_ascii()));
        } else if about.whole {
            for why in indexes.wrong() {
                wrong("index", why);
            }
        }
        if about.whole && digest != about.state.digest {
            let wanted = about.state.digest;
            let why = format!("the keys have digest {digest:032x}, but should have {wanted:032x}");
            wrong("digest", why);
        }
        Some((about.clone(), about.whole.then_some(digest)))
    };
    let (newest, digest) = walk(WhichCheckpoint::Newest, findings, progress).unzip();
    // The two checkpoints share pages. Corruption of a shared page was already reported for the
    // newer one.
    let mut again = Findings::default();
    let older = walk(WhichCheckpoint::Older, &mut again, &mut |_| {}).map(|(about, _)| about);
    let is_known = |one: &Finding| {
        findings.list.iter().any(|known| (known.offset, known.what) == (one.offset, one.what))
    };
    again.list.retain(|one| !is_known(one));
    for finding in again.list {
        findings.push(finding);
    }
    DbChecked {
        file: file.name().to_owned(),
        bytes: file.size_bytes(),
        identity: file.identity(),
        slots: file.slots().clone(),
        newest,
        older,
        digest: digest.flatten(),
    }
}

fn absent(file: &Path, why: &str) -> StoreError {
    let none = std::io::Error::new(std::io::ErrorKind::NotFound, why);
    StoreError::io("open", file.display().to_string())(none)
}

fn contradiction(file: &Path, why: String) -> Finding {
    let (file, harm) = (file.display().to_string(), Severity::Contradiction);
    Finding { file, what: "log and database", why, harm, ..Finding::default() }
}

/// Checks the cases of the table in `open.rs`, without changing anything.
fn agree(
    log: &LogReport,
    db: &DbChecked,
    newest: &Checkpoint,
    findings: &mut Findings,
    notes: &mut Vec<String>,
) {
    let mut wrong = |why| findings.push(contradiction(Path::new(&db.file), why));
    if !log.found {
        wrong("the database exists, but the log does not".to_owned());
        return;
    }
    let identity = log.saved().map(|slot| slot.identity);
    if let (Some(log), Some(db)) = (identity, db.identity)
        && (log.cluster, log.node) != (db.cluster, db.node)
    {
        wrong(format!("the log is node {}'s, and the database node {}'s", log.node, db.node));
    }
    let applied = newest.state.applied;
    let pending = log.saved().and_then(|slot| slot.install);
    if pending.is_some_and(|pending| pending.last == applied) {
        notes.push("a snapshot was being installed; the next start finishes it".to_owned());
        return;
    }
    if pending.is_some() {
        notes.push("a snapshot was about to be installed; the next start discards it".to_owned());
    }
    if applied.index > log.last().index {
        let last = log.last();
        wrong(format!(
            "the database holds entry {applied}, and the log ends at {last}: durable entries are lost"
        ));
    } else if applied.index < log.base.index {
        wrong(format!(
            "the database ends at entry {applied}, and the log begins after {}: the entries \
             in between are lost",
            log.base
        ));
    } else if let Some((id, chain)) = log.identity(applied.index)
        && applied.index > Index(0)
        && (id, chain) != (applied, newest.state.chain)
    {
        wrong(format!(
            "the database applied entry {applied} of another history: the log has {id} there"
        ));
    }
}

/// What a finding means for the operator: whether the data can be recovered, and what to do.
#[must_use]
pub fn meaning(finding: &Finding, checked: &Checked) -> (Repair, String) {
    if let Some(remedy) = checked.remedies.get(&finding.file) {
        return remedy.clone();
    }
    let text = |repair, text: &str| (repair, text.to_owned());
    let replace = "repairable from peers, which have the keys: replace this node as \"Replace a \
                   machine\" in docs/members.md says";
    let save = "not repairable: this is the only node; restore a backup, or save what was written \
     before the corruption: `mmapd dump >keys`, move the files away, then `mmapd import \
     --lines --incomplete keys`";
    let newest = checked.db.as_ref().and_then(|db| db.newest.as_ref());
    let applied = newest.map_or(Index(0), |newest| newest.state.applied.index);
    let has_all_keys = checked.db.as_ref().is_some_and(|db| db.digest.is_some());
    match finding.harm {
        Severity::Spare if finding.what == MARKER => {
            text(Repair::Here, "no key is lost: the next start replaces the file")
        }
        Severity::Vote if finding.what == MARKER => text(
            Repair::Rebuild,
            "the node has not learned its cluster's members yet, so it has no data of its own: \
             empty its data directory, and join, bootstrap or restore it again",
        ),
        Severity::Contradiction if !checked.log.found && checked.alone && has_all_keys => text(
            Repair::Rebuild,
            "if the log is on a separate volume, mount it. If the log is lost, the database \
             has the only copy of the keys, as of its last checkpoint: save them with `mmapd \
             dump --db-only >keys`, move the database away, and create a new store with \
             `mmapd import --lines keys`",
        ),
        Severity::Spare => {
            text(Repair::Here, "nothing is lost: a second copy is intact and is used instead")
        }
        Severity::Entries | Severity::Vote | Severity::Keys | Severity::Contradiction
            if !checked.alone =>
        {
            text(Repair::Peers, replace)
        }
        Severity::Entries => match finding.entries {
            Some((_, last)) if last <= applied => text(
                Repair::Rebuild,
                "not repairable from peers, this is the only node; the database has already \
                 applied these entries: `mmapd export`, then `mmapd import` into an empty \
                 directory",
            ),
            Some(_) | None => text(Repair::No, save),
        },
        Severity::Vote => text(
            Repair::Rebuild,
            "this is the only node: `mmapd export`, then `mmapd import` into an empty \
             directory",
        ),
        Severity::Keys if checked.log.base.index == Index(0) && checked.log.lost == 0 => text(
            Repair::Rebuild,
            "the log is intact and complete: move the database file away, and the next start \
             rebuilds it",
        ),
        Severity::Keys | Severity::Contradiction => text(Repair::No, save),
    }
}
