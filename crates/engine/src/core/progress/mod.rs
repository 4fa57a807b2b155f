//! Judges members by their work, because a node with a hung disk or a broken link still answers
//! heartbeats. Two rules hold:
//!
//! 1. A member counts only while it receives, syncs and applies entries.
//! 2. A node gives up its leadership or its clients only on evidence that another would do better.
//!
//! The evidence is a [`Report`] in the periodic heartbeats and their replies.
//!
//! | file | answers |
//! |---|---|
//! | `own` | what does this node wait for? |
//! | `pace` | how soon would it commit as the leader? |
//! | `followers` | what has the leader observed? |
//! | `budget` | may it hand over voluntarily? |
//!
//! `leadership` decides what follows from these observations.

mod budget;
mod followers;
mod own;
mod pace;

pub use followers::{SlowLeader, Stalled};
pub use own::Arrivals;
pub use pace::Bottleneck;

use super::Core;
use super::availability::STALL_US;
use super::leadership::Cause;
use crate::messages::Actions;
use budget::Budget;
use followers::Followers;
use own::OwnWork;
use pace::{GAIN_US, Pace};
use raft::message::{Envelope, Message};
use raft::types::{Index, NodeId, Term};
use store::StoreError;
use wire::{Maintenance, Report, Resource};

/// Election timeouts without progress that make a stall, if they are longer than [`STALL_US`].
const STALL_TIMEOUTS: u64 = 4;
/// Election timeouts for which the replicated clock runs while no entry is applied. Its next step
/// adds one more.
const CLOCK_TIMEOUTS: u64 = 3;
/// The interval at which a follower measures its round trips while the leader is slow.
const PING_US: u64 = 250_000;

/// For how long a leader whose entries did not arrive is the last choice as a target.
const BAD_LINKS_US: u64 = 600_000_000;

/// A leader's request for a sync: its term, and the number that it has chosen.
type SyncRequest = (Term, u64);

#[derive(Debug, Default)]
pub(super) struct WorkMonitor {
    /// Microseconds for which this node has been ticking. A pause of the process counts as one
    /// election timeout at most, so that it does not look like a stall of something else.
    now_us: u64,
    /// The monotonic time of the last tick.
    ticked_at_us: u64,
    own: OwnWork,
    pace: Pace,
    followers: Followers,
    budget: Budget,
    /// The applied index at the end of the second before the last, and of the last.
    applied: [Index; 2],
    /// The last report of a leader with its term, and whether the next heartbeat reply owes it one.
    leader_report: Option<(Term, Report)>,
    owes_report: bool,
    /// The newest request, the one that the running sync covers, and the one that is completed.
    sync_requested: Option<SyncRequest>,
    sync_started: Option<SyncRequest>,
    sync_completed: Option<SyncRequest>,
    pinged_at_us: u64,
    /// Until this time, it reports that its entries did not arrive when it led.
    bad_links_until_us: u64,
    /// A term, and the leader that an operator has chosen for it.
    chosen: Option<(Term, NodeId)>,
}

/// The time without progress after which a node sends its clients away.
#[must_use]
pub fn stall_limit_us(election_timeout_us: u64) -> u64 {
    STALL_US.max(election_timeout_us.saturating_mul(STALL_TIMEOUTS))
}

impl<W> Core<W> {
    pub(super) fn election_timeout_us(&self) -> u64 {
        self.options.election_timeout_us
    }

    /// The time for which this node has been ticking, without pauses of its process.
    pub(super) fn ticking_us(&self) -> u64 {
        self.progress.now_us
    }

    fn stall_limit_us(&self) -> u64 {
        stall_limit_us(self.election_timeout_us())
    }

    /// Whether this node follows a leader that has applied more entries.
    pub(super) fn is_behind_leader(&self) -> bool {
        let has_applied_more = match self.progress.leader_report {
            Some((term, report)) if term == self.raft.term() => report.applied > self.applied,
            // A new leader may send no report before this node has recorded its term and responded.
            // But its election proves that the others' disks work.
            Some(_) | None => self.stalled_on() == Some(Resource::Log),
        };
        self.follows() && has_applied_more
    }

    /// Runs at every tick.
    pub(super) fn observe_progress(&mut self) {
        let before_us = std::mem::replace(&mut self.progress.ticked_at_us, self.now.mono_us);
        self.progress.now_us +=
            self.now.mono_us.saturating_sub(before_us).min(self.election_timeout_us());
        self.observe_own_work();
        self.observe_followers();
        let tick_us = self.election_timeout_us() / u64::from(self.raft.config().election_ticks);
        let Some(is_saturated) = self.progress.pace.tick(self.progress.now_us, tick_us) else {
            return;
        };
        let [_, last] = self.progress.applied;
        self.progress.applied = [last, self.applied];
        if self.raft.is_leader() && self.raft.last().index > last {
            let has_long_work = self.ticks < self.costly_until_tick
                || self.page_reads.running() > 0
                || self.defrag.is_some();
            self.compare_delays(is_saturated || has_long_work);
        }
    }

    /// The last time at which this leader is known to have served. Heartbeats do not prove that for
    /// long while entries wait, because no lease can be renewed then.
    pub(super) fn served_until(&self) -> Option<u64> {
        let waiting_us = self.progress.own.unapplied.age_us(self.progress.now_us);
        let overdue_us = waiting_us.saturating_sub(CLOCK_TIMEOUTS * self.election_timeout_us());
        Some(self.raft.served_until()?.min(self.now.mono_us.saturating_sub(overdue_us)))
    }

    pub(super) fn note_requests(&mut self, count: usize) {
        self.progress.pace.record_requests(count);
    }

    pub(super) fn note_round_trip(&mut self, peer: NodeId, us: u64) {
        self.progress.pace.record_round_trip(peer, us, self.progress.now_us);
    }

    pub(super) fn note_sync_started(&mut self) {
        self.progress.sync_started = self.progress.sync_requested;
    }

    pub(super) fn note_sync_completed(
        &mut self,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        self.progress.own.syncs += 1;
        self.progress.sync_completed = self.progress.sync_started;
        self.progress.pace.record_sync(self.now.mono_us.saturating_sub(self.wrote_at_us));
        // Under load, this is the only moment at which no entries wait behind a sync.
        if self.has_faster_follower() { self.judge_leadership(actions) } else { Ok(()) }
    }

    /// Records what later reports must say about a handover.
    pub(super) fn note_handover(&mut self, cause: Cause, to: NodeId) {
        let (term, progress) = (self.raft.term(), &mut self.progress);
        match cause {
            // The operator's choice stays even if it is slow.
            Cause::Operator => {
                progress.chosen = Some((if to == self.us.node { term } else { term.next() }, to))
            }
            Cause::Stalled(Resource::Link) => {
                progress.bad_links_until_us = progress.now_us + BAD_LINKS_US
            }
            Cause::Stalled(Resource::Log) | Cause::Slow => {
                if progress.budget.allows_handover(self.now.mono_us) {
                    progress.budget.spend(term, self.now.mono_us);
                }
            }
            Cause::Stopping
            | Cause::DiskFull
            | Cause::Displaced
            | Cause::Stalled(Resource::Database) => {}
        }
    }

    pub(super) fn may_yield_to_faster(&self) -> bool {
        // Entries that wait behind a slow sync would let a transfer time out.
        let has_unsent = self.syncing && self.log.has_staged();
        self.progress.budget.allows_handover(self.now.mono_us)
            && !self.is_leader_chosen()
            && !has_unsent
    }

    fn is_leader_chosen(&self) -> bool {
        self.raft.leader().is_some_and(|id| self.progress.chosen == Some((self.raft.term(), id)))
    }

    /// The report to send with this message, if any. Only a tick's heartbeats carry one, because those of read rounds are too frequent.
    pub(super) fn report_for(&mut self, envelope: &Envelope, is_tick: bool) -> Option<Report> {
        let (delay, sync_request) = if matches!(envelope.message, Message::Heartbeat { .. })
            && is_tick
            // An older binary would close the stream, which also carries the notice that it is outdated.
            && self.known_rules(envelope.to).is_some_and(|known| known >= self.floor())
        {
            (self.leader_delay(), self.sync_request())
        } else if matches!(envelope.message, Message::HeartbeatReply { .. })
            && self.progress.owes_report
            && self.raft.leader() == Some(envelope.to)
        {
            self.progress.owes_report = false;
            let completed = self.progress.sync_completed.filter(|(term, _)| *term == envelope.term);
            let delay = self.progress.pace.delay(self.us.node, self.raft.membership());
            (delay, completed.map(|(_, number)| number))
        } else {
            return None;
        };
        Some(Report {
            applied: self.applied,
            waiting: self.waiting(),
            arrivals: self.progress.own.arrivals.count(),
            has_unsynced: self.has_unsynced_entries(),
            is_fit: self.is_fit(),
            has_bad_links: self.progress.now_us < self.progress.bad_links_until_us,
            sync_us: self.progress.pace.sync_us(),
            delay_us: delay.map(|(us, _)| us),
            sync_request,
            is_leader_chosen: self.is_leader_chosen(),
            handover: self.progress.budget.newest(self.now.mono_us),
        })
    }

    /// Handles the report in a heartbeat or a reply, before Raft handles the message.
    pub(super) fn receive_report(
        &mut self,
        envelope: &Envelope,
        report: Report,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        let Envelope { from, term, .. } = *envelope;
        if term < self.raft.term() {
            return Ok(());
        }
        if let Some(handover) = report.handover {
            self.progress.budget.merge(handover, self.now.mono_us);
        }
        let is_from_leader = matches!(envelope.message, Message::Heartbeat { .. });
        if report.is_leader_chosen {
            self.progress.chosen = Some((term, if is_from_leader { from } else { self.us.node }));
        }
        if is_from_leader {
            self.receive_leader_report(term, report, actions);
            return Ok(());
        }
        self.progress.pace.record_peer_sync(from, report.sync_us);
        self.progress.followers.record(term, from, report, self.progress.now_us);
        self.raft.set_fit(from, report.is_fit);
        self.judge_leadership(actions)
    }

    fn receive_leader_report(&mut self, term: Term, report: Report, actions: &mut Actions<W>) {
        self.progress.leader_report = Some((term, report));
        self.progress.owes_report = true;
        let requested = report.sync_request.map(|number| (term, number));
        self.progress.sync_requested = requested;
        if requested.is_some()
            && requested != self.progress.sync_completed
            && !self.is_log_busy()
            && !self.is_displaced()
        {
            // Any write will do, and this one changes nothing.
            self.log.stage_hard_state(self.raft.hard_state());
        }
        let membership = self.raft.membership();
        if report.delay_us.is_some_and(|us| us > GAIN_US)
            && membership.voters.contains(&self.us.node)
            && self.now.mono_us.saturating_sub(self.progress.pinged_at_us) >= PING_US
        {
            self.progress.pinged_at_us = self.now.mono_us;
            let ping = Maintenance::Ping { sent_us: self.now.mono_us };
            let voters = self.others().into_iter().filter(|id| membership.is_voter(*id));
            actions.packets.extend(voters.map(|to| self.maintenance_packet(to, ping, Vec::new())));
        }
    }

    pub(super) fn receive_ping(&self, from: NodeId, sent_us: u64, actions: &mut Actions<W>) {
        let pong = Maintenance::Pong { sent_us, sync_us: self.progress.pace.sync_us() };
        actions.packets.push(self.maintenance_packet(from, pong, Vec::new()));
    }

    pub(super) fn receive_pong(&mut self, from: NodeId, sent_us: u64, sync_us: u64) {
        // The ping of an earlier process may seem to come from the future.
        if let Some(us) = self.now.mono_us.checked_sub(sent_us) {
            self.note_round_trip(from, us);
            self.progress.pace.record_peer_sync(from, sync_us);
        }
    }
}
