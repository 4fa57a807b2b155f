//! The replicated clock. Leases, times to live and the window for idempotency keys follow it.
//!
//! It counts the time in which the cluster has served clients, and is independent of wall-clock
//! time. So wrong clocks, paused machines and outages do not expire leases:
//!
//! * It advances while a majority answers the leader's heartbeats, by at most one election timeout
//!   a step.
//! * It stands still without a leader, and for one step after a new one has begun to serve. If it
//!   has run for [`GRACE_EVERY_US`] since the last long pause, it pauses for [`GRACE_US`] instead.
//!   So clients that could not reach the cluster have time to renew their leases, and frequent
//!   elections do not stop it. A failed leadership transfer pauses it for one step.
//! * Heartbeats and entries carry it to the followers. So the next leader continues where the last
//!   one stopped.
//! * Only entries store it. If something can expire, an idle cluster writes one every few minutes
//!   (`sweep.rs`), and whenever a node shuts down.
//!
//! **Along a log, the time never falls, and never advances faster than the leaders' own clocks.**
//! Otherwise a lease would end early. Two rules ensure the second part:
//!
//! * The leader's count lags by a round trip, and would catch up when round trips shrink. So it
//!   never exceeds the time of the leader's last entry plus the time since then.
//! * A restarted leader continues from its last entry, which loses the idle time that others have
//!   counted. So counts of different terms cannot be compared. A node shows that of the newest
//!   leader, even if it is earlier, and a new leader continues that of its last entry's term.
//!
//! An entry may be ahead of the time that was served by one step. A new leader waits at least as long.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use raft::types::Term;

/// How long the clock pauses after a new leader starts serving. The pause lasts at least one step.
const GRACE_US: u64 = 2_000_000;
/// How long the clock has to run between two such pauses.
const GRACE_EVERY_US: u64 = 10_000_000;

/// A time on the clock of one term's leader.
#[derive(Clone, Copy, Debug, Default)]
struct Reading {
    term: Term,
    us: u64,
}

impl Reading {
    fn new(term: Term, time_ms: u64) -> Self {
        Self { term, us: time_ms.saturating_mul(1000) }
    }
}

/// What a leader knows about its term, in local monotonic time.
#[derive(Clone, Copy, Debug)]
struct Leading {
    /// When it created its last entry.
    entry_at_us: u64,
    /// Up to when it has counted, or until when it pauses. `None` while it does not serve.
    until_us: Option<u64>,
    /// When its first pause ends. `None` until it begins to serve.
    first_pause_end_us: Option<u64>,
}

#[derive(Debug)]
pub(super) struct ReplicatedClock {
    /// The count of the newest leader, which may be this node.
    counted: Reading,
    /// The newest entry, staged or written.
    last_entry: Reading,
    /// The count of that entry's term, once a newer leader has replaced it in `counted`.
    replaced: Reading,
    /// Set from this node's first entry as a leader until it hears of a newer leader.
    leading: Option<Leading>,
    /// The newest term in which this node has seen a leader, and how long that leader pauses.
    pause: Option<(Term, u64)>,
    /// The counted time at the last long pause that this node has seen since its start.
    grace_at_us: Option<u64>,
    step_max_us: u64,
    /// The counted time in milliseconds, for readers.
    published: Arc<AtomicU64>,
}

impl ReplicatedClock {
    /// Starts at the term and time of the log's last entry.
    pub(super) fn new((term, time_ms): (Term, u64), step_max_us: u64) -> Self {
        let mut clock = Self {
            counted: Reading::default(),
            last_entry: Reading::default(),
            replaced: Reading::default(),
            leading: None,
            pause: None,
            grace_at_us: None,
            step_max_us,
            published: Arc::default(),
        };
        clock.note_last_entry((term, time_ms));
        clock
    }

    /// The counted time in milliseconds, for readers on other threads.
    pub(super) fn published(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.published)
    }

    pub(super) fn counted_ms(&self) -> u64 {
        self.counted.us / 1000
    }

    pub(super) fn last_entry_ms(&self) -> u64 {
        self.last_entry.us / 1000
    }

    /// Is this node the leader, and does the clock run?
    pub(super) fn is_running(&self, now_us: u64) -> bool {
        self.leading.and_then(|it| it.until_us).is_some_and(|until_us| until_us <= now_us)
    }

    /// Takes a time from the leader of `term`.
    pub(super) fn hear(&mut self, term: Term, time_ms: u64) {
        let heard = Reading::new(term, time_ms);
        if term > self.counted.term {
            self.begin_term(heard);
        } else if term == self.counted.term {
            self.counted.us = self.counted.us.max(heard.us);
        }
        self.publish();
    }

    fn begin_term(&mut self, first: Reading) {
        if self.counted.term == self.last_entry.term {
            self.replaced = self.counted;
        }
        // Going back does not change how long the clock has run since the last long pause.
        let lost_us = self.counted.us.saturating_sub(first.us);
        self.grace_at_us = self.grace_at_us.map(|at_us| at_us.saturating_sub(lost_us));
        self.counted = first;
        self.leading = None;
    }

    /// Records the term and time of the entry with which the log now ends, which this node has
    /// received. It may have replaced later ones.
    pub(super) fn note_last_entry(&mut self, (term, time_ms): (Term, u64)) {
        self.last_entry = Reading::new(term, time_ms);
        self.hear(term, time_ms);
    }

    /// Makes this node the leader of `term`. A new cluster's clock starts at `wall_ms`: any value
    /// works, but that one is easier to read.
    pub(super) fn lead(&mut self, term: Term, now_us: u64, wall_ms: u64) {
        let last = self.last_entry;
        let counts = [self.counted, self.replaced].into_iter().filter(|it| it.term == last.term);
        let first = match counts.map(|it| it.us).fold(last.us, u64::max) {
            0 => Reading::new(term, wall_ms),
            us => Reading { term, us },
        };
        self.begin_term(first);
        self.last_entry = first;
        self.leading =
            Some(Leading { entry_at_us: now_us, until_us: None, first_pause_end_us: None });
        self.publish();
    }

    /// Records that this term has a leader, and returns how long it pauses the clock. Followers do
    /// so too, so that each knows the last long pause when it leads.
    pub(super) fn note_leader(&mut self, term: Term) -> u64 {
        if let Some((_, pause_us)) = self.pause.filter(|(known, _)| *known == term) {
            return pause_us;
        }
        let is_long = self.grace_at_us.is_none_or(|at| self.counted.us >= at + GRACE_EVERY_US);
        // The first leader that a node sees may have been elected long ago.
        if is_long && self.pause.is_some() {
            self.grace_at_us = Some(self.counted.us);
        }
        let pause_us = if is_long { GRACE_US.max(self.step_max_us) } else { self.step_max_us };
        self.pause.insert((term, pause_us)).1
    }

    /// Advances the clock up to `served_until_us`, the last time a quorum was known to be
    /// reachable. `None` means that this node does not serve as the leader.
    pub(super) fn count(&mut self, served_until_us: Option<u64>, now_us: u64) {
        let Some(mut leading) = self.leading else { return };
        if let Some(served_us) = served_until_us {
            let until_us = match (leading.until_us, leading.first_pause_end_us) {
                (Some(until_us), _) => until_us,
                (None, Some(end_us)) => end_us.max(served_us.saturating_add(self.step_max_us)),
                (None, None) => {
                    let end_us = served_us.saturating_add(self.note_leader(self.counted.term));
                    *leading.first_pause_end_us.insert(end_us)
                }
            };
            self.counted.us = self.advanced(served_us.saturating_sub(until_us), leading, now_us);
            leading.until_us = Some(until_us.max(served_us));
        } else {
            leading.until_us = None;
        }
        self.leading = Some(leading);
        self.publish();
    }

    /// The count after a step of `step_us`, as far as the limits allow.
    fn advanced(&self, step_us: u64, leading: Leading, now_us: u64) -> u64 {
        let since_entry_us = now_us.saturating_sub(leading.entry_at_us);
        let ceiling_us = self.last_entry.us.saturating_add(since_entry_us);
        self.counted.us.saturating_add(step_us.min(self.step_max_us)).min(ceiling_us)
    }

    /// The time that an entry of this leader would get, in milliseconds.
    pub(super) fn for_entry(&self, now_us: u64) -> u64 {
        self.entry_us(now_us) / 1000
    }

    /// The time since the last step counts too: if the entry is committed, a quorum was reachable.
    fn entry_us(&self, now_us: u64) -> u64 {
        let Some(leading) = self.leading else { return self.last_entry.us };
        let since_us = leading.until_us.map_or(0, |until_us| now_us.saturating_sub(until_us));
        self.advanced(since_us, leading, now_us).max(self.last_entry.us)
    }

    /// Records that this leader creates entries now, and returns their time in milliseconds.
    pub(super) fn stamp(&mut self, now_us: u64) -> u64 {
        self.last_entry.us = self.entry_us(now_us);
        let leading = self.leading.as_mut().expect("only a leader creates entries");
        leading.entry_at_us = now_us;
        self.last_entry_ms()
    }

    fn publish(&self) {
        self.published.store(self.counted_ms(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: u64 = 500_000;

    /// A quorum has answered without delay.
    fn serve(clock: &mut ReplicatedClock, now_us: u64) {
        clock.count(Some(now_us), now_us);
    }

    /// The leader of term 2, which has served since `start`, and whose clock runs.
    fn running(start: u64) -> ReplicatedClock {
        let mut clock = ReplicatedClock::new((Term(1), 1000), STEP);
        clock.lead(Term(2), start - GRACE_US, 0);
        serve(&mut clock, start - GRACE_US);
        serve(&mut clock, start);
        assert_eq!((clock.counted_ms(), clock.is_running(start)), (1000, true));
        clock
    }

    #[test]
    fn it_counts_while_a_majority_answers() {
        let mut clock = running(10_000_000);
        serve(&mut clock, 10_100_000);
        assert_eq!(clock.counted_ms(), 1100);
        assert_eq!(clock.stamp(10_130_000), 1130);
        clock.count(Some(10_100_000), 10_150_000);
        assert_eq!(clock.counted_ms(), 1100, "nobody has answered since");
        serve(&mut clock, 10_200_000);
        assert_eq!((clock.counted_ms(), clock.published().load(Ordering::Relaxed)), (1200, 1200));
    }

    #[test]
    fn a_pause_counts_as_one_time_out() {
        let mut clock = running(10_000_000);
        let week = 7 * 86_400_000_000;
        assert_eq!(clock.for_entry(10_000_000 + week), 1500);
        serve(&mut clock, 10_000_000 + week);
        assert_eq!((clock.counted_ms(), clock.for_entry(10_000_000 + week)), (1500, 1500));
    }

    #[test]
    fn a_new_leader_goes_on_after_two_seconds() {
        let mut clock = running(10_000_000);
        clock.note_last_entry((Term(3), 1000));
        clock.hear(Term(3), 7000);
        clock.hear(Term(3), 6000);
        let start = 50_000_000;
        clock.lead(Term(4), start, 0);
        serve(&mut clock, start);
        assert!(!clock.is_running(start));
        serve(&mut clock, start + GRACE_US - 1);
        assert_eq!((clock.counted_ms(), clock.for_entry(start + GRACE_US - 1)), (7000, 7000));
        serve(&mut clock, start + GRACE_US + 3000);
        assert_eq!(clock.counted_ms(), 7003);
    }

    #[test]
    fn a_failed_transfer_neither_repeats_nor_shortens_the_long_pause() {
        let mut clock = ReplicatedClock::new((Term(1), 1000), STEP);
        clock.lead(Term(2), 0, 0);
        serve(&mut clock, 0);
        for (resumed_us, runs_us) in [(600_000, GRACE_US), (5_000_000, 5_000_000 + STEP)] {
            clock.count(None, resumed_us - STEP);
            serve(&mut clock, resumed_us);
            assert!(!clock.is_running(runs_us - 1) && clock.is_running(runs_us), "{resumed_us}");
        }
    }

    #[test]
    fn a_new_leader_continues_the_count_of_its_last_entrys_term() {
        // The node has an entry of term 2 at 1000, and has heard 9000 in that term. Then it gets a
        // heartbeat of term 5, and perhaps other entries.
        for (heartbeat_ms, entry, first_ms) in [
            (3000, None, 9000),
            (20_000, None, 9000),
            (3000, Some((5, 2000)), 3000),
            (3000, Some((5, 3400)), 3400),
            (20_000, Some((4, 2000)), 2000),
            (20_000, Some((1, 500)), 500),
        ] {
            let mut clock = ReplicatedClock::new((Term(2), 1000), STEP);
            clock.hear(Term(2), 9000);
            clock.hear(Term(5), heartbeat_ms);
            clock.hear(Term(2), 30_000);
            assert_eq!(clock.counted_ms(), heartbeat_ms);
            if let Some((term, time_ms)) = entry {
                clock.note_last_entry((Term(term), time_ms));
            }
            clock.lead(Term(6), 0, 77_000);
            assert_eq!(clock.stamp(0), first_ms, "{heartbeat_ms}, {entry:?}");
        }
    }

    #[test]
    fn a_long_pause_needs_ten_seconds_since_the_last_one() {
        let mut clock = running(10_000_000);
        let pauses = [(3, 2000), (4, 2000), (5, 11_999), (6, 12_000), (6, 30_000), (7, 30_000)]
            .map(|(term, time_ms)| {
                clock.hear(Term(term), time_ms);
                clock.note_leader(Term(term))
            });
        assert_eq!(pauses, [GRACE_US, STEP, STEP, GRACE_US, GRACE_US, GRACE_US]);
        clock.hear(Term(7), 40_000);
        clock.hear(Term(8), 31_000);
        assert_eq!(clock.note_leader(Term(8)), GRACE_US, "it has run, although that time is lost");
    }
}
