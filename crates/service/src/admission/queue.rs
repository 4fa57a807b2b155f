//! Lets callers take turns at something that serves in arrival order, such as the log.
//!
//! Each caller has a window of work in progress, and its further requests wait here. So another
//! caller's request waits behind one window at most, however many requests are pending. A caller
//! with nothing in progress never waits. In a queue of writes, a caller may also use what the others leave
//! of their windows, so that a quiet client does not empty the pipeline of an import.
//!
//! The cost of some work is known only afterwards. Such a request is assumed to cost as much as the
//! caller's recent ones, and only a few of them run at once in case that is wrong.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use super::tenant::TenantId;

/// For how long after its last request a caller still counts as present.
const PRESENCE: Duration = Duration::from_secs(1);

/// The sum of [`Cost::uncertainty`] that one caller may have in progress.
pub(super) const UNCERTAINTY_MAX: u64 = 64;
/// Replaces [`UNCERTAINTY_MAX`] until some of the caller's work has been measured.
const FIRST_UNCERTAINTY_MAX: u64 = UNCERTAINTY_MAX / 8;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Cost {
    /// The expected part of the window.
    pub(super) units: u64,
    /// How far the real cost may exceed `units`, as a part of [`UNCERTAINTY_MAX`].
    pub(super) uncertainty: u64,
}

impl Cost {
    pub(super) const fn known(units: u64) -> Self {
        Self { units, uncertainty: 0 }
    }
}

#[derive(Debug)]
pub(super) struct Queue {
    /// The window of a lone caller.
    alone: u64,
    /// The sum of the windows of several callers.
    shared: u64,
    lends: bool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    lanes: BTreeMap<TenantId, Lane>,
    /// The sum of [`Lane::running`].
    running: u64,
    last: Option<TenantId>,
    /// When two consecutive requests last came from different callers.
    contended: Option<Instant>,
}

impl State {
    fn is_contended(&mut self) -> bool {
        if self.lanes.len() > 1 {
            return true;
        }
        if self.contended.is_some_and(|at| at.elapsed() > PRESENCE) {
            self.contended = None;
        }
        self.contended.is_some()
    }
}

#[derive(Debug, Default)]
struct Lane {
    running: u64,
    uncertainty: u64,
    /// The units that recent work of unknown cost has taken. It rises at once, and falls by halves.
    measured: Option<u64>,
    waiting: VecDeque<(Cost, oneshot::Sender<Turn>)>,
}

impl Lane {
    /// Starts work if it fits, and returns what it is charged.
    #[inline]
    fn start(&mut self, mut cost: Cost, window: u64) -> Option<Cost> {
        if cost.uncertainty > 0 {
            let most =
                if self.measured.is_some() { UNCERTAINTY_MAX } else { FIRST_UNCERTAINTY_MAX };
            if self.uncertainty + cost.uncertainty > most {
                return None;
            }
            cost.units = cost.units.max(self.measured.unwrap_or(0));
        }
        cost.units = cost.units.max(1);
        if self.running > 0 && self.running + cost.units > window {
            return None;
        }
        self.running += cost.units;
        self.uncertainty += cost.uncertainty;
        Some(cost)
    }
}

impl Queue {
    pub(super) fn new(alone: u64, shared: u64) -> Arc<Self> {
        Arc::new(Self { alone, shared, lends: false, state: Mutex::default() })
    }

    /// A queue in which a caller borrows the unused parts of the others' windows. The lenders do not
    /// wait for those parts to be returned.
    pub(super) fn lending(alone: u64, shared: u64) -> Arc<Self> {
        Arc::new(Self { alone, shared, lends: true, state: Mutex::default() })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn window(&self, state: &mut State, caller: TenantId) -> u64 {
        if !state.is_contended() {
            return self.alone;
        }
        let share = self.shared / state.lanes.len().max(2) as u64;
        if !self.lends {
            return share;
        }
        let own = state.lanes.get(&caller).map_or(0, |lane| lane.running);
        share.max(self.shared.saturating_sub(state.running - own))
    }

    /// Returns a turn now, or a receiver for it. Dropping the receiver leaves the queue.
    pub(super) fn join(
        self: &Arc<Self>,
        caller: TenantId,
        cost: Cost,
    ) -> Result<Turn, oneshot::Receiver<Turn>> {
        let mut state = self.state();
        if state.last.replace(caller).is_some_and(|last| last != caller) {
            state.contended = Some(Instant::now());
        }
        let window = self.window(&mut state, caller);
        let lane = state.lanes.entry(caller).or_default();
        if lane.waiting.is_empty()
            && let Some(cost) = lane.start(cost, window)
        {
            state.running += cost.units;
            return Ok(Turn { queue: Arc::clone(self), caller, cost });
        }
        if lane.waiting.len() == lane.waiting.capacity() {
            lane.waiting.retain(|(_, sender)| !sender.is_closed());
        }
        let (sender, receiver) = oneshot::channel();
        lane.waiting.push_back((cost, sender));
        Err(receiver)
    }

    pub(super) async fn turn(self: &Arc<Self>, caller: TenantId) -> Turn {
        self.turn_for(caller, Cost::known(1)).await
    }

    pub(super) async fn turn_for(self: &Arc<Self>, caller: TenantId, cost: Cost) -> Turn {
        match self.join(caller, cost) {
            Ok(turn) => turn,
            Err(later) => later.await.expect("a lane serves all that wait in it"),
        }
    }
}

/// Work in progress, until it is dropped.
#[derive(Debug)]
pub(crate) struct Turn {
    queue: Arc<Queue>,
    caller: TenantId,
    cost: Cost,
}

impl Turn {
    #[inline]
    pub(super) fn is_uncertain(&self) -> bool {
        self.cost.uncertainty > 0
    }

    /// For work whose cost will never be known. The caller's next such requests start slowly.
    pub(super) fn forget_measurement(&self) {
        if let Some(lane) = self.queue.state().lanes.get_mut(&self.caller) {
            lane.measured = None;
        }
    }

    /// Raises the charge to the `units` that the work really took. Returns whether other callers are
    /// present.
    pub(super) fn settle(&mut self, units: u64) -> bool {
        let mut state = self.queue.state();
        if let Some(lane) = state.lanes.get_mut(&self.caller) {
            lane.measured = Some(units.max(lane.measured.unwrap_or(0) / 2));
            let excess = units.saturating_sub(self.cost.units);
            lane.running += excess;
            state.running += excess;
            self.cost.units += excess;
        }
        state.is_contended()
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut state = self.queue.state();
        let mut admitted = Vec::new();
        let window = self.queue.window(&mut state, self.caller);
        let Some(lane) = state.lanes.get_mut(&self.caller) else { return };
        lane.running -= self.cost.units;
        lane.uncertainty -= self.cost.uncertainty;
        while let Some((cost, sender)) = lane.waiting.pop_front() {
            if sender.is_closed() {
                continue;
            }
            let Some(charged) = lane.start(cost, window) else {
                lane.waiting.push_front((cost, sender));
                break;
            };
            admitted.push((charged, sender));
        }
        if lane.running == 0 {
            state.lanes.remove(&self.caller);
        }
        state.running -= self.cost.units;
        state.running += admitted.iter().map(|(cost, _)| cost.units).sum::<u64>();
        // A turn whose receiver has just gone is dropped below, which locks the state.
        drop(state);
        for (cost, sender) in admitted {
            drop(sender.send(Self { queue: Arc::clone(&self.queue), caller: self.caller, cost }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_caller_passes_the_backlog_and_narrows_the_window() {
        let (queue, busy) = (Queue::new(8, 4), TenantId(1));
        let mut running: Vec<_> =
            (0..8).map(|_| queue.join(busy, Cost::known(1)).unwrap()).collect();
        let [gone, mut next, mut last] =
            [(); 3].map(|()| queue.join(busy, Cost::known(1)).unwrap_err());
        let other = queue.join(TenantId(2), Cost::known(100)).unwrap();
        drop(gone);
        running.truncate(2);
        assert!(next.try_recv().is_err(), "half of the shared window is in use");
        running.pop();
        running.push(next.try_recv().unwrap());
        assert!(last.try_recv().is_err());
        drop((running, other, last));
        assert!(queue.state().lanes.is_empty());
    }

    #[test]
    fn a_caller_borrows_the_window_of_a_quiet_one_and_returns_it_to_a_busy_one() {
        let queue = Queue::lending(100, 10);
        let fill = |caller| {
            let turns = std::iter::from_fn(|| queue.join(TenantId(caller), Cost::known(1)).ok());
            turns.collect::<Vec<_>>()
        };
        let quiet = queue.join(TenantId(2), Cost::known(1)).unwrap();
        let first = fill(1);
        let second = fill(2);
        assert_eq!((first.len(), second.len() + 1), (9, 5));
        drop(first);
        let first = fill(1);
        assert_eq!(first.len(), 5);
        drop((quiet, first, second));
        assert_eq!(queue.state().running, 0);
    }

    #[test]
    fn work_of_unknown_cost_starts_alone_and_then_follows_its_measurement() {
        for (measured, at_once) in [(0, 8), (1, 8), (30, 3), (500, 1)] {
            let queue = Queue::new(100, 10);
            let join =
                || queue.join(TenantId(1), Cost { units: 1, uncertainty: UNCERTAINTY_MAX / 8 });
            let mut first = join().unwrap();
            let mut later: Vec<_> = (0..20).map(|_| join().unwrap_err()).collect();
            assert!(!first.settle(measured), "the caller is alone");
            drop(first);
            let running: Vec<_> = later.iter_mut().filter_map(|it| it.try_recv().ok()).collect();
            assert_eq!(running.len(), at_once);
        }
    }
}
