//! Limits how many commands a follower forwards at once.
//!
//! Each needs its own connection. Without a limit, a slow leader would get a TLS handshake for each
//! waiting command, and become slower still. The window grows steadily while commands wait, so that
//! a distant follower keeps its throughput, and shrinks at the same rate otherwise.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

const SIZE_MIN: u32 = 32;
/// The time in which the size changes by one.
const STEP: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(super) struct Window(Mutex<State>);

#[derive(Debug)]
struct State {
    /// The size times [`STEP`].
    growth: Duration,
    size_max: u32,
    resized_at: Instant,
    running: u32,
    /// The waiting commands of each caller, oldest first. No queue is empty.
    waiting: BTreeMap<u64, VecDeque<oneshot::Sender<Slot>>>,
    /// Callers take turns in the order of their IDs.
    next_caller: u64,
    /// Counts the restarts. Slots from before the last one do not count as running.
    generation: u64,
}

/// A command's place in the window, until it is dropped.
#[derive(Debug)]
pub(super) struct Slot {
    window: Arc<Window>,
    generation: u64,
}

impl State {
    fn resize(&mut self, now: Instant) {
        let passed = now - std::mem::replace(&mut self.resized_at, now);
        let growth = if self.waiting.is_empty() {
            self.growth.saturating_sub(passed)
        } else {
            // After a stall, no burst of connections makes up for the lost time.
            self.growth + passed.min(STEP * SIZE_MIN)
        };
        self.growth = growth.min(STEP * self.size_max).max(STEP * SIZE_MIN);
    }

    /// Removes the command whose turn it is, if there is room for it.
    fn admit(&mut self) -> Option<oneshot::Sender<Slot>> {
        while STEP * (self.running + 1) <= self.growth {
            let (&caller, _) =
                self.waiting.range(self.next_caller..).chain(&self.waiting).next()?;
            let queue = self.waiting.get_mut(&caller)?;
            let command = queue.pop_front()?;
            if queue.is_empty() {
                self.waiting.remove(&caller);
            }
            if !command.is_closed() {
                self.next_caller = caller.wrapping_add(1);
                self.running += 1;
                return Some(command);
            }
        }
        None
    }
}

impl Window {
    pub(super) fn new(size_max: u32) -> Arc<Self> {
        Arc::new(Self(Mutex::new(State {
            growth: Duration::ZERO,
            size_max,
            resized_at: Instant::now(),
            running: 0,
            waiting: BTreeMap::new(),
            next_caller: 0,
            generation: 0,
        })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a command. Dropping the receiver leaves the queue.
    pub(super) fn join(self: &Arc<Self>, caller: u64) -> oneshot::Receiver<Slot> {
        let (sender, slot) = oneshot::channel();
        self.update(|state| {
            let queue = state.waiting.entry(caller).or_default();
            if queue.len() == queue.capacity() {
                queue.retain(|command| !command.is_closed());
            }
            queue.push_back(sender);
        });
        slot
    }

    /// Begins again for a new pool. The waiting commands no longer wait for the running ones, whose
    /// connections may hang.
    pub(super) fn restart(self: &Arc<Self>) {
        self.update(|state| {
            state.growth = STEP * SIZE_MIN;
            state.running = 0;
            state.generation += 1;
        });
    }

    fn update(self: &Arc<Self>, change: impl FnOnce(&mut State)) {
        let mut state = self.state();
        state.resize(Instant::now());
        change(&mut state);
        let admitted: Vec<_> = std::iter::from_fn(|| state.admit()).collect();
        let generation = state.generation;
        // A slot whose receiver has just gone is dropped below, which locks the state.
        drop(state);
        for command in admitted {
            drop(command.send(Slot { window: Arc::clone(self), generation }));
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.window.update(|state| state.running -= u32::from(state.generation == self.generation));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A window that cannot grow, with all of its slots.
    fn full_window() -> (Arc<Window>, Vec<Slot>) {
        let window = Window::new(0);
        let slots = (0..SIZE_MIN).map(|_| window.join(1).try_recv().unwrap()).collect();
        (window, slots)
    }

    #[test]
    fn callers_take_turns_and_each_keeps_its_order() {
        let (window, mut slots) = full_window();
        drop(window.join(1));
        let mut waiting = [1, 1, 1, 2, 2, 0].map(|caller| window.join(caller));
        for expected in [3, 5, 0, 4, 1, 2] {
            assert!(waiting.iter_mut().all(|it| it.try_recv().is_err()));
            slots.pop();
            slots.push(waiting[expected].try_recv().unwrap());
        }
    }

    #[test]
    fn a_restart_admits_one_window_of_waiting_commands() {
        let (window, hanging) = full_window();
        let mut waiting: Vec<_> = (0..100).map(|_| window.join(1)).collect();
        window.restart();
        drop(hanging);
        let running: Vec<_> = waiting.iter_mut().filter_map(|it| it.try_recv().ok()).collect();
        assert_eq!(running.len(), SIZE_MIN as usize);
    }

    #[test]
    fn the_window_grows_to_its_limit_while_commands_wait_and_then_shrinks() {
        let (window, _slots) = full_window();
        let _waiting = window.join(1);
        window.state().size_max = 80;
        let size_after = |steps: u32| {
            let mut state = window.state();
            let now = state.resized_at + STEP * steps;
            state.resize(now);
            state.growth.as_millis() / STEP.as_millis()
        };
        assert_eq!([10, 1000, 10].map(size_after), [42, 74, 80]);
        window.state().waiting.clear();
        assert_eq!([10, 1000].map(size_after), [70, 32]);
    }
}
