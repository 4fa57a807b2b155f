//! Decides when the leader fetches an issuer's keys. Times are milliseconds of a monotonic clock.

use std::collections::{BTreeMap, BTreeSet};

use crate::auth::token::Hash;

const REFRESH_MS: u64 = 3_600_000;
/// The pause after a failure, and the longest backoff of an absent key.
const RETRY_MS: u64 = 60_000;
/// The pause between two fetches that tokens cause.
const QUIET_MS: u64 = 5000;
/// Further unknown keys stay untried until a later fetch.
const WANTED_MAX: usize = 256;

/// A new schedule is due at once. Keys are identified by the hash of their `kid`.
#[derive(Debug, Default)]
pub struct FetchSchedule {
    is_forced: bool,
    refresh_at_ms: u64,
    /// Tokens cause no fetch before this time.
    quiet_until_ms: u64,
    /// The unknown keys that wait for the next fetch.
    wanted: BTreeSet<Hash>,
    /// Those that waited for the fetch in progress, if there is one.
    running: Option<BTreeSet<Hash>>,
    /// Those that waited for a recent fetch.
    tried: BTreeMap<Hash, Backoff>,
}

/// When a key may cause another fetch.
#[derive(Debug, Default)]
struct Backoff {
    pause_ms: u64,
    until_ms: u64,
}

impl FetchSchedule {
    /// An administrator has changed the issuer.
    pub fn force(&mut self) {
        self.is_forced = true;
    }

    /// A token has named an unknown key.
    pub fn want(&mut self, key: &Hash, now_ms: u64) {
        let is_running = self.running.as_ref().is_some_and(|keys| keys.contains(key));
        let is_backing_off = self.tried.get(key).is_some_and(|it| now_ms < it.until_ms);
        if !is_running && !is_backing_off && self.wanted.len() < WANTED_MAX {
            self.wanted.insert(key.clone());
        }
    }

    /// Whether a fetch has begun and finished since the key was first wanted.
    #[must_use]
    pub fn has_tried(&self, key: &Hash) -> bool {
        self.tried.contains_key(key)
    }

    /// Whether a fetch is in progress or due.
    #[must_use]
    pub fn is_busy(&self, now_ms: u64) -> bool {
        self.due_ms().is_none_or(|due_ms| due_ms <= now_ms)
    }

    /// When the next fetch is due. `None` while one is in progress.
    #[must_use]
    pub fn due_ms(&self) -> Option<u64> {
        self.running.is_none().then(|| {
            if self.is_forced {
                0
            } else if self.wanted.is_empty() {
                self.refresh_at_ms
            } else {
                self.refresh_at_ms.min(self.quiet_until_ms)
            }
        })
    }

    /// Returns whether to fetch now. If so, call [`Self::finish`] or [`Self::restart`] afterwards.
    pub fn begin(&mut self, now_ms: u64) -> bool {
        if self.running.is_some() || !self.is_busy(now_ms) {
            return false;
        }
        if !self.wanted.is_empty() {
            self.quiet_until_ms = now_ms + QUIET_MS;
        }
        self.is_forced = false;
        self.running = Some(std::mem::take(&mut self.wanted));
        true
    }

    /// Repeats the fetch in progress, whose result is outdated.
    pub fn restart(&mut self) {
        self.wanted.extend(self.running.take().unwrap_or_default());
        self.is_forced = true;
    }

    pub fn finish(&mut self, succeeded: bool, now_ms: u64) {
        self.tried.retain(|_, it| now_ms < it.until_ms + RETRY_MS);
        for key in self.running.take().unwrap_or_default() {
            let backoff = self.tried.entry(key).or_default();
            // A failed fetch does not show that the key is absent.
            if succeeded {
                backoff.pause_ms = (2 * backoff.pause_ms).clamp(QUIET_MS, RETRY_MS);
            }
            backoff.until_ms = now_ms + backoff.pause_ms;
        }
        self.refresh_at_ms = now_ms + if succeeded { REFRESH_MS } else { RETRY_MS };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds at which fetches begin within two hours, if a token names `key_at` each second.
    fn fetches(succeeds: bool, key_at: fn(u64) -> Option<u64>) -> Vec<u64> {
        let mut schedule = FetchSchedule::default();
        let fetches_at = |second: &u64| {
            let now_ms = second * 1000;
            if let Some(key) = key_at(*second) {
                schedule.want(&Hash::of(&key.to_le_bytes()), now_ms);
                assert!(schedule.tried.len() <= WANTED_MAX);
            }
            schedule.begin(now_ms).then(|| schedule.finish(succeeds, now_ms)).is_some()
        };
        (0..7200).filter(fetches_at).collect()
    }

    #[test]
    fn fetches_are_hourly_and_rate_limited() {
        assert_eq!(fetches(true, |_| None), [0, 3600]);
        assert_eq!(fetches(false, |_| None).len(), 120);
        for succeeds in [true, false] {
            assert_eq!(fetches(succeeds, Some).len(), 7200 / 5);
        }
    }

    #[test]
    fn an_absent_key_backs_off_and_delays_no_other() {
        let seconds = fetches(true, |second| Some(u64::from(second == 136)));
        assert_eq!(seconds[..8], [0, 5, 15, 35, 75, 135, 140, 195]);
    }

    #[test]
    fn a_fetch_that_began_earlier_does_not_count_as_tried() {
        let key = Hash::of(b"new");
        let mut schedule = FetchSchedule::default();
        assert!(schedule.begin(0));
        schedule.want(&key, 0);
        assert!(!schedule.begin(1));
        schedule.finish(true, 2);
        assert!(!schedule.has_tried(&key) && schedule.begin(3));
        schedule.want(&key, 3);
        schedule.finish(true, 4);
        assert!(schedule.has_tried(&key) && !schedule.is_busy(2 * RETRY_MS));
    }
}
