//! The series that etcd's alerts and dashboard read. Most are mmapd's own under another name. The
//! rest have a separate registry, which exists only with `etcd.metrics`.

use std::collections::BTreeMap;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use metrics::{Counter, Histogram};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};

use super::{Declare, MSYNC_DURATION, REQUEST_SECONDS, ROUND_TRIP, lossy};

/// etcd's name, its type, mmapd's name, and the label that selects the series.
const ALIASES: [(&str, &str, &str, &str); 11] = [
    ("etcd_server_has_leader", "gauge", "mmapd_raft_has_leader", ""),
    ("etcd_server_leader_changes_seen_total", "counter", "mmapd_raft_leader_changes_total", ""),
    ("etcd_server_quota_backend_bytes", "gauge", "mmapd_db_quota_bytes", ""),
    ("etcd_server_proposals_committed_total", "gauge", "mmapd_raft_commit_index", ""),
    ("etcd_server_proposals_applied_total", "gauge", "mmapd_raft_applied_index", ""),
    ("etcd_mvcc_db_total_size_in_bytes", "gauge", "mmapd_db_size_bytes", ""),
    ("etcd_mvcc_db_total_size_in_use_in_bytes", "gauge", "mmapd_db_live_bytes", ""),
    ("etcd_disk_wal_fsync_duration_seconds", "histogram", MSYNC_DURATION, "file=\"log\""),
    ("etcd_disk_backend_commit_duration_seconds", "histogram", MSYNC_DURATION, "file=\"db\""),
    ("etcd_network_peer_round_trip_time_seconds", "histogram", ROUND_TRIP, ""),
    (
        "etcd_network_peer_sent_failures_total",
        "counter",
        "mmapd_raft_peer_messages_dropped_total",
        "",
    ),
];

/// gRPC's status codes, by number.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

static RECORDER: OnceLock<PrometheusRecorder> = OnceLock::new();

fn declare() -> Declare<'static> {
    Declare(RECORDER.get_or_init(|| {
        PrometheusBuilder::new()
            .set_buckets(&REQUEST_SECONDS)
            .expect("the list is not empty")
            .build_recorder()
    }))
}

pub(super) fn upkeep() {
    if let Some(recorder) = RECORDER.get() {
        recorder.handle().run_upkeep();
    }
}

/// The text to append to `own`, which is the result of [`super::render`].
#[must_use]
pub fn render(own: &str, is_leader: bool, pending: u64) -> String {
    let r = declare();
    r.gauge("etcd_server_is_leader", "1 on the leader, else 0", &[]).set(u32::from(is_leader));
    r.gauge("etcd_server_proposals_pending", "Log entries not yet committed", &[])
        .set(lossy(pending));
    let failed = samples(own, "mmapd_raft_proposals_total")
        .filter(|(_, labels, _)| !labels.contains("applied"))
        .filter_map(|(.., value)| value.parse::<u64>().ok());
    r.counter(
        "etcd_server_proposals_failed_total",
        "Proposals rejected or with an unknown outcome",
        &[],
    )
    .absolute(failed.sum());
    let mut text = r.0.handle().render();
    for (name, kind, source, selector) in ALIASES {
        text += &format!("# HELP {name} See {source}\n# TYPE {name} {kind}\n");
        for (suffix, labels, value) in samples(own, source).filter(|it| it.1.contains(selector)) {
            let labels: Vec<_> =
                labels.split(',').filter(|it| *it != selector).map(relabel).collect();
            let labels =
                if labels.is_empty() { String::new() } else { format!("{{{}}}", labels.join(",")) };
            text += &format!("{name}{suffix}{labels} {value}\n");
        }
    }
    text
}

/// The suffix, labels and value of each sample of a metric.
fn samples<'a>(text: &'a str, name: &'a str) -> impl Iterator<Item = (&'a str, &'a str, &'a str)> {
    text.lines().filter_map(move |line| {
        let (series, value) = line.strip_prefix(name)?.rsplit_once(' ')?;
        let (suffix, labels) = series.trim_end_matches('}').split_once('{').unwrap_or((series, ""));
        ["", "_bucket", "_sum", "_count"].contains(&suffix).then_some((suffix, labels, value))
    })
}

/// etcd writes member ids in hexadecimal.
fn relabel(label: &str) -> String {
    let peer = label.strip_prefix("peer=").and_then(|id| id.trim_matches('"').parse::<u64>().ok());
    peer.map_or_else(|| label.to_owned(), |id| format!("To=\"{id:x}\""))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Traffic {
    To(u64),
    From(u64),
}

impl Traffic {
    /// Counts the bytes of a Raft message, if etcd's metrics are enabled.
    #[inline]
    pub fn count(self, bytes: usize) {
        if RECORDER.get().is_some() {
            self.add(bytes);
        }
    }

    fn add(self, bytes: usize) {
        static COUNTERS: Mutex<BTreeMap<Traffic, Counter>> = Mutex::new(BTreeMap::new());
        let (name, label, id) = match self {
            Self::To(id) => ("etcd_network_peer_sent_bytes_total", "To", id),
            Self::From(id) => ("etcd_network_peer_received_bytes_total", "From", id),
        };
        let register =
            || declare().counter(name, "Bytes of Raft messages", &[(label, &format!("{id:x}"))]);
        COUNTERS
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .entry(self)
            .or_insert_with(register)
            .increment(bytes as u64);
    }
}

/// The series of one gRPC method.
#[derive(Debug)]
pub struct GrpcSeries {
    pub started: Counter,
    pub sent_bytes: Counter,
    pub received_bytes: Counter,
    handled: [Counter; CODES.len()],
    duration: Histogram,
}

impl GrpcSeries {
    #[must_use]
    pub fn new(kind: &str, service: &str, method: &str) -> Self {
        let (r, labels) =
            (declare(), [("grpc_method", method), ("grpc_service", service), ("grpc_type", kind)]);
        let handled = |code| {
            r.counter(
                "grpc_server_handled_total",
                "Calls completed",
                &[&[("grpc_code", code)], &labels[..]].concat(),
            )
        };
        Self {
            started: r.counter("grpc_server_started_total", "Calls started", &labels),
            sent_bytes: r.counter(
                "etcd_network_client_grpc_sent_bytes_total",
                "Bytes of gRPC responses",
                &[],
            ),
            received_bytes: r.counter(
                "etcd_network_client_grpc_received_bytes_total",
                "Bytes of gRPC requests",
                &[],
            ),
            handled: CODES.map(handled),
            duration: r.histogram("grpc_server_handling_seconds", "Duration of calls", &labels),
        }
    }

    /// Counts a call that ended with this status code, or was cancelled before it had one.
    pub fn end(&self, code: Option<usize>, took: Duration) {
        const CANCELED: usize = 1;
        code.and_then(|code| self.handled.get(code))
            .unwrap_or(&self.handled[CANCELED])
            .increment(1);
        self.duration.record(took.as_secs_f64());
    }
}
