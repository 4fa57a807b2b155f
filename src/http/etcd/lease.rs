//! The service `Lease`. Its ids are those of the state machine, read as signed numbers.

use bytes::Bytes;

use super::call::{Call, Reply};
use super::error::{Error, Result, TTL_TOO_LARGE};
use super::streams::{Replies, Requests};
use crate::http::request::{Need, Verb};
use crate::node::{RENEWALS_MAX, chance};
use api::encoding::EXACT_MAX;
use etcd::messages::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use state::{Applied, Command, LeaseView, Meter, Stopped, View};

/// The times to live of etcd with its default settings, in seconds. It raises a shorter one.
const TTL_MIN: i64 = 2;
const TTL_MAX: i64 = 9_000_000_000;
/// How many leases are read at once for their list.
const PAGE: usize = 1000;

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
        // Some clients take the low bits for a random number, and REST shows the id as a number.
        let id =
            if request.id == 0 { 1 + chance() % EXACT_MAX } else { request.id.cast_unsigned() };
        let done = call.write(Command::Grant { id, ttl_ms: 1000 * ttl.cast_unsigned() }).await?;
        if let Applied::Granted(_) = done.applied {
            let header = call.header(done.seen.revision);
            return Ok(LeaseGrantResponse { header, id: id.cast_signed(), ttl });
        }
        if request.id != 0 || !matches!(done.applied, Applied::LeaseExists { .. }) {
            return Err(Error::of(done.applied));
        }
    }
}

pub(super) async fn revoke(
    call: Call,
    request: LeaseRevokeRequest,
) -> Result<Reply<LeaseRevokeResponse>> {
    let id = request.id.cast_unsigned();
    call.precheck(&[Need::all(Verb::Lease)])?;
    call.check_lease_keys(call.timeout, move |_| Ok(Some(id))).await?;
    let applied = call.write(Command::Revoke { id }).await?.applied;
    let Applied::Revoked { revision, .. } = applied else { return Err(Error::of(applied)) };
    Ok(call.reply(&LeaseRevokeResponse { header: call.header(revision) }))
}

pub(super) async fn keep_alive(
    call: Call,
    mut requests: Requests<LeaseKeepAliveRequest>,
    replies: Replies<LeaseKeepAliveResponse>,
) -> Result<()> {
    call.precheck(&[Need::all(Verb::Lease)])?;
    while let Some(first) = requests.next().await? {
        // A client renews all its leases in one stream, without waiting for the responses.
        let mut ids = vec![first.id.cast_unsigned()];
        while ids.len() < RENEWALS_MAX
            && let Some(next) = requests.arrived()?
        {
            ids.push(next.id.cast_unsigned());
        }
        let done = call.write(Command::KeepAlive { ids: ids.clone() }).await?;
        let Applied::KeptAlive { ttls_ms } = done.applied else {
            return Err(Error::of(done.applied));
        };
        call.audit_step(None);
        for (id, ttl_ms) in ids.into_iter().zip(ttls_ms) {
            let (header, ttl) = (call.header(done.seen.revision), ttl_ms.map_or(0, seconds));
            replies.send(&LeaseKeepAliveResponse { header, id: id.cast_signed(), ttl }).await;
        }
    }
    Ok(())
}

pub(super) async fn time_to_live(
    call: Call,
    request: LeaseTimeToLiveRequest,
) -> Result<Reply<LeaseTimeToLiveResponse>> {
    call.allow(&[Need::all(Verb::Lease)])?;
    let (view, caller) = (call.view(false).await?, call.clone());
    let (header, id) = (call.header(view.revision()), request.id);
    let read = move |meter: &mut Meter<'_>| {
        let found = view.lease(id.cast_unsigned())?.map(|it| it.lease);
        let Some(lease) = found.filter(|lease| lease.belongs_to(caller.owner().as_ref())) else {
            return Ok(LeaseTimeToLiveResponse { header, id, ttl: -1, ..Default::default() });
        };
        let (mut keys, mut room) = (Vec::new(), Ok(()));
        view.lease_keys(id.cast_unsigned(), |key| {
            if request.keys && caller.can_read(key) {
                room = meter.hold(size_of::<Bytes>() + key.len());
                keys.push(Bytes::copy_from_slice(key));
            }
            request.keys && room.is_ok()
        })?;
        // The current millisecond has begun.
        let ttl = seconds(lease.expiry_ms.saturating_sub(view.time_ms() + 1));
        room.map(|()| LeaseTimeToLiveResponse {
            header,
            id,
            ttl,
            granted_ttl: seconds(lease.ttl_ms),
            keys,
        })
    };
    call.metered(read, |call, answer, share| Ok(call.reply(&answer).held(share))).await
}

pub(super) async fn list(call: Call, _: LeaseLeasesRequest) -> Result<Reply<LeaseLeasesResponse>> {
    call.allow(&[Need::all(Verb::Lease)])?;
    let (view, owner) = (call.view(false).await?, call.owner());
    let header = call.header(view.revision());
    let read = move |meter: &mut Meter<'_>| {
        let leases = all(&view, owner.as_ref(), meter)?.into_iter();
        let leases = leases.map(|it| LeaseStatus { id: it.id.cast_signed() }).collect();
        Ok(LeaseLeasesResponse { header, leases })
    };
    call.metered(read, |call, answer, share| Ok(call.reply(&answer).held(share))).await
}

/// The leases of an owner, in the order of their ids.
pub(super) fn all(
    view: &View,
    owner: Option<&Bytes>,
    meter: &mut Meter<'_>,
) -> std::result::Result<Vec<LeaseView>, Stopped> {
    let mut leases = Vec::<LeaseView>::new();
    loop {
        let page = view.leases(leases.last().map_or(0, |last| last.id), PAGE, owner)?;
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
