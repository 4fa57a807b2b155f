//! A temporary directory that shows `--validate` the result of an update.
//!
//! It is outside the mirror, where a service that reads all files could load the unchecked ones.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use tempfile::TempDir;

use crate::folder::is_reserved;
use files::Tree;

const PRIVATE: u32 = 0o700;

/// Writes `files`, and links to everything else in `live` except for the `stale` files.
pub(super) fn create(
    live: &Path,
    files: &BTreeMap<&str, &[u8]>,
    stale: &[String],
    mode_of: impl Fn(&str) -> u32,
) -> io::Result<TempDir> {
    let private = Permissions::from_mode(PRIVATE);
    let preview = tempfile::Builder::new().prefix("mmapd-sync-").permissions(private).tempdir()?;
    let tree = Tree::lock(preview.path(), PRIVATE)?;
    for (path, content) in files {
        tree.write(path, content, mode_of(path))?;
    }
    let stale: Vec<_> = stale.iter().map(Path::new).collect();
    link_others(&live.canonicalize()?, preview.path(), &stale)?;
    Ok(preview)
}

/// A configuration may include files that `sync` does not manage. `stale` is relative to `live`.
fn link_others(live: &Path, preview: &Path, stale: &[&Path]) -> io::Result<()> {
    for entry in fs::read_dir(live)? {
        let entry = entry?;
        let name = entry.file_name();
        let copy = preview.join(&name);
        if is_reserved(name.as_bytes()) || copy.is_file() {
            continue;
        }
        let stale: Vec<_> = stale.iter().filter_map(|it| it.strip_prefix(&name).ok()).collect();
        if stale.is_empty() && !copy.exists() {
            fs::create_dir_all(preview)?;
            symlink(entry.path(), copy)?;
        } else if entry.file_type()?.is_dir() {
            link_others(&entry.path(), &copy, &stale)?;
        }
    }
    Ok(())
}
