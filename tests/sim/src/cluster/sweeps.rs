//! What sweeps must keep, and what they must have removed once the cluster has settled.
//! `lasting/expiry.rs` judges expiry under a lasting load.

use std::ops::Bound::{Excluded, Unbounded};
use std::sync::atomic::Ordering;

use state::View;

use super::*;

/// No result is evicted earlier. A client gives up before that, even by the fastest clock.
const KEPT_MS: u64 = 15_000;
const WINDOW_MS: u64 = 18_000;
/// How late a settled cluster may be with anything that is due.
const LATE_MS: u64 = 1000;
/// How many of the oldest young results are looked up after each sweep.
const LOOKUPS: usize = 8;

impl Plan {
    pub(super) fn sweep(&self) -> Sweep {
        Sweep {
            young: None,
            expire: true,
            history_events: 64,
            history_bytes: 64 << 10,
            idempotency_ms: WINDOW_MS,
            // A full disk shortens it to a sixteenth.
            idempotency_min_ms: Some(if self.io_faults { 16 * KEPT_MS } else { KEPT_MS }),
            idempotency_count: u64::MAX,
            // Older feature versions evict results of any age.
            idempotency_bytes: if self.upgrades { 4 << 20 } else { 2 << 10 },
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct SweepOracle {
    /// The time, owner and idempotency key of each write that changed a key, oldest first.
    results: Vec<(u64, Option<Bytes>, Bytes)>,
    /// The time of the state after the previous sweep, and the times of the results that it stored.
    after_sweep: Option<(u64, Vec<u64>)>,
}

impl SweepOracle {
    pub(super) fn note_result(&mut self, time_ms: u64, owner: Option<Bytes>, key: Bytes) {
        self.results.push((time_ms, owner, key));
    }

    /// The window causes no sweep, but each sweep evicts as many expired results as it may.
    fn check_window(
        &mut self,
        snapshot: &store::Snapshot,
        sweep_ms: u64,
        budget: usize,
    ) -> Result<(), Violation> {
        // A page may be corrupt.
        let Ok(results) = stored_results(snapshot) else { return Ok(()) };
        let times: Vec<u64> = results.into_iter().map(|(time_ms, _)| time_ms).collect();
        let end_ms = sweep_ms.saturating_sub(WINDOW_MS);
        let expired = |times: &[u64]| times.iter().filter(|time_ms| **time_ms < end_ms).count();
        let left = expired(&times);
        match self.after_sweep.replace((snapshot.state().time_ms, times)) {
            Some((seen_ms, before))
                if seen_ms >= end_ms && left > expired(&before).saturating_sub(budget) =>
            {
                Err(Violation(format!("the sweep at {sweep_ms} has left {left} expired results")))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Looks up the oldest `most` results that must still exist.
    fn check_kept(&self, view: &View, most: usize) -> Result<(), Violation> {
        let first = self.results.partition_point(|it| it.0 + KEPT_MS < view.time_ms());
        for (time_ms, owner, key) in self.results[first..].iter().take(most) {
            // A page may be corrupt.
            if view.has_outcome(owner.as_ref(), key).is_ok_and(|is_stored| !is_stored) {
                let age_ms = view.time_ms() - time_ms;
                return Err(Violation(format!("the result of {key:?} is gone after {age_ms} ms")));
            }
        }
        Ok(())
    }
}

/// The earliest expiry of any key or lease. It reads the records, and not the queues that sweeps use.
pub(crate) fn earliest_expiry(snapshot: &store::Snapshot) -> Result<Option<u64>, StoreError> {
    let mut expiries = Vec::new();
    let mut keys = snapshot.scan(Tree::Kv, Unbounded, Unbounded, false);
    while let Some((_, stored)) = keys.next()? {
        expiries.push(state::Record::decode(stored).expect("a record").expiry_ms);
    }
    let mut leases = snapshot.scan(Tree::Meta, Excluded(b"L"), Excluded(b"M"), false);
    while let Some((_, stored)) = leases.next()? {
        expiries.push(number_at(stored, 8));
    }
    Ok(expiries.into_iter().filter(|expiry_ms| *expiry_ms != 0).min())
}

fn number_at(stored: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(*stored[at..].first_chunk().expect("a number"))
}

/// The time and the size of each stored result.
fn stored_results(snapshot: &store::Snapshot) -> Result<Vec<(u64, u64)>, StoreError> {
    let mut results = Vec::new();
    let mut scan = snapshot.scan(Tree::Session, Unbounded, Excluded(&[1]), false);
    while let Some((key, stored)) = scan.next()? {
        results.push((number_at(stored, 24), (2 * (key.len() - 1) + stored.len() + 64) as u64));
    }
    Ok(results)
}

impl Sim {
    /// Checks a state whose node is the first to apply `entries`.
    pub(super) fn check_young_results(
        &mut self,
        snapshot: &Arc<store::Snapshot>,
        entries: &[store::Entry],
    ) -> Result<(), Violation> {
        let is_sweep = |entry: &&store::Entry| {
            state::request_of(entry).is_some_and(|it| matches!(it.command, Command::Sweep(_)))
        };
        let Some(sweep) = entries.iter().rfind(is_sweep) else { return Ok(()) };
        self.sweeps.check_window(snapshot, sweep.time_ms, self.plan.limits.sweep_pairs)?;
        self.sweeps.check_kept(&View::new(Arc::clone(snapshot)), LOOKUPS)
    }

    /// Lets a settled cluster run until its results are old, which few runs reach otherwise.
    pub(super) fn outlast_results(&mut self) -> Result<(), Violation> {
        let Plan { named, upgrades, managed, archive, .. } = &self.plan;
        if !named || *upgrades || *managed || archive.is_some() {
            return Ok(());
        }
        self.run_until(self.now + 1000 * KEPT_MS)?;
        let mut verdict = Ok(());
        // A round of sweeps may be in progress.
        for _ in 0..100 {
            verdict = match self.leader() {
                Some(leader) => self.check_swept(leader),
                None => Err(Violation("a settled cluster has lost its leader".into())),
            };
            if verdict.is_ok() {
                break;
            }
            self.run_until(self.now + 50_000)?;
        }
        verdict
    }

    /// The leader of a settled cluster has all young results, and nothing that is overdue.
    pub(super) fn check_swept(&mut self, leader: usize) -> Result<(), Violation> {
        let core = self.nodes[leader].core.as_ref().expect("it leads");
        let (snapshot, sweep) = (core.published().snapshot(), self.plan.sweep());
        let due_ms = core.time_ms().load(Ordering::Relaxed).saturating_sub(LATE_MS);
        let unreadable = |error| Violation(format!("the leader's database: {error}"));
        let earliest = earliest_expiry(&snapshot).map_err(unreadable)?;
        if earliest.is_some_and(|expiry_ms| expiry_ms < due_ms) {
            return Err(Violation(format!("an expiry at {earliest:?} is overdue at {due_ms}")));
        }
        let results = stored_results(&snapshot).map_err(unreadable)?;
        let bytes_before = |end_ms: u64| -> u64 {
            results.iter().filter(|(time_ms, _)| *time_ms < end_ms).map(|(_, bytes)| bytes).sum()
        };
        let limit = sweep.idempotency_bytes + sweep.idempotency_bytes / 16;
        let old = bytes_before(due_ms.saturating_sub(sweep.idempotency_min_ms.unwrap_or(0)));
        if old > limit {
            return Err(Violation(format!("old results take {old} of {limit} bytes")));
        }
        let view = View::new(snapshot);
        self.sweeps.check_kept(&view, usize::MAX)?;
        let is_evicted = |(_, owner, key): &&(u64, Option<Bytes>, Bytes)| {
            view.has_outcome(owner.as_ref(), key).is_ok_and(|is_stored| !is_stored)
        };
        self.report.evicted_results = self.sweeps.results.iter().filter(is_evicted).count() as u64;
        self.report.over_result_limit |= u64::from(bytes_before(u64::MAX) > limit);
        Ok(())
    }
}
