//! Metrics of continuous backups.

use metrics::{Counter, Gauge};

use super::Declare;

/// The gauges are 0 on followers.
#[derive(Clone, Debug)]
pub struct BackupMetrics {
    pub uploaded_bytes: Counter,
    pub lag: Gauge,
    pub oldest: Gauge,
    pub newest: Gauge,
    pub verified: Gauge,
}

impl BackupMetrics {
    pub(super) fn register(r: &Declare<'_>) -> Self {
        let gauge = |name, help| r.gauge(name, help, &[]);
        Self {
            uploaded_bytes: r.counter(
                "mmapd_backup_uploaded_bytes_total",
                "Bytes uploaded to backup.url",
                &[],
            ),
            lag: gauge(
                "mmapd_backup_lag_seconds",
                "Maximum age of a write that cannot be restored yet; leader only",
            ),
            oldest: gauge(
                "mmapd_backup_oldest_timestamp_seconds",
                "Start of the newest restorable range; leader only",
            ),
            newest: gauge(
                "mmapd_backup_newest_timestamp_seconds",
                "End of the newest restorable range; leader only",
            ),
            verified: gauge(
                "mmapd_backup_verified_timestamp_seconds",
                "When the newest backup was last read back intact; leader only",
            ),
        }
    }
}
