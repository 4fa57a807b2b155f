//! Compares the database with a `BTreeMap`, through puts, deletes, scans, old snapshots,
//! checkpoints, compactions and restarts. After each step the allocator must account for every
//! page, and random ranges must have as many keys as in the model. Each run begins with the first
//! rules, without key counts, patches or the compact layout, and begins newer ones on the way.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use raft::types::{ClusterId, Index, LogId, NodeId, Rules, Term};
use store::db::defrag::DefragCopy;
use store::db::snapshot::Receiver;
use store::db::{CheckpointDone, CheckpointJob, Db, DbOptions, KEY_MAX, Snapshot, Tree, VALUE_MAX};
use store::disk::map::PAGE;
use store::disk::{Disk, LinuxDisk};
use store::{Identity, Shrink, StoreError, Unthrottled};
use testing::{Rng, SimDisk, patterned, threshold_len};

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

const IDENTITY: Identity = Identity { cluster: ClusterId(7), node: NodeId(1), incarnation: 1 };

fn any_key(rng: &mut Rng) -> Vec<u8> {
    let n = match rng.below(4) {
        0 => rng.below(16),
        1 => rng.below(200),
        _ => rng.below(3000),
    };
    match n % 13 {
        // Long keys: equal in the part that stays in the cell.
        0 => {
            let len = [513, 700, 2000, 4096][rng.index(4)];
            let mut key = vec![b'k'; len];
            key[len - 8..].copy_from_slice(&(n % 64).to_le_bytes());
            key
        }
        1 => {
            let mut key = format!("{n:05}/").into_bytes();
            key.resize(500, b'm');
            key
        }
        _ => format!("key/{n:06}").into_bytes(),
    }
}

fn any_value(rng: &mut Rng, key: &[u8]) -> Vec<u8> {
    let len = match rng.below(60) {
        0 => rng.index(60_000),
        1..4 => 900 + rng.index(300),
        4..7 => 1200 + rng.index(900),
        7 => 0,
        8..15 => threshold_len(rng, key.len(), usize::MAX),
        _ => rng.index(200),
    };
    patterned(rng.draw(), len)
}

fn options(path: &Path) -> DbOptions {
    DbOptions {
        path: path.to_owned(),
        map_max: 64 << 20,
        patch_from: 0,
        grow_step: 1 << 15,
        shrink: Shrink { least: 0, part: 8 },
    }
}

pub(crate) fn same(snapshot: &Snapshot, model: &Model) {
    assert_eq!(snapshot.entries(Tree::Kv), model.len() as u64);
    let mut scan = snapshot.scan(Tree::Kv, Bound::Unbounded, Bound::Unbounded, false);
    for (key, value) in model {
        assert_eq!(scan.next().unwrap(), Some((key.as_slice(), value.as_slice())));
    }
    assert_eq!(scan.next().unwrap(), None);
    assert_eq!(scan.next().unwrap(), None);
}

fn bound(rng: &mut Rng) -> Bound<Vec<u8>> {
    match rng.below(3) {
        0 => Bound::Unbounded,
        1 => Bound::Included(any_key(rng)),
        _ => Bound::Excluded(any_key(rng)),
    }
}

type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// The pairs of a range, which may end before it begins.
fn pairs_within<'m>(
    model: &'m Model,
    (low, high): Bounds<'_>,
) -> impl Iterator<Item = (&'m Vec<u8>, &'m Vec<u8>)> {
    let below = move |key: &[u8]| match low {
        Bound::Unbounded => false,
        Bound::Included(low) => key < low,
        Bound::Excluded(low) => key <= low,
    };
    let above = move |key: &[u8]| match high {
        Bound::Unbounded => false,
        Bound::Included(high) => key > high,
        Bound::Excluded(high) => key >= high,
    };
    model.iter().filter(move |(key, _)| !below(key) && !above(key))
}

fn compare_count(rng: &mut Rng, db: &mut Db, model: &Model) {
    let (low, high) = (bound(rng), bound(rng));
    let (low, high) = (low.as_ref().map(Vec::as_slice), high.as_ref().map(Vec::as_slice));
    let wanted = pairs_within(model, (low, high)).count() as u64;
    assert_eq!(db.published().snapshot().count(Tree::Kv, low, high).unwrap(), wanted);
    let most = rng.below(2 * wanted + 1);
    assert_eq!(db.begin().count(Tree::Kv, (low, high), most).unwrap(), wanted.min(most));
}

fn compare_range(rng: &mut Rng, snapshot: &Snapshot, model: &Model) {
    let (low, high) = (bound(rng), bound(rng));
    let (low, high) = (low.as_ref().map(Vec::as_slice), high.as_ref().map(Vec::as_slice));
    let mut wanted: Vec<_> = pairs_within(model, (low, high)).collect();
    let reverse = rng.below(2) == 0;
    if reverse {
        wanted.reverse();
    }
    let mut scan = snapshot.scan(Tree::Kv, low, high, reverse);
    for (key, value) in wanted {
        assert_eq!(scan.next().unwrap(), Some((key.as_slice(), value.as_slice())));
    }
    assert_eq!(scan.next().unwrap(), None);
}

/// A database and what it should hold.
struct Pair {
    db: Db,
    model: Model,
    durable: Model,
    held: Vec<(Arc<Snapshot>, Model)>,
    writing: Option<(CheckpointJob, Model)>,
    /// A compaction, the model at its start, and what was changed since.
    defrag_path: Option<(DefragCopy, Model, Vec<Changes>)>,
    applied: u64,
    cuts: u64,
    compactions: u64,
}

/// Keys with their new values, of one batch.
#[derive(Default)]
struct Changes {
    applied: u64,
    rules: Rules,
    keys: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

impl Pair {
    fn new(db: Db) -> Self {
        let (model, durable) = (Model::new(), Model::new());
        let (held, writing, defrag_path) = (Vec::new(), None, None);
        Self { db, model, durable, held, writing, defrag_path, applied: 0, cuts: 0, compactions: 0 }
    }

    fn batch(&mut self, rng: &mut Rng, deletes: u64) {
        let mut txn = self.db.begin();
        let mut model = self.model.clone();
        let mut changes = Changes::default();
        for _ in 0..rng.below(60) {
            let key = any_key(rng);
            if rng.below(100) < deletes {
                // Half of the deletes hit.
                let key = if rng.below(2) == 0 {
                    model.range(key.clone()..).next().map_or(key, |(key, _)| key.clone())
                } else {
                    key
                };
                assert_eq!(txn.delete(Tree::Kv, &key).unwrap(), model.remove(&key).is_some());
                changes.keys.push((key, None));
            } else {
                // Half of the puts overwrite.
                let existing = model.range(key.clone()..).next().filter(|_| rng.below(2) == 0);
                let key = existing.map_or(key, |(key, _)| key.clone());
                let value = any_value(rng, &key);
                txn.put(Tree::Kv, &key, &value).unwrap();
                changes.keys.push((key.clone(), Some(value.clone())));
                model.insert(key.clone(), value);
            }
            let key = any_key(rng);
            assert_eq!(txn.get(Tree::Kv, &key).unwrap(), model.get(&key).cloned());
            if rng.below(8) == 0
                && let Some((from, _)) = model.range(any_key(rng)..).next()
            {
                let from = from.clone();
                let successor = (rng.below(2) == 0).then(|| any_value(rng, &from));
                let (old, new) = ((Tree::Kv, &from[..]), (Tree::Kv, &key[..]));
                assert!(txn.move_value(old, new, successor.as_deref()).unwrap());
                let value = model.remove(&from).unwrap();
                model.extend(successor.clone().map(|successor| (from.clone(), successor)));
                model.insert(key.clone(), value.clone());
                changes.keys.extend([(from, successor), (key, Some(value))]);
            }
        }
        if rng.below(10) == 0 {
            return; // rolled back
        }
        self.applied += 1;
        txn.state_mut().applied = LogId { term: Term(1), index: Index(self.applied) };
        if rng.below(15) == 0 {
            txn.state_mut().rules = if txn.state().rules < Rules(6) { Rules(6) } else { Rules(7) };
        }
        changes.rules = txn.state().rules;
        let snapshot = txn.commit().unwrap();
        self.model = model;
        if let Some((_, _, since)) = &mut self.defrag_path {
            changes.applied = self.applied;
            since.push(changes);
        }
        if rng.below(4) == 0 {
            self.held.push((snapshot, self.model.clone()));
        }
    }

    fn checkpoint(&mut self) {
        match self.writing.take() {
            Some((job, model)) => {
                let size = self.db.size_bytes();
                self.db.finish_checkpoint(job.run().unwrap()).unwrap();
                self.cuts += u64::from(self.db.size_bytes() < size);
                self.durable = model;
            }
            None => {
                let job = self.db.begin_checkpoint().unwrap();
                self.writing = job.map(|job| (job, self.model.clone()));
            }
        }
    }

    /// Begins a compaction, or ends one: the copy catches up and takes the place of the file.
    fn compact(&mut self) {
        let Some((job, model, since)) = self.defrag_path.take() else {
            self.defrag_path = Some((self.db.begin_defragment(), self.model.clone(), Vec::new()));
            return;
        };
        let mut copy = job.run(&Unthrottled).unwrap();
        same(&copy.published().snapshot(), &model);
        let checked = copy.check().unwrap();
        assert_eq!(checked.entries, model.len() as u64);
        for Changes { applied, rules, keys } in since {
            let mut txn = copy.begin();
            for (key, value) in keys {
                match value {
                    Some(value) => txn.put(Tree::Kv, &key, &value).unwrap(),
                    None => drop(txn.delete(Tree::Kv, &key).unwrap()),
                }
            }
            txn.state_mut().applied = LogId { term: Term(1), index: Index(applied) };
            txn.state_mut().rules = rules;
            txn.commit().unwrap();
        }
        let published = self.db.published();
        drop(self.db.adopt(copy).unwrap());
        same(&published.snapshot(), &self.model);
        self.durable = model;
        if let Some((job, _)) = self.writing.take() {
            // Of the file that is gone: it must change nothing.
            let durable = self.db.durable();
            self.db.finish_checkpoint(job.run().unwrap()).unwrap();
            assert_eq!(self.db.durable(), durable);
        }
        self.compactions += 1;
    }

    fn step(&mut self, rng: &mut Rng, deletes: u64) {
        match rng.below(13) {
            0..6 => self.batch(rng, deletes),
            6 | 7 => self.checkpoint(),
            12 => self.compact(),
            8 => compare_range(rng, &self.db.published().snapshot(), &self.model),
            9 if !self.held.is_empty() => {
                let (snapshot, model) = self.held.swap_remove(rng.index(self.held.len()));
                same(&snapshot, &model);
            }
            _ => {
                let snapshot = self.db.published().snapshot();
                let key = any_key(rng);
                let wanted = self.model.get(&key).map(Vec::as_slice);
                assert_eq!(snapshot.get(Tree::Kv, &key).unwrap().as_deref(), wanted);
            }
        }
        let (found, snapshot) = (self.db.check().unwrap(), self.db.published().snapshot());
        assert_eq!(found.entries, self.model.len() as u64);
        assert_eq!(
            snapshot.tree_bytes(Tree::Kv) + snapshot.patch_bytes(),
            (found.tree_pages + found.run_pages) * PAGE as u64
        );
        compare_count(rng, &mut self.db, &self.model);
    }
}

/// How often the file was cut, and how often compacted.
fn run(disk: &Arc<dyn Disk>, path: &Path, seed: u64, steps: u32) -> (u64, u64) {
    let mut rng = Rng::new(seed);
    let open = || Db::open(Arc::clone(disk), options(path), IDENTITY).unwrap();
    let mut pair = Pair::new(open());
    for step in 0..steps {
        let deletes = if step / 40 % 3 == 2 { 90 } else { 20 };
        pair.step(&mut rng, deletes);
        if rng.below(40) == 0 {
            // Everything that is not in a durable checkpoint is gone.
            for (snapshot, model) in pair.held.drain(..) {
                same(&snapshot, &model);
            }
            let durable = pair.durable;
            let (cuts, compactions) = (pair.cuts, pair.compactions);
            drop((pair.db, pair.writing, pair.defrag_path));
            let db = open();
            let applied = db.state().applied.index.0;
            let model = durable.clone();
            pair = Pair { model, durable, applied, cuts, compactions, ..Pair::new(db) };
            same(&pair.db.published().snapshot(), &pair.model);
            pair.db.check().unwrap();
        }
    }
    same(&pair.db.published().snapshot(), &pair.model);
    // Down to nothing: every page must come back.
    let mut txn = pair.db.begin();
    for key in pair.model.keys() {
        assert!(txn.delete(Tree::Kv, key).unwrap());
    }
    txn.commit().unwrap();
    for _ in 0..1000 {
        // Changes drive the merge, which drops the remaining patches.
        let mut txn = pair.db.begin();
        txn.delete(Tree::Kv, b"none").unwrap();
        txn.commit().unwrap();
    }
    let checked = pair.db.check().unwrap();
    assert_eq!((checked.entries, checked.tree_pages, checked.run_pages), (0, 0, 0));
    // What pins pages.
    (pair.defrag_path, pair.held) = (None, Vec::new());
    if pair.writing.is_some() {
        pair.checkpoint();
    }
    for _ in 0..8 {
        pair.applied += 1;
        let mut txn = pair.db.begin();
        txn.state_mut().applied = LogId { term: Term(1), index: Index(pair.applied) };
        txn.commit().unwrap();
        pair.checkpoint();
        pair.checkpoint();
    }
    let size = pair.db.size_bytes();
    assert!(size <= 32 * 4096, "{size} bytes for nothing");
    (pair.cuts, pair.compactions)
}

#[test]
fn linux_files_agree_with_the_model() {
    let mut total = (0, 0);
    for seed in 0..12 {
        let dir = tempfile::tempdir().unwrap();
        let disk: Arc<dyn Disk> = Arc::new(LinuxDisk::new(None));
        let (cuts, compactions) = run(&disk, &dir.path().join("mmapd.db"), seed, 250);
        total = (total.0 + cuts, total.1 + compactions);
    }
    assert!(total.0 > 5 && total.1 > 50, "{total:?} cuts and compactions");
}

#[test]
fn simulated_files_agree_with_the_model() {
    for seed in 100..108 {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(seed));
        disk.make_dir(Path::new("/data")).unwrap();
        run(&disk, Path::new("/data/mmapd.db"), seed, 200);
    }
}

/// A value as long as they get, and keys as long as they get in every page of a branch.
#[test]
fn the_longest_keys_and_values_fit() {
    let dir = tempfile::tempdir().unwrap();
    let options = DbOptions {
        map_max: 1 << 30,
        patch_from: 0,
        grow_step: 1 << 20,
        shrink: Shrink::default(),
        path: dir.path().join("mmapd.db"),
    };
    let mut db = Db::open(Arc::new(LinuxDisk::new(None)), options, IDENTITY).unwrap();
    let mut model = Model::new();
    let mut txn = db.begin();
    for n in 0..500_u16 {
        let mut key = vec![b'k'; KEY_MAX];
        key[KEY_MAX - 2..].copy_from_slice(&n.to_le_bytes());
        txn.put(Tree::Kv, &key, &n.to_le_bytes()).unwrap();
        model.insert(key, n.to_le_bytes().to_vec());
    }
    let value: Vec<u8> = (0..VALUE_MAX).map(|at| at.to_le_bytes()[1]).collect();
    txn.put(Tree::Kv, b"big", &value).unwrap();
    model.insert(b"big".to_vec(), value);
    same(&txn.commit().unwrap(), &model);
    db.check().unwrap();
    let job = db.begin_checkpoint().unwrap().unwrap();
    db.finish_checkpoint(job.run().unwrap()).unwrap();
    same(&db.published().snapshot(), &model);
    let mut txn = db.begin();
    for key in model.keys() {
        assert!(txn.delete(Tree::Kv, key).unwrap());
    }
    txn.commit().unwrap();
    assert_eq!(db.check().unwrap().run_pages, 0);
}

/// Keys that come in order leave full pages, and keys that go in order leave empty ones beside
/// them: these must not stay because the full page had no room for a separator.
#[test]
fn what_came_in_order_goes_in_order() {
    for len in [8, 40, 100, 150, 200, 250, 300, 350, 400, 450, 500, 600] {
        for down in [false, true] {
            let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1));
            let mut db = Db::open(disk, options(Path::new("/d/db")), IDENTITY).unwrap();
            let key = |n: usize| [vec![b'k'; len], format!("{n:05}").into_bytes()].concat();
            let mut order: Vec<usize> = (0..1500).collect();
            let mut txn = db.begin();
            for &n in &order {
                txn.put(Tree::Kv, &key(n), &[b'v'; 700]).unwrap();
            }
            txn.commit().unwrap();
            if down {
                order.reverse();
            }
            let mut txn = db.begin();
            for (done, &n) in order.iter().enumerate() {
                assert!(txn.delete(Tree::Kv, &key(n)).unwrap(), "{n} of length {len}");
                let bounds = (Bound::Unbounded, Bound::Unbounded);
                let first = txn.collect(Tree::Kv, bounds, 1).unwrap();
                let left = order.get(done + 1..).unwrap();
                let want = left.iter().min().map(|n| (key(*n), vec![b'v'; 700]));
                assert!(first.first() == want.as_ref(), "after {n} of length {len}");
            }
            let snapshot = txn.commit().unwrap();
            same(&snapshot, &Model::new());
            assert_eq!(db.check().unwrap().run_pages, 0);
        }
    }
}

#[test]
fn prefetched_keys_stay_current_through_changes_savepoints_and_rollbacks() {
    let (mut db, mut rng, mut model) = (testing::empty_db(), Rng::new(1), Model::new());
    let mut patched_rounds = 0;
    for round in 0..600 {
        let mut txn = db.begin();
        txn.state_mut().rules = Rules(if round < 200 { 6 } else { 7 });
        txn.savepoint().unwrap();
        let mut saved = model.clone();
        // Neighbours share leaves, and deleting them merges leaves.
        let mut keys: Vec<_> =
            model.range(any_key(&mut rng)..).take(40).map(|(key, _)| key.clone()).collect();
        keys.extend((0..10).map(|_| any_key(&mut rng)));
        for step in 0..40 {
            if step % 16 == 0 {
                let mut found = Vec::new();
                txn.prefetch(Tree::Kv, &keys, |value| found.push(value.to_vec()));
                let mut wanted: Vec<_> =
                    keys.iter().filter_map(|key| model.get(key).cloned()).collect();
                for values in [&mut found, &mut wanted] {
                    // Whether a longer value has pages of its own depends on its key.
                    values.retain(|value| value.len() < 700);
                    values.sort();
                }
                assert!(found == wanted, "round {round}: wrong values were prefetched");
            }
            let key = &keys[rng.index(keys.len())];
            match rng.below(20) {
                0 => {
                    txn.savepoint().unwrap();
                    saved = model.clone();
                }
                1 => {
                    txn.roll_back();
                    model = saved.clone();
                }
                _ if round % 10 == 9 => {
                    assert_eq!(txn.delete(Tree::Kv, key).unwrap(), model.remove(key).is_some());
                }
                _ => {
                    let value = any_value(&mut rng, key);
                    txn.put(Tree::Kv, key, &value).unwrap();
                    model.insert(key.clone(), value);
                }
            }
            for key in &keys {
                assert!(
                    txn.get(Tree::Kv, key).unwrap().as_ref() == model.get(key),
                    "round {round}: stale read"
                );
            }
        }
        patched_rounds += u32::from(txn.commit().unwrap().patch_bytes() > 0);
        testing::checkpoint(&mut db);
    }
    assert!(patched_rounds > 300, "{patched_rounds}");
    same(&db.published().snapshot(), &model);
    db.check().unwrap();
}

#[test]
fn a_key_is_not_confused_with_a_prefetched_one_of_the_same_hash() {
    // Any bytes followed by their own CRC have the same CRC.
    let [stored, missing] =
        [b"a", b"b"].map(|it| [&it[..], &crc32c::crc32c(it).to_le_bytes()].concat());
    assert_eq!(crc32c::crc32c(&stored), crc32c::crc32c(&missing));
    let mut db = testing::empty_db();
    let mut txn = db.begin();
    txn.put(Tree::Kv, &stored, b"value").unwrap();
    txn.savepoint().unwrap();
    txn.prefetch(Tree::Kv, &[&stored], |_| {});
    assert_eq!(txn.get(Tree::Kv, &missing).unwrap(), None);
}

#[test]
fn full_map_rejects_the_batch_and_stays_usable() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = options(&dir.path().join("mmapd.db"));
    options.map_max = 1 << 20;
    let mut db = Db::open(Arc::new(LinuxDisk::new(None)), options, IDENTITY).unwrap();
    let mut txn = db.begin();
    let mut stored = 0_u32;
    let refusal = loop {
        match txn.put(Tree::Kv, &stored.to_le_bytes(), &[1; 900]) {
            Ok(()) => stored += 1,
            Err(error) => break error,
        }
    };
    assert!(matches!(refusal, StoreError::Full { limit: 1_048_576 }), "{refusal}");
    assert!(matches!(txn.commit(), Err(StoreError::Invalid { .. })));
    let mut txn = db.begin();
    assert_eq!(txn.entries(Tree::Kv), 0);
    txn.put(Tree::Kv, b"again", b"there is room").unwrap();
    txn.commit().unwrap();
    db.check().unwrap();
}

#[test]
fn foreign_files_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let options = options(&dir.path().join("mmapd.db"));
    let open = |identity| Db::open(Arc::new(LinuxDisk::new(None)), options.clone(), identity);
    drop(open(IDENTITY).unwrap());
    drop(open(Identity { incarnation: 9, ..IDENTITY }).unwrap());
    for other in
        [Identity { cluster: ClusterId(8), ..IDENTITY }, Identity { node: NodeId(2), ..IDENTITY }]
    {
        assert!(matches!(open(other), Err(StoreError::Foreign { .. })));
    }
}

#[test]
fn a_pinned_checkpoint_is_streamed_as_it_was() {
    let dir = tempfile::tempdir().unwrap();
    let disk: Arc<dyn Disk> = Arc::new(LinuxDisk::new(None));
    let (mut rng, path) = (Rng::new(4), dir.path().join("mmapd.db"));
    let mut pair = Pair::new(Db::open(Arc::clone(&disk), options(&path), IDENTITY).unwrap());
    assert!(pair.db.pin().is_none());
    for _ in 0..30 {
        pair.batch(&mut rng, 20);
    }
    pair.checkpoint();
    pair.checkpoint();
    let (pinned, model) = (pair.db.pin().unwrap(), pair.model.clone());
    let new = dir.path().join("mmapd.db.new");
    let identity = Identity { node: NodeId(2), ..IDENTITY };
    let mut receiver = Receiver::create(Arc::clone(&disk), &new, identity, 64 << 20).unwrap();
    let mut n = 0;
    while let Some(chunk) = pinned.chunk(n).unwrap() {
        // The sender goes on, checkpoint after checkpoint.
        pair.batch(&mut rng, 40);
        pair.checkpoint();
        pair.checkpoint();
        assert_eq!(pinned.chunk(n).unwrap().as_ref(), Some(&chunk));
        for _ in 0..20 {
            let mut damaged = chunk.to_vec();
            let at = rng.index(damaged.len());
            damaged[at] ^= 1 << rng.below(8);
            assert!(matches!(receiver.push(&damaged), Err(StoreError::Corrupt { .. })));
        }
        assert!(receiver.push(&chunk[..chunk.len() - 1]).is_err());
        receiver.push(&chunk).unwrap();
        assert!(receiver.push(&chunk).is_err());
        n += 1;
    }
    assert_eq!(receiver.finish().unwrap(), *pinned.state());
    let db = Db::open(disk, options(&new), identity).unwrap();
    same(&db.published().snapshot(), &model);
    db.check().unwrap();
}

/// Readers on other threads, while batches and checkpoints go on: every snapshot has the
/// same value under all keys, the one of its batch.
#[test]
fn readers_never_see_half_a_batch() {
    const KEYS: u64 = 300;
    let dir = tempfile::tempdir().unwrap();
    let disk: Arc<dyn Disk> = Arc::new(LinuxDisk::new(None));
    // A reader that gets no processor for a while pins whatever comes after its snapshots.
    let options = DbOptions { map_max: 1 << 30, ..options(&dir.path().join("mmapd.db")) };
    let mut db = Db::open(disk, options, IDENTITY).unwrap();
    let (published, done) = (db.published(), Arc::new(AtomicBool::new(false)));
    let readers: Vec<_> = (0..3)
        .map(|seed| {
            let (published, done) = (published.clone(), Arc::clone(&done));
            std::thread::spawn(move || {
                let (mut rng, mut reads) = (Rng::new(seed), 0_u64);
                let mut held: Vec<Arc<Snapshot>> = Vec::new();
                while !done.load(Ordering::Relaxed) {
                    held.push(published.snapshot());
                    let snapshot = &held[rng.index(held.len())];
                    let wanted = snapshot.state().revision;
                    if wanted > 0 {
                        let key = rng.below(KEYS).to_le_bytes();
                        let value = snapshot.get(Tree::Kv, &key).unwrap().unwrap();
                        assert!(value.chunks_exact(8).all(|part| part == wanted.to_le_bytes()));
                        reads += 1;
                    }
                    if held.len() > 6 {
                        held.swap_remove(rng.index(6));
                    }
                }
                reads
            })
        })
        .collect();
    let mut rng = Rng::new(9);
    let mut writing: Option<JoinHandle<CheckpointDone>> = None;
    for revision in 1..200_u64 {
        let mut txn = db.begin();
        for key in 0..KEYS {
            let len = [1, 30, 400][rng.index(3)];
            let value = revision.to_le_bytes().repeat(len);
            txn.put(Tree::Kv, &key.to_le_bytes(), &value).unwrap();
        }
        txn.state_mut().revision = revision;
        txn.commit().unwrap();
        if writing.as_ref().is_some_and(JoinHandle::is_finished) {
            db.finish_checkpoint(writing.take().unwrap().join().unwrap()).unwrap();
        }
        if writing.is_none() {
            let job = db.begin_checkpoint().unwrap().unwrap();
            writing = Some(std::thread::spawn(move || job.run().unwrap()));
        }
    }
    done.store(true, Ordering::Relaxed);
    for reader in readers {
        assert!(reader.join().unwrap() > 100);
    }
    if let Some(writing) = writing {
        db.finish_checkpoint(writing.join().unwrap()).unwrap();
    }
    db.check().unwrap();
}

/// Any damage to a file is found by the check, and nothing panics on the way.
#[test]
fn damage_is_found() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("mmapd.db");
    let disk: Arc<dyn Disk> = Arc::new(LinuxDisk::new(None));
    let mut rng = Rng::new(77);
    let mut pair = Pair::new(Db::open(Arc::clone(&disk), options(&path), IDENTITY).unwrap());
    for _ in 0..6 {
        pair.batch(&mut rng, 10);
    }
    pair.checkpoint();
    pair.checkpoint();
    drop(pair.db);
    let intact = std::fs::read(&path).unwrap();
    for _ in 0..1500 {
        let mut bytes = intact.clone();
        let pages = bytes.len() / 4096;
        match rng.below(4) {
            0 => {
                let at = rng.index(bytes.len());
                bytes[at] ^= 1 << rng.below(8);
            }
            1 => bytes[rng.index(pages) * 4096..].fill(0),
            2 => {
                // A misdirected write.
                let (from, to) = (rng.index(pages) * 4096, rng.index(pages) * 4096);
                bytes.copy_within(from..from + 4096, to);
            }
            _ => bytes.truncate(rng.index(bytes.len())),
        }
        std::fs::write(&path, &bytes).unwrap();
        let Ok(db) = Db::open(Arc::clone(&disk), options(&path), IDENTITY) else { continue };
        let Ok(checked) = db.check() else { continue };
        if db.state().applied.index.0 == 0 {
            assert_eq!(checked.entries, 0, "the checkpoint before");
        } else {
            same(&db.published().snapshot(), &pair.model);
        }
    }
}

/// Everything is overwritten ten times over: the file stays below twice what is live, and a
/// compaction brings it down to little more than that. Everything is deleted: so is the file.
#[test]
fn space_is_given_back() {
    const KEYS: u64 = 16_000;
    let memory = Path::new("/dev/shm");
    let dir = if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() };
    let dir = dir.unwrap();
    let options = DbOptions {
        path: dir.path().join("mmapd.db"),
        map_max: 1 << 30,
        patch_from: 0,
        grow_step: 1 << 20,
        shrink: Shrink { least: 4 << 20, part: 4 },
    };
    let disk: Arc<dyn Disk> = Arc::new(LinuxDisk::new(None));
    let mut db = Db::open(disk, options.clone(), IDENTITY).unwrap();
    let (mut rng, mut bytes) = (Rng::new(5), 0);
    let checkpoint = |db: &mut Db| {
        let job = db.begin_checkpoint().unwrap().unwrap();
        db.finish_checkpoint(job.run().unwrap()).unwrap();
    };
    for round in 0..11 {
        bytes = 0;
        for first in (0..KEYS).step_by(250) {
            let mut txn = db.begin();
            for n in first..first + 250 {
                // In another order each time, all of them.
                let key = (n * (2 * round + 1) + round) % KEYS;
                let key = format!("key/{:016x}", key.wrapping_mul(0x9e37_79b9_7f4a_7c15));
                let len = if rng.below(50) == 0 { 9000 } else { 100 + rng.index(800) };
                txn.put(Tree::Kv, key.as_bytes(), &vec![round.to_le_bytes()[0]; len]).unwrap();
                bytes += key.len() + len;
            }
            txn.state_mut().revision += 1;
            txn.commit().unwrap();
            if db.dirty_bytes() > 1 << 20 {
                checkpoint(&mut db);
            }
        }
    }
    db.check().unwrap();
    let (size, live) = (db.size_bytes(), db.live_bytes());
    assert!(size <= 2 * live, "{size} bytes for {live} in use");
    let copy = db.begin_defragment().run(&Unthrottled).unwrap();
    drop(db.adopt(copy).unwrap());
    assert_eq!(db.check().unwrap().entries, KEYS);
    let (size, live) = (db.size_bytes(), db.live_bytes());
    assert!(size * 100 <= live * 115, "{size} bytes for {live} in use");
    assert!(live * 100 <= bytes as u64 * 130, "{live} bytes in use for {bytes}");

    let snapshot = db.published().snapshot();
    let mut scan = snapshot.scan(Tree::Kv, Bound::Unbounded, Bound::Unbounded, false);
    let mut txn = db.begin();
    while let Some((key, _)) = scan.next().unwrap() {
        assert!(txn.delete(Tree::Kv, key).unwrap());
    }
    txn.commit().unwrap();
    drop(scan);
    drop(snapshot);
    // The pages of the last two checkpoints are kept, wherever they are, and so are those
    // of their bitmaps; then two more say that the file is shorter.
    for revision in 0..8 {
        let mut txn = db.begin();
        txn.state_mut().revision = 10_000 + revision;
        txn.commit().unwrap();
        checkpoint(&mut db);
    }
    assert!(db.size_bytes() <= 4 << 20, "{} bytes for nothing", db.size_bytes());
    drop(db);
    let db = Db::open(Arc::new(LinuxDisk::new(None)), options, IDENTITY).unwrap();
    assert_eq!(db.check().unwrap().entries, 0);
}
