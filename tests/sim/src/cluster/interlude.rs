//! A phase without the usual faults, in which the replicated clock is easy to get wrong.
//!
//! Only entries store that clock, so the nodes of an idle cluster that restart forget time that the
//! others have counted. And a leader counts up to its last confirmed heartbeat, so it falls behind
//! while round trips are long, and could catch up when they shrink.

use super::{Happening, Sim, pick};
use testing::Rng;

/// The highest extra delay of a packet. A round trip then takes more than two election timeouts.
const PEAK_US: u64 = 600_000;
/// How long the delay takes to rise, stays at its peak, and takes to fall.
const RAMP_US: u64 = 1_400_000;
/// How long a node is paused while the others restart, so that one of them is elected.
const ELECTION_US: u64 = 2_500_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InterludeKind {
    /// No client or operator sends anything, and nodes restart.
    Idle,
    /// Clients go on, and the delay of all packets rises and falls.
    Congested,
}

/// It prolongs the time under faults.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Interlude {
    kind: InterludeKind,
    from_us: u64,
    pub(super) length_us: u64,
}

impl Interlude {
    pub(crate) fn draw(kind: InterludeKind, rng: &mut Rng) -> Self {
        let length_us = match kind {
            InterludeKind::Idle => 10_000_000 + rng.below(15_000_000),
            InterludeKind::Congested => 4 * RAMP_US,
        };
        Self { kind, from_us: 2_000_000 + rng.below(6_000_000), length_us }
    }
}

impl Sim {
    pub(super) fn schedule_interlude(&mut self) {
        let Some(Interlude { kind, from_us, length_us }) = self.plan.interlude else { return };
        self.later(from_us, Happening::Interlude);
        if kind == InterludeKind::Idle {
            let last_us = length_us - ELECTION_US;
            let earlier_us = self.rng.below(last_us);
            self.later(from_us + earlier_us, Happening::IdleRestart);
            self.later(from_us + last_us, Happening::IdleRestart);
        }
    }

    /// The current interlude, and the time since it began.
    fn interlude(&self) -> Option<(Interlude, u64)> {
        let interlude = self.plan.interlude?;
        let elapsed_us = self.now.checked_sub(interlude.from_us)?;
        (elapsed_us < interlude.length_us).then_some((interlude, elapsed_us))
    }

    /// For how long the interlude postpones this, if it does.
    pub(super) fn postponement_us(&self, what: &Happening) -> Option<u64> {
        let (interlude, elapsed_us) = self.interlude()?;
        let waits = match what {
            Happening::Client { .. }
            | Happening::Command
            | Happening::ReplaceToken
            | Happening::UseToken { .. } => interlude.kind == InterludeKind::Idle,
            Happening::Keep { .. }
            | Happening::Members
            | Happening::Upgrade
            | Happening::StepDown
            | Happening::Fault
            | Happening::IoFault
            | Happening::SetBack => true,
            _ => false,
        };
        waits.then_some(interlude.length_us - elapsed_us)
    }

    /// The extra delay of a packet that is sent now.
    pub(super) fn congestion_us(&self) -> u64 {
        match self.interlude() {
            Some((Interlude { kind: InterludeKind::Congested, .. }, elapsed_us)) => {
                let left_us = (3 * RAMP_US).saturating_sub(elapsed_us);
                PEAK_US * elapsed_us.min(left_us).min(RAMP_US) / RAMP_US
            }
            _ => 0,
        }
    }

    /// Restarts all nodes but one, which keeps the time that it has counted.
    pub(super) fn restart_while_idle(&mut self) {
        let running: Vec<usize> = (0..self.nodes.len()).filter(|it| self.is_running(*it)).collect();
        if running.is_empty() {
            return;
        }
        self.report.idle_restarts += 1;
        let survivor = running[pick(&mut self.rng, running.len() as u64)];
        if self.rng.below(4) > 0 {
            self.nodes[survivor].paused = true;
            self.later(ELECTION_US - 500_000, Happening::Resume { node: survivor });
        }
        for node in running.into_iter().filter(|node| *node != survivor) {
            self.stop(node);
            let lifetime = self.nodes[node].lifetime;
            self.later(1_000, Happening::Restart { node, lifetime });
        }
    }
}
