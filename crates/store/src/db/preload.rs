//! Reads the database into the page cache in file order.
//!
//! After a reboot, requests would otherwise fetch their pages one fault at a time. The cache is only
//! an optimization, so errors are left to the reader that needs the page.

use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Instant;

use super::Db;
use crate::disk::map::{PAGE, PageMap};
use crate::disk::page_cache::Extent;
use crate::disk::throttle::Throttle;
use crate::error::StoreError;

/// Bytes that are read between two pauses.
const CHUNK: u64 = 256 << 10;
/// Bytes that are requested beyond the awaited chunk. Without them, the disk would be idle whenever this
/// thread waits for a CPU. A sync of the log may have to wait behind them.
const AHEAD: u64 = 4 << 20;

/// A job that reads the file. It pins no page, and does not keep a replaced file open.
#[derive(Debug)]
pub struct Preload {
    map: Weak<PageMap>,
    /// Later pages are written by this process, so they are cached.
    len: u64,
}

impl Db {
    /// The job that preloads the current file.
    #[must_use]
    pub fn preload(&self) -> Preload {
        let map = Arc::downgrade(&self.map);
        Preload { map, len: self.size_bytes() }
    }
}

impl Preload {
    /// Runs until the file is read, truncated or closed, or the node shuts down.
    /// It does not rest while `is_awaited`, because the writes that it would yield to are waiting for pages.
    pub fn run(self, throttle: &dyn Throttle, is_awaited: impl Fn() -> bool) {
        let mut requested = 0;
        for chunk in 1..=self.len.div_ceil(CHUNK) {
            let end = self.len.min(chunk * CHUNK);
            let bytes = requested..self.len.min(end + AHEAD);
            requested = bytes.end;
            let start = Instant::now();
            let read = self.map.upgrade().map(|map| request_and_wait(&map, bytes, end - 1));
            if !matches!(read, Some(Ok(()))) || throttle.is_ending() {
                return;
            }
            if !is_awaited() {
                throttle.rest(start.elapsed());
            }
        }
    }
}

/// Requests `bytes`, and waits for the byte at `awaited`. Reading the pages would copy them, and the kernel's
/// readahead would create large folios, which slow down later writes. Touching them through the map would add them
/// to the process's RSS.
fn request_and_wait(map: &PageMap, bytes: Range<u64>, awaited: u64) -> Result<(), StoreError> {
    let len = usize::try_from(bytes.end - bytes.start).expect("a few chunks");
    map.cache().request(&mut [Extent { page: bytes.start / PAGE as u64, len }]);
    map.read_at(awaited, &mut [0])
}
