//! The only clock of the node. The core gets its time once per step.

use std::time::{Duration, SystemTime};

use rustix::time::{Timespec, clock_gettime};

use crate::platform::SINCE_BOOT;
use engine::{Now, StepTimer};

/// Wall time, and monotonic time since the node started.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    start_us: u64,
}

/// Microseconds since boot. Unlike `Instant`, this clock continues while the machine is suspended.
/// It has to, because a lease expires on the other machines meanwhile.
fn boot_us() -> u64 {
    let Timespec { tv_sec, tv_nsec } = clock_gettime(SINCE_BOOT);
    let (secs, nanos) = (u64::try_from(tv_sec), u64::try_from(tv_nsec));
    secs.unwrap_or(0).saturating_mul(1_000_000).saturating_add(nanos.unwrap_or(0) / 1000)
}

/// Milliseconds since 1970 by this machine's clock.
#[expect(clippy::disallowed_methods, reason = "this is the one place")]
#[must_use]
pub fn wall_ms() -> u64 {
    let wall = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(wall.as_millis()).unwrap_or(u64::MAX)
}

impl Clock {
    /// Makes a clock whose monotonic time starts now.
    #[must_use]
    pub(super) fn new() -> Self {
        Self { start_us: boot_us() }
    }

    /// Reads both clocks.
    #[must_use]
    pub(super) fn now(&self) -> Now {
        Now { wall_ms: wall_ms(), mono_us: self.mono_us() }
    }

    fn mono_us(self) -> u64 {
        boot_us().saturating_sub(self.start_us)
    }
}

impl Default for Clock {
    fn default() -> Self {
        Self::new()
    }
}

/// Ends a step after `limit`.
#[derive(Debug)]
pub(super) struct StepLimit {
    /// The clock from which the core gets its time.
    pub(super) clock: Clock,
    pub(super) limit: Duration,
}

impl StepTimer for StepLimit {
    fn is_overdue(&mut self, start: Now) -> bool {
        Duration::from_micros(self.clock.mono_us().saturating_sub(start.mono_us)) >= self.limit
    }
}
