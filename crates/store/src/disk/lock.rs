//! The locks that keep a second process away from a node's files.
//!
//! A lock belongs to an inode, so deleting a lock file lets another process lock a new one. The log
//! directory is therefore locked too. Releases before 0.6.0 know only the lock files, and some file
//! systems cannot lock a directory, so a deleted lock file is also recreated.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use rustix::fs::OFlags;

use super::anchor::{Anchors, differs};
use super::parent;
use crate::error::{StoreError, unless_full};

/// The lock files that this process holds in anchored directories.
#[derive(Debug, Default)]
pub(super) struct LockFiles(Mutex<Vec<Weak<LockFile>>>);

#[derive(Debug)]
pub(super) struct LockFile {
    path: PathBuf,
    file: Mutex<File>,
}

impl LockFiles {
    pub(super) fn acquire(
        &self,
        anchors: &Anchors,
        path: &Path,
    ) -> Result<Arc<LockFile>, StoreError> {
        let file = open_locked(anchors, path)?;
        // The lock also holds on a disk that is too full for the PID.
        unless_full(
            write_pid(&file).map_err(StoreError::io("pwrite", path.display().to_string())),
        )?;
        let lock = Arc::new(LockFile { path: path.to_owned(), file: Mutex::new(file) });
        if anchors.is_watched(path) {
            guard(&self.0).push(Arc::downgrade(&lock));
        }
        Ok(lock)
    }

    /// Locks deleted files again. Returns a file that another writer has taken.
    pub(super) fn renew(&self, anchors: &Anchors) -> Option<PathBuf> {
        for lock in guard(&self.0).iter().filter_map(Weak::upgrade) {
            let (mut held, found) = (guard(&lock.file), anchors.stat(&lock.path));
            if !differs(&held, found) {
                continue;
            }
            // Only a writer stores its PID. It may have changed the data, even if it has exited.
            if found.is_ok_and(|it| it.st_size > 0) {
                return Some(lock.path.clone());
            }
            // After a failure, the next call tries again.
            if let Ok(file) = open_locked(anchors, &lock.path) {
                let _ = write_pid(&file);
                *held = file;
            }
        }
        None
    }
}

/// Locks `dir`, the directory of `lock_file`, if its file system supports that.
pub(crate) fn lock_directory(
    dir: io::Result<File>,
    lock_file: &Path,
    try_lock: fn(&File) -> Result<(), TryLockError>,
) -> Result<Box<dyn Send + Sync>, StoreError> {
    if let Ok(dir) = &dir
        && matches!(try_lock(dir), Err(TryLockError::WouldBlock))
    {
        return Err(in_use(dir, &parent(lock_file), fs::read_to_string(lock_file)));
    }
    Ok(Box::new(dir))
}

fn open_locked(anchors: &Anchors, path: &Path) -> Result<File, StoreError> {
    let failed = |action| StoreError::io(action, path.display().to_string());
    let file = anchors.open_unwatched(path, OFlags::CREATE).map_err(failed("open"))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(in_use(&file, path, io::read_to_string(&file))),
        Err(TryLockError::Error(error)) => Err(failed("flock")(error)),
    }
}

fn in_use(locked: &File, path: &Path, holder: io::Result<String>) -> StoreError {
    let file = path.display().to_string();
    // A node never shares its lock, and tools that only read the files always do.
    if locked.try_lock_shared().is_ok() {
        return StoreError::BeingRead { file };
    }
    let holder = holder.as_deref().map(str::trim).ok().filter(|it| !it.is_empty());
    StoreError::Locked { file, holder: holder.unwrap_or("pid unknown").to_owned() }
}

fn write_pid(mut file: &File) -> io::Result<()> {
    file.set_len(0)?;
    writeln!(file, "pid {}", std::process::id())
}

fn guard<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
