//! The service `Lease`. Its ids are those of the state machine, read as signed numbers.

use bytes::Bytes;

use super::call::{Call, Reply};
use super::error::{Result, TTL_TOO_LARGE};
use super::streams::{Replies, Requests};
use api::encoding::EXACT_MAX;
use credentials::auth::{Permission, Verb};
use etcd_proto::messages::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use replica::node::{RENEWALS_MAX, random_u64};
use service::{ApiError, audit, leases};
use state::{LeaseView, Meter, Stopped, View};
use store::StoreError;

/// The TTL limits of etcd with default settings, in seconds. A shorter TTL is raised to the
/// minimum.
const TTL_MIN: i64 = 2;
const TTL_MAX: i64 = 9_000_000_000;
/// How many leases are read at once for their list.
pub(super) const PAGE: usize = 1000;

pub(super) async fn grant(
    call: Call,
    request: LeaseGrantRequest,
) -> Result<Reply<LeaseGrantResponse>> {
    Ok(call.reply(&granted(&call, request).await?))
}

pub(super) async fn granted(call: &Call, request: LeaseGrantRequest) -> Result<LeaseGrantResponse> {
    let ttl = request.ttl.max(TTL_MIN);
    if ttl > TTL_MAX {
        return Err(TTL_TOO_LARGE.into());
    }
    loop {
        // Some clients use the low bits as a random number, and the id must be exact as a JSON
        // number.
        let id =
            if request.id == 0 { 1 + random_u64() % EXACT_MAX } else { request.id.cast_unsigned() };
        match leases::grant(call, call.write_options(), id, 1000 * ttl.cast_unsigned()).await {
            Ok(done) => {
                let header = call.header(done.receipt.revision);
                return Ok(LeaseGrantResponse { header, id: id.cast_signed(), ttl });
            }
            Err(ApiError::LeaseExists(_)) if request.id == 0 => {}
            Err(error) => return Err(error.into()),
        }
    }
}

pub(super) async fn revoke(
    call: Call,
    request: LeaseRevokeRequest,
) -> Result<Reply<LeaseRevokeResponse>> {
    let id = request.id.cast_unsigned();
    let revision = leases::revoke(&call, call.write_options(), id).await?.result.revision;
    Ok(call.reply(&LeaseRevokeResponse { header: call.header(revision) }))
}

pub(super) async fn keep_alive(
    call: Call,
    mut requests: Requests<LeaseKeepAliveRequest>,
    replies: Replies<LeaseKeepAliveResponse>,
) -> Result<()> {
    call.precheck(&[Permission::all(Verb::Lease)])?;
    while let Some(first) = requests.next().await? {
        // A client renews all its leases in one stream, without waiting for the responses.
        let mut ids = vec![first.id.cast_unsigned()];
        while ids.len() < RENEWALS_MAX
            && let Some(next) = requests.arrived()?
        {
            ids.push(next.id.cast_unsigned());
        }
        let mut batches = vec![ids];
        while let Some(ids) = batches.pop() {
            let done = match leases::renew(&call, call.write_options(), ids.clone()).await {
                // The renewals before a denied one succeed, as if they had arrived separately.
                Err(error @ ApiError::Forbidden(_)) if ids.len() > 1 => {
                    let (first, second) = ids.split_at(ids.len() / 2);
                    audit::flush(&call, Some(&error));
                    batches.extend([second.to_vec(), first.to_vec()]);
                    continue;
                }
                done => done?,
            };
            audit::flush(&call, None);
            for (id, ttl_ms) in ids.into_iter().zip(done.result) {
                let header = call.header(done.receipt.revision);
                let ttl = ttl_ms.map_or(0, seconds);
                replies.send(&LeaseKeepAliveResponse { header, id: id.cast_signed(), ttl }).await;
            }
        }
    }
    Ok(())
}

pub(super) async fn time_to_live(
    call: Call,
    request: LeaseTimeToLiveRequest,
) -> Result<Reply<LeaseTimeToLiveResponse>> {
    let reader = leases::reader(&call)?;
    let view = call.view(&reader, false).await?;
    if request.keys {
        leases::check_readable(&call, &view, request.id.cast_unsigned(), call.local_timeout)
            .await?;
    }
    let read = move |call: &Call, view: &View, meter: &mut Meter<'_>| {
        let (header, id) = (call.header(view.revision()), request.id);
        let Some(LeaseView { lease, .. }) = leases::find(call, view, id.cast_unsigned())? else {
            return Ok(LeaseTimeToLiveResponse { header, id, ttl: -1, ..Default::default() });
        };
        let (mut keys, mut fits) = (Vec::new(), Ok(()));
        if request.keys {
            leases::readable_keys(call, view, id.cast_unsigned(), |key| {
                fits = meter.hold(size_of::<Bytes>() + key.len());
                keys.push(Bytes::copy_from_slice(key));
                fits.is_ok()
            })?;
        }
        // Round down: part of the current millisecond has passed.
        let ttl = seconds(lease.left_ms(view.time_ms()).saturating_sub(1));
        fits?;
        Ok(LeaseTimeToLiveResponse { header, id, ttl, granted_ttl: seconds(lease.ttl_ms), keys })
    };
    call.metered_reply(&reader, view, read).await
}

pub(super) async fn list(call: Call, _: LeaseLeasesRequest) -> Result<Reply<LeaseLeasesResponse>> {
    let reader = leases::reader(&call)?;
    let view = call.view(&reader, false).await?;
    let read = move |call: &Call, view: &View, meter: &mut Meter<'_>| {
        let header = call.header(view.revision());
        let leases = all(|after| leases::list(call, view, after, PAGE), meter)?.into_iter();
        let leases = leases.map(|it| LeaseStatus { id: it.id.cast_signed() }).collect();
        Ok(LeaseLeasesResponse { header, leases })
    };
    call.metered_reply(&reader, view, read).await
}

/// Collects leases in the order of their ids. `page` returns up to [`PAGE`] of them after an id.
pub(super) fn all(
    page: impl Fn(u64) -> std::result::Result<Vec<LeaseView>, StoreError>,
    meter: &mut Meter<'_>,
) -> std::result::Result<Vec<LeaseView>, Stopped> {
    let mut leases = Vec::<LeaseView>::new();
    loop {
        let page = page(leases.last().map_or(0, |last| last.id))?;
        meter.hold(size_of_val(&page[..]))?;
        leases.extend_from_slice(&page);
        if page.len() < PAGE {
            return Ok(leases);
        }
    }
}

fn seconds(ms: u64) -> i64 {
    (ms / 1000).cast_signed()
}
