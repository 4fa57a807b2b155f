//! The JSON bodies of requests. The service reads and describes them, and the client writes them.

mod batch;
mod txn;

use std::fmt;
use std::ops::Deref;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, de};

pub use batch::{BatchDelete, BatchLine, BatchPut, GivenTags};
pub use txn::{
    BytesTest, DeleteStep, GetStep, IncrementRequest, IncrementStep, LeaseName, LeaseStep,
    NumberTest, PutStep, TxnCompare, TxnRequest, TxnStep, ValueTest,
};

use crate::encoding::Encoding;
use crate::show_duration;

/// How a value is written in a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub enum ValueEncoding {
    /// As text.
    #[default]
    #[serde(rename = "utf-8")]
    Utf8,
    /// In standard base64.
    #[serde(rename = "base64")]
    Base64,
}

impl ValueEncoding {
    fn is_text(&self) -> bool {
        *self == Self::Utf8
    }
}

impl From<Encoding> for ValueEncoding {
    fn from(encoding: Encoding) -> Self {
        match encoding {
            Encoding::Utf8 => Self::Utf8,
            Encoding::Base64 => Self::Base64,
        }
    }
}

/// Case-insensitive.
impl<'de> Deserialize<'de> for ValueEncoding {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let given = String::deserialize(deserializer)?;
        match given.to_ascii_lowercase().as_str() {
            "utf-8" | "utf8" => Ok(Self::Utf8),
            "base64" => Ok(Self::Base64),
            _ => Err(de::Error::unknown_variant(&given, &["utf-8", "base64"])),
        }
    }
}

/// A duration in a request: a text such as `30s`, or a number of seconds.
#[derive(Clone, Debug, Serialize)]
pub struct DurationText(String);

impl From<Duration> for DurationText {
    fn from(duration: Duration) -> Self {
        Self(show_duration(duration))
    }
}

impl Deref for DurationText {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl<'de> Deserialize<'de> for DurationText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Seconds;
        impl de::Visitor<'_> for Seconds {
            type Value = DurationText;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a duration such as \"30s\"")
            }
            fn visit_str<E>(self, text: &str) -> Result<DurationText, E> {
                Ok(DurationText(text.to_owned()))
            }
            fn visit_u64<E>(self, seconds: u64) -> Result<DurationText, E> {
                Ok(DurationText(format!("{seconds}s")))
            }
        }
        deserializer.deserialize_any(Seconds)
    }
}

/// The changes to a key, as a merge patch (RFC 7396).
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"ttl": "30s"})))]
#[serde(deny_unknown_fields)]
pub struct Patch {
    /// The new time to live, from now on, such as `30s`. `null` makes the key permanent.
    #[serde(default, deserialize_with = "given")]
    #[cfg_attr(feature = "schema", schema(required = true, value_type = Option<String>))]
    pub ttl: Option<Option<DurationText>>,
}

/// Distinguishes `null` from a field that is absent.
pub(crate) fn given<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    from: D,
) -> Result<Option<Option<T>>, D::Error> {
    Option::deserialize(from).map(Some)
}

/// The role that a member should have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum MemberRole {
    /// The member votes. A new member does so once it is caught up.
    Voter,
    /// The member receives the log and does not vote.
    Learner,
}

/// A node to add to the cluster.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"id": 4, "url": "http://10.0.0.4:3001", "role": "voter"})))]
#[serde(deny_unknown_fields)]
pub struct NewMember {
    /// The id of the node. Do not reuse the id of another machine that may come back.
    pub id: u64,
    /// The address of the node, `http://host:port`.
    pub url: String,
    /// The role of the node; `learner` by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<MemberRole>,
    /// The incarnation of the node's data directory, sixteen hexadecimal digits. Defaults to that
    /// of the first node that responds with this id. `mmapd --join` sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incarnation: Option<String>,
}

/// Changes to a member. Absent fields stay as they are.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"role": "voter"})))]
#[serde(deny_unknown_fields)]
pub struct MemberPatch {
    /// The new role.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<MemberRole>,
    /// The new address. The node must be reachable there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// Accept the new address even if the node is not reachable there yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// The complete list of members.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"members": [
    {"id": 1, "url": "http://10.0.0.1:3001", "role": "voter"},
    {"id": 4, "url": "http://10.0.0.4:3001", "role": "voter"}
]})))]
#[serde(deny_unknown_fields)]
pub struct MemberSet {
    /// The members. New voters must be learners already, and caught up.
    pub members: Vec<NewMember>,
    /// Accept new addresses of voters even if the nodes are not reachable there.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// Node IDs that may join automatically.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"ids": [4, 5]})))]
#[serde(deny_unknown_fields)]
pub struct AdmittedIds {
    /// The IDs to admit.
    #[cfg_attr(feature = "schema", schema(format = "uint64"))]
    pub ids: Vec<u64>,
    /// Also remove all other members.
    #[serde(default)]
    pub only: bool,
}

/// Initial members to bootstrap without.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"without": [3]})))]
#[serde(deny_unknown_fields)]
pub struct LeftOut {
    /// The ids of the absent initial members. Each of them joins when it starts.
    pub without: Vec<u64>,
}

/// The member that should lead.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"to": 2})))]
#[serde(deny_unknown_fields)]
pub struct HandoverRequest {
    /// The id of a voter. Absent: the voter that is most caught up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<u64>,
}

/// A new log filter.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"filter": "mmapd=debug,mmapd::raft=trace", "for": "10m"})))]
#[serde(deny_unknown_fields)]
pub struct LogRequest {
    /// Log levels, separated by commas: `level` for all targets, and `target=level` for all targets
    /// that begin with that text. Without a level for all targets, the one from the settings
    /// applies.
    #[cfg_attr(feature = "schema", schema(max_length = 1024))]
    pub filter: String,
    /// How long the filter applies, such as `10m`, up to seven days. After that the settings apply
    /// again. Absent or `null`: until the filter is changed, or the settings are loaded again.
    #[serde(default, rename = "for", skip_serializing_if = "Option::is_none")]
    pub duration: Option<String>,
}

/// A lease to create.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"ttl": "10m", "id": 17})))]
#[serde(deny_unknown_fields)]
pub struct LeaseRequest {
    /// How long the lease lasts unless it is kept alive, such as `30s`; at least `1s`.
    #[cfg_attr(feature = "schema", schema(value_type = String))]
    pub ttl: DurationText,
    /// The id, 1 to 9007199254740991. Absent: the revision at which the lease is created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<u64>,
}

/// Leases to keep alive.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"ids": [17]})))]
#[serde(deny_unknown_fields)]
pub struct KeepAliveRequest {
    /// The ids of the leases, at most 1000.
    pub ids: Vec<u64>,
}

/// A request for a lock, with either `ttl` or `lease`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"ttl": "30s", "owner": "worker 7", "wait": "10s"})))]
#[serde(deny_unknown_fields)]
pub struct LockRequest {
    /// Create a lease with this time to live, at least `1s`, and hold the lock with it. The client
    /// has to keep that lease alive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(value_type = Option<String>))]
    pub ttl: Option<DurationText>,
    /// Hold the lock under this existing lease.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<u64>,
    /// A human-readable description of the holder; at most 1024 bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// How long to wait in the queue if another client holds the lock; at most
    /// `limits.max_timeout`. Absent: do not wait.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(value_type = Option<String>))]
    pub wait: Option<DurationText>,
    /// Stay in the queue when this request ends without the lock. Requires `lease` and `wait`. After
    /// `wait` or `limits.max_timeout`, whichever is shorter, the response is 409 `still-queued`:
    /// repeat the request on any node to continue. To leave the queue, repeat it without this field
    /// or revoke the lease.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stay_queued: bool,
    /// Take the name as a prefix, and lock the first key with it that nobody has locked. It needs the
    /// permissions `read` and `lock` on the whole prefix.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub any: bool,
    /// The client intends to renew the lease. A caller without the permission `lease` then gets 403, instead of a
    /// lock that it cannot keep.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub will_renew: bool,
}
