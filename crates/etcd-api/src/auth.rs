//! The service `Auth`: logging in, and enabling or disabling authentication.

use axum::extract::Request;
use axum::http::{HeaderName, HeaderValue, header};

use super::accounts::{Rejection, precondition};
use super::call::{Call, Reply};
use super::error::{AUTH_FAILED, AUTH_OFF, Code, Error, Result};
use credentials::auth::{Permission, ROOT, Verb};
use etcd_proto::messages as pb;
use mmapd_http::request::policy::{Audience, Policy};
use service::ApiError;
use service::accounts::{self, Administration};

const TOKEN: HeaderName = HeaderName::from_static("token");

pub(super) async fn authenticate(
    call: Call,
    request: pb::AuthenticateRequest,
) -> Result<Reply<pb::AuthenticateResponse>> {
    let token =
        match accounts::log_in(&call, &request.name, &request.password, call.local_timeout).await {
            Err(error @ ApiError::Unauthenticated) => {
                return Err(Error::from(error).with_status(AUTH_FAILED));
            }
            // The client would retry after etcd's error for a token, and hide the failed check.
            Err(error @ ApiError::InvalidJwt(_)) => {
                return Err(Error::from(error).with_code(Code::InvalidArgument));
            }
            token => token?.ok_or(AUTH_OFF)?,
        };
    Ok(call.reply(&pb::AuthenticateResponse { header: call.newest_header(), token }))
}

pub(super) async fn status(
    call: Call,
    _: pb::AuthStatusRequest,
) -> Result<Reply<pb::AuthStatusResponse>> {
    call.allow(&[Permission::all(Verb::Observe)])?;
    let access = call.access.current();
    let (enabled, revision) = (access.is_enabled(), access.accounts_version().max(1));
    Ok(call.reply(&pb::AuthStatusResponse { header: call.newest_header(), enabled, revision }))
}

pub(super) async fn enable(
    call: Call,
    _: pb::AuthEnableRequest,
) -> Result<Reply<pb::AuthEnableResponse>> {
    let admin = Administration::authorize(&call, call.timeout)?;
    admin
        .change(
            "enable",
            "authentication".into(),
            |accounts| -> std::result::Result<(), Rejection> {
                match accounts.users.get(ROOT) {
                    _ if accounts.enabled => {}
                    None => return Err(precondition("root user does not exist").into()),
                    Some(root) if !root.roles.contains(ROOT) => {
                        return Err(precondition("root user does not have root role").into());
                    }
                    Some(_) => accounts.enabled = true,
                }
                Ok(())
            },
        )
        .await?;
    Ok(call.reply(&pb::AuthEnableResponse { header: call.newest_header() }))
}

pub(super) async fn disable(
    call: Call,
    _: pb::AuthDisableRequest,
) -> Result<Reply<pb::AuthDisableResponse>> {
    Administration::authorize(&call, call.timeout)?.disable().await?;
    Ok(call.reply(&pb::AuthDisableResponse { header: call.newest_header() }))
}

/// Clients of etcd send their token without a scheme, in `token` or in `authorization`. They still
/// send an expired one while they ask for the next.
pub(super) fn as_bearer(request: &mut Request, policy: &Policy) {
    let headers = request.headers_mut();
    if policy.audience == Audience::Logins {
        headers.remove(header::AUTHORIZATION);
    } else if let Some(given) = headers.get(TOKEN).or_else(|| headers.get(header::AUTHORIZATION))
        && !given.is_empty()
        && !given.as_bytes().contains(&b' ')
        && let Ok(bearer) = HeaderValue::try_from([b"Bearer ", given.as_bytes()].concat())
    {
        // This leaves room, so that the map does not grow.
        headers.remove(TOKEN);
        headers.insert(header::AUTHORIZATION, bearer);
    }
}
