//! Faults stop, a minority stays dead, and the rest must serve.

use raft::message::Input;
use raft::types::{Index, NodeId};

use super::quorum::{Survivor, choose_dead, must_serve};
use super::{Sim, TICK};

/// How many ticks [`Sim::interrupt_change`] waits for each of its steps.
const STEP_TICKS: u64 = 100;

impl Sim {
    fn survivors(&self) -> Vec<Survivor<'_>> {
        self.hosts.values().map(|host| Survivor { raft: &host.raft, incarnation: 0 }).collect()
    }

    /// Requires a write, and then a read on each voter.
    pub(super) fn serve_without_minority(&mut self) {
        // No time passes while all nodes run.
        self.heal();
        let mut rng = self.rng.clone();
        let dead = choose_dead(self.survivors(), &self.seen.members, |bound| rng.below(bound));
        self.rng = rng;
        dead.iter().for_each(|id| self.crash(*id));
        let has_dead_voter = dead.iter().any(|id| self.seen.members.is_voter(*id));
        self.dead = dead;
        let deadline = self.now + self.patience() * TICK;
        if self.write_before(deadline).is_some_and(|index| self.read_before(deadline, index)) {
            self.numbers.served_without_voters += u64::from(has_dead_voter);
        } else {
            // A change that was under way may have made a dead node necessary.
            let is_deadlock = must_serve(&self.survivors(), &self.seen.members);
            assert!(!is_deadlock, "I18: no service without {:?}: {}", self.dead, self.state());
        }
        self.dead.clear();
    }

    /// Runs events until `find` returns something.
    fn run_until<T>(
        &mut self,
        deadline: u64,
        mut find: impl FnMut(&mut Self) -> Option<T>,
    ) -> Option<T> {
        while self.now < deadline {
            self.next();
            if let Some(found) = find(self) {
                return Some(found);
            }
        }
        None
    }

    /// Returns an index up to which the log is committed, and has a new write.
    fn write_before(&mut self, deadline: u64) -> Option<Index> {
        let (mut fresh, known) = (None, self.seen.committed.len());
        self.run_until(deadline, |sim| {
            sim.propose_once_per_term(&mut fresh);
            let (_, payload) = fresh?;
            let mut entries = sim.seen.committed[known..].iter();
            entries.rfind(|entry| entry.payload == payload).map(|entry| entry.id.index)
        })
    }

    fn read_before(&mut self, deadline: u64, written: Index) -> bool {
        let served = self.run_until(deadline, |sim| {
            let has_read = |id| sim.seen.served.get(id).is_some_and(|index| *index >= written);
            let mut voters = sim.hosts.keys().filter(|id| sim.seen.members.is_voter(**id));
            let Some(&id) = voters.find(|id| !has_read(id)) else { return Some(()) };
            if sim.seen.reads.keys().all(|(node, _)| *node != id) {
                let token = sim.begin_read(id);
                sim.step(id, Input::Read { token }, &[]);
            }
            None
        });
        served.is_some()
    }

    /// In a healthy cluster, cuts off a leader that has just appended a configuration, and then its
    /// next leader. Each may still reach one node. The logs then disagree about the members.
    pub(super) fn interrupt_change(&mut self) {
        let (before, first) = (self.seen.members.clone(), self.next_config_append());
        let Some(first) = first else { return };
        let raft = &self.hosts[&first].raft;
        let (term, after) = (raft.term(), raft.membership());
        let changed =
            self.nodes.iter().copied().find(|id| before.is_voter(*id) != after.is_voter(*id));
        self.cut_off(first, changed);
        let next_leader = self.run_until(self.now + STEP_TICKS * TICK, |sim| {
            let mut nodes = sim.hosts.values().map(|host| &host.raft);
            nodes.find(|raft| raft.is_leader() && raft.term() > term).map(raft::Raft::id)
        });
        if let Some(next_leader) = next_leader {
            self.cut_off(next_leader, changed);
            self.run_until(self.now + 10 * TICK, |_| None::<()>);
        }
    }

    /// Requests changes, and returns a leader at the moment when it appends a configuration. That
    /// may be a promotion or the end of a joint change, which a leader appends by itself.
    fn next_config_append(&mut self) -> Option<NodeId> {
        let (mut known, mut due) = (self.seen.members.clone(), self.now);
        self.run_until(self.now + STEP_TICKS * TICK, |sim| {
            if sim.now >= due {
                due = sim.now + 10 * TICK;
                sim.change_members();
            }
            let leader = sim.leader()?;
            let config = sim.hosts[&leader].raft.membership();
            if *config == known {
                return None;
            }
            let changes_voters = config.voters != known.voters || known.is_joint();
            known = config.clone();
            (changes_voters && sim.rng.percent(50)).then_some(leader)
        })
    }

    fn cut_off(&mut self, leader: NodeId, changed: Option<NodeId>) {
        let anyone = self.rng.of(&self.nodes);
        let friend = self.rng.of(&[leader, changed.unwrap_or(anyone), anyone]);
        for &other in self.nodes.iter().filter(|id| ![leader, friend].contains(id)) {
            self.cut.extend([(leader, other), (other, leader)]);
        }
    }
}
