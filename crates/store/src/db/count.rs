//! Counting the keys between two bounds.
//!
//! A branch stores a key count for each child, so counting reads only the pages on the paths to the
//! two bounds. Where a count is unknown or too large for its field, the child's own cells are
//! summed.
//!
//! Counts are unknown in a database that version 0.1.0 wrote. After the upgrade, each checkpoint
//! looks for some of these leaves and reads them on its thread ([`find_uncounted`]). When it is
//! finished, the database stores their counts ([`Txn::count_leaves`](super::Txn)).

#![deny(clippy::indexing_slicing)]

use std::ops::Bound;
use std::sync::Arc;
use std::time::Instant;

use super::meta::Root;
use super::page::{KeyCount, Kind, View};
use super::tree::{PageSource, child_index, damaged, load, search, whole_key};
use super::{Db, Tree};
use crate::disk::map::{PageMap, Pin};
use crate::disk::throttle::Throttle;
use crate::error::StoreError;
use raft::types::Rules;

/// How many pages a checkpoint reads in search of leaves to be counted: 32 MiB.
const PAGES: usize = if cfg!(test) { 200 } else { 8192 };

/// The trees whose ranges are counted.
const COUNTED: [Tree; 2] = [Tree::Kv, Tree::Meta];

/// Whether the tree's branches store key counts. They do not under the first rules, because version
/// 0.1.0 must be able to read the file.
pub(crate) fn has_counts(tree: Tree, rules: Rules) -> bool {
    rules > Rules::FIRST && COUNTED.contains(&tree)
}

/// Keys whose leaves or their neighbours are to be counted.
pub(crate) type Uncounted = Vec<(Tree, Vec<u8>)>;

type Bounds<'b> = (Bound<&'b [u8]>, Bound<&'b [u8]>);

/// Counts the keys between two bounds, up to `most`.
pub(crate) fn count<S: PageSource>(
    source: &S,
    root: &Root,
    bounds: Bounds<'_>,
    most: u64,
) -> Result<u64, StoreError> {
    let mut counter = Counter { source, most, keys: 0 };
    if root.page != 0 {
        counter.page(root.page, root.crc, root.height, bounds)?;
    }
    Ok(counter.keys.min(most))
}

struct Counter<'s, S> {
    source: &'s S,
    most: u64,
    keys: u64,
}

impl<S: PageSource> Counter<'_, S> {
    /// Adds the keys below a page.
    fn page(
        &mut self,
        page: u64,
        crc: u32,
        level: u16,
        (low, high): Bounds<'_>,
    ) -> Result<(), StoreError> {
        let (view, kind) = load(self.source, page, crc, level)?;
        if kind == Kind::Leaf {
            let low = self.keys_before(&view, low, false)?;
            let high = self.keys_before(&view, high, true)?;
            self.keys += high.saturating_sub(low) as u64;
            return Ok(());
        }
        let child_at = |bound| match bound {
            Bound::Included(key) | Bound::Excluded(key) => {
                child_index(self.source, &view, key).map(Some)
            }
            Bound::Unbounded => Ok(None),
        };
        let first = child_at(low)?;
        let last = child_at(high)?;
        for index in first.unwrap_or(0)..=last.unwrap_or(view.count().saturating_sub(1)) {
            if self.keys >= self.most {
                break;
            }
            let child = view.child(index).ok_or_else(|| damaged(self.source, &view))?;
            let low = if first == Some(index) { low } else { Bound::Unbounded };
            let high = if last == Some(index) { high } else { Bound::Unbounded };
            match child.keys.exact() {
                Some(keys) if (low, high) == (Bound::Unbounded, Bound::Unbounded) => {
                    self.keys += keys;
                }
                Some(_) | None => self.page(child.page, child.crc, level - 1, (low, high))?,
            }
        }
        Ok(())
    }

    /// The number of keys of a leaf that lie before a bound.
    fn keys_before(
        &self,
        leaf: &View<'_>,
        bound: Bound<&[u8]>,
        is_upper: bool,
    ) -> Result<usize, StoreError> {
        let (key, is_included) = match bound {
            Bound::Included(key) => (key, true),
            Bound::Excluded(key) => (key, false),
            Bound::Unbounded => return Ok(if is_upper { leaf.count() } else { 0 }),
        };
        Ok(match search(self.source, leaf, Kind::Leaf, key)? {
            Ok(index) => index + usize::from(is_included == is_upper),
            Err(index) => index,
        })
    }
}

/// Finds branches that lack the number of keys below some of their children, and reads these leaves,
/// so that they are in memory when they are counted. Returns one key below each of the branches.
pub(crate) fn find_uncounted(
    map: &Arc<PageMap>,
    root: &Root,
    throttle: &dyn Throttle,
) -> Result<Vec<Vec<u8>>, StoreError> {
    let mut search = UncountedSearch { map, throttle, pages: 0, found: Vec::new() };
    if root.height > 1 && is_uncounted(&map.pin(), root)? {
        search.below(root.page, root.crc, root.height, &[])?;
    }
    Ok(search.found)
}

fn is_uncounted(pin: &Pin, root: &Root) -> Result<bool, StoreError> {
    let (view, kind) = load(pin, root.page, root.crc, root.height)?;
    let keys = view.keys(kind).ok_or_else(|| damaged(pin, &view))?;
    Ok(keys == KeyCount::UNKNOWN)
}

struct UncountedSearch<'a> {
    map: &'a Arc<PageMap>,
    throttle: &'a dyn Throttle,
    /// Pages read so far.
    pages: usize,
    found: Vec<Vec<u8>>,
}

impl UncountedSearch<'_> {
    /// Searches a branch whose keys begin at `low`.
    fn below(&mut self, page: u64, crc: u32, level: u16, low: &[u8]) -> Result<(), StoreError> {
        let start = Instant::now();
        // A pin keeps all replaced pages, so it must not last as long as the search.
        let pin = self.map.pin();
        let (view, kind) = load(&pin, page, crc, level)?;
        self.pages += 1;
        let mut branches = Vec::new();
        for index in 0..view.count() {
            let cell = view.branch(index).ok_or_else(|| damaged(&pin, &view))?;
            if cell.child.keys != KeyCount::UNKNOWN {
                continue;
            }
            if level == 2 {
                load(&pin, cell.child.page, cell.child.crc, 1)?;
                self.pages += 1;
            } else {
                let low = if index == 0 { low } else { whole_key(&pin, &cell.key)? };
                branches.push((cell.child, low.to_vec()));
            }
        }
        let is_counted = view.keys(kind) != Some(KeyCount::UNKNOWN);
        drop(pin);
        self.throttle.rest(start.elapsed());
        if level == 2 || is_counted {
            // Either leaves must be counted, or only the branches above lack the sum.
            self.found.push(low.to_vec());
        }
        for (child, low) in branches {
            if self.pages >= PAGES || self.throttle.is_ending() {
                break;
            }
            self.below(child.page, child.crc, level - 1, &low)?;
        }
        Ok(())
    }
}

impl Db {
    /// Stores the key counts that a checkpoint found missing.
    pub(super) fn count_leaves(&mut self, near: &Uncounted) -> Result<(), StoreError> {
        if near.is_empty() {
            return Ok(());
        }
        let mut txn = self.begin();
        let counted = near.iter().try_for_each(|(tree, key)| txn.count_leaves(*tree, key));
        // After an error the counts stay unknown. A reader that needs a corrupt page reports it.
        if counted.is_ok() {
            txn.commit()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::db::page::OverflowRun;
    use crate::testing::{checkpoint, empty_db};
    use crate::{Snapshot, Unthrottled};

    const KEYS: u32 = 40_000;

    /// Notes how many pages are read.
    struct Reader {
        snapshot: Arc<Snapshot>,
        pages: Cell<usize>,
    }

    impl PageSource for Reader {
        fn page(&self, page: u64, crc: u32) -> Result<&[u8], StoreError> {
            self.pages.set(self.pages.get() + 1);
            self.snapshot.page(page, crc)
        }

        fn run(&self, run: &OverflowRun) -> Result<&[u8], StoreError> {
            self.snapshot.run(run)
        }

        fn name(&self) -> &str {
            self.snapshot.name()
        }
    }

    fn key(number: u32) -> Vec<u8> {
        format!("key/{number:06}").into_bytes()
    }

    fn database(rules: Rules) -> Db {
        let mut db = empty_db();
        let mut txn = db.begin();
        txn.state_mut().rules = rules;
        for number in 0..KEYS {
            // In another order, so that pages split everywhere.
            txn.put(Tree::Kv, &key(number * 7 % KEYS), &[7; 40]).unwrap();
        }
        txn.commit().unwrap();
        db
    }

    /// Counts many ranges, and returns how many pages that reads at most.
    fn most_pages(db: &Db) -> usize {
        let (snapshot, mut most) = (db.published().snapshot(), 0);
        let root = *snapshot.root(Tree::Kv);
        assert!(root.height > 2, "or there is little to count");
        for first in (0..KEYS).step_by(997) {
            for last in (first..KEYS).step_by(4999) {
                let reader = Reader { snapshot: Arc::clone(&snapshot), pages: Cell::new(0) };
                let (low, high) = (key(first), key(last));
                let bounds = (Bound::Included(&low[..]), Bound::Excluded(&high[..]));
                let found = count(&reader, &root, bounds, u64::MAX).unwrap();
                assert_eq!(found, u64::from(last - first));
                most = most.max(reader.pages.get());
            }
        }
        most
    }

    #[test]
    fn a_count_reads_only_the_pages_on_the_way_to_its_bounds() {
        let mut db = database(Rules(2));
        let height = usize::from(db.current.root(Tree::Kv).height);
        assert!(most_pages(&db) < 2 * height);
        checkpoint(&mut db);
        assert!(most_pages(&db) < 2 * height);
        assert!(!checkpoint(&mut db), "nothing was left to be counted");
        let copy = db.begin_defragment().run(&Unthrottled).unwrap();
        copy.check().unwrap();
        assert!(most_pages(&copy) < 2 * height);
    }

    #[test]
    fn a_database_of_format_2_is_counted_after_the_upgrade() {
        let mut db = database(Rules::FIRST);
        assert!(checkpoint(&mut db) && !checkpoint(&mut db));
        assert!(most_pages(&db) > 300, "every leaf");
        let mut txn = db.begin();
        txn.state_mut().rules = Rules(2);
        txn.commit().unwrap();
        assert!(db.dirty_bytes() > 0, "so a checkpoint is due");
        let mut checkpoints = 0;
        while checkpoint(&mut db) {
            db.check().unwrap();
            checkpoints += 1;
            // Changes go on meanwhile.
            if checkpoints < 4 {
                let mut txn = db.begin();
                for number in (checkpoints..KEYS).step_by(1999) {
                    txn.put(Tree::Kv, &key(number), &[8; 50]).unwrap();
                    txn.delete(Tree::Kv, &[&key(number)[..], b"+"].concat()).unwrap();
                    txn.put(Tree::Kv, &[&key(number)[..], b"+"].concat(), b"new").unwrap();
                    txn.delete(Tree::Kv, &[&key(number)[..], b"+"].concat()).unwrap();
                }
                txn.commit().unwrap();
            }
        }
        assert!(checkpoints > 3, "{checkpoints} checkpoints: each counts only a part");
        let height = usize::from(db.current.root(Tree::Kv).height);
        assert!(most_pages(&db) < 2 * height);
    }
}
