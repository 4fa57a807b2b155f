//! Throttles checkpoints and defragmentation in favour of log syncs, and handles a full disk.
//!
//! A reserve file (`store::Reserve`) sets space aside. The first writer that finds the disk full
//! releases it. Writes that need more space are then rejected until the reserve can be recreated.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, TryLockError};
use std::time::{Duration, Instant};

use tokio::sync::watch;

use crate::tasks;
use store::disk::throttle::SYNC_EVERY;
use store::{Reserve, Throttle};

/// How long the log counts as busy after a sync.
const BUSY: Duration = Duration::from_millis(100);
/// A background job syncs after this multiple of the log's last batch size. Small batches mean that
/// clients are not queueing and would notice a long sync. Large batches mean high load or a slow
/// disk, where fewer syncs matter more.
const BATCHES: u64 = 64;
/// The fewest bytes between two syncs.
const SYNC_EVERY_MIN: u64 = SYNC_EVERY / 4;
/// Bytes between the syncs of a late checkpoint, when throughput matters more than latency.
const SYNC_EVERY_LATE: u64 = 8 * SYNC_EVERY;
/// Bytes between the syncs of a received snapshot. It bounds the dirty pages in the page cache.
const SYNC_EVERY_RECEIVED: u64 = 8 << 20;
/// Maximum pause between the writes of a background job.
const REST_MAX: Duration = Duration::from_millis(100);
/// How often a writer tries again when the disk is full.
const RETRY: Duration = Duration::from_millis(500);
/// Interval between attempts to recreate the reserve.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A database file that cannot grow still accepts new keys while 1/`FREE_PART` of its pages are
/// free.
const FREE_PART: u64 = 4;

/// Disk activity and free space, shared by the node's threads.
#[derive(Debug)]
pub(crate) struct DiskThrottle {
    start: Instant,
    /// Microseconds from `start` to the end of the last sync of the log; 0 before the first one.
    log_synced_us: AtomicU64,
    /// Bytes of that sync.
    log_synced_bytes: AtomicU64,
    /// A checkpoint is waiting for disk space.
    no_space: AtomicBool,
    /// There was no space to prepare the next segment of the log.
    no_spare: AtomicBool,
    /// There was no space for a snapshot that the leader sent.
    no_snapshot: AtomicBool,
    /// The core waits for disk space, usually to continue the log.
    core_waits: AtomicBool,
    /// Locked while the file and the next two flags change, so that they agree.
    reserve: Option<Mutex<Reserve>>,
    /// The reserve file is allocated.
    has_reserve: AtomicBool,
    /// The reserve was released or could not be allocated.
    no_reserve: AtomicBool,
    /// This node leads although its disk is full, because no other node can take over.
    must_lead: AtomicBool,
    ending: Mutex<bool>,
    ended: Condvar,
}

impl DiskThrottle {
    pub(crate) fn new(reserve: Option<Reserve>) -> Self {
        Self {
            start: Instant::now(),
            log_synced_us: AtomicU64::new(0),
            log_synced_bytes: AtomicU64::new(0),
            no_space: AtomicBool::new(false),
            no_spare: AtomicBool::new(false),
            no_snapshot: AtomicBool::new(false),
            core_waits: AtomicBool::new(false),
            reserve: reserve.map(Mutex::new),
            has_reserve: AtomicBool::new(false),
            no_reserve: AtomicBool::new(false),
            must_lead: AtomicBool::new(false),
            ending: Mutex::new(false),
            ended: Condvar::new(),
        }
    }

    /// Records a completed log sync.
    pub(crate) fn log_synced(&self, bytes: u64) {
        self.log_synced_bytes.store(bytes, Ordering::Relaxed);
        let us = u64::try_from(self.start.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.log_synced_us.store(us.max(1), Ordering::Relaxed);
    }

    fn log_is_busy(&self) -> bool {
        let last = self.log_synced_us.load(Ordering::Relaxed);
        last > 0 && self.start.elapsed() < Duration::from_micros(last) + BUSY
    }

    /// Is the disk too full for a checkpoint, the log, a snapshot of the leader or the reserve?
    pub(crate) fn no_space(&self) -> bool {
        let all =
            [&self.no_space, &self.no_spare, &self.no_snapshot, &self.core_waits, &self.no_reserve];
        all.iter().any(|lacks| lacks.load(Ordering::Relaxed))
    }

    /// Records whether there was space for a snapshot, or that none is needed any more.
    pub(crate) fn snapshot(&self, has_space: bool) {
        note(
            &self.no_snapshot,
            has_space,
            "no longer waiting for disk space for the leader's snapshot",
            "the disk is full: no space for the leader's snapshot",
        );
    }

    /// Whether a writer is blocked even though the reserve is used up. Then not even a deletion can
    /// be made durable.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.checkpoint_waits() || self.core_waits.load(Ordering::Relaxed)
    }

    pub(crate) fn checkpoint_waits(&self) -> bool {
        self.no_space.load(Ordering::Relaxed)
    }

    /// Whether to reject writes that need space. `size` and `live` are the database file's total
    /// and used bytes, because its free pages count as free space.
    pub(crate) fn refuses_growth(&self, size: u64, live: u64) -> bool {
        let has_pages = size.saturating_sub(live) >= size / FREE_PART;
        let lacks_pages = self.no_reserve.load(Ordering::Relaxed) && !has_pages;
        lacks_pages || self.no_spare.load(Ordering::Relaxed) || self.is_exhausted()
    }

    /// Whether this node remains leader with a full disk. While false, another node may still take
    /// over.
    pub(crate) fn must_lead(&self) -> bool {
        self.must_lead.load(Ordering::Relaxed)
    }

    pub(crate) fn lead_although_full(&self, must: bool) {
        self.must_lead.store(must, Ordering::Relaxed);
    }

    /// Records whether the core had space for its writes. Releases the reserve when it begins to wait.
    ///
    /// An allocation of the reserve can take seconds, which the core must not wait for. The allocating
    /// thread then releases the reserve: see [`Self::allocate_reserve`].
    pub(crate) fn core_writes(&self, has_space: bool) {
        let begins_to_wait = !has_space && !self.core_waits.load(Ordering::Relaxed);
        note(
            &self.core_waits,
            has_space,
            "disk space is available again: resuming writes",
            "the disk is full: writes wait for space",
        );
        if begins_to_wait && let Some(reserve) = &self.reserve {
            fence(Ordering::SeqCst);
            match reserve.try_lock() {
                Ok(reserve) => self.release_reserve(&reserve),
                Err(TryLockError::Poisoned(error)) => self.release_reserve(&error.into_inner()),
                Err(TryLockError::WouldBlock) => false,
            };
        }
    }

    /// Recreates the reserve whenever it is missing and there is space, and extends it as checkpoints
    /// grow. Runs until shutdown.
    pub(crate) async fn keep_reserve(
        self: Arc<Self>,
        checkpoint_bytes: impl Fn() -> u64,
        mut stopping: watch::Receiver<bool>,
    ) {
        let mut due = tokio::time::interval(CHECK_INTERVAL);
        let mut extended_to = 0;
        loop {
            tokio::select! {
                _ = due.tick() => {}
                _ = stopping.wait_for(|stopping| *stopping) => return,
            }
            let (throttle, len) = (Arc::clone(&self), Reserve::extension_for(checkpoint_bytes()));
            if !self.has_reserve.load(Ordering::Relaxed) {
                extended_to = 0;
                if tasks::spawn_blocking(move || throttle.hold_reserve()).await.is_err() {
                    return;
                }
            } else if len > extended_to {
                let extend = move || throttle.extend_reserve(len);
                if tasks::spawn_blocking(extend).await.unwrap_or(false) {
                    extended_to = len;
                }
            }
        }
    }

    fn lock_reserve(&self) -> Option<MutexGuard<'_, Reserve>> {
        Some(self.reserve.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Runs `allocate` under the lock. If the core waits for space afterwards, it may have found the lock
    /// taken. On a copy-on-write file system, its own attempt to remove the file may also have failed.
    fn allocate_reserve(&self, allocate: impl FnOnce(&Reserve) -> bool) -> bool {
        let is_allocated = self.lock_reserve().is_some_and(|reserve| allocate(&reserve));
        // Either this thread sees the core's flag, or the core finds the lock free.
        fence(Ordering::SeqCst);
        if self.core_waits.load(Ordering::Relaxed) {
            self.use_reserve();
            return false;
        }
        is_allocated
    }

    fn extend_reserve(&self, len: u64) -> bool {
        // Extending a released reserve would recreate it.
        self.allocate_reserve(|it| self.has_reserve.load(Ordering::Relaxed) && it.extend(len))
    }

    fn hold_reserve(&self) {
        self.allocate_reserve(|reserve| {
            // A blocked checkpoint or log write takes priority.
            let is_held = !self.is_exhausted()
                && reserve.hold().unwrap_or_else(|error| {
                    telemetry::log!(WARN, %error, "cannot reserve emergency disk space");
                    true
                });
            self.has_reserve.store(is_held, Ordering::Relaxed);
            note(
                &self.no_reserve,
                is_held,
                "disk space is available again",
                "the disk is nearly full",
            );
            is_held
        });
    }

    /// The caller holds the lock of `reserve`. Returns `false` if there was no file to remove.
    fn release_reserve(&self, reserve: &Reserve) -> bool {
        self.has_reserve.store(false, Ordering::Relaxed);
        // Try even if this process has not allocated the reserve: an earlier one may have left it.
        let given_up = reserve.give_up().unwrap_or_else(|error| {
            telemetry::log!(ERROR, %error, "the reserved space cannot be used");
            false
        });
        if given_up {
            self.no_reserve.store(true, Ordering::Relaxed);
            telemetry::log!(ERROR, "the disk is full: using the reserved space");
        }
        given_up
    }

    /// Records whether there was space for the next segment of the log. Without it, the log
    /// continues in the open segment, and then in the space of the reserve.
    pub(crate) fn spare(&self, is_made: bool) {
        note(
            &self.no_spare,
            is_made,
            "disk space for the log is available again",
            "the disk is full: no space for the next log segment",
        );
    }

    /// Interrupts all sleeps for shutdown.
    pub(crate) fn end(&self) {
        *self.ending.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.ended.notify_all();
    }

    /// Sleeps for `time`. Returns `false` early on shutdown.
    pub(crate) fn sleep(&self, time: Duration) -> bool {
        let ending = self.ending.lock().unwrap_or_else(PoisonError::into_inner);
        let slept = self.ended.wait_timeout_while(ending, time, |ending| !*ending);
        !*slept.unwrap_or_else(PoisonError::into_inner).0
    }
}

/// Updates an out-of-space flag and logs transitions.
fn note(lacks: &AtomicBool, has_space: bool, again: &str, full: &str) {
    if lacks.swap(!has_space, Ordering::Relaxed) == has_space {
        if has_space {
            telemetry::log!(INFO, "{again}");
        } else {
            telemetry::log!(ERROR, "{full}");
        }
    }
}

/// Bytes a background job writes between syncs, scaled to the log's batch size.
fn piece_beside(batch: u64) -> u64 {
    let piece = batch.saturating_mul(BATCHES).clamp(SYNC_EVERY_MIN, SYNC_EVERY);
    piece - piece % SYNC_EVERY_MIN
}

impl Throttle for DiskThrottle {
    /// Leaves half of the time to the log while it is in use.
    fn rest(&self, took: Duration) {
        if self.log_is_busy() {
            self.sleep(took.min(REST_MAX));
        }
    }

    fn sync_every(&self) -> u64 {
        if self.log_is_busy() {
            piece_beside(self.log_synced_bytes.load(Ordering::Relaxed))
        } else {
            u64::MAX
        }
    }

    fn use_reserve(&self) -> bool {
        self.lock_reserve().is_some_and(|reserve| self.release_reserve(&reserve))
    }

    fn wait_for_space(&self) -> bool {
        if !self.no_space.swap(true, Ordering::Relaxed) {
            telemetry::log!(ERROR, "the disk is full: the checkpoint waits for space");
        }
        self.sleep(RETRY)
    }

    fn has_space(&self) {
        if self.no_space.swap(false, Ordering::Relaxed) {
            telemetry::log!(INFO, "disk space is available again: resuming the checkpoint");
        }
    }

    fn is_ending(&self) -> bool {
        *self.ending.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Throttles checkpoints, unless one is so late that clients will soon block on it.
#[derive(Debug)]
pub(crate) struct CheckpointThrottle {
    disk: Arc<DiskThrottle>,
    /// Clients change pages faster than the running checkpoint writes them.
    is_late: AtomicBool,
}

impl CheckpointThrottle {
    pub(crate) fn new(disk: Arc<DiskThrottle>) -> Self {
        Self { disk, is_late: AtomicBool::new(false) }
    }

    pub(crate) fn set_late(&self, is_late: bool) {
        self.is_late.store(is_late, Ordering::Relaxed);
    }

    fn is_late(&self) -> bool {
        self.is_late.load(Ordering::Relaxed)
    }
}

impl Throttle for CheckpointThrottle {
    fn rest(&self, took: Duration) {
        if !self.is_late() {
            self.disk.rest(took);
        }
    }

    /// The log is also idle while clients wait for this checkpoint, and they continue only after a
    /// sync.
    fn sync_every(&self) -> u64 {
        if self.is_late() { SYNC_EVERY_LATE } else { self.disk.sync_every().min(SYNC_EVERY_LATE) }
    }

    fn use_reserve(&self) -> bool {
        self.disk.use_reserve()
    }

    fn wait_for_space(&self) -> bool {
        self.disk.wait_for_space()
    }

    fn has_space(&self) {
        self.disk.has_space();
    }

    fn is_ending(&self) -> bool {
        self.disk.is_ending()
    }
}

/// Paces the syncs of a received snapshot. It never rests, because this node serves nobody meanwhile.
/// On a full disk the transfer fails immediately and the sender retries.
#[derive(Debug)]
pub(crate) struct ReceiveThrottle(pub(crate) Arc<DiskThrottle>);

impl Throttle for ReceiveThrottle {
    fn rest(&self, _: Duration) {}

    fn sync_every(&self) -> u64 {
        SYNC_EVERY_RECEIVED
    }

    fn is_ending(&self) -> bool {
        self.0.is_ending()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Barrier;

    use super::*;
    use store::StoreError;
    use store::disk::throttle::Background;
    use store::disk::{Disk, FileKind, LinuxDisk, Region};

    #[test]
    fn pieces_follow_the_batches_of_the_log_in_whole_pages() {
        let pieces = [0, 300, 5000, 8192, u64::MAX].map(piece_beside);
        assert_eq!(pieces, [128, 128, 256, 512, 512].map(|kib| kib << 10));
        assert_eq!(DiskThrottle::new(None).sync_every(), u64::MAX, "the log is not in use");
    }

    /// Its log stays busy, however slow a test is.
    fn busy_disk() -> Arc<DiskThrottle> {
        let disk = DiskThrottle::new(None);
        disk.log_synced_us.store(u64::MAX, Ordering::Relaxed);
        Arc::new(disk)
    }

    #[test]
    fn jobs_rest_as_long_as_they_worked_beside_a_busy_log() {
        let (disk, took) = (busy_disk(), Duration::from_millis(5));
        let rest_of = |job: &dyn Throttle| {
            let start = Instant::now();
            job.rest(took);
            start.elapsed()
        };
        assert!(rest_of(&CheckpointThrottle::new(Arc::clone(&disk))) >= took);
        assert!(rest_of(&Background(&*disk)) >= took);
        disk.log_synced_bytes.store(SYNC_EVERY, Ordering::Relaxed);
        assert!(rest_of(&Background(&*disk)) >= 3 * took, "long pieces have longer rests");
    }

    #[test]
    fn a_late_checkpoint_takes_long_turns_and_does_not_rest() {
        let disk = busy_disk();
        let throttle = CheckpointThrottle::new(Arc::clone(&disk));
        assert_eq!(throttle.sync_every(), SYNC_EVERY_MIN);
        throttle.set_late(true);
        assert_eq!((throttle.sync_every(), disk.sync_every()), (SYNC_EVERY_LATE, SYNC_EVERY_MIN));
        let (rested, returned) = std::sync::mpsc::channel();
        let _ending = disk.ending.lock().expect("not poisoned");
        std::thread::spawn(move || {
            throttle.rest(REST_MAX);
            rested.send(())
        });
        returned.recv_timeout(Duration::from_mins(1)).expect("a rest would wait for the lock");
    }

    #[test]
    fn checkpoint_syncs_in_pieces_beside_an_idle_log() {
        let throttle = CheckpointThrottle::new(Arc::new(DiskThrottle::new(None)));
        for is_late in [false, true] {
            throttle.set_late(is_late);
            assert_eq!(throttle.sync_every(), SYNC_EVERY_LATE);
        }
    }

    fn with_reserve(path: &Path) -> DiskThrottle {
        DiskThrottle::new(Some(Reserve::new(Arc::new(LinuxDisk::new(None)), path.to_owned())))
    }

    /// At startup, the first checkpoint can release an earlier process's reserve while this process
    /// adopts it.
    #[test]
    fn flags_match_the_file_if_the_reserve_is_released_while_it_is_allocated() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("reserve");
        for _ in 0..200 {
            std::fs::write(&path, "").expect("a file");
            let (throttle, start) = (with_reserve(&path), Barrier::new(2));
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    start.wait();
                    throttle.hold_reserve();
                });
                start.wait();
                assert!(throttle.use_reserve());
            });
            assert_eq!(throttle.has_reserve.load(Ordering::Relaxed), path.exists());
            assert_eq!(throttle.no_space(), !path.exists());
        }
    }

    /// A disk on which an allocation reports its start, and then waits for the test.
    #[derive(Debug)]
    struct SlowDisk {
        disk: LinuxDisk,
        gate: Barrier,
    }

    type Stored<T> = Result<T, StoreError>;

    impl Disk for SlowDisk {
        fn occupy(&self, path: &Path, len: u64) -> Stored<()> {
            self.gate.wait();
            self.gate.wait();
            self.disk.occupy(path, len)
        }

        fn total_bytes(&self, _: &Path) -> Option<u64> {
            Some(1 << 20)
        }

        fn free_bytes(&self, _: &Path) -> Option<u64> {
            Some(1 << 20)
        }

        fn create(&self, path: &Path, kind: FileKind, len: u64) -> Stored<Box<dyn Region>> {
            self.disk.create(path, kind, len)
        }

        fn open(&self, path: &Path, kind: FileKind, len: u64) -> Stored<Option<Box<dyn Region>>> {
            self.disk.open(path, kind, len)
        }

        fn list(&self, dir: &Path) -> Stored<Vec<String>> {
            self.disk.list(dir)
        }

        fn make_dir(&self, dir: &Path) -> Stored<()> {
            self.disk.make_dir(dir)
        }

        fn rename(&self, from: &Path, to: &Path) -> Stored<()> {
            self.disk.rename(from, to)
        }

        fn remove(&self, path: &Path) -> Stored<()> {
            self.disk.remove(path)
        }

        fn sync_dir(&self, dir: &Path) -> Stored<()> {
            self.disk.sync_dir(dir)
        }

        fn lock(&self, path: &Path) -> Stored<Box<dyn Send + Sync>> {
            self.disk.lock(path)
        }
    }

    #[test]
    fn the_core_does_not_wait_for_an_allocation_of_the_reserve_and_still_gets_its_space() {
        let allocations: [fn(&DiskThrottle); 2] = [DiskThrottle::hold_reserve, |throttle| {
            throttle.has_reserve.store(true, Ordering::Relaxed);
            throttle.extend_reserve(4096);
        }];
        for allocate in allocations {
            let dir = tempfile::tempdir().expect("a directory");
            let path = dir.path().join("reserve");
            let disk = Arc::new(SlowDisk { disk: LinuxDisk::new(None), gate: Barrier::new(2) });
            let throttle = DiskThrottle::new(Some(Reserve::new(disk.clone(), path.clone())));
            let (step_ended, step) = std::sync::mpsc::channel();
            std::thread::scope(|scope| {
                scope.spawn(|| allocate(&throttle));
                disk.gate.wait();
                scope.spawn(|| {
                    throttle.core_writes(false);
                    step_ended.send(())
                });
                let step = step.recv_timeout(Duration::from_mins(1));
                disk.gate.wait();
                step.expect("the core does not wait for the allocation");
            });
            assert!(!path.exists() && !throttle.has_reserve.load(Ordering::Relaxed));
            assert!(throttle.no_reserve.load(Ordering::Relaxed));
        }
    }

    #[test]
    fn a_released_reserve_is_not_extended() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("reserve");
        let throttle = with_reserve(&path);
        throttle.hold_reserve();
        assert!(throttle.extend_reserve(4096) && throttle.use_reserve());
        assert!(!throttle.extend_reserve(4096) && !path.exists());
    }

    #[test]
    fn the_end_ends_every_wait() {
        let throttle = DiskThrottle::new(None);
        assert!(!throttle.is_ending() && !throttle.no_space());
        throttle.end();
        assert!(!throttle.wait_for_space(), "no wait begins any more");
        assert!(throttle.is_ending() && throttle.no_space());
        throttle.has_space();
        assert!(!throttle.no_space(), "the alarm ends");
    }

    #[test]
    fn the_alarm_ends_when_all_have_room() {
        let throttle = DiskThrottle::new(None);
        throttle.end(); // no wait takes any time
        throttle.spare(true);
        assert!(!throttle.no_space());
        throttle.spare(false);
        assert!(throttle.no_space(), "the log's next segment has no room");
        throttle.wait_for_space();
        throttle.spare(true);
        assert!(throttle.no_space(), "a checkpoint still waits");
        throttle.has_space();
        assert!(!throttle.no_space());
    }
}
