//! `redirect=true`: sends the client to the leader instead of forwarding its request.

use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};

use mmapd_http::request::extract::redirect_target;
use service::{ApiError, RequestContext, member_names};

/// The redirect to the leader, if the client asked for one. Requests with a token are never
/// redirected, because clients drop the token when they change hosts. Nor are those of web pages, because a
/// browser replaces their `Origin` with `null`.
pub(crate) fn leader_redirect(
    context: &RequestContext,
    wanted: Option<bool>,
    uri: &Uri,
) -> Result<Option<Response>, ApiError> {
    if wanted != Some(true)
        || context.node().status().leader == Some(context.node().id())
        || context.origin.caller.has_token()
        || context.origin.is_from_page
    {
        return Ok(None);
    }
    let client_url =
        context.node().status().leader.and_then(|id| member_names::client_url(context, id));
    let leader = client_url
        .or_else(|| context.node().leader_url())
        .ok_or(ApiError::NoLeader("there is no leader to redirect to"))?;
    let target = redirect_target(uri);
    let location = format!("{}{target}", leader.trim_end_matches('/'));
    Ok(Some((StatusCode::TEMPORARY_REDIRECT, [(header::LOCATION, location)]).into_response()))
}
