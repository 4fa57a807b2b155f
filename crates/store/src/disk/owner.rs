//! Ownership of new files. Restores, imports and checks often run as root, but the service user
//! must be able to open the files they leave in its data directory.

use std::os::fd::BorrowedFd;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Gid, Uid, chownat, statat};

use super::parent;

/// Changes the owner of a root-owned file or directory to the owner of its parent directory, if
/// permitted.
pub fn give_to_folder(path: &Path) {
    inherit_owner(CWD, path);
}

/// As [`give_to_folder`], for a path relative to `base`.
pub(super) fn inherit_owner(base: BorrowedFd<'_>, path: &Path) {
    let Ok(dir) = statat(base, parent(path), AtFlags::empty()) else { return };
    let flags = AtFlags::SYMLINK_NOFOLLOW;
    if dir.st_uid != 0 && statat(base, path, flags).is_ok_and(|file| file.st_uid == 0) {
        let user = Uid::from_raw(dir.st_uid);
        let group = Gid::from_raw(dir.st_gid);
        // Fails without the privilege. The service then reports the wrong owner itself.
        let _ = chownat(base, path, Some(user), Some(group), flags);
    }
}
