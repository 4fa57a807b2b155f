//! Errors with the codes and texts of etcd, because its clients compare both.
//!
//! Each error has an [`ApiError`] as its cause. The request layer counts and audits the cause, and
//! then has the status written for gRPC or for the gateway.

use std::borrow::Cow;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde_json::json;

use api::answers::Problem;
use etcd_proto::Malformed;
use mmapd_http::grpc::{GRPC, GRPC_STATUS};
use mmapd_http::request::layer::NoCredentials;
use mmapd_http::request::problem::ToProblem;
use service::ApiError;

pub(super) type Result<T> = std::result::Result<T, Error>;

pub(super) const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// mmapd's own error detail, where etcd's fixed message says less.
const DETAIL: HeaderName = HeaderName::from_static("mmapd-detail");
/// Clients limit the size of headers, and a text may quote a long key.
const TEXT_MAX: usize = 512;

/// gRPC status codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Code {
    Unknown = 2,
    InvalidArgument = 3,
    NotFound = 5,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    OutOfRange = 11,
    Unimplemented = 12,
    Unavailable = 14,
    DataLoss = 15,
    Unauthenticated = 16,
}

impl Code {
    /// The HTTP status in the JSON gateway.
    fn http(self) -> StatusCode {
        match self {
            Self::Unknown | Self::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
            Self::InvalidArgument | Self::OutOfRange => StatusCode::BAD_REQUEST,
            Self::NotFound => StatusCode::NOT_FOUND,
            Self::PermissionDenied => StatusCode::FORBIDDEN,
            Self::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
            Self::FailedPrecondition => StatusCode::PRECONDITION_FAILED,
            Self::Unimplemented => StatusCode::NOT_IMPLEMENTED,
            Self::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Self::Unauthenticated => StatusCode::UNAUTHORIZED,
        }
    }
}

/// What a client of etcd learns about an error.
#[derive(Clone, Debug)]
pub(super) struct Status(pub(super) Code, pub(super) Cow<'static, str>);

macro_rules! statuses {
    ($($name:ident: $code:ident $text:literal,)*) => {
        $(pub(super) const $name: Status = Status(Code::$code, Cow::Borrowed($text));)*
    };
}

statuses! {
    NO_KEY_GIVEN: InvalidArgument "etcdserver: key is not provided",
    KEY_NOT_FOUND: InvalidArgument "etcdserver: key not found",
    VALUE_GIVEN: InvalidArgument "etcdserver: value is provided",
    LEASE_GIVEN: InvalidArgument "etcdserver: lease is provided",
    TOO_MANY_OPS: InvalidArgument "etcdserver: too many operations in txn request",
    DUPLICATE_KEY: InvalidArgument "etcdserver: duplicate key given in txn request",
    TOO_LARGE: InvalidArgument "etcdserver: request is too large",
    COMPACTED: OutOfRange "etcdserver: mvcc: required revision has been compacted",
    FUTURE: OutOfRange "etcdserver: mvcc: required revision is a future revision",
    NO_SPACE: ResourceExhausted "etcdserver: mvcc: database space exceeded",
    TOO_MANY_REQUESTS: ResourceExhausted "etcdserver: too many requests",
    LEASE_NOT_FOUND: NotFound "etcdserver: requested lease not found",
    LEASE_EXISTS: FailedPrecondition "etcdserver: lease already exists",
    TTL_TOO_LARGE: OutOfRange "etcdserver: too large lease TTL",
    MEMBER_NOT_FOUND: NotFound "etcdserver: member not found",
    BAD_URLS: InvalidArgument "etcdserver: given member URLs are invalid",
    URL_EXISTS: FailedPrecondition "etcdserver: Peer URLs already exists",
    TOO_FEW_MEMBERS: FailedPrecondition
        "etcdserver: re-configuration failed due to not enough started members",
    NOT_A_LEARNER: FailedPrecondition "etcdserver: can only promote a learner member",
    LEARNER_BEHIND: FailedPrecondition
        "etcdserver: can only promote a learner member which is in sync with leader",
    BAD_TRANSFEREE: FailedPrecondition "etcdserver: bad leader transferee",
    AUTH_FAILED: InvalidArgument "etcdserver: authentication failed, invalid user ID or password",
    AUTH_OFF: FailedPrecondition "etcdserver: authentication is not enabled",
    BAD_TOKEN: Unauthenticated "etcdserver: invalid auth token",
    NO_USER: InvalidArgument "etcdserver: user name is empty",
    DENIED: PermissionDenied "etcdserver: permission denied",
    NO_LEADER: Unavailable "etcdserver: no leader",
    STOPPED: Unavailable "etcdserver: server stopped",
    TIMED_OUT: Unavailable "etcdserver: request timed out",
    CORRUPT: DataLoss "etcdserver: corrupt cluster",
    SESSION_EXPIRED: Unknown "mutex: session is expired",
    NOT_ELECTED: Unknown "election: not leader",
    NOBODY_ELECTED: Unknown "election: no leader",
    NO_LEADER_KEY: Unknown "\"leader\" field must be provided",
}

impl Status {
    /// An error that etcd has no text for.
    pub(super) fn own(code: Code, why: &str) -> Self {
        Self(code, format!("mmapd: {why}").into())
    }

    fn of(error: &ApiError) -> Self {
        use ApiError as E;
        let own = |code| Self::own(code, &error.detail());
        match error {
            E::Unauthenticated | E::InvalidJwt(_) => BAD_TOKEN,
            E::Forbidden(_) | E::FromPage(_) => DENIED,
            E::NoKey => KEY_NOT_FOUND,
            E::NoLease(_) => LEASE_NOT_FOUND,
            E::LeaseExists(_) => LEASE_EXISTS,
            E::KeyTooLarge { .. }
            | E::HeadTooLarge { .. }
            | E::TooManyHeaders { .. }
            | E::TooLarge { .. } => TOO_LARGE,
            E::Compacted(_) => COMPACTED,
            E::Overloaded | E::TooManyWatches | E::TooManyBytes { .. } => TOO_MANY_REQUESTS,
            E::NoLeader(_) | E::AccountsBehind | E::NoCluster(_) => NO_LEADER,
            E::Draining(_) | E::KeyPending(_) => STOPPED,
            E::OutcomeUnknown(_)
            | E::OutOfTime
            | E::Postponed
            | E::NotTransferred(_)
            | E::NotAdded(_) => TIMED_OUT,
            E::QuotaExceeded { .. } | E::NoSpace(_) => NO_SPACE,
            E::OverQuota(_) => own(Code::ResourceExhausted),
            E::Damaged(_) => CORRUPT,
            E::NotFound(_) | E::NoHistory(_) | E::NoRoute(_) => own(Code::NotFound),
            E::Conflict(_) | E::StillQueued | E::Unprocessable(_) | E::Beyond { .. } => {
                own(Code::FailedPrecondition)
            }
            E::Rebuilding | E::NotAudited(_) => own(Code::Unavailable),
            E::BadRequest(_)
            | E::MethodNotAllowed
            | E::TooSlow
            | E::PreconditionFailed { .. }
            | E::Bound(_)
            | E::Fenced(_)
            | E::OtherCluster(_)
            | E::SupersededCluster
            | E::UnsupportedType { .. }
            | E::Encoded
            | E::Misdirected(_)
            | E::NotSatisfiable { .. } => own(Code::InvalidArgument),
        }
    }

    /// Takes the status that a handler chose. The request layer's own rejections have none.
    fn take(error: &ApiError, response: &mut Response) -> Self {
        response.headers_mut().remove(header::CONTENT_LENGTH);
        response.extensions_mut().remove().unwrap_or_else(|| Self::of(error))
    }

    fn trailers(&self, detail: &str) -> HeaderMap {
        let message = (HeaderName::from_static("grpc-message"), escaped(&self.1));
        [(GRPC_STATUS, (self.0 as u16).into()), message]
            .into_iter()
            .chain(self.detail_header(detail))
            .collect()
    }

    fn detail_header(&self, detail: &str) -> Option<(HeaderName, HeaderValue)> {
        (!self.1.ends_with(detail)).then(|| (DETAIL, escaped(detail)))
    }
}

#[derive(Debug)]
pub(super) struct Error {
    pub(super) status: Status,
    pub(super) cause: Box<ApiError>,
}

impl<E: Into<ApiError>> From<E> for Error {
    fn from(error: E) -> Self {
        let cause = Box::new(error.into());
        Self { status: Status::of(&cause), cause }
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        Self::from(ApiError::Unprocessable(status.1.to_string())).with_status(status)
    }
}

impl Error {
    pub(super) fn malformed(why: Malformed) -> Self {
        let error = Self::from(ApiError::BadRequest(format!("the request is invalid: {why}")));
        match why {
            Malformed::Invalid(_) => error,
            Malformed::TooManyParts => error.with_status(TOO_MANY_OPS),
            Malformed::TooLarge => error.with_status(TOO_LARGE),
            Malformed::Compressed => error.with_code(Code::Unimplemented),
        }
    }

    pub(super) fn with_status(self, status: Status) -> Self {
        Self { status, ..self }
    }

    pub(super) fn with_code(self, code: Code) -> Self {
        Self { status: Status::own(code, &self.cause.detail()), ..self }
    }

    /// The trailers of a gRPC response.
    pub(super) fn trailers(&self) -> HeaderMap {
        self.status.trailers(&self.cause.detail())
    }

    /// The final line of a failed gateway stream.
    pub(super) fn last_line(&self) -> Bytes {
        let (Status(code, text), http) = (&self.status, self.status.0.http());
        let error = json!({
            "grpc_code": *code as u16, "message": text,
            "http_code": http.as_u16(), "http_status": http.canonical_reason(),
        });
        format!("{}\n", json!({"error": error})).into()
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let mut response = self.cause.status().0.into_response();
        response.extensions_mut().insert(*self.cause);
        response.extensions_mut().insert(self.status);
        response
    }
}

/// Writes an error as a trailers-only gRPC response.
pub(super) fn write_grpc(error: &ApiError, problem: &Problem, response: &mut Response) {
    let mut status = Status::take(error, response);
    // After `BAD_TOKEN`, etcd's client would ask for a new token and retry, a hundred times.
    if status.0 == Code::Unauthenticated
        && let Some(NoCredentials { has_certificate }) = response.extensions().get()
    {
        status = if *has_certificate { DENIED } else { NO_USER };
    }
    // etcd's client retries no write after a status, but gRPC itself repeats a refused stream on another node.
    if *error == ApiError::shutting_down() {
        response.extensions_mut().insert(mmapd_http::connection::RefusedStream);
    }
    let trailers = status.trailers(&problem.detail);
    *response.status_mut() = StatusCode::OK;
    response.headers_mut().extend(trailers);
    response.headers_mut().insert(header::CONTENT_TYPE, GRPC);
}

/// Writes a rejection as the gateway does.
pub(super) fn write_json(error: &ApiError, problem: &Problem, response: &mut Response) {
    let status = Status::take(error, response);
    let Status(code, text) = &status;
    let body = json!({"error": text, "message": text, "code": *code as u16});
    *response.status_mut() = code.http();
    *response.body_mut() = Body::from(body.to_string());
    response.headers_mut().extend(status.detail_header(&problem.detail));
    response.headers_mut().insert(header::CONTENT_TYPE, JSON);
}

/// A text in a header, with the percent-encoding of gRPC.
fn escaped(text: &str) -> HeaderValue {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
    let text = text[..text.floor_char_boundary(TEXT_MAX)].trim();
    HeaderValue::try_from(utf8_percent_encode(text, ESCAPED).to_string()).expect("visible ASCII")
}
