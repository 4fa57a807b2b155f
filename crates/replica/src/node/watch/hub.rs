//! The newest revisions, and the watches that have to be woken for each of them.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;

use super::{Revision, Selector, Taken};

/// Revisions that one watch examines in one go, so that others get the lock in between.
const SCAN_MAX: usize = 1024;

/// Invariants:
/// * `ring` contains every revision with changes after `base`, up to and including `newest`. A
///   large one has an [`Audience`] instead of its changes;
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

/// The watches that a revision concerns, if it is too large for the ring.
#[derive(Debug)]
pub(super) struct Audience {
    ids: BTreeSet<u64>,
    /// Watches with higher ids began after the first keys were matched.
    last_id: u64,
}

impl Audience {
    /// Roughly how much memory it takes.
    pub(super) fn weight(&self) -> usize {
        128 + 16 * self.ids.len()
    }

    fn contains(&self, id: u64) -> bool {
        id > self.last_id || self.ids.contains(&id)
    }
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
        // There may already be changes for the new watch, so make it check.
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
        self.interests.round += 1;
        for revision in revisions {
            if let Some(audience) = &revision.audience {
                for (_, it) in self.subscribers.iter_mut().filter(|(id, _)| audience.contains(**id))
                {
                    it.notify(revision.revision, &mut wakers);
                }
            }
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

    /// Begins to match the keys of a large revision.
    pub(super) fn audience(&mut self) -> Audience {
        self.interests.round += 1;
        Audience { ids: BTreeSet::new(), last_id: self.last_id }
    }

    /// Adds the watches that are interested in one of these keys.
    pub(super) fn match_keys(&mut self, keys: &[Bytes], audience: &mut Audience) {
        for key in keys {
            self.interests.in_key(key, |id| audience.ids.extend([id]));
        }
    }

    /// Jumps from `from` to `to` because the changes in between are no longer available. All
    /// watches are woken to check their position.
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

    /// See [`super::Watch::poll_next`].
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
            if revision.audience.as_ref().is_some_and(|audience| audience.contains(id)) {
                (*position, subscriber.first) = (revision.revision - 1, revision.revision);
                return if taken.is_empty() { Taken::Behind } else { Taken::Some(taken) };
            }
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
    keys: HashMap<Bytes, Group>,
    prefixes: HashMap<Bytes, Group>,
    /// Within one round each group is reported once, however many keys concern it.
    round: u64,
    /// How many prefixes there are of each length, so that only existing lengths are looked up.
    lengths: BTreeMap<usize, usize>,
}

/// The watches of one key or prefix.
#[derive(Debug, Default)]
struct Group {
    ids: BTreeSet<u64>,
    /// The last round in which they were reported.
    round: u64,
}

impl Interests {
    fn add(&mut self, selector: &Selector, id: u64) {
        match selector {
            Selector::Key(key) => self.keys.entry(key.clone()).or_default().ids.extend([id]),
            Selector::Prefix(_) | Selector::Range(_) => {
                let prefix = selector.prefix();
                let ids = &mut self.prefixes.entry(prefix.clone()).or_default().ids;
                if ids.is_empty() {
                    *self.lengths.entry(prefix.len()).or_default() += 1;
                }
                ids.insert(id);
            }
        }
    }

    fn remove(&mut self, selector: &Selector, id: u64) {
        let (is_key, bytes) = (matches!(selector, Selector::Key(_)), &selector.prefix());
        let map = if is_key { &mut self.keys } else { &mut self.prefixes };
        let Some(Group { ids, .. }) = map.get_mut(bytes) else { return };
        ids.remove(&id);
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
    fn in_key(&mut self, key: &[u8], mut notify: impl FnMut(u64)) {
        let round = self.round;
        let mut report = |group: Option<&mut Group>| {
            if let Some(group) = group.filter(|group| group.round != round) {
                group.round = round;
                group.ids.iter().copied().for_each(&mut notify);
            }
        };
        report(self.keys.get_mut(key));
        for (length, _) in self.lengths.range(..=key.len()) {
            report(key.get(..*length).and_then(|prefix| self.prefixes.get_mut(prefix)));
        }
    }
}

#[cfg(test)]
mod tests;
