//! The maintenance of a node.

use serde::{Deserialize, Serialize};

/// The node's version and entry points.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "version": "0.9.0", "dashboard": "/ui", "docs": "/docs", "openapi": "/v1/openapi.json",
    "metrics": "/metrics", "keys": "/v1/keys"
})))]
pub struct Links {
    /// The mmapd version.
    pub version: String,
    /// The path of the dashboard.
    pub dashboard: String,
    /// The path of the interactive API documentation.
    pub docs: String,
    /// The path of the OpenAPI document.
    pub openapi: String,
    /// The path of the metrics.
    pub metrics: String,
    /// The path of the keys.
    pub keys: String,
}

/// The result of defragmenting the database file.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = CompactionBody, example = json!({
    "before_bytes": 1_073_741_824, "after_bytes": 218_103_808, "live_bytes": 210_763_776,
    "duration_ms": 2140, "revision": 88_301
})))]
pub struct Compaction {
    /// The size of the old database file.
    pub before_bytes: u64,
    /// The size of the new file.
    pub after_bytes: u64,
    /// Bytes of the file that hold live data.
    pub live_bytes: u64,
    /// The duration in milliseconds.
    pub duration_ms: u64,
    /// The revision at which the new file replaced the old one.
    pub revision: u64,
}

/// Data that does not match its checksum.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = FindingBody))]
pub struct Finding {
    /// The corrupt file.
    pub file: String,
    /// The offset in the file at which the corruption begins.
    pub offset: u64,
    /// A description of the corruption.
    pub what: String,
}

/// The result of a scrub.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "log_bytes": 67_108_864, "db_bytes": 218_103_808, "cached": false, "findings": [], "duration_ms": 310
})))]
pub struct ScrubBody {
    /// Bytes of the log that were read.
    pub log_bytes: u64,
    /// Bytes of the database that were read.
    pub db_bytes: u64,
    /// Whether some data may have come from the page cache, because the file system does not
    /// support direct I/O. Corruption on the disk may then go undetected.
    pub cached: bool,
    /// All corruption that was found.
    pub findings: Vec<Finding>,
    /// The duration in milliseconds.
    pub duration_ms: u64,
}

/// The current log filter.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "filter": "info,mmapd=debug,mmapd::raft=trace", "configured": "info", "remaining_ms": 600_000
})))]
pub struct LogBody {
    /// The filter in effect.
    pub filter: String,
    /// The filter from the settings (`log.level`).
    pub configured: String,
    /// How long the filter still applies. Absent: until it is changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remaining_ms: Option<u64>,
}
