//! The time in which waits are measured, and how long an observation has lasted.

use crate::core::availability::STALL_US;

/// Election timeouts without progress that make a stall, if they are longer than [`STALL_US`].
const STALL_TIMEOUTS: u64 = 4;

/// The time without progress after which a node sends its clients away.
#[must_use]
pub fn stall_limit_us(election_timeout_us: u64) -> u64 {
    STALL_US.max(election_timeout_us.saturating_mul(STALL_TIMEOUTS))
}

/// How long this node has been ticking. A pause of the process counts as one election timeout at
/// most, so that it does not look like a stall of something else.
#[derive(Clone, Copy, Debug)]
pub(super) struct TickingTime {
    now_us: u64,
    /// The monotonic time of the last tick.
    ticked_at_us: u64,
    election_timeout_us: u64,
}

impl TickingTime {
    pub(super) fn new(election_timeout_us: u64) -> Self {
        Self { now_us: 0, ticked_at_us: 0, election_timeout_us }
    }

    pub(super) fn tick(&mut self, mono_us: u64) {
        self.now_us += mono_us.saturating_sub(self.ticked_at_us).min(self.election_timeout_us);
        self.ticked_at_us = mono_us;
    }

    pub(super) fn now_us(self) -> u64 {
        self.now_us
    }

    /// The length of this many election timeouts.
    pub(super) fn timeouts_us(self, count: u64) -> u64 {
        count * self.election_timeout_us
    }

    pub(super) fn stall_limit_us(self) -> u64 {
        stall_limit_us(self.election_timeout_us)
    }
}

/// Remembers since when an observation has stayed the same.
#[derive(Debug)]
pub(super) struct Unchanged<T>(Option<(T, u64)>);

impl<T> Default for Unchanged<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T: Copy + PartialEq> Unchanged<T> {
    pub(super) fn observe(&mut self, value: Option<T>, time: TickingTime) {
        if self.value() != value {
            self.0 = value.map(|value| (value, time.now_us));
        }
    }

    pub(super) fn value(&self) -> Option<T> {
        self.0.map(|(value, _)| value)
    }

    /// Zero if nothing is observed.
    pub(super) fn age_us(&self, time: TickingTime) -> u64 {
        self.0.map_or(0, |(_, since_us)| time.now_us - since_us)
    }
}
