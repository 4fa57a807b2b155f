//! When a cluster must serve although some nodes are dead, and which nodes a test kills to check that.
//! The simulators in `tests/sim` use this file too.

use std::cmp::Reverse;

use raft::Raft;
use raft::types::{Membership, NodeId};

/// A node that runs, and whose disk has lost nothing.
#[derive(Clone, Copy)]
pub(crate) struct Survivor<'a> {
    pub(crate) raft: &'a Raft,
    pub(crate) incarnation: u64,
}

impl Survivor<'_> {
    pub(crate) fn votes_in(&self, config: &Membership) -> bool {
        config.is_voter(self.raft.id()) && config.knows(self.raft.id(), self.incarnation)
    }
}

fn is_quorum(survivors: &[Survivor<'_>], config: &Membership) -> bool {
    let has_majority = |half: &[NodeId]| {
        let voters = survivors.iter().filter(|it| it.votes_in(config));
        2 * voters.filter(|it| half.contains(&it.raft.id())).count() > half.len()
    };
    has_majority(&config.voters) && (!config.is_joint() || has_majority(&config.outgoing))
}

/// Whether the survivors are a quorum of the newest configuration, and of both halves of a joint one.
///
/// A configuration is in force once it is in a log (thesis 4.1), so an uncommitted one counts if
/// the election depends on its node. That is the voter with the newest log, which rejects all other
/// voters, and any other node whose log is at least as new.
pub(crate) fn must_serve(survivors: &[Survivor<'_>], committed: &Membership) -> bool {
    let voters = survivors.iter().filter(|it| it.votes_in(it.raft.membership()));
    let Some(newest) = voters.map(|it| it.raft.last()).max() else { return false };
    let deciding = survivors.iter().filter(|it| it.raft.last() >= newest);
    let mut configs = deciding.map(|it| it.raft.membership()).filter(|it| !it.voters.is_empty());
    is_quorum(survivors, committed) && configs.all(|config| is_quorum(survivors, config))
}

/// Chooses nodes without which the others [must serve](must_serve), usually as many voters as possible.
/// `below` draws a random number.
pub(crate) fn choose_dead(
    mut survivors: Vec<Survivor<'_>>,
    committed: &Membership,
    mut below: impl FnMut(u64) -> u64,
) -> Vec<NodeId> {
    let mut order = survivors.clone();
    order.sort_by_cached_key(|_| below(1 << 32));
    let voters = survivors.iter().filter(|it| it.votes_in(committed));
    match (below(3), voters.min_by_key(|it| it.raft.last())) {
        // The leader dies, and outdated voters remain.
        (0, _) => order.sort_by_key(|it| Reverse((it.raft.last(), it.raft.is_leader()))),
        // The most outdated voter remains, with the members that it does not know.
        (1, Some(Survivor { raft: outdated, .. })) => {
            let known = outdated.membership().members();
            order.sort_by_key(|it| (it.raft.id() == outdated.id(), !known.contains(&it.raft.id())));
        }
        _ => {}
    }
    let mut dead = Vec::new();
    for victim in order {
        let id = victim.raft.id();
        let others: Vec<_> = survivors.iter().copied().filter(|it| it.raft.id() != id).collect();
        let is_spared = below(if victim.votes_in(committed) { 8 } else { 2 }) == 0;
        if !is_spared && must_serve(&others, committed) {
            dead.push(id);
            survivors = others;
        }
    }
    dead
}
