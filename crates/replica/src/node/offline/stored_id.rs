//! Finds the node id in a node's files, without locking or changing them.

use std::path::Path;

use store::StoreError;
use store::inspect::readonly::ReadOnlyDisk;
use store::inspect::{DbInspector, Findings, inspect_log};

/// `None` if there are no files yet.
pub fn stored_id(db: &Path, log: &Path) -> Result<Option<u64>, StoreError> {
    store::refuse_foreign_files(db, log)?;
    let file = DbInspector::open(&ReadOnlyDisk, db, &mut Findings::default())?;
    if let Some(identity) = file.and_then(|file| file.identity()) {
        return Ok(Some(identity.node.0));
    }
    let slots = inspect_log(&ReadOnlyDisk, log, &mut |_| {})?.slots;
    Ok(slots.iter().flatten().next().map(|slot| slot.identity.node.0))
}
