//! Members that this node should hear and does not. A leader gets answers to its heartbeats. A node
//! without a leader asks the voters for their votes. A follower hears nobody but its leader, so it
//! leaves the others to that.

use std::collections::{BTreeMap, BTreeSet};

use super::Core;
use crate::node::messages::Actions;
use raft::types::NodeId;

/// Ticks of silence that count. An election or a quick restart is over by then.
const SILENT_TICKS: u64 = 200;

/// When members were heard.
#[derive(Debug, Default)]
pub(super) struct Silence {
    /// The tick of the last packet from each member, or since when this node should hear it.
    heard_at: BTreeMap<NodeId, u64>,
    /// The members that are silent.
    silent: BTreeSet<NodeId>,
}

impl Silence {
    /// Notes a packet from this node.
    pub(super) fn heard(&mut self, from: NodeId, tick: u64) {
        if let Some(heard_at) = self.heard_at.get_mut(&from) {
            *heard_at = tick;
        }
    }

    /// Is there a silent member?
    pub(super) fn is_alarm(&self) -> bool {
        !self.silent.is_empty()
    }
}

impl<W> Core<W> {
    /// The members that this node should hear and does not.
    pub fn silent(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.silence.silent.iter().copied()
    }

    /// Finds out who is silent, and reports changes. Runs at every tick.
    pub(super) fn listen(&mut self, actions: &mut Actions<W>) {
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
