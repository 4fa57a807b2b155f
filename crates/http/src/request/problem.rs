//! Renders an [`ApiError`] as a problem document (RFC 9457).
//!
//! An error first becomes a response without a body that carries the error as an extension. The
//! request layer writes the body, because only that layer knows the request id and the protocol.

use std::time::Duration;

use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};

use api::answers::Problem;
use api::encoding::{count_text, encode_key};
use replica::node::{Status, count_voters};
use service::{ApiError, HistoryStart};

/// An [`ApiError`] as the result of a handler. The service's own type cannot implement axum's traits.
#[derive(Debug)]
pub struct HttpError(pub ApiError);

impl<E: Into<ApiError>> From<E> for HttpError {
    fn from(error: E) -> Self {
        Self(error.into())
    }
}

/// An extension of an error response: advice that depends on the route. It is added to the detail.
#[derive(Clone, Debug)]
pub struct Advice(pub String);

/// The HTTP form of an [`ApiError`].
pub trait ToProblem {
    /// The HTTP status and the problem's title.
    fn status(&self) -> (StatusCode, &'static str);

    /// The problem document. It can also be written into a response that has begun.
    fn problem(&self, request_id: &str) -> Problem;
}

impl ToProblem for ApiError {
    fn status(&self) -> (StatusCode, &'static str) {
        match self {
            Self::BadRequest(_) => (StatusCode::BAD_REQUEST, "Bad request"),
            Self::Unauthenticated | Self::InvalidJwt(_) => {
                (StatusCode::UNAUTHORIZED, "Not authenticated")
            }
            Self::Forbidden(_) | Self::FromPage(_) => (StatusCode::FORBIDDEN, "Forbidden"),
            Self::NotFound(_)
            | Self::NoRoute(_)
            | Self::NoKey
            | Self::NoHistory(_)
            | Self::NoLease(_) => (StatusCode::NOT_FOUND, "Not found"),
            Self::MethodNotAllowed => (StatusCode::METHOD_NOT_ALLOWED, "Method not allowed"),
            Self::TooSlow => (StatusCode::REQUEST_TIMEOUT, "Request timeout"),
            Self::PreconditionFailed { .. } | Self::Fenced(_) | Self::Bound(_) => {
                (StatusCode::PRECONDITION_FAILED, "Precondition failed")
            }
            Self::OtherCluster(_) => (StatusCode::PRECONDITION_FAILED, "Other cluster"),
            Self::SupersededCluster => (StatusCode::PRECONDITION_FAILED, "Superseded cluster"),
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
            Self::Compacted(_) => (StatusCode::GONE, "No longer known"),
            Self::NotSatisfiable { .. } => (StatusCode::RANGE_NOT_SATISFIABLE, "No such range"),
            Self::Overloaded | Self::TooManyWatches | Self::TooManyBytes { .. } => {
                (StatusCode::TOO_MANY_REQUESTS, "Overloaded")
            }
            Self::KeyPending(_) => (StatusCode::TOO_MANY_REQUESTS, "Signing key not fetched"),
            Self::OutOfTime | Self::Postponed | Self::NotAdded(_) => {
                (StatusCode::SERVICE_UNAVAILABLE, "Out of time")
            }
            Self::NoLeader(_) | Self::AccountsBehind | Self::NoCluster(_) => {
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

    fn problem(&self, request_id: &str) -> Problem {
        let ((status, title), code) = (self.status(), self.code());
        let (limit, actual) = numbers(self);
        let current =
            if let Self::PreconditionFailed { current, .. } = self { *current } else { None };
        let current_etag = current.and_then(|it| etag(it).to_str().ok().map(str::to_owned));
        let start = if let Self::Compacted(start) | Self::NoHistory(start) = self {
            Some(start)
        } else {
            None
        };
        let bound = if let Self::Bound(failed) = self { Some(failed) } else { None };
        let (key, key_b64) = bound.map_or((None, None), |it| encode_key(&it.key));
        let ttl_ms = bound.map(|it| it.ttl_ms).filter(|ms| *ms > 0);
        Problem {
            key,
            key_b64,
            value: bound.map(|it| it.value),
            value_text: bound.and_then(|it| count_text(it.value)),
            ttl: ttl_ms.map(|ms| api::show_duration(Duration::from_millis(ms))),
            kind: format!("urn:mmapd:error:{code}"),
            title: title.into(),
            status: status.as_u16(),
            code: code.into(),
            reason: reason(self).map(Into::into),
            detail: self.detail(),
            outcome: self.outcome(),
            retryable: self.is_retryable(),
            request_id: request_id.to_owned(),
            limit,
            actual,
            current_etag,
            oldest_revision: start.map(|start| start.revision),
            complete_since: start.and_then(HistoryStart::complete_since),
        }
    }
}

/// See [`Problem::reason`].
#[expect(clippy::wildcard_enum_match_arm, reason = "the code identifies all other errors")]
fn reason(error: &ApiError) -> Option<&'static str> {
    match error {
        ApiError::NoKey => Some("key"),
        ApiError::NoLease(_) => Some("lease"),
        ApiError::NoRoute(_) => Some("route"),
        ApiError::NotFound(_) | ApiError::NoHistory(_) => Some("other"),
        ApiError::PreconditionFailed { .. } => Some("condition"),
        ApiError::Fenced(_) => Some("fence"),
        ApiError::Bound(_) => Some(Problem::BOUND),
        _ => None,
    }
}

fn numbers(error: &ApiError) -> (Option<u64>, Option<u64>) {
    match error {
        ApiError::KeyTooLarge { limit, actual }
        | ApiError::HeadTooLarge { limit, actual }
        | ApiError::Beyond { limit, actual, .. }
        | ApiError::TooManyBytes { limit, actual }
        | ApiError::QuotaExceeded { limit, actual } => (Some(*limit), Some(*actual)),
        ApiError::TooLarge { limit, actual } => (Some(*limit), *actual),
        ApiError::OverQuota(over) => (Some(over.limit), Some(over.actual)),
        ApiError::TooManyHeaders { limit } => (Some(*limit), None),
        ApiError::BadRequest(_)
        | ApiError::Unauthenticated
        | ApiError::InvalidJwt(_)
        | ApiError::Forbidden(_)
        | ApiError::FromPage(_)
        | ApiError::NotFound(_)
        | ApiError::NoRoute(_)
        | ApiError::OtherCluster(_)
        | ApiError::SupersededCluster
        | ApiError::NoKey
        | ApiError::NoLease(_)
        | ApiError::LeaseExists(_)
        | ApiError::MethodNotAllowed
        | ApiError::TooSlow
        | ApiError::PreconditionFailed { .. }
        | ApiError::Bound(_)
        | ApiError::Fenced(_)
        | ApiError::UnsupportedType { .. }
        | ApiError::Encoded
        | ApiError::Misdirected(_)
        | ApiError::Unprocessable(_)
        | ApiError::Compacted(_)
        | ApiError::NoHistory(_)
        | ApiError::NotSatisfiable { .. }
        | ApiError::Overloaded
        | ApiError::TooManyWatches
        | ApiError::OutOfTime
        | ApiError::Postponed
        | ApiError::NoLeader(_)
        | ApiError::AccountsBehind
        | ApiError::NoCluster(_)
        | ApiError::NotTransferred(_)
        | ApiError::NotAdded(_)
        | ApiError::Draining(_)
        | ApiError::KeyPending(_)
        | ApiError::OutcomeUnknown(_)
        | ApiError::NoSpace(_)
        | ApiError::Conflict(_)
        | ApiError::StillQueued
        | ApiError::Damaged(_)
        | ApiError::Rebuilding
        | ApiError::NotAudited(_) => (None, None),
    }
}

/// The header that RFC 9110 (11.6.1, 15.5.17) and RFC 5789 (3.1) require for this rejection.
fn own_header(error: &ApiError) -> Option<(HeaderName, HeaderValue)> {
    if matches!(error, ApiError::Unauthenticated | ApiError::InvalidJwt(_)) {
        let scheme = HeaderValue::from_static("Bearer realm=\"mmapd\"");
        return Some((header::WWW_AUTHENTICATE, scheme));
    }
    if let ApiError::NotSatisfiable { size } = error {
        let size = HeaderValue::try_from(format!("bytes */{size}")).ok()?;
        return Some((header::CONTENT_RANGE, size));
    }
    if matches!(error, ApiError::Encoded) {
        return Some((header::ACCEPT_ENCODING, HeaderValue::from_static("identity")));
    }
    if let ApiError::UnsupportedType { wanted, header } = error {
        return Some((HeaderName::from_static(header), HeaderValue::from_static(wanted)));
    }
    None
}

/// Whether the rest of the request is not read, so that the connection cannot be reused.
fn ends_connection(error: &ApiError) -> bool {
    matches!(
        error,
        ApiError::TooSlow
            | ApiError::TooLarge { .. }
            | ApiError::HeadTooLarge { .. }
            | ApiError::TooManyHeaders { .. }
    )
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        let Self(error) = self;
        let mut response = error.status().0.into_response();
        let headers = response.headers_mut();
        if let ApiError::OverQuota(over) = &error {
            headers.extend(over.retry_after.map(|seconds| (header::RETRY_AFTER, seconds.into())));
        } else if error.is_retryable() {
            headers.insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        if let ApiError::PreconditionFailed { current: Some(revision), .. } = error {
            headers.insert(header::ETAG, etag(revision));
        }
        headers.extend(own_header(&error));
        if ends_connection(&error) {
            headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        response.extensions_mut().insert(error);
        response
    }
}

/// Writes `problem` as the response body.
pub fn write_problem(problem: &Problem, response: &mut Response) {
    let body = serde_json::to_vec(problem).unwrap_or_default();
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
    headers.insert(header::CONTENT_LENGTH, body.len().into());
    *response.body_mut() = body.into();
}

/// Adds the unreachable members to the detail, if they may be why there is no leader.
pub(super) fn name_unreachable(error: &ApiError, problem: &mut Problem, status: &Status) {
    let unreachable = &status.silent;
    if error.code() != "no-leader" || unreachable.is_empty() {
        return;
    }
    let voters = status.members.iter().filter(|it| it.voter).map(|it| it.id);
    let (voters, reached, quorum) =
        count_voters(voters, status.joint.as_ref(), |id| !unreachable.contains(&id));
    // Only `health` can tell whether a witness makes up for the other node.
    if reached < quorum && status.witness.is_none() {
        problem.detail += &format!("; no quorum: this node reaches {reached} of {voters} voters");
    }
    let ids: Vec<String> = unreachable.iter().map(u64::to_string).collect();
    problem.detail += &format!("; unreachable members: {}", ids.join(", "));
}

/// The `ETag` of a revision.
#[inline]
pub fn etag(revision: u64) -> HeaderValue {
    super::numbered("\"", revision, "\"")
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::answers::Outcome;
    use service::leader_error;

    #[test]
    fn errors_of_the_leader_survive_relaying() {
        let with_detail = [
            ApiError::BadRequest,
            ApiError::Forbidden,
            ApiError::NotFound,
            ApiError::Conflict,
            ApiError::Misdirected,
            ApiError::NotTransferred,
            ApiError::NotAdded,
            ApiError::Unprocessable,
        ]
        .map(|error| error("why".into()));
        let others = [ApiError::Unauthenticated, ApiError::TooSlow, ApiError::Overloaded];
        let relayed =
            |error: &ApiError| leader_error(&serde_json::to_vec(&error.problem("")).expect("JSON"));
        for error in with_detail.iter().chain(&others) {
            assert_eq!(&relayed(error), error);
        }
        assert_eq!(relayed(&ApiError::OutcomeUnknown("why")).outcome(), Outcome::Unknown);
        assert_eq!(leader_error(b"<html>").outcome(), Outcome::Unknown);
    }
}
