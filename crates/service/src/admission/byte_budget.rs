//! Limits the bytes of request bodies and of responses that are in memory at the same time.
//!
//! A body counts as its bytes arrive. Its `Content-Length` counts only once it has to wait:
//! otherwise a few clients could announce much, send nothing and block all others. A response counts
//! from before it is built until the connection has sent it. Requests of nodes are not counted.
//!
//! A share that is refused remembers the size, and can wait for it. Requests cannot give back their
//! bodies meanwhile and could deadlock, so one of them at a time may exceed the limit, though not
//! `limits.memory`.
//!
//! Until its response is built, a share is also charged to `limits.memory`, once for each copy that
//! the node makes. From then on the connection charges the response.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::limit_log::limit_reached;
use super::memory::{Memory, Purpose};
use super::pool::{Exhausted, Pool, counter};
use super::tenant::TenantId;
use super::waiters::{Place, Waiters};
use crate::error::ApiError;

/// A waiting body has about this many unread bytes in its connection.
const UNREAD: u64 = 128 << 10;
/// A response up to this size may pass the requests that wait. Larger ones could starve them.
const MAY_PASS: u64 = 128 << 10;

/// The bytes in memory for all requests, and their limit.
#[derive(Debug)]
pub struct ByteBudget {
    pool: Pool,
    /// The setting with the limit.
    name: &'static str,
    /// Permits for bodies to wait.
    waiting_bodies: Arc<Pool>,
    /// Waiting requests that hold nothing.
    newcomers: Waiters,
    /// Waiting requests that hold a body or a part of one. The newcomers may need them to finish.
    holders: Waiters,
    /// The one permit to exceed the limit.
    excess: Arc<Semaphore>,
    memory: Arc<Memory>,
    /// How many copies of these bytes may be in memory.
    copies: u64,
}

impl ByteBudget {
    /// A caller leaves a quarter of what is available. With the defaults that holds the largest body.
    /// The limit is lowered to what a lone caller can get of `memory`.
    pub(super) fn within(
        memory: Arc<Memory>,
        name: &'static str,
        limit: u64,
        copies: u64,
    ) -> Arc<Self> {
        let limit = memory.fit(limit, copies);
        Arc::new(Self {
            pool: Pool::new(limit, 4),
            name,
            waiting_bodies: counter(limit / UNREAD),
            newcomers: Waiters::default(),
            holders: Waiters::default(),
            excess: Arc::new(Semaphore::new(1)),
            memory,
            copies,
        })
    }

    /// A budget without a memory limit, for tests.
    pub fn new(name: &'static str, limit: u64) -> Arc<Self> {
        Self::within(Memory::unlimited(), name, limit, 1)
    }

    pub(super) fn limit(&self) -> u64 {
        self.pool.limit
    }

    /// An empty share for one request of this caller.
    #[inline]
    pub(super) fn share(self: &Arc<Self>, caller: TenantId) -> ByteShare {
        ByteShare { of: self.clone(), caller, bytes: 0, copies: 0, has_body: false, wait: None }
    }

    /// An empty share without a caller, for tests.
    pub fn test_share(self: &Arc<Self>) -> ByteShare {
        self.share(TenantId(0))
    }

    /// The bytes of all shares.
    pub fn total(&self) -> u64 {
        self.pool.total()
    }
}

/// The part of the budget that one request uses, until it is dropped.
#[derive(Debug)]
pub struct ByteShare {
    of: Arc<ByteBudget>,
    caller: TenantId,
    bytes: u64,
    copies: u64,
    has_body: bool,
    wait: Option<Box<Wait>>,
}

/// The state of a share that was refused.
#[derive(Debug, Default)]
struct Wait {
    wanted: Option<Wanted>,
    lacks: Lacks,
    /// Kept after the wait, so that a read that turns out to need more is still the first.
    place: Option<Place>,
    skips_queue: bool,
    excess: Option<OwnedSemaphorePermit>,
}

/// The size that a refused share has yet to get.
#[derive(Clone, Copy, Debug)]
struct Wanted {
    bytes: u64,
    copies: u64,
}

/// Why a share cannot grow.
struct Refusal {
    lacks: Lacks,
    exhausted: Exhausted,
}

/// Which limit has refused a share.
#[derive(Clone, Copy, Debug, Default)]
enum Lacks {
    #[default]
    Budget,
    Memory,
}

impl ByteShare {
    /// Requests and responses up to this length are not counted. `limits.in_flight` is enough to
    /// limit them.
    pub const SMALL: usize = 4 << 10;

    /// Grows the share to `bytes` in total. The only request of a client may use the whole budget.
    ///
    /// # Errors
    /// `TooManyBytes`: the budget is too small. The share stays as it was.
    #[inline]
    pub fn grow_to(&mut self, bytes: u64) -> Result<(), ApiError> {
        self.grow(bytes, self.of.copies)
    }

    /// Like [`Self::grow_to`], for a request body. It has only one copy until it `is_complete`.
    #[inline]
    pub fn receive(&mut self, bytes: u64, is_complete: bool) -> Result<(), ApiError> {
        self.has_body |= counted(bytes) > 0;
        self.grow(bytes, if is_complete { self.of.copies } else { 1 })
    }

    #[inline]
    fn grow(&mut self, bytes: u64, copies: u64) -> Result<(), ApiError> {
        let bytes = bytes.max(self.bytes);
        let is_changed = bytes != self.bytes || copies != self.copies;
        if counted(bytes) > 0
            && is_changed
            && let Err(Refusal { lacks, exhausted }) = self.acquire(bytes, copies)
        {
            let wait = self.wait();
            wait.wanted = Some(Wanted { bytes, copies });
            wait.lacks = lacks;
            return Err(exhausted.into());
        }
        self.bytes = bytes;
        self.copies = copies;
        Ok(())
    }

    fn acquire(&self, bytes: u64, copies: u64) -> Result<(), Refusal> {
        let ByteBudget { pool, memory, .. } = &*self.of;
        let caller = self.caller;
        let before = counted(self.bytes);
        if self.must_queue(bytes) {
            let exhausted = Exhausted { limit: before, actual: bytes };
            return Err(Refusal { lacks: Lacks::Budget, exhausted });
        }
        let may_exceed = self.wait.as_ref().is_some_and(|wait| wait.excess.is_some());
        if !may_exceed && bytes > before {
            pool.grow(caller, before, bytes)
                .map_err(|exhausted| Refusal { lacks: Lacks::Budget, exhausted })?;
        }
        let charged = memory.grow(caller, before * self.copies, bytes * copies, Purpose::Bulk);
        if let Err(exhausted) = charged {
            if !may_exceed {
                // Undo the growth in the budget.
                pool.set(caller, bytes, before);
            }
            return Err(Refusal { lacks: Lacks::Memory, exhausted });
        }
        if may_exceed {
            pool.set(caller, before, bytes);
        }
        Ok(())
    }

    /// Whether growing to `bytes` would pass the caller's waiting requests.
    fn must_queue(&self, bytes: u64) -> bool {
        let free = if self.has_body { Self::SMALL as u64 } else { MAY_PASS };
        (self.bytes..bytes).contains(&free)
            && !self.wait.as_ref().is_some_and(|wait| wait.skips_queue)
            && self.of.newcomers.has(self.caller)
    }

    #[cold]
    fn wait(&mut self) -> &mut Wait {
        self.wait.get_or_insert_default()
    }

    /// Lets the share pass waiting requests, for a response that has begun and cannot wait.
    pub fn skip_queue(&mut self) {
        self.wait().skips_queue = true;
    }

    /// Lets the caller's next waiting request try.
    pub fn leave_queue(&mut self) {
        if let Some(wait) = &mut self.wait {
            wait.place = None;
            wait.skips_queue = false;
        }
    }

    /// Whether the share was refused since it last waited.
    pub fn was_refused(&self) -> bool {
        self.wait.as_ref().is_some_and(|wait| wait.wanted.is_some())
    }

    /// Waits until the share has what it was refused. Returns at once if that can never fit, or if
    /// too many bodies wait. Call [`Self::end_wait`] afterwards, also if this is cancelled.
    pub(crate) async fn until_granted(&mut self) {
        let budget = Arc::clone(&self.of);
        let has_body = self.has_body;
        let Some(Wanted { bytes, copies }) = self.wait().wanted else { return };
        if !budget.memory.can_fit(bytes * copies) || (!has_body && bytes > budget.limit()) {
            return;
        }
        self.skip_queue();
        if self.wait().excess.is_none() {
            let permit = if has_body { budget.waiting_bodies.acquire(self.caller) } else { None };
            if has_body && permit.is_none() {
                return;
            }
            let excess = tokio::select! {
                biased;
                () = self.grow_in_turn(bytes, copies) => return,
                excess = Arc::clone(&budget.excess).acquire_owned(), if has_body => excess,
            };
            self.wait().excess = excess.ok();
        }
        self.grow_when_freed(bytes, copies).await;
    }

    async fn grow_in_turn(&mut self, bytes: u64, copies: u64) {
        if self.wait().place.is_none() {
            let ByteBudget { newcomers, holders, .. } = &*self.of;
            let queue = if counted(self.bytes) == 0 { newcomers } else { holders };
            let place = queue.until_first(self.caller).await;
            self.wait().place = Some(place);
        }
        self.grow_when_freed(bytes, copies).await;
    }

    async fn grow_when_freed(&mut self, bytes: u64, copies: u64) {
        let budget = Arc::clone(&self.of);
        loop {
            let in_budget = budget.pool.freed();
            let in_memory = budget.memory.freed();
            if self.grow(bytes, copies).is_ok() {
                return;
            }
            match self.wait().lacks {
                Lacks::Budget => in_budget.await,
                Lacks::Memory => in_memory.await,
            }
        }
    }

    /// Makes a last attempt, unless the share already has what it waited for.
    pub(crate) fn end_wait(&mut self) -> Result<(), ApiError> {
        let Some(Wanted { bytes, copies }) = self.wait().wanted.take() else { return Ok(()) };
        self.skip_queue();
        let grown = self.grow(bytes, copies);
        if grown.is_err() {
            self.leave_queue();
            limit_reached(match self.wait().lacks {
                Lacks::Budget => self.of.name,
                Lacks::Memory => "limits.memory",
            });
        }
        grown
    }

    #[inline]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Moves everything into a new share, which is in no queue.
    #[must_use]
    pub fn take(&mut self) -> Self {
        self.leave_queue();
        let empty = self.of.share(self.caller);
        std::mem::replace(self, empty)
    }

    /// Grows the share by the `bytes` of a response, capped at the whole budget, so that an
    /// oversized response still succeeds on an otherwise idle node.
    ///
    /// # Errors
    /// As [`Self::grow_to`].
    pub fn reserve(&mut self, bytes: u64) -> Result<(), ApiError> {
        self.reserve_total(self.bytes.saturating_add(bytes))
    }

    /// Like [`Self::reserve`], with the share's new size.
    #[inline]
    pub fn reserve_total(&mut self, bytes: u64) -> Result<(), ApiError> {
        self.grow_to(bytes.min(self.of.pool.limit))
    }

    /// Keeps `bytes` for the next part of a streamed body, which competes like a new request.
    pub fn restart(&mut self, bytes: u64) {
        self.shrink_to(bytes);
        self.wait = None;
    }

    /// Returns what is above `bytes` to the budget.
    #[inline]
    pub fn shrink_to(&mut self, bytes: u64) {
        if bytes < self.bytes {
            self.set(bytes);
        }
    }

    /// Counts `bytes` until the last reference to them is dropped. This never fails, because a
    /// response that is already built is not rejected, but it leaves capacity for other clients.
    #[inline]
    pub fn count(mut self, bytes: Bytes) -> Bytes {
        if bytes.len() <= Self::SMALL {
            return bytes;
        }
        self.of.memory.set(self.caller, counted(self.bytes) * self.copies, 0);
        self.copies = 0;
        self.set(bytes.len() as u64);
        Bytes::from_owner(CountedBytes { bytes, _share: self })
    }

    #[inline]
    fn set(&mut self, bytes: u64) {
        let before = counted(self.bytes);
        let after = counted(bytes);
        if before != after {
            self.of.pool.set(self.caller, before, after);
            self.of.memory.set(self.caller, before * self.copies, after * self.copies);
        }
        self.bytes = bytes;
    }
}

/// What a share of this size takes of the budget. A small one needs no lock.
#[inline]
fn counted(bytes: u64) -> u64 {
    if bytes <= ByteShare::SMALL as u64 { 0 } else { bytes }
}

impl Drop for ByteShare {
    #[inline]
    fn drop(&mut self) {
        self.set(0);
    }
}

/// Bytes that are counted until the last reference to them is dropped.
struct CountedBytes {
    bytes: Bytes,
    _share: ByteShare,
}

impl AsRef<[u8]> for CountedBytes {
    #[inline]
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn shares_are_counted_together_and_given_back() {
        let of = ByteBudget::new("test", 133_333);
        let (mut one, mut two) = (of.test_share(), of.test_share());
        assert_eq!(one.grow_to(40_000), Ok(()));
        assert_eq!(one.grow_to(60_000), Ok(()), "it grows to, not by");
        assert_eq!(one.grow_to(50_000), Ok(()), "and does not shrink");
        let refused = Err(ApiError::TooManyBytes { limit: 100_000, actual: 110_000 });
        assert_eq!(two.grow_to(50_000), refused);
        assert!(two.grow_to(u64::MAX).is_err());
        assert_eq!(two.grow_to(40_000), Ok(()));
        assert_eq!(of.test_share().grow_to(ByteShare::SMALL as u64), Ok(()), "always has room");
        drop(one);
        assert_eq!(two.grow_to(100_000), Ok(()));
        two.shrink_to(30_000);
        two.shrink_to(40_000);
        assert_eq!(of.total(), 30_000, "it shrinks, and does not grow");
        drop(two);
        assert_eq!(of.total(), 0);
    }

    #[test]
    fn a_waiting_body_may_exceed_the_budget_but_not_the_memory() {
        let memory = Memory::with_limit(4 << 20);
        let of = ByteBudget::within(Arc::clone(&memory), "test", 1 << 20, 1);
        let mut share = of.share(TenantId(1));
        for (bytes, fits) in [(2 << 20, true), (4 << 20, false)] {
            assert!(share.receive(bytes, true).is_err());
            assert_eq!(share.until_granted().now_or_never(), Some(()));
            assert_eq!(share.end_wait().is_ok(), fits);
        }
        assert_eq!(memory.held(), 2 << 20);
    }

    #[test]
    fn only_short_responses_and_other_callers_pass_a_waiting_request() {
        let of = ByteBudget::new("test", 8 << 20);
        let (mut held, mut large) = (of.test_share(), of.test_share());
        held.grow_to(2 << 20).unwrap();
        assert!(large.grow_to(5 << 20).is_err());
        let mut waiting = Box::pin(large.until_granted());
        assert_eq!(waiting.as_mut().now_or_never(), None);
        assert!(of.test_share().grow_to(MAY_PASS + 1).is_err());
        assert_eq!(of.test_share().grow_to(MAY_PASS), Ok(()));
        assert_eq!(of.share(TenantId(1)).grow_to(1 << 20), Ok(()));
        drop(held);
        assert_eq!(waiting.now_or_never(), Some(()));
        large.leave_queue();
        assert_eq!((of.total(), of.test_share().grow_to(1 << 20)), (5 << 20, Ok(())));
    }

    #[test]
    fn small_steps_count_once_they_add_up() {
        let of = ByteBudget::new("test", 133_333);
        let (mut other, mut list) = (of.test_share(), of.test_share());
        assert_eq!((other.grow_to(50_000), list.reserve(1000)), (Ok(()), Ok(())));
        assert_eq!(of.total(), 50_000);
        assert_eq!((0..100).take_while(|_| list.reserve(1000).is_ok()).count(), 49);
        assert_eq!(of.total(), 100_000);
        list.shrink_to(1000);
        assert_eq!(of.total(), 50_000);
    }
}
