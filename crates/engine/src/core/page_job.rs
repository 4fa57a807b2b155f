//! Finds out whether an entry's pages are cached, and reads them on another thread. `page_reads.rs`
//! starts the jobs.

use raft::types::Index;
use state::{Command, Limits, Request};
use store::{Entry, Probe, Published, Snapshot};

/// What a [`PageJob`] reads for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PagesFor {
    /// A committed entry.
    Entry(Index),
    /// The sweep that the leader is about to propose. No entry waits for it.
    NextSweep,
}

/// Reads the pages of one request into the page cache.
#[derive(Debug)]
pub struct PageJob {
    pub purpose: PagesFor,
    pub(super) request: Request,
    pub(super) time_ms: u64,
    pub(super) limits: Limits,
    pub(super) published: Published,
}

impl PageJob {
    /// Blocks on the disk. Errors are left to the core, which reads the same pages.
    pub fn run(self) {
        let lookups = |probe: &Probe<'_>| self.request.probe(probe, self.time_ms, &self.limits);
        store::read_pages(&|| self.published.snapshot(), &lookups);
    }
}

/// What a sweep removes depends on all entries before it.
pub(super) fn is_predictable(base: &Snapshot, entry: &Entry, request: &Request) -> bool {
    !matches!(request.command, Command::Sweep(_))
        || base.state().applied.index.next() == entry.id.index
}

/// Whether an entry can be expected to apply without waiting for the disk.
pub(super) fn is_cached(
    base: &Snapshot,
    entry: &Entry,
    request: &Request,
    limits: &Limits,
) -> bool {
    is_predictable(base, entry, request)
        && !base.would_block(|probe| request.probe(probe, entry.time_ms, limits))
}
