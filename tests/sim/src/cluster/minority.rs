//! Faults stop, a minority stays dead, and the rest must serve. Starting every node first would
//! hide a cluster that needs more than a quorum.
//!
//! Service is required whenever [`must_serve`] says so. These nodes do not count for the quorum:
//!
//! - A node with corrupt, rolled-back or altered files, until it has repaired them. It may lack entries
//!   that it has acknowledged, so it must reject candidates that it would otherwise elect.
//! - A node with an empty disk, which is another incarnation than the member.
//! - A member whose machine never got a certificate.

use std::cell::Cell;
use std::rc::Rc;

use engine::{Answer, Event};

use super::tasks::{POLL_US, Task};
use super::{Happening, Plan, Sim, Violation, catalog, checks, id_of, node_of};
use crate::quorum::{Survivor, choose_dead, must_serve};

/// How long the rest may take. It covers elections of last resort, and a snapshot.
const SERVICE_US: u64 = 15_000_000;

/// How the phase ended.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct MinorityReport {
    /// Runs that served while a voter was dead.
    served: u64,
    /// Those of them in which the leader had died.
    without_leader: u64,
    /// Those in which a voter had just returned from a long absence.
    with_absentee: u64,
    /// Runs that did not serve, and had no intact quorum.
    excused: u64,
}

impl MinorityReport {
    pub(super) fn add(&mut self, other: &Self) {
        self.served += other.served;
        self.without_leader += other.without_leader;
        self.with_absentee += other.with_absentee;
        self.excused += other.excused;
    }

    pub(crate) fn assert_exercised(&self, seeds: u64) {
        assert!(self.served > seeds / 2, "clusters served while voters were dead: {self:?}");
        assert!(self.without_leader > seeds / 100, "among them the leader: {self:?}");
        assert!(self.with_absentee > seeds / 50, "and with a returning voter: {self:?}");
        assert!(self.excused < seeds / 10, "nearly all had a quorum: {self:?}");
    }
}

impl Plan {
    /// Draws [`Plan::absent_from_us`]. The earlier an absence begins, the more changes it misses.
    pub(super) fn draw_absence(&self, rng: &mut testing::Rng) -> Option<u64> {
        let is_absent = rng.below(if self.managed { 2 } else { 6 }) == 0;
        let latest_us = if rng.below(2) == 0 { 1_000_000 } else { 15_000_000 };
        is_absent.then(|| 500_000 + rng.below(latest_us))
    }
}

impl Sim {
    /// Keeps a voter down until the faults end, if the others are a quorum.
    pub(super) fn begin_absence(&mut self) -> Result<(), Violation> {
        let voters = self.ruling().voters.clone();
        if !self.chaos || voters.len() < 3 {
            return Ok(());
        }
        let node = node_of(voters[self.rng.index(voters.len())].0);
        self.dead.push(node);
        self.kill_alive(node)
    }

    fn survivors(&self) -> Vec<Survivor<'_>> {
        let damaged = [self.rotten, self.diverged, self.older.map(|older| older.node)];
        let nodes = self.nodes.iter().enumerate();
        let intact = nodes
            .filter(|(node, _)| !damaged.contains(&Some(*node)) && !self.lacks_credentials(*node));
        let running = intact.filter_map(|(_, it)| {
            Some(Survivor { raft: it.core.as_ref()?.raft(), incarnation: it.incarnation })
        });
        running.filter(|it| !it.raft.is_amnesiac()).collect()
    }

    /// Checks the simulator itself. A node without ticks looks like a bug that prevents elections.
    fn check_clocks_run(&self) -> Result<(), Violation> {
        let mut ticks = vec![0; self.nodes.len()];
        for due in &self.queue {
            if let Happening::Tick { node, lifetime } = due.what {
                ticks[node] += usize::from(self.lives(node, lifetime));
            }
        }
        match (0..ticks.len()).find(|node| self.is_running(*node) && ticks[*node] != 1) {
            Some(node) => Err(Violation(format!("{} has {} timers", id_of(node), ticks[node]))),
            None => Ok(()),
        }
    }

    pub(super) fn serve_without_minority(&mut self) -> Result<(), Violation> {
        let (absentee, leader) = (self.dead.pop(), self.leader());
        // No time passes while all nodes run.
        self.heal_all()?;
        self.check_clocks_run()?;
        self.forget_rotten();
        let task = self.task();
        let dead = choose_dead(self.survivors(), self.ruling(), |bound| task.below(bound));
        let has_dead_voter = dead.iter().any(|id| self.ruling().is_voter(*id));
        self.dead = dead.iter().map(|id| node_of(id.0)).collect();
        for node in self.dead.clone() {
            self.crash(node)?;
        }

        let deadline = self.now + SERVICE_US;
        let has_served = Rc::new(Cell::new(false));
        let result = Rc::clone(&has_served);
        self.spawn(None, async move |task| {
            while task.now_us() < deadline && !result.get() {
                result.set(write_and_read(&task).await.is_some());
                task.sleep(POLL_US).await;
            }
        });
        while self.now < deadline && !has_served.get() {
            self.run_until(self.now + POLL_US)?;
        }

        let dead_nodes = std::mem::take(&mut self.dead);
        if !has_served.get() {
            // A change that was under way may have made a dead node necessary.
            self.forget_rotten();
            if must_serve(&self.survivors(), self.ruling()) {
                let why = format!("a quorum does not serve without {dead:?}: {}", self.picture());
                return Err(Violation(why));
            }
            self.report.minority.excused += 1;
        } else if has_dead_voter {
            let report = &mut self.report.minority;
            report.served += 1;
            report.without_leader += u64::from(leader.is_some_and(|it| dead_nodes.contains(&it)));
            report.with_absentee += u64::from(absentee.is_some_and(|it| !dead_nodes.contains(&it)));
        }
        Ok(())
    }
}

/// Writes through any voter, and then reads on each one.
async fn write_and_read(task: &Task) -> Option<()> {
    let voters = task.with(|sim| {
        let voters = sim.survivors().into_iter().filter(|it| it.votes_in(sim.ruling()));
        voters.map(|it| node_of(it.raft.id().0)).collect::<Vec<_>>()
    });
    let voters = voters.await;
    let write = |wait| Event::Propose(vec![(wait, checks::fresh_write())]);
    let answer = catalog::ask_leader(task, task.choose(&voters)?, write).await?;
    let Answer::Write { result: Ok(_), .. } = answer else { return None };
    for node in voters {
        task.read(node, |_| Some(())).await?;
    }
    Some(())
}
