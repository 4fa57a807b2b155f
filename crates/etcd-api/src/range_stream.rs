//! `KV/RangeStream`: a range in chunks, which all show one revision. Merged, they equal the response
//! to `Range`. Only the last one has the header, `more` and `count`.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;

use super::call::{Call, readable};
use super::error::{Code, Result, Status};
use super::kv::{key_value, query, read_range};
use super::streams::Replies;
use etcd_proto::messages::{
    KeyValue, RangeRequest, RangeResponse, RangeStreamResponse, ResponseHeader, SortOrder,
    SortTarget,
};
use service::admission::{ByteShare, Charge, Purpose};
use service::{PinnedView, Reader, admission, audit};
use state::{ChangedKeys, Item, Meter, Order, Query, Range, View};

/// The most memory of a chunk's keys and values, unless it has only one.
const CHUNK_BYTES: u64 = 512 << 10;
/// Memory for the keys that have changed since the stream's revision.
const CHANGED_BYTES: usize = 512 << 10;

pub(super) async fn range_stream(
    call: Call,
    request: RangeRequest,
    replies: Replies<RangeStreamResponse>,
) -> Result<()> {
    let query = query(&request)?;
    check_supported(&request)?;
    let reader = Reader::of_keys(&call, query.range.clone())?;
    let mut view = call.view(&reader, request.serializable).await?;
    let revision = readable(&view, request.revision)?;
    audit::flush(&call, None);
    let with_share = |_: &Call, range_response, share: &mut ByteShare| {
        Ok((RangeStreamResponse { range_response }, share.take()))
    };
    // etcd accepts a sort target without an order. `Range` then sorts, which needs all keys at once.
    if query.order != Order::Key
        || request.count_only
        || request.range_end.is_empty()
        || query.range.is_empty()
    {
        let read = move |call: &Call, view: &View, meter: &mut Meter<'_>| {
            read_range(call, view, &query, request.revision, meter)
        };
        let (whole, share) = call.metered(&reader, view, read, with_share).await?;
        replies.send_held(&whole, Some(share)).await;
        return Ok(());
    }
    let scan = Arc::new(Mutex::new(Scan::new(&call, &view, query, revision)));
    loop {
        let scan = Arc::clone(&scan);
        let read = move |call: &Call, view: &View, meter: &mut Meter<'_>| {
            scan.lock().unwrap_or_else(PoisonError::into_inner).next_chunk(call, view, meter)
        };
        let (chunk, share) = call.metered(&reader, view, read, with_share).await?;
        replies.send_held(&chunk, Some(share)).await;
        if chunk.range_response.header.is_some() {
            return Ok(());
        }
        drop(chunk);
        replies.ready().await;
        view = reader.newest_view(&call)?;
    }
}

/// Rejects only what etcd rejects, because Kubernetes stops using the call after `Unimplemented`.
fn check_supported(request: &RangeRequest) -> Result<()> {
    let filters = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    let feature = match (request.sort_order, request.sort_target) {
        (SortOrder::None, _) | (SortOrder::Ascend, SortTarget::Key) => {
            if filters == [0; 4] {
                return Ok(());
            }
            "revision filters"
        }
        _ => "custom sort orders",
    };
    Err(Status(Code::Unimplemented, format!("RangeStream does not support {feature}").into())
        .into())
}

/// The progress of a stream in the order of the keys.
struct Scan {
    /// Its range has the keys that were not sent yet.
    query: Query,
    sent: u64,
    revision: u64,
    header: ResponseHeader,
    /// Lets the stream outlast a compaction, within `limits.pinned_bytes`.
    pinned: PinnedView,
    /// Kept between chunks while there is memory to spare.
    changed: Option<ChangedKeys>,
    changed_charge: Charge,
}

impl Scan {
    fn new(call: &Call, view: &View, query: Query, revision: u64) -> Self {
        let pinned = PinnedView::new(view.clone(), Some(revision), call);
        pinned.set_within_value(false);
        let (header, changed_charge) =
            (call.header(view.revision()), admission::empty_charge(call));
        Self { query, sent: 0, revision, header, pinned, changed: None, changed_charge }
    }

    /// If the meter refuses the chunk, the position is unchanged.
    fn next_chunk(
        &mut self,
        call: &Call,
        newest: &View,
        meter: &mut Meter<'_>,
    ) -> Result<RangeResponse> {
        let view = match self.pinned.view() {
            Some(view) => view,
            None => readable(newest, self.revision.cast_signed()).map(|_| newest.clone())?,
        };
        let (kvs, more) =
            self.read(&view, CHUNK_BYTES.min(admission::etcd_answer_limit(call)), meter)?;
        self.sent += kvs.len() as u64;
        if let Some(last) = kvs.last() {
            self.query.range = self.query.range.after(&last.key);
        }
        if more && self.sent < self.query.limit {
            return Ok(RangeResponse { kvs, ..RangeResponse::default() });
        }
        let rest = std::slice::from_ref(&self.query.range);
        let count = self.sent + if more { view.counts_at(rest, self.revision)?[0] } else { 0 };
        Ok(RangeResponse {
            header: Some(self.header.clone()),
            kvs,
            more,
            count: count.cast_signed(),
        })
    }

    /// The next keys, and whether others follow.
    fn read(
        &mut self,
        view: &View,
        most_bytes: u64,
        meter: &mut Meter<'_>,
    ) -> Result<(Vec<KeyValue>, bool)> {
        let Query { range, limit, keys_only, .. } = &self.query;
        let mut changed =
            self.changed.take().unwrap_or_else(|| ChangedKeys::with_capacity(CHANGED_BYTES));
        let (mut kvs, mut bytes, mut more, mut held) = (Vec::new(), 0, false, Ok(()));
        view.scan_at(
            &Range::of(range),
            self.revision,
            &mut changed,
            |Item { key, mut record }| {
                if *keys_only {
                    record.value = &[];
                }
                let weight = size_of::<KeyValue>() + key.len() + record.value.len();
                bytes += weight as u64;
                more =
                    self.sent + kvs.len() as u64 >= *limit || bytes > most_bytes && !kvs.is_empty();
                if !more {
                    held = meter.hold(weight).map(|()| {
                        kvs.push(key_value((Bytes::copy_from_slice(key), record.to_owned())))
                    });
                }
                !more && held.is_ok()
            },
        )?;
        let keeps_changed = self.revision < view.revision()
            && self.changed_charge.resize_if_free(CHANGED_BYTES as u64, Purpose::Waiting).is_ok();
        self.changed = keeps_changed.then_some(changed);
        held?;
        Ok((kvs, more))
    }
}
