//! The newest revisions, and the watches that have to be woken for each of them.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;

use super::{Revision, Selector, Taken};

/// Revisions that one watch examines in one go, so that others get the lock in between.
const SCAN_MAX: usize = 1024;

/// Invariants:
/// * `ring` contains every revision with changes after `base`, up to and including `newest`;
/// * if `first` of a subscriber is 0, there is nothing for it between its position and `newest`.
#[derive(Debug, Default)]
pub(super) struct Hub {
    base: u64,
    newest: u64,
    ring: VecDeque<Arc<Revision>>,
    weight: usize,
    subscribers: HashMap<u64, Subscriber>,
    last_id: u64,
    interests: Interests,
    ended: bool,
}

/// What the hub knows about one watch.
#[derive(Debug, Default)]
struct Subscriber {
    /// The first revision that contains, or may contain, a change for it; 0 if there is none.
    first: u64,
    /// Called when there is such a revision.
    waker: Option<Waker>,
}

impl Subscriber {
    fn notify(&mut self, revision: u64, wakers: &mut Vec<Waker>) {
        if self.first == 0 {
            self.first = revision;
            wakers.extend(self.waker.take());
        }
    }
}

impl Hub {
    /// Are there no watches?
    pub(super) fn is_empty(&self) -> bool {
        self.subscribers.is_empty()
    }

    pub(super) fn newest(&self) -> u64 {
        self.newest
    }

    /// Starts again with an empty ring after `revision`.
    pub(super) fn begin(&mut self, revision: u64) {
        (self.base, self.newest) = (revision, revision);
        self.ring = VecDeque::new();
        self.weight = 0;
    }

    /// Adds a watch that has seen every change up to `position`.
    pub(super) fn join(&mut self, selectors: &[Selector], position: u64) -> u64 {
        self.last_id += 1;
        for selector in selectors {
            self.interests.add(selector, self.last_id);
        }
        // Whether there are changes for it is not known, so it has to look.
        let first = position.saturating_add(1);
        self.subscribers.insert(self.last_id, Subscriber { first, waker: None });
        self.last_id
    }

    pub(super) fn rewind(&mut self, id: u64, position: u64) {
        self.subscribers.entry(id).and_modify(|subscriber| subscriber.first = position + 1);
    }

    pub(super) fn leave(&mut self, id: u64, selectors: &[Selector]) {
        for selector in selectors {
            self.interests.remove(selector, id);
        }
        self.subscribers.remove(&id);
        if self.subscribers.is_empty() {
            self.begin(self.newest);
        }
    }

    pub(super) fn end(&mut self) -> Vec<Waker> {
        self.ended = true;
        self.subscribers.values_mut().filter_map(|subscriber| subscriber.waker.take()).collect()
    }

    /// Adds what was read after `from`, and returns the wakers of the interested watches.
    pub(super) fn add(
        &mut self,
        from: u64,
        revisions: Vec<Arc<Revision>>,
        reached: u64,
        bytes: usize,
    ) -> Vec<Waker> {
        let mut wakers = Vec::new();
        if self.newest != from {
            // Meanwhile all watches ended and new ones began, so the ring has started again.
            return wakers;
        }
        for revision in revisions {
            for cached in &revision.changes {
                let subscribers = &mut self.subscribers;
                self.interests.in_key(&cached.change.key, |id| {
                    if let Some(subscriber) = subscribers.get_mut(&id) {
                        subscriber.notify(revision.revision, &mut wakers);
                    }
                });
            }
            self.weight += revision.weight;
            self.ring.push_back(revision);
        }
        self.newest = reached;
        // The newest revision stays, however large it is.
        while self.weight > bytes
            && self.ring.len() > 1
            && let Some(oldest) = self.ring.pop_front()
        {
            self.weight -= oldest.weight;
            self.base = oldest.revision;
        }
        wakers
    }

    /// Jumps from `from` to `to` because the changes in between are no longer available. All
    /// watches have to look.
    pub(super) fn skip(&mut self, from: u64, to: u64) -> Vec<Waker> {
        let mut wakers = Vec::new();
        if self.newest != from {
            return wakers;
        }
        self.begin(to);
        for subscriber in self.subscribers.values_mut() {
            subscriber.notify(from.saturating_add(1), &mut wakers);
        }
        wakers
    }

    /// See [`super::Watch::take`].
    pub(super) fn take(
        &mut self,
        id: u64,
        position: &mut u64,
        wants: impl Fn(&[u8]) -> bool,
        bytes: usize,
        waker: &Waker,
    ) -> Taken {
        if self.ended {
            return Taken::Ended;
        }
        let Some(subscriber) = self.subscribers.get_mut(&id) else { return Taken::Ended };
        match &mut subscriber.waker {
            Some(known) => known.clone_from(waker),
            None => subscriber.waker = Some(waker.clone()),
        }
        if subscriber.first == 0 {
            *position = self.newest.max(*position);
            return Taken::Nothing;
        }
        *position = (subscriber.first - 1).max(*position);
        if *position < self.base {
            return Taken::Behind;
        }
        let start = self.ring.partition_point(|revision| revision.revision <= *position);
        let end = self.ring.len().min(start + SCAN_MAX);
        let (mut taken, mut weight) = (Vec::new(), 0);
        for revision in self.ring.range(start..end) {
            *position = revision.revision;
            let wanted = revision.changes.iter().filter(|cached| wants(&cached.change.key));
            let (count, more) = wanted
                .fold((0, 0), |(count, sum), cached| (count + 1, sum + cached.change.weight()));
            if count > 0 {
                taken.push(Arc::clone(revision));
                weight += more;
            }
            if weight >= bytes {
                break;
            }
        }
        let left = self.ring.back().is_some_and(|newest| newest.revision > *position);
        if left {
            subscriber.first = *position + 1;
            return Taken::Some(taken);
        }
        subscriber.first = 0;
        *position = self.newest.max(*position);
        if taken.is_empty() { Taken::Nothing } else { Taken::Some(taken) }
    }
}

/// The watches that are interested in a key, found by the key. A range counts as the prefix that
/// its keys share.
#[derive(Debug, Default)]
struct Interests {
    keys: HashMap<Bytes, Vec<u64>>,
    prefixes: HashMap<Bytes, Vec<u64>>,
    /// How many prefixes there are of each length, so that only existing lengths are looked up.
    lengths: BTreeMap<usize, usize>,
}

impl Interests {
    fn add(&mut self, selector: &Selector, id: u64) {
        match selector {
            Selector::Key(key) => self.keys.entry(key.clone()).or_default().push(id),
            Selector::Prefix(_) | Selector::Range(_) => {
                let prefix = selector.prefix();
                let ids = self.prefixes.entry(prefix.clone()).or_default();
                if ids.is_empty() {
                    *self.lengths.entry(prefix.len()).or_default() += 1;
                }
                ids.push(id);
            }
        }
    }

    fn remove(&mut self, selector: &Selector, id: u64) {
        let (is_key, bytes) = (matches!(selector, Selector::Key(_)), &selector.prefix());
        let map = if is_key { &mut self.keys } else { &mut self.prefixes };
        let Some(ids) = map.get_mut(bytes) else { return };
        ids.retain(|other| *other != id);
        if !ids.is_empty() {
            return;
        }
        map.remove(bytes);
        if !is_key && let Some(count) = self.lengths.get_mut(&bytes.len()) {
            *count -= 1;
            if *count == 0 {
                self.lengths.remove(&bytes.len());
            }
        }
    }

    /// Calls `notify` with the id of every watch that is interested in this key. An id may occur
    /// several times.
    fn in_key(&self, key: &[u8], mut notify: impl FnMut(u64)) {
        let exactly = self.keys.get(key);
        let fitting = self.lengths.range(..=key.len()).filter_map(|(length, _)| {
            let prefix = key.get(..*length)?;
            self.prefixes.get(prefix)
        });
        for id in exactly.into_iter().chain(fitting).flatten() {
            notify(*id);
        }
    }
}

#[cfg(test)]
mod tests;
