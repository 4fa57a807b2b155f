//! The leader's view of its followers' work.

use std::collections::BTreeMap;

use super::own::Unchanged;
use super::pace::{Bottleneck, SECOND_US, Wins};
use crate::core::availability::STALL_US;
use crate::core::{Core, leadership};
use raft::progress::ReplicationState;
use raft::types::{Index, NodeId, Term};
use wire::{Report, Resource};

/// Election timeouts for which entries may fail to arrive. A hung connection is replaced in less.
const STARVED_TIMEOUTS: u64 = 8;
/// Election timeouts for which a report is evidence.
const REPORT_TIMEOUTS: u64 = 2;
/// A leader without writes for this long is idle, and its delay does not matter.
const IDLE_US: u64 = 60 * SECOND_US;

/// What a leader has observed in its term.
#[derive(Debug, Default)]
pub(super) struct Followers {
    term: Term,
    all: BTreeMap<NodeId, Follower>,
    /// The end of the last second with writes.
    active_at_us: Option<u64>,
}

#[derive(Debug, Default)]
struct Follower {
    /// Its last report, and when that arrived.
    report: Option<(Report, u64)>,
    /// Its match index and its reported arrivals, while it lacks entries. The first report after an
    /// absence is a change too, so a member that has just returned does not count as stalled.
    lacking: Unchanged<(Index, Option<u64>)>,
    /// The same, while it also reports that it has nothing to sync.
    starving: Unchanged<(Index, Option<u64>)>,
    wins: Wins,
}

/// A member whose work makes no progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stalled {
    /// What it waits for. `None` if it sends no reports.
    pub resource: Option<Resource>,
    pub duration_us: u64,
}

/// A leader that stays although another voter would be much faster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlowLeader {
    pub delay_us: u64,
    pub bottleneck: Bottleneck,
    pub faster: NodeId,
    pub faster_delay_us: u64,
}

impl Followers {
    pub(super) fn record(&mut self, term: Term, from: NodeId, report: Report, now_us: u64) {
        if term == self.term
            && let Some(follower) = self.all.get_mut(&from)
        {
            follower.report = Some((report, now_us));
        }
    }
}

impl<W> Core<W> {
    fn fresh_report(&self, id: NodeId) -> Option<&Report> {
        let (report, at_us) = self.progress.followers.all.get(&id)?.report.as_ref()?;
        (self.progress.now_us - at_us < REPORT_TIMEOUTS * self.election_timeout_us())
            .then_some(report)
    }

    /// Runs at every tick.
    pub(super) fn observe_followers(&mut self) {
        let (term, now_us) = (self.raft.term(), self.progress.now_us);
        if self.progress.followers.term != term || !self.raft.is_leader() {
            self.progress.followers = Followers { term, ..Followers::default() };
        }
        let written = self.log.written().index;
        for (id, progress) in self.raft.progress() {
            let report = self.fresh_report(id).copied();
            // Only a report can tell whether a snapshot advances.
            let is_unknown = report.is_none()
                && self.raft.is_heard(id)
                && matches!(progress.flow, ReplicationState::Snapshot { .. });
            let lacks_entries = progress.matched < written && !is_unknown;
            let is_idle = report.is_some_and(|it| !it.has_unsynced);
            let follower = self.progress.followers.all.entry(id).or_default();
            let position = (progress.matched, report.map(|it| it.arrivals));
            follower.lacking.observe(lacks_entries.then_some(position), now_us);
            follower.starving.observe((lacks_entries && is_idle).then_some(position), now_us);
        }
        let raft = &self.raft;
        self.progress.followers.all.retain(|id, _| raft.progress().any(|(other, _)| other == *id));
    }

    /// Compares the commit delays at the end of a second with writes.
    pub(super) fn compare_delays(&mut self, is_busy: bool) {
        self.progress.followers.active_at_us = Some(self.progress.now_us);
        let own_us = if is_busy { None } else { self.leader_delay().map(|(us, _)| us) };
        for id in Vec::from_iter(self.progress.followers.all.keys().copied()) {
            let delay_us = self.fresh_report(id).and_then(|report| report.delay_us);
            self.progress.followers.all.entry(id).or_default().wins.record(own_us, delay_us);
        }
    }

    /// This leader's commit delay, unless it is idle. With `raft.lease` its distance does not count,
    /// because its near clients read without a round trip.
    pub(super) fn leader_delay(&self) -> Option<(u64, Bottleneck)> {
        let pace = &self.progress.pace;
        if self.progress.now_us - self.progress.followers.active_at_us? >= IDLE_US {
            None
        } else if self.raft.config().lease.is_some() {
            Some(pace.own_delay())
        } else {
            pace.delay(self.us.node, self.raft.membership())
        }
    }

    /// The number of the stalled sync, if the followers should prove that their disks work.
    pub(super) fn sync_request(&self) -> Option<u64> {
        let (number, age_us) = self.progress.own.log.get(self.progress.now_us)?;
        // If all its syncs are slow, requests would only slow down the followers too.
        let is_urgent = self.raft.last().index > self.applied
            && self.progress.pace.sync_us() < self.election_timeout_us() / 2
            && self.progress.budget.allows_handover(self.now.mono_us);
        let limit_us = if is_urgent {
            self.election_timeout_us()
        } else {
            self.election_timeout_us().max(STALL_US)
        };
        (number == self.progress.own.syncs && age_us >= limit_us).then_some(number)
    }

    /// Whether this follower is fit, is not waiting, and has applied all but the last seconds' entries.
    fn is_ready_to_lead(&self, id: NodeId) -> bool {
        self.fresh_report(id).is_some_and(|report| {
            report.is_fit
                && !report.has_bad_links
                && report.waiting.is_none_or(|(_, us)| us < self.election_timeout_us())
                && report.applied >= self.progress.applied[0]
        })
    }

    fn better_delay_us(&self, id: NodeId) -> Option<u64> {
        let is_better = self.progress.followers.all.get(&id)?.wins.are_enough()
            && self.is_ready_to_lead(id)
            && self.leader_delay().is_some();
        if is_better { self.fresh_report(id)?.delay_us } else { None }
    }

    pub(super) fn has_faster_follower(&self) -> bool {
        self.progress.followers.all.values().any(|it| it.wins.are_enough())
    }

    /// If a follower has the whole log, a request makes it campaign. A candidate is silent until its own
    /// vote is durable, which can take longer than the transfer's timeout. Returns how long after the
    /// start of a transfer that is possible.
    fn campaign_us(&self, id: NodeId, matched: Index) -> Option<u64> {
        let (report, at_us) = self.progress.followers.all.get(&id)?.report?;
        let silence_max_us = report
            .sync_us
            .saturating_mul(2)
            .saturating_add(REPORT_TIMEOUTS * self.election_timeout_us());
        let may_campaign = report.is_fit
            && matched == self.raft.last().index
            && self.progress.now_us - at_us < silence_max_us;
        may_campaign.then_some(silence_max_us.saturating_add(self.election_timeout_us()))
    }

    /// All followers, in Raft's order of preference, with the best one last.
    pub(in crate::core) fn observed_followers(&self) -> Vec<leadership::Follower> {
        let (request, now_us) = (self.sync_request(), self.progress.now_us);
        let work = |id: NodeId| {
            let report = self.fresh_report(id)?;
            let starving_us = self.progress.followers.all.get(&id)?.starving.age_us(now_us);
            Some(leadership::Work {
                applied: report.applied,
                is_fit: report.is_fit,
                is_ready: self.is_ready_to_lead(id),
                has_bad_links: report.has_bad_links,
                has_synced: request.is_some() && report.sync_request == request,
                is_starved: starving_us >= STARVED_TIMEOUTS * self.election_timeout_us(),
                better_delay_us: self.better_delay_us(id),
            })
        };
        let is_observed = self.progress.followers.term == self.raft.term();
        let mut followers: Vec<_> = self.raft.progress().collect();
        followers.sort_by_key(|(_, progress)| progress.rank());
        let follower = |(id, progress): (NodeId, &raft::progress::Progress)| leadership::Follower {
            id,
            matched: progress.matched,
            is_heard: self.raft.is_heard(id),
            campaign_us: self.campaign_us(id, progress.matched),
            work: if is_observed { work(id) } else { None },
        };
        followers.into_iter().map(follower).collect()
    }

    /// Set while another voter would be a much faster leader than this node.
    pub fn slow_leader(&self) -> Option<SlowLeader> {
        let voters = self.raft.membership().voters.iter();
        let (faster_delay_us, faster) =
            voters.filter_map(|id| Some((self.better_delay_us(*id)?, *id))).min()?;
        let (delay_us, bottleneck) = self.leader_delay()?;
        Some(SlowLeader { delay_us, bottleneck, faster, faster_delay_us })
    }

    /// Set if the work of this node, or of one of its followers, has made no progress for a
    /// second or more.
    pub fn stalled(&self, id: NodeId) -> Option<Stalled> {
        let stalled = if id == self.us.node {
            let (resource, duration_us) = self.waiting()?;
            Stalled { resource: Some(resource), duration_us }
        } else {
            let lacking = self.progress.followers.all.get(&id)?.lacking.get(self.progress.now_us);
            let report = self.fresh_report(id);
            // A report may have arrived since the last tick.
            let lacking_us = match lacking {
                Some(((_, arrivals), us)) if arrivals == report.map(|it| it.arrivals) => us,
                Some(_) | None => 0,
            };
            let waiting = report.map(|it| it.waiting.unwrap_or((Resource::Link, 0)));
            let duration_us = lacking_us.max(waiting.map_or(0, |(_, us)| us));
            Stalled { resource: waiting.map(|(resource, _)| resource), duration_us }
        };
        (stalled.duration_us >= SECOND_US).then_some(stalled)
    }

    /// The recent sync time of this node or of a follower, in microseconds.
    pub fn sync_us(&self, id: NodeId) -> Option<u64> {
        if id == self.us.node {
            return Some(self.progress.pace.sync_us());
        }
        self.fresh_report(id).map(|report| report.sync_us)
    }

    /// The recent round trip to another member, in microseconds.
    pub fn round_trip_us(&self, id: NodeId) -> Option<u64> {
        self.progress.pace.round_trip_us(id)
    }
}
