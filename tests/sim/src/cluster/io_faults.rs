//! Calls that change or sync a file fail, as on a full copy-on-write file system or a broken disk.
//!
//! Members hold the same data, so often all disks fill at once. A node may exit only with an error
//! that cannot be retried: see [`Sim::failed`].

use engine::{Admission, DbBytes, PendingWrite, SharedSpace, Shortage, WriteError};
use testing::{IoFault, SimDisk, Stored};

use super::{Happening, Sim};

/// How often a node tries to allocate its reserve.
const RESERVE_INTERVAL_US: u64 = 1_000_000;

/// A process's shortages, and its reserve. The rules are the node's own.
#[derive(Debug, Default)]
pub(super) struct DiskSpace {
    pub(super) shared: SharedSpace,
    has_reserve: bool,
    /// When the process next tries to allocate the reserve.
    allocates_at_us: u64,
}

/// What the faults have met.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct IoFaultReport {
    failed_writes: u64,
    failed_syncs: u64,
    failed_name_changes: u64,
    /// Steps that ended while a leader, or a node without a leader, waited for space.
    waiting_leaders: u64,
    waiting_elections: u64,
    used_reserves: u64,
    /// Writes that a full leader has delayed, and that it has rejected.
    delayed_writes: u64,
    rejected_writes: u64,
}

impl IoFaultReport {
    pub(super) fn add(&mut self, other: &Self) {
        self.failed_writes += other.failed_writes;
        self.failed_syncs += other.failed_syncs;
        self.failed_name_changes += other.failed_name_changes;
        self.waiting_leaders += other.waiting_leaders;
        self.waiting_elections += other.waiting_elections;
        self.used_reserves += other.used_reserves;
        self.delayed_writes += other.delayed_writes;
        self.rejected_writes += other.rejected_writes;
    }

    /// A rejection occurs about once in a hundred seeds, so it may be one of `further` ones.
    pub(crate) fn assert_exercised(&self, seeds: u64, mut further: impl Iterator<Item = Self>) {
        assert!(self.failed_writes > seeds / 2, "writes failed: {self:?}");
        assert!(self.failed_syncs > seeds / 4, "so did syncs: {self:?}");
        assert!(self.failed_name_changes > seeds / 20, "and changes of names: {self:?}");
        assert!(self.waiting_leaders > seeds, "leaders waited for space: {self:?}");
        assert!(self.waiting_elections > seeds, "and so did elections: {self:?}");
        assert!(self.used_reserves > seeds / 4, "reserves were released: {self:?}");
        assert!(self.delayed_writes > 0, "writes waited at a full leader: {self:?}");
        assert!(
            self.rejected_writes > 0 || further.any(|it| it.rejected_writes > 0),
            "and were rejected there: {self:?}"
        );
    }
}

impl Sim {
    pub(super) fn begin_io_fault(&mut self) {
        if !self.chaos {
            return;
        }
        let next = 200_000 + self.rng.below(1_500_000);
        self.later(next, Happening::IoFault);
        let fault = IoFault::draw(&mut self.rng);
        let is_everywhere = fault.is_full_disk() && self.rng.below(3) == 0;
        let running: Vec<usize> = (0..self.nodes.len()).filter(|it| self.is_running(*it)).collect();
        let chosen = self.rng.index(running.len().max(1));
        // A full leader rejects writes only once it has found that no voter can take over.
        let least = if is_everywhere && self.rng.below(2) == 0 { 2_000_000 } else { 20_000 };
        for (place, node) in running.into_iter().enumerate() {
            if is_everywhere || place == chosen {
                let disk = self.nodes[node].disk.clone();
                disk.begin_fault(self.survivable(fault, node), self.rng.below(16));
                let longest = if self.rng.below(2) == 0 { 200_000 } else { 2_000_000 };
                let length = least + self.rng.below(longest);
                self.later(length, Happening::EndIoFault { disk });
            }
        }
    }

    /// A node that waits for space may be clearing what an earlier fault has left. If that write ended
    /// within a sector, no later one might repair it: see [`Stored::OddBytes`].
    fn survivable(&self, fault: IoFault, node: usize) -> IoFault {
        let is_waiting = self.nodes[node].core.as_ref().is_some_and(|it| it.waits_for_space());
        if is_waiting && fault.stored == Stored::OddBytes {
            return IoFault { stored: Stored::Half, ..fault };
        }
        fault
    }

    pub(super) fn end_io_fault(&mut self, disk: &SimDisk) {
        disk.end_fault();
        let report = &mut self.report.io_faults;
        match disk.failed_call().map(|call| call.action) {
            Some("pwrite") => report.failed_writes += 1,
            Some("msync" | "fsync") => report.failed_syncs += 1,
            Some(_) => report.failed_name_changes += 1,
            None => {}
        }
    }

    /// Does what the threads around a core do before each step, and counts the situations in which it waits.
    pub(super) fn report_disk_space(&mut self, node: usize) {
        let it = &mut self.nodes[node];
        let Some(core) = &mut it.core else { return };
        let needs_reserve = it.space.shared.observe(core);
        core.set_full(it.space.shared.get().is_full());
        let is_waiting = core.waits_for_space();
        let report = &mut self.report.io_faults;
        report.waiting_leaders += u64::from(is_waiting && core.raft().is_leader());
        report.waiting_elections += u64::from(is_waiting && core.raft().leader().is_none());
        if needs_reserve {
            self.use_reserve(node);
        }
        let it = &mut self.nodes[node];
        if !it.space.has_reserve && self.now >= it.space.allocates_at_us {
            it.space.allocates_at_us = self.now + RESERVE_INTERVAL_US;
            it.space.has_reserve = !it.space.shared.get().is_exhausted() && !it.disk.is_failing();
            it.space.shared.set(Shortage::Reserve, !it.space.has_reserve);
        }
    }

    /// On a copy-on-write file system, or beside another writer, the released space is often not enough.
    pub(super) fn use_reserve(&mut self, node: usize) {
        let it = &mut self.nodes[node];
        if !std::mem::take(&mut it.space.has_reserve) {
            return;
        }
        self.report.io_faults.used_reserves += 1;
        it.space.shared.set(Shortage::Reserve, true);
        it.space.allocates_at_us = self.now + self.rng.below(RESERVE_INTERVAL_US);
        if self.rng.below(3) == 0 {
            it.disk.end_fault();
        }
    }

    /// The error of a leader that has no space for this write. One that must wait is retried, as during
    /// a transfer.
    pub(super) fn lack_of_space(
        &mut self,
        node: usize,
        write: &PendingWrite,
    ) -> Option<WriteError> {
        let it = &self.nodes[node];
        let db = it.core.as_ref().filter(|core| core.raft().is_leader())?.db();
        let report = &mut self.report.io_faults;
        match it
            .space
            .shared
            .get()
            .admits(write, DbBytes { size: db.size_bytes(), live: db.live_bytes() })
        {
            Admission::Propose => None,
            Admission::Wait => {
                report.delayed_writes += 1;
                Some(WriteError::NotLeader(None))
            }
            Admission::Reject => {
                report.rejected_writes += 1;
                Some(WriteError::NoSpace)
            }
        }
    }
}
