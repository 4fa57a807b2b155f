//! Faults stop, a minority stays dead, and the rest must serve. Nodes without their volume, and
//! those of another cluster, do not count for the quorum.

use engine::{Answer, Event};

use super::World;
use crate::quorum::{Survivor, choose_dead, must_serve};

/// The most ticks that the rest may need.
const SERVICE_TICKS: u64 = 600;
/// Ticks after which a client gives up a request.
const REQUEST_TICKS: u64 = 20;

impl World {
    fn survivors(&self) -> Vec<Survivor<'_>> {
        let nodes = self.lab.nodes.iter();
        let own = nodes.filter(|(id, _)| Some(self.lab.clusters[id]) == self.cluster);
        let running =
            own.map(|(id, it)| Survivor { raft: it.core.raft(), incarnation: self.lab.lives[id] });
        running.filter(|it| !it.raft.is_amnesiac()).collect()
    }

    pub(super) fn serve_without_minority(&mut self) {
        self.end_faults();
        // No time passes while all nodes run.
        for id in self.ids() {
            self.machine(id).paused_until = 0;
            if !self.runs(id) {
                self.start(id);
            }
        }
        self.observe();
        if !must_serve(&self.survivors(), &self.ruling.1) {
            return;
        }
        let mut rng = testing::Rng::new(self.rng.draw());
        let dead = choose_dead(self.survivors(), &self.ruling.1, |bound| rng.below(bound));
        let has_dead_voter = dead.iter().any(|id| self.ruling.1.is_voter(*id));
        dead.iter().for_each(|id| self.stop(id.0));
        self.dead = dead;
        let deadline = self.now + SERVICE_TICKS;
        let mut has_served = false;
        while self.now < deadline && !has_served {
            self.tick();
            has_served = self.write_and_read();
        }
        // A change that was under way may have made a dead node necessary.
        let is_deadlock = !has_served && must_serve(&self.survivors(), &self.ruling.1);
        assert!(
            !is_deadlock,
            "a quorum does not serve without {:?}: {}",
            self.dead,
            self.describe()
        );
        if has_served && has_dead_voter {
            self.count("served without a voter");
        }
        self.dead.clear();
    }

    /// Writes at the leader, and then reads on each voter.
    fn write_and_read(&mut self) -> bool {
        let Some(leader) = self.leader() else { return false };
        if Some(self.lab.clusters[&leader]) != self.cluster {
            return false;
        }
        let waiter = self.write(leader, format!("without-minority-{}", self.now));
        let voters = self.survivors().into_iter().filter(|it| it.votes_in(&self.ruling.1));
        let voters: Vec<u64> = voters.map(|it| it.raft.id().0).collect();
        matches!(self.await_answer(waiter), Some(Answer::Write { result: Ok(_), .. }))
            && voters.into_iter().all(|id| {
                self.lab.waiters += 1;
                let waiter = self.lab.waiters;
                self.lab.event(id, Event::Read(vec![waiter]));
                self.await_answer(waiter) == Some(&Answer::Readable)
            })
    }

    fn await_answer(&mut self, waiter: u64) -> Option<&Answer> {
        self.observe();
        let deadline = self.now + REQUEST_TICKS;
        while self.now < deadline && !self.lab.answers.contains_key(&waiter) {
            self.tick();
        }
        self.lab.answers.get(&waiter)
    }
}
