//! Forgets the requests whose clients have given up.
//!
//! A request waits in the core until its entry is applied. During a stall its client times out and
//! sends another, so the limit on requests in flight does not bound their number.

use super::Core;

impl<W> Core<W> {
    /// The length of the core's own queues, none of which may grow with the length of a stall.
    pub fn queued(&self) -> usize {
        self.reads.len() + self.proposals.len() + self.changes.len() + self.orders.len()
    }

    /// Drops the waiters that `is_abandoned` selects, without an answer. Their entries stay in the log.
    pub fn forget_abandoned(&mut self, is_abandoned: impl Fn(&W) -> bool) {
        self.reads.drop_abandoned(&is_abandoned);
        self.proposals.drop_abandoned(&is_abandoned, self.now.mono_us);
    }
}
