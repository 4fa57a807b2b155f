//! Grades this node's fitness to lead. What it tells Raft and what it reports to its leader both derive
//! from that grade.

use crate::core::Core;
use crate::messages::Actions;
use raft::message::{Input, NodeHealth};
use store::StoreError;
use wire::Resource;

/// From the worst to the best.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fitness {
    /// It steps down, and does not campaign.
    Unable,
    /// It has lost its database. It leads only if no other node can, and only to pass its log on.
    Rebuilding,
    /// It campaigns only if no other node wins.
    LastResort,
    /// It campaigns, but a leader chooses it only if that must go and has no better target.
    Impaired,
    /// This includes a node that waits for its leader's entries.
    Fit,
}

impl<W> Core<W> {
    fn fitness(&self) -> Fitness {
        // A leader with a blocked log must step down, because a transfer needs all its entries.
        let cannot_transfer = self.is_log_blocked() && self.raft.most_caught_up().is_some();
        if self.log.damaged().is_some()
            || self.ending.is_some()
            || self.has_no_data()
            || self.lacks_witnessed_entry()
            || (self.is_displaced() && (!self.raft.is_leader() || cannot_transfer))
        {
            Fitness::Unable
        } else if self.is_rebuilding() {
            Fitness::Rebuilding
        } else if self.has_hung_checkpoint() || self.leadership.is_stopping {
            Fitness::LastResort
        } else if self.awaits_checkpoint()
            || self.stalled_on() == Some(Resource::Log)
            || self.is_disk_full()
            || self.waits_for_space()
        {
            Fitness::Impaired
        } else {
            Fitness::Fit
        }
    }

    /// Reports a change of this node's health to the protocol.
    pub(in crate::core) fn report_health(
        &mut self,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        let health = self.node_health();
        if health == self.reported_health {
            return Ok(());
        }
        self.reported_health = health;
        self.step_raft(Input::NodeHealth(health), actions)
    }

    fn node_health(&self) -> NodeHealth {
        let fitness = self.fitness();
        NodeHealth {
            damaged: self.damaged_ahead(),
            unfit_to_lead: fitness == Fitness::Unable,
            lacks_state: fitness == Fitness::Rebuilding,
            is_stuck: fitness == Fitness::LastResort,
        }
    }

    /// For [`wire::Report::is_fit`]. Only Raft knows whether the node may have lost entries.
    pub(in crate::core) fn is_fit(&self) -> bool {
        self.fitness() == Fitness::Fit && self.raft.can_lead()
    }
}
