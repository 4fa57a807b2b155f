//! Forgets the requests whose clients have given up.
//!
//! A request waits in the core until its entry is applied. During a stall its client times out and
//! sends another, so the limit on requests in flight does not bound their number.

use super::Core;

/// Younger proposals stay, so that the metric of commit latency includes those that timed out.
const PROPOSAL_US: u64 = 10_000_000;

impl<W> Core<W> {
    /// The length of the core's own queues, none of which may grow with the length of a stall.
    pub fn queued(&self) -> usize {
        let reads = self.reads.len() + self.readable.len();
        reads + self.proposals.len() + self.changes.len() + self.orders.len()
    }

    /// Drops the waiters that `is_abandoned` selects, without an answer. Their entries stay in the log.
    pub fn forget_abandoned(&mut self, is_abandoned: impl Fn(&W) -> bool) {
        self.reads.retain(|_, waiters| !waiters.iter().all(&is_abandoned));
        self.readable.retain(|(_, waiter)| !is_abandoned(waiter));
        let is_old = |since_us: u64| self.now.mono_us.saturating_sub(since_us) >= PROPOSAL_US;
        if self.proposals.front().is_some_and(|first| is_old(first.since_us)) {
            self.proposals.retain(|it| !is_old(it.since_us) || !is_abandoned(&it.waiter));
        }
    }
}
