//! Ownership of new files. Restores, imports and checks often run as root, but the service user
//! must be able to open the files they leave in its data directory.

use std::fs;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;

use super::parent;

/// Changes the owner of a root-owned file or directory to the owner of its parent directory, if
/// permitted.
pub fn give_to_folder(path: &Path) {
    let Ok(folder) = fs::metadata(parent(path)) else { return };
    let is_roots = || fs::symlink_metadata(path).is_ok_and(|file| file.uid() == 0);
    if folder.uid() != 0 && is_roots() {
        // Fails without the privilege. The service then reports the wrong owner itself.
        let _ = lchown(path, Some(folder.uid()), Some(folder.gid()));
    }
}
