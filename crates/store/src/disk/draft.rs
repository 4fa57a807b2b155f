//! Drafts: files that are written under a temporary name, and renamed when they are durable.

use std::path::Path;

use super::Disk;
use crate::error::{StoreError, is_no_space};

/// Removes the file that an interrupted run left, if there is one.
pub fn discard(disk: &dyn Disk, path: &Path) -> Result<(), StoreError> {
    if disk.exists(path)? { disk.remove(path) } else { Ok(()) }
}

/// Handles an `error` that occurred while the draft `path` was written, synced or renamed, and
/// returns the error for the caller. On a full disk it removes the draft, which would otherwise hold
/// the space that the log needs. If that fails too, the next attempt or the next start removes it.
pub fn abandon(disk: &dyn Disk, path: &Path, error: StoreError) -> StoreError {
    let error = error.of_draft();
    if is_no_space(&error) {
        drop(discard(disk, path));
    }
    error
}

/// Replaces any earlier draft `path` with the one that `write` creates.
pub(crate) fn write_draft<T>(
    disk: &dyn Disk,
    path: &Path,
    write: impl FnOnce() -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    discard(disk, path)?;
    write().map_err(|error| abandon(disk, path, error))
}

/// Durably renames a draft within its directory, replacing the file `to`.
pub(crate) fn publish(disk: &dyn Disk, draft: &Path, to: &Path) -> Result<(), StoreError> {
    disk.rename(draft, to).map_err(|error| abandon(disk, draft, error))?;
    disk.sync_dir(&super::parent(to))
}
