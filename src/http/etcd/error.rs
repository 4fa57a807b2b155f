//! Errors with the codes and texts of etcd, because its clients compare both.
//!
//! An error is also a [`Problem`] of this service. The request layer counts and audits that, and
//! then has it written in the form of gRPC or of the gateway.

use std::borrow::Cow;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde_json::json;

use crate::http::request::ApiError;
use crate::http::request::layer::NoCredentials;
use api::answers::Problem;
use etcd::Malformed;
use state::Applied;

pub(super) type Result<T> = std::result::Result<T, Error>;

pub(super) const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");
pub(super) const JSON: HeaderValue = HeaderValue::from_static("application/json");
pub(super) const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
/// The cause in this service's words, where etcd's text says less.
const DETAIL: HeaderName = HeaderName::from_static("mmapd-detail");
/// Clients limit the size of headers, and a text may quote a long key.
const TEXT_MAX: usize = 512;

/// The codes of gRPC.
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
    /// The status of the gateway.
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

    fn of(problem: &Problem) -> Self {
        let own = |code| Self::own(code, &problem.detail);
        match &*problem.code {
            "unauthenticated" => BAD_TOKEN,
            "forbidden" => DENIED,
            "too-large" => TOO_LARGE,
            "compacted" => COMPACTED,
            "overloaded" => TOO_MANY_REQUESTS,
            "no-leader" => NO_LEADER,
            "draining" => STOPPED,
            "outcome-unknown" | "out-of-time" | "not-transferred" => TIMED_OUT,
            "quota-exceeded" | "no-space" => NO_SPACE,
            "damaged" => CORRUPT,
            "not-found" => own(Code::NotFound),
            "conflict" | "unprocessable" => own(Code::FailedPrecondition),
            _ if problem.retryable => own(Code::Unavailable),
            _ => own(Code::InvalidArgument),
        }
    }
}

/// Why a call failed.
#[derive(Debug)]
pub(super) struct Error {
    pub(super) status: Status,
    pub(super) problem: Box<Problem>,
}

impl<E: Into<ApiError>> From<E> for Error {
    fn from(error: E) -> Self {
        Self::of_problem(error.into().problem(""))
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        Self::from(ApiError::Unprocessable(status.1.to_string())).shown_as(status)
    }
}

impl Error {
    pub(super) fn of_problem(problem: Problem) -> Self {
        Self { status: Status::of(&problem), problem: Box::new(problem) }
    }

    /// A command did not have the expected result.
    pub(super) fn of(applied: Applied) -> Self {
        let known = [
            (matches!(applied, Applied::NoKey), KEY_NOT_FOUND),
            (matches!(applied, Applied::NoLease { .. }), LEASE_NOT_FOUND),
            (matches!(applied, Applied::LeaseExists { .. }), LEASE_EXISTS),
        ];
        let error = Self::from(ApiError::of(applied));
        match known.into_iter().find(|(is_it, _)| *is_it) {
            Some((_, status)) => error.shown_as(status),
            None => error,
        }
    }

    pub(super) fn malformed(why: Malformed) -> Self {
        let error = Self::from(ApiError::BadRequest(format!("the request is invalid: {why}")));
        match why {
            Malformed::Invalid(_) => error,
            Malformed::TooManyParts => error.shown_as(TOO_MANY_OPS),
            Malformed::TooLarge => error.shown_as(TOO_LARGE),
            Malformed::Compressed => error.with_code(Code::Unimplemented),
        }
    }

    pub(super) fn shown_as(self, status: Status) -> Self {
        Self { status, ..self }
    }

    pub(super) fn with_code(self, code: Code) -> Self {
        Self { status: Status::own(code, &self.problem.detail), ..self }
    }

    /// The end of a response of gRPC.
    pub(super) fn trailers(&self) -> HeaderMap {
        let Status(code, text) = &self.status;
        let message = (HeaderName::from_static("grpc-message"), escaped(text));
        [(GRPC_STATUS, (*code as u16).into()), message].into_iter().chain(self.detail()).collect()
    }

    /// The end of a stream of the gateway.
    pub(super) fn last_line(&self) -> Bytes {
        let (Status(code, text), http) = (&self.status, self.status.0.http());
        let error = json!({
            "grpc_code": *code as u16, "message": text,
            "http_code": http.as_u16(), "http_status": http.canonical_reason(),
        });
        format!("{}\n", json!({"error": error})).into()
    }

    fn detail(&self) -> Option<(HeaderName, HeaderValue)> {
        let detail = &self.problem.detail;
        (!self.status.1.ends_with(detail)).then(|| (DETAIL, escaped(detail)))
    }

    /// The reverse of `into_response`. The layer's own refusals have no [`Status`].
    fn of_response(problem: Problem, response: &mut Response) -> Self {
        let status = response.extensions_mut().remove().unwrap_or_else(|| Status::of(&problem));
        response.headers_mut().remove(header::CONTENT_LENGTH);
        Self { status, problem: Box::new(problem) }
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.problem.status).unwrap_or(StatusCode::BAD_GATEWAY);
        let mut response = status.into_response();
        response.extensions_mut().insert(*self.problem);
        response.extensions_mut().insert(self.status);
        response
    }
}

/// Writes a refusal as a response of gRPC that has only headers.
pub(super) fn write_grpc(problem: Problem, _: &str, response: &mut Response) {
    let mut error = Error::of_response(problem, response);
    // After `BAD_TOKEN`, etcd's client would ask for a new token and retry, a hundred times.
    if error.status.0 == Code::Unauthenticated
        && response.extensions().get::<NoCredentials>().is_some()
    {
        error = error.shown_as(NO_USER);
    }
    let trailers = error.trailers();
    *response.status_mut() = StatusCode::OK;
    response.headers_mut().extend(trailers);
    response.headers_mut().insert(header::CONTENT_TYPE, GRPC);
}

/// Writes a refusal as the gateway does.
pub(super) fn write_json(problem: Problem, _: &str, response: &mut Response) {
    let error = Error::of_response(problem, response);
    let Status(code, text) = &error.status;
    let body = json!({"error": text, "message": text, "code": *code as u16});
    *response.status_mut() = code.http();
    *response.body_mut() = Body::from(body.to_string());
    response.headers_mut().extend(error.detail());
    response.headers_mut().insert(header::CONTENT_TYPE, JSON);
}

/// A text in a header, with the percent-encoding of gRPC.
fn escaped(text: &str) -> HeaderValue {
    let mut out = String::new();
    for byte in text[..text.floor_char_boundary(TEXT_MAX)].trim().bytes() {
        if matches!(byte, b' '..=b'~') && byte != b'%' {
            out.push(char::from(byte));
        } else {
            out += &format!("%{byte:02X}");
        }
    }
    HeaderValue::try_from(out).expect("visible ASCII")
}
