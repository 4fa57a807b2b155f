//! The relations between the core's fields. The simulator checks them after each step. A node does so only
//! with debug assertions, because some checks take linear time.

use super::Core;

impl<W> Core<W> {
    pub fn assert_invariants(&self) {
        let raft = &self.raft;
        assert!(self.applied <= self.commit, "only committed entries are applied");
        assert!(self.commit <= raft.commit(), "Raft decides what is committed");
        assert!(
            self.is_rebuilding() || self.applied == raft.applied(),
            "Raft knows what is applied"
        );
        assert!(self.synced_io <= self.io, "only issued writes are synced");
        assert!(self.wrote_at_tick.max(self.member_at_tick) <= self.ticks, "ticks only grow");
        assert!(
            !self.is_installing || self.arrived_snapshot.is_some(),
            "the snapshot is kept until installed"
        );
        self.proposals.assert_invariants(self.applied);
        self.reads.assert_invariants();
    }
}
