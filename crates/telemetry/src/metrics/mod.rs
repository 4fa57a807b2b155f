//! All metrics of this process, with their names, help texts and buckets.
//!
//! Metric names are part of the interface, so they are defined only here. Handles are looked up
//! once and kept, so that counting is one atomic addition. The registry belongs to the process, so
//! several nodes in one test share it.
//!
//! `/metrics` calls [`render`]. Histograms keep all samples until they are moved into buckets, so
//! [`upkeep`] must run every [`UPKEEP_INTERVAL`].
//!
//! No label has a value that a client can choose. Routes are patterns, and peers are members.

mod backup;
pub mod etcd;
mod health;
pub mod load;
mod quotas;
mod recent_syncs;
mod requests;

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use metrics::{Counter, Gauge, Histogram, Key, Label, Level, Metadata, Recorder};
use metrics_exporter_prometheus::{
    Matcher, PrometheusBuilder, PrometheusHandle, PrometheusRecorder,
};
use metrics_process::Collector;

use api::findings::Alarm;
pub use api::{COMMIT, VERSION};
pub use backup::BackupMetrics;
pub use health::render_health;
pub use quotas::{QuotaResource, render_quotas};
use recent_syncs::RecentSyncs;
pub use requests::HttpSeries;

/// How often [`upkeep`] must run.
pub const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// 50 us (an idle NVMe disk, a peer on the same machine) to 3.3 s (something is broken),
/// in steps of 2: wide enough for a bad disk, fine enough to see a good one get worse.
const SYNC_SECONDS: [f64; 17] = [
    50e-6, 100e-6, 200e-6, 400e-6, 800e-6, 1.6e-3, 3.2e-3, 6.4e-3, 12.8e-3, 25.6e-3, 51.2e-3,
    102.4e-3, 204.8e-3, 409.6e-3, 819.2e-3, 1.6384, 3.2768,
];
/// 100 us (a read from memory) to 10 s (beyond the usual timeout of 5 s).
const REQUEST_SECONDS: [f64; 16] = [
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    5.0, 10.0,
];
/// 1 ms (nothing changed) to 65 s (a large database on a slow disk), in steps of 4.
const CHECKPOINT_SECONDS: [f64; 9] =
    [0.001, 0.004, 0.016, 0.064, 0.256, 1.024, 4.096, 16.384, 65.536];
/// 1 (no batching) to 4096 (as many as may be in flight).
const BATCH_ENTRIES: [f64; 13] =
    [1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0, 2048.0, 4096.0];

const COMMIT_LATENCY: &str = "mmapd_raft_commit_latency_seconds";
const ROUND_TRIP: &str = "mmapd_raft_peer_round_trip_seconds";
const HAS_LEADER: &str = "mmapd_raft_has_leader";
const HAS_LEADER_HELP: &str = "1 if this node knows a leader, else 0";
const MSYNC_DURATION: &str = "mmapd_mmap_msync_duration_seconds";
const BATCH: &str = "mmapd_log_batch_entries";
const CHECKPOINT_DURATION: &str = "mmapd_db_checkpoint_duration_seconds";
const COMPACTION_DURATION: &str = "mmapd_db_compaction_duration_seconds";
const REQUEST_DURATION: &str = "mmapd_http_request_duration_seconds";
const REQUESTS: &str = "mmapd_http_requests_total";

const BUCKETS: [(&str, &[f64]); 7] = [
    (COMMIT_LATENCY, &SYNC_SECONDS),
    (ROUND_TRIP, &SYNC_SECONDS),
    (MSYNC_DURATION, &SYNC_SECONDS),
    (BATCH, &BATCH_ENTRIES),
    (CHECKPOINT_DURATION, &CHECKPOINT_SECONDS),
    (COMPACTION_DURATION, &CHECKPOINT_SECONDS),
    (REQUEST_DURATION, &REQUEST_SECONDS),
];

/// The handles of all metrics without labels, or with labels known in advance.
#[derive(Clone, Debug)]
pub struct Metrics {
    pub process_start: Gauge,
    pub settings: SettingsMetrics,
    pub alarms: AlarmMetrics,
    pub elections_started: Counter,
    pub elections_won: Counter,
    pub leader_changes: Counter,
    pub role: Gauge,
    pub term: Gauge,
    pub has_leader: Gauge,
    pub commit_latency: Histogram,
    pub proposals_applied: Counter,
    pub proposals_refused: Counter,
    pub proposals_unknown: Counter,
    pub commit_index: Gauge,
    pub applied_index: Gauge,
    pub caught_up_time: Gauge,
    pub applied_batches: Counter,
    pub applied_entries: Counter,
    pub rules: Gauge,
    pub snapshots: SnapshotMetrics,
    pub page_cache: PageCacheMetrics,
    pub repaired_entries: Counter,
    pub lost_databases: Counter,
    pub digest_mismatches: Counter,
    pub log_file: FileMetrics,
    pub db_file: FileMetrics,
    pub log_batch_entries: Histogram,
    pub log_size_bytes: Gauge,
    pub db_size_bytes: Gauge,
    pub db_live_bytes: Gauge,
    pub db_quota_used_bytes: Gauge,
    pub db_checkpoint_duration: Histogram,
    pub db_defrags: DefragMetrics,
    pub scrub: ScrubMetrics,
    pub backup: BackupMetrics,
    pub kv_keys: Gauge,
    /// Indexed by [`QuotaResource`].
    pub quota_rejections: [Counter; 4],
    pub kv_revision: Gauge,
    pub expiry_overdue: Gauge,
    pub idempotency_bytes: Gauge,
    pub idempotency_limit: Gauge,
    pub watch: WatchMetrics,
    pub config_reloads: ReloadMetrics,
    pub certificate_end: Gauge,
    pub expiring_tokens: Gauge,
    pub failing_issuers: Gauge,
    pub refused_connections: Counter,
    pub evicted_connections: Counter,
    pub client_memory: Gauge,
    pub memory_waiters: Gauge,
    pub batched_reads: Counter,
    pub paced_requests: Counter,
    pub dropped_log_lines: Counter,
    pub dropped_audit_lines: Counter,
}

/// The metrics of the log's or the database's mapped files.
#[derive(Clone, Debug)]
pub struct FileMetrics {
    remaps: Counter,
    msyncs: Counter,
    msync_errors: Counter,
    msync_duration: Histogram,
    msync_bytes: Counter,
    mapped_bytes: Gauge,
    resident_bytes: Gauge,
    recent_syncs: RecentSyncs,
    pub disk_free_bytes: Gauge,
    pub disk_size_bytes: Gauge,
}

/// The metrics of one peer. Look them up once with [`Metrics::peer`] and keep them.
#[derive(Clone, Debug)]
pub struct PeerMetrics {
    pub lag_entries: Gauge,
    pub stalled_seconds: Gauge,
    pub round_trip: Histogram,
    pub messages_sent: Counter,
    pub messages_dropped: Counter,
}

#[derive(Debug)]
struct Registry {
    recorder: PrometheusRecorder,
    handle: PrometheusHandle,
    process: Collector,
    metrics: Metrics,
}

/// The handles of all metrics. The first call registers everything.
#[must_use]
pub fn install() -> &'static Metrics {
    &registry().metrics
}

/// The text for `GET /metrics` (`text/plain; version=0.0.4`).
#[must_use]
pub fn render() -> String {
    registry().render()
}

/// The resident memory of this process.
#[must_use]
pub fn resident_memory_bytes() -> Option<u64> {
    metrics_process::collector::collect().resident_memory_bytes
}

/// Moves the samples of histograms into their buckets.
pub fn upkeep() {
    registry().handle.run_upkeep();
    etcd::upkeep();
}

/// The metrics of `method` on `route`, which is a pattern such as `/v1/keys/{key}`.
#[must_use]
pub fn http_request(route: &str, method: &'static str) -> HttpSeries {
    registry().http_request(route, method)
}

fn registry() -> &'static Registry {
    static REGISTRY: OnceLock<Registry> = OnceLock::new();
    REGISTRY.get_or_init(Registry::new)
}

impl Registry {
    fn new() -> Self {
        let builder = BUCKETS.iter().fold(PrometheusBuilder::new(), |builder, (name, bounds)| {
            builder
                .set_buckets_for_metric(Matcher::Full((*name).to_owned()), bounds)
                .expect("the list of bounds is not empty")
        });
        let recorder = builder.build_recorder();
        let metrics = Metrics::register(&Declare(&recorder));
        let process = Collector::default();
        metrics::with_local_recorder(&recorder, || process.describe());
        Self { handle: recorder.handle(), recorder, process, metrics }
    }

    fn render(&self) -> String {
        metrics::with_local_recorder(&self.recorder, || self.process.collect());
        self.handle.render()
    }

    fn name_node(&self, id: u64) {
        let help = "Always 1; the label has the id of the node";
        let labels = [("node", &*id.to_string())];
        Declare(&self.recorder).gauge("mmapd_node_info", help, &labels).set(1.0);
    }

    fn peer(&self, id: u64) -> PeerMetrics {
        let r = Declare(&self.recorder);
        let id = id.to_string();
        let labels = [("peer", id.as_str())];
        PeerMetrics {
            lag_entries: r.gauge(
                "mmapd_raft_peer_lag_entries",
                "Log entries by which the peer lags this leader; 0 on followers",
                &labels,
            ),
            stalled_seconds: r.gauge(
                "mmapd_raft_peer_stalled_seconds",
                "Time for which the peer has made no progress on this leader's entries; 0 on followers",
                &labels,
            ),
            round_trip: r.histogram(ROUND_TRIP, "Round-trip time to the peer", &labels),
            messages_sent: r.counter(
                "mmapd_raft_peer_messages_sent_total",
                "Messages handed to the peer's connection",
                &labels,
            ),
            messages_dropped: r.counter(
                "mmapd_raft_peer_messages_dropped_total",
                "Messages dropped because the peer's queue was full or it was not connected",
                &labels,
            ),
        }
    }
}

impl Metrics {
    fn register(r: &Declare<'_>) -> Self {
        let outcome = |outcome| {
            let help = "Writes proposed on this node, by the outcome that the client got";
            r.counter("mmapd_raft_proposals_total", help, &[("outcome", outcome)])
        };
        let counter = |name, help| r.counter(name, help, &[]);
        let gauge = |name, help| r.gauge(name, help, &[]);
        let histogram = |name, help| r.histogram(name, help, &[]);
        Self {
            process_start: process(r),
            settings: SettingsMetrics::register(r),
            alarms: AlarmMetrics::register(r),
            elections_started: counter(
                "mmapd_raft_elections_started_total",
                "Elections that this node started, including those that ended in the pre-vote",
            ),
            elections_won: counter("mmapd_raft_elections_won_total", "Elections this node won"),
            leader_changes: counter(
                "mmapd_raft_leader_changes_total",
                "Leader changes seen by this node",
            ),
            role: gauge("mmapd_raft_role", "0 follower, 1 candidate, 2 leader, 3 learner"),
            term: gauge("mmapd_raft_term", "Current term"),
            has_leader: gauge(HAS_LEADER, HAS_LEADER_HELP),
            commit_latency: histogram(
                COMMIT_LATENCY,
                "Time from proposal to commit, on the leader",
            ),
            proposals_applied: outcome("applied"),
            proposals_refused: outcome("refused"),
            proposals_unknown: outcome("unknown"),
            commit_index: gauge("mmapd_raft_commit_index", "Last entry known to be committed"),
            applied_index: gauge("mmapd_raft_applied_index", "Last entry applied"),
            // A timestamp instead of a duration, so that the lag keeps growing when the node is
            // stuck applying one entry and updates no metrics.
            caught_up_time: gauge(
                "mmapd_raft_caught_up_time_seconds",
                "Unix time up to which all committed entries are applied; time() minus this \
                 is the apply lag",
            ),
            applied_batches: counter(
                "mmapd_raft_applied_batches_total",
                "Batches of committed entries applied",
            ),
            applied_entries: counter("mmapd_raft_applied_entries_total", "Entries applied"),
            rules: gauge("mmapd_rules_version", "Active feature version"),
            snapshots: SnapshotMetrics::register(r),
            page_cache: PageCacheMetrics::register(r),
            repaired_entries: counter(
                "mmapd_log_repaired_entries_total",
                "Corrupt log entries that were replaced with copies from a peer",
            ),
            lost_databases: counter(
                "mmapd_db_lost_total",
                "Corrupt or diverged databases that were discarded and rebuilt",
            ),
            digest_mismatches: counter(
                "mmapd_db_digest_mismatches_total",
                "Comparisons with a peer in which the digests of the state differed",
            ),
            log_file: FileMetrics::register(r, "log"),
            db_file: FileMetrics::register(r, "db"),
            log_batch_entries: histogram(BATCH, "Entries made durable by one sync of the log"),
            log_size_bytes: gauge("mmapd_log_size_bytes", "Size of all log files in bytes"),
            db_size_bytes: gauge("mmapd_db_size_bytes", "Size of the database file in bytes"),
            db_live_bytes: gauge(
                "mmapd_db_live_bytes",
                "Bytes of the database file that hold live data",
            ),
            db_quota_used_bytes: gauge(
                "mmapd_db_quota_used_bytes",
                "Live bytes that count against storage.quota, excluding the history",
            ),
            db_checkpoint_duration: histogram(
                CHECKPOINT_DURATION,
                "Duration of a database checkpoint",
            ),
            db_defrags: DefragMetrics::register(r),
            scrub: ScrubMetrics::register(r),
            backup: BackupMetrics::register(r),
            kv_keys: gauge("mmapd_kv_keys", "Keys stored"),
            quota_rejections: quotas::rejections(r),
            kv_revision: gauge("mmapd_kv_revision", "Revision of the newest change"),
            expiry_overdue: gauge(
                "mmapd_expiry_overdue_seconds",
                "How long ago the oldest key or lease that still exists should have expired",
            ),
            idempotency_bytes: gauge(
                "mmapd_idempotency_bytes",
                "Size of the stored outcomes of requests with an Idempotency-Key",
            ),
            idempotency_limit: gauge(
                "mmapd_idempotency_limit_bytes",
                "storage.idempotency_bytes; beyond this size, outcomes older than two minutes are \
                 evicted",
            ),
            watch: WatchMetrics::register(r),
            config_reloads: ReloadMetrics::register(r),
            certificate_end: gauge(
                "mmapd_certificate_end_time_seconds",
                "Expiry of the node's certificate as Unix time; 0 without TLS",
            ),
            expiring_tokens: gauge(
                "mmapd_expiring_tokens",
                "Tokens in use that expire soon, or have expired",
            ),
            failing_issuers: gauge(
                "mmapd_failing_issuers",
                "JWT issuers whose last key fetch failed",
            ),
            refused_connections: counter(
                "mmapd_http_refused_connections_total",
                "Connections rejected at limits.connections or limits.connections_per_address",
            ),
            evicted_connections: counter(
                "mmapd_http_evicted_connections_total",
                "Connections closed to make room at limits.connections or limits.memory",
            ),
            client_memory: gauge("mmapd_client_memory_bytes", "Memory that is charged to clients"),
            memory_waiters: gauge("mmapd_memory_waiters", "Requests waiting for memory"),
            batched_reads: counter(
                "mmapd_http_batched_reads_total",
                "Single-key gRPC Range calls that were answered in a batch",
            ),
            paced_requests: counter(
                "mmapd_http_paced_requests_total",
                "Periodic renewals and probes that waited up to 100 ms to share a Raft round",
            ),
            dropped_log_lines: counter(
                "mmapd_stderr_dropped_lines_total",
                "Log lines dropped because standard error was full",
            ),
            dropped_audit_lines: counter(
                "mmapd_audit_dropped_lines_total",
                "Lines of the audit log dropped because they could not be written",
            ),
        }
    }

    /// Exports this node's id, so that queries can join it with the `peer` label of other nodes.
    pub fn name_node(&self, id: u64) {
        registry().name_node(id);
    }

    /// The metrics of one peer, by its id.
    #[must_use]
    pub fn peer(&self, id: u64) -> PeerMetrics {
        registry().peer(id)
    }
}

/// Registers the version and the start time of the process. The caller sets the time.
fn process(r: &Declare<'_>) -> Gauge {
    let build = [("version", VERSION), ("commit", COMMIT)];
    r.gauge("mmapd_build_info", "Always 1; the labels have the binary's version", &build).set(1.0);
    let help = "Start of the node as Unix time";
    r.gauge("mmapd_process_start_time_seconds", help, &[])
}

/// Configured limits, for use as alert thresholds.
#[derive(Clone, Debug)]
pub struct SettingsMetrics {
    pub quota: Gauge,
    pub memory: Gauge,
    pub client_memory: Gauge,
    pub watches: Gauge,
    pub scrub_interval: Gauge,
}

impl SettingsMetrics {
    fn register(r: &Declare<'_>) -> Self {
        let gauge = |name, help| r.gauge(name, help, &[]);
        Self {
            quota: gauge("mmapd_db_quota_bytes", "storage.quota"),
            memory: gauge("mmapd_memory_limit_bytes", "limits.memory, or its default"),
            client_memory: gauge(
                "mmapd_client_memory_limit_bytes",
                "The part of limits.memory that clients may hold",
            ),
            watches: gauge("mmapd_watch_streams_limit", "limits.watches"),
            scrub_interval: gauge(
                "mmapd_scrub_interval_seconds",
                "storage.scrub_interval; 0 if scrubbing is disabled",
            ),
        }
    }
}

#[derive(Clone, Debug)]
pub struct AlarmMetrics([(Alarm, Gauge); Alarm::ALL.len()]);

impl AlarmMetrics {
    fn register(r: &Declare<'_>) -> Self {
        let help = "1 while the node raises this alarm (alarms of /v1/status), else 0";
        Self(Alarm::ALL.map(|it| (it, r.gauge("mmapd_alarm", help, &[("alarm", it.as_str())]))))
    }

    /// Sets the raised alarms and clears all others.
    pub fn set(&self, raised: &[Alarm]) {
        for (alarm, gauge) in &self.0 {
            gauge.set(u32::from(raised.contains(alarm)));
        }
    }
}

/// Waits for pages that were not in the page cache.
#[derive(Clone, Debug)]
pub struct PageCacheMetrics {
    pub entry_misses: Counter,
    pub read_misses: Counter,
    pub major_faults: Counter,
}

impl PageCacheMetrics {
    fn register(r: &Declare<'_>) -> Self {
        let help = "Log entries and reads of one key that waited for uncached pages";
        let misses = |by| r.counter("mmapd_mmap_cache_misses_total", help, &[("by", by)]);
        Self {
            entry_misses: misses("entry"),
            read_misses: misses("read"),
            major_faults: r.counter(
                "mmapd_mmap_major_faults_total",
                "Page faults that blocked a thread on the disk",
                &[],
            ),
        }
    }
}

/// Snapshots between nodes.
#[derive(Clone, Debug)]
pub struct SnapshotMetrics {
    pub sent: Counter,
    pub resumes: Counter,
    pub received: Counter,
}

impl SnapshotMetrics {
    fn register(r: &Declare<'_>) -> Self {
        let counter = |name, help| r.counter(name, help, &[]);
        Self {
            sent: counter("mmapd_raft_snapshots_sent_total", "Snapshots sent completely"),
            resumes: counter(
                "mmapd_raft_snapshot_resumes_total",
                "Snapshots resumed after a broken connection",
            ),
            received: counter(
                "mmapd_raft_snapshots_received_total",
                "Snapshots received and installed",
            ),
        }
    }
}

/// Defragmentation of the database file.
#[derive(Clone, Debug)]
pub struct DefragMetrics {
    pub done: Counter,
    pub failed: Counter,
    pub duration: Histogram,
}

impl DefragMetrics {
    fn register(r: &Declare<'_>) -> Self {
        let outcome = |outcome| {
            let help = "Defragmentations of the database, by outcome";
            r.counter("mmapd_db_compactions_total", help, &[("outcome", outcome)])
        };
        let help = "Time to write a defragmented database file and switch to it";
        let duration = r.histogram(COMPACTION_DURATION, help, &[]);
        Self { done: outcome("done"), failed: outcome("failed"), duration }
    }
}

#[derive(Clone, Debug)]
pub struct WatchMetrics {
    pub streams: Gauge,
    pub events: Counter,
    pub lagged: Counter,
}

impl WatchMetrics {
    fn register(r: &Declare<'_>) -> Self {
        let counter = |name, help| r.counter(name, help, &[]);
        Self {
            streams: r.gauge("mmapd_watch_streams", "Open watches", &[]),
            events: counter("mmapd_watch_events_total", "Changes sent to watches"),
            lagged: counter(
                "mmapd_watch_lagged_total",
                "Watches that were ended because their clients were too slow",
            ),
        }
    }
}

/// Reloads of the settings on SIGHUP.
#[derive(Clone, Debug)]
pub struct ReloadMetrics {
    pub done: Counter,
    pub failed: Counter,
}

impl ReloadMetrics {
    fn register(r: &Declare<'_>) -> Self {
        let outcome = |outcome| {
            let help = "Configuration reloads, on SIGHUP or after credentials changed";
            r.counter("mmapd_config_reloads_total", help, &[("outcome", outcome)])
        };
        Self { done: outcome("done"), failed: outcome("failed") }
    }
}

/// Scrubbing, which reads the disk to find corruption.
#[derive(Clone, Debug)]
pub struct ScrubMetrics {
    pub bytes_log: Counter,
    pub bytes_db: Counter,
    pub findings_log: Counter,
    pub findings_db: Counter,
    pub passes: Counter,
}

impl ScrubMetrics {
    fn register(r: &Declare<'_>) -> Self {
        let bytes = |file| {
            let help = "Bytes read by scrubs";
            r.counter("mmapd_scrub_bytes_total", help, &[("file", file)])
        };
        let findings = |file| {
            let help = "Checksum mismatches found by scrubs";
            r.counter("mmapd_scrub_findings_total", help, &[("file", file)])
        };
        let help = "Completed scrubs";
        Self {
            bytes_log: bytes("log"),
            bytes_db: bytes("db"),
            findings_log: findings("log"),
            findings_db: findings("db"),
            passes: r.counter("mmapd_scrub_passes_total", help, &[]),
        }
    }
}

/// The metrics of a node that has no cluster yet. The zeros of other gauges would raise false alerts.
#[must_use]
pub fn render_waiting() -> String {
    format!("# HELP {HAS_LEADER} {HAS_LEADER_HELP}\n# TYPE {HAS_LEADER} gauge\n{HAS_LEADER} 0\n")
}

impl FileMetrics {
    fn register(r: &Declare<'_>, file: &'static str) -> Self {
        let labels = [("file", file)];
        let help = "New memory maps: of each log segment, and of the database at a start, defragmentation or snapshot";
        Self {
            remaps: r.counter("mmapd_mmap_remaps_total", help, &labels),
            msyncs: r.counter("mmapd_mmap_msyncs_total", "Syncs that succeeded", &labels),
            msync_errors: r.counter(
                "mmapd_mmap_msync_errors_total",
                "Syncs that failed; the first one ends the process",
                &labels,
            ),
            msync_duration: r.histogram(MSYNC_DURATION, "Duration of a disk sync", &labels),
            msync_bytes: r.counter(
                "mmapd_mmap_msync_bytes_total",
                "Bytes in the ranges that were synced",
                &labels,
            ),
            mapped_bytes: r.gauge(
                "mmapd_mmap_mapped_bytes",
                "Virtual address space reserved by memory maps",
                &labels,
            ),
            resident_bytes: r.gauge(
                "mmapd_mmap_resident_bytes",
                "Resident bytes of memory maps",
                &labels,
            ),
            recent_syncs: RecentSyncs::default(),
            disk_free_bytes: r.gauge(
                "mmapd_disk_free_bytes",
                "Space that the node can still use on the file system",
                &labels,
            ),
            disk_size_bytes: r.gauge("mmapd_disk_size_bytes", "Size of the file system", &labels),
        }
    }

    /// Counts a sync of a range with this many bytes.
    pub fn synced(&self, bytes: u64, took: Duration) {
        self.msyncs.increment(1);
        self.msync_bytes.increment(bytes);
        self.msync_duration.record(took.as_secs_f64());
        self.recent_syncs.record(Instant::now(), took);
    }

    /// The median duration of the latest syncs. `None` if the last minute had too few.
    #[must_use]
    pub fn recent_sync_time(&self) -> Option<Duration> {
        self.recent_syncs.median(Instant::now())
    }

    /// Counts a failed sync.
    pub fn sync_failed(&self) {
        self.msync_errors.increment(1);
    }

    /// Counts a new map, and adds its address space.
    pub fn mapped(&self, bytes: u64) {
        self.remaps.increment(1);
        self.mapped_bytes.increment(lossy(bytes));
    }

    /// Subtracts the address space of a released map.
    pub fn unmapped(&self, bytes: u64) {
        self.mapped_bytes.decrement(lossy(bytes));
    }

    /// Sets how many bytes of the maps are in memory.
    pub fn set_resident(&self, bytes: u64) {
        self.resident_bytes.set(lossy(bytes));
    }
}

/// Converts a number for a gauge. It is exact up to 2^53, which no size, term or index here
/// reaches.
#[must_use]
pub fn lossy(number: u64) -> f64 {
    number as f64
}

/// Describes and registers a metric in one step, so that each has its help text.
struct Declare<'a>(&'a PrometheusRecorder);

const METADATA: Metadata<'static> = Metadata::new("mmapd", Level::INFO, None);

impl Declare<'_> {
    fn counter(&self, name: &'static str, help: &'static str, labels: &[(&str, &str)]) -> Counter {
        self.0.describe_counter(name.into(), None, help.into());
        self.0.register_counter(&key(name, labels), &METADATA)
    }

    fn gauge(&self, name: &'static str, help: &'static str, labels: &[(&str, &str)]) -> Gauge {
        self.0.describe_gauge(name.into(), None, help.into());
        self.0.register_gauge(&key(name, labels), &METADATA)
    }

    fn histogram(
        &self,
        name: &'static str,
        help: &'static str,
        labels: &[(&str, &str)],
    ) -> Histogram {
        self.0.describe_histogram(name.into(), None, help.into());
        self.0.register_histogram(&key(name, labels), &METADATA)
    }
}

fn key(name: &'static str, labels: &[(&str, &str)]) -> Key {
    let label = |(name, value): &(&str, &str)| Label::new((*name).to_owned(), (*value).to_owned());
    Key::from_parts(name, labels.iter().map(label).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests;
