//! Admission control: every scarce resource of a request is acquired here, for both APIs, and is
//! shared fairly among [`Tenant`]s. What a request holds comes from a `Pool`. At a limit on counts
//! the request is rejected, and for memory it waits. What it passes through has a `Queue`.

mod byte_budget;
mod connections;
mod limit_log;
mod long_reads;
mod memory;
mod passwords;
mod pool;
mod queue;
mod tenant;
mod waiters;
mod write_cost;
mod write_turn;

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use super::context::RequestContext;
use super::error::ApiError;
use super::quota_error::Exceeded;
use super::reads::while_wanted;
use super::timings::Phase;
use long_reads::LongReads;
use memory::{BODY_COPIES, RESPONSE_COPIES};
use passwords::Passwords;
use pool::{Pool, counter, counter_with_reserve};
use queue::{Cost, Queue, Turn};
use replica::node::watch::{HISTORY_READERS, Selector, WatchAdmission, WatchPermit};
use replica::node::{RENEWALS_MAX, WriteError};
use settings::Config;
use state::{Allowance, Command, KeyRange, Request};
use write_turn::WriteTurn;

pub use super::memory_waits::{charge, wait_deadline, wait_for_share};
pub use byte_budget::{ByteBudget, ByteShare};
pub use connections::ConnectionCount;
pub use limit_log::{limit_reached, sample};
pub use long_reads::{SLICE, Slice};
pub use memory::{Charge, Memory, Overdraft, Purpose};
pub use pool::Permit;
pub use tenant::{Tenant, TenantId, address_group};

/// The least capacity for each [`Class`] other than data.
const RESERVE: u64 = 64;
/// The memory of an idle watch.
const WATCH_BYTES: u64 = 2 << 10;
/// The memory of each of a watch's selectors, without the key.
const SELECTOR_BYTES: u64 = 512;
/// The memory of a transaction's comparison or step, in all its decoded forms.
const TXN_PART_BYTES: u64 = 1 << 10;

/// Which requests compete with each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    Data,
    /// Renewals and releases of leases and locks. They have a reserve, so that a caller's own
    /// load cannot cost it a lock.
    Liveness,
    /// Status, metrics, administration, and the start of a stream.
    Control,
    /// Health checks, which must not fail because of their caller's other requests.
    Probe,
}

/// The resources that all requests of a node share.
#[derive(Debug)]
pub(crate) struct Budgets {
    /// `limits.memory`
    pub(crate) memory: Arc<Memory>,
    /// `limits.in_flight`
    in_flight: Arc<Pool>,
    liveness: Arc<Pool>,
    control: Arc<Pool>,
    probes: Arc<Pool>,
    /// Unlimited. It only lets a shutdown wait for the holders.
    shutdown: Arc<Pool>,
    /// `limits.in_flight_bytes`
    bytes: Arc<ByteBudget>,
    /// `etcd.answer_bytes`
    etcd_bytes: Arc<ByteBudget>,
    /// `etcd.streams`
    etcd_streams: Arc<Pool>,
    /// REST requests that wait or stream. Only clients of HTTP/2 can reach this limit.
    rest_streams: Arc<Pool>,
    /// `limits.watches`
    watches: Arc<Pool>,
    writes: Arc<Queue>,
    renewals: Arc<Queue>,
    /// Releases of locks, and revocations of leases.
    releases: Arc<Queue>,
    /// Watches that read the history.
    catch_ups: Arc<Queue>,
    long_reads: Arc<LongReads>,
    passwords: Passwords,
    /// The same queues for the signatures of JWTs, which should not wait for slow password hashes.
    signatures: Passwords,
}

impl Budgets {
    pub(super) fn new(Config { limits, etcd, .. }: &Config, memory: Arc<Memory>) -> Self {
        let reserve = RESERVE.max(limits.in_flight.into());
        let bytes = |name, limit, copies| ByteBudget::within(memory.clone(), name, limit, copies);
        Self {
            in_flight: counter(limits.in_flight),
            liveness: counter(reserve),
            control: counter(reserve),
            probes: counter(reserve),
            shutdown: counter(u64::MAX),
            bytes: bytes("limits.in_flight_bytes", limits.in_flight_bytes, BODY_COPIES),
            etcd_bytes: bytes("etcd.answer_bytes", etcd.answer_bytes, RESPONSE_COPIES),
            etcd_streams: counter_with_reserve(etcd.streams),
            rest_streams: counter(2 * u64::from(limits.connections)),
            watches: counter_with_reserve(limits.watches),
            writes: Queue::lending(write_cost::ALONE, write_cost::SHARED),
            renewals: Queue::new(2 * RENEWALS_MAX as u64, RENEWALS_MAX as u64),
            releases: Queue::new(write_cost::ALONE, write_cost::SHARED),
            catch_ups: Queue::new(HISTORY_READERS as u64, HISTORY_READERS as u64),
            long_reads: LongReads::new(),
            passwords: Passwords::new(),
            signatures: Passwords::new(),
            memory,
        }
    }
}

#[inline]
fn caller(context: &RequestContext) -> TenantId {
    context.origin.tenant.id()
}

fn overloaded(context: &RequestContext, setting: &'static str) -> ApiError {
    if context.handle.is_draining() {
        return ApiError::shutting_down();
    }
    limit_reached(setting);
    ApiError::Overloaded
}

/// Admits a request that has no context of its own yet.
#[inline]
pub fn admit(server: &RequestContext, caller: &Tenant, class: Class) -> Result<Permit, ApiError> {
    let pool = match class {
        Class::Data => &server.budgets.in_flight,
        Class::Liveness => &server.budgets.liveness,
        Class::Control => &server.budgets.control,
        Class::Probe => &server.budgets.probes,
    };
    if matches!(class, Class::Data | Class::Liveness) {
        check_cluster(server)?;
    }
    pool.acquire(caller.id()).ok_or_else(|| overloaded(server, "limits.in_flight"))
}

/// Admits one part of a batch.
#[inline]
pub(crate) fn batch_part_permit(context: &RequestContext) -> Result<Permit, ApiError> {
    if context.is_released() {
        return Err(ApiError::shutting_down());
    }
    admit(context, &context.origin.tenant, Class::Data)
}

/// Admits a request of the data API, but does not record a rejection.
#[inline]
pub fn try_request_permit(context: &RequestContext) -> Option<Permit> {
    check_cluster(context).ok()?;
    context.budgets.in_flight.acquire(caller(context))
}

/// Makes a shutdown wait for work that holds no request permit: forwarded writes and lock waiters.
pub fn shutdown_permit(context: &RequestContext) -> Result<Permit, ApiError> {
    context.budgets.shutdown.acquire(caller(context)).ok_or_else(ApiError::shutting_down)
}

/// Admits a streaming call of etcd's API.
pub fn stream_permit(context: &RequestContext) -> Result<Permit, ApiError> {
    check_cluster(context)?;
    context
        .budgets
        .etcd_streams
        .acquire(caller(context))
        .ok_or_else(|| overloaded(context, "etcd.streams"))
}

/// Admits a REST request that waits or streams for as long as its client likes.
pub fn rest_stream_permit(context: &RequestContext) -> Result<Permit, ApiError> {
    context
        .budgets
        .rest_streams
        .acquire(caller(context))
        .ok_or_else(|| overloaded(context, "limits.connections"))
}

/// An empty share of `limits.in_flight_bytes`.
#[inline]
pub fn share(context: &RequestContext) -> ByteShare {
    context.budgets.bytes.share(caller(context))
}

/// An empty share of `etcd.answer_bytes`.
#[inline]
pub fn etcd_share(context: &RequestContext) -> ByteShare {
    context.budgets.etcd_bytes.share(caller(context))
}

/// `etcd.answer_bytes`, or less if `limits.memory` requires it.
pub fn etcd_answer_limit(context: &RequestContext) -> u64 {
    context.budgets.etcd_bytes.limit()
}

/// The part of `limits.memory` that is for clients.
pub fn memory(context: &RequestContext) -> &Memory {
    &context.budgets.memory
}

/// An empty charge to `limits.memory`.
pub fn empty_charge(context: &RequestContext) -> Charge {
    context.budgets.memory.charge(caller(context))
}

/// Charges a transaction with many comparisons and steps, which takes far more memory than its body.
///
/// # Errors
/// The bytes that do not fit. Drop the decoded transaction, and pass them to [`charge`].
#[inline]
pub fn txn_charge(context: &RequestContext, parts: usize) -> Result<Option<Charge>, u64> {
    let bytes = parts as u64 * TXN_PART_BYTES;
    if bytes <= ByteShare::SMALL as u64 {
        return Ok(None);
    }
    let mut charge = empty_charge(context);
    charge.resize_if_free(bytes, Purpose::Bulk).map_err(|_| bytes)?;
    Ok(Some(charge))
}

/// A write's place in a queue, and the cost with which it has joined.
pub(super) struct QueuedWrite {
    later: oneshot::Receiver<Turn>,
    cost: Cost,
}

/// The queue for `command`, and its cost there.
#[inline]
fn queue_for<'a>(context: &'a RequestContext, command: &Command) -> (&'a Arc<Queue>, Cost) {
    let Budgets { writes, renewals, releases, .. } = &context.budgets;
    if let Command::KeepAlive { ids } = command {
        return (renewals, Cost::known(ids.len() as u64));
    }
    let is_release = matches!(command, Command::Unlock { .. } | Command::Revoke { .. });
    let queue = if is_release { releases } else { writes };
    (queue, write_cost::of(command, &context.handle))
}

/// The caller's turn to propose `command`, or what to pass to [`wait_for_turn`].
pub(super) fn write_turn<'a>(
    context: &'a RequestContext,
    command: &Command,
) -> Result<WriteTurn<'a>, QueuedWrite> {
    let (queue, cost) = queue_for(context, command);
    let turn = queue.join(caller(context), cost).map_err(|later| QueuedWrite { later, cost })?;
    Ok(WriteTurn::new(&context.handle, turn, cost.units))
}

/// Waits in a queue of writes, and deducts that time from `timeout`. A write with little time left
/// is rejected, which is better than an unknown outcome.
pub(super) async fn wait_for_turn<'a>(
    context: &'a RequestContext,
    command: &Command,
    QueuedWrite { later, cost }: QueuedWrite,
    timeout: &mut Duration,
) -> Result<WriteTurn<'a>, ApiError> {
    let start = Instant::now();
    let _timer = context.origin.timings.start(Phase::Queue);
    let waited = async {
        let turn = later.await.ok()?;
        // The writes ahead of this one may have filled its ranges.
        let (queue, current) = queue_for(context, command);
        if current.uncertainty <= cost.uncertainty {
            return Some((turn, cost));
        }
        drop(turn);
        Some((queue.turn_for(caller(context), current).await, current))
    };
    let Ok(Some((turn, cost))) = tokio::time::timeout_at(wait_deadline(*timeout), waited).await
    else {
        if context.handle.status().leader.is_none() {
            return Err(WriteError::NoLeader.into());
        }
        return Err(overloaded(context, "limits.request_timeout"));
    };
    *timeout = timeout.saturating_sub(start.elapsed());
    Ok(WriteTurn::new(&context.handle, turn, cost.units))
}

/// The space that the caller's leases and locks may take. The state machine enforces it.
pub(super) fn allowance(context: &RequestContext) -> Allowance {
    Allowance { payer: caller(context).0, limit: context.handle.lease_allowance() }
}

/// Admits the result that a write with an idempotency key will store. No quota counts results.
pub(super) fn admit_outcome(context: &RequestContext, request: &Request) -> Result<(), ApiError> {
    let bytes = context.config.storage.idempotency_bytes;
    let quota = context.handle.quota();
    let excess = context.handle.stale_view().excess_outcomes(request, bytes, quota)?;
    let Some(excess) = excess else { return Ok(()) };
    limit_reached("storage.idempotency_bytes");
    Err(Exceeded::outcomes(excess))
}

/// Runs `read` on the threads for long reads, when it is the caller's turn.
pub async fn read_in_turn<T: Send + 'static>(
    context: &RequestContext,
    read: impl FnOnce(&mut Slice) -> Result<T, ApiError> + Send + 'static,
) -> Result<T, ApiError> {
    let _timer = context.origin.timings.start(Phase::Read);
    Arc::clone(&context.budgets.long_reads).run(caller(context), read).await
}

/// Runs `hash`, which hashes a new password, when it is the caller's turn.
pub(super) async fn hash_password<T: Send + 'static>(
    context: &RequestContext,
    timeout: Duration,
    hash: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ApiError> {
    within(context, timeout, context.budgets.passwords.hash(caller(context), hash)).await
}

/// Runs `verify`, which returns `None` for a wrong password, within the limit on guesses. That limit
/// applies to the client's address, so other credentials on the request do not raise it.
pub(super) async fn verify_password<T: Send + 'static>(
    context: &RequestContext,
    name: &str,
    password: &str,
    timeout: Duration,
    verify: impl FnOnce() -> Option<T> + Send + 'static,
) -> Result<Option<T>, ApiError> {
    let address = Tenant::at(context.origin.address).id();
    within(context, timeout, context.budgets.passwords.verify(address, name, password, verify))
        .await
}

/// Runs `verify` on the one thread for signatures, at which client addresses take turns.
pub(super) async fn verify_signature<T: Send + 'static>(
    server: &RequestContext,
    address: &Tenant,
    verify: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ApiError> {
    let verified = server.budgets.signatures.hash(address.id(), verify);
    let verified = tokio::time::timeout(server.config.limits.request_timeout, verified).await;
    verified.map_err(|_| ApiError::Overloaded)?
}

/// Abandons queued work after `timeout`, when the client disconnects, or when this node stops serving clients.
pub(super) async fn within<T>(
    context: &RequestContext,
    timeout: Duration,
    work: impl Future<Output = Result<T, ApiError>>,
) -> Result<T, ApiError> {
    let done = async { Ok(work.await) };
    tokio::select! {
        done = while_wanted(context, tokio::time::Instant::now() + timeout, done) => {
            done.map_err(|_| ApiError::Overloaded)?
        }
        why = context.handle.leaving() => Err(why.into()),
    }
}

/// Fails if nodes of another cluster claim this node as their member.
#[inline]
pub fn check_cluster(context: &RequestContext) -> Result<(), ApiError> {
    if context.handle.is_superseded() {
        return Err(superseded(context));
    }
    if !context.handle.is_claimed() {
        return Ok(());
    }
    Err(ApiError::NoCluster(
        "other nodes expect this node as a member of another cluster: stop it and mount its \
         volume. Only if that cluster is obsolete, set cluster.id to the cluster_id in this \
         node's /v1/status"
            .into(),
    ))
}

#[cold]
fn superseded(context: &RequestContext) -> ApiError {
    let why = context.admission_obstacle.get();
    why.map_or_else(|| replica::node::Unavailable::Superseded.into(), ApiError::NoCluster)
}

/// Rejects what a removed member or a node with a stalled disk cannot serve.
#[inline]
pub fn check_available(context: &RequestContext) -> Result<(), ApiError> {
    context.handle.unavailable().map_or(Ok(()), |why| Err(why.into()))
}

#[derive(Debug)]
struct AdmittedWatch {
    _counted: super::activity::OpenWatch,
    _permit: Permit,
    _charge: Charge,
    memory: Arc<Memory>,
    caller: TenantId,
    catch_ups: Arc<Queue>,
}

impl WatchAdmission for AdmittedWatch {
    fn turn(&self) -> BoxFuture<'_, Box<dyn Send>> {
        Box::pin(async {
            let turn = self.catch_ups.turn(self.caller).await;
            self.memory.until_uncongested(self.caller).await;
            Box::new(turn) as Box<dyn Send>
        })
    }

    fn is_congested(&self) -> bool {
        self.memory.is_congested(self.caller)
    }
}

/// A permit for one more watch. Any wait for its memory is deducted from `timeout`.
pub async fn watch_permit(
    context: &RequestContext,
    selectors: &[Selector],
    timeout: &mut Duration,
) -> Result<WatchPermit, ApiError> {
    let caller = caller(context);
    let catch_ups = Arc::clone(&context.budgets.catch_ups);
    let Some(_permit) = context.budgets.watches.acquire(caller) else {
        limit_reached("limits.watches");
        return Err(ApiError::TooManyWatches);
    };
    // The request, the permission and the index of watches each have a copy of the keys.
    let key_bytes =
        |range: KeyRange| 3 * (range.start.len() + range.end.map_or(0, |end| end.len())) as u64;
    let bytes: u64 = selectors.iter().map(|it| SELECTOR_BYTES + key_bytes(it.range())).sum();
    let _charge = charge(context, WATCH_BYTES + bytes, timeout).await?;
    let memory = Arc::clone(&context.budgets.memory);
    let first = selectors.first().map(|it| it.range().start).unwrap_or_default();
    let _counted = context.activity.watch(&context.origin.tenant, &first);
    let admitted = AdmittedWatch { _counted, _permit, _charge, memory, caller, catch_ups };
    Ok(context.handle.watch(Arc::new(admitted)))
}

/// Waits until all admitted requests are finished, and admits no further ones.
pub async fn drain(context: &RequestContext) {
    let Budgets { in_flight, liveness, shutdown, .. } = &context.budgets;
    for pool in [in_flight, liveness, shutdown] {
        pool.close();
        pool.until_unused().await;
    }
}
