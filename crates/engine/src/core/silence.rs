//! Detects unreachable members. A leader expects heartbeat responses from all members, and a node
//! without a leader expects vote responses from the voters. A follower only hears from its leader,
//! so it monitors no one.

use std::collections::{BTreeMap, BTreeSet};

use super::Core;
use crate::messages::Actions;
use raft::types::NodeId;

/// Ticks without a packet after which a member is unreachable. Longer than an election or a quick
/// restart.
const SILENT_TICKS: u64 = 200;

#[derive(Debug, Default)]
pub(super) struct Silence {
    /// The tick of each member's last packet, or at which monitoring started.
    heard_at: BTreeMap<NodeId, u64>,
    silent: BTreeSet<NodeId>,
}

impl Silence {
    pub(super) fn heard(&mut self, from: NodeId, tick: u64) {
        if let Some(heard_at) = self.heard_at.get_mut(&from) {
            *heard_at = tick;
        }
    }

    pub(super) fn is_alarm(&self) -> bool {
        !self.silent.is_empty()
    }
}

impl<W> Core<W> {
    /// The monitored members that are unreachable.
    pub fn silent(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.silence.silent.iter().copied()
    }

    /// Updates the set of unreachable members and reports changes. Runs at every tick.
    pub(super) fn detect_silent_peers(&mut self, actions: &mut Actions<W>) {
        let expected = match self.raft.leader() {
            Some(leader) if leader == self.us.node => self.others(),
            Some(_) => Vec::new(),
            None => {
                let membership = self.raft.membership();
                let mut voters = self.others();
                voters.retain(|id| membership.is_voter(*id));
                voters
            }
        };
        let Silence { heard_at, silent } = &mut self.silence;
        heard_at.retain(|id, _| expected.contains(id));
        let mut now = BTreeSet::new();
        for id in expected {
            let heard_at = *heard_at.entry(id).or_insert(self.ticks);
            if self.ticks - heard_at >= SILENT_TICKS {
                now.insert(id);
            }
        }
        if now != *silent {
            let begins = now.difference(silent).map(|id| (*id, true));
            let ends = silent.difference(&now).map(|id| (*id, false));
            actions.measured.silence.extend(begins.chain(ends));
            *silent = now;
        }
    }
}
