//! A follower's view of its leader: what the leader has reported, and what it asks for.

use raft::types::{Index, Term};
use wire::Report;

/// The interval at which a follower measures its round trips while the leader is slow.
const PING_US: u64 = 250_000;

/// A leader's request to prove with a sync that the follower's disk works.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SyncRequest {
    term: Term,
    /// Chosen by the leader.
    number: u64,
}

#[derive(Debug, Default)]
pub(super) struct LeaderReports {
    /// The term and the applied index of the last report.
    applied: Option<(Term, Index)>,
    /// The next heartbeat reply must carry a report.
    owes_report: bool,
    /// The newest request, the one that the running sync covers, and the one that is completed.
    sync_requested: Option<SyncRequest>,
    sync_started: Option<SyncRequest>,
    sync_completed: Option<SyncRequest>,
    pinged_at_us: u64,
}

impl LeaderReports {
    pub(super) fn record(&mut self, term: Term, report: &Report) {
        self.applied = Some((term, report.applied));
        self.owes_report = true;
        self.sync_requested = report.sync_request.map(|number| SyncRequest { term, number });
    }

    /// What the leader of this term has applied, if it has sent a report.
    pub(super) fn applied_in(&self, term: Term) -> Option<Index> {
        let (reported_in, applied) = self.applied?;
        (reported_in == term).then_some(applied)
    }

    /// Whether the leader waits for a report. If so, the caller must send one.
    pub(super) fn take_owed_report(&mut self) -> bool {
        std::mem::take(&mut self.owes_report)
    }

    pub(super) fn wants_sync(&self) -> bool {
        self.sync_requested.is_some() && self.sync_requested != self.sync_completed
    }

    pub(super) fn sync_started(&mut self) {
        self.sync_started = self.sync_requested;
    }

    pub(super) fn sync_completed(&mut self) {
        self.sync_completed = self.sync_started;
    }

    /// The number of this term's last request that a sync has fulfilled.
    pub(super) fn completed_request(&self, term: Term) -> Option<u64> {
        let request = self.sync_completed?;
        (request.term == term).then_some(request.number)
    }

    /// Whether it is time to measure the round trips. If so, the caller must send the pings.
    pub(super) fn take_due_ping(&mut self, mono_us: u64) -> bool {
        let is_due = mono_us.saturating_sub(self.pinged_at_us) >= PING_US;
        if is_due {
            self.pinged_at_us = mono_us;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_sync_that_began_after_the_request_fulfils_it() {
        let mut leader = LeaderReports::default();
        leader.sync_started();
        leader.record(Term(2), &Report { sync_request: Some(7), ..Report::default() });
        leader.sync_completed();
        assert!(leader.wants_sync());
        assert_eq!(leader.completed_request(Term(2)), None);
        leader.sync_started();
        leader.sync_completed();
        assert!(!leader.wants_sync());
        assert_eq!(leader.completed_request(Term(2)), Some(7));
        assert_eq!(leader.completed_request(Term(3)), None, "another leader has other numbers");
    }
}
