//! Support for browsers' `EventSource`, which fails permanently on any status but 200 (HTML
//! standard, 9.2.2), but reconnects after a stream ends.

use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};

use crate::request::accept;
use service::ApiError;

/// How long a client should wait before it reconnects, in milliseconds.
pub const RETRY_MS: u64 = 1000;

/// Replaces a transient error with an empty stream if the client is a browser's `EventSource`. The
/// browser then reconnects and asks for the changes after `resume`.
///
/// # Errors
/// The same error if the client is another one, or if trying again does not help.
pub fn try_again(headers: &HeaderMap, resume: u64, error: ApiError) -> Result<Response, ApiError> {
    if !error.is_retryable() || !is_event_source(headers) {
        return Err(error);
    }
    // An id takes effect without a message. It is omitted for revision 0, which a new member may
    // not keep.
    let id = if resume == 0 { String::new() } else { format!("id: {resume}\n") };
    let body = format!(": {}\nretry: {RETRY_MS}\n{id}\n", error.code());
    let headers =
        [(header::CONTENT_TYPE, "text/event-stream"), (header::CACHE_CONTROL, "no-cache")];
    Ok((headers, body).into_response())
}

/// Other clients may send the same `Accept` and can handle errors, so the user agent is checked
/// too.
fn is_event_source(headers: &HeaderMap) -> bool {
    let agent = headers.get(header::USER_AGENT).and_then(|agent| agent.to_str().ok());
    agent.is_some_and(|agent| agent.starts_with("Mozilla/"))
        && accept::is_only(headers, "text/event-stream")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_browsers_get_a_stream_in_place_of_an_error() {
        let is_stream = |agent: &str, accept: &str, error: ApiError| {
            let headers = HeaderMap::from_iter([
                (header::USER_AGENT, agent.parse().expect("a value")),
                (header::ACCEPT, accept.parse().expect("a value")),
            ]);
            try_again(&headers, 7, error).is_ok()
        };
        let (browser, stream) = ("Mozilla/5.0 (X11; Linux x86_64)", "text/event-stream");
        assert!(is_stream(browser, stream, ApiError::Overloaded));
        assert!(is_stream(browser, stream, ApiError::NoLeader("there is none")));
        assert!(!is_stream(browser, stream, ApiError::BadRequest("a typo".into())));
        assert!(!is_stream(browser, "text/event-stream, */*", ApiError::Overloaded));
        assert!(!is_stream("curl/8.5.0", stream, ApiError::Overloaded));
    }
}
