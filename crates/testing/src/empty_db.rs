//! A database for tests that do not care about its files.

use std::sync::Arc;

use raft::types::{ClusterId, NodeId};

use super::SimDisk;
use store::{Db, DbOptions, Disk, Identity, Shrink};

/// An empty database on a simulated disk of its own.
#[must_use]
pub fn empty_db() -> Db {
    empty_db_on(Arc::new(SimDisk::new(1)))
}

/// Opens the database on this simulated disk, or creates an empty one.
#[must_use]
pub fn empty_db_on(disk: Arc<dyn Disk>) -> Db {
    let options = DbOptions {
        path: "/d/db".into(),
        map_max: 64 << 20,
        patch_from: 0,
        grow_step: 1 << 20,
        shrink: Shrink::default(),
    };
    let identity = Identity { cluster: ClusterId(7), node: NodeId(1), incarnation: 1 };
    Db::open(disk, options, identity).expect("a database")
}

/// Writes a checkpoint. Returns `false` if nothing has changed.
pub fn checkpoint(db: &mut Db) -> bool {
    let Some(job) = db.begin_checkpoint().expect("space") else { return false };
    db.finish_checkpoint(job.run().expect("a working disk")).expect("intact pages");
    true
}
