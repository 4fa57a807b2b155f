//! Adds the page counts that the quota needs to a file from before 0.3.0.

use super::walk::{DbVisitor, DbWalk};
use super::{Snapshot, Tree};
use crate::finding::{Finding, Severity};

/// Continues after corruption. Readers and the scrub report it, and a repair recounts the pages.
struct Tolerant;

impl DbVisitor for Tolerant {
    fn pair(&mut self, _: Tree, _: &[u8], _: &[u8]) -> bool {
        true
    }

    fn wrong(&mut self, _: Finding) -> bool {
        true
    }

    fn read(&mut self, _: u64) {}
}

impl Snapshot {
    /// Walks the trees of [`Tree::PAST`] that lack a count. The next checkpoint stores the result.
    /// The others are skipped, because they would delay startup in proportion to the whole store.
    pub(super) fn with_page_counts(mut self, file_pages: u64) -> Self {
        for tree in Tree::PAST {
            if !self.root(tree).has_page_count() {
                let mut visitor = Tolerant;
                let mut walk = DbWalk::new(&self, file_pages, None, Severity::Keys, &mut visitor);
                walk.tree(tree as usize, self.root(tree));
                self.roots[tree as usize].pages = walk.about.tree_pages + walk.about.run_pages;
            }
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::Db;
    use crate::db::meta::Root;
    use crate::testing::{SimDisk, checkpoint, empty_db_on};

    fn write(db: &mut Db, keys: std::ops::Range<usize>) {
        let mut txn = db.begin();
        for key in keys {
            for tree in Tree::ALL {
                txn.put(tree, key.to_string().as_bytes(), &vec![7; key * 37]).unwrap();
            }
        }
        txn.commit().unwrap();
    }

    #[test]
    fn a_file_without_counts_gets_those_of_a_new_one() {
        let disks = [1, 2].map(|seed| Arc::new(SimDisk::new(seed)));
        let [mut old, mut new] = disks.each_ref().map(|disk| empty_db_on(disk.clone()));
        write(&mut old, 0..100);
        write(&mut new, 0..100);
        let roots = old.current.roots.map(|root| Root { pages: 0, ..root });
        old.current = Arc::new(Snapshot { pin: old.map.pin(), roots, state: old.state().clone() });
        assert!(checkpoint(&mut old));
        assert!(old.durable.meta.roots.iter().all(|root| root.pages == 0));
        drop(old);

        let mut upgraded = empty_db_on(disks[0].clone());
        write(&mut upgraded, 50..150);
        write(&mut new, 50..150);
        assert!(checkpoint(&mut upgraded));
        for tree in Tree::ALL {
            let expected =
                if Tree::PAST.contains(&tree) { new.current.root(tree).pages } else { 0 };
            assert_eq!(upgraded.durable.meta.roots[tree as usize].pages, expected, "{tree:?}");
        }
    }
}
