//! A state that stays readable for a long job, such as defragmentation.
//!
//! A [`Snapshot`] keeps every page that is written after it, so its cost grows with each batch. A
//! frozen state keeps only its own pages: the database does not remove them from the map when
//! batches replace them. The job reads them through snapshots that it soon drops.

use std::sync::{Arc, Weak};

use super::allocator::Bitmap;
use super::meta::{ROOTS, Root};
use super::{Db, DbState, Snapshot};
use crate::disk::map::PageMap;

/// The state after one batch.
#[derive(Debug)]
pub struct Frozen {
    map: Arc<PageMap>,
    roots: [Root; ROOTS],
    pub(super) state: DbState,
    /// Keeps the state's pages allocated while this value exists.
    _pages: Arc<Bitmap>,
}

impl Frozen {
    /// A snapshot of the state. While it exists, every page that later batches write stays in
    /// memory, so take a new one for each short read.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        Snapshot { pin: self.map.pin(), roots: self.roots, state: self.state.clone() }
    }
}

/// Replaced pages and runs of frozen states.
#[derive(Debug, Default)]
pub(super) struct Preserved {
    states: Vec<Weak<Bitmap>>,
    runs: Vec<(u64, u64)>,
    pub(super) pages: u64,
}

impl Preserved {
    /// Moves the pages of frozen states out of `replaced`. Such pages have not been reallocated
    /// since the freeze, so the page number identifies them.
    pub(super) fn take_from(&mut self, replaced: &mut Vec<(u64, u64)>) {
        for state in self.states.iter().filter_map(Weak::upgrade) {
            for (page, pages) in replaced.extract_if(.., |(page, _)| state.get(*page)) {
                self.runs.push((page, pages));
                self.pages += pages;
            }
        }
    }

    /// Returns the pages that were preserved only for states dropped since the last call.
    pub(super) fn release(&mut self) -> Option<Vec<(u64, u64)>> {
        let states_before = self.states.len();
        self.states.retain(|state| state.strong_count() > 0);
        if self.states.len() == states_before {
            return None;
        }
        let mut runs = std::mem::take(&mut self.runs);
        self.pages = 0;
        self.take_from(&mut runs);
        Some(runs)
    }
}

impl Db {
    /// Freezes the newest state.
    pub fn freeze(&mut self) -> Frozen {
        let pages = Arc::new(self.space.live().clone());
        self.preserved.states.push(Arc::downgrade(&pages));
        let Snapshot { roots, state, .. } = &*self.current;
        Frozen { map: Arc::clone(&self.map), roots: *roots, state: state.clone(), _pages: pages }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Tree;
    use crate::testing::empty_db;

    fn put_all(db: &mut Db, byte: u8) {
        let mut txn = db.begin();
        for key in 1..=100 {
            txn.put(Tree::Kv, &[key], &vec![byte; 100 * usize::from(key)]).expect("room");
        }
        txn.commit().expect("a whole batch");
        // The pin of a batch keeps what that batch has replaced.
        db.begin().commit().expect("a whole batch");
    }

    #[test]
    fn its_pages_are_kept_once_and_freed_when_it_is_dropped() {
        let mut db = empty_db();
        put_all(&mut db, 0);
        let (frozen, live) = (db.freeze(), db.space.live_pages());
        for byte in 1..10 {
            put_all(&mut db, byte);
        }
        assert!((live - 10..=live).contains(&db.space.busy_pages()));
        assert_eq!(
            frozen.snapshot().get(Tree::Kv, &[100]).expect("intact").as_deref(),
            Some(&[0; 10_000][..])
        );
        drop(frozen);
        put_all(&mut db, 10);
        assert_eq!((db.space.busy_pages(), db.preserved.pages), (0, 0));
    }
}
