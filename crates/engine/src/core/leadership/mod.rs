//! Handovers: when a leader gives up its leadership, and which voter it chooses as the next leader.
//!
//! Other parts of the core only state a cause, such as a full disk. Raft itself hands over after the
//! leader's removal (`leave` in its `change.rs`) or the loss of its database (`pass_log_on` in its
//! `transfer.rs`), and then prefers the voters that report as fit.
//!
//! | file | answers |
//! |---|---|
//! | `decision` | should the leader go, to whom, and when does it try the next voter? |
//! | `fitness` | how fit is this node to lead? |
//! | `operator` | may a requested transfer begin? |
//! | `takeover` | when does one of two nodes lead with the witness instead of the other? |

mod decision;
mod fitness;
mod operator;
mod takeover;

pub(super) use decision::{Cause, Follower, Work};
pub(super) use takeover::{Takeover, TakeoverCause};

use super::Core;
use crate::messages::Actions;
use decision::{Decision, Facts, Handover, decide};
use raft::message::Input;
use raft::types::{NodeId, Term};
use store::StoreError;
use wire::Resource;

#[derive(Debug, Default)]
pub(super) struct Leadership {
    /// The node shuts down.
    is_stopping: bool,
    /// The term of the other fields, and the tick at which this node was first judged as its leader.
    term: Term,
    since_tick: u64,
    handover: Option<Handover>,
    /// The leader should go, but every suitable voter has had its turn.
    is_exhausted: bool,
}

impl Leadership {
    fn enter_term(&mut self, term: Term, ticks: u64) {
        if self.term != term {
            *self =
                Self { is_stopping: self.is_stopping, term, since_tick: ticks, ..Self::default() };
        }
    }

    /// Returns whether `target` is asked for the first time.
    fn choose(&mut self, target: NodeId, now_us: u64) -> bool {
        let handover = Handover::to(target, self.handover.take(), now_us);
        self.is_exhausted = handover.is_second_round();
        self.handover = Some(handover);
        !self.is_exhausted
    }
}

impl<W> Core<W> {
    /// Hands over leadership, now and whenever this node is elected, because it is shutting down.
    pub(super) fn begin_stopping(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        self.leadership.is_stopping = true;
        self.report_health(actions)?;
        self.judge_leadership(actions)
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.leadership.is_stopping
    }

    /// Whether a tick may begin or continue a handover.
    pub(super) fn wants_to_hand_over(&self) -> bool {
        self.raft.is_leader()
            && (self.leadership.handover.is_some()
                || self.leadership.is_stopping
                || self.is_displaced()
                || self.is_disk_full()
                || self.has_hung_checkpoint())
    }

    /// Whether this leader should go, but no voter has taken over. Writes then stop waiting for one.
    pub(super) fn has_no_target(&self) -> bool {
        let is_exhausted = self.leadership.is_exhausted && self.leadership.term == self.raft.term();
        let is_alone = self.raft.membership().voters.iter().all(|id| *id == self.us.node);
        self.raft.is_leader() && (is_exhausted || is_alone)
    }

    fn facts(&self) -> Facts<'_> {
        Facts {
            id: self.us.node,
            membership: self.raft.membership(),
            applied: self.applied,
            now_us: self.ticking_us(),
            is_transferring: self.raft.transferring_to().is_some(),
            is_displaced: self.is_displaced(),
            is_stopping: self.leadership.is_stopping,
            is_stuck: self.has_hung_checkpoint(),
            is_full: self.is_disk_full(),
            may_yield_to_faster: self.may_yield_to_faster(),
            has_witness_for_partner: self.has_witness_for_partner(),
            followers: self.observed_followers(),
        }
    }

    /// Begins, continues or ends a handover, as the facts call for.
    pub(super) fn judge_leadership(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        if !self.raft.is_leader() {
            return Ok(());
        }
        self.leadership.enter_term(self.raft.term(), self.ticks);
        let input = match decide(&self.facts(), self.leadership.handover.as_ref()) {
            Decision::Stay => {
                self.leadership.handover = None;
                self.leadership.is_exhausted = false;
                None
            }
            Decision::Wait => None,
            Decision::NoTarget => {
                // A new leader has no reports yet.
                let led_ticks = self.ticks - self.leadership.since_tick;
                self.leadership.is_exhausted =
                    led_ticks >= self.raft.config().election_ticks.into();
                None
            }
            Decision::Repeat => {
                self.leadership.handover.as_mut().map(|it| Input::Transfer { to: it.repeat() })
            }
            Decision::Transfer(cause, to) => {
                self.begin_handover(cause, to);
                Some(Input::Transfer { to })
            }
            Decision::Resign(cause, to) => {
                self.begin_handover(cause, to);
                Some(Input::Resign { to })
            }
        };
        input.map_or(Ok(()), |input| self.step_raft(input, actions))
    }

    fn begin_handover(&mut self, cause: Cause, to: NodeId) {
        let now_us = self.ticking_us();
        self.leadership.enter_term(self.raft.term(), self.ticks);
        let is_new = self.leadership.choose(to, now_us);
        if let Some(why) = warning(cause)
            && is_new
        {
            let slow = self.slow_leader();
            telemetry::log!(
                WARN,
                %to,
                why,
                bottleneck = slow.map(|it| it.bottleneck.as_str()),
                delay_ms = slow.map(|it| it.delay_us / 1000),
                "giving up leadership"
            );
        }
        self.note_handover(cause, to);
    }
}

/// Why the leader goes, unless somebody has asked for that.
fn warning(cause: Cause) -> Option<&'static str> {
    Some(match cause {
        Cause::Operator | Cause::Stopping => return None,
        Cause::DiskFull => "this node's disk is full",
        Cause::Displaced => "this node's files have disappeared",
        Cause::Stalled(Resource::Log) => "this node's log cannot be synced, and the others' can",
        Cause::Stalled(Resource::Link) => "the followers receive heartbeats, but no entries",
        Cause::Stalled(Resource::Database) => {
            "this node's checkpoint keeps it from applying entries"
        }
        Cause::Slow => "another voter would commit much sooner",
    })
}
