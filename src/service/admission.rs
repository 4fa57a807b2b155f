//! Admission control: every scarce resource of a request is acquired here, for both APIs.

mod byte_budget;
mod limit_log;
mod long_reads;

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

use super::context::RequestContext;
use super::error::ApiError;
use crate::config::Config;
use crate::node::watch::WatchPermit;
use long_reads::LongReads;

pub(crate) use byte_budget::{ByteBudget, ByteShare, address_group};
pub(crate) use limit_log::limit_reached;
pub(crate) use long_reads::SLICE;

/// These permits only let a shutdown wait for their holders. The node's inbox is the real limit.
const SHUTDOWN_PERMITS: u32 = 1 << 24;

/// The resources that all requests of a node share.
#[derive(Debug)]
pub(crate) struct Budgets {
    /// `limits.in_flight`
    in_flight: Arc<Semaphore>,
    shutdown: Semaphore,
    /// `limits.in_flight_bytes`
    bytes: Arc<ByteBudget>,
    /// `etcd.answer_bytes`
    etcd_bytes: Arc<ByteBudget>,
    /// `etcd.streams`
    etcd_streams: Arc<Semaphore>,
    pub(crate) long_reads: LongReads,
}

impl Budgets {
    pub(super) fn new(Config { limits, etcd, .. }: &Config) -> Self {
        let permits = |count: u32| Semaphore::new((count as usize).min(Semaphore::MAX_PERMITS));
        let largest = limits.value.max(limits.txn_bytes);
        Self {
            in_flight: Arc::new(permits(limits.in_flight)),
            shutdown: permits(SHUTDOWN_PERMITS),
            bytes: Arc::new(ByteBudget::new(limits.in_flight_bytes, largest)),
            etcd_bytes: Arc::new(
                ByteBudget::new(etcd.answer_bytes, u64::MAX).named("etcd.answer_bytes"),
            ),
            etcd_streams: Arc::new(permits(etcd.streams)),
            long_reads: LongReads::new(),
        }
    }
}

/// Admits a request of the data API.
pub(crate) fn request_permit(context: &RequestContext) -> Result<OwnedSemaphorePermit, ApiError> {
    check_cluster(context)?;
    context.budgets.in_flight.clone().try_acquire_owned().map_err(|_| {
        if context.handle.is_draining() {
            return ApiError::shutting_down();
        }
        limit_reached("limits.in_flight");
        ApiError::Overloaded
    })
}

/// Makes a shutdown wait for work that holds no request permit: forwarded writes and lock waiters.
pub(crate) fn shutdown_permit(context: &RequestContext) -> Result<SemaphorePermit<'_>, ApiError> {
    context.budgets.shutdown.try_acquire().map_err(|_| ApiError::shutting_down())
}

/// Admits a streaming call of etcd's API.
pub(crate) fn stream_permit(context: &RequestContext) -> Result<OwnedSemaphorePermit, ApiError> {
    check_cluster(context)?;
    context.budgets.etcd_streams.clone().try_acquire_owned().map_err(|_| {
        limit_reached("etcd.streams");
        ApiError::Overloaded
    })
}

/// An empty share of `limits.in_flight_bytes`.
pub(crate) fn share(context: &RequestContext) -> ByteShare {
    context.budgets.bytes.share(context.origin.remote.map(|remote| remote.ip()))
}

/// An empty share of `etcd.answer_bytes`.
pub(crate) fn etcd_share(context: &RequestContext) -> ByteShare {
    context.budgets.etcd_bytes.share(None)
}

/// Fails if nodes of another cluster claim this node as their member.
pub(crate) fn check_cluster(context: &RequestContext) -> Result<(), ApiError> {
    if !context.handle.is_claimed() {
        return Ok(());
    }
    Err(ApiError::NoCluster(
        "stop it and mount its volume: other nodes take this one for a member of another \
             cluster. Only if that one is obsolete, set cluster.id to the cluster_id in /v1/status \
             of this node"
            .into(),
    ))
}

/// Rejects what a removed member or a node with a stalled disk cannot serve.
pub(crate) fn check_available(context: &RequestContext) -> Result<(), ApiError> {
    context.handle.unavailable().map_or(Ok(()), |why| Err(why.into()))
}

/// A permit for one more watch.
pub(crate) fn watch_permit(context: &RequestContext) -> Result<WatchPermit, ApiError> {
    context.handle.watch(context.config.limits.watches).ok_or_else(|| {
        limit_reached("limits.watches");
        ApiError::TooManyWatches
    })
}

/// Waits until all admitted requests are finished, and admits no further ones.
pub(crate) async fn drain(context: &RequestContext) {
    let Budgets { in_flight, shutdown, .. } = &context.budgets;
    for (semaphore, all) in
        [(&**in_flight, context.config.limits.in_flight), (shutdown, SHUTDOWN_PERMITS)]
    {
        if let Ok(permits) = semaphore.acquire_many(all).await {
            permits.forget();
        }
    }
}
