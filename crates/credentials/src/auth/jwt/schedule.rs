//! Decides when the leader fetches an issuer's keys. Times are milliseconds of a monotonic clock.

use std::collections::BTreeSet;

use crate::auth::token::Hash;

const REFRESH_MS: u64 = 3_600_000;
/// The pause after a failure, and between two fetches that tokens cause.
const RETRY_MS: u64 = 60_000;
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
    /// Those that waited for the last fetch.
    tried: BTreeSet<Hash>,
}

impl FetchSchedule {
    /// An administrator has changed the issuer.
    pub fn force(&mut self) {
        self.is_forced = true;
    }

    /// A token has named an unknown key.
    pub fn want(&mut self, key: &Hash) {
        let is_running = self.running.as_ref().is_some_and(|keys| keys.contains(key));
        if !is_running && self.wanted.len() < WANTED_MAX {
            self.wanted.insert(key.clone());
        }
    }

    /// Whether a fetch has begun and finished since the key was first wanted.
    #[must_use]
    pub fn has_tried(&self, key: &Hash) -> bool {
        self.tried.contains(key)
    }

    /// Whether a fetch is in progress or due.
    #[must_use]
    pub fn is_busy(&self, now_ms: u64) -> bool {
        self.running.is_some()
            || self.is_forced
            || self.refresh_at_ms <= now_ms
            || (!self.wanted.is_empty() && self.quiet_until_ms <= now_ms)
    }

    /// Returns whether to fetch now. If so, call [`Self::finish`] or [`Self::restart`] afterwards.
    pub fn begin(&mut self, now_ms: u64) -> bool {
        if self.running.is_some() || !self.is_busy(now_ms) {
            return false;
        }
        if !self.wanted.is_empty() {
            self.quiet_until_ms = now_ms + RETRY_MS;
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
        self.tried = self.running.take().unwrap_or_default();
        self.refresh_at_ms = now_ms + if succeeded { REFRESH_MS } else { RETRY_MS };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the fetches in two hours.
    fn fetches(succeeds: bool, has_unknown_keys: bool) -> usize {
        let mut schedule = FetchSchedule::default();
        let fetches_at = |now_ms: &u64| {
            if has_unknown_keys {
                schedule.want(&Hash::of(&now_ms.to_le_bytes()));
                assert!(schedule.wanted.len() <= WANTED_MAX);
            }
            schedule.begin(*now_ms).then(|| schedule.finish(succeeds, *now_ms)).is_some()
        };
        (0..2 * REFRESH_MS).step_by(200).filter(fetches_at).count()
    }

    #[test]
    fn fetches_are_hourly_and_at_most_once_a_minute() {
        assert_eq!(fetches(true, false), 2);
        assert_eq!([fetches(true, true), fetches(false, false), fetches(false, true)], [120; 3]);
    }

    #[test]
    fn a_fetch_that_began_earlier_does_not_count_as_tried() {
        let key = Hash::of(b"new");
        let mut schedule = FetchSchedule::default();
        assert!(schedule.begin(0));
        schedule.want(&key);
        assert!(!schedule.begin(1));
        schedule.finish(true, 2);
        assert!(!schedule.has_tried(&key) && schedule.begin(3));
        schedule.want(&key);
        schedule.finish(true, 4);
        assert!(schedule.has_tried(&key) && !schedule.is_busy(2 * RETRY_MS));
    }
}
