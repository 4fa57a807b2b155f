//! The service `Auth`. The password is a token of this service, and it comes back as etcd's token.
//! So no node keeps a session, and every node accepts it.

use axum::extract::Request;
use axum::http::{HeaderName, HeaderValue, header};

use super::call::{Call, Reply};
use super::error::{AUTH_FAILED, AUTH_OFF, Error, Result};
use crate::auth::{Caller, Permission, Verb};
use crate::http::request::authenticate::is_login;
use crate::node::wall_ms;
use crate::service::{ApiError, audit};
use etcd::messages::{
    AuthStatusRequest, AuthStatusResponse, AuthenticateRequest, AuthenticateResponse,
};

const TOKEN: HeaderName = HeaderName::from_static("token");

pub(super) async fn authenticate(
    call: Call,
    request: AuthenticateRequest,
) -> Result<Reply<AuthenticateResponse>> {
    call.allow(&[Permission::all(Verb::Probe)])?;
    let (access, token) = (call.access.now(), request.password.trim().to_owned());
    if !access.has_tokens() {
        return Err(AUTH_OFF.into());
    }
    let caller = access.identify(Some(&format!("Bearer {token}")), None, wall_ms());
    if !matches!(caller, Ok(Caller::Token { .. })) {
        audit::unknown_credentials(&call);
        return Err(Error::from(ApiError::Unauthenticated).with_status(AUTH_FAILED));
    }
    Ok(call.reply(&AuthenticateResponse { header: call.newest_header(), token }))
}

pub(super) async fn status(call: Call, _: AuthStatusRequest) -> Result<Reply<AuthStatusResponse>> {
    call.allow(&[Permission::all(Verb::Observe)])?;
    let enabled = call.access.now().has_tokens();
    Ok(call.reply(&AuthStatusResponse { header: call.newest_header(), enabled }))
}

/// Clients of etcd send their token without a scheme, in `token` or in `authorization`. They still
/// send an expired one while they ask for the next.
pub(super) fn as_bearer(request: &mut Request) {
    let logs_in = is_login(request.uri().path());
    let headers = request.headers_mut();
    if logs_in {
        headers.remove(header::AUTHORIZATION);
    } else if let Some(given) = headers.get(TOKEN).or_else(|| headers.get(header::AUTHORIZATION))
        && !given.is_empty()
        && !given.as_bytes().contains(&b' ')
        && let Ok(bearer) = HeaderValue::from_bytes(&[b"Bearer ", given.as_bytes()].concat())
    {
        headers.insert(header::AUTHORIZATION, bearer);
    }
}
