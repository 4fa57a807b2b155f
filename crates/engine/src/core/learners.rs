//! Detects learners whose planned promotion does not happen. Only the leader can tell.
//!
//! Catching up may take any time, as long as the learner's lag shrinks or it receives a snapshot.
//! Learners without a planned promotion are not monitored.

use std::collections::BTreeMap;

use super::Core;
use crate::messages::{Actions, Stall};
use raft::WaitsFor;
use raft::types::NodeId;

/// Ticks without progress after which a learner is stalled.
const PROGRESS_TICKS: u64 = 400;
/// Ticks that an operator has for adding a third member. Until then the cluster has one voter.
const THIRD_MEMBER_TICKS: u64 = 12_000;
/// Failed transfers after which another one no longer counts as progress.
const FAILED_SNAPSHOTS: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct Learners(BTreeMap<NodeId, Learner>);

#[derive(Debug)]
struct Learner {
    waits_for: WaitsFor,
    /// The tick of its last progress, or at which it began to wait.
    since: u64,
    /// Its smallest lag since it was last unreachable or needed a snapshot.
    least_lag: u64,
    failed_snapshots: u32,
    stall: Option<Stall>,
}

impl Learners {
    pub(super) fn snapshot_failed(&mut self, to: NodeId) {
        if let Some(learner) = self.0.get_mut(&to) {
            learner.failed_snapshots = learner.failed_snapshots.saturating_add(1);
        }
    }

    pub(super) fn is_alarm(&self) -> bool {
        self.0.values().any(|learner| learner.stall.is_some())
    }
}

impl Learner {
    fn new(waits_for: WaitsFor, tick: u64) -> Self {
        Self { waits_for, since: tick, least_lag: u64::MAX, failed_snapshots: 0, stall: None }
    }

    /// `lag` is `None` if the learner does not respond.
    fn observe(&mut self, lag: Option<u64>, gets_snapshot: bool, tick: u64) -> Option<Stall> {
        if self.waits_for == WaitsFor::ThirdMember {
            return (tick - self.since >= THIRD_MEMBER_TICKS).then_some(Stall::ThirdMember);
        }
        match lag {
            None => (self.least_lag, self.failed_snapshots) = (u64::MAX, 0),
            Some(lag) if gets_snapshot && self.failed_snapshots < FAILED_SNAPSHOTS => {
                self.since = tick;
                self.least_lag = lag;
            }
            Some(lag) if lag < self.least_lag => (self.since, self.least_lag) = (tick, lag),
            Some(_) => {}
        }
        let stall = if lag.is_some() { Stall::Behind } else { Stall::Unreachable };
        (tick - self.since >= PROGRESS_TICKS).then_some(stall)
    }
}

impl<W> Core<W> {
    /// Updates the stalled learners and reports new ones. Runs at every tick.
    pub(super) fn detect_stalled_learners(&mut self, actions: &mut Actions<W>) {
        let raft = &self.raft;
        let learners = &mut self.learners.0;
        learners.retain(|id, it| raft.is_leader() && raft.waits_for(*id) == Some(it.waits_for));
        for (id, progress) in raft.progress() {
            // Beside a witness, further members are meant to stay learners.
            let Some(waits_for) = raft.waits_for(id).filter(|it| *it != WaitsFor::Vacancy) else {
                continue;
            };
            let learner = learners.entry(id).or_insert_with(|| Learner::new(waits_for, self.ticks));
            let lag = raft.last().index.0.saturating_sub(progress.matched.0);
            let lag = (progress.silent_ticks < raft.election_ticks()).then_some(lag);
            let stall = learner.observe(lag, self.snapshot_transfers.is_under_way(id), self.ticks);
            if std::mem::replace(&mut learner.stall, stall) != stall {
                actions.measured.stalled_learners.extend(stall.map(|stall| (id, stall)));
            }
        }
    }
}
