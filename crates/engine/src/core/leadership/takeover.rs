//! Decides when one of two nodes asks the witness for its vote, and when it relies on its partner again.
//!
//! That vote shuts the partner out until it has caught up, so a node asks only on evidence. T is the
//! election timeout, and a node's own pause does not count:
//!
//! | cause | after | why |
//! |---|---|---|
//! | no other node votes | no delay | |
//! | the partner's address refuses connections | no delay | its process has ended |
//! | this node led, and its partner is silent | 2 T | |
//! | it has heard no leader | 4 T | a cut link keeps the leader |
//! | it leads, and an entry that it has synced waits for its partner | 4 T | that disk or link has stalled |
//!
//! A solo leader pairs once its partner has synced each entry within 2 T for a while. That probation
//! grows whenever the leader loses the same process again, because each loss stops writes.

use raft::types::{Index, Term};
use raft::{Raft, Standing};

const SECOND_US: u64 = 1_000_000;
const FIRST_PROBATION_US: u64 = SECOND_US;
const PROBATION_MAX_US: u64 = 60 * SECOND_US;
/// A loss within this time of the previous one doubles the probation.
const RELAPSE_US: u64 = 600 * SECOND_US;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::core) enum TakeoverCause {
    NoPartner,
    PartnerGone,
    PartnerSilent,
    NoLeader,
    PartnerStalled,
}

impl TakeoverCause {
    pub(in crate::core) fn as_str(self) -> &'static str {
        match self {
            Self::NoPartner => "no other node votes",
            Self::PartnerGone => "the other node's process has ended",
            Self::PartnerSilent => "the other node is unreachable",
            Self::NoLeader => "there is no leader",
            Self::PartnerStalled => "the other node stores no entries",
        }
    }
}

/// What a node has observed of its partner. All times are ticking times.
#[derive(Debug)]
pub(in crate::core) struct Takeover {
    timeout_us: u64,
    /// When this node last led, or heard a leader.
    leader_at_us: u64,
    /// That leader was this node.
    has_led: bool,
    partner_at_us: u64,
    /// When the partner's address refused a connection.
    refused_at_us: Option<u64>,
    /// The term and standing of the next two fields.
    leads: Option<(Term, Standing)>,
    /// An entry that only this leader has synced, and since when.
    awaited: Option<(Index, u64)>,
    /// Since when the partner has synced each entry in time.
    prompt_since_us: Option<u64>,
    probation_us: u64,
    /// The process that this node has last taken over from, and when.
    last_loss: Option<(u64, u64)>,
}

impl Takeover {
    pub(in crate::core) fn new(timeout_us: u64, now_us: u64) -> Self {
        Self {
            timeout_us,
            leader_at_us: now_us,
            has_led: false,
            partner_at_us: now_us,
            refused_at_us: None,
            leads: None,
            awaited: None,
            prompt_since_us: None,
            probation_us: FIRST_PROBATION_US,
            last_loss: None,
        }
    }

    /// Records a packet of the partner.
    pub(in crate::core) fn heard(&mut self, is_leader: bool, now_us: u64) {
        self.partner_at_us = now_us;
        if is_leader {
            self.leader_at_us = now_us;
            self.has_led = false;
        }
    }

    pub(in crate::core) fn partner_gone(&mut self, now_us: u64) {
        self.refused_at_us = Some(now_us);
    }

    pub(in crate::core) fn partner_restarted(&mut self) {
        self.refused_at_us = None;
        self.awaited = None;
        self.prompt_since_us = None;
    }

    /// Records that this node leads without the partner's last known process.
    pub(in crate::core) fn took_over(&mut self, process: Option<u64>, now_us: u64) {
        let is_relapse = self
            .last_loss
            .is_some_and(|(lost, at_us)| Some(lost) == process && now_us - at_us < RELAPSE_US);
        self.probation_us = if is_relapse {
            PROBATION_MAX_US.min(2 * self.probation_us)
        } else {
            FIRST_PROBATION_US
        };
        self.last_loss = process.map(|process| (process, now_us));
    }

    /// Runs at every step.
    pub(in crate::core) fn observe(&mut self, raft: &Raft, now_us: u64) {
        let leads = raft.standing().map(|standing| (raft.term(), standing));
        if self.leads != leads {
            self.leads = leads;
            self.awaited = None;
            self.prompt_since_us = None;
        }
        if raft.is_leader() {
            self.leader_at_us = now_us;
            self.has_led = true;
        }
        let Some(matched) = raft.partner_progress().map(|progress| progress.matched) else {
            self.awaited = None;
            self.prompt_since_us = None;
            return;
        };
        let is_late = self.awaited_us(now_us) >= 2 * self.timeout_us;
        let has_arrived = self.awaited.take_if(|(index, _)| matched >= *index).is_some();
        if is_late || !raft.hears_partner() {
            self.prompt_since_us = None;
        } else if has_arrived || matched == raft.last().index {
            self.prompt_since_us.get_or_insert(now_us);
        }
        if matched < raft.durable() {
            self.awaited.get_or_insert((raft.durable(), now_us));
        }
    }

    fn awaited_us(&self, now_us: u64) -> u64 {
        self.awaited.map_or(0, |(_, since_us)| now_us - since_us)
    }

    /// Why this node should ask the witness for its vote.
    pub(in crate::core) fn cause(&self, raft: &Raft, now_us: u64) -> Option<TakeoverCause> {
        if raft.standing() == Some(Standing::Solo) {
            return None;
        }
        let has_waited = |since_us: u64, timeouts| now_us - since_us >= timeouts * self.timeout_us;
        // A refusal lapses, because a firewall may have sent it.
        let is_gone = self.refused_at_us.is_some_and(|at_us| !has_waited(at_us, 4));
        let causes = [
            (TakeoverCause::NoPartner, raft.partner().is_none()),
            (TakeoverCause::PartnerGone, is_gone),
            (TakeoverCause::PartnerSilent, self.has_led && has_waited(self.partner_at_us, 2)),
            (TakeoverCause::NoLeader, has_waited(self.leader_at_us, 4)),
            (TakeoverCause::PartnerStalled, self.awaited_us(now_us) >= 4 * self.timeout_us),
        ];
        causes.into_iter().find_map(|(cause, applies)| applies.then_some(cause))
    }

    pub(in crate::core) fn has_passed_probation(&self, now_us: u64) -> bool {
        self.prompt_since_us.is_some_and(|since_us| now_us - since_us >= self.probation_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_probation_doubles_while_the_same_process_keeps_failing() {
        let mut takeover = Takeover::new(500_000, 0);
        let mut now_us = 0;
        let mut probation_after = |process, seconds: u64| {
            now_us += seconds * SECOND_US;
            takeover.took_over(Some(process), now_us);
            takeover.probation_us / SECOND_US
        };
        assert_eq!([1; 8].map(|_| probation_after(7, 599)), [1, 2, 4, 8, 16, 32, 60, 60]);
        assert_eq!(probation_after(7, 600), 1);
        assert_eq!([7, 8].map(|process| probation_after(process, 1)), [2, 1]);
    }
}
