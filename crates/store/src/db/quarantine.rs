//! Moves a corrupt database into quarantine.

use std::path::{Path, PathBuf};

use super::{Db, write_empty};
use crate::disk::draft::{publish, write_draft};
use crate::disk::{Disk, beside, parent};
use crate::error::StoreError;
use crate::inspect::{DbInspector, Findings};
use raft::types::LogId;

/// Where [`quarantine_file`] puts a corrupt database.
#[must_use]
pub fn quarantined(path: &Path) -> PathBuf {
    parent(path).join("quarantine").join(path.file_name().unwrap_or_default())
}

/// The temporary name of the empty database that replaces a quarantined one. It differs from
/// [`super::unfinished`], where a received snapshot may be waiting.
#[must_use]
pub fn replacement_path(path: &Path) -> PathBuf {
    beside(path, "empty.new")
}

/// Moves a corrupt database to the sibling directory `quarantine`, where the operator can examine
/// it and salvage can read it if all nodes have lost their databases. Replaces an earlier
/// quarantined file, unless the new one holds no state: that one gets another name, because the
/// earlier file may be the only copy left.
pub fn quarantine_file(disk: &dyn Disk, path: &Path) -> Result<PathBuf, StoreError> {
    let mut to = quarantined(path);
    let dir = parent(&to);
    disk.make_dir(&dir)?;
    let found = DbInspector::open(disk, path, &mut Findings::default())?;
    let has_state = found
        .is_some_and(|file| file.state().is_some_and(|state| state.applied != LogId::default()));
    if !has_state && disk.exists(&to)? {
        to = beside(&to, "empty");
    }
    disk.rename(path, &to)?;
    disk.sync_dir(&dir)?;
    disk.sync_dir(&parent(path))?;
    Ok(to)
}

impl Db {
    /// Moves a corrupt file to the quarantine directory and continues with an empty database.
    /// Returns the new path of the file. Snapshots and streams of the old database stay readable
    /// until they are dropped.
    ///
    /// # Errors
    /// `Io`. After [`crate::is_no_space`], the corrupt file is still in place.
    pub fn quarantine(&mut self) -> Result<PathBuf, StoreError> {
        let disk = &*self.disk;
        let path = &self.options.path;
        // The new file comes first, because a full disk must not leave the node without a database.
        let draft = replacement_path(path);
        write_draft(disk, &draft, || {
            write_empty(disk, &draft, self.options.map_max, self.identity, self.promised)
        })?;
        let kept_in = quarantine_file(disk, path)?;
        publish(disk, &draft, path).map_err(StoreError::unrecoverable)?;
        self.reopen()?;
        Ok(kept_in)
    }
}
