//! A disk is set back, as a whole, to an older image of itself: a snapshot of a virtual machine.
//!
//! Nobody survives that when the node was needed: what it had promised is gone, and others counted
//! on it. So it happens to one node at a time, and only while a majority of the voters is there
//! without it, follows one leader and holds whatever the node acknowledged.

use std::collections::BTreeSet;

use raft::RoleKind;
use testing::Survival;

use super::*;

/// What the disk of a node held once.
pub(super) struct Image {
    node: usize,
    incarnation: u64,
    disk: SimDisk,
    /// Configurations that were committed then: an older one must not come back.
    configs: usize,
}

/// A node that lives on an older disk, until it has everything again.
#[derive(Clone, Copy, Debug)]
pub(super) struct Older {
    pub(super) node: usize,
    /// The last entry that was committed when it came back, or that it had acknowledged.
    pub(super) goal: u64,
    noticed: bool,
}

impl Older {
    pub(super) fn new(node: usize, goal: u64) -> Self {
        Self { node, goal, noticed: false }
    }
}

impl Sim {
    /// Takes an image, or ends the node of the last one, which comes back with it.
    pub(super) fn set_back(&mut self) -> Result<(), Violation> {
        if !self.chaos {
            return Ok(());
        }
        let next = 100_000 + self.rng.below(1_000_000);
        self.later(next, Happening::SetBack);
        let Some(image) = self.image.take() else {
            let node = pick(&mut self.rng, self.nodes.len() as u64);
            self.take_image(node);
            return Ok(());
        };
        let (node, it) = (image.node, &self.nodes[image.node]);
        if it.incarnation != image.incarnation || self.configs.len() != image.configs {
            return Ok(()); // too old: another one is taken next time
        }
        // Without a leader the others first have to find one.
        let leads = self.leader() == Some(node);
        let runs = it.core.is_some() && !it.paused;
        if runs && (leads || self.can_do_without(&image)) {
            self.crash(node)?;
            self.nodes[node].present = false;
            // Longer than its last words take.
            let off = if leads { 1_500_000 } else { 150_000 } + self.rng.below(300_000);
            self.later(off, Happening::Return { node });
        }
        self.image = Some(image);
        Ok(())
    }

    fn take_image(&mut self, node: usize) {
        let (it, ruling) = (&self.nodes[node], self.ruling());
        let Some(core) = &it.core else { return };
        if core.raft().membership() == ruling && ruling.is_voter(it.id) && faults::is_well(core) {
            let (disk, incarnation) = (it.disk.image(Survival::None), it.incarnation);
            self.image = Some(Image { node, incarnation, disk, configs: self.configs.len() });
        }
    }

    /// The node starts again, on the older disk if the others can do without what it forgets.
    pub(super) fn come_back(&mut self, node: usize) -> Result<(), Violation> {
        let Some(image) = self.image.take().filter(|image| image.node == node) else {
            return Ok(());
        };
        if self.nodes[node].incarnation != image.incarnation {
            return Ok(()); // it lost its disk meanwhile, and waits until it is taken in
        }
        self.nodes[node].present = true;
        if self.nodes[node].core.is_some() {
            return Ok(());
        }
        if self.chaos && self.can_do_without(&image) {
            let it = &mut self.nodes[node];
            let goal = self.committed.max(it.acked.map_or(0, |(index, _)| index));
            (it.disk, it.acked, it.durable) = (image.disk, None, 0);
            // It may vote again in a term that is over.
            let (id, lifetime) = (it.id, it.incarnation);
            self.votes.retain(|(voter, of, _), _| (*voter, *of) != (id, lifetime));
            self.older = Some(Older::new(node, goal));
            self.report.set_backs += 1;
        }
        self.start(node)
    }

    fn can_do_without(&mut self, image: &Image) -> bool {
        self.forget_rotten();
        let Some(leader) = self.leader().filter(|leader| *leader != image.node) else {
            return false;
        };
        let (it, ruling) = (&self.nodes[image.node], self.ruling());
        let same = it.incarnation == image.incarnation && self.configs.len() == image.configs;
        if !same || !self.is_sound() || self.rotten.is_some() || self.diverged.is_some() {
            return false;
        }
        let leads = self.nodes[leader].core.as_ref().expect("it leads").raft();
        let (leader, term) = (leads.id(), leads.term());
        let own = it.id;
        let others =
            || self.nodes.iter().filter(move |other| other.core.is_some() && other.id != own);
        // Candidates of a term that is over could count a vote that it gave to somebody else.
        let agree = others().all(|other| {
            let raft = other.core.as_ref().expect("it runs").raft();
            !other.paused
                && raft.leader() == Some(leader)
                && raft.term() == term
                && matches!(raft.role(), RoleKind::Leader | RoleKind::Follower)
        });
        let has_all = |other: &&SimNode| {
            let core = other.core.as_ref().expect("it runs");
            let (raft, log) = (core.raft(), core.log());
            let holds = |(index, chain): (u64, u64)| {
                index <= raft.durable().0
                    && (index < log.first().0 || log.chain_at(Index(index)) == Some(chain))
            };
            raft.membership() == ruling
                && raft.durable().0 >= self.committed
                && raft.terms().at(raft.durable()) == Some(term)
                && it.acked.is_none_or(holds)
        };
        let having: BTreeSet<NodeId> = others()
            .filter(has_all)
            .map(|other| other.id)
            .filter(|id| ruling.is_voter(*id))
            .collect();
        agree && it.term <= term.0 && 2 * having.len() > ruling.voters.len()
    }

    /// Does the node that was set back know it, and has it everything again?
    pub(super) fn look_at_older(&mut self, node: usize) {
        let (Some(older), Some(core)) = (&mut self.older, &self.nodes[node].core) else { return };
        if older.node != node {
            return;
        }
        let misses = core.raft().is_amnesiac();
        if misses && !older.noticed {
            older.noticed = true;
            self.report.noticed += 1;
        }
        let is_noted = core.log().amnesia().is_some();
        if !misses && !is_noted && core.applied().0 >= older.goal {
            self.older = None;
        }
    }
}
