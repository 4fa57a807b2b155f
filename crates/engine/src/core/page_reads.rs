//! Has the pages of an entry read before it is applied.
//!
//! A page fault would block the core, and the disk would get one request at a time. So an entry that
//! lacks pages waits for a [`PageJob`], while the core handles heartbeats and starts the jobs of later
//! entries. Entries are still applied in order. A job only fills the page cache, so the state is the same
//! if it is late, fails or is lost.

use std::collections::BTreeMap;

use super::Core;
use super::defrag_job::APPLY_BATCH;
use super::page_job::{PageJob, PagesFor, is_cached, is_predictable};
use crate::messages::Actions;
use raft::types::Index;
use state::{Limits, Request};
use store::{Entry, Probe, Snapshot};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pages {
    Requested {
        at_tick: u64,
    },
    /// They were read, or the wait has timed out.
    Ready,
}

/// What is known about the pages of the next entries. It is empty while the store is cached.
#[derive(Debug, Default)]
pub(super) struct PageReads(BTreeMap<PagesFor, Pages>);

impl PageReads {
    /// Whether to apply this entry now.
    pub(super) fn is_ready(
        &self,
        base: &Snapshot,
        entry: &Entry,
        request: &Request,
        limits: &Limits,
    ) -> bool {
        match self.0.get(&PagesFor::Entry(entry.id.index)) {
            Some(pages) => *pages == Pages::Ready,
            None => is_cached(base, entry, request, limits),
        }
    }

    #[inline]
    pub(super) fn is_waiting(&self, index: Index) -> bool {
        !self.0.is_empty()
            && matches!(self.0.get(&PagesFor::Entry(index)), Some(Pages::Requested { .. }))
    }

    /// Lowers `upto` to the last entry before one that waits, so that a batch does not decode the rest.
    #[inline]
    pub(super) fn before_waiting(&self, applied: Index, upto: Index) -> Index {
        if self.0.is_empty() {
            return upto;
        }
        (applied.0..upto.0).map(Index).find(|index| self.is_waiting(index.next())).unwrap_or(upto)
    }

    pub(super) fn finish(&mut self, purpose: PagesFor) {
        self.0.entry(purpose).and_modify(|pages| *pages = Pages::Ready);
    }

    pub(super) fn running(&self) -> usize {
        self.0.values().filter(|pages| **pages != Pages::Ready).count()
    }
}

impl<W> Core<W> {
    /// Stops waiting for jobs that take too long. Runs at every tick.
    pub(super) fn expire_page_reads(&mut self) {
        let timeout = u64::from(self.options.page_read_ticks);
        for pages in self.page_reads.0.values_mut() {
            if matches!(*pages, Pages::Requested { at_tick } if self.ticks - at_tick >= timeout) {
                *pages = Pages::Ready;
            }
        }
    }

    /// Makes the next entry wait for its pages.
    pub(super) fn read_pages_of_next(&mut self, actions: &mut Actions<W>) {
        if let Some((entry, request)) = self.command_at(self.applied.next()) {
            self.start_page_job(PagesFor::Entry(entry.id.index), request, entry.time_ms, actions);
        }
    }

    /// While the next entry waits, starts the jobs of those after it, in the log's order.
    pub(super) fn read_pages_ahead(&mut self, actions: &mut Actions<W>) {
        if self.page_reads.0.is_empty() {
            return;
        }
        let next = self.applied.next();
        self.page_reads.0 = self.page_reads.0.split_off(&PagesFor::Entry(next));
        if !self.page_reads.is_waiting(next) {
            return;
        }
        let base = self.db.published().snapshot();
        let mut running = self.page_reads.running();
        for index in (next.0..=self.commit.0.min(next.0 + APPLY_BATCH)).map(Index) {
            let purpose = PagesFor::Entry(index);
            if running >= self.options.page_readers {
                break;
            }
            if self.page_reads.0.contains_key(&purpose) {
                continue;
            }
            match self.command_at(index) {
                Some((entry, request)) if !is_predictable(&base, &entry, &request) => {}
                Some((entry, request))
                    if !is_cached(&base, &entry, &request, &self.options.limits) =>
                {
                    self.start_page_job(purpose, request, entry.time_ms, actions);
                    running += 1;
                }
                Some(_) | None => drop(self.page_reads.0.insert(purpose, Pages::Ready)),
            }
            if self.step_timer.as_mut().is_some_and(|it| it.is_overdue(self.now)) {
                break;
            }
        }
    }

    /// Whether the leader has the pages of this sweep. If not, they are being read.
    pub(super) fn has_pages_of_sweep(
        &mut self,
        sweep: &Request,
        time_ms: u64,
        actions: &mut Actions<W>,
    ) -> bool {
        match self.page_reads.0.get(&PagesFor::NextSweep) {
            Some(Pages::Requested { .. }) => false,
            Some(Pages::Ready) => self.page_reads.0.remove(&PagesFor::NextSweep).is_some(),
            None => {
                let lookups = |probe: &Probe<'_>| sweep.probe(probe, time_ms, &self.options.limits);
                let would_block = self.db.published().snapshot().would_block(lookups);
                if would_block {
                    self.start_page_job(PagesFor::NextSweep, sweep.clone(), time_ms, actions);
                }
                !would_block
            }
        }
    }

    fn command_at(&self, index: Index) -> Option<(Entry, Request)> {
        let entry = self.reader.entry(index)?;
        state::request_of(&entry).map(|request| (entry, request))
    }

    fn start_page_job(
        &mut self,
        purpose: PagesFor,
        request: Request,
        time_ms: u64,
        actions: &mut Actions<W>,
    ) {
        self.page_reads.0.insert(purpose, Pages::Requested { at_tick: self.ticks });
        let limits = self.options.limits;
        let published = self.db.published();
        actions.page_jobs.push_back(PageJob { purpose, request, time_ms, limits, published });
    }
}
