//! Throttles checkpoints and defragmentation in favour of log syncs, and makes them wait on a full disk.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::disk_space::DiskSpace;
use engine::Shortage;
use store::Throttle;
use store::disk::throttle::SYNC_EVERY;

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

/// The pace of background writes, shared by the node's threads.
#[derive(Debug)]
pub(crate) struct DiskThrottle {
    start: Instant,
    /// Microseconds from `start` to the end of the last sync of the log; 0 before the first one.
    log_synced_us: AtomicU64,
    /// Bytes of that sync.
    log_synced_bytes: AtomicU64,
    space: Arc<DiskSpace>,
    ending: Mutex<bool>,
    ended: Condvar,
}

impl DiskThrottle {
    pub(crate) fn new(space: Arc<DiskSpace>) -> Self {
        Self {
            start: Instant::now(),
            log_synced_us: AtomicU64::new(0),
            log_synced_bytes: AtomicU64::new(0),
            space,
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
        self.space.use_reserve()
    }

    fn wait_for_space(&self) -> bool {
        self.space.set(Shortage::Checkpoint, true);
        self.sleep(RETRY)
    }

    fn has_space(&self) {
        self.space.set(Shortage::Checkpoint, false);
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
    use super::*;
    use store::Reserve;
    use store::disk::LinuxDisk;
    use store::disk::throttle::Background;

    /// Its reserve is never allocated.
    fn idle_disk() -> DiskThrottle {
        let reserve = Reserve::new(Arc::new(LinuxDisk::new(None)), "unused".into());
        DiskThrottle::new(Arc::new(DiskSpace::new(reserve)))
    }

    #[test]
    fn pieces_follow_the_batches_of_the_log_in_whole_pages() {
        let pieces = [0, 300, 5000, 8192, u64::MAX].map(piece_beside);
        assert_eq!(pieces, [128, 128, 256, 512, 512].map(|kib| kib << 10));
        assert_eq!(idle_disk().sync_every(), u64::MAX, "the log is not in use");
    }

    /// Its log stays busy, however slow a test is.
    fn busy_disk() -> Arc<DiskThrottle> {
        let disk = idle_disk();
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
        let throttle = CheckpointThrottle::new(Arc::new(idle_disk()));
        for is_late in [false, true] {
            throttle.set_late(is_late);
            assert_eq!(throttle.sync_every(), SYNC_EVERY_LATE);
        }
    }

    #[test]
    fn the_end_ends_every_wait() {
        let throttle = idle_disk();
        assert!(!throttle.is_ending() && !throttle.space.get().is_full());
        throttle.end();
        assert!(!throttle.wait_for_space(), "no wait begins any more");
        assert!(throttle.is_ending() && throttle.space.get().is_full());
        throttle.has_space();
        assert!(!throttle.space.get().is_full(), "the alarm ends");
    }
}
