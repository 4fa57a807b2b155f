//! `/v1/leases`: a lease ends unless its client keeps it alive, and its keys and locks end with it.

use std::time::Duration;

use axum::Json;
use axum::extract::{Path, Request};
use axum::http::{HeaderMap, HeaderName, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use tokio::time::Instant;

use super::pages::page_limit;
use super::redirect::leader_redirect;
use super::write::{single, write_options};
use crate::declared::{Declared, routes};
use crate::routes::write::{FenceHeader, WriteHeaders, lease_ttl_ms};
use api::answers::{
    AttachedKey, KeptAlive, LeaseEnded, LeaseInfo, LeaseMade, LeasePage, MaybeAlive,
};
use api::encoding::{EXACT_MAX, encode_key, id_text};
use api::requests::{KeepAliveRequest, LeaseRequest};
use api::show_duration;
use credentials::auth::{Permission, Verb};
use mmapd_http::request::counted_body::counted_response;
use mmapd_http::request::parameters::{Forwarding, NUMBER_MAX, Reading, parameters, query};
use mmapd_http::request::problem::HttpError;
use mmapd_http::request::{extract, json_body};
use service::keys::Deletion;
use service::leases::KeyState;
use service::reads::long_read;
use service::{ApiError, Committed, RequestContext, leases};
use state::{Granted, LeaseView, View};

pub(crate) fn routes() -> Vec<Declared> {
    vec![
        Declared::data(routes!(make, list)),
        Declared::data(routes!(look, end)).with_liveness(Method::DELETE),
        Declared::data(routes!(keep_one)).with_liveness(Method::POST),
        Declared::data(routes!(keep_many)).with_liveness(Method::POST),
    ]
}

/// Largest body: enough for a thousand ids.
const BODY_MAX: u64 = 64 << 10;
/// Most leases that one request can keep alive.
const KEEPALIVE_MAX: u64 = 1000;
const CHECK_KEY: HeaderName = HeaderName::from_static(api::headers::CHECK_KEY);

pub(crate) fn lease_made(granted: Granted) -> LeaseMade {
    LeaseMade { id: granted.id, id_text: id_text(granted.id), ttl: format_ms(granted.ttl_ms) }
}

fn lease_info(view: &View, it: &LeaseView) -> LeaseInfo {
    let left = it.lease.left_ms(view.time_ms());
    let (ttl, left) = (format_ms(it.lease.ttl_ms), format_ms(left.max(1)));
    LeaseInfo { id: it.id, id_text: id_text(it.id), ttl, left, keys: it.keys, attached: None }
}

fn format_ms(ms: u64) -> String {
    show_duration(Duration::from_millis(ms))
}

/// Grant a lease
///
/// A lease lasts for `ttl`, and for another `ttl` each time it is kept alive. When it ends, the
/// keys written with `lease=ID` are deleted and its locks are released. For up to two seconds after
/// a change of leaders no lease ends, so that clients can find the new leader.
#[utoipa::path(
    post, path = "/v1/leases", operation_id = "makeLease", tag = "leases",
    params(
        Forwarding,
        WriteHeaders,
    ),
    request_body = LeaseRequest,
    responses(
        (status = 201, body = LeaseMade, description = "the lease was created", headers(("Location" = String, description = "the path of the lease"))),
        (status = 408, description = "`request-timeout`: the body did not arrive in time"),
        (status = 409, description = "`conflict`: the id is in use"),
        (status = 422, description = "`over-quota`: the caller has too many leases and locks"),
        (status = 507, description = "`quota-exceeded`, or `no-space`: the disk is full"),
    ),
)]
pub(crate) async fn make(context: RequestContext, request: Request) -> Result<Response, HttpError> {
    let (head, body) = request.into_parts();
    extract::refuse_conditions(&head.headers)?;
    let Forwarding { timeout, redirect } = query(&head.uri)?;
    let timeout = context.timeout(timeout)?;
    context.precheck(&[Permission::all(Verb::Lease)])?;
    if let Some(redirect) = leader_redirect(&context, redirect, &head.uri)? {
        return Ok(redirect);
    }
    let body = extract::body(&head.headers, body, BODY_MAX, &context.config.http).await?;
    let LeaseRequest { ttl, id } = json_body::json(&body)?;
    if id.is_some_and(|id| !(1..=EXACT_MAX).contains(&id)) {
        return Err(
            ApiError::BadRequest(format!("a lease id must be between 1 and {EXACT_MAX}")).into()
        );
    }
    let ttl_ms = lease_ttl_ms(&ttl)?;
    let options = write_options(&head.headers, timeout)?;
    let granted = leases::grant(&context, options, id.unwrap_or(0), ttl_ms).await?.result;
    let location = [(header::LOCATION, format!("/v1/leases/{}", granted.id))];
    Ok((StatusCode::CREATED, location, Json(lease_made(granted))).into_response())
}

parameters! {
    LeasesParameters {
        /// the size of a page; at most `limits.list_items`, which is also the default
        #[param(minimum = 1)]
        limit: Option<u64>,
        /// only ids above this one: `next` of the previous page
        after: Option<u64>,
    }
}

/// List leases
///
/// Lists the leases in the order of their ids. Each page comes from one consistent snapshot.
#[utoipa::path(
    get, path = "/v1/leases", operation_id = "listLeases", tag = "leases",
    params(
        LeasesParameters,
        Reading,
    ),
    responses(
        (status = 200, body = LeasePage, description = "a page"),
    ),
)]
pub(crate) async fn list(context: RequestContext, request: Request) -> Result<Response, HttpError> {
    let uri = request.uri();
    let (LeasesParameters { limit, after }, reading) = query::<(_, Reading)>(uri)?;
    let (limit, after) = (page_limit(&context, limit)?, after.unwrap_or(0));
    let reader = leases::reader(&context)?;
    if let Some(redirect) = leader_redirect(&context, reading.redirect, uri)? {
        return Ok(redirect);
    }
    let until = Instant::now() + context.timeout(reading.timeout)?;
    let view = reader.view(&context, reading.options(&context)?).await?;
    let caller = context.clone();
    // The number of keys of each lease is found by counting them.
    let read_leases = move || {
        let mut found = leases::list(&caller, &view, after, limit + 1)?;
        let more = found.len() > limit;
        found.truncate(limit);
        let next = found.last().filter(|_| more).map(|last| last.id);
        let leases = found.iter().map(|it| lease_info(&view, it)).collect();
        Ok(LeasePage {
            revision: view.revision(),
            leases,
            more,
            next,
            next_text: next.and_then(id_text),
        })
    };
    Ok(Json(long_read(&context, until, read_leases).await?).into_response())
}

parameters! {
    LeaseParameters {
        /// return the attached keys too
        keys: Option<bool>,
    }
}

/// Read a lease
#[utoipa::path(
    get, path = "/v1/leases/{id}", operation_id = "getLease", tag = "leases",
    params(
        ("id" = u64, Path, description = "the lease", example = 17),
        LeaseParameters,
        Reading,
    ),
    responses(
        (status = 200, body = LeaseInfo, description = "the lease"),
        (status = 404, description = "`not-found`: there is no such lease"),
    ),
)]
pub(crate) async fn look(
    context: RequestContext,
    Path(id): Path<String>,
    request: Request,
) -> Result<Response, HttpError> {
    let uri = request.uri();
    let (LeaseParameters { keys }, reading) = query::<(_, Reading)>(uri)?;
    let (id, with_keys) = (path_id(&id)?, keys == Some(true));
    let reader = leases::reader(&context)?;
    if let Some(redirect) = leader_redirect(&context, reading.redirect, uri)? {
        return Ok(redirect);
    }
    let until = Instant::now() + context.timeout(reading.timeout)?;
    let view = reader.view(&context, reading.options(&context)?).await?;
    if with_keys {
        leases::check_readable(&context, &view, id, context.timeout(reading.timeout)?).await?;
    }
    let caller = context.clone();
    let read_leases = move || {
        let lease = leases::find(&caller, &view, id)?.ok_or(ApiError::NoLease(id))?;
        let mut info = lease_info(&view, &lease);
        if with_keys {
            let most = usize::try_from(caller.config.limits.list_items).unwrap_or(usize::MAX);
            let mut keys = Vec::new();
            leases::readable_keys(&caller, &view, id, |key| {
                let (key, key_b64) = encode_key(key);
                keys.push(AttachedKey { key, key_b64 });
                keys.len() < most
            })?;
            info.attached = Some(keys);
        }
        Ok(info)
    };
    Ok(Json(long_read(&context, until, read_leases).await?).into_response())
}

/// Keep a lease alive
///
/// The lease lasts for another `ttl` from now on. Any node accepts the request.
///
/// A lock's holder sends `Mmapd-Fence` to learn of its eviction. A key's owner sends
/// `Mmapd-Check-Key` to learn of the key's loss. Neither counts towards a rate quota.
#[utoipa::path(
    post, path = "/v1/leases/{id}/keepalive", operation_id = "keepLeaseAlive", tag = "leases",
    params(
        ("id" = u64, Path, description = "the lease", example = 17),
        Forwarding,
        FenceHeader,
        ("Mmapd-Check-Key" = Option<String>, Header, description = "a percent-encoded key whose state the response reports"),
    ),
    responses(
        (status = 200, body = LeaseMade, description = "the lease was renewed", headers(("Mmapd-Key-State" = String, description = "the key in `Mmapd-Check-Key` is `attached` to this lease, was `replaced` by a write without this lease, has `expired` with a lease or TTL, was `deleted` by a request, or is `missing` without a cause in the history. Absent if the caller may neither write nor read the key, or if this node is behind"))),
        (status = 404, description = "`not-found`: there is no such lease"),
        (status = 422, description = "`unprocessable`: the `Idempotency-Key` was used for another request"),
    ),
)]
pub(crate) async fn keep_one(
    context: RequestContext,
    Path(id): Path<String>,
    request: Request,
) -> Result<Response, HttpError> {
    let (head, _) = request.into_parts();
    let Forwarding { timeout, redirect } = query(&head.uri)?;
    let timeout = context.timeout(timeout)?;
    let id = path_id(&id)?;
    context.precheck(&[Permission::all(Verb::Lease)])?;
    if let Some(redirect) = leader_redirect(&context, redirect, &head.uri)? {
        return Ok(redirect);
    }
    let options = write_options(&head.headers, timeout)?;
    let key = key_to_check(&head.headers)?;
    let Committed { result, receipt, .. } = leases::renew(&context, options, vec![id]).await?;
    let ttl_ms = result.first().copied().flatten().ok_or(ApiError::NoLease(id))?;
    let state = match key {
        Some(key) => leases::key_state(&context, id, &key, receipt.revision).await,
        None => None,
    };
    let header = state.map(|state| [(api::headers::KEY_STATE, state_name(state))]);
    Ok((header, Json(lease_made(Granted { id, ttl_ms }))).into_response())
}

fn key_to_check(headers: &HeaderMap) -> Result<Option<Vec<u8>>, ApiError> {
    let Some(value) = single(headers, &CHECK_KEY)? else { return Ok(None) };
    let invalid = |why: &str| ApiError::BadRequest(format!("header {CHECK_KEY}: {why}"));
    let text = str::from_utf8(value).map_err(|_| invalid("expected a percent-encoded key"))?;
    let key = extract::percent_decode(text, false).map_err(|error| invalid(&error.detail()))?;
    extract::check_key(&key).map_err(|error| invalid(&error.detail()))?;
    Ok(Some(key.into_owned()))
}

fn state_name(state: KeyState) -> &'static str {
    match state {
        KeyState::Attached => "attached",
        KeyState::Replaced => "replaced",
        KeyState::Expired => "expired",
        KeyState::Deleted => "deleted",
        KeyState::Missing => "missing",
    }
}

/// Keep many leases alive
///
/// Renews all leases with one entry of the log. A lease that has ended has no `ttl` in the
/// response.
#[utoipa::path(
    post, path = "/v1/leases/keepalive", operation_id = "keepLeasesAlive", tag = "leases",
    params(
        Forwarding,
        FenceHeader,
    ),
    request_body = KeepAliveRequest,
    responses(
        (status = 200, body = KeptAlive, description = "the existing leases are renewed"),
        (status = 408, description = "`request-timeout`: the body did not arrive in time"),
        (status = 422, description = "`unprocessable`: more than 1000 ids, or the `Idempotency-Key` was used for another request"),
    ),
)]
pub(crate) async fn keep_many(
    context: RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (head, body) = request.into_parts();
    let Forwarding { timeout, redirect } = query(&head.uri)?;
    let timeout = context.timeout(timeout)?;
    context.precheck(&[Permission::all(Verb::Lease)])?;
    if let Some(redirect) = leader_redirect(&context, redirect, &head.uri)? {
        return Ok(redirect);
    }
    let body = extract::body(&head.headers, body, BODY_MAX, &context.config.http).await?;
    let KeepAliveRequest { ids } = json_body::json(&body)?;
    let actual = ids.len() as u64;
    if actual > KEEPALIVE_MAX {
        let what = "leases to keep alive at once";
        return Err(ApiError::Beyond { what, limit: KEEPALIVE_MAX, actual }.into());
    }
    if let Some(id) = ids.iter().find(|id| **id > NUMBER_MAX) {
        return Err(ApiError::BadRequest(format!(
            "lease ids must be at most {NUMBER_MAX}, not {id}"
        ))
        .into());
    }
    let options = write_options(&head.headers, timeout)?;
    let Committed { result, share, .. } = leases::renew(&context, options, ids.clone()).await?;
    let leases = ids.into_iter().zip(result);
    let leases = leases
        .map(|(id, ttl)| MaybeAlive { id, id_text: id_text(id), ttl: ttl.map(format_ms) })
        .collect();
    Ok(counted_response(share, Json(KeptAlive { leases }).into_response()))
}

/// Revoke a lease
///
/// Deletes its keys and releases its locks, all at one revision. If `auth.tokens` is set, the
/// caller needs write access to each of the keys.
#[utoipa::path(
    delete, path = "/v1/leases/{id}", operation_id = "endLease", tag = "leases",
    params(
        ("id" = u64, Path, description = "the lease", example = 17),
        Forwarding,
        WriteHeaders,
    ),
    responses(
        (status = 200, body = LeaseEnded, description = "the lease was revoked"),
        (status = 404, description = "`not-found`: there is no such lease"),
        (status = 503, description = "`no-leader`, `draining`, `out-of-time`"),
    ),
)]
pub(crate) async fn end(
    context: RequestContext,
    Path(id): Path<String>,
    request: Request,
) -> Result<Response, HttpError> {
    let (head, _) = request.into_parts();
    extract::refuse_conditions(&head.headers)?;
    let Forwarding { timeout, redirect } = query(&head.uri)?;
    let timeout = context.timeout(timeout)?;
    let id = path_id(&id)?;
    context.precheck(&[Permission::all(Verb::Lease)])?;
    if let Some(redirect) = leader_redirect(&context, redirect, &head.uri)? {
        return Ok(redirect);
    }
    let options = write_options(&head.headers, timeout)?;
    let Deletion { deleted, revision, .. } = leases::revoke(&context, options, id).await?.result;
    Ok(Json(LeaseEnded { deleted, revision }).into_response())
}

fn path_id(text: &str) -> Result<u64, ApiError> {
    text.parse().map_err(|_| {
        ApiError::BadRequest(format!("{text:?} is not a lease id; expected an integer"))
    })
}
