//! The archiver's access to a simulated node or to the copy, as in `archive/src/node`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use api::answers::{BackupsBody, NodeBackups};
use api::moment;
use archive_engine::{
    Archiver, Configured, Fault, Host, Maintainer, Observed, Record, Snapshot, Target, Uploader,
};
use bytes::Bytes;
use engine::ArchiveLog;
use raft::types::Membership;
use state::{Catalog, ClusterEvent, Table};

use super::bucket::SimBucket;
use super::history::Tables;
use super::oracle::Part;
use super::{ArchivePlan, COPY};
use crate::cluster::tasks::Task;
use crate::cluster::{Sim, catalog, id_of, node_of};

/// The most log that one segment has.
const SEGMENT_BYTES: usize = 4 << 10;

/// The section `[backup]` of a machine's files.
#[derive(Clone, Debug, Default)]
pub(super) struct Files {
    url: String,
    encrypt_to: String,
}

impl Files {
    /// Some machines lack a setting.
    pub(super) fn draw(mut below: impl FnMut(u64) -> u64, url: &str, keys: Option<&str>) -> Self {
        let mut written = |value: &str| if below(6) == 0 { String::new() } else { value.into() };
        Self { url: written(url), encrypt_to: written(keys.unwrap_or_default()) }
    }
}

/// The state of a process beside its archiver.
pub(super) struct Process {
    pub(super) machine: usize,
    pub(super) plan: ArchivePlan,
    files: Files,
    pub(super) is_stopping: Cell<bool>,
    /// The tables that it last read.
    tables: RefCell<Tables>,
    /// The last term in which it led, and since when.
    pub(super) leads_since: Cell<(u64, u64)>,
    /// When its last successful linearizable read began.
    pub(super) read_us: Cell<u64>,
    /// When its last check began.
    pub(super) checked_us: Cell<u64>,
    /// When the listing began that the status showed at the start of the uploader's round.
    pub(super) listed_us: Cell<u64>,
    /// When each listing began, by the time that the status would show for it.
    listings: RefCell<BTreeMap<String, u64>>,
    /// In this round, it could not reach a leader while its alarm said that the leader has no URL.
    has_outdated_alarm: Cell<bool>,
}

impl Process {
    pub(super) fn begin_listing(&self, task: &Task) {
        self.listings.borrow_mut().entry(moment::utc(task.wall_ms())).or_insert(task.now_us());
    }

    /// The start of the listing that a status reports as `checked_at`.
    pub(super) fn listing_us(&self, checked_at: &str) -> u64 {
        self.listings.borrow()[checked_at]
    }

    /// What this process would see as the only voter, with these tables.
    pub(super) fn observe(&self, leads: Option<u64>, applied: u64, tables: &Tables) -> Observed {
        Observed {
            leads,
            applied,
            voters: 1,
            is_voter: true,
            record: tables.record.clone(),
            record_version: tables.record_version,
            configured: Arc::new(Configured {
                stored_url: tables.stored_url.clone(),
                stored_encrypt_to: tables.stored_encrypt_to.clone(),
                file_url: self.files.url.clone(),
                file_encrypt_to: self.files.encrypt_to.clone(),
                access: BTreeMap::new(),
            }),
            timing: self.plan.timing,
        }
    }
}

#[derive(Clone)]
pub(super) struct SimHost {
    task: Task,
    pub(super) process: Rc<Process>,
    pub(super) archiver: Rc<Archiver<SimBucket>>,
}

fn voters(membership: &Membership) -> impl Iterator<Item = usize> {
    membership.members().into_iter().filter(|id| membership.is_voter(*id)).map(|id| node_of(id.0))
}

impl Sim {
    /// Starts the archiver's loops in the new process of a node or of the copy.
    pub(in crate::cluster) fn start_archiver(&mut self, machine: usize) {
        let Some(plan) = self.plan.archive else { return };
        let process = Process {
            machine,
            plan,
            files: self.archive.machines[machine].files.clone(),
            is_stopping: Cell::new(false),
            tables: RefCell::default(),
            leads_since: Cell::default(),
            read_us: Cell::default(),
            checked_us: Cell::default(),
            listed_us: Cell::default(),
            listings: RefCell::default(),
            has_outdated_alarm: Cell::new(false),
        };
        let host =
            SimHost { task: self.task(), process: Rc::new(process), archiver: Rc::default() };
        self.archive.machines[machine].host = Some(host.clone());
        let maintainer = host.clone();
        self.spawn(host.node(), async move |_| maintainer.maintain().await);
        self.spawn(host.node(), async move |_| host.upload().await);
    }

    /// The process that runs on a machine.
    pub(super) fn host(&self, machine: usize) -> Option<&SimHost> {
        let is_up = self.nodes.get(machine).is_none_or(|node| node.core.is_some());
        self.archive.machines[machine].host.as_ref().filter(|_| is_up)
    }

    /// The local state of a machine. `None` if it is down or its database is unreadable.
    pub(super) fn observed(&self, machine: usize) -> Option<Observed> {
        let process = &self.host(machine)?.process;
        let seen = if machine == COPY {
            let history = self.archive.history_of(COPY);
            process.observe(Some(history.last().term), history.applied(), &history.last().tables)
        } else {
            let view = self.local_view(machine)?;
            let tables = &mut *process.tables.borrow_mut();
            let known = [tables.settings_version, tables.record_version];
            for (table, known) in [Table::Settings, Table::Archive].into_iter().zip(known) {
                if view.catalog_version(table).ok()? != known {
                    tables.set(table, &view.catalog(table).ok()?);
                }
            }
            let raft = self.nodes[machine].core.as_ref()?.raft();
            let leads =
                Some(raft.term().0).filter(|it| raft.is_leader() && *it == view.applied_term());
            Observed {
                voters: voters(raft.membership()).count(),
                is_voter: raft.membership().is_voter(raft.id()),
                ..process.observe(leads, view.applied().0, tables)
            }
        };
        if let Some(term) = seen.leads.filter(|term| *term != process.leads_since.get().0) {
            process.leads_since.set((term, self.now));
        }
        Some(seen)
    }

    /// The response to `GET /v1/backups`. Every one is checked.
    pub(super) fn backup_status(&mut self, machine: usize) -> Option<BackupsBody> {
        let seen = self.observed(machine)?;
        let archiver = &self.host(machine)?.archiver;
        let Some(target) = archiver.target(&seen) else { return Some(BackupsBody::default()) };
        let status = archiver.describe(&seen, &target.url, self.now / 1000);
        self.check_status(machine, &status);
        Some(status)
    }

    /// Whether a machine reports that `backup.url` is set on it, but not on the leader.
    fn reports_leader_without_url(&self, machine: usize) -> bool {
        let Some((host, seen)) = self.host(machine).zip(self.observed(machine)) else {
            return false;
        };
        let problem = host.archiver.problem(&seen, self.now / 1000);
        problem.is_some_and(|text| text.contains("not on the leader"))
    }

    /// Checks the status, and that a node that cannot reach the leader clears its alarm about it.
    fn check_round(&mut self, machine: usize) {
        drop(self.backup_status(machine));
        if self.host(machine).is_some_and(|host| host.process.has_outdated_alarm.take()) {
            self.count("alarms about a lost leader");
            if self.reports_leader_without_url(machine) {
                self.violate(machine, "has an alarm about a leader that it cannot reach");
            }
        }
    }

    fn voter_reports(&self, node: usize) -> Vec<NodeBackups> {
        let Some(core) = self.nodes.get(node).and_then(|it| it.core.as_ref()) else {
            return vec![];
        };
        let others = voters(core.raft().membership()).filter(|it| *it != node);
        let report = |other| {
            let SimHost { process, archiver, .. } = self.host(other)?;
            let Files { url, encrypt_to } = process.files.clone();
            let error = self.observed(other).and_then(|it| archiver.problem(&it, self.now / 1000));
            Some(NodeBackups { node: id_of(other).0, url, encrypt_to, error })
        };
        others.filter(|other| self.reaches(node, *other)).filter_map(report).collect()
    }
}

impl SimHost {
    /// `None` for the copy.
    fn node(&self) -> Option<usize> {
        Some(self.process.machine).filter(|machine| *machine != COPY)
    }

    async fn maintain(&self) {
        let machine = self.process.machine;
        let mut maintainer = Maintainer::default();
        while !self.is_stopping() {
            maintainer.round(self, &self.archiver).await;
            self.task.with(move |sim| sim.check_round(machine)).await;
            self.task.sleep(self.process.plan.timing.round() * 1000).await;
        }
    }

    async fn upload(&self) {
        let mut uploader = Uploader::default();
        while !self.is_stopping() {
            self.note_listing();
            uploader.round(self, &self.archiver).await;
            self.task.sleep(self.process.plan.timing.interval * 1000).await;
        }
        let Some(node) = self.node() else { return };
        self.note_listing();
        // A process that has never led has no check of its own to rely on, so it must look now.
        if self.process.leads_since.get().0 == 0 {
            self.process.listed_us.set(self.task.now_us());
        }
        uploader.finish(self, &self.archiver).await;
        self.task.with(move |sim| sim.end_orderly_stop(node)).await;
    }

    /// Uploads continue during a check, so they can only heed the last one that has a result.
    fn note_listing(&self) {
        let process = &self.process;
        let seen = process.observe(Some(process.leads_since.get().0), 0, &process.tables.borrow());
        if let Some(wall_ms) = self.archiver.checked_ms(&seen) {
            process.listed_us.set(process.listing_us(&moment::utc(wall_ms)));
        }
    }

    async fn log(&self) -> Option<ArchiveLog> {
        let node = self.node()?;
        self.task.with(move |sim| Some(sim.nodes[node].core.as_mut()?.archive_log())).await
    }
}

fn unavailable(why: &str) -> Fault {
    Fault::Unavailable(why.into())
}

impl Host for SimHost {
    type Bucket = SimBucket;
    /// The state, and the numbers of the remaining parts.
    type Backup = (Snapshot, Range<u64>);

    fn now_ms(&self) -> u64 {
        self.task.now_us() / 1000
    }

    fn wall_ms(&self) -> u64 {
        self.task.wall_ms()
    }

    fn random(&self) -> u64 {
        self.task.below(u64::MAX)
    }

    fn is_stopping(&self) -> bool {
        self.process.is_stopping.get()
    }

    async fn local(&self) -> Result<Observed, Fault> {
        let machine = self.process.machine;
        let seen = self.task.with(move |sim| sim.observed(machine)).await;
        seen.ok_or_else(|| unavailable("the database is unreadable"))
    }

    async fn read(&self) -> Result<Observed, Fault> {
        let began = self.task.now_us();
        let seen = match self.node() {
            Some(node) => self.task.read(node, move |sim| sim.observed(node)).await,
            None => self.local().await.ok(),
        };
        seen.inspect(|_| self.process.read_us.set(began)).ok_or(Fault::Interrupted)
    }

    async fn commit(
        &self,
        version: u64,
        record: &Record,
        event: Option<ClusterEvent>,
    ) -> Result<bool, Fault> {
        let row = Bytes::from(record.encode());
        let Some(node) = self.node() else {
            self.task.delay().await;
            return Ok(self.task.with(move |sim| sim.commit_in_copy(version, row)).await);
        };
        let rows = [(Bytes::from_static(Record::ROW), row)].into();
        let table = Catalog { version, rows };
        let stored = catalog::commit_with_event(&self.task, node, Table::Archive, table, event);
        let is_stored = stored.await.ok_or_else(|| unavailable("cannot store the record"))?;
        // The server waits until its node has applied the change.
        self.task.read(node, |_| Some(())).await;
        Ok(is_stored)
    }

    async fn ask_voters(&self) -> Vec<NodeBackups> {
        let machine = self.process.machine;
        self.process.checked_us.set(self.task.now_us());
        let mut reports = self.task.with(move |sim| sim.voter_reports(machine)).await;
        self.task.delay().await;
        reports.retain(|_| !self.task.fails(20));
        reports
    }

    async fn ask_leader(&self) -> Option<BackupsBody> {
        let node = self.node()?;
        let process = self.process.clone();
        let status = self.task.with(move |sim| {
            let leader = sim.nodes[node].core.as_ref()?.raft().leader().map(|id| node_of(id.0));
            let leader = leader.filter(|leader| *leader != node && sim.reaches(node, *leader));
            let status = leader.and_then(|leader| sim.backup_status(leader));
            if status.is_none() && sim.reports_leader_without_url(node) {
                process.has_outdated_alarm.set(true);
            }
            status
        });
        let status = status.await;
        self.task.delay().await;
        status
    }

    async fn chain(&self, index: u64) -> Option<u64> {
        if let Some(log) = self.log().await {
            return log.chain(index);
        }
        self.task
            .with(move |sim| Some(sim.archive.history_of(COPY).since(index).first()?.chain))
            .await
    }

    async fn read_log(&self, first: u64, last: u64) -> Vec<u8> {
        let Some(log) = self.log().await else {
            return self.task.with(move |sim| sim.read_log_of_copy(first, last)).await;
        };
        let frames = log.read(first, last, SEGMENT_BYTES);
        if frames.is_empty() {
            self.task.with(move |sim| sim.note_dropped_log(first..=last)).await;
        }
        frames
    }

    async fn retain_log(&self, position: Option<u64>) {
        if let Some(log) = self.log().await {
            log.retain(position, self.process.plan.log_retain_bytes);
        }
    }

    fn cluster_name(&self) -> &str {
        ""
    }

    fn predecessors(&self) -> Result<Vec<archive_engine::layout::Predecessor>, Fault> {
        Ok(Vec::new())
    }

    async fn begin_backup(&self) -> Result<(Snapshot, Self::Backup), Fault> {
        // The node waits for a checkpoint.
        self.task.sleep(self.task.below(100_000)).await;
        let index = self.local().await?.applied;
        let machine = self.process.machine;
        let snapshot = self.task.with(move |sim| {
            let entry = sim.archive.history_of(machine).since(index).first()?;
            Some(Snapshot { index, term: entry.term, chain: entry.chain, stamp_ms: 0 })
        });
        let snapshot = snapshot.await.ok_or_else(|| unavailable("no checkpoint is available"))?;
        Ok((snapshot, (snapshot, 0..1 + index % 3)))
    }

    async fn next_part(&self, backup: &mut Self::Backup) -> Result<Option<Vec<u8>>, Fault> {
        if self.task.fails(if self.process.plan.retried_fulls { 3 } else { 50 }) {
            return Err(unavailable("full backup aborted"));
        }
        let (Snapshot { index, chain, .. }, numbers) = backup;
        let count = numbers.end;
        Ok(numbers
            .next()
            .map(|number| Part { index: *index, chain: *chain, number, count }.encode()))
    }

    fn open(&self, target: &Target) -> Result<SimBucket, Fault> {
        Ok(SimBucket {
            task: self.task.clone(),
            process: Rc::clone(&self.process),
            url: target.url.clone(),
            recipients: target.recipients.clone(),
        })
    }
}
