//! Helpers for paginated routes.

use axum::Json;
use axum::http::Uri;
use axum::response::{IntoResponse, Response};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC};
use serde::Serialize;
use tokio::time::Instant;

use super::redirect::leader_redirect;
use mmapd_http::request::counted_body::counted_response;
use mmapd_http::request::parameters::Reading;
use service::admission::{ByteShare, Slice};
use service::{ApiError, Reader, RequestContext, admission};
use state::View;

/// The size of a page that the client asks for, within `limits.list_items`.
pub(crate) fn page_limit(context: &RequestContext, given: Option<u64>) -> Result<usize, ApiError> {
    let most = u64::from(context.config.limits.list_items);
    let limit = given.unwrap_or(most);
    if limit == 0 {
        return Err(ApiError::BadRequest("query parameter \"limit\" must be at least 1".into()));
    }
    Ok(usize::try_from(limit.min(most)).unwrap_or(usize::MAX - 1))
}

/// Runs `read` as a long read and renders its page, or redirects to the leader.
pub(crate) async fn read_page<P: Serialize>(
    context: &RequestContext,
    reader: &Reader,
    uri: &Uri,
    reading: &Reading,
    read: impl Fn(&View, &mut ByteShare) -> Result<P, ApiError> + Send + 'static,
) -> Result<Response, ApiError> {
    if let Some(redirect) = leader_redirect(context, reading.redirect, uri)? {
        return Ok(redirect);
    }
    let until = Instant::now() + context.timeout(reading.timeout)?;
    let view = reader.view(context, reading.options(context)?).await?;
    let answer = move |view: &View, share: &mut ByteShare, _: &mut Slice| {
        let page = read(view, share)?;
        Ok(counted_response(share.take(), Json(page).into_response()))
    };
    reader.charged_read(context, view, admission::share(context), until, answer).await
}

/// Encodes a key or a name for the query of the next page.
pub(crate) fn percent_encode(name: &[u8]) -> String {
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');
    percent_encoding::percent_encode(name, ESCAPED).to_string()
}
