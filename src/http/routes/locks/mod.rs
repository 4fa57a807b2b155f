//! `/v1/locks`: locks with a fair queue. A lock is held as long as a lease, and has a fencing token
//! that increases with each holder and that every write can name.

mod queue;

use std::time::Duration;

use axum::Json;
use axum::extract::Request;
use axum::http::{HeaderMap, Uri};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use tokio::sync::SemaphorePermit;
use tokio::time::Instant;
use utoipa::openapi::path::{Parameter, ParameterIn};
use utoipa_axum::routes;

use crate::http::connection::{Arrival, DisconnectSignal};
use crate::http::declared::Declared;
use crate::http::request::extract;
use crate::http::request::layer::Waited;
use crate::http::request::parameters::{Forwarding, Reading, name_in_path, parameters, query};
use crate::http::request::{ApiError, Edge, Need, Verb, json_body};
use crate::http::routes::pages::percent_encode;
use crate::http::routes::write::lease_ttl_ms;
use crate::http::routes::write::{WriteHeaders, WriteResult};
use api::answers::{LockHeld, LockInfo, LockPage, LockReleased, Waiter};
use api::encoding::{encode_key, id_text};
use api::requests::LockRequest;
use api::{parse_duration, show_duration};
use queue::{QueuedLock, WaitError};
use state::{Applied, Claim, Command, KeyRange, LOCK_NAME_MAX, OWNER_MAX, View};

pub(crate) fn routes() -> Vec<Declared> {
    vec![Declared::data_but_post(routes!(look, release, take)), Declared::data(routes!(list))]
}

const PREFIX: &str = "/v1/locks/";
/// How long a refusal waits until this replica knows the holder that it names.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(1);
/// Largest body.
const BODY_MAX: u64 = 64 << 10;
/// The most waiting clients that are listed and counted.
const WAITERS_MAX: usize = 1000;
/// How many waiting clients a listing shows for each lock.
const WAITERS_LISTED: usize = 10;

fn lock_held(name: &[u8], claim: Claim) -> LockHeld {
    let (name, name_b64) = encode_key(name);
    let Claim { ticket, token, lease, owner, .. } = claim;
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
    }
}

fn age(view: &View, claim: &Claim) -> Option<String> {
    let ms = view.time_ms().saturating_sub(claim.since_ms?);
    Some(show_duration(Duration::from_millis(ms)))
}

fn holder(view: &View, name: &[u8], claim: Claim) -> LockHeld {
    LockHeld { held_for: age(view, &claim), ..lock_held(name, claim) }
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
        let about = "1 to 512 bytes, percent-encoded; `/` may stay as it is";
        vec![name_in_path("name", about, "jobs")]
    }
}

/// A validated request for a lock.
struct LockOptions {
    /// 0: create a lease.
    lease: u64,
    /// The time to live of the created lease.
    ttl_ms: u64,
    owner: String,
    wait: Option<Duration>,
}

impl LockOptions {
    fn read(request: LockRequest, most: Duration) -> Result<Self, ApiError> {
        let refused = |why: String| Err(ApiError::BadRequest(why));
        let (lease, ttl_ms) = match (request.lease, request.ttl) {
            (Some(0), None) => return Err(ApiError::NotFound("there is no lease 0".into())),
            (Some(id), None) => (id, 0),
            (None, Some(ttl)) => (0, lease_ttl_ms(&ttl)?),
            (None, None) | (Some(_), Some(_)) => {
                return refused("give ttl, or lease: a lock is held as long as one lease".into());
            }
        };
        let owner = request.owner.unwrap_or_default();
        if owner.len() > OWNER_MAX {
            let (limit, actual) = (OWNER_MAX as u64, owner.len() as u64);
            return Err(ApiError::Beyond { what: "bytes of the owner", limit, actual });
        }
        let Some(text) = request.wait else {
            return Ok(Self { lease, ttl_ms, owner, wait: None });
        };
        match parse_duration(&text) {
            Some(wait) if wait <= most => Ok(Self { lease, ttl_ms, owner, wait: Some(wait) }),
            Some(_) => refused(format!("wait is at most {}", show_duration(most))),
            None => refused(format!("wait is a duration such as 500ms or 10s, not {:?}", &*text)),
        }
    }
}

parameters! {
    TakeParameters {
        /// how long the server may take, such as `5s`; `wait` is not part of it
        #[param(value_type = Option<String>)]
        timeout: Option<Duration>,
        /// redirect to the leader (307) instead of forwarding the request, unless it has a token
        redirect: Option<bool>,
    }
}

/// Take a lock
///
/// Clients get the lock in the order of their requests. A lock is held as long as a lease: either
/// one that is created for it (`ttl`), which the client has to keep alive, or an existing one
/// (`lease`). A repeated request with the same lease gets the same response.
///
/// With `wait` the request joins the queue and is answered once it holds the lock. It leaves the
/// queue when the wait is over, when the client closes the connection, or when its lease ends.
/// During the wait, the server keeps a lease alive that it created for the lock.
///
/// A client that was paused may believe that it still holds the lock. So send `token` with every
/// write, as `Mmapd-Fence: NAME;TOKEN`: the write is refused with 412 once another client holds the
/// lock.
#[utoipa::path(
    post, path = "/v1/locks/{name}", operation_id = "takeLock", tag = "locks",
    params(
        NameInPath,
        TakeParameters,
        ("Idempotency-Key" = Option<String>, Header, description = "1 to 255 bytes that identify the request: a repetition is not executed, but gets the first response, with `Idempotency-Replayed: true`"),
        ("Mmapd-Fence" = Option<String>, Header, description = "`NAME;TOKEN`: execute the request only if this other lock is held with this token"),
    ),
    request_body = LockRequest,
    responses(
        (status = 200, body = LockHeld, description = "the lock is held"),
        (status = 404, description = "`not-found`: there is no such lease"),
        (status = 408, description = "`request-timeout`: the body did not arrive in time"),
        (status = 409, description = "`conflict`: another client holds the lock and the wait is over, or the lease ended during the wait"),
        (status = 413, description = "`too-large`: the body"),
        (status = 422, description = "`unprocessable`: the owner is too long, or the `Idempotency-Key` was used for another request"),
        (status = 503, description = "`no-leader`, `rebuilding`; `draining`: the node is shutting down, which ends the wait"),
        (status = 507, description = "`quota-exceeded`, or `no-space`: the disk is full"),
    ),
)]
pub(crate) async fn take(edge: Edge, request: Request) -> Result<Response, ApiError> {
    let (mut head, body) = request.into_parts();
    extract::refuse_conditions(&head.headers)?;
    let name = lock_name(&head.uri)?;
    let TakeParameters { timeout, redirect } = query(&head.uri)?;
    let timeout = edge.timeout(timeout)?;
    edge.precheck(&[Need::new(Verb::Lock, KeyRange::key(&name))])?;
    if let Some(redirect) = edge.redirect(redirect, &head.uri)? {
        return Ok(redirect);
    }
    // A waiting request holds no in-flight permit. Otherwise, with many waiting clients, the holder
    // could not release the lock.
    let (permit, _counted) = edge.admit_wait()?;
    let body = extract::body(&head.headers, body, BODY_MAX, &edge.config.http).await?;
    let options = LockOptions::read(json_body::json(&body)?, edge.config.limits.max_timeout)?;
    let done = edge.request_lock(&head.headers, timeout, &name, &options).await?;
    drop(permit);
    let disconnect = head.extensions.remove::<Arrival>().map(|arrival| arrival.disconnect);
    let waiting = Instant::now();
    let claim = edge.claim_for(&name, options, &done.applied, disconnect).await;
    let mut response = done.answer(|_| Ok(Json(lock_held(&name, claim?)).into_response()));
    response.extensions_mut().insert(Waited(waiting.elapsed()));
    Ok(response)
}

impl Edge {
    /// An in-flight permit until the wait begins, and a `forwarded` permit for the whole request,
    /// so that the node waits for it on shutdown.
    fn admit_wait(&self) -> Result<(SemaphorePermit<'_>, SemaphorePermit<'_>), ApiError> {
        self.check_cluster()?;
        let permits = self.in_flight.try_acquire().and_then(|permit| {
            let counted = self.forwarded.try_acquire()?;
            Ok((permit, counted))
        });
        permits.map_err(|_| {
            if self.handle.is_draining() {
                ApiError::Draining("this node is shutting down".into())
            } else {
                crate::http::connection::limit_reached("limits.in_flight");
                ApiError::Overloaded
            }
        })
    }

    async fn request_lock(
        &self,
        headers: &HeaderMap,
        timeout: Duration,
        name: &Bytes,
        options: &LockOptions,
    ) -> Result<WriteResult, ApiError> {
        let command = Command::Lock {
            name: name.clone(),
            lease: options.lease,
            ttl_ms: options.ttl_ms,
            owner: options.owner.clone(),
            queue: options.wait.is_some(),
        };
        self.write(headers, timeout, command).await
    }

    /// Turns the leader's answer into the claim, after a wait if the client is in the queue.
    async fn claim_for(
        &self,
        name: &Bytes,
        options: LockOptions,
        applied: &Applied,
        disconnect: Option<DisconnectSignal>,
    ) -> Result<Claim, ApiError> {
        if let Applied::Held { token } = applied {
            self.handle.reached(*token, HOLDER_TIMEOUT).await;
            return Err(self.conflict(name, Some(*token)));
        }
        let Applied::Locked { ticket, token, lease } = *applied else {
            return Err(ApiError::of(applied.clone()));
        };
        match (token, options.wait) {
            (Some(token), _) => {
                Ok(Claim { ticket, token, lease, owner: options.owner, since_ms: None })
            }
            // Another request with the same lease is waiting.
            (None, None) => Err(self.conflict(name, None)),
            (None, Some(wait)) => {
                let release_timeout = self.config.limits.request_timeout;
                let queued = QueuedLock::new(
                    self.handle.clone(),
                    name.clone(),
                    ticket,
                    lease,
                    Instant::now() + wait,
                    release_timeout,
                );
                let new_lease_ttl =
                    (options.lease == 0).then(|| Duration::from_millis(options.ttl_ms));
                self.wait(queued, name, new_lease_ttl, disconnect).await
            }
        }
    }

    async fn wait(
        &self,
        queued: QueuedLock,
        name: &[u8],
        new_lease_ttl: Option<Duration>,
        disconnect: Option<DisconnectSignal>,
    ) -> Result<Claim, ApiError> {
        let needs = vec![Need::new(Verb::Lock, KeyRange::key(name))];
        let waited = tokio::select! {
            biased;
            error = self.until_revoked(needs) => Err(WaitError::Revoked(error)),
            waited = queued.wait(new_lease_ttl, disconnect.as_ref()) => waited,
        };
        let wait_error = match waited {
            Ok(claim) => {
                queued.claim();
                return Ok(claim);
            }
            Err(WaitError::Removed) => {
                queued.claim();
                return Err(ApiError::Conflict(
                    "the place in the queue is gone: its lease ended, or it was given back".into(),
                ));
            }
            Err(wait_error) => wait_error,
        };
        let why = match wait_error {
            WaitError::Unreadable(error) | WaitError::Revoked(error) => error,
            WaitError::Draining => ApiError::Draining("this node is shutting down".into()),
            WaitError::Removed | WaitError::TimedOut | WaitError::Disconnected => {
                self.conflict(name, None)
            }
        };
        queued.leave().await.map_err(|_| {
            ApiError::OutcomeUnknown("the place in the queue stays there until its lease ends")
        })?;
        Err(why)
    }

    /// A conflict that names the holder, if this replica knows it. `token` is the one that the
    /// leader gave.
    fn conflict(&self, name: &[u8], token: Option<u64>) -> ApiError {
        let known = self.handle.stale_view().lock(name, 0).ok().flatten();
        let holder = known.map(|lock| lock.holder);
        let holder = holder.filter(|holder| token.is_none_or(|token| token == holder.token));
        let token = token.or(holder.as_ref().map(|holder| holder.token));
        let owner = holder.map(|holder| holder.owner).filter(|owner| !owner.is_empty());
        ApiError::Conflict(match (token, owner) {
            (Some(token), Some(owner)) => {
                format!("{owner:?} holds this lock, with token {token}")
            }
            (Some(token), None) => format!("somebody holds this lock, with token {token}"),
            (None, _) => "somebody else had this lock".into(),
        })
    }
}

/// Look at a lock
///
/// Returns the holder and the waiting clients. 404 means that the lock is free.
#[utoipa::path(
    get, path = "/v1/locks/{name}", operation_id = "getLock", tag = "locks",
    params(
        NameInPath,
        Reading,
    ),
    responses(
        (status = 200, body = LockInfo, description = "the lock is held"),
        (status = 404, description = "`not-found`: the lock is free"),
        (status = 503, description = "`no-leader`, `draining`, `rebuilding`"),
    ),
)]
pub(crate) async fn look(edge: Edge, request: Request) -> Result<Response, ApiError> {
    let uri = request.uri();
    let name = lock_name(uri)?;
    let reading: Reading = query(uri)?;
    edge.allow(&[Need::new(Verb::Lock, KeyRange::key(&name))])?;
    if let Some(redirect) = edge.redirect(reading.redirect, uri)? {
        return Ok(redirect);
    }
    let view = edge.view(&reading).await?;
    let Some(lock) = view.lock(&name, WAITERS_MAX)? else {
        return Err(ApiError::NotFound("nobody holds this lock".into()));
    };
    let waiting: Vec<Waiter> = lock.waiting.into_iter().map(|it| waiter(&view, it)).collect();
    let holder = holder(&view, &name, lock.holder);
    let queue = waiting.len() as u64;
    Ok(Json(LockInfo { revision: view.revision(), holder, queue, waiting }).into_response())
}

parameters! {
    LocksParameters {
        /// the size of a page; at most `limits.list_items`, which is also the default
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
pub(crate) async fn list(edge: Edge, request: Request) -> Result<Response, ApiError> {
    let uri = request.uri();
    let (LocksParameters { limit, after, prefix, waiting }, reading) = query::<(_, Reading)>(uri)?;
    let limit = edge.page_limit(limit)?;
    let names = KeyRange::prefix(&prefix.unwrap_or_default());
    let rest = names.after(&after.unwrap_or_default());
    edge.allow(&[Need::new(Verb::Lock, names)])?;
    edge.read_page(uri, &reading, move |view, share| {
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
}

parameters! {
    ReleaseParameters {
        /// the token of the lock
        token: Option<u64>,
        /// the ticket of the holder or of a waiting client, instead of `token`
        ticket: Option<u64>,
    }
}

/// Give a lock back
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
pub(crate) async fn release(edge: Edge, request: Request) -> Result<Response, ApiError> {
    let (head, _) = request.into_parts();
    extract::refuse_conditions(&head.headers)?;
    let name = lock_name(&head.uri)?;
    let (own, Forwarding { timeout, redirect }) = query::<(ReleaseParameters, _)>(&head.uri)?;
    let timeout = edge.timeout(timeout)?;
    let ticket = match (own.token, own.ticket) {
        (Some(number), None) | (None, Some(number)) => number,
        (None, None) | (Some(_), Some(_)) => {
            return Err(ApiError::BadRequest("give token, or ticket: which one is yours?".into()));
        }
    };
    edge.precheck(&[Need::new(Verb::Lock, KeyRange::key(&name))])?;
    if let Some(redirect) = edge.redirect(redirect, &head.uri)? {
        return Ok(redirect);
    }
    let lock_name = name.clone();
    let new_lease_ttl = move |view: &View| {
        let Some(lock) = view.lock(&lock_name, usize::MAX)? else { return Ok(None) };
        let is_it = |claim: &Claim| claim.ticket == ticket || claim.token == ticket;
        let claim = [lock.holder].into_iter().chain(lock.waiting).find(is_it);
        // A lease that was created for the lock ends with it.
        Ok(claim.filter(|claim| claim.lease == claim.ticket).map(|claim| claim.lease))
    };
    edge.check_lease_keys(timeout, new_lease_ttl).await?;
    let done = edge.write(&head.headers, timeout, Command::Unlock { name, ticket }).await?;
    Ok(done.answer(|applied| {
        let Applied::Unlocked { revision } = applied else { return Err(ApiError::of(applied)) };
        Ok(Json(LockReleased { revision }).into_response())
    }))
}

/// The name of the lock that a request is about.
fn lock_name(uri: &Uri) -> Result<Bytes, ApiError> {
    let name = extract::name(uri, PREFIX)?;
    if name.is_empty() {
        return Err(ApiError::BadRequest("the name of a lock has at least one byte".into()));
    }
    if name.len() > LOCK_NAME_MAX {
        let (limit, actual) = (LOCK_NAME_MAX as u64, name.len() as u64);
        return Err(ApiError::KeyTooLarge { limit, actual });
    }
    Ok(name.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_continues_a_listing_is_read_as_it_was() {
        let name: Vec<u8> = (0..=255).collect();
        let text = percent_encode(&name);
        let given: LocksParameters = query(&format!("/x?after={text}").parse().unwrap()).unwrap();
        assert_eq!(given.after.as_deref(), Some(&name[..]));
    }

    #[test]
    fn a_lock_is_asked_for_with_one_lease() {
        let read = |json: &str| {
            let request = json_body::json(json.as_bytes())?;
            LockOptions::read(request, Duration::from_mins(1))
                .map(|it| (it.lease, it.ttl_ms, it.wait))
        };
        let second = Some(Duration::from_secs(1));
        assert_eq!(read(r#"{"ttl":"30s"}"#), Ok((0, 30_000, None)));
        assert_eq!(read(r#"{"ttl":30}"#), Ok((0, 30_000, None)));
        assert_eq!(read(r#"{"lease":7,"wait":"1s"}"#), Ok((7, 0, second)));
        assert_eq!(read(r#"{"ttl":"1s","wait":"1m"}"#).map(|it| it.1), Ok(1000));
        for bad in [
            "{}",
            r#"{"ttl":"30s","lease":7}"#,
            r#"{"ttl":"999ms"}"#,
            r#"{"ttl":0}"#,
            r#"{"ttl":"30s","wait":"60001ms"}"#,
            r#"{"ttl":"30s","wait":"long"}"#,
            r#"{"ttl":"30s","name":"x"}"#,
        ] {
            assert!(matches!(read(bad), Err(ApiError::BadRequest(_))), "{bad}");
        }
    }
}
