//! Readiness. A node cannot tell locally whether it is caught up: an empty member has applied every
//! entry it knows of. So it periodically issues a linearizable read as a probe. It is ready once it
//! has applied a read index, and stays ready while reads succeed.

use super::Core;
use crate::messages::{APPLY_LAG_MAX, Actions};
use raft::message::Input;
use raft::types::Index;
use store::StoreError;

/// Ticks between probe reads on a ready node without client reads.
const READ_TICKS: u64 = 80;
/// Ticks between probe reads on a node that is not ready.
const RETRY_TICKS: u64 = 10;
/// Ticks without a successful read after which a node is not ready any more. They last several
/// elections, so that a change of leadership does not count.
const SILENCE_TICKS: u64 = 400;

#[derive(Debug, Default)]
pub(super) struct Readiness {
    is_ready: bool,
    /// A read index that is not applied yet. Newer read indexes do not replace it, or a node under
    /// steady load might never reach it.
    goal: Option<Index>,
    /// The tick at which a read index was last reached.
    read_at: u64,
    /// The tick of the next probe read.
    due_at: u64,
}

impl Readiness {
    /// Records that the leader has confirmed a read at this index.
    pub(super) fn confirmed(&mut self, index: Index, tick: u64) {
        self.due_at = tick + READ_TICKS;
        self.goal.get_or_insert(index);
    }
}

impl<W> Core<W> {
    /// Whether this node applies entries fast enough to serve clients. After startup it must first
    /// reach the leader's commit index. Later it may lag, for example behind a checkpoint, up to
    /// the alarm threshold.
    pub fn keeps_up(&self) -> bool {
        self.readiness.is_ready
            && self.apply_lag() < APPLY_LAG_MAX
            && !self.is_rebuilding()
            && !self.is_below_floor()
    }

    /// Ticks until the next probe read.
    pub(super) fn ticks_to_read(&self) -> u32 {
        let left = self.readiness.due_at.saturating_sub(self.ticks + 1);
        if self.readiness.is_ready { u32::try_from(left).unwrap_or(u32::MAX) } else { 0 }
    }

    /// Issues a probe read if one is due, and updates the readiness. Runs at every tick.
    pub(super) fn check_readiness(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        let ticks = self.ticks;
        let readiness = &mut self.readiness;
        if ticks >= readiness.due_at && self.raft.leader().is_some() {
            readiness.due_at =
                ticks + if readiness.is_ready { READ_TICKS / 4 } else { RETRY_TICKS };
            // No client waits for this read, so its result only reaches `Readiness::confirmed`.
            let token = self.reads.next_token();
            self.step_raft(Input::Read { token }, actions)?;
        }
        let is_applied = self.readiness.goal.is_some_and(|goal| goal <= self.applied);
        if is_applied && !self.is_rebuilding() {
            self.readiness.goal = None;
            self.readiness.read_at = ticks;
            self.readiness.is_ready = true;
        } else if ticks > self.readiness.read_at + SILENCE_TICKS {
            self.readiness.is_ready = false;
        }
        Ok(())
    }
}
