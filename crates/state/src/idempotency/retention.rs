//! How long outcomes are kept. A sweep evicts an owner's outcomes in the order of their age:
//!
//! | an outcome's age | it is evicted |
//! |---|---|
//! | above [`Sweep::idempotency_ms`] | always |
//! | above [`Sweep::idempotency_min_ms`] | while its owner exceeds the [`fair_share`] of [`Sweep::idempotency_bytes`] |
//! | lower | never |
//!
//! What an owner uses beyond its share does not change the others' shares. So young outcomes may exceed the
//! limit without displacing anything, and only [`View::excess_outcomes`] bounds them.

use std::ops::Bound::Included;

use super::{SHARED, USAGE, number, order_prefix, outcome_key, owner_of, weight};
use crate::command::{Request, Sweep};
use crate::limits::slack;
use crate::rules;
use crate::state::State;
use crate::trees::{Budgeted, Source, as_slices, corrupt, prefix_bounds};
use crate::view::View;
use store::{Snapshot, StoreError, Tree};

/// How long a leader keeps outcomes whatever their size: four times the clients' default deadline.
pub const OUTCOME_MIN_MS: u64 = 120_000;

/// One owner's outcomes, in eviction order.
struct Queue {
    /// The common prefix of their order keys.
    prefix: Vec<u8>,
    bytes: u64,
}

impl Queue {
    /// The outcomes without an owner, then those of each owner.
    fn all(source: &mut impl Source) -> Result<Vec<Self>, StoreError> {
        let mut queues = vec![Self { prefix: vec![SHARED], bytes: 0 }];
        let bounds = prefix_bounds(&[USAGE]);
        source.visit_pairs(Tree::Session, as_slices(&bounds), false, |stored_key, usage| {
            let prefix = order_prefix(stored_key.get(1..).unwrap_or_default());
            queues.push(Self { prefix, bytes: number(usage, 0).unwrap_or(0) });
            true
        })?;
        let owned: u64 = queues.iter().map(|queue| queue.bytes).sum();
        queues[0].bytes = source.db_state().session_bytes.saturating_sub(owned);
        Ok(queues)
    }

    /// When its first outcome was stored.
    fn first_ms(&self, source: &mut impl Source) -> Result<Option<u64>, StoreError> {
        let bounds = prefix_bounds(&self.prefix);
        let mut first = None;
        source.visit_pairs(Tree::Session, as_slices(&bounds), false, |_, name| {
            first = Some(outcome_key(name));
            false
        })?;
        let Some(at) = first else { return Ok(None) };
        let mut time_ms = None;
        source.visit_pairs(Tree::Session, (Included(&at), Included(&at)), false, |_, stored| {
            time_ms = number(stored, 24);
            false
        })?;
        time_ms.map(Some).ok_or_else(|| corrupt("outcome"))
    }
}

/// The most that each owner can keep within `limit`. Owners that need less leave the rest to the others.
fn fair_share(queues: &[Queue], limit: u64) -> u64 {
    let mut sizes: Vec<u64> = queues.iter().map(|queue| queue.bytes).collect();
    sizes.sort_unstable();
    let mut left = limit;
    for (owners, bytes) in (1..=sizes.len() as u64).rev().zip(sizes) {
        if bytes > left / owners {
            return left / owners;
        }
        left -= bytes;
    }
    u64::MAX
}

/// Would this sweep evict an outcome because of the limits on their size or number?
pub(crate) fn has_surplus(
    snapshot: &Snapshot,
    now_ms: u64,
    sweep: &Sweep,
) -> Result<bool, StoreError> {
    let is_large = snapshot.state().session_bytes > sweep.idempotency_bytes;
    let Some(min_ms) = sweep.idempotency_min_ms else {
        // Each outcome has two pairs in the tree.
        return Ok(is_large || snapshot.entries(Tree::Session) / 2 > sweep.idempotency_count);
    };
    if !is_large {
        return Ok(false);
    }
    let source = &mut Budgeted::unlimited(snapshot);
    let queues = Queue::all(source)?;
    let share = fair_share(&queues, sweep.idempotency_bytes);
    for queue in queues.iter().filter(|queue| queue.bytes > share) {
        if queue.first_ms(source)?.is_some_and(|first| first < now_ms.saturating_sub(min_ms)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Young outcomes take too much space, and the caller has more than its share of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExcessOutcomes {
    pub limit: u64,
    /// The bytes of all owners' outcomes.
    pub actual: u64,
    /// The time until a sweep may evict the caller's oldest outcome.
    pub wait_ms: u64,
}

impl View {
    /// Whether to reject a request whose outcome would store values, because outcomes exceed both
    /// `idempotency_bytes` and `quota`. That affects the largest owner, and any other above its share,
    /// because two owners could otherwise outgrow each other for ever. A retry stores nothing.
    pub fn excess_outcomes(
        &self,
        request: &Request,
        idempotency_bytes: u64,
        quota: u64,
    ) -> Result<Option<ExcessOutcomes>, StoreError> {
        let Some(idempotency) = &request.idempotency else { return Ok(None) };
        // Sweeps begin beyond their slack, and need some time.
        let limit = quota.max(slack(slack(idempotency_bytes)));
        let actual = self.snapshot.state().session_bytes;
        let owner = request.outcome_owner(self.rules());
        if actual <= limit
            || self.rules() < rules::YOUNG_OUTCOMES
            || !request.command.returns_values()
            || self.has_outcome(owner, &idempotency.key)?
        {
            return Ok(None);
        }
        let source = &mut Budgeted::unlimited(&self.snapshot);
        let queues = Queue::all(source)?;
        let prefix = owner.map_or_else(|| vec![SHARED], |owner| order_prefix(owner));
        let share = fair_share(&queues, limit);
        let own = queues.iter().find(|queue| queue.prefix == prefix && queue.bytes > share);
        let Some(own) = own else { return Ok(None) };
        let age_ms = own.first_ms(source)?.map_or(0, |first| self.time_ms().saturating_sub(first));
        // A leader that keeps much older outcomes has a higher `idempotency_bytes` than this node.
        if age_ms >= 2 * OUTCOME_MIN_MS {
            return Ok(None);
        }
        let wait_ms = OUTCOME_MIN_MS.saturating_sub(age_ms);
        Ok(Some(ExcessOutcomes { limit, actual, wait_ms }))
    }
}

impl State<'_, '_> {
    /// Evicts as many outcomes as one sweep may. Returns whether more may remain.
    pub(crate) fn forget_outcomes(&mut self, sweep: &Sweep) -> Result<bool, StoreError> {
        let mut queues = Queue::all(self.txn)?;
        let mut left = self.limits.sweep_pairs;
        let expired_ms = self.now_ms.saturating_sub(sweep.idempotency_ms);
        for queue in &mut queues {
            while left > 0 && self.forget_first(queue, expired_ms)? {
                left -= 1;
            }
        }
        if let Some(min_ms) = sweep.idempotency_min_ms {
            let share = fair_share(&queues, sweep.idempotency_bytes);
            let young_ms = self.now_ms.saturating_sub(min_ms);
            for queue in &mut queues {
                while left > 0 && queue.bytes > share && self.forget_first(queue, young_ms)? {
                    left -= 1;
                }
            }
            return Ok(left == 0);
        }
        while left > 0
            && (self.txn.entries(Tree::Session) / 2 > sweep.idempotency_count
                || self.txn.state().session_bytes > sweep.idempotency_bytes)
            && let Some(largest) = queues.iter_mut().max_by_key(|queue| queue.bytes)
            && self.forget_first(largest, u64::MAX)?
        {
            left -= 1;
        }
        Ok(left == 0)
    }

    /// Removes the first outcome of a queue if it is older than `before_ms`.
    fn forget_first(&mut self, queue: &mut Queue, before_ms: u64) -> Result<bool, StoreError> {
        let first = self.collect_prefix(Tree::Session, &queue.prefix, 1)?.pop();
        let Some((order, name)) = first else { return Ok(false) };
        let at = outcome_key(&name);
        let stored = self.txn.get(Tree::Session, &at)?.ok_or_else(|| corrupt("outcome"))?;
        if number(&stored, 24).ok_or_else(|| corrupt("outcome"))? >= before_ms {
            return Ok(false);
        }
        self.unset(Tree::Session, &at, &stored)?;
        self.unset(Tree::Session, &order, &name)?;
        let weight = weight(&name, &stored);
        if let Some(owner) = owner_of(&name) {
            self.count_bytes(owner, |bytes| bytes.saturating_sub(weight))?;
        }
        let state = self.txn.state_mut();
        state.session_bytes = state.session_bytes.saturating_sub(weight);
        queue.bytes = queue.bytes.saturating_sub(weight);
        Ok(true)
    }
}
