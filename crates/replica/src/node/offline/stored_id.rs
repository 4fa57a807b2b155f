//! Finds the identity in a node's files, without locking or changing them.

use std::path::Path;

use store::inspect::readonly::ReadOnlyDisk;
use store::inspect::{DbInspector, Findings, inspect_log};
use store::{Identity, StoreError};

/// `None` if there are no files yet.
pub fn stored_id(db: &Path, log: &Path) -> Result<Option<u64>, StoreError> {
    Ok(stored_identity(db, log)?.map(|identity| identity.node.0))
}

/// Fails if the cluster has refused these files as the copy of a running member.
pub fn refuse_duplicate(db: &Path, log: &Path) -> Result<(), StoreError> {
    // Other problems are reported when the files are opened.
    let Ok(Some(identity)) = stored_identity(db, log) else { return Ok(()) };
    engine::refuse_duplicate(&ReadOnlyDisk, db, identity.node, identity.incarnation)
}

/// `None` if there are no files yet.
pub fn stored_identity(db: &Path, log: &Path) -> Result<Option<Identity>, StoreError> {
    store::refuse_foreign_files(db, log)?;
    let file = DbInspector::open(&ReadOnlyDisk, db, &mut Findings::default())?;
    if let Some(identity) = file.and_then(|file| file.identity()) {
        return Ok(Some(identity));
    }
    let slots = inspect_log(&ReadOnlyDisk, log, &mut |_| {})?.slots;
    Ok(slots.iter().flatten().next().map(|slot| slot.identity))
}
