//! `POST /v1/txn`: several comparisons and steps, executed atomically.

mod body;
mod size;

use axum::Json;
use axum::extract::Request;
use axum::http::HeaderMap;
use axum::response::{IntoResponse, Response};
use tokio::time::Instant;

use super::keys::envelope::{entry_json, write_json};
use super::leases::lease_made;
use crate::declared::{Declared, routes};
use crate::routes::redirect::leader_redirect;
use crate::routes::write::{WriteHeaders, fence, write_options};
use api::answers::{Envelope, Incremented, StepDeleted, StepItems, StepResult, TxnAnswer};
use api::requests::TxnRequest;
use credentials::auth::Verb;
use mmapd_http::request::counted_body::{counted_response, read_body};
use mmapd_http::request::extract;
use mmapd_http::request::parameters::{Forwarding, Reading, parameters, query};
use mmapd_http::request::problem::HttpError;
use mmapd_http::request::schemas;
use replica::node::Consistency;
use service::admission::{ByteShare, Slice, charge, txn_charge};
use service::keys::TxnResult;
use service::pacing::pace;
use service::reads::ReadOptions;
use service::{ApiError, Committed, RequestContext, keys, reads};
use state::{Cost, Meter, Op, OpResult, OwnedRecord, Txn, View};

/// A transaction that only gets so many single keys does not wait behind its caller's long reads. Clients combine
/// concurrent gets into such transactions.
const SHORT_READ_KEYS: usize = 128;
/// The most memory for the result of such a transaction.
const SHORT_READ_BYTES: usize = 256 << 10;

pub(crate) fn routes() -> Vec<Declared> {
    vec![Declared::data(routes!(transact))]
}

parameters! {
    TxnParameters {
        /// for transactions that only read: `linearizable` (default), `lease` or `stale`
        #[param(inline, value_type = Option<schemas::ConsistencyText>)]
        consistency: Option<Consistency>,
        /// for transactions that only read: wait until this replica has applied this revision
        min_revision: Option<u64>,
    }
}

/// Execute a transaction
///
/// If all comparisons in `if` hold, the steps in `then` are executed, else those in `else`. Either
/// all of them happen or none, at one revision, and no reader sees a part of them. Comparisons see
/// the state before the transaction. Each step sees the changes of the steps before it. No key can
/// be written twice, or written and deleted. A key in base64 is given as `key_b64`, `prefix_b64`, `start_b64` or
/// `end_b64`.
///
/// A transaction that only reads does not enter the log. Only such transactions accept
/// `consistency` and `min_revision`, and `Idempotency-Key` has no effect on them. All results of a
/// transaction together hold up to 8 MiB of keys and values.
#[utoipa::path(
    post, path = "/v1/txn", operation_id = "transact", tag = "transactions",
    params(
        TxnParameters,
        Forwarding,
        WriteHeaders,
    ),
    request_body = TxnRequest,
    responses(
        (status = 200, body = TxnAnswer, description = "the transaction was executed, with `then` or `else`"),
        (status = 404, description = "`not-found`: there is no such lease, or `keep_value` or `keep_lifetime` names a \
         missing key"),
        (status = 408, description = "`request-timeout`: the body did not arrive in time"),
        (status = 409, description = "`conflict`: the id for the new lease is in use"),
        (status = 412, description = "`precondition-failed`: with the reason `bound`, an increment would pass its `min` or `max`, and neither `then` nor `else` was executed; or the lock in `Mmapd-Fence` is not held with that token"),
        (status = 413, description = "`too-large`: the body, or a value"),
        (status = 414, description = "`too-large`: a key"),
        (status = 422, description = "`unprocessable`: too many operations or compared keys, a key that is written twice, a lease that no step creates, a counter that is no integer or overflows, or an `Idempotency-Key` that was used for another request"),
        (status = 503, description = "`no-leader`, `draining`, `rebuilding`, `out-of-time`"),
        (status = 507, description = "`quota-exceeded`, or `no-space`: the disk is full"),
    ),
)]
pub(crate) async fn transact(
    context: RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (head, body) = request.into_parts();
    extract::refuse_conditions(&head.headers)?;
    let (TxnParameters { consistency, min_revision }, Forwarding { timeout, redirect }) =
        query(&head.uri)?;
    let (limits, mut wait) = (&context.config.limits, context.timeout(timeout)?);
    // The keys are in the body. A caller without any permission need not send it.
    context.precheck_any(&[Verb::Read, Verb::Write, Verb::Lease])?;
    if let Some(redirect) = leader_redirect(&context, redirect, &head.uri)? {
        return Ok(redirect);
    }
    let (body, share) = read_body(&context, &head, body, limits.txn_bytes, &mut wait).await?;
    let txn = body::read(&body, limits)?;
    let parts = txn.compares.len() + txn.then.len() + txn.otherwise.len();
    let (_charge, txn) = match txn_charge(&context, parts) {
        Ok(charge) => (charge, txn),
        Err(bytes) => {
            drop(txn);
            (Some(charge(&context, bytes, &mut wait).await?), body::read(&body, limits)?)
        }
    };
    drop(body);
    if txn.is_read_only() {
        let reading = Reading { consistency, min_revision, timeout, redirect };
        let options = ReadOptions { timeout: wait, ..reading.options(&context)? };
        return read(&context, &head.headers, options, txn, share).await.map_err(HttpError);
    }
    let given = [("consistency", consistency.is_some()), ("min_revision", min_revision.is_some())];
    if let Some((read, _)) = given.into_iter().find(|(_, is_given)| *is_given) {
        return Err(
            ApiError::BadRequest(format!("{read} applies only to read-only transactions")).into()
        );
    }
    let options = write_options(&head.headers, wait)?.with_share(share);
    let Committed { result, receipt, share } =
        keys::transact(&context, options, txn.clone()).await?;
    Ok(counted_response(share, Json(answer(&txn, result, receipt.time_ms)).into_response()))
}

/// Executes a transaction that only reads, on a view.
async fn read(
    context: &RequestContext,
    headers: &HeaderMap,
    mut options: ReadOptions,
    txn: Txn,
    mut share: ByteShare,
) -> Result<Response, ApiError> {
    let (until, fence) = (Instant::now() + options.timeout, fence(headers)?);
    let reader = reads::txn_reader(context, &txn, fence.clone())?;
    let is_probe = txn.compares.is_empty() && txn.then.is_empty() && fence.is_none();
    if is_probe && options.consistency == Consistency::Linearizable {
        pace(context, &[], &mut options.timeout).await;
    }
    let view = reader.view(context, options).await?;
    if is_probe {
        // Clients probe their node with this, so it must not wait behind long reads.
        let answer = TxnAnswer { succeeded: true, revision: view.revision(), results: Vec::new() };
        return Ok(Json(answer).into_response());
    }
    if fence.is_none()
        && let Some(keys) = single_keys(&txn)
    {
        if let Some(read) = reads::pages_of(context, &view, &keys, options.timeout) {
            read.await?;
        }
        let body_bytes = share.bytes();
        match respond(&view, &txn, &mut share, |cost| cost.bytes <= SHORT_READ_BYTES) {
            Ok(response) => return Ok(response),
            // The long read reports the error, if there is one.
            Err(_) => share.restart(body_bytes),
        }
    }
    let read = move |view: &View, share: &mut ByteShare, slice: &mut Slice| {
        fence.iter().try_for_each(|fence| reads::check_fence(view, fence))?;
        respond(view, &txn, share, |_| slice.proceed())
    };
    // Boxed, so that writes do not pay for its size.
    Box::pin(reader.charged_read(context, view, share, until, read)).await
}

/// The keys of a transaction that only gets a few single keys.
fn single_keys(txn: &Txn) -> Option<Vec<&[u8]>> {
    if !txn.compares.is_empty() || txn.then.len() > SHORT_READ_KEYS {
        return None;
    }
    let keys = txn.then.iter().map(|step| {
        if let Op::Get { range, .. } = step { Some(&range.only_key()?[..]) } else { None }
    });
    keys.collect()
}

/// Executes a transaction that only reads, as long as `proceeds` allows.
fn respond(
    view: &View,
    txn: &Txn,
    share: &mut ByteShare,
    mut proceeds: impl FnMut(Cost) -> bool,
) -> Result<Response, ApiError> {
    let body_bytes = share.bytes();
    let mut allows =
        |cost: Cost| proceeds(cost) && share.reserve_total(body_bytes + cost.bytes as u64).is_ok();
    let read = state::read(view, txn, &mut Meter::new(&mut allows))?;
    let answer = answer(txn, read.try_into()?, view.time_ms());
    Ok(counted_response(share.take(), Json(answer).into_response()))
}

/// `now_ms` is the clock of the log, which decides the remaining TTLs.
fn answer(txn: &Txn, result: TxnResult, now_ms: u64) -> TxnAnswer {
    let TxnResult { succeeded, revision, results } = result;
    let results = txn
        .branch(succeeded)
        .iter()
        .zip(results)
        .map(|(step, result)| to_json(step, result, now_ms));
    TxnAnswer { succeeded, revision, results: results.collect() }
}

fn to_json(step: &Op, result: OpResult, now_ms: u64) -> StepResult {
    match result {
        OpResult::Put(written) => {
            let key = if let Op::Put { key, .. } = step { &key[..] } else { &[] };
            StepResult::Put(Box::new(write_json(key, &written, now_ms)))
        }
        OpResult::Incremented { value, written } => {
            let key = if let Op::Increment(step) = step { &step.key[..] } else { &[] };
            StepResult::Increment(Box::new(Incremented::new(
                value,
                write_json(key, &written, now_ms),
            )))
        }
        OpResult::Deleted { deleted, prev } => {
            let asked = matches!(step, Op::Delete { prev: true, .. });
            StepResult::Delete(StepDeleted {
                deleted,
                prev: asked.then(|| envelopes(&prev, now_ms)),
            })
        }
        OpResult::Got { items, more } => {
            StepResult::Get(StepItems { items: envelopes(&items, now_ms), more })
        }
        OpResult::Granted(granted) => StepResult::Lease(lease_made(granted)),
        OpResult::Found(_) | OpResult::Txn { .. } => {
            unreachable!("`body::read` makes no such step")
        }
    }
}

fn envelopes(items: &[(bytes::Bytes, OwnedRecord)], now_ms: u64) -> Vec<Envelope> {
    items.iter().map(|(key, record)| entry_json(key, &record.as_record(), now_ms, true)).collect()
}
