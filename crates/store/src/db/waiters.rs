//! Wakes the readers that wait for a write to one key, so that other writes cost them nothing.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Tree;

/// A collision only causes a spurious wakeup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyHash(u64);

impl KeyHash {
    pub(super) fn of(tree: Tree, key: &[u8]) -> Self {
        Self(xxh3_64_with_seed(key, tree as u64))
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Waiters(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    last_id: u64,
    /// An entry is removed when it is woken.
    wakers: BTreeMap<(KeyHash, u64), Waker>,
}

impl Waiters {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn add(&self, key: KeyHash) -> NextWrite {
        let mut state = self.state();
        state.last_id += 1;
        let entry = (key, state.last_id);
        state.wakers.insert(entry, Waker::noop().clone());
        NextWrite { waiters: self.clone(), entry }
    }

    pub(super) fn wake(&self, keys: &[KeyHash]) {
        let mut state = self.state();
        if state.wakers.is_empty() {
            return;
        }
        let mut woken = Vec::new();
        for &key in keys {
            woken.extend(state.wakers.extract_if((key, 0)..=(key, u64::MAX), |_, _| true));
        }
        drop(state);
        woken.into_iter().for_each(|(_, waker)| waker.wake());
    }

    pub(super) fn wake_all(&self) {
        let woken = std::mem::take(&mut self.state().wakers);
        woken.into_values().for_each(Waker::wake);
    }
}

/// Completes once a key may have changed. Create it before reading the key, so that no write is
/// missed.
#[derive(Debug)]
#[must_use = "futures do nothing unless they are awaited"]
pub struct NextWrite {
    waiters: Waiters,
    entry: (KeyHash, u64),
}

impl Future for NextWrite {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let mut state = self.waiters.state();
        let Some(waker) = state.wakers.get_mut(&self.entry) else { return Poll::Ready(()) };
        waker.clone_from(context.waker());
        Poll::Pending
    }
}

impl Drop for NextWrite {
    fn drop(&mut self) {
        // The waker is dropped after the lock is released.
        let _waker = self.waiters.state().wakers.remove(&self.entry);
    }
}
