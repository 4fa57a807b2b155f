//! Notices that an archive holds two histories, even if no writer left a note.
//!
//! Two logs are equal up to an index exactly if they have the same chain hash there. Segment names
//! and manifests give the chain hash of their last entry.

use std::collections::BTreeSet;

use archive_engine::inventory::Inventory;
use archive_engine::layout::Segment;
use store::Entry;
use store::log::frame::Frames;

pub(crate) struct Forks<'a> {
    segments: &'a BTreeSet<Segment>,
    /// Pairs of an index and a chain hash.
    named: BTreeSet<(u64, u64)>,
    /// The last entry that all histories are known to share, if there are several.
    pub(crate) shared: Option<u64>,
}

impl<'a> Forks<'a> {
    pub(crate) fn new(inventory: &'a Inventory) -> Self {
        let Inventory { segments, fulls, fork, .. } = inventory;
        let mut forks = Self { segments, named: BTreeSet::new(), shared: *fork };
        segments.iter().for_each(|it| forks.name(it.last, it.chain));
        fulls.iter().for_each(|it| forks.name(it.manifest.index, it.manifest.chain));
        forks
    }

    /// Records that an object gives entry `index` this chain hash.
    pub(crate) fn name(&mut self, index: u64, chain: u64) {
        self.named.insert((index, chain));
        if self.named.range((index, 0)..=(index, u64::MAX)).nth(1).is_some() {
            self.differ_at(index);
        }
    }

    /// Compares consecutive entries with what other objects say about them.
    pub(crate) fn check_entries(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first().map(|entry| entry.id.index.0) else { return };
        let own = |index: u64| entries.get(usize::try_from(index - first).ok()?);
        let named = self.named.range((first, 0)..);
        let mut pairs = named.map_while(|&(index, chain)| Some((own(index)?, chain)));
        if let Some((entry, _)) = pairs.find(|(entry, chain)| entry.chain != *chain) {
            self.differ_at(entry.id.index.0);
        }
    }

    /// Checks that a segment continues the history in which entry `index` has this chain hash.
    pub(crate) fn check_segment(&mut self, frames: &[u8], index: u64, chain: u64) {
        let next = Frames::new(frames).map_while(Result::ok).find(|it| it.id.index.0 > index);
        if next.is_some_and(|it| it.id.index.0 - 1 == index && !it.continues(chain)) {
            self.differ_at(index);
        }
    }

    /// The histories may have diverged anywhere in the overlapping segments that lead to `index`.
    fn differ_at(&mut self, index: u64) {
        if self.shared.is_some_and(|shared| shared < index) {
            return;
        }
        let extend = |first: u64, it: &Segment| {
            if (it.first..=it.last).contains(&first) { it.first } else { first }
        };
        self.shared = Some(self.segments.iter().rev().fold(index, extend).saturating_sub(1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use archive_engine::layout::name;
    use raft::types::{EntryKind, Index, LogId, Term};

    /// Entries `first` to `last` of a history. Those after entry 10 depend on `branch`.
    fn frames(branch: u8, first: u64, last: u64) -> (Vec<u8>, u64) {
        let mut frames = Vec::new();
        let mut chain = 0;
        for index in 1..=last {
            if index == first {
                frames.clear();
            }
            let id = LogId { term: Term(1), index: Index(index) };
            let payload = [if index > 10 { branch } else { 0 }];
            chain = store::log::frame::encode(id, EntryKind::Noop, 0, chain, &payload, &mut frames);
        }
        (frames, chain)
    }

    fn segment(&(branch, first, last): &(u8, u64, u64)) -> Segment {
        let (frames, _) = frames(branch, first, last);
        Segment::parse(&name(&Segment::stem(&frames).unwrap(), &frames, ""), 0).unwrap()
    }

    fn inventory(segments: &[(u8, u64, u64)]) -> Inventory {
        let mut inventory = Inventory::default();
        inventory.segments.extend(segments.iter().map(segment));
        inventory
    }

    #[test]
    fn names_with_different_chains_give_a_shared_entry() {
        let cases: [(&[_], _); 4] = [
            (&[(1, 1, 10), (1, 11, 20), (1, 15, 20), (1, 18, 30)], None),
            (&[(1, 1, 10), (1, 11, 12), (2, 11, 12)], Some(10)),
            (&[(1, 1, 10), (1, 11, 13), (2, 11, 12), (1, 14, 20), (2, 13, 20)], Some(10)),
            (&[(1, 1, 8), (1, 9, 12), (2, 11, 12)], Some(8)),
        ];
        for (segments, shared) in cases {
            assert_eq!(Forks::new(&inventory(segments)).shared, shared, "{segments:?}");
        }
    }

    #[test]
    fn a_replay_finds_the_other_history_whether_it_is_shorter_or_longer() {
        for branch in [1, 2] {
            let inventory = inventory(&[(1, 1, 10), (1, 11, 20), (branch, 11, 15)]);
            let expected = (branch == 2).then_some(10);
            let (long, _) = frames(1, 11, 20);

            let mut forks = Forks::new(&inventory);
            forks.check_segment(&long, 15, frames(branch, 11, 15).1);
            assert_eq!(forks.shared, expected);

            let mut forks = Forks::new(&inventory);
            let entries = segment(&(1, 11, 20)).entries_after(&long.into(), 10, frames(1, 1, 10).1);
            forks.check_entries(&entries.unwrap());
            assert_eq!(forks.shared, expected);
        }
    }
}
