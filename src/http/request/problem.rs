//! Renders an [`ApiError`] as a problem document (RFC 9457).
//!
//! An error first becomes a response without a body that carries the error as an extension. The
//! request layer writes the body, because only that layer knows the request id and the protocol.

use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};

use crate::service::ApiError;
use api::answers::Problem;

impl ApiError {
    /// The HTTP status and the problem's title.
    pub(crate) fn status(&self) -> (StatusCode, &'static str) {
        match self {
            Self::BadRequest(_) => (StatusCode::BAD_REQUEST, "Bad request"),
            Self::Unauthenticated => (StatusCode::UNAUTHORIZED, "Not authenticated"),
            Self::Forbidden(_) | Self::FromPage(_) => (StatusCode::FORBIDDEN, "Forbidden"),
            Self::NotFound(_) | Self::NoKey | Self::NoLease(_) => {
                (StatusCode::NOT_FOUND, "Not found")
            }
            Self::MethodNotAllowed => (StatusCode::METHOD_NOT_ALLOWED, "Method not allowed"),
            Self::TooSlow => (StatusCode::REQUEST_TIMEOUT, "Request timeout"),
            Self::PreconditionFailed { .. } | Self::Fenced(_) => {
                (StatusCode::PRECONDITION_FAILED, "Precondition failed")
            }
            Self::KeyTooLarge { .. } => (StatusCode::URI_TOO_LONG, "Key too large"),
            Self::HeadTooLarge { .. } | Self::TooManyHeaders { .. } => {
                (StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, "Headers too large")
            }
            Self::TooLarge { .. } => (StatusCode::PAYLOAD_TOO_LARGE, "Too large"),
            Self::UnsupportedType { .. } | Self::Encoded => {
                (StatusCode::UNSUPPORTED_MEDIA_TYPE, "Unsupported type")
            }
            Self::Misdirected(_) => (StatusCode::MISDIRECTED_REQUEST, "Misdirected request"),
            Self::Unprocessable(_) | Self::Beyond { .. } => {
                (StatusCode::UNPROCESSABLE_ENTITY, "Unprocessable")
            }
            Self::Compacted { .. } => (StatusCode::GONE, "No longer known"),
            Self::NotSatisfiable { .. } => (StatusCode::RANGE_NOT_SATISFIABLE, "No such range"),
            Self::Overloaded | Self::TooManyWatches | Self::TooManyBytes { .. } => {
                (StatusCode::TOO_MANY_REQUESTS, "Overloaded")
            }
            Self::OutOfTime | Self::Postponed => (StatusCode::SERVICE_UNAVAILABLE, "Out of time"),
            Self::NoLeader(_) | Self::NoCluster(_) => {
                (StatusCode::SERVICE_UNAVAILABLE, "No leader")
            }
            Self::NotTransferred(_) => (StatusCode::SERVICE_UNAVAILABLE, "Leadership did not move"),
            Self::Draining(_) => (StatusCode::SERVICE_UNAVAILABLE, "Not available"),
            Self::OutcomeUnknown(_) => (StatusCode::GATEWAY_TIMEOUT, "Outcome unknown"),
            Self::QuotaExceeded { .. } => (StatusCode::INSUFFICIENT_STORAGE, "Quota exceeded"),
            Self::OverQuota(over) if over.is_rate() => {
                (StatusCode::TOO_MANY_REQUESTS, "Rate limited")
            }
            // Not 507, which pages operators and makes proxies distrust the node.
            Self::OverQuota(_) => (StatusCode::UNPROCESSABLE_ENTITY, "Over quota"),
            Self::NoSpace(_) => (StatusCode::INSUFFICIENT_STORAGE, "No space"),
            Self::Conflict(_) | Self::LeaseExists(_) => (StatusCode::CONFLICT, "Conflict"),
            Self::StillQueued => (StatusCode::CONFLICT, "Still queued"),
            Self::Damaged(_) => (StatusCode::INTERNAL_SERVER_ERROR, "Damaged data"),
            Self::Rebuilding => (StatusCode::SERVICE_UNAVAILABLE, "Rebuilding"),
            Self::NotAudited(_) => (StatusCode::SERVICE_UNAVAILABLE, "No audit log"),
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
            Self::OverQuota(over) => (Some(over.limit), Some(over.actual)),
            Self::TooManyHeaders { limit } => (Some(*limit), None),
            Self::BadRequest(_)
            | Self::Unauthenticated
            | Self::Forbidden(_)
            | Self::FromPage(_)
            | Self::NotFound(_)
            | Self::NoKey
            | Self::NoLease(_)
            | Self::LeaseExists(_)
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
            | Self::StillQueued
            | Self::Damaged(_)
            | Self::Rebuilding
            | Self::NotAudited(_) => (None, None),
        }
    }

    /// The header that RFC 9110 (11.6.1, 15.5.17) and RFC 5789 (3.1) require for this rejection.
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

    /// The problem document. It can also be written into a response that has begun.
    pub(crate) fn problem(&self, request_id: &str) -> Problem {
        let ((status, title), code) = (self.status(), self.code());
        let (limit, actual) = self.numbers();
        let current = if let Self::PreconditionFailed { current } = self { *current } else { None };
        let current_etag = current.and_then(|it| etag(it).to_str().ok().map(str::to_owned));
        let oldest_revision =
            if let Self::Compacted { oldest } = self { Some(*oldest) } else { None };
        Problem {
            kind: format!("urn:mmapd:error:{code}"),
            title: title.into(),
            status: status.as_u16(),
            code: code.into(),
            detail: self.detail(),
            outcome: self.outcome(),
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
        let mut response = self.status().0.into_response();
        let headers = response.headers_mut();
        if let Self::OverQuota(over) = &self {
            headers.extend(over.retry_after.map(|seconds| (header::RETRY_AFTER, seconds.into())));
        } else if self.is_retryable() {
            headers.insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        if let Self::PreconditionFailed { current: Some(revision) } = self {
            headers.insert(header::ETAG, etag(revision));
        }
        headers.extend(self.own_header());
        if self.ends_connection() {
            headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        response.extensions_mut().insert(self);
        response
    }
}

/// Writes `problem` as the response body.
pub(crate) fn write_problem(problem: &Problem, response: &mut Response) {
    let body = serde_json::to_vec(problem).unwrap_or_default();
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
    headers.insert(header::CONTENT_LENGTH, body.len().into());
    *response.body_mut() = body.into();
}

/// Adds the unreachable members to the detail, if they may be why there is no leader.
pub(super) fn name_unreachable(error: &ApiError, problem: &mut Problem, silent: &[u64]) {
    if matches!(error, ApiError::NoLeader(_) | ApiError::NoCluster(_)) && !silent.is_empty() {
        let ids: Vec<String> = silent.iter().map(u64::to_string).collect();
        problem.detail += &format!("; no response from the members with id {}", ids.join(", "));
    }
}

/// The `ETag` of a revision.
pub(crate) fn etag(revision: u64) -> HeaderValue {
    super::short_value(format_args!("\"{revision}\""))
}
