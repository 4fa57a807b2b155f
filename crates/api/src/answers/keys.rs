//! Keys and the results of key operations.

use serde::{Deserialize, Serialize};

use super::Problem;
use crate::encoding::Encoding;

/// A key with its value and metadata.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "key": "color", "value": "blue", "encoding": "utf-8", "content_type": "text/plain", "size": 4,
    "create_revision": 7, "mod_revision": 9, "version": 2, "changed_at": "2026-12-23T20:14:09.123Z",
    "lease": null, "ttl": null
})))]
pub struct Envelope {
    /// The key, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key in base64, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
    /// The value in the given `encoding`; absent with `keys_only`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The encoding of `value`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encoding: Option<Encoding>,
    /// The content type that was given with the value.
    pub content_type: String,
    /// The size of the value in bytes.
    pub size: u64,
    /// The revision that created the key.
    pub create_revision: u64,
    /// The revision that last wrote the key. It is the `ETag`.
    pub mod_revision: u64,
    /// The number of writes since the key was created.
    pub version: u64,
    /// When the key was last written, by the clock of the node that accepted the request. Absent if
    /// version 0.1.0 wrote it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub changed_at: Option<String>,
    /// The lease that the key is attached to.
    pub lease: Option<u64>,
    /// `lease` as text, if it is 2^53 or more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_text: Option<String>,
    /// The remaining time to live; absent for keys without one, and for keys attached to a lease.
    pub ttl: Option<String>,
}

/// The result of a write.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "key": "color", "revision": 9, "create_revision": 7, "version": 2, "created": false,
    "lease": null, "ttl": null
})))]
pub struct Written {
    /// The key, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key in base64, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
    /// The revision of this write.
    pub revision: u64,
    /// The revision that created the key.
    pub create_revision: u64,
    /// The number of writes since the key was created.
    pub version: u64,
    /// Whether this write created the key.
    pub created: bool,
    /// The lease that the key is attached to.
    pub lease: Option<u64>,
    /// `lease` as text, if it is 2^53 or more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_text: Option<String>,
    /// The time to live that was set.
    pub ttl: Option<String>,
    /// The previous value, if it was requested and existed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prev: Option<Envelope>,
}

/// The result of a patch.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"key": "color", "mod_revision": 9, "lease": null, "ttl": "30s"})))]
pub struct Touched {
    /// The key, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key in base64, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
    /// The revision that last wrote the key, which did not change. It is the `ETag`.
    pub mod_revision: u64,
    /// The lease that the key is attached to.
    pub lease: Option<u64>,
    /// `lease` as text, if it is 2^53 or more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_text: Option<String>,
    /// The time to live that was set.
    pub ttl: Option<String>,
    /// The key with its value, if that was requested. It is read after the change, and is absent if the
    /// key was deleted in between.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prev: Option<Envelope>,
}

/// The result of a delete.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"deleted": 1, "revision": 10})))]
pub struct Deleted {
    /// The number of deleted keys: 0 or 1.
    pub deleted: u64,
    /// The revision of the change, or the newest revision if the key did not exist.
    pub revision: u64,
    /// The previous value, if it was requested and existed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prev: Option<Envelope>,
}

/// The result of deleting a range.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"deleted": 17, "revision": 42})))]
pub struct Erased {
    /// The number of deleted keys.
    pub deleted: u64,
    /// The revision of the change, or the newest revision if there were no keys.
    pub revision: u64,
}

/// One page of a listing.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "revision": 12, "count": 1, "more": false, "next": null, "prefixes": [],
    "items": [{
        "key": "color", "value": "blue", "encoding": "utf-8", "content_type": "text/plain",
        "size": 4, "create_revision": 7, "mod_revision": 9, "version": 2, "lease": null, "ttl": null
    }]
})))]
pub struct Page {
    /// The revision that this page and the following ones show.
    pub revision: u64,
    /// The keys in order; empty with `count_only`.
    pub items: Vec<Envelope>,
    /// The groups of keys, each up to and including the delimiter.
    pub prefixes: Vec<String>,
    /// With `counts`: the same groups, each with the number of its keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub groups: Option<Vec<Group>>,
    /// The number of items and prefixes in this page; with `count_only` the number of keys in the
    /// range.
    pub count: u64,
    /// Whether there are more pages.
    pub more: bool,
    /// The cursor for the next page.
    pub next: Option<String>,
}

/// The keys that share a prefix.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Group {
    /// The prefix, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// The prefix in base64, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix_b64: Option<String>,
    /// The number of keys with this prefix.
    pub keys: u64,
}

/// One line of an NDJSON listing. The last line has `end` or `error`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(untagged)]
pub enum ListLine {
    /// A key.
    Item(Box<Envelope>),
    /// The end of the listing.
    End {
        /// Always true.
        end: bool,
        /// The revision that the lines show.
        revision: u64,
        /// The number of lines before this one; with `count_only` the number of keys.
        count: u64,
        /// The cursor to continue with, if `limit` ended the listing.
        #[serde(skip_serializing_if = "Option::is_none")]
        next: Option<String>,
    },
    /// The listing could not be finished.
    Failed {
        /// The reason.
        error: Box<Problem>,
    },
    // Must be the last variant: all its fields are optional, so any line would deserialize as a
    // group.
    /// A group of keys with the same prefix, up to and including the delimiter.
    Group {
        /// The prefix, if it is UTF-8.
        #[serde(skip_serializing_if = "Option::is_none")]
        prefix: Option<String>,
        /// The prefix in base64, if it is not UTF-8.
        #[serde(skip_serializing_if = "Option::is_none")]
        prefix_b64: Option<String>,
    },
}
