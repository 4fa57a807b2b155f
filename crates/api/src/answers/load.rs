//! Request statistics for the last hour.

use serde::{Deserialize, Serialize};

/// Request counts and latencies over time.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "step_seconds": 10, "nodes": [1, 2], "missing": [3],
    "samples": [{
        "reads": {"count": 1200, "p50_ms": 0.21, "p99_ms": 0.9},
        "writes": {"count": 0, "p50_ms": null, "p99_ms": null}, "errors": 0
    }]
})))]
pub struct LoadBody {
    /// The time that each sample covers.
    pub step_seconds: u64,
    /// The nodes whose requests are counted.
    pub nodes: Vec<u64>,
    /// The nodes that were queried but returned no statistics.
    pub missing: Vec<u64>,
    /// The samples, oldest first. The newest ended less than a second ago. There are none from
    /// before the nodes started.
    pub samples: Vec<LoadSample>,
}

/// Request statistics for one interval.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct LoadSample {
    /// Requests with `GET` or `HEAD`.
    pub reads: Latency,
    /// Requests with other methods.
    pub writes: Latency,
    /// The number of reads and writes with status 429 or 5xx.
    pub errors: u64,
}

/// How many requests there were, and how long they took.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Latency {
    /// The number of requests.
    pub count: u64,
    /// The median, estimated from the buckets. `null` without requests.
    pub p50_ms: Option<f64>,
    /// The 99th percentile, estimated like the median.
    pub p99_ms: Option<f64>,
    /// With `buckets`: a non-cumulative latency histogram. The upper bounds are 24, 32, 48, 64, 96,
    /// 128 microseconds and so on. The last bucket is unbounded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub buckets: Option<Vec<u32>>,
}
