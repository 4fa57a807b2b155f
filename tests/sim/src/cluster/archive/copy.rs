//! A copy of the cluster: a single voter that starts from an image of a node, with the same record
//! and the same URL, and then commits entries of its own.

use std::collections::BTreeSet;

use archive_engine::Record;
use bytes::Bytes;
use raft::types::{EntryKind, Index, LogId, Term};
use state::{Command, Table};
use store::Entry;

use super::COPY;
use super::history::History;
use super::host::Files;
use crate::cluster::Sim;
use crate::cluster::tasks::{POLL_US, Task};

pub(super) struct ClusterCopy {
    pub(super) history: History,
    /// The last entry that the cluster has too.
    pub(super) last_shared: u64,
    term: u64,
    /// The URLs at which it has stored an object.
    pub(super) written: BTreeSet<String>,
    /// A claim was lost since it started, so nobody may know where the histories diverge.
    pub(super) has_lost_claim: bool,
}

impl ClusterCopy {
    fn append(&mut self, kind: EntryKind, payload: Bytes, now_us: u64) {
        let id = LogId { term: Term(self.term), index: Index(self.history.applied() + 1) };
        // No entry of the cluster has this time, so the chains differ from here on.
        let entry = Entry { id, kind, time_ms: u64::MAX, chain: 0, payload };
        self.history.append(&entry, now_us);
    }
}

/// Takes an image of the leader while the faults last, and starts it at once or later.
pub(super) async fn run(task: Task) {
    task.sleep(2_000_000 + task.below(14_000_000)).await;
    let history = loop {
        if !task.is_chaos() {
            return;
        }
        if let Some(history) = task.with(|sim| sim.image_of_leader()).await {
            break history;
        }
        task.sleep(POLL_US).await;
    };
    if task.below(4) == 0 {
        task.sleep(task.below(3_000_000)).await;
    }
    let last_shared = history.applied();
    let term = history.last().term + 1;
    let mut copy =
        ClusterCopy { history, last_shared, term, written: BTreeSet::new(), has_lost_claim: false };
    copy.append(EntryKind::Noop, Bytes::new(), task.now_us());
    let started = task.with(|sim| {
        sim.archive.copy = Some(copy);
        sim.archive.machines[COPY].files = Files::default();
        sim.start_archiver(COPY);
    });
    started.await;
    while task.is_chaos() {
        task.sleep(task.below(200_000)).await;
        task.with(|sim| sim.append_in_copy(EntryKind::Noop, Bytes::new())).await;
    }
}

impl Sim {
    fn image_of_leader(&self) -> Option<History> {
        let seen = self.observed(self.leader()?)?;
        let history = &self.archive.history;
        history.since(seen.applied).first()?.tables.url()?;
        Some(history.up_to(seen.applied))
    }

    fn append_in_copy(&mut self, kind: EntryKind, payload: Bytes) {
        self.archive.copy.as_mut().expect("the copy runs").append(kind, payload, self.now);
    }

    pub(super) fn commit_in_copy(&mut self, version: u64, row: Bytes) -> bool {
        let is_current = self.archive.history_of(COPY).last().tables.record_version == version;
        let changes = vec![(Bytes::from_static(Record::ROW), Some(row))];
        let command = Command::Catalog { table: Table::Archive, version, changes };
        self.append_in_copy(EntryKind::Command, command.encode());
        is_current
    }

    pub(super) fn read_log_of_copy(&self, first: u64, last: u64) -> Vec<u8> {
        let entries = (first..=last).zip(self.archive.history_of(COPY).since(first));
        entries.flat_map(|(_, entry)| entry.frame.clone()).collect()
    }
}
