//! How many sweeps the leader proposes together.
//!
//! One sweep does a fixed amount of work, and the next round must wait for its commit. Writers have no such
//! limit, so a round grows while its sweeps leave work. Every later entry waits for the round, renewals
//! too. It therefore grows only as far as these allow:
//!
//! | cause | further sweeps |
//! |---|---|
//! | other entries since the last round | about twice as many as could remove what they have added |
//! | an overdue expiry | one for each [`OVERDUE_MS_PER_SWEEP`], up to [`OVERDUE_SWEEPS_MAX`] |
//!
//! So a backlog shrinks at any rate of writes, and writers are slowed by the sweeps that they cause.

use state::Limits;
use store::Steps;

const GROWTH: u64 = 4;
const OVERDUE_MS_PER_SWEEP: u64 = 125;
const OVERDUE_SWEEPS_MAX: u64 = 15;

/// What has been applied since the last round was proposed.
#[derive(Debug, Default)]
pub(super) struct Round {
    /// The size that it would have had without the limits.
    wanted: u64,
    sweeps: u64,
    /// The sweeps that have left work.
    unfinished: u64,
    /// The steps of all other entries.
    other_steps: u64,
}

impl Round {
    pub(super) fn note_sweep(&mut self, has_left_work: bool) {
        self.sweeps += 1;
        self.unfinished += u64::from(has_left_work);
    }

    pub(super) fn note_other_entry(&mut self, steps: u64) {
        self.other_steps += steps;
    }

    /// Call once the next round is proposed.
    pub(super) fn begin_next(&mut self) {
        *self = Self { wanted: self.next_wanted(), ..Self::default() };
    }

    /// A small round between two bursts of writes does not restart the growth.
    fn next_wanted(&self) -> u64 {
        let has_sufficed = self.unfinished < self.sweeps;
        if has_sufficed { self.unfinished + 1 } else { self.wanted.max(GROWTH * self.sweeps) }
    }

    /// The number of sweeps in the next round.
    pub(super) fn next_size(&self, overdue_ms: u64, limits: &Limits) -> u64 {
        let wanted = self.next_wanted();
        // Writing a key with a TTL takes at least four seeks, and leaves two events to trim.
        let steps_per_sweep = Steps::SEEK * limits.delete_keys.min(limits.sweep_pairs) as u64;
        let for_writes = self.other_steps / steps_per_sweep;
        let for_delay = (overdue_ms / OVERDUE_MS_PER_SWEEP).min(OVERDUE_SWEEPS_MAX);
        wanted.clamp(1, 1 + for_writes + for_delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_grows_only_with_both_a_backlog_and_a_cause() {
        let many = 1 << 30;
        for (sweeps, unfinished, other_steps, overdue_ms, size) in [
            (0, 0, many, many, 1),
            (1, 0, many, many, 1),
            (8, 8, 0, 0, 1),
            (8, 8, many, 0, 32),
            (8, 2, many, 0, 3),
            (8, 8, 3 * 16 * 1024, 0, 4),
            (8, 8, 0, 250, 3),
            (8, 8, 0, many, 16),
        ] {
            let round = Round { wanted: 0, sweeps, unfinished, other_steps };
            let next = round.next_size(overdue_ms, &Limits::PRODUCTION);
            assert_eq!(next, size, "{round:?}, {overdue_ms} ms overdue");
        }
    }
}
