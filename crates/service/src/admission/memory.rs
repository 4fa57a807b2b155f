//! `limits.memory`: charges callers for the memory that they make the node hold.
//!
//! Connections, HTTP/2 streams, watches, bodies and unsent responses each hold a [`Charge`]. The
//! amounts are estimates, and the node's own needs are set aside first.
//!
//! A caller that reaches its part of the pool waits or is rejected. A caller that holds much less
//! than another one may overdraw the pool instead. The accept loop then disconnects the largest
//! holder.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use super::limit_log::limit_reached;
use super::pool::{Exhausted, Permit, Pool, counter};
use super::tenant::TenantId;
use super::waiters::Waiters;
use crate::error::ApiError;
use replica::node::peak_dirty_bytes;
use settings::{CHECKPOINT_DIRTY_BYTES, Config};

/// What the process and its traffic with other nodes need.
const PROCESS: u64 = 150 << 20;
/// The modified pages of a large store.
const PAGES_MIN: u64 = 200 << 20;
/// The copies of a request body: as received, as a command, and as a log entry.
pub(super) const BODY_COPIES: u64 = 3;
/// The copies of an etcd response: as read, and as encoded.
pub(super) const RESPONSE_COPIES: u64 = 2;
/// The charge for a typical watch, rounded up.
const PER_WATCH: u64 = 4 << 10;
/// The charge for an HTTP/2 stream with one watch, rounded up.
const PER_STREAM: u64 = 16 << 10;
/// The charge for a connection with one such stream, rounded up.
const PER_CONNECTION: u64 = 64 << 10;
/// The limit of a node that has none.
const UNLIMITED: u64 = 1 << 50;
/// How often a congested caller's next watch checks whether it may continue.
const CONGESTION_POLL: Duration = Duration::from_millis(10);

/// How much of the memory that other callers leave a charge may use. So a caller that has used up
/// its memory for one purpose can still use the later ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Half: connections without a caller, and requests that wait for their turn.
    Waiting,
    /// Two thirds: new connections of a caller that has many.
    Connection,
    /// Three quarters: bodies, listings and watches.
    Bulk,
    /// Seven eighths: buffers, small requests, and responses that are already built.
    Essential,
}

impl Purpose {
    fn spare(self) -> u64 {
        match self {
            Self::Waiting => 2,
            Self::Connection => 3,
            Self::Bulk => 4,
            Self::Essential => 8,
        }
    }
}

/// The part of `limits.memory` that is for clients.
#[derive(Debug)]
pub struct Memory {
    pool: Pool,
    /// The events that watches have produced and not sent. They also count in `pool`.
    events: Pool,
    overdrawn: Notify,
    waiters: Waiters,
    /// Counts the requests that wait for a charge or a share.
    waiting: Arc<Pool>,
}

/// Who has to give up memory, and how much.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Overdraft {
    pub caller: TenantId,
    /// The bytes by which all callers together exceed the limit.
    pub excess: u64,
}

/// What the node reserves for itself, if that is at most half of the limit.
fn own_bytes(config: &Config) -> u64 {
    let pages =
        PAGES_MIN.max(peak_dirty_bytes(CHECKPOINT_DIRTY_BYTES, config.checkpoint_ample_bytes()));
    (PROCESS + pages).saturating_add(config.limits.pinned_bytes).saturating_add(config.watch.recent)
}

impl Memory {
    #[must_use]
    pub fn new(config: &Config) -> Arc<Self> {
        let limit = if config.limits.memory == 0 { UNLIMITED } else { config.limits.memory };
        let own = own_bytes(config).min(limit / 2);
        Self::with_limit((limit - own).min(UNLIMITED))
    }

    /// For each setting, the `limits.memory` with which a lone caller can use all of it.
    #[must_use]
    pub fn required_limits(config: &Config) -> [(&'static str, u64); 5] {
        let Config { limits, etcd, .. } = config;
        let defaults = Config::default();
        // A count up to its default is a cap, and does not ask for memory.
        let raised = |count: u32, default| if count > default { u64::from(count) } else { 0 };
        let connections = raised(limits.connections, defaults.limits.connections);
        [
            ("limits.in_flight_bytes", limits.in_flight_bytes, BODY_COPIES),
            ("etcd.answer_bytes", etcd.answer_bytes, RESPONSE_COPIES),
            ("limits.connections", connections, PER_CONNECTION),
            ("limits.watches", raised(limits.watches, defaults.limits.watches), PER_WATCH),
            ("etcd.streams", raised(etcd.streams, defaults.etcd.streams), PER_STREAM),
        ]
        .map(|(setting, amount, factor)| {
            // The inverse of `fit`, and then of `new`.
            let pool = amount.saturating_mul(factor).min(UNLIMITED).div_ceil(2) * 3;
            (setting, (pool + own_bytes(config).min(pool)).next_multiple_of(1 << 20))
        })
    }

    pub(super) fn with_limit(limit: u64) -> Arc<Self> {
        Arc::new(Self {
            pool: Pool::new(limit, Purpose::Essential.spare()),
            events: Pool::new(limit / 2, 4),
            overdrawn: Notify::new(),
            waiters: Waiters::default(),
            waiting: counter(u64::MAX),
        })
    }

    pub(super) fn unlimited() -> Arc<Self> {
        Self::with_limit(UNLIMITED)
    }

    /// What all callers together may hold.
    pub fn limit(&self) -> u64 {
        self.pool.limit
    }

    /// The limit of a byte budget, lowered so that a lone caller can hold `copies` of it.
    pub(super) fn fit(&self, limit: u64, copies: u64) -> u64 {
        limit.min(self.limit() / 3 * 2 / copies)
    }

    /// `limits.in_flight_bytes`, or less if this limit requires it.
    pub fn in_flight_bytes(&self, config: &Config) -> u64 {
        self.fit(config.limits.in_flight_bytes, BODY_COPIES)
    }

    /// `etcd.answer_bytes`, or less if this limit requires it.
    pub fn answer_bytes(&self, config: &Config) -> u64 {
        self.fit(config.etcd.answer_bytes, RESPONSE_COPIES)
    }

    /// What all callers hold.
    pub fn held(&self) -> u64 {
        self.pool.held()
    }

    /// How many requests wait for memory.
    pub fn waiting(&self) -> u64 {
        self.waiting.held()
    }

    pub(crate) fn count_waiter(&self) -> Option<Permit> {
        self.waiting.acquire(TenantId::NODE)
    }

    /// Whether an otherwise idle node grants this much for [`Purpose::Bulk`].
    pub(super) fn can_fit(&self, bytes: u64) -> bool {
        bytes <= self.limit() - self.limit() / Purpose::Bulk.spare()
    }

    /// See [`Pool::freed`].
    pub(super) fn freed(&self) -> Notified<'_> {
        self.pool.freed()
    }

    /// An empty charge.
    #[inline]
    pub fn charge(self: &Arc<Self>, caller: TenantId) -> Charge {
        Charge { of: Arc::clone(self), caller, bytes: 0, is_events: false }
    }

    /// Waits until the pool is overdrawn.
    pub async fn overdraft(&self) -> Overdraft {
        loop {
            let excess = self.held().saturating_sub(self.limit());
            if excess > 0 {
                if self.pool.held_by(TenantId::UNKNOWN) > self.limit() / 16 {
                    return Overdraft { caller: TenantId::UNKNOWN, excess };
                }
                if let Some(largest) = self.pool.largest() {
                    return Overdraft { caller: largest, excess };
                }
            }
            self.overdrawn.notified().await;
        }
    }

    /// Whether the caller's watches must wait until its clients have read earlier events.
    pub(super) fn is_congested(&self, caller: TenantId) -> bool {
        self.events.is_used_up_by(caller)
    }

    /// Polls, because only the few watches that have their caller's turn wait here.
    pub(super) async fn until_uncongested(&self, caller: TenantId) {
        while self.is_congested(caller) {
            tokio::time::sleep(CONGESTION_POLL).await;
        }
    }

    pub(super) fn grow(
        &self,
        caller: TenantId,
        from: u64,
        to: u64,
        purpose: Purpose,
    ) -> Result<(), Exhausted> {
        let held = self.pool.grow_or_overdraw(caller, from, to, purpose.spare())?;
        self.notify_if_overdrawn(held);
        Ok(())
    }

    pub(super) fn set(&self, caller: TenantId, from: u64, to: u64) {
        if from != to {
            self.notify_if_overdrawn(self.pool.set(caller, from, to));
        }
    }

    fn notify_if_overdrawn(&self, held: u64) {
        if held > self.limit() {
            self.overdrawn.notify_one();
        }
    }
}

/// Memory that counts against a caller, until this is dropped.
#[derive(Debug)]
pub struct Charge {
    of: Arc<Memory>,
    caller: TenantId,
    bytes: u64,
    is_events: bool,
}

impl Charge {
    #[inline]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// An empty charge of the same caller.
    #[must_use]
    pub fn another(&self) -> Self {
        self.of.charge(self.caller)
    }

    /// An empty charge of the same caller, for unsent events.
    #[must_use]
    pub fn for_events(&self) -> Self {
        let mut charge = self.another();
        charge.is_events = true;
        charge
    }

    /// Whether the caller's watches are paused, because it has too many unsent events.
    pub fn is_congested(&self) -> bool {
        self.of.is_congested(self.caller)
    }

    /// Changes the amount.
    ///
    /// # Errors
    /// `TooManyBytes`: the caller may not hold that much. The charge stays as it was.
    pub fn try_resize(&mut self, bytes: u64, purpose: Purpose) -> Result<(), ApiError> {
        self.resize_if_free(bytes, purpose).inspect_err(|_| limit_reached("limits.memory"))
    }

    /// Like [`Self::try_resize`], but does not log a failure as a rejection.
    #[inline]
    pub fn resize_if_free(&mut self, bytes: u64, purpose: Purpose) -> Result<(), ApiError> {
        if bytes <= self.bytes {
            self.resize(bytes);
            return Ok(());
        }
        self.of.grow(self.caller, self.bytes, bytes, purpose)?;
        self.record(bytes);
        Ok(())
    }

    /// Waits until the charge has grown for [`Purpose::Bulk`]. Returns at once if it never can.
    pub(crate) async fn until_resized(&mut self, bytes: u64) {
        let memory = Arc::clone(&self.of);
        if !memory.can_fit(bytes) {
            return;
        }
        let _place = memory.waiters.until_first(self.caller).await;
        loop {
            let freed = memory.freed();
            if self.resize_if_free(bytes, Purpose::Bulk).is_ok() {
                return;
            }
            freed.await;
        }
    }

    /// Changes the amount, regardless of the limit.
    pub fn resize(&mut self, bytes: u64) {
        self.of.set(self.caller, self.bytes, bytes);
        self.record(bytes);
    }

    fn record(&mut self, bytes: u64) {
        if self.is_events && bytes != self.bytes {
            self.of.events.set(self.caller, self.bytes, bytes);
        }
        self.bytes = bytes;
    }

    /// Moves the charge to another caller, regardless of the limit.
    #[inline]
    pub fn transfer(&mut self, caller: TenantId) {
        if caller != self.caller {
            let bytes = self.bytes;
            self.resize(0);
            self.caller = caller;
            self.resize(bytes);
        }
    }

    /// Like [`Self::transfer`], and returns whether that caller may hold this much. The check is
    /// skipped if the caller stays the same and the charge `is_checked` already.
    #[inline]
    pub fn transfer_checked(&mut self, caller: TenantId, is_checked: bool) -> bool {
        if caller == self.caller && is_checked {
            return true;
        }
        let bytes = self.bytes;
        self.resize(0);
        self.caller = caller;
        let fits = self.try_resize(bytes, Purpose::Essential).is_ok();
        self.resize(bytes);
        fits
    }

    /// Charges a part of a response, and keeps `guard`, until the last reference to it is dropped.
    ///
    /// # Errors
    /// As [`Self::try_resize`].
    pub fn hold(mut self, bytes: Bytes, guard: impl Send + 'static) -> Result<Bytes, ApiError> {
        /// What a connection needs to queue the part.
        const OVERHEAD: u64 = 512;
        self.try_resize(bytes.len() as u64 + OVERHEAD, Purpose::Essential)?;
        Ok(Bytes::from_owner(ChargedBytes { bytes, _charge: self, _guard: guard }))
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.resize(0);
    }
}

struct ChargedBytes<G> {
    bytes: Bytes,
    _charge: Charge,
    _guard: G,
}

impl<G> AsRef<[u8]> for ChargedBytes<G> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn the_required_limit_is_the_lowest_that_keeps_a_budget() {
        for bytes in [(8 << 20) + 1, 95 << 20, 96 << 20, 1 << 40] {
            let mut config = Config::default();
            config.limits.in_flight_bytes = bytes;
            let [(_, required), ..] = Memory::required_limits(&config);
            (config.limits.memory, config.limits.memory_overcommit) = (required, required);
            assert_eq!(Memory::new(&config).in_flight_bytes(&config), bytes);
            config.limits.memory -= 1 << 20;
            assert!(Memory::new(&config).in_flight_bytes(&config) < bytes);
        }
    }

    #[test]
    fn a_caller_keeps_memory_for_small_requests() {
        let mut charge = Memory::with_limit(800).charge(TenantId(1));
        for (purpose, most) in [
            (Purpose::Waiting, 400),
            (Purpose::Connection, 534),
            (Purpose::Bulk, 600),
            (Purpose::Essential, 700),
        ] {
            assert!(charge.try_resize(most + 1, purpose).is_err());
            assert_eq!(charge.try_resize(most, purpose), Ok(()));
        }
    }

    #[test]
    fn a_newcomer_displaces_the_largest_holder_unless_it_is_unknown() {
        let memory = Memory::with_limit(8000);
        let take = |caller, bytes| {
            let mut charge = memory.charge(caller);
            charge.try_resize(bytes, Purpose::Essential).map(|()| charge)
        };
        let largest = take(TenantId(1), 7000).unwrap();
        let second = take(TenantId(2), 875).unwrap();
        assert!(take(TenantId::UNKNOWN, 200).is_err());
        assert_eq!(memory.overdraft().now_or_never(), None);
        let newcomer = take(TenantId(3), 200).unwrap();
        assert_eq!(
            memory.overdraft().now_or_never(),
            Some(Overdraft { caller: TenantId(1), excess: 75 })
        );
        assert!(take(TenantId(4), 1000).is_err(), "the overdraft is limited");
        drop((largest, second, newcomer));
        assert_eq!(memory.held(), 0);
    }

    #[test]
    fn unsent_events_congest_only_their_caller() {
        let memory = Memory::with_limit(80_000);
        let events = memory.charge(TenantId(1)).for_events().hold(vec![0; 30_000].into(), ());
        assert!(memory.is_congested(TenantId(1)) && !memory.is_congested(TenantId(2)));
        drop(events);
        assert!(!memory.is_congested(TenantId(1)));
    }
}
