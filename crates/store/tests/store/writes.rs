//! What the store asks of the disk: a checkpoint writes each page once and in few writes, and the
//! log reads nothing to append.

use std::fs::{self, File};
use std::sync::{Arc, Mutex};

use raft::message::IoToken;
use raft::types::{EntryKind, Index, LogId, NodeId, Term};
use rustix::fs::{Advice, fadvise};
use store::disk::LinuxDisk;
use store::disk::map::PAGE;
use store::disk::throttle::Unthrottled;
use store::{Db, Identity, Log, LogOptions, StoreError, Tree};
use testing::{CarryOut, Hook, HookedDisk, Op, Rng, SimDisk, empty_db_on};

const KEYS: u64 = 20_000;

/// The length of each write.
#[derive(Debug, Default)]
struct Writes(Mutex<Vec<u64>>);

impl Hook for Writes {
    fn handle(&self, op: Op, carry_out: CarryOut<'_>) -> Result<(), StoreError> {
        if let Op::Write(_, _, bytes) = &op {
            self.0.lock().unwrap().push(bytes.len() as u64);
        }
        carry_out(&op)
    }
}

fn put(db: &mut Db, keys: impl Iterator<Item = u64>) {
    let mut txn = db.begin();
    for key in keys {
        txn.put(Tree::Kv, format!("{key:08}").as_bytes(), &[7; 200]).unwrap();
    }
    txn.commit().unwrap();
}

fn checkpoint(db: &mut Db, writes: &Writes) -> Vec<u64> {
    writes.0.lock().unwrap().clear();
    assert!(testing::checkpoint(db));
    writes.0.lock().unwrap().clone()
}

fn filled() -> (Db, Arc<Writes>) {
    let writes = Arc::<Writes>::default();
    let disk = Arc::new(HookedDisk::new(SimDisk::new(1), writes.clone()));
    let mut db = empty_db_on(disk);
    put(&mut db, 0..KEYS);
    (db, writes)
}

#[test]
fn a_file_that_grows_gets_no_zeros_where_pages_go() {
    let (mut db, writes) = filled();
    let written: u64 = checkpoint(&mut db, &writes).iter().sum();
    assert!(db.size_bytes() > 4 << 20);
    assert!(written <= db.size_bytes() + PAGE as u64, "{written} for {}", db.size_bytes());
    db.check().unwrap();
}

#[test]
fn pages_that_many_batches_changed_lie_together() {
    let ((mut db, writes), mut rng) = (filled(), Rng::new(1));
    for _ in 0..6 {
        for _ in 0..300 {
            put(&mut db, (0..8).map(|_| rng.below(KEYS)));
        }
        let pages = db.dirty_bytes() / PAGE as u64;
        let count = checkpoint(&mut db, &writes).len() as u64;
        assert!(count * 3 < pages, "{count} writes for {pages} pages");
    }
    db.check().unwrap();
}

/// Bytes that the disk has read for this thread. `None`: the kernel does not count them.
fn bytes_read() -> Option<u64> {
    let counts = fs::read_to_string("/proc/thread-self/io").ok()?;
    counts.lines().find_map(|line| line.strip_prefix("read_bytes: "))?.parse().ok()
}

#[test]
fn appends_do_not_read_from_the_disk_even_if_the_cache_lost_the_zeros() {
    const SEGMENT: u64 = 1 << 20;
    // The usual place for temporary files may have no disk.
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let options =
        LogOptions { dir: dir.path().to_owned(), segment_bytes: SEGMENT, repairable: false };
    let identity = Identity { cluster: 1, node: NodeId(1), incarnation: 1 };
    let disk = Arc::new(LinuxDisk::new(None));
    let (mut log, _) = Log::open(disk, options, identity.node, || identity).unwrap();
    let mut appends_that_read = 0;
    for index in 1..=3 * SEGMENT / 3000 {
        if let Some(job) = log.spare_wanted() {
            log.spare_ready(job.run(&Unthrottled).unwrap());
            for file in fs::read_dir(dir.path()).unwrap() {
                let file = File::open(file.unwrap().path()).unwrap();
                fadvise(file, 0, None, Advice::DontNeed).unwrap();
            }
        }
        let id = LogId { term: Term(1), index: Index(index) };
        log.stage_own(id, EntryKind::Command, &[7; 3000], 0);
        let before = bytes_read();
        let job = log.write(IoToken(index)).unwrap().unwrap();
        appends_that_read += u32::from(bytes_read() > before);
        log.synced(job.run().unwrap());
    }
    // Only a page that was begun before it left the cache is read. The log has 768 pages.
    assert!(appends_that_read < 30, "{appends_that_read}");
}
