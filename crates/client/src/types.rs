//! Response types.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::error::Error;
use super::path::escape;
use super::show;
use api::answers::{self, Envelope};
use api::encoding::Encoding;
use api::parse_duration;

/// The consistency of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// The read sees every write that was acknowledged before it.
    #[default]
    Linearizable,
    /// The same guarantee without a round trip to other nodes. It needs `raft.lease`.
    Lease,
    /// The read returns the current state of the responding node, which may be stale.
    Stale,
}

impl Consistency {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Linearizable => "linearizable",
            Self::Lease => "lease",
            Self::Stale => "stale",
        }
    }
}

/// A key with its value and metadata.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "Envelope")]
pub struct Entry {
    /// The key.
    pub key: Bytes,
    /// The value; empty if only keys were requested.
    pub value: Bytes,
    /// The content type from the last write.
    pub content_type: String,
    /// The size of the value in bytes, even if only keys were requested.
    pub size: u64,
    /// The revision that created the key.
    pub create_revision: u64,
    /// The revision that last wrote it.
    pub mod_revision: u64,
    /// The number of writes since its creation.
    pub version: u64,
    /// The lease that the key is attached to.
    pub lease: Option<u64>,
    /// The time until the key expires.
    pub ttl: Option<Duration>,
}

pub(super) fn bytes_of(
    text: Option<String>,
    base64: Option<String>,
    what: &str,
) -> Result<Bytes, Error> {
    match (text, base64) {
        (Some(text), None) => Ok(text.into()),
        (None, Some(base64)) => {
            let wrong = |error| Error::Unexpected(format!("{what} is not valid base64: {error}"));
            STANDARD.decode(base64).map(Bytes::from).map_err(wrong)
        }
        (None, None) | (Some(_), Some(_)) => Err(Error::Unexpected(format!("no {what}"))),
    }
}

pub(super) fn value_of(value: Option<String>, encoding: Option<Encoding>) -> Result<Bytes, Error> {
    match (value, encoding) {
        (None, _) => Ok(Bytes::new()),
        (Some(value), Some(Encoding::Base64)) => bytes_of(None, Some(value), "value"),
        (Some(value), Some(Encoding::Utf8) | None) => Ok(value.into()),
    }
}

pub(super) fn duration_of(text: &str) -> Result<Duration, Error> {
    parse_duration(text).ok_or_else(|| Error::Unexpected(format!("{text:?} is not a duration")))
}

pub(super) fn ttl_of(text: Option<&str>) -> Result<Option<Duration>, Error> {
    text.map(duration_of).transpose()
}

impl TryFrom<Envelope> for Entry {
    type Error = Error;

    fn try_from(answer: Envelope) -> Result<Self, Error> {
        Ok(Self {
            key: bytes_of(answer.key, answer.key_b64, "key")?,
            value: value_of(answer.value, answer.encoding)?,
            content_type: answer.content_type,
            size: answer.size,
            create_revision: answer.create_revision,
            mod_revision: answer.mod_revision,
            version: answer.version,
            lease: answer.lease,
            ttl: ttl_of(answer.ttl.as_deref())?,
        })
    }
}

pub(super) fn fence(lock: &[u8], token: u64) -> String {
    format!("{};{token}", escape(lock, true))
}

/// The result of writing a key.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(try_from = "answers::Written")]
pub struct Written {
    /// The revision of the write.
    pub revision: u64,
    /// The revision that created the key.
    pub create_revision: u64,
    /// The number of writes since its creation.
    pub version: u64,
    /// Did this write create the key?
    pub created: bool,
    /// The lease that the key is attached to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease: Option<u64>,
    /// The time to live of the key.
    #[serde(serialize_with = "show::ttl", skip_serializing_if = "Option::is_none")]
    pub ttl: Option<Duration>,
    /// The previous value, if it was requested and the key existed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prev: Option<Entry>,
}

impl TryFrom<answers::Written> for Written {
    type Error = Error;

    fn try_from(answer: answers::Written) -> Result<Self, Error> {
        Ok(Self {
            revision: answer.revision,
            create_revision: answer.create_revision,
            version: answer.version,
            created: answer.created,
            lease: answer.lease,
            ttl: ttl_of(answer.ttl.as_deref())?,
            prev: answer.prev.map(Entry::try_from).transpose()?,
        })
    }
}

/// The result of deleting a key, a range or a lease.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(try_from = "answers::Deleted")]
pub struct Deleted {
    /// How many keys were deleted.
    pub deleted: u64,
    /// The revision of the change, or that of the store if no key existed.
    pub revision: u64,
    /// The previous value, if one key was deleted, the value was requested and the key existed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prev: Option<Entry>,
}

impl TryFrom<answers::Deleted> for Deleted {
    type Error = Error;

    fn try_from(answer: answers::Deleted) -> Result<Self, Error> {
        Ok(Self {
            deleted: answer.deleted,
            revision: answer.revision,
            prev: answer.prev.map(Entry::try_from).transpose()?,
        })
    }
}

/// The result of changing a key's time to live.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(try_from = "answers::Touched")]
pub struct Touched {
    /// The revision that last wrote the key. It does not change.
    pub mod_revision: u64,
    /// The lease that the key is attached to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease: Option<u64>,
    /// The time to live of the key.
    #[serde(serialize_with = "show::ttl", skip_serializing_if = "Option::is_none")]
    pub ttl: Option<Duration>,
}

impl TryFrom<answers::Touched> for Touched {
    type Error = Error;

    fn try_from(answer: answers::Touched) -> Result<Self, Error> {
        Ok(Self {
            mod_revision: answer.mod_revision,
            lease: answer.lease,
            ttl: ttl_of(answer.ttl.as_deref())?,
        })
    }
}
