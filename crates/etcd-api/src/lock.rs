//! etcd's `Lock` service. It follows the recipe of etcd's client libraries, so that both kinds of
//! lock exclude each other: each client writes the key `NAME/LEASE` under its lease, and the oldest
//! key holds the lock.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::call::{Call, Reply};
use super::error::{Result, SESSION_EXPIRED};
use super::kv::{key_range, put_step};
use super::lease::granted;
use super::watcher::Watcher;
use etcd_proto::messages::{
    LeaderKey, LeaseGrantRequest, LockRequest, LockResponse, PutRequest, UnlockRequest,
    UnlockResponse,
};
use replica::tasks;
use service::{ApiError, Reader, Releasing, audit, keys};
use state::{
    Compare, Conditions, KeyRange, Op, OpResult, Order, OwnedRecord, Query, Relation, Subject,
    Tags, Txn, View, Written, contender_key,
};

/// The TTL of the lease for a client that brings none, in seconds.
const OWN_LEASE_TTL: i64 = 60;

pub(super) async fn lock(call: Call, request: LockRequest) -> Result<Reply<LockResponse>> {
    let (own, waited) = acquire(&call, request.name, request.lease, Bytes::new()).await?;
    Ok(call.reply(&LockResponse { header: call.newest_header(), key: own.key }).after(waited))
}

pub(super) async fn unlock(call: Call, request: UnlockRequest) -> Result<Reply<UnlockResponse>> {
    let delete = Op::Delete { range: key_range(&request.key, &Bytes::new())?, prev: false };
    let (revision, _) = keys::execute(&call, call.write_options(), delete).await?.result;
    Ok(call.reply(&UnlockResponse { header: call.header(revision) }))
}

/// The keys of all clients that want this name.
pub(super) fn queue(name: &[u8]) -> KeyRange {
    KeyRange::prefix(&[name, b"/"].concat())
}

/// The query for the lock's holder.
pub(super) fn oldest(name: &[u8]) -> Query {
    Query { limit: 1, order: Order::CreateRevision, ..Query::all(queue(name)) }
}

/// The first key that a query finds after `revision`, or after the oldest one that is left.
pub(super) async fn first(
    call: &Call,
    reader: &Reader,
    view: View,
    revision: u64,
    query: Query,
) -> Result<Option<(Bytes, OwnedRecord)>> {
    call.metered(
        reader,
        view,
        move |_, view, meter| {
            Ok(view.query(&query, revision.max(view.compact_revision()), meter)?)
        },
        |_, mut found, _| Ok(found.items.pop()),
    )
    .await
}

/// Joins the queue and waits for the lock. Also returns the time spent waiting.
pub(super) async fn acquire(
    call: &Call,
    name: Bytes,
    mut lease: i64,
    value: Bytes,
) -> Result<(LeaderKey, Duration)> {
    let reader = Reader::of_keys(call, queue(&name))?;
    if lease == 0 {
        lease = granted(call, LeaseGrantRequest { ttl: OWN_LEASE_TTL, id: 0 }).await?.id;
        audit::flush(call, None);
    }
    let key = contender_key(&name, lease.cast_unsigned());
    let put = PutRequest { key: key.clone(), value, lease, ..Default::default() };
    let written = contend(call, &put).await?;
    audit::flush(call, None);
    let mut place = Place(Some((call.clone(), key.clone(), written.revision)));
    let own = LeaderKey { name, key, rev: written.create_revision.cast_signed(), lease };
    let start = Instant::now();
    tokio::select! {
        turn = call.while_served(Releasing::Requests, wait_for_turn(call, &reader, &own)) => turn?,
        () = call.cancelled() => return Err(ApiError::Conflict("the client disconnected".into()).into()),
    }
    place.0 = None;
    Ok((own, start.elapsed()))
}

/// Writes a client's key, even if it exists. The comparison makes it a contender for the state machine,
/// which keeps it apart from the holder of a REST lock.
async fn contend(call: &Call, put: &PutRequest) -> Result<Written> {
    let what = Subject::CreateRevision(Relation::Eq, 0);
    let compares = vec![Compare { range: KeyRange::key(&put.key), what }];
    let steps = vec![put_step(call, put)?];
    let txn = Txn { compares, then: steps.clone(), otherwise: steps, ..Txn::default() };
    match keys::transact(call, call.write_options(), txn).await?.result.results.pop() {
        Some(OpResult::Put(written)) => Ok(written),
        Some(_) | None => Err(ApiError::NOT_UNDERSTOOD.into()),
    }
}

async fn wait_for_turn(call: &Call, reader: &Reader, own: &LeaderKey) -> Result<()> {
    let created = own.rev.cast_unsigned();
    let before =
        Query { descending: true, keys_only: true, created: 0..=created - 1, ..oldest(&own.name) };
    loop {
        let view = call.view(reader, false).await?;
        if view.get(&own.key)?.is_none_or(|record| record.create_revision != created) {
            return Err(SESSION_EXPIRED.into());
        }
        let revision = view.revision();
        let Some((other, _)) = first(call, reader, view, revision, before.clone()).await? else {
            return Ok(());
        };
        let watcher = Watcher::new(
            call,
            reader,
            vec![KeyRange::key(&other), KeyRange::key(&own.key)],
            revision,
        )
        .await?;
        // The call now counts as a watch instead of a request in flight.
        call.permit.iter().for_each(|permit| permit.give_away());
        watcher.changed(call).await?;
    }
}

/// A key in a queue, with the revision that wrote it. It is deleted if its call fails. A client that
/// has called again meanwhile has written the key again, and so keeps it.
struct Place(Option<(Call, Bytes, u64)>);

impl Drop for Place {
    fn drop(&mut self) {
        let Some((mut call, key, revision)) = self.0.take() else { return };
        call.timeout = call.config.limits.request_timeout;
        let if_match = Some(Tags::Revisions(vec![revision]));
        let conditions = Conditions { if_match, if_none_match: None };
        tasks::spawn(async move {
            // If this fails too, the key ends with its lease.
            let deleted = keys::delete(&call, call.write_options(), key, conditions, false).await;
            audit::flush(&call, deleted.as_ref().err());
        });
    }
}
