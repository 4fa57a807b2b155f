//! The history of a key or a key range.

use serde::{Deserialize, Serialize};

use super::Envelope;
use crate::encoding::Encoding;

/// One page of the history of a key.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "key": "color", "revision": 12,
    "items": [
        {"type": "delete", "revision": 10, "reason": "ttl", "prev_revision": 9},
        {
            "type": "put", "revision": 9, "reason": "request", "by": "deploy", "value": "blue", "encoding": "utf-8",
            "content_type": "text/plain", "size": 4, "create_revision": 7, "version": 2, "prev_revision": 7
        }
    ],
    "more": true, "next_before": 9, "oldest_revision": 3
})))]
pub struct Past {
    /// The key, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key in base64, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
    /// The revision at which the history was read.
    pub revision: u64,
    /// The changes of the key, newest first.
    pub items: Vec<PastChange>,
    /// Whether there are older changes.
    pub more: bool,
    /// The value of `before` for the next page.
    pub next_before: Option<u64>,
    /// The history has all changes after this revision, and none before.
    pub oldest_revision: u64,
    /// The time of the oldest retained change of any key. Absent if the history was never trimmed,
    /// or that time is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete_since: Option<String>,
}

/// One change of a key.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct PastChange {
    /// The type of change.
    #[serde(rename = "type")]
    pub kind: ChangeKind,
    /// The revision of the change.
    pub revision: u64,
    /// The cause of the change.
    pub reason: Reason,
    /// The name of the token, user or certificate that requested the change. Absent for
    /// anonymous callers, for an expiry or the end of a lease, and before feature version 7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// The wall-clock time of the change, according to one node. Absent for changes made by version
    /// 0.1.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
    /// The key's lease after a write, or before a delete.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease: Option<u64>,
    /// `lease` as text, if it is 2^53 or more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_text: Option<String>,
    /// The new value in the given `encoding`. This and the fields up to `version` are absent in a
    /// delete.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The encoding of `value`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encoding: Option<Encoding>,
    /// The content type that was given with the value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// The size of the value in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
    /// The revision that created the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub create_revision: Option<u64>,
    /// The number of writes since the key was created.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// The revision of the previous value, if there was one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prev_revision: Option<u64>,
}

/// What happened to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = PastKind))]
#[serde(rename_all = "lowercase")]
pub enum ChangeKind {
    /// The key was written.
    Put,
    /// The key was deleted.
    Delete,
}

/// The cause of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = PastReason))]
#[serde(rename_all = "lowercase")]
pub enum Reason {
    /// A client requested it.
    Request,
    /// The key's time to live expired.
    Ttl,
    /// The key's lease expired or was revoked.
    Lease,
}

/// One page of the revisions that changed a range of keys.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "revision": 12, "more": false, "next_before": null, "oldest_revision": 3,
    "items": [{"revision": 9, "at": "2026-12-23T20:14:09.123Z", "puts": 1, "deletes": 0, "key": "color", "reason": "request", "by": "deploy"}]
})))]
pub struct RevisionPage {
    /// The revision at which the history was read.
    pub revision: u64,
    /// The revisions, newest first; with `after`, oldest first.
    pub items: Vec<PastRevision>,
    /// Whether there are more pages.
    pub more: bool,
    /// The value of `before` for the next page.
    pub next_before: Option<u64>,
    /// The history has all changes after this revision, and none before.
    pub oldest_revision: u64,
    /// The time of the oldest retained change of any key. Absent if the history was never trimmed,
    /// or that time is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete_since: Option<String>,
}

/// A summary of one revision's changes to a key range.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct PastRevision {
    /// The revision.
    pub revision: u64,
    /// The wall-clock time of the change, according to one node. Absent for changes made by version
    /// 0.1.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
    /// The number of keys written.
    pub puts: u64,
    /// The number of keys deleted.
    pub deletes: u64,
    /// The first of these keys in key order, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The first of these keys in base64, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
    /// The last of these keys, if there are several and it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_key: Option<String>,
    /// The last of these keys in base64, if there are several and it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_key_b64: Option<String>,
    /// Why the first key changed.
    pub reason: Reason,
    /// The name of the token, user or certificate that requested the changes. Absent for
    /// anonymous callers, for an expiry or the end of a lease, and before feature version 7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
}

/// One page of the keys that differ between two revisions.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "from": 6, "to": 12, "more": false, "next": null,
    "items": [{"to": {
        "key": "color", "value": "blue", "encoding": "utf-8", "content_type": "text/plain",
        "size": 4, "create_revision": 7, "mod_revision": 9, "version": 2, "lease": null, "ttl": null
    }, "reason": "request", "by": "deploy"}]
})))]
pub struct DiffPage {
    /// The first revision.
    pub from: u64,
    /// The second revision. Pass it as `to` for the next page.
    pub to: u64,
    /// The keys in order. A page can be empty even if more pages follow.
    pub items: Vec<Difference>,
    /// Whether there are more pages.
    pub more: bool,
    /// The value of `after` for the next page, already percent-encoded.
    pub next: Option<String>,
}

/// A key at two revisions. It exists in at least one of them.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Difference {
    /// The key at the first revision; absent if it did not exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<Envelope>,
    /// The key at the second revision; absent if it did not exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<Envelope>,
    /// The cause of the key's last change between the two revisions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<Reason>,
    /// The name of the token, user or certificate that requested that change. Absent for
    /// anonymous callers, for an expiry or the end of a lease, and before feature version 7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
}

/// The extent of the retained history.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"oldest_revision": 40})))]
pub struct HistoryKept {
    /// The oldest revision that can be read.
    pub oldest_revision: u64,
}
