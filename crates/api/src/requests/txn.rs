//! Transactions.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

use super::{DurationText, ValueEncoding};

/// A transaction: if all comparisons hold it executes `then`, else `else`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "if": [{"key": "a", "mod_revision": {"eq": 12}}, {"key": "b", "exists": false}],
    "then": [{"put": {"key": "a", "value": "1", "ttl": "30s"}}, {"delete": {"prefix": "tmp/"}}],
    "else": [{"get": {"key": "a"}}]
})))]
pub struct TxnRequest {
    /// Comparisons with the state before the transaction. All must hold. An empty list holds.
    #[serde(default, rename = "if")]
    pub compares: Vec<TxnCompare>,
    /// The steps to execute if all comparisons hold, in this order.
    #[serde(default)]
    pub then: Vec<TxnStep>,
    /// The steps to execute if a comparison does not hold.
    #[serde(default, rename = "else")]
    pub otherwise: Vec<TxnStep>,
}

/// Comparisons with one key, or with each key of a range. All that are given must hold. If there is
/// no such key, version, revisions and lease count as 0, and no comparison with the value holds.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"key": "a", "exists": true, "value": {"ne": "x"}, "version": {"lt": 9}})))]
pub struct TxnCompare {
    /// The key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key in base64, instead of `key`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
    /// All keys with this prefix, instead of `key`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// The prefix in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix_b64: Option<String>,
    /// The first key of a range, instead of `key`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<String>,
    /// The first key in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_b64: Option<String>,
    /// The exclusive end of the range.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<String>,
    /// The end of the range in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end_b64: Option<String>,
    /// Whether there must be such a key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exists: Option<bool>,
    /// A comparison with the value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<ValueTest>,
    /// A comparison with the number of writes since the key was created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<NumberTest>,
    /// A comparison with the revision that created the key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub create_revision: Option<NumberTest>,
    /// A comparison with the revision that last wrote the key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mod_revision: Option<NumberTest>,
    /// A comparison with the id of the key's lease; 0: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<NumberTest>,
}

/// A comparison with a value: either text that it must equal, or an object.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(
    untagged,
    expecting = "value: expected a string, or an object with one of eq, ne, lt, gt and an optional \
     encoding"
)]
pub enum ValueTest {
    /// The value must equal this text.
    Text(String),
    /// The value must compare to these bytes as given.
    Related(BytesTest),
}

/// A bytewise comparison with one of `eq`, `ne`, `lt` and `gt`. The stored value is on the left
/// side.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"gt": "AP8=", "encoding": "base64"})))]
pub struct BytesTest {
    /// The stored value equals this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub eq: Option<String>,
    /// The stored value differs from this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ne: Option<String>,
    /// The stored value is less than this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lt: Option<String>,
    /// The stored value is greater than this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gt: Option<String>,
    /// The encoding of the bytes; `utf-8` by default.
    #[serde(default, skip_serializing_if = "ValueEncoding::is_text")]
    pub encoding: ValueEncoding,
}

/// A comparison with one of `eq`, `ne`, `lt` and `gt`. The stored number is on the left side.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"eq": 12})))]
pub struct NumberTest {
    /// The stored number equals this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub eq: Option<u64>,
    /// The stored number differs from this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ne: Option<u64>,
    /// The stored number is less than this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lt: Option<u64>,
    /// The stored number is greater than this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gt: Option<u64>,
}

/// One step. It sees the changes of the steps before it. No key can be written twice, or written
/// and deleted.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum TxnStep {
    /// Write a key.
    Put(PutStep),
    /// Delete keys.
    Delete(DeleteStep),
    /// Read keys.
    Get(GetStep),
    /// Create a lease, which later steps can name as `"new"`. At most one step can do this.
    Lease(LeaseStep),
    /// Add to a counter. If that fails, the whole transaction changes nothing.
    Increment(IncrementStep),
}

/// What to add to a counter. The magnitude of each number is below 2^53.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields, expecting = "a JSON object")]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"by": 1, "max": 100, "ttl": "1m"})))]
pub struct IncrementRequest {
    /// What to add; it may be negative. The default is 1.
    #[serde(default, deserialize_with = "integer", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(nullable = false))]
    pub by: Option<i64>,
    /// Fail if `by` is negative and the sum is below this.
    #[serde(default, deserialize_with = "integer", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(nullable = false))]
    pub min: Option<i64>,
    /// Fail if `by` is positive and the sum is above this.
    #[serde(default, deserialize_with = "integer", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(nullable = false))]
    pub max: Option<i64>,
    /// Delete the key after this time, such as `1m`, unless it already has a TTL or a lease.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(value_type = Option<String>))]
    pub ttl: Option<DurationText>,
}

/// A counter, and what to add to it. The magnitude of each number is below 2^53.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"key": "stock/7", "by": -1, "min": 0})))]
pub struct IncrementStep {
    /// The key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key in base64, instead of `key`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
    /// What to add; it may be negative. The default is 1.
    #[serde(default, deserialize_with = "integer", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(nullable = false))]
    pub by: Option<i64>,
    /// Fail if `by` is negative and the sum is below this.
    #[serde(default, deserialize_with = "integer", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(nullable = false))]
    pub min: Option<i64>,
    /// Fail if `by` is positive and the sum is above this.
    #[serde(default, deserialize_with = "integer", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(nullable = false))]
    pub max: Option<i64>,
    /// Delete the key after this time, such as `1m`, unless it already has a TTL or a lease.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(value_type = Option<String>))]
    pub ttl: Option<DurationText>,
}

/// Rejects `null`. JavaScript sends that for NaN, which must not remove a bound or count as 1.
fn integer<'de, D: Deserializer<'de>>(input: D) -> Result<Option<i64>, D::Error> {
    let number = serde_json::Number::deserialize(input)?;
    let invalid = || D::Error::custom(format!("{number} is not a 64-bit integer"));
    number.as_i64().map(Some).ok_or_else(invalid)
}

/// A key to write.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"key": "a", "value": "1", "ttl": "30s", "prev": true})))]
pub struct PutStep {
    /// The key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key in base64, instead of `key`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
    /// The value in the given `encoding`. It is required, except with `keep_value`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// Keep the value and its content type. The key must exist.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep_value: bool,
    /// Keep the lease, or the time at which the key expires. The key must exist.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep_lifetime: bool,
    /// The encoding of the value; `utf-8` by default.
    #[serde(default, skip_serializing_if = "ValueEncoding::is_text")]
    pub encoding: ValueEncoding,
    /// The content type, which is stored with the value and returned with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// Delete the key after this time, such as `30s`; not together with `lease`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(value_type = Option<String>))]
    pub ttl: Option<DurationText>,
    /// The lease to attach the key to: an id, or `"new"` for the lease that an earlier step
    /// creates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<LeaseName>,
    /// Return the previous value.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub prev: bool,
}

/// A lease: an id, or `"new"`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(untagged, expecting = "lease: expected the id of a lease, or \"new\"")]
pub enum LeaseName {
    /// The id of the lease.
    Id(u64),
    /// `"new"`: the lease that an earlier step creates.
    Made(String),
}

/// Keys to delete: one key, all keys with a prefix, or those from `start` up to `end`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"prefix": "tmp/", "prev": true})))]
pub struct DeleteStep {
    /// One key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// One key in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
    /// All keys with this prefix.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// The prefix in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix_b64: Option<String>,
    /// The first key of the range; together with `end`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<String>,
    /// The first key in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_b64: Option<String>,
    /// The exclusive end of the range; together with `start`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<String>,
    /// The end of the range in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end_b64: Option<String>,
    /// Return the previous values, as many as fit in the response.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub prev: bool,
}

/// Keys to read: one key, all keys with a prefix, or those from `start` up to `end`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"prefix": "jobs/", "limit": 10})))]
pub struct GetStep {
    /// One key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// One key in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
    /// All keys with this prefix. An empty prefix means all keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// The prefix in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix_b64: Option<String>,
    /// The first key of the range.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<String>,
    /// The first key in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_b64: Option<String>,
    /// The exclusive end of the range.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<String>,
    /// The end of the range in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end_b64: Option<String>,
    /// The maximum number of keys to return; at most `limits.list_items`, which is also the
    /// default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<u64>,
}

/// A lease to create.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"ttl": "30s"})))]
pub struct LeaseStep {
    /// How long the lease lasts unless it is kept alive; at least `1s`.
    #[cfg_attr(feature = "schema", schema(value_type = String))]
    pub ttl: DurationText,
}
