//! Tracks what this node's own work waits for, and since when that has made no progress.
//!
//! Slow work is no stall. Reading an entry's pages, the steps of a checkpoint and the parts of a large
//! packet or a snapshot all count as progress.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::time::{TickingTime, Unchanged};
use raft::types::Index;
use wire::Resource;

/// Fewer bytes may be all that a link delivers if it drops large packets.
const ARRIVAL_MIN: usize = 16 << 10;

/// Tells the core that something large is arriving, of which it sees nothing until it is complete.
#[derive(Clone, Debug, Default)]
pub struct Arrivals(Arc<AtomicU64>);

impl Arrivals {
    /// Records progress on a packet or a snapshot of which `bytes` have arrived so far.
    #[inline]
    pub fn advanced(&self, bytes: usize) {
        if bytes >= ARRIVAL_MIN {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(super) fn count(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The state of this node's work at a tick.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Facts {
    pub(super) applied: Index,
    pub(super) has_unapplied: bool,
    /// The log has something to write or to sync.
    pub(super) is_log_busy: bool,
    pub(super) awaits_checkpoint: bool,
    pub(super) checkpoint_steps: u64,
    /// It has applied all that it has, and the leader has more.
    pub(super) awaits_entries: bool,
    /// See [`Arrivals`].
    pub(super) arrivals: u64,
}

#[derive(Debug, Default)]
pub(super) struct OwnWork {
    /// The number of completed syncs.
    syncs: u64,
    /// That number, while the log has something to write or to sync.
    log: Unchanged<u64>,
    /// The applied index, while the log has later entries.
    unapplied: Unchanged<Index>,
    /// The steps of the running checkpoint and the applied index, while applying waits for it.
    checkpoint: Unchanged<(u64, Index)>,
    /// The arrivals and the applied index, while this node has to wait for its leader's entries.
    entries: Unchanged<(u64, Index)>,
}

impl OwnWork {
    /// Runs at every tick.
    pub(super) fn observe(&mut self, facts: Facts, time: TickingTime) {
        let Facts { applied, checkpoint_steps, arrivals, .. } = facts;
        self.log.observe(facts.is_log_busy.then_some(self.syncs), time);
        self.unapplied.observe(facts.has_unapplied.then_some(applied), time);
        self.checkpoint
            .observe(facts.awaits_checkpoint.then_some((checkpoint_steps, applied)), time);
        self.entries.observe(facts.awaits_entries.then_some((arrivals, applied)), time);
    }

    pub(super) fn record_sync(&mut self) {
        self.syncs += 1;
    }

    /// The number of the running sync, if it has taken at least `limit_us`.
    pub(super) fn overdue_sync(&self, limit_us: u64, time: TickingTime) -> Option<u64> {
        let is_running = self.log.value() == Some(self.syncs);
        (is_running && self.log.age_us(time) >= limit_us).then_some(self.syncs)
    }

    /// For how long the log has had unapplied entries, and none was applied.
    pub(super) fn unapplied_us(&self, time: TickingTime) -> u64 {
        self.unapplied.age_us(time)
    }

    /// For how long a checkpoint without progress has kept this node from applying entries.
    pub(super) fn checkpoint_wait_us(&self, time: TickingTime) -> u64 {
        self.checkpoint.age_us(time)
    }

    /// What this node has waited for longest, and for how many microseconds that has made no
    /// progress. Among stalls the log comes first and then the checkpoint, because each may have
    /// caused the later ones.
    pub(super) fn waiting(&self, is_disk_full: bool, time: TickingTime) -> Option<(Resource, u64)> {
        let source = if is_disk_full { Resource::Database } else { Resource::Link };
        let waits = [
            self.entries.value().map(|_| (source, self.entries.age_us(time))),
            self.checkpoint.value().map(|_| (Resource::Database, self.checkpoint.age_us(time))),
            self.log.value().map(|_| (Resource::Log, self.log.age_us(time))),
        ];
        // Of equal waits, `max_by_key` returns the last.
        waits.into_iter().flatten().max_by_key(|(_, us)| time.stall_limit_us().min(*us))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND_US: u64 = 1_000_000;

    /// What a node waits for after one observation each second. The stall limit is 4 seconds.
    fn waiting_after(seconds: &[Facts]) -> Option<(Resource, u64)> {
        let mut own = OwnWork::default();
        let mut time = TickingTime::new(SECOND_US);
        for (second, facts) in (1..).zip(seconds) {
            time.tick(second * SECOND_US);
            own.observe(*facts, time);
        }
        own.waiting(false, time).map(|(resource, us)| (resource, us / SECOND_US))
    }

    #[test]
    fn the_longest_wait_is_reported_until_the_log_stalls_too() {
        let entries = Facts { awaits_entries: true, ..Facts::default() };
        let both = Facts { is_log_busy: true, ..entries };
        let seconds = [entries, entries, both, both, both, both, both];
        assert_eq!(waiting_after(&seconds[..6]), Some((Resource::Link, 5)));
        assert_eq!(waiting_after(&seconds), Some((Resource::Log, 4)));
    }

    #[test]
    fn a_slow_checkpoint_is_no_stall() {
        let step = |checkpoint_steps| Facts {
            awaits_checkpoint: true,
            checkpoint_steps,
            ..Facts::default()
        };
        assert_eq!(waiting_after(&[1, 1, 1].map(step)), Some((Resource::Database, 2)));
        assert_eq!(waiting_after(&[1, 1, 2].map(step)), Some((Resource::Database, 0)));
        assert_eq!(waiting_after(&[step(1), Facts::default()]), None);
    }
}
