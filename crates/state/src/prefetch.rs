//! Reads ahead what the next writes will read. A write of a random key spends most of its time
//! waiting for memory, and several writes can wait at the same time. Nothing here changes the state.

use std::convert::Infallible;

use super::command::{Command, Op};
use super::history::{Event, NOWHERE, event_key};
use super::record::Record;
use store::{Tree, Txn};

/// The pages of fewer keys stay in the cache, and so do their newest events.
const CACHED_KEYS: u64 = if cfg!(test) { 1 } else { 2000 };

impl Command {
    /// The first key that it probably writes. A batch prefetches its own keys.
    pub(super) fn likely_key(&self) -> Option<&[u8]> {
        if let Self::Put { key, .. } | Self::Delete { key, .. } = self {
            Some(key)
        } else if let Self::Txn(txn) = self
            && let Some(Op::Put { key, .. }) = txn.then.first()
        {
            Some(key)
        } else {
            None
        }
    }
}

/// Reads the records of these keys, and the events that their next events will be linked to.
pub(super) fn prefetch<'k>(txn: &mut Txn<'_>, keys: impl Iterator<Item = &'k [u8]>) {
    if txn.entries(Tree::Kv) < CACHED_KEYS {
        return;
    }
    let keys: Vec<&[u8]> = keys.collect();
    if keys.len() < 2 {
        return;
    }
    let gone = txn.state().compact_revision;
    let kept = |at: (u64, u32)| (at.0 > gone).then(|| event_key(at));
    let (mut newest, mut jumps) = (Vec::with_capacity(keys.len()), Vec::with_capacity(keys.len()));
    txn.prefetch(Tree::Kv, &keys, |stored| {
        newest.extend(Record::decode(stored).and_then(|record| kept(record.written_at())));
    });
    txn.prefetch(Tree::History, &newest, |stored| {
        let Some(event) = Event::decode(stored) else { return };
        let Ok(_) = event.link.next::<Infallible>(NOWHERE, |jump| {
            jumps.extend(kept(jump));
            Ok(NOWHERE)
        });
    });
    txn.prefetch(Tree::History, &jumps, |_| {});
}
