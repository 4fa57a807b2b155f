//! Why a request failed. `request/problem.rs` in `crates/http` maps each error to a REST response,
//! and `error.rs` in `crates/etcd-api` to etcd's status. Neither has a wildcard arm, so a new error does not
//! compile until both APIs handle it.

use bytes::Bytes;

use super::history_start::HistoryStart;
use super::quota_error::Exceeded;
use api::answers::Outcome;
use credentials::auth::jwt::JwtError;
use replica::node::{PeerError, ReadError, Unavailable, WriteError};
use state::{Applied, CounterFault, DELETE_MAX, Stopped, WHOLE_MAX};
use store::StoreError;

/// Every reason to reject a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ApiError {
    /// The request is malformed or has an unknown parameter.
    BadRequest(String),
    /// The credentials are missing, unknown or expired.
    Unauthenticated,
    /// A JWT has failed this check.
    InvalidJwt(JwtError),
    /// A JWT's signing key has not been fetched yet. Anyone can cause this, so it is no server error.
    KeyPending(String),
    /// The caller lacks a permission, which the text names.
    Forbidden(String),
    /// A browser sent the request for a page that may not do this, for the given reason.
    FromPage(String),
    /// There is no such member or lock.
    NotFound(String),
    NoRoute(String),
    NoKey,
    NoLease(u64),
    LeaseExists(u64),
    /// The route exists, the method does not.
    MethodNotAllowed,
    /// The body took too long to arrive.
    TooSlow,
    /// A condition did not hold.
    PreconditionFailed {
        /// The key's tag; `None`: there is no such key.
        current: Option<u64>,
        /// `If-Match` has a weak tag, which cannot match.
        has_weak_tag: bool,
    },
    /// An increment would take a counter beyond its `min` or `max`.
    Bound(Box<FailedBound>),
    /// The lock that the fence names is not held with its token.
    Fenced(String),
    /// The request is for the cluster with this ID, from which this one was not restored.
    OtherCluster(String),
    /// The client has seen a cluster that was restored from this one.
    SupersededCluster,
    /// A key over the limit.
    KeyTooLarge {
        limit: u64,
        actual: u64,
    },
    /// A first line and headers over the limit.
    HeadTooLarge {
        limit: u64,
        actual: u64,
    },
    TooManyHeaders {
        limit: u64,
    },
    /// A value or body over the limit.
    TooLarge {
        limit: u64,
        /// Bytes given, as far as is known.
        actual: Option<u64>,
    },
    /// The body must have another type.
    UnsupportedType {
        /// The type it must have.
        wanted: &'static str,
        /// The header that names it.
        header: &'static str,
    },
    /// The body is compressed, or changed in another way that `Content-Encoding` names.
    Encoded,
    /// The request was meant for another cluster or node.
    Misdirected(String),
    /// The request is well-formed, but asks for something impossible.
    Unprocessable(String),
    /// The request is well-formed, but exceeds a limit.
    Beyond {
        what: &'static str,
        limit: u64,
        /// How much the request has, at least.
        actual: u64,
    },
    /// The request asks for a revision that is compacted.
    Compacted(HistoryStart),
    /// The key does not exist, and the history has no change of it.
    NoHistory(HistoryStart),
    /// The value is too short for the requested range.
    NotSatisfiable {
        size: u64,
    },
    /// Too many requests in flight.
    Overloaded,
    TooManyWatches,
    /// Too many bytes of bodies and responses in flight.
    TooManyBytes {
        limit: u64,
        /// Bytes there would be with this request.
        actual: u64,
    },
    /// A long read did not finish in the time of its request.
    OutOfTime,
    /// A write waited for unfinished deletions until its timeout.
    Postponed,
    NoLeader(&'static str),
    /// The caller's credentials can be neither confirmed nor rejected.
    AccountsBehind,
    /// This node has no cluster yet.
    NoCluster(String),
    /// The leadership did not move in time.
    NotTransferred(String),
    /// The leader cannot add a member yet. Unlike `Draining`, no other node would do better.
    NotAdded(String),
    /// This node is shutting down, or not ready.
    Draining(String),
    /// A write was proposed, but not confirmed in time.
    OutcomeUnknown(&'static str),
    /// The quota of a prefix or owner is used up.
    OverQuota(Box<Exceeded>),
    /// The database is full.
    QuotaExceeded {
        limit: u64,
        actual: u64,
    },
    NoSpace(&'static str),
    /// Another operation is running or an object exists that excludes this.
    Conflict(String),
    /// The wait for a lock is over, and the caller keeps its place in the queue.
    StillQueued,
    /// A page of the database is corrupt.
    Damaged(String),
    /// This node is rebuilding its database.
    Rebuilding,
    /// The change could not be written to the audit log, which the settings require.
    NotAudited(String),
}

/// The counter of a failed increment, as it stays.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedBound {
    pub key: Bytes,
    pub value: i64,
    /// 0: the key has no TTL.
    pub ttl_ms: u64,
}

impl ApiError {
    /// The result of a write does not fit its command.
    pub const NOT_UNDERSTOOD: Self =
        Self::OutcomeUnknown("the leader runs another version and did not understand the command");

    pub const NOT_INITIALIZED: Self =
        Self::NoLeader("this node has not received the cluster's state yet");

    pub fn shutting_down() -> Self {
        Self::Draining("this node is shutting down".into())
    }

    /// The stable name of the error, in problem documents and in the audit log.
    pub fn code(&self) -> &'static str {
        match self {
            Self::BadRequest(_) => "bad-request",
            Self::Unauthenticated | Self::InvalidJwt(_) => "unauthenticated",
            Self::Forbidden(_) | Self::FromPage(_) => "forbidden",
            Self::NotFound(_)
            | Self::NoRoute(_)
            | Self::NoKey
            | Self::NoHistory(_)
            | Self::NoLease(_) => "not-found",
            Self::MethodNotAllowed => "method-not-allowed",
            Self::TooSlow => "request-timeout",
            Self::PreconditionFailed { .. } | Self::Fenced(_) | Self::Bound(_) => {
                "precondition-failed"
            }
            Self::OtherCluster(_) => "other-cluster",
            Self::SupersededCluster => "superseded-cluster",
            Self::KeyTooLarge { .. }
            | Self::HeadTooLarge { .. }
            | Self::TooManyHeaders { .. }
            | Self::TooLarge { .. } => "too-large",
            Self::UnsupportedType { .. } | Self::Encoded => "unsupported-media-type",
            Self::Misdirected(_) => "misdirected",
            Self::Unprocessable(_) | Self::Beyond { .. } => "unprocessable",
            Self::Compacted(_) => "compacted",
            Self::NotSatisfiable { .. } => "range-not-satisfiable",
            Self::Overloaded
            | Self::TooManyWatches
            | Self::TooManyBytes { .. }
            | Self::KeyPending(_) => "overloaded",
            Self::OutOfTime | Self::Postponed | Self::NotAdded(_) => "out-of-time",
            Self::NoLeader(_) | Self::AccountsBehind | Self::NoCluster(_) => "no-leader",
            Self::NotTransferred(_) => "not-transferred",
            Self::Draining(_) => "draining",
            Self::OutcomeUnknown(_) => "outcome-unknown",
            Self::QuotaExceeded { .. } => "quota-exceeded",
            Self::OverQuota(over) if over.is_rate() => "rate-limited",
            Self::OverQuota(_) => "over-quota",
            Self::NoSpace(_) => "no-space",
            Self::Conflict(_) | Self::LeaseExists(_) => "conflict",
            Self::StillQueued => "still-queued",
            Self::Damaged(_) => "damaged",
            Self::Rebuilding => "rebuilding",
            Self::NotAudited(_) => "not-audited",
        }
    }

    /// Whether a write that failed with this error may have been applied.
    pub fn outcome(&self) -> Outcome {
        if matches!(self, Self::OutcomeUnknown(_)) { Outcome::Unknown } else { Outcome::NotApplied }
    }

    pub fn detail(&self) -> String {
        match self {
            Self::NoKey => "there is no such key".into(),
            Self::NoLease(id) => format!("there is no lease {id}"),
            Self::LeaseExists(id) => format!("lease {id} already exists"),
            Self::BadRequest(detail)
            | Self::NotFound(detail)
            | Self::NoRoute(detail)
            | Self::Misdirected(detail)
            | Self::Unprocessable(detail)
            | Self::NotTransferred(detail)
            | Self::NotAdded(detail)
            | Self::NoCluster(detail)
            | Self::Draining(detail)
            | Self::KeyPending(detail)
            | Self::Conflict(detail)
            | Self::Fenced(detail)
            | Self::Forbidden(detail)
            | Self::FromPage(detail)
            | Self::Damaged(detail) => detail.clone(),
            Self::Bound(failed) => format!(
                "counter \"{}\" is at {}, and the increment would pass its bound",
                failed.key.escape_ascii(),
                failed.value
            ),
            Self::OverQuota(over) => over.detail.clone(),
            Self::NotAudited(why) => {
                format!("this node rejects changes while it cannot write its audit log: {why}")
            }
            Self::InvalidJwt(error) => error.message().into(),
            Self::Unauthenticated => {
                "send a valid token that has not expired: Authorization: Bearer TOKEN".into()
            }
            Self::MethodNotAllowed => {
                "this route does not support the method; see the Allow header".into()
            }
            Self::StillQueued => {
                "the lock is still held; repeat the request to keep waiting".into()
            }
            Self::OtherCluster(id) => format!(
                "the request's revision, lease or fence came from cluster {id}, but this node \
                 belongs to an unrelated cluster"
            ),
            Self::SupersededCluster => "the client has used a cluster that was restored from this \
                                        one; correct its endpoints, or restart it to go back"
                .into(),
            Self::AccountsBehind => {
                "this node could not confirm the credentials in time; try another node".into()
            }
            Self::TooSlow => "the body did not arrive in time".into(),
            Self::PreconditionFailed { current: Some(revision), has_weak_tag: false } => {
                format!("the key is at revision {revision}")
            }
            Self::PreconditionFailed { current: Some(revision), has_weak_tag: true } => format!(
                "the key is at revision {revision}, and a weak ETag never matches in If-Match; \
                 remove its prefix W/, which proxies add when they compress a response"
            ),
            Self::PreconditionFailed { current: None, .. } => "there is no such key".into(),
            Self::KeyTooLarge { limit, actual } => {
                format!("the key exceeds the limit of {limit} bytes: it has {actual}")
            }
            Self::HeadTooLarge { limit, .. } => {
                format!("the request line and the headers may have at most {limit} bytes")
            }
            Self::TooManyHeaders { limit } => format!("a request may have at most {limit} headers"),
            Self::TooLarge { limit, .. } => format!("the body may have at most {limit} bytes"),
            Self::UnsupportedType { wanted, .. } => format!("the body must be {wanted}"),
            Self::Encoded => {
                "Content-Encoding is not supported; send the body without compression".into()
            }
            Self::Rebuilding => "this node's database was corrupt and is being rebuilt".into(),
            Self::Beyond { what, limit, actual } => {
                format!("{what}: the limit is {limit}, got {actual}")
            }
            Self::Compacted(start) => start.to_string(),
            Self::NoHistory(HistoryStart { revision: 0, .. }) => {
                "the key does not exist and has no history".into()
            }
            Self::NoHistory(start) => format!(
                "the key does not exist, and any changes of it are older than the history: {start}"
            ),
            Self::NotSatisfiable { size } => format!("the value has {size} bytes"),
            Self::Overloaded => {
                "too many requests are in flight: the caller has used its share of this node, or the \
                 leader is slow".into()
            }
            Self::TooManyWatches => {
                "too many watches: the caller has used its share of limits.watches".into()
            }
            Self::TooManyBytes { .. } => {
                "too many request and response bytes are in flight: the caller has used its \
                 share of this node"
                    .into()
            }
            Self::OutOfTime => {
                "the read did not finish in time: give a longer timeout, or read a smaller range"
                    .into()
            }
            Self::Postponed => "the request would step over too many deleted keys that are still \
                                being removed: retry it, or give a longer timeout"
                .into(),
            Self::NoLeader(detail)
            | Self::OutcomeUnknown(detail)
            | Self::NoSpace(detail) => (*detail).into(),
            Self::QuotaExceeded { limit: 0, .. } => {
                "the quota is 0, as during an operator's alarm: see `etcdctl alarm list`".into()
            }
            Self::QuotaExceeded { limit, actual } => {
                format!("the database uses {actual} of {limit} bytes; reads and deletes still work")
            }
        }
    }

    /// Whether the same request may succeed later without a change.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Overloaded
            | Self::TooManyWatches
            | Self::TooManyBytes { .. }
            | Self::NoLeader(_)
            | Self::AccountsBehind
            | Self::NoCluster(_)
            | Self::NotTransferred(_)
            | Self::NotAdded(_)
            | Self::Draining(_)
            | Self::KeyPending(_)
            | Self::Rebuilding
            | Self::Postponed
            | Self::NotAudited(_) => true,
            Self::OverQuota(over) => over.retry_after.is_some(),
            Self::BadRequest(_)
            | Self::Unauthenticated
            | Self::InvalidJwt(_)
            | Self::Forbidden(_)
            | Self::FromPage(_)
            | Self::NotFound(_)
            | Self::NoRoute(_)
            | Self::OtherCluster(_)
            | Self::SupersededCluster
            | Self::NoKey
            | Self::NoLease(_)
            | Self::LeaseExists(_)
            | Self::MethodNotAllowed
            | Self::TooSlow
            | Self::PreconditionFailed { .. }
            | Self::Bound(_)
            | Self::Fenced(_)
            | Self::KeyTooLarge { .. }
            | Self::HeadTooLarge { .. }
            | Self::TooManyHeaders { .. }
            | Self::TooLarge { .. }
            | Self::UnsupportedType { .. }
            | Self::Encoded
            | Self::Misdirected(_)
            | Self::Unprocessable(_)
            | Self::Beyond { .. }
            | Self::Compacted(_)
            | Self::NoHistory(_)
            | Self::NotSatisfiable { .. }
            | Self::OutOfTime
            | Self::OutcomeUnknown(_)
            | Self::QuotaExceeded { .. }
            | Self::NoSpace(_)
            | Self::Conflict(_)
            | Self::StillQueued
            | Self::Damaged(_) => false,
        }
    }

    /// The error for a command that was applied without succeeding.
    pub fn of(applied: Applied) -> Self {
        match applied {
            Applied::ConditionFailed { current } => {
                Self::PreconditionFailed { current, has_weak_tag: false }
            }
            Applied::NoKey => Self::NoKey,
            Applied::NotIncremented { key, fault } => {
                let why = match fault {
                    CounterFault::Bound { value, ttl_ms } => {
                        return Self::Bound(Box::new(FailedBound { key, value, ttl_ms }));
                    }
                    CounterFault::NotInteger => "its value is not a decimal integer",
                    CounterFault::Overflow => "it would overflow a signed 64-bit integer",
                };
                Self::Unprocessable(format!("cannot increment \"{}\": {why}", key.escape_ascii()))
            }
            Applied::OverQuota(over) => Exceeded::storage(*over),
            Applied::OverAllowance { limit, actual } => Exceeded::leases(limit, actual),
            Applied::NoLease { id } => Self::NoLease(id),
            Applied::NoLock => Self::NotFound(
                "no client holds or awaits this lock with that token or ticket".into(),
            ),
            Applied::LeaseExists { id } => Self::LeaseExists(id),
            Applied::Held { token } => {
                Self::Conflict(format!("another client holds this lock, with token {token}"))
            }
            Applied::NoFreeKey => Self::Conflict(
                "no key with this prefix is free: there is none, or all are locked".into(),
            ),
            Applied::HeldByEtcd => Self::Conflict("an etcd client holds this lock".into()),
            Applied::Excluded { name } => Self::Conflict(format!(
                "an mmapd client holds the lock \"{}\"; retry later, or give that client the \
                 `etcd` option, so that each waits for the other",
                name.escape_ascii()
            )),
            Applied::Fenced { current: Some(token) } => {
                Self::Fenced(format!("the lock is held with token {token}"))
            }
            Applied::Fenced { current: None } => Self::Fenced("the lock is not held".into()),
            Applied::OtherRequest => Self::Unprocessable(
                "this Idempotency-Key was used for another request before".into(),
            ),
            Applied::TooMany { actual } => {
                Self::Beyond { what: "keys to delete at once", limit: DELETE_MAX, actual }
            }
            Applied::TooLarge => Self::Unprocessable(format!(
                "a transaction that writes can read {DELETE_MAX} keys, and return or keep \
                 {WHOLE_MAX} bytes: use smaller ranges"
            )),
            Applied::AccountsChanged { .. } => Self::AccountsBehind,
            Applied::Postponed => Self::Postponed,
            Applied::Replayed(first) | Applied::WithoutValues(first) => Self::of(*first),
            Applied::Unknown
            | Applied::Put(_)
            | Applied::Deleted { .. }
            | Applied::Touched { .. }
            | Applied::Granted(_)
            | Applied::KeptAlive { .. }
            | Applied::Revoked { .. }
            | Applied::Locked { .. }
            | Applied::LockedAny { .. }
            | Applied::LineServed
            | Applied::Unlocked { .. }
            | Applied::Txn { .. }
            | Applied::Batch { .. }
            | Applied::Cataloged { .. }
            | Applied::Alarmed { .. }
            | Applied::QuotaSet { .. }
            | Applied::Swept { .. } => Self::NOT_UNDERSTOOD,
        }
    }
}

/// For reads whose only limit is their timeout.
impl From<Stopped> for ApiError {
    fn from(stopped: Stopped) -> Self {
        match stopped {
            Stopped::TooCostly => Self::OutOfTime,
            Stopped::Store(error) => error.into(),
        }
    }
}

impl From<WriteError> for ApiError {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::NoLeader | WriteError::NotLeader(_) => {
                Self::NoLeader("no leader could be reached in time")
            }
            WriteError::Draining => Self::shutting_down(),
            WriteError::Unavailable(why) => why.into(),
            WriteError::Overloaded => Self::Overloaded,
            WriteError::QuotaExceeded { limit, actual } => Self::QuotaExceeded { limit, actual },
            WriteError::NoSpace => Self::NoSpace("the disk is full; reads still work"),
            WriteError::Unknown(why) => Self::OutcomeUnknown(why),
        }
    }
}

impl From<ReadError> for ApiError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::NoLeader => Self::NoLeader("no leader could be reached in time"),
            ReadError::Draining => Self::shutting_down(),
            ReadError::Unavailable(why) => why.into(),
            ReadError::Overloaded => Self::Overloaded,
            ReadError::Rebuilding => Self::Rebuilding,
            ReadError::Corrupt(why) => Self::Damaged(why),
            ReadError::TimedOut => Self::NoLeader(
                "the leader could not confirm the read in time, or this node is behind",
            ),
        }
    }
}

impl From<Unavailable> for ApiError {
    fn from(why: Unavailable) -> Self {
        if why == Unavailable::WitnessFailing {
            // No other node could do better, as without a quorum.
            return Self::NoLeader(Unavailable::WITNESS_FAILING);
        }
        Self::Draining(why.to_string())
    }
}

impl From<StoreError> for ApiError {
    fn from(error: StoreError) -> Self {
        Self::Damaged(error.to_string())
    }
}

impl From<PeerError> for ApiError {
    fn from(error: PeerError) -> Self {
        match error {
            PeerError::Misdirected(why) => Self::Misdirected(why),
            PeerError::Malformed(why) => Self::BadRequest(why),
            PeerError::Damaged(why) => Self::Unprocessable(why),
            PeerError::NoSpace => Self::NoSpace("the disk has no space for the snapshot"),
            PeerError::Duplicate(_) => Self::Conflict(error.to_string()),
            PeerError::Unavailable(why) => Self::Draining(why),
        }
    }
}
