//! `/v1/auth/tokens/{account}/rotate` and `/v1/auth/tokens/{account}/extend`

use std::time::Duration;

use axum::Json;
use axum::extract::Request;
use serde::de::DeserializeOwned;

use super::credentials::info;
use super::{BODY_MAX, name, timeout};
use crate::declared::{Declared, routes};
use crate::routes::write::ttl_ms;
use api::accounts::{AccountInfo, RotatedToken, Secret, TokenExtension, TokenRotation};
use api::moment::format_time;
use api::units::parse_duration;
use credentials::auth::Kind;
use mmapd_http::request::parameters::Waiting;
use mmapd_http::request::problem::HttpError;
use mmapd_http::request::{extract, json_body};
use replica::node::wall_ms;
use service::accounts::Administration;
use service::{ApiError, RequestContext};

const DEFAULT_OVERLAP: Duration = Duration::from_hours(24);
const OVERLAP_MAX: Duration = Duration::from_hours(365 * 24);

pub(super) fn routes() -> Vec<Declared> {
    vec![Declared::accounts(routes!(rotate)), Declared::accounts(routes!(extend))]
}

/// Rotate a token
///
/// The token gets a new secret and a new lifetime, and keeps its name, roles and owner. Earlier
/// secrets stay valid for the overlap, but never beyond their own expiry.
#[utoipa::path(
    post, path = "/v1/auth/tokens/{account}/rotate", operation_id = "rotateToken", tag = "accounts",
    params(("account" = String, Path, description = "the name", example = "ci"), Waiting),
    request_body = TokenRotation,
    responses(
        (status = 200, body = RotatedToken, description = "the new secret"),
        (status = 404, description = "`not-found`: there is no such token"),
        (status = 409, description = "`conflict`: the token has a certificate, an unknown lifetime, or too many valid secrets"),
        (status = 422, description = "`unprocessable`: no administrator would remain"),
    ),
)]
async fn rotate(
    context: RequestContext,
    request: Request,
) -> Result<Json<RotatedToken>, HttpError> {
    let name = name(request.uri())?;
    let (admin, TokenRotation { ttl, overlap }) = read_options(&context, request).await?;
    let ttl_ms = ttl.as_deref().map(ttl_ms).transpose()?;
    let overlap_ms = overlap_ms(overlap.as_deref())?;
    admin
        .change("rotate", Kind::Token.describe(&name), |accounts| {
            let (token, now_ms) = (accounts.account(Kind::Token, &name)?, wall_ms());
            let mut rotated = RotatedToken::default();
            rotated.token = Secret(token.rotate(ttl_ms, overlap_ms, now_ms)?);
            rotated.expires_at = token.expires_ms.and_then(format_time);
            rotated.overlap_ends_at = token.overlap_end(now_ms).and_then(format_time);
            Ok(Json(rotated))
        })
        .await
}

/// Move a token's expiry
///
/// The secret stays the same, and works again if it had expired.
#[utoipa::path(
    post, path = "/v1/auth/tokens/{account}/extend", operation_id = "extendToken", tag = "accounts",
    params(("account" = String, Path, description = "the name", example = "ci"), Waiting),
    request_body = TokenExtension,
    responses(
        (status = 200, body = AccountInfo, description = "the token"),
        (status = 404, description = "`not-found`: there is no such token"),
        (status = 409, description = "`conflict`: the token has a certificate, an unknown lifetime, or no expiry"),
        (status = 422, description = "`unprocessable`: no administrator would remain"),
    ),
)]
async fn extend(context: RequestContext, request: Request) -> Result<Json<AccountInfo>, HttpError> {
    let name = name(request.uri())?;
    let (admin, TokenExtension { ttl }) = read_options(&context, request).await?;
    let ttl_ms = ttl.as_deref().map(ttl_ms).transpose()?;
    admin
        .change("extend", Kind::Token.describe(&name), |accounts| {
            let token = accounts.account(Kind::Token, &name)?;
            token.extend(ttl_ms, wall_ms())?;
            Ok(Json(info(&name, token)))
        })
        .await
}

/// Like [`super::read_change`], but an empty body selects the defaults.
async fn read_options<T: DeserializeOwned + Default>(
    context: &RequestContext,
    request: Request,
) -> Result<(Administration<'_>, T), ApiError> {
    let admin = Administration::authorize(context, timeout(context, request.uri())?)?;
    let (head, body) = request.into_parts();
    let body = extract::body(&head.headers, body, BODY_MAX, &context.config.http).await?;
    Ok((admin, if body.is_empty() { T::default() } else { json_body::json(&body)? }))
}

fn overlap_ms(given: Option<&str>) -> Result<u64, ApiError> {
    let overlap =
        given.map_or(Some(DEFAULT_OVERLAP), parse_duration).filter(|it| *it <= OVERLAP_MAX);
    overlap.and_then(|it| it.as_millis().try_into().ok()).ok_or_else(|| {
        ApiError::BadRequest(
            "overlap must be a duration such as 0, 30m or 12h, up to a year".into(),
        )
    })
}
