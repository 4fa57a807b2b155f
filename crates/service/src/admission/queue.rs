//! Lets callers take turns at something that serves in arrival order, such as the log.
//!
//! Each caller has a window of work in progress, and its further requests wait here. So another
//! caller's request waits behind one window at most, however many requests are pending. A caller
//! with nothing in progress never waits.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use super::tenant::TenantId;

/// For how long after its last request a caller still counts as present.
const PRESENCE: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Queue {
    /// The window of a lone caller.
    alone: u64,
    /// The sum of the windows of several callers.
    shared: u64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    lanes: BTreeMap<TenantId, Lane>,
    last: Option<TenantId>,
    /// When two consecutive requests last came from different callers.
    contended: Option<Instant>,
}

#[derive(Debug, Default)]
struct Lane {
    running: u64,
    waiting: VecDeque<(u64, oneshot::Sender<Turn>)>,
}

impl Lane {
    fn fits(&self, cost: u64, window: u64) -> bool {
        self.running == 0 || self.running + cost <= window
    }
}

impl Queue {
    pub(super) fn new(alone: u64, shared: u64) -> Arc<Self> {
        Arc::new(Self { alone, shared, state: Mutex::default() })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn window(&self, state: &mut State) -> u64 {
        if state.lanes.len() > 1 {
            return self.shared / state.lanes.len() as u64;
        }
        state.contended.take_if(|at| at.elapsed() > PRESENCE);
        if state.contended.is_some() { self.shared / 2 } else { self.alone }
    }

    /// Returns a turn now, or a receiver for it. Dropping the receiver leaves the queue.
    pub(super) fn join(
        self: &Arc<Self>,
        caller: TenantId,
        cost: u64,
    ) -> Result<Turn, oneshot::Receiver<Turn>> {
        let (mut state, cost) = (self.state(), cost.max(1));
        if state.last.replace(caller).is_some_and(|last| last != caller) {
            state.contended = Some(Instant::now());
        }
        let window = self.window(&mut state);
        let lane = state.lanes.entry(caller).or_default();
        if lane.waiting.is_empty() && lane.fits(cost, window) {
            lane.running += cost;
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
        match self.join(caller, 1) {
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
    cost: u64,
}

impl Drop for Turn {
    fn drop(&mut self) {
        let (mut state, mut admitted) = (self.queue.state(), Vec::new());
        let window = self.queue.window(&mut state);
        let Some(lane) = state.lanes.get_mut(&self.caller) else { return };
        lane.running -= self.cost;
        while lane.waiting.front().is_some_and(|(cost, _)| lane.fits(*cost, window))
            && let Some((cost, sender)) = lane.waiting.pop_front()
        {
            if !sender.is_closed() {
                lane.running += cost;
                admitted.push((cost, sender));
            }
        }
        if lane.running == 0 {
            state.lanes.remove(&self.caller);
        }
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
        let mut running: Vec<_> = (0..8).map(|_| queue.join(busy, 1).unwrap()).collect();
        let [gone, mut next, mut last] = [(); 3].map(|()| queue.join(busy, 1).unwrap_err());
        let other = queue.join(TenantId(2), 100).unwrap();
        drop(gone);
        running.truncate(2);
        assert!(next.try_recv().is_err(), "half of the shared window is in use");
        running.pop();
        running.push(next.try_recv().unwrap());
        assert!(last.try_recv().is_err());
        drop((running, other, last));
        assert!(queue.state().lanes.is_empty());
    }
}
