//! What a node remembers of past handovers, and passes on in its reports.

use super::cooldown::Cooldown;
use super::time::TickingTime;
use raft::types::{NodeId, Term};
use wire::{Handover, Report};

/// For how long a leader whose entries did not arrive is the last choice as a target.
const BAD_LINKS_US: u64 = 600_000_000;

#[derive(Debug, Default)]
pub(super) struct PastHandovers {
    cooldown: Cooldown,
    /// Until this ticking time, the node reports that its entries did not arrive when it led.
    bad_links_until_us: u64,
    /// A term, and the leader that an operator has chosen for it. That leader stays even if it is slow.
    chosen: Option<(Term, NodeId)>,
}

impl PastHandovers {
    /// Records that an operator has chosen `leader` for `term`.
    pub(super) fn record_choice(&mut self, term: Term, leader: NodeId) {
        self.chosen = Some((term, leader));
    }

    /// Records that this node resigns because its entries do not arrive.
    pub(super) fn record_bad_links(&mut self, time: TickingTime) {
        self.bad_links_until_us = time.now_us() + BAD_LINKS_US;
    }

    /// Records that the leader of `term` goes although it could have continued.
    pub(super) fn record_voluntary(&mut self, term: Term, mono_us: u64) {
        if self.cooldown.allows_handover(mono_us) {
            self.cooldown.spend(term, mono_us);
        }
    }

    /// Adopts what a peer has reported in the term of this leader.
    pub(super) fn merge(&mut self, report: &Report, term: Term, leader: NodeId, mono_us: u64) {
        if let Some(handover) = report.handover {
            self.cooldown.merge(handover, mono_us);
        }
        if report.is_leader_chosen {
            self.chosen = Some((term, leader));
        }
    }

    pub(super) fn allows_voluntary(&self, mono_us: u64) -> bool {
        self.cooldown.allows_handover(mono_us)
    }

    pub(super) fn newest_voluntary(&self, mono_us: u64) -> Option<Handover> {
        self.cooldown.newest(mono_us)
    }

    pub(super) fn is_chosen(&self, term: Term, leader: NodeId) -> bool {
        self.chosen == Some((term, leader))
    }

    pub(super) fn has_bad_links(&self, time: TickingTime) -> bool {
        time.now_us() < self.bad_links_until_us
    }
}
