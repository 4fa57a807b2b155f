//! The database after a power cut at any point: every operation on the disk is recorded,
//! and after each of them many images of what a disk may hold are built and opened. Each
//! must hold a checkpoint, whole: the last durable one or the one being written.
//!
//! The tests at the end change the recorded operations as a bug would, and the search must notice
//! each change. `tests/mutants/bugs` does the same with bugs in the database itself.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use raft::types::{ClusterId, Index, LogId, NodeId, Rules, Term};
use store::db::snapshot::Receiver;
use store::db::{Db, DbOptions, Tree};
use store::disk::{Disk, FileKind, Region};
use store::{Identity, Shrink, StoreError, Unthrottled};
use testing::{CarryOut, Hook, HookedDisk, Op, Rng, SimDisk, Survival, patterned, threshold_len};

const PAGE: usize = 4096;
const IDENTITY: Identity = Identity { cluster: ClusterId(7), node: NodeId(1), incarnation: 1 };
const MAP_MAX: u64 = 16 << 20;
const PATH: &str = "/data/mmapd.db";

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

/// What happened, in its order.
#[derive(Clone, Debug, PartialEq)]
enum Step {
    Change(Op),
    /// From here on a checkpoint with this index may be found.
    Possible(u64),
    /// From here on nothing else may be found, until the next one begins.
    Durable(u64),
}

type Trace = Arc<Mutex<Vec<Step>>>;

/// Writes down each change of the disk.
#[derive(Debug)]
struct Recorder(Trace);

impl Hook for Recorder {
    fn handle(&self, op: Op, carry_out: CarryOut<'_>) -> Result<(), StoreError> {
        self.0.lock().unwrap().push(Step::Change(op.clone()));
        carry_out(&op)
    }
}

/// A disk on which recorded changes happen again.
struct Replay {
    disk: SimDisk,
    files: HashMap<u64, Box<dyn Region>>,
}

impl Replay {
    fn new() -> Self {
        Self { disk: SimDisk::new(1), files: HashMap::new() }
    }

    fn change(&mut self, op: &Op) -> Result<(), StoreError> {
        match op {
            Op::Create(file, path) => {
                self.files.insert(*file, self.disk.create(path, FileKind::Db, MAP_MAX)?);
                Ok(())
            }
            Op::MakeDir(dir) => self.disk.make_dir(dir),
            Op::Rename(from, to) => self.disk.rename(from, to),
            Op::Remove(path) => self.disk.remove(path),
            Op::SyncDir(dir) => self.disk.sync_dir(dir),
            Op::Write(file, offset, bytes) => self.files[file].write_at(*offset, bytes),
            Op::Sync(file, offset, len) => self.files[file].sync(*offset, *len),
            Op::SyncAll(file) => self.files[file].sync_all(),
            Op::SetLen(file, len) => self.files[file].set_len(*len),
        }
    }
}

fn options(path: PathBuf) -> DbOptions {
    let shrink = Shrink { least: 0, part: 8 };
    DbOptions { path, map_max: MAP_MAX, patch_from: 0, grow_step: 64 << 10, shrink }
}

fn batch(db: &mut Db, rng: &mut Rng, model: &mut Model, applied: u64) {
    let mut txn = db.begin();
    // Overwrites come first, because only clean leaves get patches.
    for (key, value) in model.iter_mut().skip(rng.index(9)).step_by(9) {
        value.fill(rng.draw().to_le_bytes()[0]);
        txn.put(Tree::Kv, key, value).unwrap();
    }
    for _ in 0..12 {
        let mut key = format!("key/{:03}", rng.index(150)).into_bytes();
        if rng.index(20) == 0 {
            key.resize(600, b'x');
        }
        if rng.index(3) == 0 {
            txn.delete(Tree::Kv, &key).unwrap();
            model.remove(&key);
        } else {
            let is_long = rng.index(6) == 0;
            let len = if is_long { threshold_len(rng, key.len(), 9000) } else { rng.index(400) };
            let value = patterned(rng.draw(), len);
            txn.put(Tree::Kv, &key, &value).unwrap();
            model.insert(key, value);
        }
    }
    txn.state_mut().applied = LogId { term: Term(1), index: Index(applied) };
    if applied > 4 {
        // The pages before do not count keys, and the next checkpoints find that out.
        txn.state_mut().rules = Rules(if applied > 8 { 7 } else { 6 });
    }
    txn.commit().unwrap();
}

/// A workload, its trace, and what the database holds at each applied index.
struct Run {
    trace: Vec<Step>,
    models: HashMap<u64, Model>,
}

fn checkpoint(db: &mut Db, trace: &Trace, between: impl FnOnce(&mut Db)) {
    let applied = db.state().applied.index.0;
    let job = db.begin_checkpoint().unwrap().unwrap();
    trace.lock().unwrap().push(Step::Possible(applied));
    between(db);
    db.finish_checkpoint(job.run().unwrap()).unwrap();
    trace.lock().unwrap().push(Step::Durable(applied));
    assert_eq!(db.durable().index.0, applied);
}

/// The newest file was written page by page from its start to its end, but for its two meta
/// pages, which come last: each byte goes to the disk once.
fn assert_written_once(trace: &Trace) {
    let trace = trace.lock().unwrap();
    let created =
        |step: &Step| if let Step::Change(Op::Create(id, _)) = step { Some(*id) } else { None };
    let newest = trace.iter().rev().find_map(created).unwrap();
    let (mut end, mut others) = (0, Vec::new());
    for step in trace.iter() {
        let Step::Change(Op::Write(id, at, bytes)) = step else { continue };
        if *id == newest && *at == end {
            end += bytes.len() as u64;
        } else if *id == newest {
            others.push(*at / PAGE as u64);
        }
    }
    assert!(end > 16 * PAGE as u64 && !others.is_empty());
    assert!(others.iter().all(|page| [0, 16].contains(page)), "pages written again: {others:?}");
}

/// Writes the database anew and puts the new file in its place, while batches go on.
fn compact(db: &mut Db, trace: &Trace, applied: &mut u64, mut next: impl FnMut(&mut Db, u64)) {
    let job = db.begin_defragment();
    let found = job.applied().index.0;
    let published = db.published();
    for _ in 0..2 {
        *applied += 1;
        next(db, *applied);
    }
    let mut copy = job.run(&Unthrottled).unwrap();
    assert_eq!(copy.state().applied.index.0, found);
    assert!(db.adopt(copy).is_err(), "the copy lacks two batches");
    let job = db.begin_defragment();
    let found = job.applied().index.0;
    copy = job.run(&Unthrottled).unwrap();
    assert_written_once(trace);
    copy.check().unwrap();
    trace.lock().unwrap().push(Step::Possible(found));
    let old = db.adopt(copy).unwrap();
    trace.lock().unwrap().push(Step::Durable(found));
    assert_eq!(published.snapshot().state().applied.index.0, *applied);
    old.check().unwrap();
}

/// Fills the end of the file and empties it, until it is cut.
fn fill_and_empty(db: &mut Db, trace: &Trace, applied: &mut u64, note: &mut dyn FnMut(u64)) {
    let mut change = |db: &mut Db, change: &dyn Fn(&mut store::Txn<'_>)| {
        let mut txn = db.begin();
        change(&mut txn);
        *applied += 1;
        txn.state_mut().applied = LogId { term: Term(1), index: Index(*applied) };
        txn.commit().unwrap();
        note(*applied);
        checkpoint(db, trace, |_| ());
    };
    let before = db.size_bytes();
    change(db, &|txn| {
        for n in 0..40_u8 {
            txn.put(Tree::Meta, &[n], &[n; 9000]).unwrap();
        }
    });
    let full = db.size_bytes();
    assert!(full > before, "the file grew");
    change(db, &|txn| {
        for n in 0..40_u8 {
            assert!(txn.delete(Tree::Meta, &[n]).unwrap());
        }
    });
    for n in 0..5 {
        change(db, &|txn| txn.state_mut().revision = n);
    }
    assert!(db.size_bytes() < full, "the file was cut");
}

fn workload(seed: u64) -> Run {
    let trace = Trace::default();
    let (mut rng, mut model) = (Rng::new(seed), Model::new());
    let mut models = HashMap::from([(0, Model::new())]);
    let recorder = Arc::new(Recorder(Arc::clone(&trace)));
    let disk: Arc<dyn Disk> = Arc::new(HookedDisk::new(SimDisk::new(seed), recorder));
    let mut db = Db::open(Arc::clone(&disk), options(PATH.into()), IDENTITY).unwrap();
    trace.lock().unwrap().push(Step::Durable(0));
    let mut applied = 0;
    let mut rounds = |db: &mut Db, model: &mut Model, applied: &mut u64, rounds: usize| {
        for _ in 0..rounds {
            for _ in 0..3 {
                *applied += 1;
                batch(db, &mut rng, model, *applied);
                models.insert(*applied, model.clone());
            }
            checkpoint(db, &trace, |db| {
                *applied += 1;
                batch(db, &mut rng, model, *applied);
                models.insert(*applied, model.clone());
            });
            db.check().unwrap();
        }
    };
    rounds(&mut db, &mut model, &mut applied, 6);

    // Another node's database arrives and is installed.
    let other_identity = Identity { node: NodeId(2), ..IDENTITY };
    let other_disk = Arc::new(SimDisk::new(seed));
    let mut other = Db::open(other_disk, options(PATH.into()), other_identity).unwrap();
    (model, applied) = (Model::new(), 1000);
    rounds(&mut other, &mut model, &mut applied, 3);
    let found = other.durable().index.0;
    let is_of_the_other =
        |step: &Step| matches!(step, Step::Possible(1000..) | Step::Durable(1000..));
    trace.lock().unwrap().retain(|step| !is_of_the_other(step));
    let pinned = other.pin().unwrap();
    let new = Path::new("/data/mmapd.db.new");
    let mut receiver = Receiver::create(Arc::clone(&disk), new, IDENTITY, MAP_MAX).unwrap();
    let mut n = 0;
    while let Some(chunk) = pinned.chunk(n).unwrap() {
        receiver.push(&chunk).unwrap();
        n += 1;
    }
    let state = receiver.finish().unwrap();
    assert_written_once(&trace);
    assert_eq!(state, *pinned.state());
    trace.lock().unwrap().push(Step::Possible(found));
    let before = db.published();
    db.install(new).unwrap();
    trace.lock().unwrap().push(Step::Durable(found));
    assert_eq!(before.snapshot().state().applied.index.0, found);
    (model, applied) = (models_at(&models, found), 2000);
    for _ in 0..3 {
        for _ in 0..3 {
            applied += 1;
            batch(&mut db, &mut rng, &mut model, applied);
            models.insert(applied, model.clone());
        }
        checkpoint(&mut db, &trace, |_| ());
    }
    applied = 3000;
    let mut note = |applied| drop(models.insert(applied, model.clone()));
    fill_and_empty(&mut db, &trace, &mut applied, &mut note);
    applied = 4000;
    compact(&mut db, &trace, &mut applied, |db, applied| {
        batch(db, &mut rng, &mut model, applied);
        models.insert(applied, model.clone());
    });
    for _ in 0..3 {
        applied += 1;
        batch(&mut db, &mut rng, &mut model, applied);
        models.insert(applied, model.clone());
        checkpoint(&mut db, &trace, |_| ());
        db.check().unwrap();
    }
    drop(db);
    let trace = trace.lock().unwrap().clone();
    Run { trace, models }
}

fn models_at(models: &HashMap<u64, Model>, applied: u64) -> Model {
    models[&applied].clone()
}

/// What `Db::open` finds on an image of the disk, by its index. The error says what is wrong.
fn found(image: SimDisk, allowed: &[u64], models: &HashMap<u64, Model>) -> Result<u64, String> {
    found_after(image, allowed, models, false)
}

/// As [`found`]. If `go_on`, the database also gets another checkpoint and is opened again.
fn found_after(
    image: SimDisk,
    allowed: &[u64],
    models: &HashMap<u64, Model>,
    go_on: bool,
) -> Result<u64, String> {
    let open = || {
        let db = Db::open(Arc::new(image.clone()), options(PATH.into()), IDENTITY);
        let db = db.map_err(|error| error.to_string())?;
        db.check().map_err(|error| error.to_string())?;
        Ok::<_, String>(db)
    };
    let mut db = open()?;
    let applied = db.state().applied.index.0;
    if !allowed.contains(&applied) {
        return Err(format!("found {applied}, and {allowed:?} are allowed"));
    }
    let holds = |db: &Db, model: &Model| {
        let snapshot = db.published().snapshot();
        for (key, value) in model {
            if snapshot.get(Tree::Kv, key).map_err(|error| error.to_string())?.as_deref()
                != Some(value)
            {
                return Err(format!("another value at {applied}"));
            }
        }
        Ok(())
    };
    let mut model = models[&applied].clone();
    holds(&db, &model)?;
    if go_on {
        batch(&mut db, &mut Rng::new(applied), &mut model, 9_999);
        let job = db.begin_checkpoint().unwrap().unwrap();
        db.finish_checkpoint(job.run().unwrap()).unwrap();
        drop(db);
        holds(&open()?, &model)?;
    }
    Ok(applied)
}

/// Crashes after every operation; the number of images, and of those that were wrong.
fn crash(run: &Run, images_per_op: usize, stop_at_first: bool) -> (usize, Vec<String>) {
    let (mut replay, mut rng) = (Replay::new(), Rng::new(99));
    let (mut allowed, mut images, mut wrong) = (vec![0], 0, Vec::new());
    for step in &run.trace {
        match step {
            Step::Possible(applied) => allowed.push(*applied),
            Step::Durable(applied) => allowed = vec![*applied],
            Step::Change(op) => replay.change(op).unwrap(),
        }
        for number in 0..images_per_op {
            let image = replay.disk.image(match number {
                0 => Survival::None,
                1 => Survival::All,
                _ => Survival::Random(rng.draw()),
            });
            images += 1;
            if let Err(error) = found_after(image, &allowed, &run.models, images % 16 == 0) {
                let mut step = format!("{step:?}");
                step.truncate(40);
                wrong.push(format!("after {step}: {error}"));
                if stop_at_first {
                    return (images, wrong);
                }
            }
        }
    }
    (images, wrong)
}

#[test]
fn a_crash_leaves_a_whole_checkpoint() {
    let mut total = 0;
    for seed in 0..if crate::QUICK { 1 } else { 4 } {
        let (images, wrong) = crash(&workload(seed), 28, false);
        assert!(wrong.is_empty(), "{} of {images}, first: {}", wrong.len(), wrong[0]);
        total += images;
    }
    eprintln!("{total} images");
}

/// A small workload on a disk that may refuse any operation. Says which indexes may be
/// found after it.
fn refused(disk: &SimDisk, models: &mut HashMap<u64, Model>) -> (Vec<u64>, Result<(), StoreError>) {
    let mut allowed = vec![0];
    let mut work = || {
        let disk: Arc<dyn Disk> = Arc::new(disk.clone());
        let (mut rng, mut model) = (Rng::new(3), Model::new());
        let mut db = Db::open(disk, options(PATH.into()), IDENTITY)?;
        for applied in 1..=4 {
            batch(&mut db, &mut rng, &mut model, applied);
            models.insert(applied, model.clone());
            let Some(job) = db.begin_checkpoint()? else { continue };
            allowed.push(applied);
            db.finish_checkpoint(job.run()?)?;
            allowed = vec![applied];
            if applied == 2 {
                let more = 10;
                batch(&mut db, &mut rng, &mut model, more);
                models.insert(more, model.clone());
                let copy = db.begin_defragment().run(&Unthrottled)?;
                allowed.push(more);
                db.adopt(copy)?;
                allowed = vec![more];
            }
        }
        Ok(())
    };
    let result = work();
    (allowed, result)
}

fn simulated(seed: u64) -> SimDisk {
    let disk = SimDisk::new(seed);
    disk.make_dir(Path::new("/data")).unwrap();
    disk
}

#[test]
fn a_disk_that_stops_is_no_worse_than_a_crash() {
    let mut models = HashMap::from([(0, Model::new())]);
    let whole = simulated(1);
    refused(&whole, &mut models).1.unwrap();
    for ops in 1..whole.op_count() {
        let disk = simulated(ops);
        disk.stop_after(ops);
        let (allowed, result) = refused(&disk, &mut models);
        assert!(result.is_err(), "operation {ops} was refused");
        for image in disk.images(40, ops) {
            found(image, &allowed, &models).unwrap();
        }
    }
}

#[test]
fn a_sync_that_fails_ends_the_work_and_one_that_lies_is_caught() {
    let mut models = HashMap::from([(0, Model::new())]);
    let whole = simulated(1);
    refused(&whole, &mut models).1.unwrap();
    let (mut caught, mut refusals, mut phantoms) = (0, 0, 0);
    for syncs in 0..whole.sync_count() {
        let disk = simulated(syncs);
        disk.fail_at(syncs);
        let (allowed, result) = refused(&disk, &mut models);
        // Syncs of the directory are counted and do not fail.
        refusals += u64::from(result.is_err());
        for image in disk.images(40, syncs) {
            found(image, &allowed, &models).unwrap();
        }
        // Started again without a power loss, with pages in the cache that the disk has not
        // and never will: what is found then must be there after a power loss, too.
        let path = Path::new(PATH);
        let has_db = disk.list(Path::new("/data")).unwrap().iter().any(|name| name == "mmapd.db");
        phantoms += u64::from(has_db && disk.contents(path) != disk.on_disk(path));
        disk.sync_dir(Path::new("/data")).unwrap(); // as `node::open` does
        let again = found(disk.clone(), &allowed, &models).unwrap();
        for image in disk.images(40, syncs) {
            assert_eq!(found(image, &[again], &models), Ok(again), "sync {syncs} failed");
        }
        let disk = simulated(syncs);
        disk.lie_at(syncs);
        let (allowed, result) = refused(&disk, &mut models);
        result.unwrap();
        caught += usize::from(
            disk.images(60, syncs).any(|image| found(image, &allowed, &models).is_err()),
        );
    }
    assert!(refusals + 2 >= whole.sync_count(), "{refusals} refusals");
    assert!(phantoms >= 4, "{phantoms} caches that show what the disk has not");
    // A later sync of the whole file makes up for most.
    assert!(caught >= 2, "{caught} of {} lies", whole.sync_count());
}

/// The newest meta page is lost: the checkpoint before it must be there, whole.
#[test]
fn a_lost_meta_page_costs_one_checkpoint() {
    let run = workload(11);
    let mut replay = Replay::new();
    let (mut before, mut tried) = (None, 0);
    for step in &run.trace {
        if let Step::Change(op) = step {
            replay.change(op).unwrap();
        }
        let Step::Durable(applied) = step else { continue };
        if let Some(before) =
            before.replace(*applied).filter(|before| before / 1000 == applied / 1000)
        {
            let image = replay.disk.image(Survival::None);
            let file = image.contents(Path::new(PATH));
            let seq = |slot: usize| {
                u64::from_le_bytes(file[slot * PAGE + 24..slot * PAGE + 32].try_into().unwrap())
            };
            let at = if seq(0) > seq(16) { 100 } else { 16 * PAGE + 100 };
            image.damage(Path::new(PATH), at as u64, &[file[at] ^ 1]);
            found_after(image, &[before], &run.models, true).unwrap();
            tried += 1;
        }
    }
    assert!(tried > 5, "{tried} checkpoints");
}

/// A trace without the operations that `drop` picks must be found wrong.
fn caught(what: &str, is_left_out: impl Fn(&Op) -> bool) {
    let mut run = workload(5);
    // Making the file is left as it is, or that would be found and nothing else.
    let made = run.trace.iter().position(|step| *step == Step::Durable(0)).unwrap();
    let mut index = 0;
    run.trace.retain(|step| {
        index += 1;
        index <= made || !matches!(step, Step::Change(op) if is_left_out(op))
    });
    let (images, wrong) = crash(&run, 12, true);
    assert!(!wrong.is_empty(), "{what} was not caught in {images} images");
    eprintln!("{what}: {}", wrong[0]);
}

#[test]
fn planted_meta_before_data_is_caught() {
    caught("no sync of the data", |op| matches!(op, Op::Sync(_, _, len) if *len > 4096));
}

#[test]
fn planted_lack_of_a_meta_sync_is_caught() {
    caught("no sync of the meta page", |op| matches!(op, Op::Sync(_, _, 4096)));
}

#[test]
fn planted_lack_of_a_growth_sync_is_caught() {
    caught("no sync of the length", |op| matches!(op, Op::SyncAll(_)));
}

#[test]
fn planted_lack_of_a_directory_sync_is_caught() {
    caught("no sync of the directory", |op| matches!(op, Op::SyncDir(_)));
}

/// A changed trace must be found wrong.
fn caught_in(what: &str, mut run: Run, change: impl FnOnce(&mut Vec<Step>)) {
    change(&mut run.trace);
    let (images, wrong) = crash(&run, 6, true);
    assert!(!wrong.is_empty(), "{what} was not caught in {images} images");
    eprintln!("{what}: {}", wrong[0]);
}

/// Where the compacted file is made, its number, and where it takes its place.
fn compaction(trace: &[Step]) -> (usize, u64, usize) {
    let is_copy = |path: &Path| path.extension().is_some_and(|it| it == "compact");
    let made = |step: &Step| matches!(step, Step::Change(Op::Create(_, path)) if is_copy(path));
    let from = trace.iter().rposition(made).unwrap();
    let Step::Change(Op::Create(id, _)) = &trace[from] else { unreachable!() };
    let renamed = |step: &Step| matches!(step, Step::Change(Op::Rename(path, _)) if is_copy(path));
    (from, *id, trace.iter().position(renamed).unwrap())
}

#[test]
fn planted_swap_before_the_sync_is_caught() {
    caught_in("a swap before the sync", workload(5), |trace| {
        let (_, id, renamed) = compaction(trace);
        let mut place = 0;
        trace.retain(|step| {
            place += 1;
            let sync =
                matches!(step, Step::Change(Op::Sync(of, ..) | Op::SyncAll(of)) if *of == id);
            place > renamed || !sync
        });
    });
}

#[test]
fn planted_meta_before_data_in_a_compaction_is_caught() {
    caught_in("a compaction's meta page before its data", workload(5), |trace| {
        let (_, id, renamed) = compaction(trace);
        let mut place = 0;
        trace.retain(|step| {
            place += 1;
            let Step::Change(op) = step else { return true };
            // The sync of the two slots stays, that of everything and those of growth go.
            let part = matches!(op, Op::Sync(of, _, len) if *of == id && *len != 17 * PAGE as u64);
            let all = matches!(op, Op::SyncAll(of) if *of == id);
            place > renamed || !(part || all)
        });
    });
}

#[test]
fn planted_swap_before_the_copy_is_whole_is_caught() {
    caught_in("a swap before the copy is whole", workload(5), |trace| {
        let (made, _, renamed) = compaction(trace);
        // The rename, and with it the sync of the directory.
        let swap: Vec<Step> = trace.drain(renamed..renamed + 2).collect();
        let at = made + (renamed - made) / 2;
        trace.splice(at..at, swap);
    });
}

#[test]
fn planted_cut_below_a_kept_checkpoint_is_caught() {
    caught_in("a cut below a kept checkpoint", workload(5), |trace| {
        let at =
            trace.iter().position(|step| matches!(step, Step::Change(Op::SetLen(..)))).unwrap();
        let cut = trace.remove(at);
        // As soon as a checkpoint is begun that needs less, and not when it and the next
        // one are durable.
        let begun = |trace: &[Step], before: usize| {
            trace[..before].iter().rposition(|step| matches!(step, Step::Possible(_))).unwrap()
        };
        let last = begun(trace, at);
        let first = begun(trace, last);
        // What is written meanwhile lies before the cut.
        trace.insert(first, cut);
    });
}

/// Each sync of a checkpoint, left out alone.
#[test]
fn planted_lack_of_any_one_sync_is_caught() {
    let run = workload(5);
    // Those that write pages, of the first file and of the compacted one.
    let wanted =
        |step: &Step| matches!(step, Step::Possible(applied) if !(1000..=4002).contains(applied));
    let begun: Vec<usize> =
        run.trace.iter().enumerate().filter(|(_, step)| wanted(step)).map(|(at, _)| at).collect();
    let mut tried = 0;
    for &from in begun.iter().step_by(3) {
        let len =
            run.trace[from..].iter().position(|step| matches!(step, Step::Durable(_))).unwrap();
        for at in from..from + len {
            if matches!(run.trace[at], Step::Change(Op::Sync(..) | Op::SyncAll(_))) {
                let run = Run { trace: run.trace.clone(), models: run.models.clone() };
                caught_in(&format!("no sync at {at}"), run, |trace| drop(trace.remove(at)));
                tried += 1;
            }
        }
    }
    assert!(tried >= 6, "{tried} syncs");
}
