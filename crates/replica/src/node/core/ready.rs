//! Whether this node can serve clients. The leader knows what is committed, this node may not: an
//! empty member has applied all of nothing. So the node reads now and then, as its clients do. It
//! counts as ready from the first read on whose index it has applied, and as long as reads succeed.

use super::Core;
use crate::node::messages::{APPLY_LAG_MAX, Actions};
use raft::message::Input;
use raft::types::Index;
use store::StoreError;

/// Ticks between two own reads of a node that is ready and whose clients do not read.
const READ_TICKS: u64 = 80;
/// Ticks between two own reads of a node that is not ready yet.
const RETRY_TICKS: u64 = 10;
/// Ticks without a successful read after which a node is not ready any more. They last several
/// elections, so that a change of leadership does not count.
const SILENCE_TICKS: u64 = 400;

/// What the reads of this node have shown.
#[derive(Debug, Default)]
pub(super) struct Readiness {
    /// The node has applied the index of a read, and did so again and again since.
    is_ready: bool,
    /// The index of a read that is not applied yet. Under a steady load each index is newer than the
    /// one before, so it stays the same until it is applied.
    goal: Option<Index>,
    /// The tick at which the index of a read was applied last.
    read_at: u64,
    /// The tick of the next own read.
    due_at: u64,
}

impl Readiness {
    /// Notes that the leader has confirmed a read at this index.
    pub(super) fn confirmed(&mut self, index: Index, tick: u64) {
        self.due_at = tick + READ_TICKS;
        self.goal.get_or_insert(index);
    }
}

impl<W> Core<W> {
    /// Does it apply entries soon enough to serve clients? After a start it must first apply what
    /// the leader had committed. From then on entries may wait, for example for a checkpoint, until
    /// that is an alarm.
    pub fn keeps_up(&self) -> bool {
        self.readiness.is_ready && self.apply_lag() < APPLY_LAG_MAX && !self.is_rebuilding()
    }

    /// How many of the next ticks pass before an own read is due.
    pub(super) fn ticks_to_read(&self) -> u32 {
        let left = self.readiness.due_at.saturating_sub(self.ticks + 1);
        if self.readiness.is_ready { u32::try_from(left).unwrap_or(u32::MAX) } else { 0 }
    }

    /// Reads if that is due. Runs at every tick.
    pub(super) fn check_readiness(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        let ticks = self.ticks;
        let readiness = &mut self.readiness;
        if ticks >= readiness.due_at && self.raft.leader().is_some() {
            readiness.due_at =
                ticks + if readiness.is_ready { READ_TICKS / 4 } else { RETRY_TICKS };
            // No client waits for this read, so its answer only reaches `Readiness::confirmed`.
            self.next_read += 1;
            let token = self.next_read;
            self.step_raft(Input::Read { token }, actions)?;
        }
        let is_applied = self.readiness.goal.is_some_and(|goal| goal <= self.applied);
        if is_applied && !self.is_rebuilding() {
            (self.readiness.goal, self.readiness.read_at) = (None, ticks);
            self.readiness.is_ready = true;
        } else if ticks > self.readiness.read_at + SILENCE_TICKS {
            self.readiness.is_ready = false;
        }
        Ok(())
    }
}
