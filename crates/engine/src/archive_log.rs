//! Lets continuous backups read the log, and retains entries until they are uploaded.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use raft::types::Index;
use store::{Log, LogReader};

/// Appends wait while frames are looked up, so one lookup covers only this many bytes.
const LOOKUP_BYTES: usize = 32 << 10;

/// Shared by the core and the archiver.
#[derive(Clone, Debug)]
pub struct ArchiveLog {
    reader: LogReader,
    released: Arc<AtomicU64>,
    retain_bytes: Arc<AtomicU64>,
}

impl ArchiveLog {
    pub(super) fn new(reader: LogReader) -> Self {
        Self { reader, released: Arc::new(u64::MAX.into()), retain_bytes: Arc::default() }
    }

    /// Retains the entries after `position` while the log has at most `bytes`. `None` retains none.
    pub fn retain(&self, position: Option<u64>, bytes: u64) {
        self.retain_bytes.store(bytes, Ordering::Relaxed);
        self.released.store(position.unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// The last entry that may be dropped. `None` if the log has grown too large to retain any.
    pub(super) fn droppable(&self, log: &Log) -> Option<Index> {
        let size = log.size_bytes();
        let fits = size <= self.retain_bytes.load(Ordering::Relaxed)
            && log.free_bytes().is_none_or(|free| size <= free / 2);
        fits.then(|| Index(self.released.load(Ordering::Relaxed)))
    }

    /// The frames of the entries `first..=last`. Stops after about `bytes`, or before an entry that
    /// was dropped or is corrupt. Blocks on the disk.
    #[must_use]
    pub fn read(&self, first: u64, last: u64, bytes: usize) -> Vec<u8> {
        let mut frames = Vec::new();
        let mut next = Index(first);
        while frames.len() < bytes
            && let Some((slices, end)) = self.reader.frames(next, Index(last), LOOKUP_BYTES)
        {
            slices.iter().for_each(|slice| frames.extend_from_slice(slice));
            next = end.next();
        }
        frames
    }

    /// An entry's chain hash, if the log still has the entry.
    #[must_use]
    pub fn chain(&self, index: u64) -> Option<u64> {
        self.reader.entry(Index(index)).map(|entry| entry.chain)
    }
}
