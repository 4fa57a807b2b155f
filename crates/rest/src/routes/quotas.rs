//! `/v1/quotas`: storage quotas of prefixes, and rate quotas of owners.

use axum::Json;
use axum::extract::Request;
use axum::http::Method;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::de::DeserializeOwned;

use crate::declared::{Declared, routes};
use crate::routes::redirect::leader_redirect;
use api::quotas::{QuotaChanged, Quotas, RateLimits, StorageLimits};
use credentials::auth::{Permission, Verb};
use mmapd_http::request::parameters::{Reading, Waiting, parameters, query};
use mmapd_http::request::policy::PeerPort;
use mmapd_http::request::problem::HttpError;
use mmapd_http::request::{extract, json_body};
use replica::node::RELAYED;
use service::{ApiError, Operation, RequestContext, quotas};

pub(crate) fn routes() -> Vec<Declared> {
    vec![
        Declared::other(routes!(list)).on_peer_port(PeerPort::Reads),
        Declared::data(routes!(set_storage, remove_storage)),
        Declared::data(routes!(set_rates, remove_rates)),
    ]
}

const BODY_MAX: u64 = 4 << 10;

type Changed = Result<Json<QuotaChanged>, HttpError>;

parameters! {
    QuotaPrefix {
        /// the key prefix, up to 256 bytes; empty for all keys
        #[param(value_type = String, example = "shop/")]
        prefix: Option<Bytes>,
    }
}

parameters! {
    QuotaOwner {
        /// the owner of tokens, users and certificates, or the name of one without an owner
        #[param(value_type = String, example = "shop")]
        owner: Option<String>,
    }
}

/// List quotas
///
/// Callers with `observe` or `operate` get all quotas. Others get their owner's quota, and those of
/// the prefixes that they may read.
#[utoipa::path(
    get, path = "/v1/quotas", operation_id = "listQuotas", tag = "operations",
    params(Reading),
    responses(
        (status = 200, body = Quotas, description = "the quotas and their usage"),
        (status = 429, description = "`overloaded`"),
        (status = 503, description = "`no-leader`, `draining`, `rebuilding`"),
    ),
)]
pub(crate) async fn list(context: RequestContext, request: Request) -> Result<Response, HttpError> {
    context.precheck_any(&Verb::OF_CLIENTS)?;
    let reading: Reading = query(request.uri())?;
    if let Some(redirect) = leader_redirect(&context, reading.redirect, request.uri())? {
        return Ok(redirect);
    }
    let is_relayed = request.headers().contains_key(RELAYED);
    Ok(Json(quotas::list(&context, reading.options(&context)?, is_relayed).await?).into_response())
}

/// Set a storage quota
///
/// Replaces both limits of the prefix. Writes that would grow it beyond a limit fail with 422
/// `over-quota`. Existing keys are kept, and counted in the background.
#[utoipa::path(
    put, path = "/v1/quotas/storage", operation_id = "setStorageQuota", tag = "operations",
    params(QuotaPrefix, Waiting),
    request_body(content = StorageLimits, content_type = "application/json"),
    responses(
        (status = 200, body = QuotaChanged, description = "the quota is set"),
        (status = 422, description = "`unprocessable`: no limit, an overlong prefix, or too many quotas"),
    ),
)]
pub(crate) async fn set_storage(context: RequestContext, request: Request) -> Changed {
    context.precheck(&[Permission::all(Verb::Operate)])?;
    let (QuotaPrefix { prefix }, Waiting { timeout }) = query(request.uri())?;
    let (prefix, timeout) = (required("prefix", prefix)?, context.timeout(timeout)?);
    let limits = limits(&context, request).await?;
    Ok(Json(QuotaChanged {
        existed: quotas::set_storage(&context, timeout, prefix, limits).await?,
        unmatched: false,
    }))
}

/// Remove a storage quota
#[utoipa::path(
    delete, path = "/v1/quotas/storage", operation_id = "removeStorageQuota", tag = "operations",
    params(QuotaPrefix, Waiting),
    responses(
        (status = 200, body = QuotaChanged, description = "the prefix has no quota now"),
        (status = 422, description = "`unprocessable`: an overlong prefix"),
    ),
)]
pub(crate) async fn remove_storage(context: RequestContext, request: Request) -> Changed {
    set_storage(context, request).await
}

/// Set a rate quota
///
/// Replaces both limits of the owner. Each node rejects requests beyond them with 429
/// `rate-limited`, except renewals, lock releases and deletions. If the quota applies to no
/// current caller, the response has `unmatched`.
#[utoipa::path(
    put, path = "/v1/quotas/rates", operation_id = "setRateQuota", tag = "operations",
    params(QuotaOwner, Waiting),
    request_body(content = RateLimits, content_type = "application/json"),
    responses(
        (status = 200, body = QuotaChanged, description = "the quota is set"),
        (status = 422, description = "`unprocessable`: no limit, a rate of 0, an invalid owner, or too many quotas"),
    ),
)]
pub(crate) async fn set_rates(context: RequestContext, request: Request) -> Changed {
    let operation = Operation::authorize(&context)?;
    let (QuotaOwner { owner }, Waiting { timeout }) = query(request.uri())?;
    let (owner, operation) = (required("owner", owner)?, operation.with_timeout(timeout)?);
    let limits = limits(&context, request).await?;
    Ok(Json(quotas::set_rates(&operation, &owner, limits).await?))
}

/// Remove a rate quota
#[utoipa::path(
    delete, path = "/v1/quotas/rates", operation_id = "removeRateQuota", tag = "operations",
    params(QuotaOwner, Waiting),
    responses(
        (status = 200, body = QuotaChanged, description = "the owner has no quota now"),
        (status = 422, description = "`unprocessable`: an invalid owner"),
    ),
)]
pub(crate) async fn remove_rates(context: RequestContext, request: Request) -> Changed {
    set_rates(context, request).await
}

fn required<T>(name: &str, value: Option<T>) -> Result<T, ApiError> {
    value.ok_or_else(|| ApiError::BadRequest(format!("query parameter {name:?} is required")))
}

/// The limits in the body, or `None` for a `DELETE`.
async fn limits<T: DeserializeOwned>(
    context: &RequestContext,
    request: Request,
) -> Result<Option<T>, ApiError> {
    let (head, body) = request.into_parts();
    if head.method == Method::DELETE {
        return Ok(None);
    }
    let body = extract::body(&head.headers, body, BODY_MAX, &context.config.http).await?;
    json_body::json(&body).map(Some)
}
