//! Asks the kernel which pages are cached, and reads the others with overlapping requests.
//!
//! Asking costs a system call for each page, so a store without recent misses asks only for a sample of
//! its lookups. About [`SAMPLE`] lookups therefore wait for the disk before a miss is noticed.

use std::sync::atomic::{AtomicU64, Ordering};

use super::Region;
use super::map::PAGE;

/// One of this many lookups is checked in any case. A prime does not fall in step with a client.
const SAMPLE: u64 = 61;
/// This many lookups after a miss are all checked.
const AFTER_MISS: u64 = 4096;
/// The reads of one thread that are in flight together. With more, the log's syncs would queue behind
/// them.
pub(crate) const DEPTH: usize = 16;

/// Counts the lookups since the last miss.
#[derive(Debug)]
// Every reader writes it, so it has a cache line of its own.
#[repr(align(64))]
pub(super) struct RecentMisses(AtomicU64);

impl RecentMisses {
    pub(super) fn new(expects_misses: bool) -> Self {
        Self(AtomicU64::new(if expects_misses { 0 } else { AFTER_MISS }))
    }
}

/// A tree page or an overflow run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Extent {
    pub(crate) page: u64,
    pub(crate) len: usize,
}

impl Extent {
    fn offset(self) -> u64 {
        self.page.saturating_mul(PAGE as u64)
    }
}

/// The page cache of one file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PageCache<'a> {
    region: &'a dyn Region,
    misses: &'a RecentMisses,
}

impl<'a> PageCache<'a> {
    #[inline]
    pub(super) fn new(region: &'a dyn Region, misses: &'a RecentMisses) -> Self {
        Self { region, misses }
    }

    /// Counts a lookup, and returns whether to check its pages.
    #[inline]
    pub(crate) fn sample_lookup(self) -> bool {
        let since_miss = self.misses.0.fetch_add(1, Ordering::Relaxed);
        since_miss < AFTER_MISS || since_miss.is_multiple_of(SAMPLE)
    }

    pub(crate) fn has_recent_miss(self) -> bool {
        self.misses.0.load(Ordering::Relaxed) < AFTER_MISS
    }

    pub(crate) fn has(self, extent: Extent) -> bool {
        let is_cached = self.region.is_cached(extent.offset(), extent.len);
        if !is_cached {
            self.misses.0.store(0, Ordering::Relaxed);
        }
        is_cached
    }

    /// Starts to read these extents, adjacent ones with one request.
    pub(crate) fn request(self, extents: &mut [Extent]) {
        extents.sort_unstable();
        for adjacent in extents.chunk_by(|a, b| b.page - a.page == a.len.div_ceil(PAGE) as u64) {
            let len = adjacent.iter().map(|it| it.len.next_multiple_of(PAGE)).sum();
            self.region.request(adjacent[0].offset(), len);
        }
    }

    /// Reads these extents. Returns `false` at one that is unreadable.
    pub(crate) fn read(self, extents: &mut [Extent]) -> bool {
        extents.sort_unstable();
        extents.chunks_mut(DEPTH).all(|group| {
            self.request(group);
            group.iter().all(|it| self.region.is_readable(it.offset(), it.len as u64))
        })
    }
}
