//! The service `KV`, without transactions.

use bytes::Bytes;

use super::call::{Call, Reply, SHORT, given, oldest, readable};
use super::error::{COMPACTED, LEASE_GIVEN, NO_KEY_GIVEN, Result, VALUE_GIVEN};
use credentials::auth::{Permission, Verb};
use etcd_proto::messages::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, KeyValue,
    PutRequest, PutResponse, RangeRequest, RangeResponse, ResponseHeader, SortOrder, SortTarget,
};
use mmapd_http::request::{extract, json_body};
use service::{ApiError, Committed, Reader, keys, maintenance, reads};
use state::{
    Content, Found, Keep, KeyRange, Lifetime, Meter, Op, OpResult, Order, OwnedRecord, Query, View,
    Written,
};

pub(super) async fn range(call: Call, request: RangeRequest) -> Result<Reply<RangeResponse>> {
    let query = query(&request)?;
    let reader = Reader::of_keys(&call, query.range.clone())?;
    let view = call.view(&reader, request.serializable).await?;
    let revision = readable(&view, request.revision)?;
    if request.range_end.is_empty() {
        if let Some(read) = reads::pages_of(&call, &view, &[&request.key], call.local_timeout) {
            read.await?;
        }
        if let Some(reply) = read_short(&call, &view, &query, revision) {
            return Ok(reply);
        }
    }
    let read = move |call: &Call, view: &View, meter: &mut Meter<'_>| {
        read_range(call, view, &query, request.revision, meter)
    };
    // Boxed, so that reads of one key do not pay for its size.
    Box::pin(call.metered_reply(&reader, view, read)).await
}

/// The response to a range request that names `revision`.
pub(super) fn read_range(
    call: &Call,
    view: &View,
    query: &Query,
    revision: i64,
    meter: &mut Meter<'_>,
) -> Result<RangeResponse> {
    let found = view.query(query, readable(view, revision)?, meter)?;
    Ok(range_response(call.header(view.revision()), found))
}

/// Reads one key on the calling thread. Returns `None` for a long value, and on errors.
pub(super) fn read_short(
    call: &Call,
    view: &View,
    query: &Query,
    revision: u64,
) -> Option<Reply<RangeResponse>> {
    let found = view.query(query, revision, &mut Meter::new(&mut |it| it.bytes < SHORT)).ok()?;
    Some(call.reply(&range_response(call.header(view.revision()), found)).held(call.answer_share()))
}

pub(super) async fn put(call: Call, request: PutRequest) -> Result<Reply<PutResponse>> {
    let Committed { result: (_, result), share, .. } =
        keys::execute(&call, call.write_options(), put_step(&call, &request)?).await?;
    let OpResult::Put(written) = result else { return Err(ApiError::NOT_UNDERSTOOD.into()) };
    Ok(call.reply(&put_response(call.header(written.revision), &request.key, written)).held(share))
}

pub(super) async fn delete_range(
    call: Call,
    request: DeleteRangeRequest,
) -> Result<Reply<DeleteRangeResponse>> {
    let Committed { result: (revision, result), share, .. } =
        keys::execute(&call, call.write_options(), delete_step(&request)?).await?;
    let OpResult::Deleted { deleted, prev } = result else {
        return Err(ApiError::NOT_UNDERSTOOD.into());
    };
    Ok(call.reply(&delete_response(call.header(revision), deleted, prev)).held(share))
}

pub(super) async fn compact(
    call: Call,
    request: CompactionRequest,
) -> Result<Reply<CompactionResponse>> {
    let reader = Reader::for_step(&call, [Permission::all(Verb::Operate)])?;
    // A client may name the revision that it has just written through another node.
    let view = call.view(&reader, false).await?;
    readable(&view, request.revision)?;
    let wanted = given(request.revision).unwrap_or(0);
    if request.revision < 0 || Some(wanted) <= oldest(&view)? {
        return Err(COMPACTED.into());
    }
    drop(view);
    let done = maintenance::compact_history_before(&call, call.write_options(), wanted).await?;
    if !maintenance::until_compacted(&call, wanted, request.physical, call.local_timeout).await {
        return Err(
            ApiError::OutcomeUnknown("this node has not finished the compaction yet").into()
        );
    }
    Ok(call.reply(&CompactionResponse { header: call.header(done.receipt.revision) }))
}

/// The keys that `key` and `range_end` name.
pub(super) fn key_range(key: &Bytes, range_end: &Bytes) -> Result<KeyRange> {
    let end = match &range_end[..] {
        _ if key.is_empty() => return Err(NO_KEY_GIVEN.into()),
        [] => return Ok(KeyRange::key(&json_body::fitting(key.clone())?)),
        [0] => None,
        _ => Some(json_body::bound(range_end.clone())?),
    };
    Ok(KeyRange { start: json_body::bound(key.clone())?, end })
}

pub(super) fn query(request: &RangeRequest) -> Result<Query> {
    let between = |min, max| {
        given(min).unwrap_or(0)..=if max == 0 { u64::MAX } else { given(max).unwrap_or(0) }
    };
    Ok(Query {
        range: key_range(&request.key, &request.range_end)?,
        limit: if request.count_only { 0 } else { given(request.limit).unwrap_or(u64::MAX) },
        order: match request.sort_target {
            SortTarget::Key => Order::Key,
            SortTarget::Version => Order::Version,
            SortTarget::Create => Order::CreateRevision,
            SortTarget::Mod => Order::ModRevision,
            SortTarget::Value => Order::Value,
        },
        descending: request.sort_order == SortOrder::Descend,
        keys_only: request.keys_only,
        created: between(request.min_create_revision, request.max_create_revision),
        modified: between(request.min_mod_revision, request.max_mod_revision),
    })
}

pub(super) fn put_step(call: &Call, request: &PutRequest) -> Result<Op> {
    let PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease } = request.clone();
    if key.is_empty() {
        return Err(NO_KEY_GIVEN.into());
    }
    if ignore_value && !value.is_empty() {
        return Err(VALUE_GIVEN.into());
    }
    if ignore_lease && lease != 0 {
        return Err(LEASE_GIVEN.into());
    }
    extract::check_size(value.len(), call.config.limits.value)?;
    let lifetime =
        if lease == 0 { Lifetime::Endless } else { Lifetime::Lease(lease.cast_unsigned()) };
    Ok(Op::Put {
        key: json_body::fitting(key)?,
        content: Content { value, content_type: String::new(), lifetime },
        keep: Keep { value: ignore_value, lifetime: ignore_lease },
        prev: prev_kv,
    })
}

pub(super) fn delete_step(request: &DeleteRangeRequest) -> Result<Op> {
    Ok(Op::Delete { range: key_range(&request.key, &request.range_end)?, prev: request.prev_kv })
}

pub(super) fn key_value((key, record): (Bytes, OwnedRecord)) -> KeyValue {
    KeyValue {
        key,
        create_revision: record.create_revision.cast_signed(),
        mod_revision: record.mod_revision.cast_signed(),
        version: record.version.cast_signed(),
        value: record.value,
        lease: record.lease.cast_signed(),
    }
}

pub(super) fn range_response(header: ResponseHeader, found: Found) -> RangeResponse {
    let kvs = found.items.into_iter().map(key_value).collect();
    RangeResponse { header: Some(header), kvs, more: found.more, count: found.count.cast_signed() }
}

pub(super) fn put_response(header: ResponseHeader, key: &Bytes, written: Written) -> PutResponse {
    PutResponse { header, prev_kv: written.prev.map(|record| key_value((key.clone(), record))) }
}

pub(super) fn delete_response(
    header: ResponseHeader,
    deleted: u64,
    prev: Vec<(Bytes, OwnedRecord)>,
) -> DeleteRangeResponse {
    let prev_kvs = prev.into_iter().map(key_value).collect();
    DeleteRangeResponse { header, deleted: deleted.cast_signed(), prev_kvs }
}
