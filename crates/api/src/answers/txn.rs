//! The results of a transaction.

use serde::{Deserialize, Serialize};

use super::{Envelope, LeaseMade, Written};

/// The result of a transaction.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"succeeded": true, "revision": 14, "results": [
    {"put": {"key": "a", "revision": 14, "create_revision": 7, "version": 3, "created": false,
        "lease": null, "ttl": "30s"}},
    {"delete": {"deleted": 2}}
]})))]
pub struct TxnAnswer {
    /// Whether all comparisons held. `results` belongs to `then` if so, else to `else`.
    pub succeeded: bool,
    /// The revision of the changes, or the newest revision if nothing changed.
    pub revision: u64,
    /// One result for each step, in the same order.
    pub results: Vec<StepResult>,
}

/// The result of one step.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum StepResult {
    /// A key was written.
    Put(Box<Written>),
    /// Keys were deleted.
    Delete(StepDeleted),
    /// Keys were read.
    Get(StepItems),
    /// A lease was created.
    Lease(LeaseMade),
}

/// Keys that a transaction deleted.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"deleted": 2})))]
pub struct StepDeleted {
    /// The number of deleted keys.
    pub deleted: u64,
    /// The previous values, if requested. The list is truncated if the response would be too large.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prev: Option<Vec<Envelope>>,
}

/// Keys that a transaction read.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"items": [], "more": false})))]
pub struct StepItems {
    /// The keys, in order.
    pub items: Vec<Envelope>,
    /// Whether there are more keys than the limits on items and bytes allow.
    pub more: bool,
}
