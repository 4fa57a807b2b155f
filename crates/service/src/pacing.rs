//! Lets the periodic calls of an idle fleet share Raft rounds.
//!
//! Renewals and probes arrive one by one, so each would cost the cluster a round. While there are many,
//! they wait for the node's next tick, and the batching of renewals and reads then merges them. A call
//! does not wait if it is urgent, or if its client sends calls in quick succession.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::context::RequestContext;
use super::timings::Phase;

const TICK: Duration = Duration::from_millis(100);
const SECOND: Duration = Duration::from_secs(1);
/// Up to this many periodic calls per second, too few would share a tick.
const CALLS_MIN: u32 = 50;
/// A call waits for at most this fraction of its timeout, and of its leases' remaining time.
const FRACTION: u32 = 20;

/// Decides which calls wait. Clones share the state.
#[derive(Clone, Debug)]
pub struct Pacer(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    start: Instant,
    /// The second since `start` to which `calls` belongs.
    second: u64,
    calls: u32,
    previous_calls: u32,
    suspended_until: Instant,
}

impl Default for Pacer {
    fn default() -> Self {
        let start = Instant::now();
        let state = State { start, second: 0, calls: 0, previous_calls: 0, suspended_until: start };
        Self(Arc::new(Mutex::new(state)))
    }
}

impl Pacer {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lets no call wait for a second. While handshakes are queued, a further delay would make more
    /// clients time out and reconnect.
    pub fn suspend(&self, now: Instant) {
        self.state().suspended_until = now + SECOND;
    }

    /// Counts a periodic call, and returns the tick for which it should wait.
    fn next_tick(&self, now: Instant) -> Option<Instant> {
        let mut state = self.state();
        let elapsed = now.saturating_duration_since(state.start);
        if elapsed.as_secs() > state.second {
            state.previous_calls =
                if elapsed.as_secs() == state.second + 1 { state.calls } else { 0 };
            (state.second, state.calls) = (elapsed.as_secs(), 0);
        }
        state.calls = state.calls.saturating_add(1);
        let is_frequent = state.calls.max(state.previous_calls) > CALLS_MIN;
        let since_tick = Duration::new(0, elapsed.subsec_nanos() % TICK.subsec_nanos());
        (is_frequent && now >= state.suspended_until).then(|| now + (TICK - since_tick))
    }
}

/// Since when a client has sent at most one other call on this connection or stream. A renewal and a
/// probe share their connection, so both can be periodic although they follow each other closely.
#[derive(Debug, Default)]
pub struct QuietSince(Mutex<Option<Instant>>);

impl QuietSince {
    /// `None`: the connection is new, or has other calls in progress.
    #[inline]
    pub fn new(since: Option<Instant>) -> Self {
        Self(Mutex::new(since))
    }

    /// Also restarts the time, for the next call on the same stream.
    fn is_periodic(&self, now: Instant) -> bool {
        let since = self.0.lock().unwrap_or_else(PoisonError::into_inner).replace(now);
        since.is_some_and(|since| now.saturating_duration_since(since) >= SECOND)
    }
}

/// Delays a probe, or a renewal of `leases`, if it is periodic. Deducts the delay from `timeout`.
pub async fn pace(context: &RequestContext, leases: &[u64], timeout: &mut Duration) {
    let now = Instant::now();
    if !context.origin.quiet_since.is_periodic(now) {
        return;
    }
    let Some(tick) = context.pacer.next_tick(now) else { return };
    if tick - now <= *timeout / FRACTION && have_time(context, leases) {
        telemetry::metrics::install().paced_requests.increment(1);
        let _timer = context.origin.timings.start(Phase::Pacing);
        tokio::time::sleep_until(tick.into()).await;
        *timeout -= tick - now;
    }
}

fn have_time(context: &RequestContext, leases: &[u64]) -> bool {
    let view = context.handle.stale_view();
    leases.iter().all(|id| {
        let left_ms = view.lease_left_ms(*id).ok().flatten();
        left_ms.is_some_and(|ms| Duration::from_millis(ms) >= FRACTION * TICK)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes `count` calls at this time. Returns the tick of the last, also in milliseconds.
    fn call(pacer: &Pacer, ms: u64, count: u32) -> Option<u128> {
        let start = pacer.state().start;
        let ticks = (0..count).map(|_| pacer.next_tick(start + Duration::from_millis(ms)));
        Some((ticks.collect::<Vec<_>>().pop()?? - start).as_millis())
    }

    #[test]
    fn calls_wait_for_the_next_tick_only_while_there_are_many() {
        let pacer = Pacer::default();
        assert_eq!(call(&pacer, 10, CALLS_MIN), None);
        assert_eq!(call(&pacer, 1010, CALLS_MIN), None);
        assert_eq!(call(&pacer, 1020, 1), Some(1100));
        assert_eq!(call(&pacer, 1100, 1), Some(1200));
        assert_eq!(call(&pacer, 2999, 1), Some(3000));
        assert_eq!(call(&pacer, 3000, 1), None);
        assert_eq!(call(&pacer, 3001, CALLS_MIN), Some(3100));
        assert_eq!(call(&pacer, 5000, 1), None);
    }

    #[test]
    fn no_call_waits_for_a_second_after_handshakes_were_queued() {
        let pacer = Pacer::default();
        assert_eq!(call(&pacer, 10, 2 * CALLS_MIN), Some(100));
        let start = pacer.state().start;
        pacer.suspend(start + Duration::from_millis(20));
        assert_eq!(call(&pacer, 1019, 1), None);
        assert_eq!(call(&pacer, 1020, 1), Some(1100));
    }

    #[test]
    fn a_call_is_periodic_after_a_quiet_second() {
        let start = Instant::now();
        let stream = QuietSince::new(None);
        let at = |ms| stream.is_periodic(start + Duration::from_millis(ms));
        assert_eq!([0, 1000, 1100, 2099, 3099].map(at), [false, true, false, false, true]);
    }
}
