//! Sends and receives the reports in heartbeats, and the pings with which followers measure round trips.

use super::pace::GAIN_US;
use crate::core::Core;
use crate::messages::Actions;
use raft::message::{Envelope, Message};
use raft::types::{NodeId, Term};
use store::StoreError;
use wire::{Maintenance, Report};

impl<W> Core<W> {
    /// The report to send with this message, if any. Only a tick's heartbeats carry one, because
    /// those of read rounds are too frequent.
    pub(in crate::core) fn report_for(
        &mut self,
        envelope: &Envelope,
        is_tick: bool,
    ) -> Option<Report> {
        let (delay, sync_request) = if matches!(envelope.message, Message::Heartbeat { .. })
            && is_tick
            // An older binary would close the stream, which also carries the notice that it is outdated.
            && self.known_rules(envelope.to).is_some_and(|known| known >= self.floor())
        {
            (self.leader_delay(), self.sync_request())
        } else if matches!(envelope.message, Message::HeartbeatReply { .. })
            && self.raft.leader() == Some(envelope.to)
            && self.monitor.leader.take_owed_report()
        {
            let delay = self.monitor.pace.delay(self.us.node, self.raft.membership());
            (delay, self.monitor.leader.completed_request(envelope.term))
        } else {
            return None;
        };
        Some(Report {
            applied: self.applied,
            waiting: self.waiting(),
            arrivals: self.monitor.arrivals.count(),
            has_unsynced: self.has_unsynced_entries(),
            is_fit: self.is_fit(),
            has_bad_links: self.monitor.handovers.has_bad_links(self.monitor.time),
            sync_us: self.monitor.pace.sync_us(),
            delay_us: delay.map(|delay| delay.us),
            sync_request,
            is_leader_chosen: self.is_leader_chosen(),
            handover: self.monitor.handovers.newest_voluntary(self.now.mono_us),
        })
    }

    /// Handles the report in a heartbeat or a reply, before Raft handles the message.
    pub(in crate::core) fn receive_report(
        &mut self,
        envelope: &Envelope,
        report: Report,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        let Envelope { from, term, .. } = *envelope;
        if term < self.raft.term() {
            return Ok(());
        }
        let is_from_leader = matches!(envelope.message, Message::Heartbeat { .. });
        let leader = if is_from_leader { from } else { self.us.node };
        self.monitor.handovers.merge(&report, term, leader, self.now.mono_us);
        if is_from_leader {
            self.receive_leader_report(term, &report, actions);
            return Ok(());
        }
        self.monitor.pace.record_peer_sync(from, report.sync_us);
        self.monitor.followers.record(term, from, report, self.monitor.time);
        self.raft.set_fit(from, report.is_fit);
        self.judge_leadership(actions)
    }

    fn receive_leader_report(&mut self, term: Term, report: &Report, actions: &mut Actions<W>) {
        self.monitor.leader.record(term, report);
        if self.monitor.leader.wants_sync() && !self.is_log_busy() && !self.is_displaced() {
            // Any write will do, and this one changes nothing.
            self.log.stage_hard_state(self.raft.hard_state());
        }
        let membership = self.raft.membership();
        if report.delay_us.is_some_and(|us| us > GAIN_US)
            && membership.voters.contains(&self.us.node)
            && self.monitor.leader.take_due_ping(self.now.mono_us)
        {
            let ping = Maintenance::Ping { sent_us: self.now.mono_us };
            let voters = self.others().into_iter().filter(|id| membership.is_voter(*id));
            actions.packets.extend(voters.map(|to| self.maintenance_packet(to, ping, Vec::new())));
        }
    }

    pub(in crate::core) fn receive_ping(
        &self,
        from: NodeId,
        sent_us: u64,
        actions: &mut Actions<W>,
    ) {
        let pong = Maintenance::Pong { sent_us, sync_us: self.monitor.pace.sync_us() };
        actions.packets.push(self.maintenance_packet(from, pong, Vec::new()));
    }

    pub(in crate::core) fn receive_pong(&mut self, from: NodeId, sent_us: u64, sync_us: u64) {
        // The ping of an earlier process may seem to come from the future.
        if let Some(us) = self.now.mono_us.checked_sub(sent_us) {
            self.note_round_trip(from, us);
            self.monitor.pace.record_peer_sync(from, sync_us);
        }
    }
}
