//! Per-second request statistics for the last hour, for charts without Prometheus.
//!
//! A request adds to atomic counters. The first request of a new second moves them into a queue.
//! So there is no timer, and a second without requests takes no memory.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How many seconds are kept.
pub const KEPT_SECONDS: u64 = 3600;
/// Two buckets for each power of two, from 16 us to 16 s.
const BUCKETS: usize = 40;

/// The lower end of a bucket in microseconds: 16, 24, 32, 48 and so on.
fn bound_us(bucket: usize) -> u32 {
    (if bucket.is_multiple_of(2) { 16 } else { 24 }) << (bucket / 2)
}

fn bucket_of(took: Duration) -> usize {
    let micros = u32::try_from(took.as_micros()).unwrap_or(u32::MAX);
    let micros = micros.clamp(bound_us(0), bound_us(BUCKETS - 1));
    let lower = 2 * (micros / bound_us(0)).ilog2() as usize;
    lower + usize::from(micros >= bound_us(lower + 1))
}

/// A latency histogram. Unlike percentiles, histograms from several nodes can be summed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Buckets(pub [u32; BUCKETS]);

impl Default for Buckets {
    fn default() -> Self {
        Self([0; BUCKETS])
    }
}

impl Buckets {
    /// Merges the counts of another interval or node.
    pub fn add(&mut self, other: &[u32]) {
        for (own, other) in self.0.iter_mut().zip(other) {
            *own = own.saturating_add(*other);
        }
    }

    /// The number of requests.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.0.iter().copied().map(u64::from).sum()
    }

    /// The latency in milliseconds at quantile `part`, or `None` if the histogram is empty.
    #[must_use]
    pub fn quantile_ms(&self, part: f64) -> Option<f64> {
        let mut rest = part * super::lossy(self.count());
        for (bucket, count) in self.0.into_iter().map(f64::from).enumerate() {
            if count > 0.0 && rest <= count {
                let [low, high] = [bucket, bucket + 1].map(|it| f64::from(bound_us(it)));
                return Some((low + (high - low) * rest / count).round() / 1000.0);
            }
            rest -= count;
        }
        None
    }
}

/// Request statistics for one interval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sample {
    pub reads: Buckets,
    /// All requests other than reads.
    pub writes: Buckets,
    /// Requests that failed through no fault of their client.
    pub errors: u64,
}

/// The request statistics of one node.
#[derive(Debug)]
pub struct Load {
    start: Instant,
    /// The second since `start` that the counters belong to.
    second: AtomicU64,
    reads: [AtomicU32; BUCKETS],
    writes: [AtomicU32; BUCKETS],
    errors: AtomicU64,
    past: Mutex<VecDeque<(u64, Sample)>>,
}

impl Load {
    /// Begins to count at `start`.
    #[must_use]
    pub fn new(start: Instant) -> Self {
        Self {
            start,
            second: AtomicU64::new(0),
            reads: [const { AtomicU32::new(0) }; BUCKETS],
            writes: [const { AtomicU32::new(0) }; BUCKETS],
            errors: AtomicU64::new(0),
            past: Mutex::default(),
        }
    }

    /// Counts a request that completed at `now`.
    pub fn record(&self, now: Instant, is_read: bool, status: u16, took: Duration) {
        let second = (now - self.start).as_secs();
        if second > self.second.load(Relaxed) {
            drop(self.advance(second));
        }
        let buckets = if is_read { &self.reads } else { &self.writes };
        buckets[bucket_of(took)].fetch_add(1, Relaxed);
        if status == 429 || status >= 500 {
            self.errors.fetch_add(1, Relaxed);
        }
    }

    /// Up to `most` complete intervals of `step` seconds before `now`, oldest first.
    pub fn samples(&self, now: Instant, step: u64, most: u64) -> Vec<Sample> {
        let now = (now - self.start).as_secs();
        let count = most.min(now / step);
        let first = now - count * step;
        let mut samples: Vec<Sample> = (0..count).map(|_| Sample::default()).collect();
        for (second, one) in self.advance(now).iter() {
            let at = second.checked_sub(first).and_then(|it| usize::try_from(it / step).ok());
            if let Some(sum) = at.and_then(|at| samples.get_mut(at)) {
                sum.reads.add(&one.reads.0);
                sum.writes.add(&one.writes.0);
                sum.errors += one.errors;
            }
        }
        samples
    }

    /// Moves the counters of completed seconds into the queue. A concurrent request may be
    /// attributed to the wrong second, but is not lost.
    fn advance(&self, now: u64) -> MutexGuard<'_, VecDeque<(u64, Sample)>> {
        let mut past = self.past.lock().unwrap_or_else(PoisonError::into_inner);
        let ended = self.second.fetch_max(now, Relaxed);
        if ended < now {
            let [reads, writes] = [&self.reads, &self.writes]
                .map(|buckets| Buckets(buckets.each_ref().map(|count| count.swap(0, Relaxed))));
            let sample = Sample { reads, writes, errors: self.errors.swap(0, Relaxed) };
            past.extend((sample != Sample::default()).then_some((ended, sample)));
            let old = past.partition_point(|(second, _)| second + KEPT_SECONDS < now);
            past.drain(..old);
        }
        past
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_duration_lies_within_its_bucket() {
        for bucket in 0..BUCKETS {
            for micros in [bound_us(bucket), bound_us(bucket + 1) - 1] {
                assert_eq!(bucket_of(Duration::from_micros(micros.into())), bucket);
            }
        }
        assert_eq!([Duration::ZERO, Duration::MAX].map(bucket_of), [0, BUCKETS - 1]);
    }

    #[test]
    fn percentiles_of_evenly_spread_durations_are_exact() {
        let mut buckets = Buckets::default();
        assert_eq!(buckets.quantile_ms(0.5), None);
        (96..4096).for_each(|micros| buckets.0[bucket_of(Duration::from_micros(micros))] += 1);
        assert_eq!([0.5, 0.99].map(|part| buckets.quantile_ms(part)), [Some(2.096), Some(4.056)]);
    }

    #[test]
    fn one_hour_is_kept_and_idle_times_are_empty() {
        let start = Instant::now();
        let (load, at) = (Load::new(start), |second| start + Duration::from_secs(second));
        let counts = |now, step, most| -> Vec<_> {
            let samples = load.samples(at(now), step, most).into_iter();
            samples.map(|it| [it.reads.count(), it.writes.count(), it.errors]).collect()
        };
        for (second, is_read, status) in
            [(0, true, 404), (0, false, 429), (2, false, 503), (3, true, 200)]
        {
            load.record(at(second), is_read, status, Duration::ZERO);
        }
        assert_eq!(counts(3, 1, 60), [[1, 1, 1], [0, 0, 0], [0, 1, 1]]);
        assert_eq!(counts(4, 2, 1), [[1, 1, 1]]);
        (4..7200).for_each(|second| load.record(at(second), true, 200, Duration::ZERO));
        assert_eq!(counts(7200, 3600, 2), [[0, 0, 0], [3600, 0, 0]]);
        assert!(load.advance(11_000).is_empty());
    }
}
