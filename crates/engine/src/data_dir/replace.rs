//! Empties the directory, or replaces its data with that of a recovery.
//!
//! A marker comes first and goes last, so that a crash cannot leave a part of the data in use. It
//! names the directory below `quarantine` that receives the old files. An empty `Vacate` deletes them
//! instead, and an empty `Recovered` says that they have been moved.

use std::path::{Path, PathBuf};

use store::StoreError;
use store::db::discard;
use store::disk::parent;

use super::{DataDir, DraftKind, Marker};

/// The log and the database each have a quarantine, because they may be on different file systems.
fn quarantine_of(directory: &Path, name: &str) -> PathBuf {
    directory.join("quarantine").join(name)
}

/// If `db` is in quarantine, where its log may be: below the node's log directory `log`, or below the
/// default one.
#[must_use]
pub fn quarantined_logs(db: &Path, log: &Path) -> Option<[PathBuf; 2]> {
    let directory = db.parent()?;
    let name = directory.file_name()?.to_str()?;
    let home = directory.parent().filter(|it| it.ends_with("quarantine"))?.parent()?;
    Some([quarantine_of(&home.join("log"), name), quarantine_of(log, name)])
}

impl DataDir {
    /// Makes the next [`Self::finish`] move the data to quarantine. The node may still be running.
    pub fn vacate(&self, wall_ms: u64) -> Result<(), StoreError> {
        let name = self.unused_quarantine(&format!("replaced-{}", wall_ms / 1000))?;
        self.write(Marker::Vacate, name.as_bytes())
    }

    /// Deletes the data if it is only the copy that [`super::DirState::restored_archive`] describes.
    pub fn delete_restored(&self) -> Result<(), StoreError> {
        if self.inspect()?.restored_archive().is_none() {
            return Ok(());
        }
        self.write(Marker::Vacate, &[])?;
        self.finish()
    }

    /// Removes the markers of data that is lost, so that the node can become a new member.
    pub fn forget_lost_data(&self) -> Result<(), StoreError> {
        let is_lost = self.has(Marker::Started)? && !self.has_data()?;
        if is_lost { self.delete() } else { Ok(()) }
    }

    /// Moves the data to quarantine, and publishes the complete draft of a restore in its place.
    /// Returns the directory that has the old database, if there was any data.
    pub fn replace_with_draft(&self, wall_ms: u64) -> Result<Option<PathBuf>, StoreError> {
        self.check_in_place()?;
        let name = self.unused_quarantine(&format!("recovered-{}", wall_ms / 1000))?;
        let had_data = self.has_data()?;
        self.disk.sync_dir(&parent(&self.db))?;
        self.write(Marker::Recovered, name.as_bytes())?;
        self.finish()?;
        Ok(had_data.then(|| quarantine_of(&parent(&self.db), &name)))
    }

    /// Completes the change that a marker announces, if there is one.
    pub fn finish(&self) -> Result<(), StoreError> {
        if let Some(name) = self.read(Marker::Vacate)? {
            if name.is_empty() {
                self.delete()?;
            } else {
                self.quarantine(&String::from_utf8_lossy(&name), "a replaced member")?;
            }
            self.remove(Marker::Vacate)?;
        }
        if let Some(name) = self.read(Marker::Recovered)? {
            if !name.is_empty() {
                self.quarantine(&String::from_utf8_lossy(&name), "the old cluster")?;
                self.write(Marker::Recovered, &[])?;
            }
            if self.disk.exists(&self.db)? {
                self.publish_log(DraftKind::Restore)?;
            } else {
                self.publish_draft(DraftKind::Restore)?;
            }
            self.remove(Marker::Recovered)?;
        }
        Ok(())
    }

    /// A directory in quarantine with the database of a former member, which may be the last copy.
    pub fn quarantined_data(&self) -> Result<Option<PathBuf>, StoreError> {
        let home = parent(&self.db);
        let mut names = self.disk.list(&home.join("quarantine"))?;
        names.retain(|name| name.starts_with("replaced-") || name.starts_with("recovered-"));
        names.sort();
        for name in names.iter().rev() {
            let directory = quarantine_of(&home, name);
            if self.disk.exists(&directory.join(self.db.file_name().unwrap_or_default()))? {
                return Ok(Some(directory));
            }
        }
        Ok(None)
    }

    /// A name that begins with `prefix` and has no files yet. Timestamps are not unique.
    pub(super) fn unused_quarantine(&self, prefix: &str) -> Result<String, StoreError> {
        let files = |directory: &Path, name: &str| self.disk.list(&quarantine_of(directory, name));
        let mut name = prefix.to_owned();
        let mut number = 1;
        while !files(&parent(&self.db), &name)?.is_empty() || !files(&self.log, &name)?.is_empty() {
            number += 1;
            name = format!("{prefix}-{number}");
        }
        Ok(name)
    }

    /// The data and the markers of the current incarnation, in the order of removal.
    fn files(&self) -> Result<Vec<PathBuf>, StoreError> {
        let mut files = self.log_files()?;
        files.push(self.db.clone());
        files.extend(Marker::of_incarnation().map(|marker| marker.path(&self.db)));
        Ok(files)
    }

    fn delete(&self) -> Result<(), StoreError> {
        for file in self.files()? {
            discard(&*self.disk, &file)?;
            self.disk.sync_dir(&parent(&file))?;
        }
        Ok(())
    }

    fn quarantine(&self, name: &str, owner: &str) -> Result<(), StoreError> {
        let had_data = self.has_data()?;
        for file in self.files()? {
            let directory = parent(&file);
            if self.disk.exists(&file)? {
                let to = quarantine_of(&directory, name);
                self.disk.make_dir(&to)?;
                self.disk.rename(&file, &to.join(file.file_name().unwrap_or_default()))?;
                self.disk.sync_dir(&to)?;
            }
            self.disk.sync_dir(&directory)?;
        }
        if had_data {
            telemetry::log!(
                WARN,
                db = %quarantine_of(&parent(&self.db), name).display(),
                log = %quarantine_of(&self.log, name).display(),
                "moved the data of {owner} to quarantine"
            );
        }
        Ok(())
    }
}
