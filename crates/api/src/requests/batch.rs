//! Batches.

use serde::{Deserialize, Serialize};

use super::{DurationText, ValueEncoding};

/// One write of a batch.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum BatchLine {
    /// Write a key.
    Put(BatchPut),
    /// Delete a key.
    Delete(BatchDelete),
}

/// Write a key.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"key": "color", "value": "blue", "ttl": "30s", "if_none_match": "*"})))]
pub struct BatchPut {
    /// The key, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
    /// The value in the given `encoding`.
    pub value: String,
    /// The encoding of `value`; `utf-8` by default.
    #[serde(default, skip_serializing_if = "ValueEncoding::is_text")]
    #[cfg_attr(feature = "schema", schema(value_type = Option<crate::encoding::Encoding>))]
    pub encoding: ValueEncoding,
    /// The content type, which is stored with the value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// Delete the key after this time, such as `30s`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(value_type = Option<String>))]
    pub ttl: Option<DurationText>,
    /// The lease to attach the key to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease: Option<u64>,
    /// `*` if the key must exist, or a list of revisions, one of which must match.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_match: Option<GivenTags>,
    /// `*` if the key must not exist, or revisions that it must not have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_none_match: Option<GivenTags>,
}

/// Delete a key.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"key": "color", "if_match": [9]})))]
pub struct BatchDelete {
    /// The key, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
    /// `*` if the key must exist, or a list of revisions, one of which must match.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_match: Option<GivenTags>,
    /// `*` if the key must not exist, or revisions that it must not have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_none_match: Option<GivenTags>,
}

/// The value of a condition: `"*"` or a list of revisions.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(untagged, expecting = "expected \"*\" or a list of revisions")]
pub enum GivenTags {
    /// `"*"`: any revision.
    Any(String),
    /// A list of revisions.
    Revisions(Vec<u64>),
}
