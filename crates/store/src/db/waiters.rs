//! Wakes the readers that wait for a write to one key or one prefix, so that other writes cost them nothing.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use xxhash_rust::xxh3::xxh3_64;

use super::Tree;

/// The keys that a batch has written, each after the number of its tree.
#[derive(Debug)]
pub(super) struct WrittenKeys {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl WrittenKeys {
    pub(super) fn new() -> Self {
        Self { bytes: Vec::with_capacity(512), ends: Vec::with_capacity(16) }
    }

    pub(super) fn push(&mut self, tree: Tree, key: &[u8]) {
        self.bytes.push(tree as u8);
        self.bytes.extend_from_slice(key);
        self.ends.push(self.bytes.len());
    }

    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
    }

    fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let starts = std::iter::once(&0).chain(&self.ends);
        starts.zip(&self.ends).map(|(start, end)| &self.bytes[*start..*end])
    }
}

/// A key or prefix in the form of [`WrittenKeys`].
fn in_tree(tree: Tree, key: &[u8]) -> Vec<u8> {
    [&[tree as u8], key].concat()
}

/// The hash of a key or a prefix. A collision only causes a spurious wakeup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Key(u64),
    Prefix(u64),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Waiters(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    last_id: u64,
    /// An entry is removed when it is woken.
    wakers: BTreeMap<(Subject, u64), Waker>,
    /// The number of [`NextWrite`]s for each prefix.
    prefixes: BTreeMap<Vec<u8>, usize>,
}

impl State {
    fn add(&mut self, subject: Subject) -> (Subject, u64) {
        self.last_id += 1;
        let entry = (subject, self.last_id);
        self.wakers.insert(entry, Waker::noop().clone());
        entry
    }
}

/// Calls `visit` with each of `prefixes` that `key` begins with. Any shorter one is also a prefix of the
/// entry before the key, so the search skips all others.
fn each_prefix(prefixes: &BTreeMap<Vec<u8>, usize>, key: &[u8], mut visit: impl FnMut(&[u8])) {
    let mut end = Bound::Included(key);
    while let Some((before, _)) = prefixes.range::<[u8], _>((Bound::Unbounded, end)).next_back() {
        let shared = before.iter().zip(key).take_while(|(one, other)| one == other).count();
        end = if shared == before.len() {
            visit(before);
            Bound::Excluded(&key[..shared])
        } else {
            Bound::Included(&key[..shared])
        };
    }
}

impl Waiters {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn add_for_key(&self, tree: Tree, key: &[u8]) -> NextWrite {
        let subject = Subject::Key(xxh3_64(&in_tree(tree, key)));
        NextWrite { waiters: self.clone(), entry: self.state().add(subject), prefix: None }
    }

    pub(super) fn add_for_prefix(&self, tree: Tree, prefix: &[u8]) -> NextWrite {
        let prefix = in_tree(tree, prefix);
        let mut state = self.state();
        *state.prefixes.entry(prefix.clone()).or_default() += 1;
        let entry = state.add(Subject::Prefix(xxh3_64(&prefix)));
        NextWrite { waiters: self.clone(), entry, prefix: Some(prefix) }
    }

    pub(super) fn wake(&self, keys: &WrittenKeys) {
        let mut state = self.state();
        let State { wakers, prefixes, .. } = &mut *state;
        if wakers.is_empty() {
            return;
        }
        let mut woken = Vec::new();
        let mut wake = |subject| {
            woken.extend(wakers.extract_if((subject, 0)..=(subject, u64::MAX), |_, _| true));
        };
        for key in keys.iter() {
            wake(Subject::Key(xxh3_64(key)));
            each_prefix(prefixes, key, |prefix| wake(Subject::Prefix(xxh3_64(prefix))));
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
    entry: (Subject, u64),
    prefix: Option<Vec<u8>>,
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
        let mut state = self.waiters.state();
        let waker = state.wakers.remove(&self.entry);
        if let Some(prefix) = &self.prefix
            && let Some(count) = state.prefixes.get_mut(prefix)
        {
            *count -= 1;
            if *count == 0 {
                state.prefixes.remove(prefix);
            }
        }
        // Dropping a waker may run any code, so the lock is released first.
        drop(state);
        drop(waker);
    }
}
