//! Locks and their queues.

use serde::{Deserialize, Serialize};

/// A lock and its holder.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "name": "jobs", "token": 31, "ticket": 31, "lease": 31, "owner": "worker 7"
})))]
pub struct LockHeld {
    /// The name, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The name in base64, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name_b64: Option<String>,
    /// The fencing token for `Mmapd-Fence`. Each new holder gets a higher one.
    pub token: u64,
    /// The revision at which the client joined the queue.
    pub ticket: u64,
    /// The lease that the lock is held with.
    pub lease: u64,
    /// `lease` as text, if it is 2^53 or more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_text: Option<String>,
    /// The description that the holder gave.
    pub owner: String,
    /// How long the lock has been held. Absent in the response that grants the lock, and for locks
    /// granted by version 0.1.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_for: Option<String>,
    /// In a listing with `waiting`: the number of waiting clients; counting stops at 1000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue: Option<u64>,
    /// In a listing with `waiting`: the first ten waiting clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting: Option<Vec<Waiter>>,
    /// With `any`: the locked key, read after the grant. If it is `null`, the key was deleted meanwhile:
    /// release the lock, and ask again.
    #[serde(
        default,
        deserialize_with = "crate::requests::given",
        skip_serializing_if = "Option::is_none"
    )]
    #[cfg_attr(feature = "schema", schema(value_type = Option<super::Envelope>))]
    pub entry: Option<Option<super::Envelope>>,
}

/// A client that waits for a lock.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = LockWaiter, example = json!({"ticket": 35, "lease": 35, "owner": "worker 9"})))]
pub struct Waiter {
    /// The revision at which the client joined the queue.
    pub ticket: u64,
    /// The waiting client's lease. The client leaves the queue when the lease expires or is
    /// revoked.
    pub lease: u64,
    /// `lease` as text, if it is 2^53 or more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_text: Option<String>,
    /// The description that the client gave.
    pub owner: String,
    /// How long the client has waited. Absent if it joined the queue with version 0.1.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waited: Option<String>,
}

/// A lock with its queue.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "revision": 40, "holder": {"name": "jobs", "token": 31, "ticket": 31, "lease": 31,
    "owner": "worker 7"}, "queue": 1,
    "waiting": [{"ticket": 35, "lease": 35, "owner": "worker 9"}]
})))]
pub struct LockInfo {
    /// The revision at which the lock was read.
    pub revision: u64,
    /// The current holder.
    pub holder: LockHeld,
    /// The number of waiting clients; counting stops at 1000.
    pub queue: u64,
    /// The waiting clients, first in the queue first.
    pub waiting: Vec<Waiter>,
}

/// One page of locks.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "revision": 40, "locks": [{"name": "jobs", "token": 31, "ticket": 31, "lease": 31,
    "owner": "worker 7"}], "more": false, "next": null
})))]
pub struct LockPage {
    /// The revision at which the page was read.
    pub revision: u64,
    /// The held locks, in the order of their names.
    pub locks: Vec<LockHeld>,
    /// Whether there are more pages.
    pub more: bool,
    /// The value of `after` for the next page, already percent-encoded.
    pub next: Option<String>,
}

/// The result of releasing a lock.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"revision": 44})))]
pub struct LockReleased {
    /// The revision of the change.
    pub revision: u64,
}
