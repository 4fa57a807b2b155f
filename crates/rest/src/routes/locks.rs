//! `/v1/locks`: locks with a fair queue. A lock is held as long as a lease, and has a fencing token
//! that increases with each holder and that every write can name.

use std::time::Duration;

use axum::Json;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, Method, Uri};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use tokio::time::Instant;
use utoipa::openapi::path::{Parameter, ParameterIn};

use super::keys::after_write::AfterWrite;
use super::pages::{page_limit, read_page};
use super::redirect::leader_redirect;
use super::write::{single, write_options};
use crate::declared::{Declared, routes};
use crate::routes::pages::percent_encode;
use crate::routes::write::{WriteHeaders, lease_ttl_ms};
use api::answers::{LockHeld, LockInfo, LockPage, LockReleased, Waiter};
use api::encoding::{encode_key, id_text};
use api::requests::LockRequest;
use api::{parse_duration, show_duration};
use credentials::auth::{Permission, Verb};
use mmapd_http::connection::{Arrival, InFlightPermit};
use mmapd_http::request::layer::Waited;
use mmapd_http::request::parameters::{Forwarding, Reading, name_in_path, parameters, query};
use mmapd_http::request::problem::HttpError;
use mmapd_http::request::schemas;
use mmapd_http::request::{extract, json_body};
use service::locks::{Acquired, LockOptions};
use service::{ApiError, Reader, RequestContext, admission, locks};
use state::{Claim, KeyRange, LOCK_NAME_MAX, OWNER_MAX, View};

pub(crate) fn routes() -> Vec<Declared> {
    vec![
        Declared::data(routes!(look, release, take)).with_liveness(Method::DELETE),
        Declared::data(routes!(list)),
    ]
}

const PREFIX: &str = "/v1/locks/";

const ETCD_QUEUE: HeaderName = HeaderName::from_static(api::headers::ETCD_QUEUE);
const BODY_MAX: u64 = 64 << 10;
/// The most waiting clients that are listed and counted.
const WAITERS_MAX: usize = 1000;
/// How many waiting clients a listing shows for each lock.
const WAITERS_LISTED: usize = 10;

fn lock_held(Acquired { name, ticket, token, lease, owner }: Acquired) -> LockHeld {
    let (name, name_b64) = encode_key(&name);
    let (held_for, queue, waiting) = (None, None, None);
    LockHeld {
        name,
        name_b64,
        token,
        ticket,
        lease,
        lease_text: id_text(lease),
        owner,
        held_for,
        queue,
        waiting,
        entry: None,
    }
}

fn age(view: &View, claim: &Claim) -> Option<String> {
    let ms = view.time_ms().saturating_sub(claim.since_ms?);
    Some(show_duration(Duration::from_millis(ms)))
}

fn holder(view: &View, name: &[u8], claim: Claim) -> LockHeld {
    let held_for = age(view, &claim);
    let Claim { ticket, token, lease, owner, .. } = claim;
    let name = Bytes::copy_from_slice(name);
    LockHeld { held_for, ..lock_held(Acquired { name, ticket, token, lease, owner }) }
}

fn waiter(view: &View, claim: Claim) -> Waiter {
    Waiter {
        waited: age(view, &claim),
        ticket: claim.ticket,
        lease: claim.lease,
        lease_text: id_text(claim.lease),
        owner: claim.owner,
    }
}

/// The lock at the end of a path.
pub(crate) enum NameInPath {}

impl utoipa::IntoParams for NameInPath {
    fn into_params(_: impl Fn() -> Option<ParameterIn>) -> Vec<Parameter> {
        let about = "1 to 4096 bytes, percent-encoded; `/` needs no encoding";
        vec![name_in_path("name", about, "jobs")]
    }
}

fn lock_options(request: LockRequest, most: Duration) -> Result<LockOptions, ApiError> {
    let refused = |why: String| Err(ApiError::BadRequest(why));
    let (lease, ttl_ms) = match (request.lease, request.ttl) {
        (Some(0), None) => return Err(ApiError::NoLease(0)),
        (Some(id), None) => (id, 0),
        (None, Some(ttl)) => (0, lease_ttl_ms(&ttl)?),
        (None, None) | (Some(_), Some(_)) => {
            return refused("specify either ttl or lease".into());
        }
    };
    let owner = request.owner.unwrap_or_default();
    if owner.len() > OWNER_MAX {
        let (limit, actual) = (OWNER_MAX as u64, owner.len() as u64);
        return Err(ApiError::Beyond { what: "bytes of the owner", limit, actual });
    }
    let stay_queued = request.stay_queued;
    if stay_queued && (lease == 0 || request.wait.is_none()) {
        return refused("stay_queued requires lease and wait".into());
    }
    let options = LockOptions {
        lease,
        ttl_ms,
        owner,
        wait: None,
        stay_queued,
        etcd: false,
        any: request.any,
        has_idempotency_key: false,
        asked_at: Instant::now(),
    };
    let Some(text) = request.wait else { return Ok(options) };
    match parse_duration(&text) {
        Some(wait) if wait <= most || stay_queued => {
            Ok(LockOptions { wait: Some(wait.min(most)), ..options })
        }
        Some(_) => refused(format!("wait must be at most {}", show_duration(most))),
        None => refused(format!("wait must be a duration such as 500ms or 10s, not {:?}", &*text)),
    }
}

fn joins_etcd_queue(headers: &HeaderMap) -> Result<bool, ApiError> {
    match single(headers, &ETCD_QUEUE)? {
        None => Ok(false),
        Some(value) if value == b"true" => Ok(true),
        Some(_) => {
            Err(ApiError::BadRequest(format!("header {ETCD_QUEUE}: the value must be true")))
        }
    }
}

parameters! {
    TakeParameters {
        /// how long the server may take, such as `5s`; `wait` is not part of it
        #[param(inline, value_type = Option<schemas::DurationText>)]
        timeout: Option<Duration>,
        /// redirect to the leader (307) instead of forwarding the request, unless it has a token or an `Origin`
        redirect: Option<bool>,
    }
}

/// Acquire a lock
///
/// Clients get the lock in the order of their requests. A lock is held as long as a lease: either
/// one that is created for it (`ttl`), which the client has to keep alive, or an existing one
/// (`lease`). A repeated request with the same lease gets the same response.
///
/// With `wait` the request joins the queue and is answered once it holds the lock. It leaves the
/// queue when the wait is over, when the client closes the connection, or when its lease ends.
/// During the wait, the server keeps a lease alive that it created for the lock. To wait for
/// longer than one request may last, use `stay_queued`.
///
/// With `any` the name is a prefix. The request locks the first key with that prefix that nobody has
/// locked, or waits for one. The lock is named after that key, and `entry` has its value. So the keys can
/// be the jobs of a queue, or the slots of a semaphore.
///
/// A client that was paused may believe that it still holds the lock. So send `token` with every
/// write, as `Mmapd-Fence: NAME;TOKEN`: the write is rejected with 412 once another client holds
/// the lock.
#[utoipa::path(
    post, path = "/v1/locks/{name}", operation_id = "takeLock", tag = "locks",
    params(
        NameInPath,
        TakeParameters,
        ("Idempotency-Key" = Option<String>, Header, description = "1 to 255 bytes that identify the request: a retry is not executed, but gets the first response, with `Idempotency-Replayed: true`"),
        ("Mmapd-Fence" = Option<String>, Header, description = "`NAME;TOKEN`: execute the request only if this other lock is held with this token"),
        ("Mmapd-Etcd-Queue" = Option<String>, Header, description = "`true`: the client will itself wait in etcd's queue of this name, with the key `NAME/LEASE`. The response then does not wait for etcd's clients, and they are not rejected"),
    ),
    request_body = LockRequest,
    responses(
        (status = 200, body = LockHeld, description = "the lock is held"),
        (status = 404, description = "`not-found`: there is no such lease"),
        (status = 408, description = "`request-timeout`: the body did not arrive in time"),
        (status = 409, description = "`conflict`: another client holds the lock, or no key is free, and the wait is over, or the lease ended during the wait; `still-queued`: see `stay_queued`"),
        (status = 413, description = "`too-large`: the body"),
        (status = 422, description = "`unprocessable`: the owner is too long, or the `Idempotency-Key` was used for another request; `over-quota`: the caller has too many leases and locks"),
        (status = 503, description = "`no-leader`, `rebuilding`; `draining`: the node is shutting down, which ends the wait"),
        (status = 507, description = "`quota-exceeded`, or `no-space`: the disk is full"),
    ),
)]
pub(crate) async fn take(context: RequestContext, request: Request) -> Result<Response, HttpError> {
    let (mut head, body) = request.into_parts();
    extract::refuse_conditions(&head.headers)?;
    let name = lock_name(&head.uri)?;
    let TakeParameters { timeout, redirect } = query(&head.uri)?;
    let timeout = context.timeout(timeout)?;
    context.precheck(&[Permission::new(Verb::Lock, KeyRange::key(&name))])?;
    if let Some(redirect) = leader_redirect(&context, redirect, &head.uri)? {
        return Ok(redirect);
    }
    // A waiting request holds no in-flight permit. Otherwise, waiters could use up their caller's
    // share.
    let waiter = admission::rest_stream_permit(&context)?;
    let _shutdown = admission::shutdown_permit(&context)?;
    let body = extract::body(&head.headers, body, BODY_MAX, &context.config.http).await?;
    let request: LockRequest = json_body::json(&body)?;
    if request.will_renew {
        context.precheck(&[Permission::all(Verb::Lease)])?;
    }
    let mut options = lock_options(request, context.config.limits.max_timeout)?;
    let write = write_options(&head.headers, timeout)?;
    options.etcd = joins_etcd_queue(&head.headers)?;
    if options.any && options.etcd {
        let why =
            "any cannot be combined with the etcd option, because etcd's clients do not lock keys";
        return Err(ApiError::BadRequest(why.into()).into());
    }
    options.has_idempotency_key = write.idempotency_key.is_some();
    let reader = options.any.then(|| Reader::for_step(&context, options.permissions(&name)));
    let reader = reader.transpose()?;
    let attempt = locks::request(&context, write, &name, &options).await?.result;
    InFlightPermit::exchange(&head.extensions, waiter);
    let disconnect = head.extensions.remove::<Arrival>().map(|arrival| arrival.disconnect);
    let disconnected = async {
        match disconnect {
            Some(signal) => signal.disconnected().await,
            None => std::future::pending().await,
        }
    };
    let waiting = Instant::now();
    let acquired = locks::claim(&context, &name, options, attempt, disconnected).await;
    let waited = Waited(waiting.elapsed());
    let held = match (acquired, reader) {
        (Ok(lock), Some(reader)) => {
            let read =
                AfterWrite { reader, key: lock.name.clone(), index: Some(lock.token), timeout };
            let held = lock_held(lock);
            read.respond(&context, move |entry| LockHeld { entry: Some(entry), ..held.clone() })
                .await
        }
        (acquired, _) => acquired.map(|lock| Json(lock_held(lock)).into_response()),
    };
    let mut response = held.map_err(HttpError).into_response();
    response.extensions_mut().insert(waited);
    Ok(response)
}

/// Read a lock
///
/// Returns the holder and the waiting clients. 404 means that the lock is free, or held by an etcd client.
#[utoipa::path(
    get, path = "/v1/locks/{name}", operation_id = "getLock", tag = "locks",
    params(
        NameInPath,
        Reading,
    ),
    responses(
        (status = 200, body = LockInfo, description = "the lock is held"),
        (status = 404, description = "`not-found`: the lock is free, or held by an etcd client"),
        (status = 503, description = "`no-leader`, `draining`, `rebuilding`"),
    ),
)]
pub(crate) async fn look(context: RequestContext, request: Request) -> Result<Response, HttpError> {
    let uri = request.uri();
    let name = lock_name(uri)?;
    let reading: Reading = query(uri)?;
    let reader = Reader::authorize(&context, [Permission::new(Verb::Lock, KeyRange::key(&name))])?;
    if let Some(redirect) = leader_redirect(&context, reading.redirect, uri)? {
        return Ok(redirect);
    }
    let view = reader.view(&context, reading.options(&context)?).await?;
    let Some(lock) = view.lock(&name, WAITERS_MAX)? else {
        let is_taken = view.has_contender(&name)?;
        let why = if is_taken { "an etcd client holds this lock" } else { "the lock is not held" };
        return Err(ApiError::NotFound(why.into()).into());
    };
    let waiting: Vec<Waiter> = lock.waiting.into_iter().map(|it| waiter(&view, it)).collect();
    let holder = holder(&view, &name, lock.holder);
    let queue = waiting.len() as u64;
    Ok(Json(LockInfo { revision: view.revision(), holder, queue, waiting }).into_response())
}

parameters! {
    LocksParameters {
        /// the size of a page; at most `limits.list_items`, which is also the default
        #[param(minimum = 1)]
        limit: Option<u64>,
        /// only names after this one: `next` of the previous page
        #[param(value_type = Option<String>)]
        after: Option<Bytes>,
        /// only names with this prefix
        #[param(value_type = Option<String>)]
        prefix: Option<Bytes>,
        /// add the queue of each lock
        waiting: Option<bool>,
    }
}

/// List locks
///
/// Lists the held locks in the order of their names. Each page comes from one consistent snapshot.
#[utoipa::path(
    get, path = "/v1/locks", operation_id = "listLocks", tag = "locks",
    params(
        LocksParameters,
        Reading,
    ),
    responses(
        (status = 200, body = LockPage, description = "a page"),
    ),
)]
pub(crate) async fn list(context: RequestContext, request: Request) -> Result<Response, HttpError> {
    let uri = request.uri();
    let (LocksParameters { limit, after, prefix, waiting }, reading) = query::<(_, Reading)>(uri)?;
    let limit = page_limit(&context, limit)?;
    let names = KeyRange::prefix(&prefix.unwrap_or_default());
    let rest = names.after(&after.unwrap_or_default());
    let reader = Reader::authorize(&context, [Permission::new(Verb::Lock, names)])?;
    read_page(&context, &reader, uri, &reading, move |view, share| {
        let mut found = view.locks(&rest, limit + 1)?;
        let more = found.len() > limit;
        found.truncate(limit);
        let next = found.last().filter(|_| more).map(|(name, _)| percent_encode(name));
        let mut locks = Vec::new();
        for (name, claim) in found {
            let mut held = holder(view, &name, claim);
            if waiting == Some(true)
                && let Some(mut lock) = view.lock(&name, WAITERS_MAX)?
            {
                held.queue = Some(lock.waiting.len() as u64);
                lock.waiting.truncate(WAITERS_LISTED);
                share.reserve(lock.waiting.iter().map(|it| it.owner.len() as u64).sum())?;
                held.waiting = Some(lock.waiting.into_iter().map(|it| waiter(view, it)).collect());
            }
            locks.push(held);
        }
        Ok(LockPage { revision: view.revision(), locks, more, next })
    })
    .await
    .map_err(HttpError)
}

parameters! {
    ReleaseParameters {
        /// the token of the lock
        token: Option<u64>,
        /// the ticket of the holder or of a waiting client, instead of `token`
        ticket: Option<u64>,
    }
}

/// Release a lock
///
/// Releases a lock, or leaves its queue. A lease that was created for the lock ends, and all keys
/// attached to it are deleted. Other leases continue. The first client in the queue gets the lock
/// at once. If `auth.tokens` is set, the caller needs write access to each deleted key.
#[utoipa::path(
    delete, path = "/v1/locks/{name}", operation_id = "releaseLock", tag = "locks",
    params(
        NameInPath,
        ReleaseParameters,
        Forwarding,
        WriteHeaders,
    ),
    responses(
        (status = 200, body = LockReleased, description = "the lock was released"),
        (status = 404, description = "`not-found`: no client holds or awaits the lock with this token or ticket"),
        (status = 503, description = "`no-leader`, `draining`, `out-of-time`"),
    ),
)]
pub(crate) async fn release(
    context: RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (head, _) = request.into_parts();
    extract::refuse_conditions(&head.headers)?;
    let name = lock_name(&head.uri)?;
    let (own, Forwarding { timeout, redirect }) = query::<(ReleaseParameters, _)>(&head.uri)?;
    let timeout = context.timeout(timeout)?;
    let ticket = match (own.token, own.ticket) {
        (Some(number), None) | (None, Some(number)) => number,
        (None, None) | (Some(_), Some(_)) => {
            return Err(ApiError::BadRequest("specify either token or ticket".into()).into());
        }
    };
    context.precheck(&[Permission::new(Verb::Lock, KeyRange::key(&name))])?;
    if let Some(redirect) = leader_redirect(&context, redirect, &head.uri)? {
        return Ok(redirect);
    }
    let options = write_options(&head.headers, timeout)?;
    let revision = locks::release(&context, options, name, ticket).await?.result;
    Ok(Json(LockReleased { revision }).into_response())
}

/// The name of the lock that a request is about.
fn lock_name(uri: &Uri) -> Result<Bytes, ApiError> {
    let name = extract::name(uri, PREFIX)?;
    if name.is_empty() {
        return Err(ApiError::BadRequest("the lock name must not be empty".into()));
    }
    if name.len() > LOCK_NAME_MAX {
        let (limit, actual) = (LOCK_NAME_MAX as u64, name.len() as u64);
        return Err(ApiError::KeyTooLarge { limit, actual });
    }
    Ok(name.into())
}
