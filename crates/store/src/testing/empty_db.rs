//! A database for tests that do not care about its files.

use std::sync::Arc;

use raft::types::NodeId;

use super::SimDisk;
use crate::{Db, DbOptions, Identity, Shrink};

/// An empty database on a simulated disk of its own.
#[must_use]
pub fn empty_db() -> Db {
    let options = DbOptions {
        path: "/d/db".into(),
        map_max: 64 << 20,
        quota: 32 << 20,
        grow_step: 1 << 20,
        shrink: Shrink::default(),
    };
    let identity = Identity { cluster: 7, node: NodeId(1), incarnation: 1 };
    Db::open(Arc::new(SimDisk::new(1)), options, identity).expect("a database")
}
