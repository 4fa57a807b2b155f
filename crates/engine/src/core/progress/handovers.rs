//! What a node remembers of past handovers, and passes on in its reports.

use super::cooldown::Cooldown;
use super::time::TickingTime;
use crate::core::leadership::Cause;
use raft::types::{NodeId, Term};
use wire::{Handover, Report, Resource};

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
    /// Records this leader's handover. `chosen` is the target, and the term in which it would lead.
    pub(super) fn record(
        &mut self,
        cause: Cause,
        term: Term,
        chosen: (Term, NodeId),
        time: TickingTime,
        mono_us: u64,
    ) {
        match cause {
            Cause::Operator => self.chosen = Some(chosen),
            Cause::Stalled(Resource::Link) => {
                self.bad_links_until_us = time.now_us() + BAD_LINKS_US;
            }
            Cause::Stalled(Resource::Log) | Cause::Slow => {
                if self.cooldown.allows_handover(mono_us) {
                    self.cooldown.spend(term, mono_us);
                }
            }
            Cause::Stopping
            | Cause::DiskFull
            | Cause::Displaced
            | Cause::Stalled(Resource::Database) => {}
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
