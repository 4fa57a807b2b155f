//! A node's data directory: the database, the marker files beside it, and the log.
//!
//! | module | contents |
//! |---|---|
//! | `markers`, `joined` | the marker files and their repair |
//! | `startup` | what a node must do before it can start with these files |
//! | `drafts`, `new_cluster` | the files of a restore, before they get their final names |
//! | `replace` | moves old data to quarantine |
//!
//! Every change can be interrupted by a crash. [`DataDir::finish`] completes it.

mod drafts;
mod joined;
mod markers;
mod new_cluster;
mod replace;
mod startup;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use store::disk::beside;
use store::inspect::inspect_log;
use store::log::is_log_file;
use store::{Disk, StoreError};

pub use drafts::{DraftFiles, DraftKind};
pub use joined::Joined;
pub use markers::Marker;
pub use new_cluster::{Beginning, checkpoint};
pub use replace::quarantined_logs;
pub use startup::{ClusterSettings, DirState, MissingData, StartupAction, startup_action};

/// The files of one node. Clones share the locks.
#[derive(Clone)]
pub struct DataDir {
    disk: Arc<dyn Disk>,
    db: PathBuf,
    log: PathBuf,
    _locks: Option<Arc<[Box<dyn Send + Sync>; 3]>>,
}

impl fmt::Debug for DataDir {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DataDir").field("db", &self.db).field("log", &self.log).finish()
    }
}

impl DataDir {
    /// Locks the database `db` and the directory `log` against other processes.
    pub fn lock(disk: Arc<dyn Disk>, db: &Path, log: &Path) -> Result<Self, StoreError> {
        let db_lock = beside(db, "lock");
        let log_lock = log.join("LOCK");
        // The directory comes first, so that a rejected process leaves the lock files alone.
        let locks = [disk.lock_parent(&log_lock)?, disk.lock(&db_lock)?, disk.lock(&log_lock)?];
        Ok(Self { disk, db: db.to_owned(), log: log.to_owned(), _locks: Some(Arc::new(locks)) })
    }

    /// Takes no lock, so `disk` should reject writes.
    #[must_use]
    pub fn unlocked(disk: Arc<dyn Disk>, db: &Path, log: &Path) -> Self {
        Self { disk, db: db.to_owned(), log: log.to_owned(), _locks: None }
    }

    /// For the parts of a node that may be dropped after it has stopped.
    #[must_use]
    pub fn without_locks(&self) -> Self {
        Self { _locks: None, ..self.clone() }
    }

    #[must_use]
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    #[must_use]
    pub fn db(&self) -> &Path {
        &self.db
    }

    #[must_use]
    pub fn log(&self) -> &Path {
        &self.log
    }

    /// The state that the directory has after [`Self::finish`].
    pub fn inspect(&self) -> Result<DirState, StoreError> {
        if self.has(Marker::Recovered)? {
            return Ok(DirState { has_data: true, ..DirState::default() });
        }
        if self.has(Marker::Vacate)? {
            return Ok(DirState::default());
        }
        Ok(DirState {
            has_data: self.has_data()?,
            has_foreign_log: self.has_foreign_log()?,
            has_joined: self.joined()?.is_some(),
            was_started: self.has(Marker::Started)?,
            initial_member: self.initial_member()?,
        })
    }

    /// Whether there is a database or a log.
    pub fn has_data(&self) -> Result<bool, StoreError> {
        Ok(!self.log_files()?.is_empty() || self.disk.exists(&self.db)?)
    }

    /// Log and database may be on different volumes, which are mounted one after the other.
    pub fn has_all_data(&self) -> Result<bool, StoreError> {
        // A corrupt marker is repaired at the start.
        let is_mixed = self.has_foreign_log().unwrap_or(false);
        Ok(!self.log_files()?.is_empty() && self.disk.exists(&self.db)? && !is_mixed)
    }

    /// See [`DirState::has_foreign_log`].
    fn has_foreign_log(&self) -> Result<bool, StoreError> {
        let Some(member) = self.initial_member()? else { return Ok(false) };
        if member.restored.is_none_or(|it| it.settled) || self.has(Marker::Joined)? {
            return Ok(false);
        }
        let log = inspect_log(&*self.disk, &self.log, &mut |_| {})?;
        Ok(log.saved().is_some_and(|slot| slot.identity.incarnation != member.incarnation))
    }

    fn log_files(&self) -> Result<Vec<PathBuf>, StoreError> {
        let names = self.disk.list(&self.log)?.into_iter().filter(|name| is_log_file(name));
        Ok(names.map(|name| self.log.join(name)).collect())
    }

    /// Fails if the paths no longer lead to the locked directories.
    pub fn check_in_place(&self) -> Result<(), StoreError> {
        let Some(path) = self.disk.displaced() else { return Ok(()) };
        let why = "it was moved, deleted or hidden by a mount while it was in use".to_owned();
        Err(StoreError::Invalid { file: path.display().to_string(), why })
    }
}
