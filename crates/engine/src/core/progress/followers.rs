//! The leader's view of its followers' work.

use std::collections::BTreeMap;

use super::pace::{SECOND_US, Wins};
use super::time::{TickingTime, Unchanged};
use crate::core::leadership;
use raft::Raft;
use raft::progress::ReplicationState;
use raft::types::{Index, NodeId, Term};
use wire::{Report, Resource};

/// Election timeouts for which entries may fail to arrive. A hung connection is replaced in less.
const STARVED_TIMEOUTS: u64 = 8;
/// Election timeouts for which a report is evidence.
const REPORT_TIMEOUTS: u64 = 2;
/// A leader without writes for this long is idle, and its delay does not matter.
const IDLE_US: u64 = 60 * SECOND_US;

/// A member whose work makes no progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stalled {
    /// What it waits for. `None` if it sends no reports.
    pub resource: Option<Resource>,
    pub duration_us: u64,
}

/// The leader's own work, with which it compares its followers.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaderWork {
    /// What it had applied a second or two ago.
    pub(super) applied_earlier: Index,
    pub(super) knows_delay: bool,
    /// The number of its stalled sync, for which the followers should prove that their disks work.
    pub(super) sync_request: Option<u64>,
}

/// How far a follower has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Position {
    matched: Index,
    /// From its report, if that is fresh.
    arrivals: Option<u64>,
}

#[derive(Debug, Default)]
struct Follower {
    /// Its last report, and when that arrived.
    report: Option<(Report, u64)>,
    /// Its position, while it lacks entries. The first report after an absence is a change too, so
    /// a member that has just returned does not count as stalled.
    lacking: Unchanged<Position>,
    /// The same, while it also reports that it has nothing to sync.
    starving: Unchanged<Position>,
    wins: Wins,
}

impl Follower {
    fn fresh_report(&self, time: TickingTime) -> Option<&Report> {
        let (report, at_us) = self.report.as_ref()?;
        (time.now_us() - at_us < time.timeouts_us(REPORT_TIMEOUTS)).then_some(report)
    }

    /// What its work says about it as the next leader. `None` without a fresh report.
    fn work(&self, leader: LeaderWork, time: TickingTime) -> Option<leadership::Work> {
        let report = self.fresh_report(time)?;
        let is_ready = report.is_fit
            && !report.has_bad_links
            && report.waiting.is_none_or(|(_, us)| us < time.timeouts_us(1))
            && report.applied >= leader.applied_earlier;
        let is_better = is_ready && leader.knows_delay && self.wins.are_enough();
        let request = leader.sync_request;
        Some(leadership::Work {
            applied: report.applied,
            is_fit: report.is_fit,
            is_ready,
            has_bad_links: report.has_bad_links,
            has_synced: request.is_some() && report.sync_request == request,
            is_starved: self.starving.age_us(time) >= time.timeouts_us(STARVED_TIMEOUTS),
            better_delay_us: if is_better { report.delay_us } else { None },
        })
    }

    /// If a follower has the whole log, a request makes it campaign. A candidate is silent until its own
    /// vote is durable, which can take longer than the transfer's timeout. Returns how long after the
    /// start of a transfer that is possible.
    fn campaign_us(&self, has_whole_log: bool, time: TickingTime) -> Option<u64> {
        let (report, at_us) = self.report?;
        let silence_max_us =
            report.sync_us.saturating_mul(2).saturating_add(time.timeouts_us(REPORT_TIMEOUTS));
        let may_campaign = report.is_fit && has_whole_log && time.now_us() - at_us < silence_max_us;
        may_campaign.then_some(silence_max_us.saturating_add(time.timeouts_us(1)))
    }
}

/// What a leader has observed in its term.
#[derive(Debug, Default)]
pub(super) struct Followers {
    term: Term,
    all: BTreeMap<NodeId, Follower>,
    /// The end of the last second with writes.
    active_at_us: Option<u64>,
}

impl Followers {
    pub(super) fn record(&mut self, term: Term, from: NodeId, report: Report, time: TickingTime) {
        if term == self.term
            && let Some(follower) = self.all.get_mut(&from)
        {
            follower.report = Some((report, time.now_us()));
        }
    }

    /// Runs at every tick. `written` is the last entry that the leader can send.
    pub(super) fn observe(&mut self, raft: &Raft, written: Index, time: TickingTime) {
        if self.term != raft.term() || !raft.is_leader() {
            *self = Self { term: raft.term(), ..Self::default() };
        }
        for (id, progress) in raft.progress() {
            let follower = self.all.entry(id).or_default();
            let report = follower.fresh_report(time).copied();
            // Only a report can tell whether a snapshot advances.
            let is_unknown = report.is_none()
                && raft.is_heard(id)
                && matches!(progress.flow, ReplicationState::Snapshot { .. });
            let lacks_entries = progress.matched < written && !is_unknown;
            let is_idle = report.is_some_and(|it| !it.has_unsynced);
            let position =
                Position { matched: progress.matched, arrivals: report.map(|it| it.arrivals) };
            follower.lacking.observe(lacks_entries.then_some(position), time);
            follower.starving.observe((lacks_entries && is_idle).then_some(position), time);
        }
        self.all.retain(|id, _| raft.progress().any(|(other, _)| other == *id));
    }

    /// Compares the commit delays at the end of a second with writes. `own_us` is `None` if the
    /// leader's delay proves nothing.
    pub(super) fn compare_delays(&mut self, own_us: Option<u64>, time: TickingTime) {
        self.active_at_us = Some(time.now_us());
        for follower in self.all.values_mut() {
            let delay_us = follower.fresh_report(time).and_then(|report| report.delay_us);
            follower.wins.record(own_us, delay_us);
        }
    }

    pub(super) fn is_leader_idle(&self, time: TickingTime) -> bool {
        self.active_at_us.is_none_or(|at_us| time.now_us() - at_us >= IDLE_US)
    }

    pub(super) fn has_faster(&self) -> bool {
        self.all.values().any(|follower| follower.wins.are_enough())
    }

    pub(super) fn fresh_report(&self, id: NodeId, time: TickingTime) -> Option<&Report> {
        self.all.get(&id)?.fresh_report(time)
    }

    /// This follower's commit delay, if it is ready to lead and would be much faster.
    pub(super) fn better_delay_us(
        &self,
        id: NodeId,
        leader: LeaderWork,
        time: TickingTime,
    ) -> Option<u64> {
        self.all.get(&id)?.work(leader, time)?.better_delay_us
    }

    /// All followers, in Raft's order of preference, with the best one last.
    pub(super) fn ranked(
        &self,
        raft: &Raft,
        leader: LeaderWork,
        time: TickingTime,
    ) -> Vec<leadership::Follower> {
        let mut followers: Vec<_> = raft.progress().collect();
        followers.sort_by_key(|(_, progress)| progress.rank());
        let is_current = self.term == raft.term();
        let describe = |(id, progress): (NodeId, &raft::progress::Progress)| {
            let observed = self.all.get(&id);
            let has_whole_log = progress.matched == raft.last().index;
            leadership::Follower {
                id,
                matched: progress.matched,
                is_heard: raft.is_heard(id),
                campaign_us: observed.and_then(|it| it.campaign_us(has_whole_log, time)),
                work: if is_current { observed.and_then(|it| it.work(leader, time)) } else { None },
            }
        };
        followers.into_iter().map(describe).collect()
    }

    /// What a follower waits for, and for how long its work has made no progress.
    pub(super) fn waiting(&self, id: NodeId, time: TickingTime) -> Option<Stalled> {
        let follower = self.all.get(&id)?;
        let report = follower.fresh_report(time);
        // A report may have arrived since the last tick.
        let arrivals = report.map(|it| it.arrivals);
        let is_unchanged = follower.lacking.value().is_some_and(|it| it.arrivals == arrivals);
        let lacking_us = if is_unchanged { follower.lacking.age_us(time) } else { 0 };
        let Some(report) = report else {
            return Some(Stalled { resource: None, duration_us: lacking_us });
        };
        let (resource, waiting_us) = report.waiting.unwrap_or((Resource::Link, 0));
        Some(Stalled { resource: Some(resource), duration_us: lacking_us.max(waiting_us) })
    }
}
