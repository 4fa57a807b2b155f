//! The one table that maps errors to responses (RFC 9457).
//!
//! An error becomes a response without a body, with its [`Problem`] as an extension. The outermost
//! layer writes the body, because only that layer knows the request id.

use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};

use crate::node::{PeerError, ReadError, Unavailable, WriteError};
use api::answers::{Outcome, Problem};
use state::{Applied, DELETE_MAX, Gone, Stopped, WHOLE_MAX};
use store::StoreError;

/// Every reason to refuse a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ApiError {
    /// The request is malformed or has an unknown parameter.
    BadRequest(String),
    /// The credentials are missing, unknown or expired.
    Unauthenticated,
    /// The caller lacks this permission.
    Forbidden(&'static str),
    /// A browser sent the request for a page that may not do this, for the given reason.
    FromPage(&'static str),
    /// There is no such key or route.
    NotFound(String),
    /// The route exists, the method does not.
    MethodNotAllowed,
    /// The body took too long to arrive.
    TooSlow,
    /// A condition did not hold.
    PreconditionFailed {
        /// The key's tag; `None`: there is no such key.
        current: Option<u64>,
    },
    /// The lock that the fence names is not held with its token.
    Fenced(String),
    /// A key over the limit.
    KeyTooLarge {
        /// Bytes allowed.
        limit: u64,
        /// Bytes given.
        actual: u64,
    },
    /// A first line and headers over the limit.
    HeadTooLarge {
        /// Bytes allowed.
        limit: u64,
        /// Bytes given.
        actual: u64,
    },
    /// More headers than allowed.
    TooManyHeaders {
        /// How many are allowed.
        limit: u64,
    },
    /// A value or body over the limit.
    TooLarge {
        /// Bytes allowed.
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
        /// What is limited.
        what: &'static str,
        /// How much is allowed.
        limit: u64,
        /// How much the request has, at least.
        actual: u64,
    },
    /// The request asks for a revision that is compacted.
    Compacted {
        /// The oldest revision that is still known.
        oldest: u64,
    },
    /// The value is too short for the requested range.
    NotSatisfiable {
        /// Bytes of the value.
        size: u64,
    },
    /// Too many requests in flight.
    Overloaded,
    /// Too many watches are open.
    TooManyWatches,
    /// Too many bytes of bodies and answers in flight.
    TooManyBytes {
        /// Bytes allowed.
        limit: u64,
        /// Bytes there would be with this request.
        actual: u64,
    },
    /// A long read did not finish in the time of its request.
    OutOfTime,
    /// A write waited for unfinished deletions until its timeout.
    Postponed,
    /// There is no leader.
    NoLeader(&'static str),
    /// This node has no cluster yet.
    NoCluster(String),
    /// The leadership did not move in time.
    NotTransferred(String),
    /// This node is shutting down, or not ready.
    Draining(String),
    /// A write was proposed, but not confirmed in time.
    OutcomeUnknown(&'static str),
    /// The database is full.
    QuotaExceeded {
        /// Bytes allowed.
        limit: u64,
        /// Bytes used.
        actual: u64,
    },
    /// The disk is full.
    NoSpace(&'static str),
    /// Another operation is running or an object exists that excludes this.
    Conflict(String),
    /// A page of the database is damaged.
    Damaged(String),
    /// This node is rebuilding its database.
    Rebuilding,
    /// The change could not be written to the audit log, which the settings require.
    NotAudited(String),
}

/// Says which members do not answer, if that may be why there is no leader.
pub(super) fn name_silent(problem: &mut Problem, silent: &[u64]) {
    if problem.code == "no-leader" && !silent.is_empty() {
        let ids: Vec<String> = silent.iter().map(u64::to_string).collect();
        problem.detail += &format!("; no answer from the members with id {}", ids.join(", "));
    }
}

/// The match arms list status, code and title side by side. There is no wildcard arm, so a new
/// error does not compile until its response is decided.
impl ApiError {
    fn parts(&self) -> (StatusCode, &'static str, &'static str) {
        match self {
            Self::BadRequest(_) => (StatusCode::BAD_REQUEST, "bad-request", "Bad request"),
            Self::Unauthenticated => {
                (StatusCode::UNAUTHORIZED, "unauthenticated", "Not authenticated")
            }
            Self::Forbidden(_) | Self::FromPage(_) => {
                (StatusCode::FORBIDDEN, "forbidden", "Forbidden")
            }
            Self::NotFound(_) => (StatusCode::NOT_FOUND, "not-found", "Not found"),
            Self::MethodNotAllowed => {
                (StatusCode::METHOD_NOT_ALLOWED, "method-not-allowed", "Method not allowed")
            }
            Self::TooSlow => (StatusCode::REQUEST_TIMEOUT, "request-timeout", "Request timeout"),
            Self::PreconditionFailed { .. } => {
                (StatusCode::PRECONDITION_FAILED, "precondition-failed", "Precondition failed")
            }
            Self::Fenced(_) => {
                (StatusCode::PRECONDITION_FAILED, "precondition-failed", "Precondition failed")
            }
            Self::KeyTooLarge { .. } => (StatusCode::URI_TOO_LONG, "too-large", "Key too large"),
            Self::HeadTooLarge { .. } | Self::TooManyHeaders { .. } => {
                (StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, "too-large", "Headers too large")
            }
            Self::TooLarge { .. } => (StatusCode::PAYLOAD_TOO_LARGE, "too-large", "Too large"),
            Self::UnsupportedType { .. } | Self::Encoded => {
                (StatusCode::UNSUPPORTED_MEDIA_TYPE, "unsupported-media-type", "Unsupported type")
            }
            Self::Misdirected(_) => {
                (StatusCode::MISDIRECTED_REQUEST, "misdirected", "Misdirected request")
            }
            Self::Unprocessable(_) => {
                (StatusCode::UNPROCESSABLE_ENTITY, "unprocessable", "Unprocessable")
            }
            Self::Beyond { .. } => {
                (StatusCode::UNPROCESSABLE_ENTITY, "unprocessable", "Unprocessable")
            }
            Self::Compacted { .. } => (StatusCode::GONE, "compacted", "No longer known"),
            Self::NotSatisfiable { .. } => {
                (StatusCode::RANGE_NOT_SATISFIABLE, "range-not-satisfiable", "No such range")
            }
            Self::Overloaded | Self::TooManyWatches | Self::TooManyBytes { .. } => {
                (StatusCode::TOO_MANY_REQUESTS, "overloaded", "Overloaded")
            }
            Self::OutOfTime | Self::Postponed => {
                (StatusCode::SERVICE_UNAVAILABLE, "out-of-time", "Out of time")
            }
            Self::NoLeader(_) | Self::NoCluster(_) => {
                (StatusCode::SERVICE_UNAVAILABLE, "no-leader", "No leader")
            }
            Self::NotTransferred(_) => {
                (StatusCode::SERVICE_UNAVAILABLE, "not-transferred", "Leadership did not move")
            }
            Self::Draining(_) => (StatusCode::SERVICE_UNAVAILABLE, "draining", "Not available"),
            Self::OutcomeUnknown(_) => {
                (StatusCode::GATEWAY_TIMEOUT, "outcome-unknown", "Outcome unknown")
            }
            Self::QuotaExceeded { .. } => {
                (StatusCode::INSUFFICIENT_STORAGE, "quota-exceeded", "Quota exceeded")
            }
            Self::NoSpace(_) => (StatusCode::INSUFFICIENT_STORAGE, "no-space", "No space"),
            Self::Conflict(_) => (StatusCode::CONFLICT, "conflict", "Conflict"),
            Self::Damaged(_) => (StatusCode::INTERNAL_SERVER_ERROR, "damaged", "Damaged data"),
            Self::Rebuilding => (StatusCode::SERVICE_UNAVAILABLE, "rebuilding", "Rebuilding"),
            Self::NotAudited(_) => (StatusCode::SERVICE_UNAVAILABLE, "not-audited", "No audit log"),
        }
    }

    fn detail(&self) -> String {
        match self {
            Self::BadRequest(detail)
            | Self::NotFound(detail)
            | Self::Misdirected(detail)
            | Self::Unprocessable(detail)
            | Self::NotTransferred(detail)
            | Self::NoCluster(detail)
            | Self::Draining(detail)
            | Self::Conflict(detail)
            | Self::Fenced(detail)
            | Self::Damaged(detail) => detail.clone(),
            Self::NotAudited(why) => {
                format!("this node refuses changes while it cannot write its audit log: {why}")
            }
            Self::Unauthenticated => {
                "send a valid token that has not expired: Authorization: Bearer TOKEN".into()
            }
            Self::Forbidden(verb) => format!("this token may not do that: it lacks {verb:?} there"),
            Self::MethodNotAllowed => "this route has other methods; see the Allow header".into(),
            Self::TooSlow => "the body did not arrive in time".into(),
            Self::PreconditionFailed { current: Some(revision) } => {
                format!("the key is at revision {revision}")
            }
            Self::PreconditionFailed { current: None } => "there is no such key".into(),
            Self::KeyTooLarge { limit, actual } => {
                format!("a key has at most {limit} bytes, this one has {actual}")
            }
            Self::HeadTooLarge { limit, .. } => {
                format!("the first line and the headers may have at most {limit} bytes")
            }
            Self::TooManyHeaders { limit } => format!("a request has at most {limit} headers"),
            Self::TooLarge { limit, .. } => format!("the body may have at most {limit} bytes"),
            Self::UnsupportedType { wanted, .. } => format!("the body has to be {wanted}"),
            Self::Encoded => {
                "the body has a Content-Encoding, which would be lost; send it as it is, \
                              without compression"
                    .into()
            }
            Self::Rebuilding => "this node's database was damaged and is being rebuilt".into(),
            Self::Beyond { what, limit, actual } => {
                format!("{what}: at most {limit} are allowed, these are {actual}")
            }
            Self::Compacted { oldest } => {
                format!("the oldest revision that is still known is {oldest}")
            }
            Self::NotSatisfiable { size } => format!("the value has {size} bytes"),
            Self::Overloaded => "too many requests are in flight on this node".into(),
            Self::TooManyWatches => "this node has as many watches as limits.watches allows".into(),
            Self::TooManyBytes { .. } => {
                "too many bytes of bodies and answers are in flight on this node".into()
            }
            Self::OutOfTime => {
                "the read did not finish in time: give a longer timeout, or read a smaller range"
                    .into()
            }
            Self::Postponed => "the request would step over too many deleted keys that are still \
                                being removed: retry it, or give a longer timeout"
                .into(),
            Self::FromPage(detail)
            | Self::NoLeader(detail)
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

    fn numbers(&self) -> (Option<u64>, Option<u64>) {
        match self {
            Self::KeyTooLarge { limit, actual }
            | Self::HeadTooLarge { limit, actual }
            | Self::Beyond { limit, actual, .. }
            | Self::TooManyBytes { limit, actual }
            | Self::QuotaExceeded { limit, actual } => (Some(*limit), Some(*actual)),
            Self::TooLarge { limit, actual } => (Some(*limit), *actual),
            Self::TooManyHeaders { limit } => (Some(*limit), None),
            Self::BadRequest(_)
            | Self::Unauthenticated
            | Self::Forbidden(_)
            | Self::FromPage(_)
            | Self::NotFound(_)
            | Self::MethodNotAllowed
            | Self::TooSlow
            | Self::PreconditionFailed { .. }
            | Self::Fenced(_)
            | Self::UnsupportedType { .. }
            | Self::Encoded
            | Self::Misdirected(_)
            | Self::Unprocessable(_)
            | Self::Compacted { .. }
            | Self::NotSatisfiable { .. }
            | Self::Overloaded
            | Self::TooManyWatches
            | Self::OutOfTime
            | Self::Postponed
            | Self::NoLeader(_)
            | Self::NoCluster(_)
            | Self::NotTransferred(_)
            | Self::Draining(_)
            | Self::OutcomeUnknown(_)
            | Self::NoSpace(_)
            | Self::Conflict(_)
            | Self::Damaged(_)
            | Self::Rebuilding
            | Self::NotAudited(_) => (None, None),
        }
    }
}

impl ApiError {
    /// The header that RFC 9110 (11.6.1, 15.5.17) and RFC 5789 (3.1) require for this refusal.
    fn own_header(&self) -> Option<(HeaderName, HeaderValue)> {
        if matches!(self, Self::Unauthenticated) {
            let scheme = HeaderValue::from_static("Bearer realm=\"mmapd\"");
            return Some((header::WWW_AUTHENTICATE, scheme));
        }
        if let Self::NotSatisfiable { size } = self {
            let size = HeaderValue::try_from(format!("bytes */{size}")).ok()?;
            return Some((header::CONTENT_RANGE, size));
        }
        if matches!(self, Self::Encoded) {
            return Some((header::ACCEPT_ENCODING, HeaderValue::from_static("identity")));
        }
        if let Self::UnsupportedType { wanted, header } = self {
            return Some((HeaderName::from_static(header), HeaderValue::from_static(wanted)));
        }
        None
    }

    /// Whether the rest of the request is not read, so that the connection cannot be reused.
    fn ends_connection(&self) -> bool {
        matches!(
            self,
            Self::TooSlow
                | Self::TooLarge { .. }
                | Self::HeadTooLarge { .. }
                | Self::TooManyHeaders { .. }
        )
    }

    /// Whether the same request may succeed later without a change.
    fn is_retryable(&self) -> bool {
        match self {
            Self::Overloaded
            | Self::TooManyWatches
            | Self::TooManyBytes { .. }
            | Self::NoLeader(_)
            | Self::NoCluster(_)
            | Self::NotTransferred(_)
            | Self::Draining(_)
            | Self::Rebuilding
            | Self::Postponed
            | Self::NotAudited(_) => true,
            Self::BadRequest(_)
            | Self::Unauthenticated
            | Self::Forbidden(_)
            | Self::FromPage(_)
            | Self::NotFound(_)
            | Self::MethodNotAllowed
            | Self::TooSlow
            | Self::PreconditionFailed { .. }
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
            | Self::Compacted { .. }
            | Self::NotSatisfiable { .. }
            | Self::OutOfTime
            | Self::OutcomeUnknown(_)
            | Self::QuotaExceeded { .. }
            | Self::NoSpace(_)
            | Self::Conflict(_)
            | Self::Damaged(_) => false,
        }
    }

    /// The problem document. It can also be written into a response that has begun.
    pub(crate) fn problem(&self, request_id: &str) -> Problem {
        let (status, code, title) = self.parts();
        let (limit, actual) = self.numbers();
        let current = if let Self::PreconditionFailed { current } = self { *current } else { None };
        let current_etag = current.and_then(|it| etag(it).to_str().ok().map(str::to_owned));
        let oldest_revision =
            if let Self::Compacted { oldest } = self { Some(*oldest) } else { None };
        let unknown = matches!(self, Self::OutcomeUnknown(_));
        Problem {
            kind: format!("urn:mmapd:error:{code}"),
            title: title.into(),
            status: status.as_u16(),
            code: code.into(),
            detail: self.detail(),
            outcome: if unknown { Outcome::Unknown } else { Outcome::NotApplied },
            retryable: self.is_retryable(),
            request_id: request_id.to_owned(),
            limit,
            actual,
            current_etag,
            oldest_revision,
        }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let problem = self.problem("");
        let mut response = self.parts().0.into_response();
        if problem.retryable {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        let tag = problem.current_etag.as_ref().and_then(|tag| HeaderValue::try_from(tag).ok());
        if let Some(tag) = tag {
            response.headers_mut().insert(header::ETAG, tag);
        }
        response.headers_mut().extend(self.own_header());
        if self.ends_connection() {
            let close = HeaderValue::from_static("close");
            response.headers_mut().insert(HeaderName::from_static("connection"), close);
        }
        response.extensions_mut().insert(problem);
        response
    }
}

impl ApiError {
    /// The reason why a command was applied, but did not have the expected result.
    pub(crate) fn of(applied: Applied) -> Self {
        match applied {
            Applied::ConditionFailed { current } => Self::PreconditionFailed { current },
            Applied::NoKey => Self::NotFound("there is no such key".into()),
            Applied::NoLease { id } => Self::NotFound(format!("there is no lease {id}")),
            Applied::NoLock => Self::NotFound(
                "no client holds or awaits this lock with that token or ticket".into(),
            ),
            Applied::LeaseExists { id } => Self::Conflict(format!("there is a lease {id} already")),
            Applied::Held { token } => {
                Self::Conflict(format!("somebody holds this lock, with token {token}"))
            }
            Applied::Fenced { current: Some(token) } => {
                Self::Fenced(format!("the lock is held with token {token}"))
            }
            Applied::Fenced { current: None } => Self::Fenced("nobody holds the lock".into()),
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
            | Applied::Unlocked { .. }
            | Applied::Txn { .. }
            | Applied::Batch { .. }
            | Applied::Alarmed { .. }
            | Applied::Tidied { .. } => Self::OutcomeUnknown(
                "the leader runs another version and did not understand the command",
            ),
        }
    }
}

impl From<Gone> for ApiError {
    fn from(gone: Gone) -> Self {
        Self::Compacted { oldest: gone.oldest }
    }
}

/// For reads that only their time limits.
impl From<Stopped> for ApiError {
    fn from(stopped: Stopped) -> Self {
        match stopped {
            Stopped::TooCostly => Self::OutOfTime,
            Stopped::Store(error) => error.into(),
        }
    }
}

/// The `ETag` of a revision.
pub(crate) fn etag(revision: u64) -> HeaderValue {
    super::short_value(format_args!("\"{revision}\""))
}

impl From<WriteError> for ApiError {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::NoLeader => Self::NoLeader("no leader could be reached in time"),
            WriteError::Draining => Self::Draining("this node is shutting down".into()),
            WriteError::Unavailable(why) => why.into(),
            WriteError::Overloaded => Self::Overloaded,
            WriteError::Full { limit, actual } => Self::QuotaExceeded { limit, actual },
            WriteError::NoSpace => Self::NoSpace("the disk is full; reads still work"),
            WriteError::Unknown(why) => Self::OutcomeUnknown(why),
        }
    }
}

impl From<ReadError> for ApiError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::NoLeader => Self::NoLeader("no leader could be reached in time"),
            ReadError::Draining => Self::Draining("this node is shutting down".into()),
            ReadError::Unavailable(why) => why.into(),
            ReadError::Overloaded => Self::Overloaded,
            ReadError::Rebuilding => Self::Rebuilding,
            ReadError::TimedOut => Self::NoLeader("the leader could not confirm the read in time"),
        }
    }
}

/// Checks that the state after `revision` may still be read.
pub(crate) fn check_readable(view: &state::View, revision: u64) -> Result<(), ApiError> {
    let oldest = view.oldest_revision()?;
    if revision < oldest { Err(ApiError::Compacted { oldest }) } else { Ok(()) }
}

impl From<Unavailable> for ApiError {
    fn from(why: Unavailable) -> Self {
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
            PeerError::NoRoom => Self::NoSpace("the disk has no room for the snapshot"),
            PeerError::Unavailable(why) => Self::Draining(why),
        }
    }
}
