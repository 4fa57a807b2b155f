//! Shares the node's shortages of disk space between its threads, and keeps the reserve file.
//! `engine/src/space.rs` decides what follows from a shortage.

use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};
use std::time::Duration;

use tokio::sync::watch;

use crate::tasks;
use engine::{Core, SharedSpace, Shortage, Space};
use store::Reserve;

/// Interval between attempts to recreate the reserve.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct DiskSpace {
    space: SharedSpace,
    /// Locked while the file, `has_reserve` and [`Shortage::Reserve`] change, so that they agree.
    reserve: Mutex<Reserve>,
    /// The reserve file is allocated.
    has_reserve: AtomicBool,
}

impl DiskSpace {
    pub(crate) fn new(reserve: Reserve) -> Self {
        Self {
            space: SharedSpace::default(),
            reserve: Mutex::new(reserve),
            has_reserve: AtomicBool::new(false),
        }
    }

    #[inline]
    pub(crate) fn get(&self) -> Space {
        self.space.get()
    }

    pub(crate) fn set(&self, shortage: Shortage, is_short: bool) {
        self.space.set(shortage, is_short);
    }

    /// Takes what the core knows, and releases the reserve when the core begins to wait.
    pub(crate) fn observe<W>(&self, core: &Core<W>) {
        if self.space.observe(core) {
            self.release_unless_locked();
        }
    }

    /// An allocation of the reserve can take seconds, which the core must not wait for. The allocating
    /// thread then releases the reserve: see [`Self::allocate_reserve`].
    fn release_unless_locked(&self) {
        fence(Ordering::SeqCst);
        match self.reserve.try_lock() {
            Ok(reserve) => self.release_reserve(&reserve),
            Err(TryLockError::Poisoned(error)) => self.release_reserve(&error.into_inner()),
            Err(TryLockError::WouldBlock) => false,
        };
    }

    /// Returns `false` if there was no reserve to release.
    pub(crate) fn use_reserve(&self) -> bool {
        self.release_reserve(&self.lock_reserve())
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
            let (keeper, len) = (Arc::clone(&self), Reserve::extension_for(checkpoint_bytes()));
            if !self.has_reserve.load(Ordering::Relaxed) {
                extended_to = 0;
                if tasks::spawn_blocking(move || keeper.hold_reserve()).await.is_err() {
                    return;
                }
            } else if len > extended_to {
                let extend = move || keeper.extend_reserve(len);
                if tasks::spawn_blocking(extend).await.unwrap_or(false) {
                    extended_to = len;
                }
            }
        }
    }

    fn lock_reserve(&self) -> MutexGuard<'_, Reserve> {
        self.reserve.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `allocate` under the lock. If the core waits for space afterwards, it may have found the lock
    /// taken. On a copy-on-write file system, its own attempt to remove the file may also have failed.
    fn allocate_reserve(&self, allocate: impl FnOnce(&Reserve) -> bool) -> bool {
        let is_allocated = allocate(&self.lock_reserve());
        // Either this thread sees the core's flag, or the core finds the lock free.
        fence(Ordering::SeqCst);
        if self.space.get().has(Shortage::CoreWrites) {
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
            let is_held = !self.space.get().is_exhausted()
                && reserve.hold().unwrap_or_else(|error| {
                    telemetry::log!(WARN, %error, "cannot reserve emergency disk space");
                    true
                });
            self.has_reserve.store(is_held, Ordering::Relaxed);
            self.space.set(Shortage::Reserve, !is_held);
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
            telemetry::log!(ERROR, "the disk is full: using the reserved space");
            self.space.set(Shortage::Reserve, true);
        }
        given_up
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Barrier;

    use super::*;
    use store::StoreError;
    use store::disk::{Disk, FileKind, LinuxDisk, Region};

    fn with_reserve(path: &Path) -> DiskSpace {
        DiskSpace::new(Reserve::new(Arc::new(LinuxDisk::new(None)), path.to_owned()))
    }

    /// At startup, the first checkpoint can release an earlier process's reserve while this process
    /// adopts it.
    #[test]
    fn flags_match_the_file_if_the_reserve_is_released_while_it_is_allocated() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("reserve");
        for _ in 0..200 {
            std::fs::write(&path, "").expect("a file");
            let (space, start) = (with_reserve(&path), Barrier::new(2));
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    start.wait();
                    space.hold_reserve();
                });
                start.wait();
                assert!(space.use_reserve());
            });
            assert_eq!(space.has_reserve.load(Ordering::Relaxed), path.exists());
            assert_eq!(space.get().is_full(), !path.exists());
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
        let allocations: [fn(&DiskSpace); 2] = [DiskSpace::hold_reserve, |space| {
            space.has_reserve.store(true, Ordering::Relaxed);
            space.extend_reserve(4096);
        }];
        for allocate in allocations {
            let dir = tempfile::tempdir().expect("a directory");
            let path = dir.path().join("reserve");
            let disk = Arc::new(SlowDisk { disk: LinuxDisk::new(None), gate: Barrier::new(2) });
            let space = DiskSpace::new(Reserve::new(disk.clone(), path.clone()));
            let (step_ended, step) = std::sync::mpsc::channel();
            std::thread::scope(|scope| {
                scope.spawn(|| allocate(&space));
                disk.gate.wait();
                scope.spawn(|| {
                    space.set(Shortage::CoreWrites, true);
                    space.release_unless_locked();
                    step_ended.send(())
                });
                let step = step.recv_timeout(Duration::from_mins(1));
                disk.gate.wait();
                step.expect("the core does not wait for the allocation");
            });
            assert!(!path.exists() && !space.has_reserve.load(Ordering::Relaxed));
            assert!(space.get().has(Shortage::Reserve));
        }
    }

    #[test]
    fn a_released_reserve_is_not_extended() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("reserve");
        let space = with_reserve(&path);
        space.hold_reserve();
        assert!(space.extend_reserve(4096) && space.use_reserve());
        assert!(!space.extend_reserve(4096) && !path.exists());
    }
}
