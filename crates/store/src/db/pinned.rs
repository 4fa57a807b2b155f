//! Long values that are borrowed from the database, for instance while they are sent to a client.

use std::sync::Arc;

use super::page::{OverflowRun, Value};
use super::tree::{self, PageSource};
use super::{Snapshot, Tree};
use crate::error::StoreError;

/// A value in overflow pages, and the snapshot that keeps these pages. As long as it exists, no
/// page of that snapshot can be reused, so memory and the file grow with every write.
#[derive(Debug)]
pub struct PinnedValue {
    snapshot: Arc<Snapshot>,
    run: OverflowRun,
}

impl Snapshot {
    /// Pins the value of a key. `None`: the key does not exist, or the value or its tail shares a
    /// page with others. The checksum of the value is verified.
    pub fn hold(
        this: &Arc<Self>,
        tree: Tree,
        key: &[u8],
    ) -> Result<Option<PinnedValue>, StoreError> {
        // Long values have no patches.
        match tree::find_unpatched(&**this, this.root(tree), key)? {
            None | Some(Value::Short(_) | Value::Long(_, [_, ..])) => Ok(None),
            Some(Value::Long(run, [])) => {
                this.run(&run)?;
                Ok(Some(PinnedValue { snapshot: Arc::clone(this), run }))
            }
        }
    }
}

impl AsRef<[u8]> for PinnedValue {
    /// The value, borrowed from the map or the heap. It was readable when it was pinned, and the
    /// pages of a snapshot stay. Empty if a bug freed them nevertheless.
    fn as_ref(&self) -> &[u8] {
        self.snapshot.run(&self.run).unwrap_or_default()
    }
}
