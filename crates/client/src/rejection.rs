//! Converts unsuccessful responses into errors.

use std::time::Duration;

use reqwest::StatusCode;
use reqwest::header::{CONTENT_TYPE, HeaderMap, RETRY_AFTER};

use super::call::Call;
use super::error::{Error, OTHER_CLUSTER, Outcome, Problem, SUPERSEDED_CLUSTER};
use super::origin::ClusterId;
use super::transport::Client;
use api::answers;

/// The response header that identifies the node.
pub(super) const NODE: &str = "mmapd-node";
/// The error code for an unknown route, which indicates a wrong endpoint URL.
const NO_ROUTE: &str = "no-route";
/// The error code for a response from a server that is not mmapd.
const NO_NODE: &str = "no-node";

/// Whether an error response comes from a proxy that may forward the same request later.
pub(super) fn is_proxy_outage(status: StatusCode, headers: &HeaderMap) -> bool {
    let is_problem = headers
        .get(CONTENT_TYPE)
        .is_some_and(|it| it.as_bytes().starts_with(b"application/problem+json"));
    let is_malformed_or_too_large = matches!(status.as_u16(), 400 | 413 | 414 | 431);
    !(headers.contains_key(NODE) || is_problem || is_malformed_or_too_large)
}

/// Converts the unsuccessful response to a `HEAD` request, which has no body.
pub(super) fn head_refusal(
    client: &Client,
    call: &Call,
    url: &str,
    status: StatusCode,
    headers: &HeaderMap,
) -> Error {
    let Some(mut problem) = Problem::from_status(status.as_u16()) else {
        return refusal(url, status, headers, &[]);
    };
    // A 404 from a proxy or for a wrong path does not mean that the key is missing.
    if status == StatusCode::NOT_FOUND && !headers.contains_key(NODE) {
        return Error::Unexpected(format!("{url} has no keys; correct its path"));
    }
    if status == StatusCode::PRECONDITION_FAILED
        && let Some(cluster) = ClusterId::of_response(headers)
    {
        if client.clusters().is_superseded(&cluster) {
            problem.code = SUPERSEDED_CLUSTER.into();
        } else if call.origin.as_ref().is_some_and(|it| !cluster.continues(&it.cluster)) {
            problem.code = OTHER_CLUSTER.into();
        }
    }
    Error::Refused(Box::new(problem))
}

/// Converts an unsuccessful response into an error.
pub(super) fn refusal(url: &str, status: StatusCode, headers: &HeaderMap, body: &[u8]) -> Error {
    if let Ok(problem) = serde_json::from_slice::<answers::Problem>(body) {
        // Nodes use `not-found` for both missing keys and unknown routes. An unknown route must not
        // be mistaken for a missing key.
        let is_route = match &problem.reason {
            Some(reason) => reason == "route",
            None => problem.detail.starts_with("there is no route "),
        };
        let mut problem = Problem::from(problem);
        if problem.code == "not-found" && is_route {
            problem.code = NO_ROUTE.into();
            problem.detail =
                format!("{url}: {}; correct the path of this endpoint", problem.detail);
        }
        let seconds = headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
        // Honour `Retry-After` only for overload. After other errors, such as a missing leader,
        // another node may succeed immediately.
        if status == StatusCode::TOO_MANY_REQUESTS {
            problem.retry_after = Duration::from_secs(seconds.unwrap_or_default());
        }
        return Error::Refused(Box::new(problem));
    }
    let why = format!("{url} answers {status}");
    if matches!(status, StatusCode::METHOD_NOT_ALLOWED | StatusCode::NOT_IMPLEMENTED) {
        let detail = format!(
            "{url} is not an mmapd node, or a proxy forbids this request; correct the endpoint"
        );
        return Error::Refused(Box::new(Problem {
            detail,
            ..Problem::new(NO_NODE, status.as_u16())
        }));
    }
    // The response does not come from mmapd but from a proxy.
    if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
        Error::Broken(why)
    } else {
        Error::Unexpected(why)
    }
}

/// If the outcome of an earlier attempt is unknown, so is that of the whole request.
pub(super) fn keep_unknown_outcome(error: Error, unknown: bool) -> Error {
    match error {
        Error::Unreachable(why) if unknown => Error::Broken(why),
        // A wrong endpoint or rejected credentials say nothing about the earlier attempts.
        Error::Refused(mut problem)
            if unknown
                && (problem.retryable
                    || matches!(problem.status, 401 | 403 | 421)
                    || [NO_ROUTE, NO_NODE].contains(&problem.code.as_str())) =>
        {
            problem.outcome = Outcome::Unknown;
            Error::Refused(problem)
        }
        other @ (Error::Unreachable(_)
        | Error::Broken(_)
        | Error::Refused(_)
        | Error::Unexpected(_)
        | Error::Invalid(_)) => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_outcome_stays_unknown() {
        let full = r#"{"code":"overloaded","status":429,"outcome":"not_applied","retryable":true}"#;
        let headers = HeaderMap::new();
        let read = || refusal("http://x", StatusCode::TOO_MANY_REQUESTS, &headers, full.as_bytes());
        assert_eq!(keep_unknown_outcome(read(), false).outcome(), Outcome::NotApplied);
        assert_eq!(keep_unknown_outcome(read(), true).outcome(), Outcome::Unknown);
        let gone = || Error::Unreachable("gone".into());
        assert_eq!(keep_unknown_outcome(gone(), false).outcome(), Outcome::NotApplied);
        assert_eq!(keep_unknown_outcome(gone(), true).outcome(), Outcome::Unknown);
        let expired = Error::Refused(Box::new(Problem::new("unauthenticated", 401)));
        assert_eq!(keep_unknown_outcome(expired, true).outcome(), Outcome::Unknown);
        // Attempts with the same idempotency key count as one request. So this answer holds for all
        // of them.
        let failed = r#"{"code":"precondition-failed","status":412,"outcome":"not_applied"}"#;
        let read = refusal(
            "http://x",
            StatusCode::PRECONDITION_FAILED,
            &HeaderMap::new(),
            failed.as_bytes(),
        );
        assert_eq!(keep_unknown_outcome(read, true).outcome(), Outcome::NotApplied);
    }

    #[test]
    fn a_missing_route_is_no_missing_key() {
        let read = |detail: &str| {
            let body = format!(
                r#"{{"code":"not-found","status":404,"outcome":"not_applied","detail":"{detail}"}}"#
            );
            refusal("http://x/kv", StatusCode::NOT_FOUND, &HeaderMap::new(), body.as_bytes())
        };
        assert!(read("there is no such key").is("not-found"));
        let wrong = read("there is no route /kv/v1/keys/a");
        assert!(wrong.is(NO_ROUTE) && wrong.to_string().contains("http://x/kv"), "{wrong}");
        assert_eq!(wrong.outcome(), Outcome::NotApplied);
    }

    #[test]
    fn a_lost_lock_is_told_from_a_failed_condition() {
        for (reason, detail, is_fenced) in [
            (Some("fence"), "the lock is not held", true),
            (Some("fence"), "any other text", true),
            (None, "the lock is held with token 3", true),
            (Some("condition"), "the key is at revision 7", false),
        ] {
            let body = serde_json::json!({
                "code": "precondition-failed", "status": 412, "outcome": "not_applied",
                "reason": reason, "detail": detail,
            });
            let problem: Problem = serde_json::from_value(body).unwrap();
            assert_eq!(problem.is_fenced(), is_fenced, "{detail}");
        }
    }

    #[test]
    fn errors_of_a_proxy_are_retried() {
        let said = |status| refusal("http://x", status, &HeaderMap::new(), b"<html>");
        assert!(matches!(said(StatusCode::BAD_GATEWAY), Error::Broken(_)));
        assert!(matches!(said(StatusCode::NOT_FOUND), Error::Unexpected(_)));
        // Another program that does not know such requests has done nothing.
        let no_node = || said(StatusCode::NOT_IMPLEMENTED);
        assert_eq!(no_node().outcome(), Outcome::NotApplied);
        assert_eq!(keep_unknown_outcome(no_node(), true).outcome(), Outcome::Unknown);
    }
}
