//! The requests of the last hour.

use serde::{Deserialize, Serialize};

/// The requests that nodes have answered, over time.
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
    /// The nodes that were asked and gave no figures.
    pub missing: Vec<u64>,
    /// Oldest first. The last one ended less than a second ago. There are none for the time before
    /// the nodes started.
    pub samples: Vec<LoadSample>,
}

/// The requests of one step.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct LoadSample {
    /// Requests with `GET` or `HEAD`.
    pub reads: Latency,
    /// Requests with other methods.
    pub writes: Latency,
    /// How many of both got the status 429, or 500 and above.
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
    /// The 99th percentile, in the same way.
    pub p99_ms: Option<f64>,
    /// With `buckets`: how many took less than 24 microseconds, how many of the rest less than 32,
    /// then 48, 64, 96, 128 and so on. The last bucket has all that is left.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub buckets: Option<Vec<u32>>,
}
