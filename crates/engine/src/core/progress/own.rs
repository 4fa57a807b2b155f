//! Tracks what this node's own work waits for, and since when that has made no progress.
//!
//! Slow work is no stall. Reading an entry's pages, the steps of a checkpoint and the parts of a large
//! packet or a snapshot all count as progress.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::core::Core;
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

/// Remembers since when an observation has stayed the same.
#[derive(Debug)]
pub(super) struct Unchanged<T>(Option<(T, u64)>);

impl<T> Default for Unchanged<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T: Copy + PartialEq> Unchanged<T> {
    pub(super) fn observe(&mut self, value: Option<T>, now_us: u64) {
        if self.0.map(|(old, _)| old) != value {
            self.0 = value.map(|value| (value, now_us));
        }
    }

    /// The observation and its age.
    pub(super) fn get(&self, now_us: u64) -> Option<(T, u64)> {
        self.0.map(|(value, since_us)| (value, now_us - since_us))
    }

    pub(super) fn age_us(&self, now_us: u64) -> u64 {
        self.get(now_us).map_or(0, |(_, age_us)| age_us)
    }
}

#[derive(Debug, Default)]
pub(super) struct OwnWork {
    pub(super) arrivals: Arrivals,
    /// The number of completed syncs.
    pub(super) syncs: u64,
    /// That number, while the log has something to write or to sync.
    pub(super) log: Unchanged<u64>,
    /// The applied index, while the log has later entries.
    pub(super) unapplied: Unchanged<Index>,
    /// The steps of the running checkpoint and the applied index, while applying waits for it.
    checkpoint: Unchanged<(u64, Index)>,
    /// The arrivals and the applied index, while this node has to wait for its leader's entries.
    entries: Unchanged<(u64, Index)>,
}

impl<W> Core<W> {
    /// A handle for the tasks that receive packets and snapshots.
    pub fn arrivals(&self) -> Arrivals {
        self.progress.own.arrivals.clone()
    }

    /// Runs at every tick.
    pub(super) fn observe_own_work(&mut self) {
        let applied = self.applied;
        let awaits_checkpoint = (applied < self.commit && self.is_ahead_of_the_disk())
            || (self.arrived.is_some() && self.checkpoints.is_running());
        // Repairs of corrupt data have their own rules.
        let awaits_entries = self.is_behind_leader()
            && applied == self.commit
            && !self.has_unsynced_entries()
            && !self.is_rebuilding()
            && self.log.damaged().is_none();
        // On a full disk, each attempt to send a snapshot would look like progress.
        let arrivals = if self.is_disk_full() { 0 } else { self.progress.own.arrivals.count() };
        let (is_log_busy, steps) = (self.is_log_busy(), self.db.checkpoint_steps());
        let (own, now_us) = (&mut self.progress.own, self.progress.now_us);
        own.log.observe(is_log_busy.then_some(own.syncs), now_us);
        own.unapplied.observe((self.raft.last().index > applied).then_some(applied), now_us);
        own.checkpoint.observe(awaits_checkpoint.then_some((steps, applied)), now_us);
        own.entries.observe(awaits_entries.then_some((arrivals, applied)), now_us);
    }

    pub(in crate::core) fn is_log_busy(&self) -> bool {
        self.syncing || self.log.has_staged()
    }

    pub(super) fn has_unsynced_entries(&self) -> bool {
        self.raft.durable() < self.raft.last().index
    }

    /// What this node waits for, and for how many microseconds that has made no progress.
    pub(super) fn waiting(&self) -> Option<(Resource, u64)> {
        let (own, now_us) = (&self.progress.own, self.progress.now_us);
        let log = own.log.get(now_us).map(|(_, us)| (Resource::Log, us));
        let checkpoint = own.checkpoint.get(now_us).map(|(_, us)| (Resource::Database, us));
        let source = if self.is_disk_full() { Resource::Database } else { Resource::Link };
        let entries = own.entries.get(now_us).map(|(_, us)| (source, us));
        // The longest wait. Among stalls the last wins, because it may have caused the others.
        let waits = [entries, checkpoint, log].into_iter().flatten();
        waits.max_by_key(|(_, us)| self.stall_limit_us().min(*us))
    }

    /// What has stalled this node for seconds.
    pub(in crate::core) fn stalled_on(&self) -> Option<Resource> {
        let (resource, age_us) = self.waiting()?;
        (age_us >= self.stall_limit_us()).then_some(resource)
    }

    /// Whether a checkpoint without progress keeps this node from applying entries.
    pub(in crate::core) fn is_stuck(&self) -> bool {
        self.progress.own.checkpoint.age_us(self.progress.now_us) >= self.stall_limit_us()
    }

    /// Like [`Self::is_stuck`], but sooner. If all databases hang, the node that got furthest must not seem to work.
    pub(in crate::core) fn awaits_checkpoint(&self) -> bool {
        self.progress.own.checkpoint.age_us(self.progress.now_us) >= self.election_timeout_us()
    }
}
