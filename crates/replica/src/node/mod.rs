//! The node: Raft, log and database, and the [`Handle`] that the service layer uses.
//!
//! | module | role |
//! |---|---|
//! | `handle` | async requests from clients and peers |
//! | `runtime` | threads, ticks and metrics around the core |
//! | `watch` | delivers applied changes to watches |
//! | `bootstrap` | creates or joins a cluster before the first start |
//! | `offline` | tools for the files of a stopped node |
//!
//! The decisions are in the crate `mmapd-engine`: start reading at [`Core`].

pub mod backup;
pub mod bootstrap;
mod clock;
mod handle;
pub mod offline;
mod options;
mod random;
pub mod restore_note;
mod runtime;
pub mod watch;

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::sync::{self, mpsc};

pub use clock::wall_ms;
use engine::AccountsMirror;
pub use engine::data_dir::{DataDir, Marker};
pub use engine::reachability;
pub use engine::witness::Holder;
pub use engine::{
    Actions, Alarm, Answer, ArchiveLog, Arrived, Core, CoreOptions, DefragDone, DefragError,
    DefragJob, Defragmented, Event, Garbage, Measured, MemberChange, MembershipError, Now,
    OpenOptions, Outgoing, Parts, RENEWALS_MAX, RenewalBatch, Replaced, SnapshotTransfer,
    Unavailable, WAYS_TO_UPGRADE, WitnessStatus, WriteError, count_voters, membership_of, node_ids,
    open, peak_dirty_bytes,
};
pub use handle::{
    BackupUnavailable, ByteStream, Consistency, DefragRequestError, FORWARDED_MAX, Handle,
    HandoverError, PeerError, ReadError,
};
pub use options::{lock, peek};
pub use raft::WaitsFor;
pub use raft::types::NodeId;
pub use random::random_u64;
pub use runtime::scrub::{ScrubError, Scrubbed};
pub use runtime::status::{MemberStatus, RoleName, Status};
pub use runtime::threads::Fatal;

use crate::peers::Peers;
pub use crate::peers::{
    AUTHOR, CLUSTER, PROCESS, RELAYED, ROSTER, RelayError, Relayed, STRANGER, Sender,
    TransferError, WriteReceipt, refusal_headers, refusal_in,
};
use crate::tasks;
use settings::Config;
use telemetry::metrics::Metrics;

use credentials::Credentials;
use handle::Shared;
use handle::batches::Batches;
use handle::forwarding::ForwardedRenewals;
use handle::renewals::Renewals;
use handle::snapshot_receiver::SnapshotReceiver;
use options::{
    core_options, db_options, grow_step_within, listed_members, lock_observed, open_options,
};
use raft::types::ClusterId;
use runtime::foreign_clusters::ForeignClusters;
use runtime::inbox::Inbox;
use runtime::preloads::Preloads;
use runtime::settings_mirror::SettingsMirror;
use runtime::status::{FileObserver, MetricsRecorder, PeerObserver};
use runtime::task::Task;
use runtime::watchdog::Watchdog;
use runtime::{disk_space, scrub, threads, throttle};
use store::db::unfinished;
use store::disk::beside;
use store::disk::map::name_faults;
use store::{Recovered, Reserve, ResidentBytes, StoreError};
use watch::Changes;

/// Tasks that may wait for a step.
const INBOX: usize = 8192;

/// How often the kernel is asked how much of the mapped files is in memory.
const RESIDENT_INTERVAL: Duration = Duration::from_secs(15);

/// A running node.
#[derive(Debug)]
pub struct Node {
    handle: Handle,
    thread: JoinHandle<()>,
    fatal: mpsc::UnboundedReceiver<Fatal>,
    /// Holds the locks.
    dir: DataDir,
}

impl Node {
    /// Opens the files of a node and starts it. Call it inside a tokio runtime.
    pub fn start(
        config: &Config,
        credentials: &Credentials,
        metrics: &'static Metrics,
    ) -> Result<Self, StoreError> {
        Self::start_in(&Self::lock(config, metrics)?, config, credentials, metrics)
    }

    /// Like [`lock`], with metrics for the files.
    pub fn lock(config: &Config, metrics: &'static Metrics) -> Result<DataDir, StoreError> {
        lock_observed(config, Some(Arc::new(FileObserver(metrics))))
    }

    /// Like [`Self::start`], in the result of [`Self::lock`].
    pub fn start_in(
        dir: &DataDir,
        config: &Config,
        credentials: &Credentials,
        metrics: &'static Metrics,
    ) -> Result<Self, StoreError> {
        name_faults();
        dir.finish()?;
        let disk = dir.disk().clone();
        let place = dir.place()?;
        let mut options = open_options(config, place.clone());
        dir.settle_restored(&options.db, &options.log)?;
        let reserve = Reserve::new(Arc::clone(&disk), beside(&config.storage.db, "reserve"));
        options.db.grow_step = grow_step_within(&reserve);
        let (parts, recovered) = match open(disk.clone(), options.clone()) {
            // Recovery overwrites `hard.state` and the end of the log, which needs space on btrfs.
            Err(error) if store::is_no_space(&error) && reserve.give_up()? => {
                telemetry::log!(ERROR, "the disk is full: using the reserved space");
                open(disk.clone(), options)?
            }
            opened => opened?,
        };
        check_cluster_id(parts.us.cluster, config)?;
        engine::refuse_duplicate(&*disk, &config.storage.db, parts.us.node, parts.us.incarnation)?;
        dir.note_start()?;
        log_recovery(&parts, &recovered, metrics);
        let us = parts.us;
        let foreign_clusters =
            Arc::new(ForeignClusters::new(dir, config, credentials.access.clone())?);
        let (inbox, tasks) = Inbox::new(INBOX);
        let runtime = tokio::runtime::Handle::current();
        let recorder = MetricsRecorder::new(metrics, us.cluster, config);
        let mut core = Core::new(parts, core_options(config));
        core.locate(us.node, us.incarnation, config.node.advertise.clone());
        core.list_members(listed_members(config, core.raft().membership()));
        let unnumbered = if core.uses_list() { config.etcd.peer_urls.clone() } else { Vec::new() };
        let process = core.process();
        let (refusal_sender, refusals) = mpsc::channel(8);
        let observer = PeerObserver {
            refusals: refusal_sender,
            peers: recorder.peers(),
            inbox: inbox.clone(),
            foreign_clusters: Arc::clone(&foreign_clusters),
        };
        let peers = Peers::new(
            us,
            process,
            config,
            unnumbered,
            credentials,
            Arc::new(observer),
            runtime.clone(),
        )
        .map_err(|error| {
            StoreError::io("create the HTTP client of", "peers")(std::io::Error::other(error))
        })?;
        if config.cluster.hold_upgrade {
            core.hold_upgrade();
            log_hold(core.holds_upgrade());
        }
        let (leader_sender, leader) = sync::watch::channel(core.raft().leader());
        let (unavailable_sender, unavailable) = sync::watch::channel(None);
        let recorded_clusters = engine::OtherClusters::load(dir, us.cluster)?;
        let is_superseded = Arc::new(recorded_clusters.successor().is_some().into());
        let (status_sender, status) = sync::watch::channel(Arc::default());
        let (applied_sender, applied) = sync::watch::channel(core.applied().0);
        let (fatal_sender, fatal) = mpsc::unbounded_channel();
        let (scrubs, scrub_requests) = std::sync::mpsc::channel();
        let (witness_sender, witness_jobs) = mpsc::unbounded_channel();
        let space = Arc::new(disk_space::DiskSpace::new(reserve));
        let scrubber = scrub::Scrubber {
            interval: config.storage.scrub_interval,
            rate: config.storage.scrub_rate,
            requests: scrub_requests,
            dir: dir.without_locks(),
            place,
            busy: Arc::default(),
            inbox: inbox.clone(),
            throttle: Arc::new(throttle::DiskThrottle::new(Arc::clone(&space))),
            metrics,
        };
        let recent = config.watch.recent;
        let accounts = Arc::new(AccountsMirror::new(core.published(), credentials.access.clone()));
        let settings = Arc::new(SettingsMirror::new(config, core.published(), metrics));
        let changes =
            Changes::new(&core, Arc::clone(&accounts), applied.clone(), &metrics.watch, recent);
        tasks::spawn_on(&runtime, Arc::clone(&changes).run());
        let archive_log = core.archive_log();
        // Until the archiver knows what is uploaded.
        let record =
            state::View::new(core.published().snapshot()).catalog_version(state::Table::Archive);
        if !config.backup.url.is_empty() || record.is_ok_and(|version| version != 0) {
            archive_log.retain(Some(0), config.backup.log_retain);
        }
        let handle = Handle {
            shared: Arc::new(Shared {
                us,
                process,
                duplicates: std::sync::Mutex::default(),
                inbox: inbox.clone(),
                status,
                leader,
                term: Arc::default(),
                is_initialized: Arc::new(core.has_state_of_member().into()),
                unavailable,
                relief: Arc::default(),
                is_superseded: Arc::clone(&is_superseded),
                published: core.published(),
                page_readers: Arc::new(sync::Semaphore::new(options::PAGE_READERS)),
                // Half of the machine's or container's memory, if the limit is automatic.
                preloads: Preloads::new(config.available_memory() / 4 * 3),
                archive_log,
                witness_jobs: Some(witness_jobs).into(),
                applied,
                leader_revision: AtomicU64::new(0),
                peers: peers.clone(),
                foreign_clusters: foreign_clusters.clone(),
                initial_member: dir
                    .initial_member()?
                    .filter(|initial_member| initial_member.bootstrapped),
                draining_since: OnceLock::new(),
                released: sync::watch::Sender::new(false),
                settings: Arc::clone(&settings),
                disk,
                snapshots: SnapshotReceiver::new(
                    unfinished(&config.storage.db),
                    &scrubber.throttle,
                ),
                throttle: Arc::clone(&scrubber.throttle),
                space: Arc::clone(&space),
                map_max: config.storage.map_max,
                db: config.storage.db.clone(),
                stopping: sync::watch::Sender::new(false),
                scrubs: scrubs.clone(),
                scrubbing: Arc::clone(&scrubber.busy),
                changes,
                time_ms: core.time_ms(),
                arrivals: core.arrivals(),
                batches: Batches::new(inbox.clone()),
                forwarded_renewals: ForwardedRenewals::default(),
                renewals: Renewals::default(),
                accounts: Arc::clone(&accounts),
            }),
            trace: None,
        };
        let stopping = handle.shared.stopping.subscribe();
        let (status, ample_bytes) = (handle.shared.status.clone(), config.checkpoint_ample_bytes());
        let checkpoint_bytes = move || status.borrow().db_live_bytes.min(ample_bytes);
        tasks::spawn_on(&runtime, Arc::clone(&space).keep_reserve(checkpoint_bytes, stopping));
        tasks::spawn_on(&runtime, handle.clone().salvage_when_needed(db_options(config)));
        tasks::spawn_on(&runtime, handle.clone().handle_refusals(refusals));
        tasks::spawn_on(&runtime, handle.clone().monitor_paths());
        report_resident_bytes(&runtime, metrics, config, handle.shared.stopping.subscribe());
        let watchdog = Watchdog {
            election_timeout: config.raft.election_timeout,
            status: handle.shared.status.clone(),
            unavailable: unavailable_sender.clone(),
            relief: Arc::clone(&handle.shared.relief),
        };
        let context = threads::Context {
            tasks,
            inbox,
            tick: config.raft.tick,
            step_limit: config.raft.heartbeat,
            preloads: Arc::clone(&handle.shared.preloads),
            status: status_sender,
            leader: leader_sender,
            term: Arc::clone(&handle.shared.term),
            is_initialized: Arc::clone(&handle.shared.is_initialized),
            unavailable: unavailable_sender,
            is_superseded,
            applied: applied_sender,
            accounts,
            settings,
            peers,
            runtime,
            recorder,
            throttle: Arc::clone(&scrubber.throttle),
            space: Arc::clone(&space),
            foreign_clusters,
            fatal: fatal_sender,
            witness_jobs: witness_sender,
            scrubs,
            scrubbing: Arc::clone(&scrubber.busy),
        };
        let thread = threads::start(core, context, scrubber, watchdog)?;
        Ok(Self { handle, thread, fatal, dir: dir.clone() })
    }

    #[must_use]
    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    #[must_use]
    pub fn dir(&self) -> &DataDir {
        &self.dir
    }

    /// Waits for a fatal error, after which the process must exit immediately.
    pub async fn failed(&mut self) -> Fatal {
        match self.fatal.recv().await {
            Some(fatal) => fatal,
            // The threads own the senders. If they ended without a message, they ended normally.
            None => std::future::pending().await,
        }
    }

    /// Finishes the running work, makes it durable and ends the threads.
    ///
    /// # Errors
    /// Why the threads ended, if it was not because of this call.
    pub async fn stop(mut self) -> Result<(), Fatal> {
        self.handle.end_streams();
        let stop = self.handle.shared.inbox.send(Task::Stop).await;
        let thread = self.thread;
        let joined = tasks::spawn_blocking(move || thread.join()).await;
        if let Ok(fatal) = self.fatal.try_recv() {
            return Err(fatal);
        }
        match (stop, joined) {
            (Ok(()), Ok(Ok(()))) => Ok(()),
            _ => Err(Fatal::Panicked("node")),
        }
    }
}

/// Periodically records the resident size of the mapped files. The system call may be slow, so it
/// runs on a blocking thread.
fn report_resident_bytes(
    runtime: &tokio::runtime::Handle,
    metrics: &'static Metrics,
    config: &Config,
    mut stopping: sync::watch::Receiver<bool>,
) {
    let mut resident = ResidentBytes::new([config.storage.db.clone(), config.storage.log.clone()]);
    tasks::spawn_on(runtime, async move {
        let mut due = tokio::time::interval(RESIDENT_INTERVAL);
        loop {
            tokio::select! {
                _ = due.tick() => {}
                _ = stopping.wait_for(|stopping| *stopping) => return,
            }
            let look = move || {
                if let Some([db, log]) = resident.measure() {
                    metrics.db_file.set_resident(db);
                    metrics.log_file.set_resident(log);
                }
                metrics.page_cache.major_faults.absolute(store::major_faults());
                resident
            };
            let Ok(returned) = tasks::spawn_blocking(look).await else { return };
            resident = returned;
        }
    });
}

fn log_hold(is_held: bool) {
    if is_held {
        telemetry::log!(INFO, "the upgrade is held until `mmapctl cluster upgrade --finalize`");
    } else {
        telemetry::log!(INFO, "cluster.hold_upgrade has no effect: the upgrade is already final");
    }
}

/// Checks that the files belong to the cluster that the settings name.
pub fn check_cluster_id(cluster: ClusterId, config: &Config) -> Result<(), StoreError> {
    let wanted = &config.cluster.id;
    let found = cluster.to_string();
    if wanted.is_empty() || *wanted == found {
        return Ok(());
    }
    Err(StoreError::Foreign {
        file: config.storage.log.display().to_string(),
        found: format!("cluster {found}"),
        wanted: format!("cluster {wanted}, which cluster.id names"),
        from_cluster_id: true,
    })
}

/// Logs what was found in the files.
fn log_recovery(parts: &Parts, recovered: &Recovered, metrics: &Metrics) {
    if let Some(cut) = &recovered.cut {
        telemetry::log!(WARN, %cut, "truncated a torn tail of the log; none of it was acknowledged");
    }
    if recovered.repaired_slots > 0 {
        let slots = recovered.repaired_slots;
        telemetry::log!(ERROR, slots, "hard.state was corrupt; repaired it from an intact slot");
    }
    if !recovered.damaged.is_empty() {
        let entries = &recovered.damaged;
        telemetry::log!(
            ERROR,
            ?entries,
            "log entries are corrupt; requesting them from other nodes"
        );
    }
    if let Some(lost) = &recovered.lost {
        let kept = &recovered.quarantined;
        telemetry::log!(ERROR, %lost, ?kept, "log entries are lost; fetching them from the leader");
    }
    if let Some(lost) = &parts.lost {
        metrics.lost_databases.increment(1);
        telemetry::log!(ERROR, %lost, "the database is corrupt and is being rebuilt");
    }
    telemetry::log!(
        INFO,
        node = %parts.us.node,
        cluster = parts.us.cluster.to_string(),
        last = %recovered.last,
        applied = %parts.db.state().applied,
        "log and database are open"
    );
}
