//! Prefetches the pages that upcoming writes will read. A random write mostly waits for cache
//! misses, and prefetching overlaps those waits. Nothing here changes the state.

use std::convert::Infallible;

use crate::command::increment::Increment;
use crate::command::{Command, Op};
use crate::history::{Event, NOWHERE, event_key, link_horizon};
use crate::record::Record;
use store::{PREFETCH_KEYS, Tree, Txn};

/// Below this many keys, their pages and newest events fit in the CPU cache.
const CACHED_KEYS: u64 = if cfg!(test) { 1 } else { 2000 };

impl Command {
    /// The first key that the command is likely to write. Batches and transactions prefetch
    /// their other keys themselves.
    pub(crate) fn likely_key(&self) -> Option<&[u8]> {
        if let Self::Put { key, .. } | Self::Delete { key, .. } = self {
            Some(key)
        } else if let Self::Txn(txn) = self {
            txn.then.first()?.written_key()
        } else {
            None
        }
    }
}

impl Op {
    pub(crate) fn written_key(&self) -> Option<&[u8]> {
        if let Self::Put { key, .. } | Self::Increment(Increment { key, .. }) = self {
            Some(key)
        } else {
            None
        }
    }
}

/// Splits entries into the groups that are prefetched together. A prefetch cannot be interrupted,
/// and may read several uncached pages for each key. So the first group is small, and a slow step
/// ends before it reaches a large one.
pub(crate) fn growing_groups<T>(mut entries: &[T]) -> impl Iterator<Item = &[T]> {
    let mut len = PREFETCH_KEYS / 4;
    std::iter::from_fn(move || {
        let (group, rest) = entries.split_at(len.min(entries.len()));
        entries = rest;
        len = PREFETCH_KEYS.min(2 * len);
        (!group.is_empty()).then_some(group)
    })
}

/// Reads the records of these keys, and the events that their next events will be linked to.
pub(crate) fn prefetch<'k>(txn: &mut Txn<'_>, keys: impl Iterator<Item = &'k [u8]>) {
    if txn.entries(Tree::Kv) < CACHED_KEYS {
        return;
    }
    let keys: Vec<&[u8]> = keys.collect();
    if keys.len() < 2 {
        return;
    }
    let horizon = link_horizon(txn.state());
    let mut newest = Vec::with_capacity(keys.len());
    let mut jumps = Vec::with_capacity(keys.len());
    txn.prefetch(Tree::Kv, &keys, |stored| {
        if let Some(record) = Record::decode(stored)
            && record.written_at().0 > horizon
        {
            newest.push(event_key(record.written_at()));
        }
    });
    txn.prefetch(Tree::History, &newest, |stored| {
        let Some(event) = Event::decode(stored) else { return };
        let Ok(_) = event.link.next::<Infallible>(NOWHERE, |jump| {
            if jump.0 > horizon {
                jumps.push(event_key(jump));
            }
            Ok(NOWHERE)
        });
    });
    txn.prefetch(Tree::History, &jumps, |_| {});
}

#[cfg(test)]
mod tests {
    #[test]
    fn groups_start_small_and_cover_all_entries() {
        let lens: Vec<_> = super::growing_groups(&[0; 90]).map(<[u8]>::len).collect();
        assert_eq!(lens, [8, 16, 32, 32, 2]);
    }
}
