//! Operators who change the members while everything else goes wrong.

use raft::message::Input;
use raft::types::{LogId, Membership, NodeId};

use super::Sim;
use crate::host::Disk;

/// The most voters that are asked for.
const VOTERS_MAX: u64 = 5;

impl Sim {
    /// Asks the leader, or somebody else, for other members.
    pub(super) fn change_members(&mut self) {
        let anyone = self.rng.of(&self.nodes.clone());
        let asked = if self.rng.percent(80) { self.leader().unwrap_or(anyone) } else { anyone };
        let Some(host) = self.hosts.get(&asked) else { return };
        let waited = host.raft.election_ticks();
        let target = self.draw_members(&host.raft.membership().clone());
        let out = self.step(asked, Input::Reconfigure { target, waited }, &[]);
        self.numbers.changes +=
            u64::from(out.is_some_and(|out| matches!(out.reconfigured, Some(Ok(_)))));
    }

    fn draw_members(&mut self, current: &Membership) -> Membership {
        let mut target = Membership { voters: current.voters.clone(), ..Membership::default() };
        target.learners.clone_from(&current.learners);
        target.promote.clone_from(&current.promote);
        let id = self.rng.of(&self.nodes.clone());
        match self.rng.below(4) {
            // As `POST /v1/cluster/members` does: it gets a vote when it has caught up.
            0 | 1 if !current.members().contains(&id) => {
                target.learners.push(id);
                target.promote.push(id);
            }
            0 | 1 => {
                target.voters.retain(|voter| *voter != id);
                target.learners.retain(|learner| *learner != id);
            }
            // Others all at once, whether they have caught up or not.
            2 => {
                let size = self.rng.below(VOTERS_MAX) + 1;
                target.voters = (0..size).map(|_| self.rng.of(&self.nodes.clone())).collect();
            }
            _ => {
                target.voters.retain(|voter| *voter != id);
                target.learners.push(id);
            }
        }
        let Membership { voters, learners, promote, .. } = &mut target;
        learners.retain(|learner| !voters.contains(learner));
        promote.retain(|learner| learners.contains(learner));
        for ids in [voters, learners, promote] {
            ids.sort_unstable();
            ids.dedup();
        }
        target
    }

    /// Is this entry on the disks of a majority, or of two while a joint change is under way?
    pub(super) fn is_on_majorities(&self, id: LogId, members: &Membership) -> bool {
        let holds = |node: &NodeId| {
            let disk: &Disk =
                self.hosts.get(node).map_or_else(|| &self.down[node], |host| &host.disk);
            disk.base.index >= id.index || disk.at(id.index).is_some_and(|held| held.id == id)
        };
        let has_majority = |voters: &[NodeId]| {
            2 * voters.iter().filter(|voter| holds(voter)).count() > voters.len()
        };
        has_majority(&members.voters) && (!members.is_joint() || has_majority(&members.outgoing))
    }
}
