//! Overwrites that are stored as patches: their results, their cost, and their corruption.

use std::collections::BTreeMap;
use std::ops::Bound::Unbounded;
use std::path::Path;
use std::sync::Arc;

use raft::types::Rules;
use store::db::salvage::{Found, KeySource};
use store::disk::map::PAGE;
use store::inspect::{DbInspector, Findings, WhichCheckpoint};
use store::{Db, Tree, Unthrottled};
use testing::{Rng, SimDisk, Survival, empty_db_on};

use super::tree_model::same;

const PATH: &str = "/d/db";

struct Store {
    disk: SimDisk,
    db: Db,
    model: BTreeMap<Vec<u8>, Vec<u8>>,
    keys: u64,
    rng: Rng,
}

fn key(number: u64) -> Vec<u8> {
    format!("key/{number:06}").into_bytes()
}

impl Store {
    fn filled(keys: u64, rules: Rules) -> Self {
        let disk = SimDisk::new(1);
        let (mut db, mut model) = (empty_db_on(Arc::new(disk.clone())), BTreeMap::new());
        let mut txn = db.begin();
        txn.state_mut().rules = rules;
        for number in 0..keys {
            // Out of order, so that leaves have free space.
            let key = key(number * 7919 % keys);
            txn.put(Tree::Kv, &key, &[0; 200]).unwrap();
            model.insert(key, vec![0; 200]);
        }
        txn.commit().unwrap();
        let mut store = Self { disk, db, model, keys, rng: Rng::new(keys) };
        store.checkpoint();
        store
    }

    /// Writes random keys with values of `200 - spread..=200 + spread` bytes.
    fn overwrite(&mut self, count: usize, spread: usize) {
        let mut txn = self.db.begin();
        for _ in 0..count {
            let (key, len) =
                (key(self.rng.below(self.keys)), 200 - spread + self.rng.index(2 * spread + 1));
            let value: Vec<u8> =
                self.rng.draw().to_le_bytes().into_iter().cycle().take(len).collect();
            assert_eq!(txn.get(Tree::Kv, &key).unwrap().as_ref(), self.model.get(&key));
            txn.put(Tree::Kv, &key, &value).unwrap();
            assert_eq!(txn.size(Tree::Kv, &key).unwrap(), Some(len));
            self.model.insert(key, value);
        }
        txn.commit().unwrap();
    }

    /// Returns the bytes of the pages that it wrote.
    fn checkpoint(&mut self) -> u64 {
        let bytes = self.db.dirty_bytes();
        let job = self.db.begin_checkpoint().unwrap().unwrap();
        self.db.finish_checkpoint(job.run().unwrap()).unwrap();
        bytes
    }

    fn patch_bytes(&self) -> u64 {
        self.db.published().snapshot().patch_bytes()
    }

    fn format(&self) -> u8 {
        let file = self.disk.contents(Path::new(PATH));
        file[8].max(file[16 * PAGE + 8])
    }

    fn verify(&self) {
        self.db.check().unwrap();
        same(&self.db.published().snapshot(), &self.model);
    }
}

#[test]
fn values_survive_merges_deletions_rollbacks_and_restarts() {
    let mut store = Store::filled(4000, Rules(7));
    for round in 0..150 {
        let (old, old_model) = (store.db.published().snapshot(), store.model.clone());
        store.overwrite(100, 200);
        let mut txn = store.db.begin();
        txn.put(Tree::Kv, &key(store.rng.below(4000)), b"rolled back").unwrap();
        txn.roll_back();
        // Enough neighbours that a leaf is merged with its sibling.
        for key in (store.rng.below(4000)..).take(12).map(key) {
            assert_eq!(txn.delete(Tree::Kv, &key).unwrap(), store.model.remove(&key).is_some());
        }
        txn.commit().unwrap();
        store.checkpoint();
        same(&old, &old_model);
        if round % 20 == 19 {
            store.disk = store.disk.image(Survival::None);
            store.db = empty_db_on(Arc::new(store.disk.clone()));
        }
        store.verify();
        assert!(store.patch_bytes() > 0);
    }
}

#[test]
fn after_a_restart_a_write_reads_few_pages_and_the_merge_keeps_up() {
    let mut store = Store::filled(20_000, Rules(7));
    for _ in 0..100 {
        store.overwrite(200, 0);
        store.checkpoint();
    }
    let patch_bytes = store.patch_bytes();
    store.disk = store.disk.image(Survival::None);
    store.db = empty_db_on(Arc::new(store.disk.clone()));
    for write in 1..=4000 {
        let before = store.db.first_reads();
        store.overwrite(1, 0);
        let reads = store.db.first_reads() - before;
        assert!(reads < 64, "{reads} pages");
        if write % 200 == 0 {
            store.checkpoint();
        }
    }
    let (reads, after) = (store.db.first_reads(), store.patch_bytes());
    assert!(
        reads > 500 && after < patch_bytes * 3 / 2,
        "{reads} reads, {patch_bytes} to {after} bytes"
    );
    store.verify();
}

/// A branch's first leaf is joined with its right sibling, and all others with their left one.
#[test]
fn joined_leaves_keep_the_patches_of_both() {
    for pop in [BTreeMap::pop_first, BTreeMap::pop_last] {
        let mut store = Store::filled(300, Rules(6));
        store.overwrite(30, 0);
        assert!(store.patch_bytes() > 0);
        while let Some((key, _)) = pop(&mut store.model) {
            let mut txn = store.db.begin();
            assert!(txn.delete(Tree::Kv, &key).unwrap());
            txn.commit().unwrap();
            store.verify();
        }
    }
}

#[test]
fn a_leaf_takes_no_more_patches_than_it_has_room_for() {
    for (len, rules) in
        [0, 200, 500, 1000, 1020, 5000].into_iter().flat_map(|it| [(it, 6), (it, 7)])
    {
        let mut store = Store::filled(1000, Rules(rules));
        let mut txn = store.db.begin();
        for (key, value) in &mut store.model {
            *value = vec![1; len];
            txn.put(Tree::Kv, key, value).unwrap();
        }
        txn.commit().unwrap();
        store.verify();
    }
}

#[test]
fn patches_halve_the_bytes_written_and_take_bounded_space() {
    let [without, with, compact] = [5, 6, 7].map(|rules| {
        let mut store = Store::filled(30_000, Rules(rules));
        let (live, mut written) = (store.db.live_bytes(), 0);
        for _ in 0..100 {
            store.overwrite(400, 0);
            written += store.checkpoint();
            assert_eq!(store.db.live_bytes() - store.patch_bytes(), live);
            assert!(store.patch_bytes() < live / 2, "{} of {live}", store.patch_bytes());
        }
        store.verify();
        written
    });
    assert!(2 * with < without, "{with} and {without}");
    assert!(compact <= with, "{compact} and {with}");
}

#[test]
fn only_a_file_with_patches_has_format_4() {
    for (rules, format) in [(5, 3), (6, 4)] {
        let mut store = Store::filled(1000, Rules(rules));
        assert_eq!(store.format(), 3);
        store.overwrite(20, 0);
        store.checkpoint();
        assert_eq!(store.format(), format);
        let copy = store.db.begin_defragment().run(&Unthrottled).unwrap();
        store.db.adopt(copy).unwrap();
        assert_eq!((store.format(), store.patch_bytes()), (3, 0));
        store.verify();
    }
}

#[test]
fn a_corrupt_page_never_exposes_an_old_value() {
    let mut store = Store::filled(1000, Rules(6));
    store.overwrite(60, 0);
    store.checkpoint();
    let mut pages_with_lost_patches = 0;
    for page in (1..store.db.size_bytes() / PAGE as u64).filter(|page| *page != 16) {
        let disk = store.disk.image(Survival::None);
        disk.damage(Path::new(PATH), page * PAGE as u64 + 4000, &[0xee; 50]);
        let file =
            DbInspector::open(&disk, Path::new(PATH), &mut Findings::default()).unwrap().unwrap();
        let (mut unreported, mut gaps) = (store.model.clone(), 0);
        let mut take = |found: Found<'_>| {
            match found {
                Found::Pair(key, value) => assert_eq!(unreported.remove(key).unwrap(), value),
                Found::Gap(low, high) => {
                    gaps += 1;
                    unreported
                        .retain(|key, _| **key < *low || high.is_some_and(|high| **key >= *high));
                }
            }
            Ok(())
        };
        (&file).read(Tree::Kv, b"", None, &mut take).unwrap();
        assert!(unreported.is_empty(), "a repair would miss keys after page {page}");
        pages_with_lost_patches += u64::from(gaps > 1);
        let snapshot = file.snapshot(WhichCheckpoint::Newest).unwrap();
        for (key, value) in &store.model {
            assert!(snapshot.get(Tree::Kv, key).map_or(gaps > 0, |found| found.unwrap() == *value));
        }
        let mut scan = snapshot.scan(Tree::Kv, Unbounded, Unbounded, true);
        while let Ok(Some((key, value))) = scan.next() {
            assert_eq!(store.model[key], value);
        }
    }
    assert_eq!(pages_with_lost_patches * PAGE as u64, store.patch_bytes());
}
