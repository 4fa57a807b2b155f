//! Faults of real files and real processes: a kill before, within and after every single
//! operation on the disk; a device that stops taking writes; a file system that is full.
//!
//! What needs root or a loop device says so, and why, where it cannot be had.
#![expect(clippy::unwrap_used, reason = "clippy does not see that helpers of tests are tests")]

use crate::support;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use bytes::Bytes;
use replica::node::{Actions, Answer, Core, CoreOptions, Event, Now, OpenOptions, Parts, open};
use state::{Applied, Command as Order, Conditions, Lifetime, RULES, Sweep, View};

use crate::harness::skip::require;
use raft::types::{ClusterId, NodeId, Rules};
use store::disk::LinuxDisk;
use store::disk::throttle::Unthrottled;
use store::{CheckpointJob, Db, DbOptions, Disk, Identity, Log, LogOptions, Shrink, StoreError};
use support::process::{Client, Node, free_port, wait};
use support::programs::{MMAPD, isolated};
use testing::{CarryOut, Hook, HookedDisk, Op, SimDisk, Survival};

/// Set for the process that is to be killed: directory, number of the operation, moment.
const VICTIM: &str = "MMAPD_TEST_VICTIM";

/// When, around the operation, the kill comes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Moment {
    Before,
    /// When about half of a write is done.
    Within,
    After,
}

/// Ends the process around one change of the disk.
#[derive(Debug)]
struct Fuse {
    left: AtomicU64,
    moment: Moment,
}

impl Hook for Fuse {
    fn handle(&self, op: Op, carry_out: CarryOut<'_>) -> Result<(), StoreError> {
        if self.left.fetch_sub(1, Ordering::SeqCst) != 0 {
            return carry_out(&op);
        }
        match (self.moment, op) {
            (Moment::After, op) => carry_out(&op)?,
            (Moment::Within, Op::Write(file, offset, mut bytes)) => {
                // A kernel that is interrupted by a signal stops at the end of a page.
                let middle = offset + bytes.len() as u64 / 2;
                let written = (middle - middle % 4096).saturating_sub(offset);
                bytes.truncate(usize::try_from(written).unwrap());
                drop(carry_out(&Op::Write(file, offset, bytes)));
            }
            (Moment::Before | Moment::Within, _) => {}
        }
        rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL)
            .expect("ourselves");
        unreachable!("nobody survives that");
    }
}

/// A node alone, driven by hand: every job runs at once, in the order in which it is given out.
struct Alone {
    core: Core<u64>,
    answers: BTreeMap<u64, Answer>,
    now_us: u64,
    /// Checkpoints take long: the next one is kept here.
    holds: bool,
    held: Option<CheckpointJob>,
}

/// `rules`: the newest that the program knows.
fn open_parts(disk: Arc<dyn Disk>, dir: &Path, rules: Rules) -> Result<Parts, StoreError> {
    open(disk, OpenOptions { rules, ..open_options(dir) }).map(|(parts, _)| parts)
}

fn open_options(dir: &Path) -> OpenOptions {
    let node = NodeId(1);
    OpenOptions {
        fresh: Identity { cluster: ClusterId(7), node, incarnation: 3 },
        members: [(node, "http://127.0.0.1:1".to_owned())].into(),
        joined: None,
        log: LogOptions { dir: dir.join("log"), segment_bytes: 12 << 10, repairable: false },
        db: DbOptions {
            path: dir.join("db.mmapd"),
            map_max: 32 << 20,
            patch_from: 0,
            grow_step: 64 << 10,
            shrink: Shrink { least: 64 << 10, part: 4 },
        },
        raft: raft::config::Config::new(node, u64::from(std::process::id())),
        rules: RULES,
    }
}

impl Alone {
    fn start(disk: Arc<dyn Disk>, dir: &Path) -> Result<Self, StoreError> {
        Self::start_with(disk, dir, 8 << 10)
    }

    fn start_with(disk: Arc<dyn Disk>, dir: &Path, log_bytes: u64) -> Result<Self, StoreError> {
        Self::start_as(RULES, disk, dir, log_bytes)
    }

    fn start_as(
        rules: Rules,
        disk: Arc<dyn Disk>,
        dir: &Path,
        log_bytes: u64,
    ) -> Result<Self, StoreError> {
        let options = CoreOptions {
            batch_bytes: 64 << 10,
            inflight_bytes: 16 << 20,
            checkpoint_log_bytes: log_bytes,
            checkpoint_dirty_bytes: 64 << 10,
            checkpoint_ample_bytes: 0,
            checkpoint_ticks: 40,
            removed_ticks: 40,
            page_read_ticks: 400,
            absent_ticks: 1_000,
            log_max_bytes: 64 << 10,
            page_readers: 32,
            election_timeout_us: 500_000,
            mark_ticks: 2,
            log_retain_bytes: 16 << 10,
            digest_entries: 4096,
            history_age_us: 0,
            limits: state::Limits::PRODUCTION,
            sweep: Sweep {
                young: None,
                expire: true,
                history_events: 64,
                history_bytes: 64 << 10,
                idempotency_ms: 60_000,
                idempotency_min_ms: None,
                idempotency_count: 64,
                idempotency_bytes: 64 << 10,
            },
        };
        let core = Core::new(open_parts(disk, dir, rules)?, options);
        let answers = BTreeMap::new();
        let mut alone = Self { core, answers, now_us: 0, holds: false, held: None };
        while !alone.core.raft().is_leader() || !alone.core.is_caught_up() {
            alone.happen(Event::Tick)?;
        }
        Ok(alone)
    }

    fn happen(&mut self, event: Event<u64>) -> Result<(), StoreError> {
        let mut events = vec![event];
        while let Some(event) = events.pop() {
            let mut work = Actions::default();
            self.now_us += 1000;
            self.core.set_now(Now { wall_ms: self.now_us / 1000, mono_us: self.now_us });
            self.core.handle(event, &mut work)?;
            self.core.step(&mut work)?;
            while work.again {
                self.core.step(&mut work)?;
            }
            self.answers.extend(std::mem::take(&mut work.answers));
            for job in work.page_jobs {
                events.push(Event::PagesRead(job.purpose));
                job.run();
            }
            if let Some(job) = work.spare {
                events.push(Event::SpareMade(job.run(&Unthrottled)?));
            }
            if let Some(job) = work.defrag {
                events.push(Event::Defragmented(job.run(&Unthrottled)?));
            }
            if let Some(job) = work.checkpoint {
                if self.holds {
                    self.held = Some(job);
                } else {
                    events.push(Event::Checkpointed(Box::new(job.run()?)));
                }
            }
            if let Some(job) = work.sync {
                events.push(Event::Synced(job.run()?));
            }
        }
        Ok(())
    }

    fn order(&mut self, number: u64, order: &Order) -> Result<Answer, StoreError> {
        self.happen(Event::Propose(vec![(number, order.encode())]))?;
        Ok(self.answers.remove(&number).expect("a node alone answers at once"))
    }
}

fn put(key: u64) -> Order {
    put_of(key, 300)
}

fn put_of(key: u64, len: usize) -> Order {
    Order::Put {
        key: Bytes::from(format!("k{key:04}")),
        value: Bytes::from(vec![b'v'; len]),
        content_type: String::new(),
        lifetime: Lifetime::Endless,
        conditions: Conditions::default(),
        prev: false,
    }
}

/// What a checkpoint has still to write is in memory: however long it takes, no more than two
/// thirds above what makes one due is, and five times as much with what is held, but for the
/// pages of the batches that reached either.
#[test]
fn a_slow_checkpoint_bounds_what_is_changed_meanwhile() {
    let disk = Arc::new(SimDisk::new(1));
    let mut alone = Alone::start_with(disk, Path::new("/data"), u64::MAX).unwrap();
    alone.holds = true;
    alone.order(0, &put_of(0, 40 << 10)).unwrap();
    let writing = alone.core.db().writing_bytes();
    assert!(writing > 40 << 10, "one is being written");
    for number in 1..400 {
        alone.happen(Event::Propose(vec![(number, put(number).encode())])).unwrap();
        let db = alone.core.db();
        let (most, held) = (db.dirty_bytes() + db.writing_bytes(), db.held_bytes());
        assert!(most <= (64 + 43 + 40) << 10, "{most} bytes after {number} writes");
        // A job that was not begun yet pins what it will write.
        assert!(most + held <= (5 * 64 + 40) << 10, "{most}, {held} bytes after {number} writes");
    }
    assert!(alone.core.applied() < alone.core.raft().commit(), "what is committed waits");
    alone.holds = false;
    let job = alone.held.take().expect("one was due");
    alone.happen(Event::Checkpointed(Box::new(job.run().unwrap()))).unwrap();
    assert_eq!(alone.core.applied(), alone.core.raft().commit());
    assert_eq!(alone.core.db().writing_bytes(), 0);
}

/// Where nearly every write changes pages of its own, a checkpoint waits until it has more of
/// them together.
#[test]
fn a_large_store_may_change_more_before_a_checkpoint() {
    let mut most = Vec::new();
    for keys in [64, 800] {
        let mut alone =
            Alone::start_with(Arc::new(SimDisk::new(1)), Path::new("/data"), u64::MAX).unwrap();
        for key in 0..keys {
            alone.order(key, &put_of(key, 6000)).unwrap();
        }
        let mut dirty = 0;
        for number in 0..60 {
            alone.order(keys + number, &put_of(number * 37 % keys, 300)).unwrap();
            dirty = dirty.max(alone.core.db().dirty_bytes());
        }
        most.push(dirty);
    }
    assert!(most[0] <= 64 << 10, "{most:?}: 64 KiB are due in a small one");
    assert!((72 << 10..=256 << 10).contains(&most[1]), "{most:?}: more in one of 6 MiB");
}

/// Pages that are full of what is new are written soon: no more is in memory than must be, and
/// a start has less to apply.
#[test]
fn a_checkpoint_comes_early_where_it_writes_little_more_than_the_log() {
    let disk = Arc::new(SimDisk::new(1));
    let mut alone = Alone::start_with(disk, Path::new("/data"), u64::MAX).unwrap();
    let (at_start, mut most) = (alone.core.db().durable().index, 0);
    for number in 0..40 {
        alone.order(number, &put_of(number, 3000)).unwrap();
        most = most.max(alone.core.db().dirty_bytes());
    }
    assert!(alone.core.db().durable().index > at_start);
    // 64 KiB are always enough for one.
    assert!(most < 56 << 10, "{most} bytes were changed");
}

/// A start after that has nothing to apply, and the memory of the pages is free.
#[test]
fn a_load_that_ceases_is_followed_by_a_checkpoint() {
    let mut alone = Alone::start(Arc::new(SimDisk::new(1)), Path::new("/data")).unwrap();
    for number in 0..8 {
        alone.order(number, &put(number)).unwrap();
    }
    assert!(alone.core.db().durable().index < alone.core.applied(), "none was due yet");
    for _ in 0..8 {
        alone.happen(Event::Tick).unwrap();
    }
    assert_eq!(alone.core.db().durable().index, alone.core.applied());
    assert_eq!(alone.core.db().dirty_bytes(), 0);
}

/// The power fails at each step of a node that begins new rules. Whatever is left of its files is
/// whole for the new program; and the old one, which does not look for such an entry in the log,
/// is kept away from it by the database.
#[test]
fn new_rules_begin_whole_or_not_at_all() {
    let dir = Path::new("/data");
    let old = SimDisk::new(1);
    let mut alone = Alone::start_as(Rules::FIRST, Arc::new(old.clone()), dir, 8 << 10).unwrap();
    for key in 0..40 {
        alone.order(key, &put(key)).unwrap();
    }
    assert_eq!(alone.core.db().promised(), Rules::FIRST);
    drop(alone);
    let (mut begun, mut not_begun) = (0, 0);
    for ops in 0.. {
        let disk = old.image(Survival::All);
        disk.stop_after(ops);
        let ended = Alone::start(Arc::new(disk.clone()), dir).is_ok();
        for crashed in disk.images(24, ops) {
            let file = dir.join("db.mmapd");
            let identity = Identity { cluster: ClusterId(7), node: NodeId(1), incarnation: 3 };
            let options = open_options(dir);
            let db = Db::open(Arc::new(crashed.image(Survival::All)), options.db, identity);
            let promised = db.unwrap_or_else(|why| panic!("{}: {why}", file.display())).promised();
            let log_disk = Arc::new(crashed.image(Survival::All));
            let (log, _) = Log::open(log_disk, options.log, NodeId(1), || identity).unwrap();
            if log.rules().is_empty() {
                not_begun += 1;
            } else {
                begun += 1;
                assert_eq!(promised, RULES, "after {ops} operations the old program would start");
            }
            let again = Alone::start(Arc::new(crashed), dir).unwrap();
            assert_eq!((View::new(again.core.published().snapshot()).keys(), ops), (40, ops));
            assert_eq!(again.core.db().state().rules, RULES);
        }
        if ended {
            break;
        }
    }
    assert!(begun > 20 && not_begun > 20, "{begun} and {not_begun}");
}

/// What the victim does, up to `say`ing so: writes, replacements, deletes, a compaction.
fn orders() -> Vec<(u64, Option<Order>)> {
    let put = |number: u64| Order::Put {
        key: Bytes::from(format!("k{}", number % 23)),
        value: Bytes::from(vec![b'a' + u8::try_from(number % 26).unwrap(); 40 + 37 * 7]),
        content_type: number.to_string(),
        lifetime: Lifetime::Endless,
        conditions: Conditions::default(),
        prev: false,
    };
    let delete = |number: u64| Order::Delete {
        key: Bytes::from(format!("k{}", number % 23)),
        conditions: Conditions::default(),
        prev: false,
    };
    (1..=150)
        .map(|number| match number {
            120 => (number, None),
            _ if number % 9 == 0 => (number, Some(delete(number))),
            _ => (number, Some(put(number))),
        })
        .collect()
}

#[test]
#[ignore = "not a test: the child process that another test kills"]
fn victim() {
    let text = std::env::var(VICTIM).expect("set by the parent");
    let mut words = text.split(' ');
    let mut word = || words.next().expect("three words");
    let (dir, left, moment) = (PathBuf::from(word()), word().parse().unwrap(), word());
    let moment = match moment {
        "Before" => Moment::Before,
        "Within" => Moment::Within,
        _ => Moment::After,
    };
    let fuse = Arc::new(Fuse { left: AtomicU64::new(left), moment });
    let disk = Arc::new(HookedDisk::new(LinuxDisk::new(None), fuse));
    let mut alone = Alone::start(disk, &dir).unwrap();
    let mut out = std::io::stdout();
    for (number, order) in orders() {
        match order {
            Some(order) => {
                let answer = alone.order(number, &order).unwrap();
                assert!(matches!(answer, Answer::Write { result: Ok(_), .. }), "{answer:?}");
            }
            None => alone.happen(Event::Defragment(number)).unwrap(),
        }
        // One write to a pipe: whole or not at all.
        out.write_all(format!("acknowledged {number}\n").as_bytes()).unwrap();
        out.flush().unwrap();
    }
    alone.core.stop().unwrap();
    out.write_all(b"done\n").unwrap();
}

/// Runs the victim; the last order that it acknowledged, and whether it came to its end.
fn run_victim(dir: &Path, left: u64, moment: Moment) -> (u64, bool) {
    let mut child = isolated(std::env::current_exe().unwrap())
        .args(["--exact", "disks::faults::victim", "--ignored", "--nocapture", "--test-threads=1"])
        .env(VICTIM, format!("{} {left} {moment:?}", dir.display()))
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let (mut last, mut done) = (0, false);
    for line in BufReader::new(child.stdout.take().unwrap()).lines() {
        let line = line.unwrap();
        if let Some((_, number)) = line.split_once("acknowledged ") {
            last = number.trim().parse().unwrap();
        }
        done |= line.contains("done");
    }
    let status = child.wait().unwrap();
    assert!(done || !status.success(), "it is killed, or it ends");
    (last, done)
}

/// The keys after the first `count` orders.
fn model(count: u64) -> BTreeMap<Vec<u8>, String> {
    let mut keys = BTreeMap::new();
    for (number, order) in orders() {
        if number > count {
            break;
        }
        match order {
            Some(Order::Put { key, content_type, .. }) => {
                keys.insert(key.to_vec(), content_type);
            }
            Some(Order::Delete { key, .. }) => {
                keys.remove(&key[..]);
            }
            Some(_) | None => {}
        }
    }
    keys
}

fn found(view: &View) -> BTreeMap<Vec<u8>, String> {
    let mut keys = BTreeMap::new();
    view.scan(&state::Range::prefix(b""), |item| {
        keys.insert(item.key.to_vec(), item.record.content_type.to_owned());
        true
    })
    .unwrap();
    keys
}

/// What is left of a killed node holds all that it acknowledged, and goes on.
fn judge(dir: &Path, acknowledged: u64, what: &str) {
    let disk: Arc<dyn Disk> = Arc::new(LinuxDisk::new(None));
    let mut alone = Alone::start(disk, dir).unwrap_or_else(|error| panic!("{what}: {error}"));
    let keys = found(&View::new(alone.core.published().snapshot()));
    // The order that was under way may have been carried out, or not.
    let allowed = [model(acknowledged), model(acknowledged + 1)];
    assert!(allowed.contains(&keys), "{what}: after {acknowledged} orders there is {keys:?}");
    alone.core.db().check().unwrap_or_else(|error| panic!("{what}: {error}"));
    let again = Order::Delete {
        key: Bytes::from_static(b"k1"),
        conditions: Conditions::default(),
        prev: false,
    };
    let answer = alone.order(9999, &again).unwrap();
    assert!(
        matches!(answer, Answer::Write { result: Ok(Applied::Deleted { .. }), .. }),
        "{what}: {answer:?}"
    );
}

#[test]
fn killed_around_every_operation_a_node_loses_nothing() {
    let root = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let next = AtomicU64::new(0);
    let ends = Mutex::new(BTreeSet::new());
    let kills = AtomicU64::new(0);
    let worker = || {
        loop {
            // All three moments of each of the first operations, which make the files; then
            // one of the three in turn.
            let number = next.fetch_add(1, Ordering::SeqCst);
            let moments = [Moment::Before, Moment::Within, Moment::After];
            let turn = usize::try_from(number % 3).unwrap();
            let moments = if number < 60 { &moments[..] } else { &moments[turn..=turn] };
            for &moment in moments {
                let what = format!("killed {moment:?} operation {number}");
                let dir = root.path().join(format!("{number}-{moment:?}"));
                fs::create_dir(&dir).unwrap();
                let (acknowledged, done) = run_victim(&dir, number, moment);
                judge(&dir, acknowledged, &what);
                fs::remove_dir_all(&dir).unwrap();
                if done {
                    return;
                }
                ends.lock().unwrap().insert(acknowledged);
                kills.fetch_add(1, Ordering::SeqCst);
            }
        }
    };
    thread::scope(|scope| {
        let other = scope.spawn(worker);
        worker();
        other.join().unwrap();
    });
    let (kills, ends) = (kills.into_inner(), ends.into_inner().unwrap());
    println!("{kills} kills, after {} different orders", ends.len());
    assert!(kills > 300 && ends.len() > 120, "the whole run was covered: {kills}, {ends:?}");
}

/// Runs a command of the system; what it wrote.
pub(crate) fn system(words: &[&str]) -> Result<String, String> {
    let output = isolated(words[0]).args(&words[1..]).output();
    let output = output.map_err(|error| format!("{}: {error}", words[0]))?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        return Err(format!("{}: {said}", words.join(" ")));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Mounts and loop devices, undone in the opposite order.
#[derive(Default)]
pub(crate) struct Undo(Vec<Vec<String>>);

impl Undo {
    fn later(&mut self, words: &[&str]) {
        self.0.push(words.iter().map(|&word| word.to_owned()).collect());
    }
}

impl Drop for Undo {
    fn drop(&mut self) {
        for words in self.0.iter().rev() {
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            if let Err(why) = system(&words) {
                eprintln!("left behind: {why}");
            }
        }
    }
}

pub(crate) fn bind(volume: &Path, at: &Path, undo: &mut Undo) -> Result<(), String> {
    let at = at.to_str().unwrap();
    system(&["mount", "--bind", volume.to_str().unwrap(), at])?;
    undo.later(&["umount", "--lazy", at]);
    Ok(())
}

pub(crate) fn tmpfs(at: &Path, size: &str, undo: &mut Undo) -> Result<(), String> {
    fs::create_dir_all(at).map_err(|error| error.to_string())?;
    let path = at.to_str().unwrap();
    system(&["mount", "-t", "tmpfs", "-o", &format!("size={size}"), "mmapd-test", path])?;
    undo.later(&["umount", path]);
    Ok(())
}

/// Mounts a new file system of `bytes` at `at`. Its image is a file beside that directory.
pub(crate) fn mount_image(
    file_system: &str,
    at: &Path,
    bytes: u64,
    undo: &mut Undo,
) -> Result<(), String> {
    let image = at.with_extension("image");
    fs::File::create(&image).and_then(|file| file.set_len(bytes)).unwrap();
    fs::create_dir(at).unwrap();
    let (image, at) = (image.to_str().unwrap(), at.to_str().unwrap());
    system(&[&format!("mkfs.{file_system}"), "-q", image])?;
    system(&["mount", "-o", "loop", image, at])
        .map_err(|why| format!("the kernel does not mount {file_system}: {why}"))?;
    undo.later(&["umount", "--lazy", at]);
    Ok(())
}

/// A node on port 0 of its own in `dir`, with small files.
pub(crate) fn node_in(dir: &Path) -> Node {
    let port = free_port();
    let listen = format!("127.0.0.1:{port}");
    fs::create_dir_all(dir).unwrap();
    let text = "[storage]\nsegment = \"256KiB\"\ncheckpoint_log = \"512KiB\"\n\
                checkpoint_interval = \"200ms\"\nlog_retain = \"256KiB\"\n";
    fs::write(dir.join("node.toml"), text).unwrap();
    let args = ["--config", "node.toml", "--db", "db.mmapd", "--log", "log", "--listen", &listen];
    Node::new(1, port, dir, &args)
}

/// Puts some values while all is well.
pub(crate) fn put_some(client: &mut Client) -> BTreeMap<String, String> {
    let mut kept = BTreeMap::new();
    for number in 0..40 {
        let (key, value) = (format!("before-{number}"), "y".repeat(2000));
        assert!(client.put(&key, &value).unwrap().status < 300);
        kept.insert(key, value);
    }
    kept
}

/// Puts values until one is refused or the node is gone; adds what was acknowledged.
pub(crate) fn put_until_refused(
    client: &mut Client,
    size: usize,
    limit: u64,
    kept: &mut BTreeMap<String, String>,
) -> Option<u16> {
    for number in 0..limit {
        let key = format!("{size}-{}", kept.len());
        let value = format!("{number}.{}", "x".repeat(size));
        match client.put(&key, &value) {
            Ok(reply) if matches!(reply.status, 200 | 201) => {
                kept.insert(key, value);
            }
            Ok(reply) => return Some(reply.status),
            Err(_) => return None,
        }
    }
    panic!("{limit} values of {size} bytes were taken");
}

pub(crate) fn all_there(client: &mut Client, kept: &BTreeMap<String, String>) {
    for (key, value) in kept {
        let reply = client.read(key).expect("an answer");
        assert_eq!((reply.status, reply.text() == *value), (200, true), "{key}");
    }
}

/// Fills a file system to the last byte with a file that has nothing to do with us.
pub(crate) fn fill(path: &Path) {
    let mut file = fs::File::create(path).unwrap();
    for size in [1 << 20, 4096, 512, 1] {
        while file.write_all(&vec![0x55; size]).is_ok() {}
    }
}

/// The device under the file system stops taking writes: syncs fail, and the page cache goes on
/// to show what is on no disk.
#[test]
fn a_device_that_refuses_writes_ends_the_node_and_its_cache_is_not_believed() {
    let root = tempfile::tempdir().unwrap();
    let mut undo = Undo::default();
    let (below, above) = (root.path().join("below"), root.path().join("above"));
    let device = (|| {
        tmpfs(&below, "48m", &mut undo)?;
        let disk = below.join("disk");
        fs::File::create(&disk).and_then(|file| file.set_len(256 << 20)).unwrap();
        let device = system(&["losetup", "--find", "--show", disk.to_str().unwrap()])?;
        undo.later(&["losetup", "--detach", &device]);
        system(&["mkfs.ext4", "-q", "-E", "lazy_itable_init=1", "-J", "size=4", &device])?;
        fs::create_dir(&above).unwrap();
        system(&["mount", &device, above.to_str().unwrap()])?;
        undo.later(&["umount", "--lazy", above.to_str().unwrap()]);
        Ok(())
    })();
    let Some(()) = require("loop", device) else { return };
    let mut node = node_in(&above.join("node"));
    node.start();
    let mut client = node.client();
    let mut kept = put_some(&mut client);
    fill(&below.join("filler"));
    let refused = put_until_refused(&mut client, 3000, 20_000, &mut kept);
    println!("{} writes were acknowledged, then {refused:?}", kept.len());
    assert_eq!(node.exit_code(), Some(74), "{}", node.log_tail());
    assert!(node.log_tail().contains("failed"), "{}", node.log_tail());
    fs::remove_file(below.join("filler")).unwrap();
    // The file system may have made itself read-only; what it holds is what counts.
    let (mounted, device) = (above.to_str().unwrap(), undo.0[1][2].clone());
    system(&["umount", mounted]).unwrap();
    // A mount namespace that another test created meanwhile has a copy of the mount, which would
    // keep the failed file system open. Removing the mount point detaches all copies.
    fs::remove_dir(&above).and_then(|()| fs::create_dir(&above)).unwrap();
    drop(system(&["e2fsck", "-p", &device]));
    system(&["mount", &device, mounted]).unwrap();
    node.start();
    all_there(&mut node.client(), &kept);
    assert!(node.client().put("after", "z").unwrap().status < 300);
    node.kill();
}

/// A node whose database, `db.mmapd`, has 400 keys on the disk. It was started again since then.
fn with_keys(root: &Path) -> Node {
    let mut node = node_in(&root.join("node"));
    node.start();
    let mut client = node.client();
    for number in 0..400 {
        let value = if number == 399 { "z" } else { "v" }.repeat(900);
        assert!(client.put(&format!("k{number}"), value).unwrap().status < 300);
    }
    let path = node.dir.join("db.mmapd");
    // Freed pages hold copies of earlier values, so only the last value proves this. A node that
    // replayed entries would read pages before the tests cut the file.
    wait("a checkpoint holds all of it", || {
        let bytes = fs::read(&path).ok()?;
        bytes.windows(900).any(|window| window == [b'z'; 900]).then_some(())
    });
    node.stop();
    node.start();
    node
}

fn cut(node: &Node) {
    let db = fs::OpenOptions::new().write(true).open(node.dir.join("db.mmapd")).unwrap();
    db.set_len(128 << 10).unwrap();
}

/// Somebody cuts a file under a running node: the read that misses a page it has seen before ends
/// it, and says where.
#[test]
fn a_page_that_is_gone_ends_the_node_and_is_named() {
    let root = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut node = with_keys(root.path());
    let mut client = node.client();
    assert!((0..400).all(|number| client.read(&format!("k{number}")).unwrap().status == 200));
    cut(&node);
    let gone = (0..400).any(|number| client.read(&format!("k{number}")).is_err());
    assert!(gone, "some key lay behind the cut");
    assert_eq!(node.exit_code(), Some(74), "{}", node.log_tail());
    let tail = node.log_tail();
    let line = tail.lines().find(|line| line.contains("SIGBUS")).unwrap_or_default();
    assert!(line.contains("reading db.mmapd at byte "), "{tail}");
    let number = line.split("at byte ").nth(1).and_then(|rest| rest.split(' ').next());
    let offset: u64 = number.unwrap().parse().unwrap();
    assert!(offset >= 128 << 10, "{line}");
}

/// The kernel cannot deliver pages that the node has not read yet, as in bad sectors. Each read of
/// them is refused, again and again, and the node goes on.
#[test]
fn an_unreadable_page_is_damaged_and_ends_nothing() {
    let root = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut node = with_keys(root.path());
    cut(&node);
    let mut client = node.client();
    for _ in 0..2 {
        let read = |number| client.read(&format!("k{number}")).expect("an answer").status;
        let statuses: Vec<u16> = (0..400).map(read).collect();
        assert!(statuses.contains(&500), "some key lay behind the cut");
        assert!(statuses.iter().all(|status| [200, 500].contains(status)), "{statuses:?}");
    }
    wait("it raises the alarm", || {
        let alarms = node.status()?["alarms"].to_string();
        alarms.contains("database-damaged").then_some(())
    });
    assert!(node.exited().is_none(), "{}", node.log_tail());
}

/// ext4 with `data=journal` takes the flag for direct reads and reads from the cache all the same.
#[test]
fn a_scrub_says_when_it_cannot_read_past_the_cache() {
    for (options, is_cached) in [("loop,data=ordered", false), ("loop,data=journal", true)] {
        let root = tempfile::tempdir().unwrap();
        let mut undo = Undo::default();
        let path = |name: &str| root.path().join(name).to_str().unwrap().to_owned();
        let (image, at) = (path("image"), path("mounted"));
        fs::create_dir(&at).unwrap();
        fs::File::create(&image).and_then(|file| file.set_len(128 << 20)).unwrap();
        let mounted = system(&["mkfs.ext4", "-q", &image])
            .and_then(|_| system(&["mount", "-o", options, &image, &at]));
        let Some(_) = require("loop", mounted) else { return };
        undo.later(&["umount", &at]);
        let mut node = node_in(&Path::new(&at).join("node"));
        node.start();
        put_some(&mut node.client());
        let reply = node.client().ask("POST", "/v1/admin/scrub", &[], b"").unwrap();
        assert_eq!(reply.json()["cached"], is_cached, "{options}: {}", reply.text());
        node.kill();
    }
}

/// The data folder is a volume in an image that nobody can write to, as in many containers.
#[test]
fn a_folder_on_squashfs_need_not_be_synced() {
    let root = tempfile::tempdir().unwrap();
    let mut undo = Undo::default();
    let path = |name: &str| root.path().join(name).to_str().unwrap().to_owned();
    let (content, image, at) = (path("content"), path("image"), path("root"));
    fs::create_dir_all(root.path().join("content/data")).unwrap();
    fs::create_dir(&at).unwrap();
    let mounted = system(&["mksquashfs", &content, &image, "-quiet"])
        .and_then(|_| system(&["mount", "-o", "loop", &image, &at]))
        .and_then(|_| {
            undo.later(&["umount", &at]);
            tmpfs(&Path::new(&at).join("data"), "80m", &mut undo)
        });
    let Some(_) = require("squashfs", mounted) else { return };
    let (port, data) = (free_port(), format!("{at}/data"));
    let (db, log) = (format!("{data}/db"), format!("{data}/log"));
    let listen = format!("127.0.0.1:{port}");
    let args = ["--db", &db, "--log", &log, "--listen", &listen];
    let mut node = Node::new(1, port, &root.path().join("home"), &args);
    node.start();
    assert!(node.client().put("k", "v").unwrap().status < 300);
    node.kill();
}

/// A damaged image of squashfs answers reads of a file as a bad sector does.
#[test]
fn a_log_in_bad_sectors_can_be_checked() {
    let root = tempfile::tempdir().unwrap();
    let mut undo = Undo::default();
    let mut node = node_in(&root.path().join("node"));
    node.start();
    put_some(&mut node.client());
    node.stop();
    let path = |name: &str| root.path().join(name).to_str().unwrap().to_owned();
    let (log, image, at) = (path("node/log"), path("image"), path("mounted"));
    fs::create_dir(&at).unwrap();
    let mounted = system(&["mksquashfs", &log, &image, "-quiet"]).and_then(|_| {
        // Behind its header lies what the first file holds.
        let file = fs::OpenOptions::new().write(true).open(&image).unwrap();
        std::os::unix::fs::FileExt::write_all_at(&file, &[0x5a; 64], 200).unwrap();
        system(&["mount", "-o", "loop", &image, &at])
    });
    let Some(_) = require("squashfs", mounted) else { return };
    undo.later(&["umount", &at]);
    let segments = fs::read_dir(&at).unwrap().map(|entry| entry.unwrap().path());
    assert!(segments.into_iter().any(|file| fs::read(file).is_err()), "one cannot be read");
    let mut check = isolated(MMAPD);
    let output = check.args(["check", &path("node/db.mmapd"), &at]).output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    assert_eq!(output.status.code(), Some(65), "{said}");
}
