//! Lets another thread pin the newest durable checkpoint, without asking the database's owner.

use std::sync::Arc;

use arc_swap::ArcSwap;

use super::allocator::Bitmap;
use super::meta::Meta;
use super::{Db, DurableCheckpoint};
use crate::disk::map::PageMap;

/// A checkpoint whose pages are not reused while this value exists.
#[derive(Debug)]
pub(crate) struct FileCheckpoint {
    pub(crate) map: Arc<PageMap>,
    pub(crate) meta: Meta,
    /// The allocator checks whether this `Arc` is still shared.
    _bitmap: Arc<Bitmap>,
}

impl FileCheckpoint {
    fn new(map: &Arc<PageMap>, durable: &DurableCheckpoint) -> Arc<Self> {
        let map = Arc::clone(map);
        let meta = durable.meta.clone();
        Arc::new(Self { map, meta, _bitmap: Arc::clone(&durable.bitmap) })
    }
}

/// Follows the checkpoints of a database, also into a file that replaces it.
#[derive(Clone, Debug)]
pub(crate) struct NewestCheckpoint(Arc<ArcSwap<FileCheckpoint>>);

impl NewestCheckpoint {
    pub(super) fn new(map: &Arc<PageMap>, durable: &DurableCheckpoint) -> Self {
        Self(Arc::new(ArcSwap::new(FileCheckpoint::new(map, durable))))
    }

    pub(super) fn set(&self, map: &Arc<PageMap>, durable: &DurableCheckpoint) {
        self.0.store(FileCheckpoint::new(map, durable));
    }

    pub(crate) fn pin(&self) -> Arc<FileCheckpoint> {
        self.0.load_full()
    }
}

impl Db {
    pub(crate) fn newest_checkpoint(&self) -> NewestCheckpoint {
        self.newest.clone()
    }
}
