//! Where the time of a request goes, for the log of slow requests.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

#[derive(Clone, Copy, Debug)]
pub enum Phase {
    /// Waiting for memory, or behind the caller's other writes.
    Queue,
    /// Committing a write, or confirming a linearizable read.
    Raft,
    /// A long read, including its waits for a turn.
    Read,
    /// Waiting for the next tick of `pacing`. The metrics do not count this time.
    Pacing,
}

/// Microseconds for each [`Phase`].
#[derive(Debug, Default)]
pub struct Timings([AtomicU64; 4]);

impl Timings {
    /// Adds to a phase until the result is dropped.
    #[inline]
    pub(super) fn start(&self, phase: Phase) -> Timer<'_> {
        Timer(self, phase, Instant::now())
    }

    #[inline]
    pub fn add(&self, phase: Phase, time: Duration) {
        self.0[phase as usize]
            .fetch_add(time.as_micros().try_into().unwrap_or(0), Ordering::Relaxed);
    }

    #[inline]
    pub fn of(&self, phase: Phase) -> Duration {
        Duration::from_micros(self.0[phase as usize].load(Ordering::Relaxed))
    }
}

pub(super) struct Timer<'a>(&'a Timings, Phase, Instant);

impl Drop for Timer<'_> {
    #[inline]
    fn drop(&mut self) {
        self.0.add(self.1, self.2.elapsed());
    }
}
