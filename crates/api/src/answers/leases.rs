//! Leases.

use serde::{Deserialize, Serialize};

/// A lease that was created or renewed.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"id": 17, "ttl": "30s"})))]
pub struct LeaseMade {
    /// The id of the lease.
    pub id: u64,
    /// `id` as text, if it is 2^53 or more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id_text: Option<String>,
    /// How long the lease lasts unless it is kept alive.
    pub ttl: String,
}

/// The result of keeping leases alive.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"leases": [{"id": 17, "ttl": "30s"}, {"id": 21, "ttl": null}]})))]
pub struct KeptAlive {
    /// The leases, in the order of the ids in the request.
    pub leases: Vec<MaybeAlive>,
}

/// The renewal result for one lease.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"id": 17, "ttl": "30s"})))]
pub struct MaybeAlive {
    /// The id of the lease.
    pub id: u64,
    /// `id` as text, if it is 2^53 or more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id_text: Option<String>,
    /// The lease's new time to live. `null` if it has expired or was revoked.
    pub ttl: Option<String>,
}

/// The result of revoking a lease.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"deleted": 3, "revision": 44})))]
pub struct LeaseEnded {
    /// The number of keys that were deleted with the lease.
    pub deleted: u64,
    /// The revision of the change, or the newest revision if the lease had no keys.
    pub revision: u64,
}

/// A lease and its keys.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "id": 17, "ttl": "30s", "left": "12481ms", "keys": 1, "attached": [{"key": "workers/7"}]
})))]
pub struct LeaseInfo {
    /// The id of the lease.
    pub id: u64,
    /// `id` as text, if it is 2^53 or more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id_text: Option<String>,
    /// How long the lease lasts unless it is kept alive.
    pub ttl: String,
    /// The remaining time.
    pub left: String,
    /// The number of attached keys.
    pub keys: u64,
    /// The attached keys in order, if `keys` was requested: at most `limits.list_items`, and only
    /// those that the caller may read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attached: Option<Vec<AttachedKey>>,
}

/// A key that is attached to a lease.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"key": "workers/7"})))]
pub struct AttachedKey {
    /// The key, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key in base64, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
}

/// One page of leases.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "revision": 43, "leases": [{"id": 17, "ttl": "30s", "left": "12481ms", "keys": 1}],
    "more": false, "next": null
})))]
pub struct LeasePage {
    /// The revision at which the page was read.
    pub revision: u64,
    /// The leases, in the order of their ids.
    pub leases: Vec<LeaseInfo>,
    /// Whether there are more pages.
    pub more: bool,
    /// The value of `after` for the next page.
    pub next: Option<u64>,
    /// `next` as text, if it is 2^53 or more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_text: Option<String>,
}
