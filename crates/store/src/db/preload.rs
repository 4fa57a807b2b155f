//! Reads the database into the page cache in file order.
//!
//! After a reboot, requests would otherwise fetch their pages one fault at a time. The cache is only
//! an optimization, so errors are left to the reader that needs the page.

use std::sync::{Arc, Weak};
use std::time::Instant;

use super::Db;
use crate::disk::map::PageMap;
use crate::disk::throttle::Throttle;

/// Bytes that are read between two pauses.
const CHUNK: usize = 256 << 10;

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
    pub fn run(self, throttle: &dyn Throttle) {
        let mut buffer = vec![0; CHUNK];
        for offset in (0..self.len).step_by(CHUNK) {
            let len = usize::try_from(self.len - offset).map_or(CHUNK, |left| left.min(CHUNK));
            let start = Instant::now();
            let read = self.map.upgrade().map(|map| map.read_at(offset, &mut buffer[..len]));
            if !matches!(read, Some(Ok(()))) || throttle.is_ending() {
                return;
            }
            throttle.rest(start.elapsed());
        }
    }
}
