//! Limits how often leaders hand over voluntarily.
//!
//! If all disks stall now and then, or if the load makes every leader slow, each leader in turn sees
//! a better node. So the interval between handovers doubles. Reports carry the newest handover, and
//! every node adopts it, so the limit outlasts elections and restarts.

use raft::types::Term;
use wire::Handover;

const MINUTE_US: u64 = 60_000_000;
/// The interval after the first handover of a series. It allows four in 15 minutes, which do not
/// raise the alert `MmapdLeaderChanges`.
const INTERVAL_MIN_US: u64 = 2 * MINUTE_US;
const INTERVAL_MAX_US: u64 = 60 * MINUTE_US;
/// A series ends when a handover was allowed for this long, and none was needed.
const QUIET_US: u64 = 60 * MINUTE_US;

/// The newest handover, and the local time at which it had its `age_us`.
#[derive(Debug, Default)]
pub(super) struct Cooldown(Option<(Handover, u64)>);

fn interval_us(handover: Handover) -> u64 {
    let doublings = handover.count.saturating_sub(1).min(16);
    (INTERVAL_MIN_US << doublings).min(INTERVAL_MAX_US)
}

impl Cooldown {
    pub(super) fn newest(&self, now_us: u64) -> Option<Handover> {
        let (handover, at_us) = self.0?;
        let age_us = handover.age_us.saturating_add(now_us.saturating_sub(at_us));
        Some(Handover { age_us, ..handover })
    }

    pub(super) fn allows_handover(&self, now_us: u64) -> bool {
        self.newest(now_us).is_none_or(|last| last.age_us >= interval_us(last))
    }

    pub(super) fn spend(&mut self, term: Term, now_us: u64) {
        let series = self.newest(now_us).filter(|last| last.age_us < interval_us(*last) + QUIET_US);
        let count = series.map_or(1, |last| last.count.saturating_add(1));
        self.0 = Some((Handover { term, count, age_us: 0 }, now_us));
    }

    /// Adopts the handover in a report, if it is newer.
    pub(super) fn merge(&mut self, reported: Handover, now_us: u64) {
        let order = |it: Handover| (it.term, it.count);
        if self.0.is_none_or(|(known, _)| order(known) < order(reported)) {
            self.0 = Some((reported, now_us));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The minutes at which a cluster hands over if it wants to in all of `minutes`. Each leader
    /// learns the cooldown from its predecessor, and has its own clock.
    fn handovers(minutes: impl Iterator<Item = u64>) -> Vec<u64> {
        let (mut cooldown, mut done) = (Cooldown::default(), Vec::new());
        for minute in minutes {
            let term = done.len() as u64;
            let now_us = (minute + 1000 * term) * MINUTE_US;
            if cooldown.allows_handover(now_us) {
                cooldown.spend(Term(term), now_us);
                let reported = cooldown.newest(now_us).unwrap();
                cooldown = Cooldown::default();
                cooldown.merge(reported, now_us + 1000 * MINUTE_US);
                done.push(minute);
            }
        }
        done
    }

    #[test]
    fn the_interval_doubles_up_to_an_hour_and_resets_after_a_quiet_one() {
        assert_eq!(handovers(0..200), [0, 2, 6, 14, 30, 62, 122, 182]);
        assert_eq!(handovers((0..7).chain(73..100)), [0, 2, 6, 73, 89]);
        assert_eq!(handovers((0..7).chain(74..81)), [0, 2, 6, 74, 76, 80]);
    }

    #[test]
    fn an_older_report_changes_nothing() {
        let mut cooldown = Cooldown::default();
        cooldown.spend(Term(5), 0);
        for term in [4, 5] {
            cooldown.merge(Handover { term: Term(term), count: 1, age_us: QUIET_US }, 0);
            assert!(!cooldown.allows_handover(0));
        }
    }
}
