//! A limited resource that callers hold parts of: requests, streams, watches or bytes.
//!
//! A caller may hold most, but not all, of what the other callers leave. So a lone caller gets
//! nearly everything, a newcomer finds capacity at once, and busy callers converge on equal parts as
//! their requests finish. This is the dynamic threshold that network switches use for shared
//! buffers (Choudhury and Hahne, 1998). It needs no list of active callers and no preemption.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use super::tenant::TenantId;
use crate::error::ApiError;

#[derive(Debug)]
pub(crate) struct Pool {
    pub(super) limit: u64,
    /// A caller leaves 1/`spare` of what is available to it.
    spare: u64,
    state: Mutex<State>,
    freed: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// The sum of [`Usage::charged`]. It never exceeds the limit.
    total: u64,
    /// The sum of [`Usage::held`].
    held: u64,
    callers: BTreeMap<TenantId, Usage>,
    is_closed: bool,
    /// A task may be waiting for [`Pool::freed`].
    is_awaited: bool,
}

impl State {
    fn usage(&self, caller: TenantId) -> Usage {
        self.callers.get(&caller).copied().unwrap_or_default()
    }

    /// The client that holds most.
    fn largest(&self) -> Option<Holder> {
        let clients = self.callers.iter().filter(|(caller, _)| **caller != TenantId::NODE);
        let holders = clients.map(|(caller, usage)| Holder { caller: *caller, held: usage.held });
        holders.max_by_key(|holder| holder.held)
    }
}

struct Holder {
    caller: TenantId,
    held: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    held: u64,
    /// The part of `held` that counts against other callers. An overdraft blocks only its caller.
    charged: u64,
}

/// What the caller may hold, and what it would have held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Exhausted {
    pub(super) limit: u64,
    pub(super) actual: u64,
}

impl From<Exhausted> for ApiError {
    fn from(Exhausted { limit, actual }: Exhausted) -> Self {
        Self::TooManyBytes { limit, actual }
    }
}

impl Pool {
    pub(super) fn new(limit: u64, spare: u64) -> Self {
        Self { limit, spare, state: Mutex::default(), freed: Notify::new() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes one unit.
    pub(super) fn acquire(self: &Arc<Self>, caller: TenantId) -> Option<Permit> {
        self.grow(caller, 0, 1).ok().map(|()| Permit { pool: Arc::clone(self), caller })
    }

    /// Grows what one request holds. A caller's only request may use all that is available.
    pub(super) fn grow(&self, caller: TenantId, from: u64, to: u64) -> Result<(), Exhausted> {
        let mut state = self.state();
        let usage = state.usage(caller);
        let available = self.limit - (state.total - usage.charged);
        let limit = if usage.held == from { available } else { self.part(available) };
        let actual = (usage.held - from).saturating_add(to);
        if actual > limit || state.is_closed {
            state.is_awaited = true;
            return Err(Exhausted { limit, actual });
        }
        self.record(&mut state, caller, from, to);
        Ok(())
    }

    /// Like [`Self::grow`], for a pool whose holders can be evicted. The caller leaves 1/`spare` of
    /// what is available, unless another one holds twice as much: then it may overdraw the pool by
    /// an eighth. Nodes are never rejected. Returns [`Self::held`].
    pub(super) fn grow_or_overdraw(
        &self,
        caller: TenantId,
        from: u64,
        to: u64,
        spare: u64,
    ) -> Result<u64, Exhausted> {
        let mut state = self.state();
        let usage = state.usage(caller);
        let available = self.limit - (state.total - usage.charged);
        let limit = available - available / spare;
        let actual = (usage.held - from).saturating_add(to);
        let may_overdraw = || {
            caller != TenantId::UNKNOWN
                && (state.held - from).saturating_add(to) <= self.limit + self.limit / 8
                && state.largest().is_some_and(|largest| largest.held / 2 >= actual)
        };
        if actual > limit && caller != TenantId::NODE && !may_overdraw() {
            state.is_awaited = true;
            return Err(Exhausted { limit, actual });
        }
        self.record(&mut state, caller, from, to);
        Ok(state.held)
    }

    /// Changes what one request holds, regardless of the limit. Returns [`Self::held`].
    pub(super) fn set(&self, caller: TenantId, from: u64, to: u64) -> u64 {
        let mut state = self.state();
        self.record(&mut state, caller, from, to);
        let held = state.held;
        if to < from && std::mem::take(&mut state.is_awaited) {
            drop(state);
            self.freed.notify_waiters();
        }
        held
    }

    fn record(&self, state: &mut State, caller: TenantId, from: u64, to: u64) {
        state.held = state.held - from + to;
        let usage = state.callers.entry(caller).or_default();
        let others = state.total - usage.charged;
        usage.held = usage.held - from + to;
        usage.charged = usage.held.min(self.part(self.limit - others).max(usage.charged));
        state.total = others + usage.charged;
        if usage.held == 0 {
            state.callers.remove(&caller);
        }
    }

    fn part(&self, available: u64) -> u64 {
        available - available / self.spare
    }

    /// Completes at the first release after a failed attempt to grow. Create it before that attempt.
    pub(super) fn freed(&self) -> Notified<'_> {
        self.freed.notified()
    }

    /// Rejects all further requests.
    pub(super) fn close(&self) {
        self.state().is_closed = true;
    }

    pub(super) async fn until_unused(&self) {
        loop {
            let freed = self.freed();
            self.state().is_awaited = true;
            if self.total() == 0 {
                return;
            }
            freed.await;
        }
    }

    pub(super) fn total(&self) -> u64 {
        self.state().total
    }

    /// What all callers hold, including overdrafts.
    pub(super) fn held(&self) -> u64 {
        self.state().held
    }

    pub(super) fn held_by(&self, caller: TenantId) -> u64 {
        self.state().usage(caller).held
    }

    /// The client that holds most.
    pub(super) fn largest(&self) -> Option<TenantId> {
        self.state().largest().map(|largest| largest.caller)
    }

    /// Whether the caller holds more than its part.
    pub(super) fn is_used_up_by(&self, caller: TenantId) -> bool {
        let state = self.state();
        let usage = state.usage(caller);
        usage.held > self.part(self.limit - (state.total - usage.charged))
    }
}

/// One unit of a pool, until it is dropped.
#[derive(Debug)]
pub struct Permit {
    pool: Arc<Pool>,
    caller: TenantId,
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.pool.set(self.caller, 1, 0);
    }
}

/// A pool of which a lone caller may hold seven eighths.
pub(super) fn counter(limit: impl Into<u64>) -> Arc<Pool> {
    Arc::new(Pool::new(limit.into(), 8))
}

/// A pool of which a lone caller may hold `alone`. The part that it leaves comes on top.
pub(super) fn counter_with_reserve(alone: u32) -> Arc<Pool> {
    counter(u64::from(alone) + u64::from(alone) / 7)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take_all(pool: &Arc<Pool>, caller: usize) -> Vec<Permit> {
        std::iter::from_fn(|| pool.acquire(TenantId(caller as u64))).collect()
    }

    #[test]
    fn busy_callers_converge_on_equal_parts_and_leave_capacity() {
        let pool = Arc::new(Pool::new(4096, 8));
        let mut held: Vec<_> = (0..4).map(|caller| take_all(&pool, caller)).collect();
        assert_eq!(held.iter().map(Vec::len).collect::<Vec<_>>(), [3584, 448, 56, 7]);
        for caller in (0..4).cycle().take(20_000) {
            held[caller].pop();
            held[caller].extend(take_all(&pool, caller));
        }
        assert!(held.iter().all(|permits| (980..1000).contains(&permits.len())));
        assert!(take_all(&pool, 4).len() > 100);
        drop(held);
        assert_eq!((pool.total(), pool.state().callers.len()), (0, 0));
    }

    #[test]
    fn a_reserve_comes_on_top_of_what_a_lone_caller_gets() {
        for alone in 0..200 {
            let pool = counter_with_reserve(alone);
            let held = take_all(&pool, 1);
            assert_eq!(held.len(), alone as usize);
            assert_eq!(pool.acquire(TenantId(2)).is_some(), alone >= 7);
        }
    }

    #[test]
    fn an_overdraft_blocks_only_its_caller() {
        let (pool, one, other) = (Pool::new(100, 4), TenantId(1), TenantId(2));
        assert_eq!(pool.grow(one, 0, 101), Err(Exhausted { limit: 100, actual: 101 }));
        assert_eq!(pool.grow(one, 0, 100), Ok(()));
        pool.set(one, 100, 500);
        assert_eq!(pool.grow(one, 0, 1), Err(Exhausted { limit: 75, actual: 501 }));
        assert_eq!(pool.grow(other, 0, 25), Ok(()));
    }
}
