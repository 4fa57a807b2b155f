//! Decides when a database that fits in memory is read into the page cache.
//!
//! That happens at startup, and again if the kernel has evicted much of it. A cache miss reads only the
//! pages of its lookup, so misses alone would take minutes to bring them back.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// A disk reads about so many consecutive bytes for the cost of one miss. Preloads therefore cost no more
/// than the misses that cause them, even if the cache cannot keep the file.
const BYTES_PER_MISS: u64 = 256 << 10;

#[derive(Debug)]
pub(crate) struct Preloads {
    /// The largest file that is preloaded.
    size_max: u64,
    /// The misses since the last preload ended. At startup, there are enough for any size.
    misses: AtomicU64,
    is_running: AtomicBool,
}

/// Held while a preload runs.
#[derive(Debug)]
pub(super) struct Running(Arc<Preloads>);

impl Preloads {
    pub(crate) fn new(size_max: u64) -> Arc<Self> {
        let misses = AtomicU64::new(size_max / BYTES_PER_MISS + 1);
        Arc::new(Self { size_max, misses, is_running: AtomicBool::new(false) })
    }

    pub(crate) fn record_miss(&self) {
        self.misses.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns `None` unless a file of this size should be preloaded now.
    pub(super) fn begin(self: &Arc<Self>, size: u64) -> Option<Running> {
        let is_due =
            size <= self.size_max && self.misses.load(Ordering::Relaxed) > size / BYTES_PER_MISS;
        (is_due && !self.is_running.swap(true, Ordering::Acquire))
            .then(|| Running(Arc::clone(self)))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.misses.store(0, Ordering::Relaxed);
        self.0.is_running.store(false, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_fits_is_preloaded_at_startup_and_after_enough_misses() {
        let size = 10 * BYTES_PER_MISS;
        let preloads = Preloads::new(size);
        let miss = |count| (0..count).for_each(|_| preloads.record_miss());
        assert!(preloads.begin(size + 1).is_none(), "it does not fit");
        let running = preloads.begin(size).expect("the node starts");
        miss(100);
        assert!(preloads.begin(size).is_none(), "one is running");
        drop(running);
        miss(10);
        assert!(preloads.begin(size).is_none(), "too few misses");
        miss(1);
        assert!(preloads.begin(size).is_some());
    }
}
