//! The leader's view of its followers' work, and what it does about its own.

use std::collections::BTreeMap;

use super::own::Unchanged;
use super::pace::{Bottleneck, SECOND_US, Wins};
use super::verdict::{self, Facts, Reason};
use crate::core::Core;
use crate::core::availability::STALL_US;
use crate::messages::Actions;
use raft::message::Input;
use raft::progress::ReplicationState;
use raft::types::{Index, NodeId, Term};
use store::StoreError;
use wire::{Report, Resource};

/// Election timeouts for which entries may fail to arrive. A hung connection is replaced in less.
const STARVED_TIMEOUTS: u64 = 8;
/// Election timeouts for which a report is evidence.
const REPORT_TIMEOUTS: u64 = 2;
/// A leader without writes for this long is idle, and its delay does not matter.
const IDLE_US: u64 = 60 * SECOND_US;
/// For how long a leader whose entries did not arrive is the last choice as a successor.
const BAD_LINKS_US: u64 = 600 * SECOND_US;

/// What a leader has observed in its term.
#[derive(Debug, Default)]
pub(super) struct Followers {
    term: Term,
    all: BTreeMap<NodeId, Follower>,
    /// The end of the last second with writes.
    active_at_us: Option<u64>,
    /// The voter that this leader last chose to succeed it.
    successor: Option<NodeId>,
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
        (self.progress.now_us - at_us < REPORT_TIMEOUTS * self.timeout_us()).then_some(report)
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
            && self.progress.pace.sync_us() < self.timeout_us() / 2
            && self.progress.budget.allows_handover(self.now.mono_us);
        let limit_us = if is_urgent { self.timeout_us() } else { self.timeout_us().max(STALL_US) };
        (number == self.progress.own.syncs && age_us >= limit_us).then_some(number)
    }

    /// Whether this follower is fit, is not waiting, and has applied all but the last seconds' entries.
    fn is_good_successor(&self, id: NodeId) -> bool {
        self.fresh_report(id).is_some_and(|report| {
            report.is_fit
                && !report.has_bad_links
                && report.waiting.is_none_or(|(_, us)| us < self.timeout_us())
                && report.applied >= self.progress.applied[0]
        })
    }

    /// The voter that should lead next, if this node must go.
    pub(in crate::core) fn best_successor(&self) -> Option<NodeId> {
        let good = self.raft.most_caught_up_among(|id| self.is_good_successor(id));
        good.or_else(|| self.raft.most_caught_up())
    }

    fn better_delay_us(&self, id: NodeId) -> Option<u64> {
        let is_better = self.progress.followers.all.get(&id)?.wins.are_enough()
            && self.is_good_successor(id)
            && self.leader_delay().is_some();
        if is_better { self.fresh_report(id)?.delay_us } else { None }
    }

    pub(super) fn has_faster_follower(&self) -> bool {
        self.progress.followers.all.values().any(|it| it.wins.are_enough())
    }

    /// The chosen successor, if it has the whole log and may therefore be campaigning. A candidate is
    /// silent until its own vote is durable, which can take longer than the transfer's timeout.
    fn campaigning_successor(&self) -> Option<NodeId> {
        let id = self.progress.followers.successor?;
        let (report, at_us) = self.progress.followers.all.get(&id)?.report?;
        let (_, progress) = self.raft.progress().find(|(other, _)| *other == id)?;
        let silence_max_us =
            report.sync_us.saturating_mul(2).saturating_add(REPORT_TIMEOUTS * self.timeout_us());
        let may_campaign = report.is_fit
            && self.raft.membership().voters.contains(&id)
            && progress.matched == self.raft.last().index;
        (may_campaign && self.progress.now_us - at_us < silence_max_us).then_some(id)
    }

    fn facts(&self) -> Facts<'_> {
        let (request, now_us) = (self.sync_request(), self.progress.now_us);
        let follower = |(id, progress): (NodeId, &raft::progress::Progress)| {
            let report = self.fresh_report(id)?;
            let starving_us = self.progress.followers.all.get(&id)?.starving.age_us(now_us);
            Some(verdict::Follower {
                id,
                matched: progress.matched,
                applied: report.applied,
                is_fit: report.is_fit,
                has_bad_links: report.has_bad_links,
                has_synced: request.is_some() && report.sync_request == request,
                is_starved: starving_us >= STARVED_TIMEOUTS * self.timeout_us(),
                better_delay_us: self.better_delay_us(id),
            })
        };
        // Entries that wait behind a slow sync would let a transfer time out.
        let has_unsent = self.syncing && self.log.has_staged();
        Facts {
            id: self.us.node,
            membership: self.raft.membership(),
            applied: self.applied,
            is_stuck: self.is_stuck(),
            campaigning_successor: self.campaigning_successor(),
            may_hand_over: self.progress.budget.allows_handover(self.now.mono_us)
                && !self.is_leader_chosen()
                && !has_unsent,
            followers: self.raft.progress().filter_map(follower).collect(),
        }
    }

    /// Gives up leadership if the reports call for that.
    pub(super) fn judge_leadership(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        let term = self.raft.term();
        if !self.raft.is_leader()
            || self.progress.followers.term != term
            || self.raft.transferring_to().is_some()
        {
            return Ok(());
        }
        let Some((reason, to)) = self.facts().verdict() else { return Ok(()) };
        let (input, is_voluntary, why) = match reason {
            Reason::Stalled(Resource::Log) => (
                Input::Resign { to },
                true,
                "this node's log cannot be synced, and the others' can",
            ),
            Reason::Stalled(Resource::Link) => {
                (Input::Resign { to }, false, "the followers receive heartbeats, but no entries")
            }
            Reason::Stalled(Resource::Database) => (
                Input::Transfer { to },
                false,
                "this node's checkpoint keeps it from applying entries",
            ),
            Reason::Slow => {
                (Input::Transfer { to }, true, "another voter would commit much sooner")
            }
        };
        self.progress.followers.successor = Some(to);
        let slow = self.slow_leader();
        telemetry::log!(
            WARN,
            %to,
            why,
            bottleneck = slow.map(|it| it.bottleneck.as_str()),
            delay_ms = slow.map(|it| it.delay_us / 1000),
            "giving up leadership"
        );
        if reason == Reason::Stalled(Resource::Link) {
            self.progress.bad_links_until_us = self.progress.now_us + BAD_LINKS_US;
        }
        if is_voluntary && self.progress.budget.allows_handover(self.now.mono_us) {
            self.progress.budget.spend(term, self.now.mono_us);
        }
        self.step_raft(input, actions)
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
