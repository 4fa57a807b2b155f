//! Chooses which entries a recovery takes from a surviving node, and which from the archive.
//!
//! The archive has only committed entries. A survivor's log may continue with entries that only the
//! lost nodes knew to be committed, or with entries that a later leader has replaced. A chain hash
//! covers the terms, indexes and contents of all entries up to its own, so it tells these apart.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use raft::types::{Index, LogId};

/// Where a survivor's log ends. Of several survivors, take the one with the greatest `last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SurvivorEnd {
    pub last: LogId,
    /// The last entry that the survivor knows to be committed.
    pub committed: LogId,
}

/// What is known about the archive of the survivor's cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchivedLog {
    /// The last entry that the archive can restore alone; 0 without a full backup.
    pub restorable: Index,
    /// Sorted by their first entries. They may overlap and have gaps.
    pub segments: Vec<RangeInclusive<u64>>,
    /// The chain hashes of each object's last entry, and of the readable [`entries_to_read`].
    pub chains: BTreeMap<Index, u64>,
    /// The survivor's entries whose chain hash the next archived entry does not continue.
    pub not_continued: BTreeSet<Index>,
}

impl ArchivedLog {
    fn first_difference(&self, survivor_chain: impl Fn(Index) -> Option<u64>) -> Option<Index> {
        let differs = |(index, chain): (&Index, &u64)| {
            survivor_chain(*index).is_some_and(|own| own != *chain).then_some(*index)
        };
        self.chains.iter().filter_map(differs).chain(self.not_continued.first().copied()).min()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Choice {
    /// Which one has the newest recoverable entry. If both do, the survivor, which needs no download.
    pub source: RecoverySource,
    /// The survivor's last entry that the archive does not contradict.
    pub kept: u64,
    /// The archive's log continues `kept` up to this entry.
    pub continued: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoverySource {
    Survivor,
    Archive,
}

/// The survivor and the archive have different committed entries, at this index or before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Diverged(pub Index);

/// The archived entries that [`choose`] needs in addition to the objects' names. `None` if the names
/// suffice, so that no decryption key is needed.
pub fn entries_to_read(
    survivor: SurvivorEnd,
    survivor_chain: impl Fn(Index) -> Option<u64>,
    archive: &ArchivedLog,
) -> Option<RangeInclusive<u64>> {
    let committed = survivor.committed.index;
    let last = survivor.last.index;
    let is_needed = match archive.first_difference(survivor_chain) {
        Some(index) => index > committed,
        None => archive.chains.keys().any(|index| *index > last),
    };
    is_needed.then_some(committed.0..=last.0 + 1)
}

/// Keeps each of the survivor's entries unless the archive proves that it was replaced: within a gap,
/// the survivor may have the only copy of an acknowledged write. `survivor_chain` returns `None` for
/// entries outside the survivor's log.
pub fn choose(
    survivor: SurvivorEnd,
    survivor_chain: impl Fn(Index) -> Option<u64>,
    archive: &ArchivedLog,
) -> Result<Choice, Diverged> {
    let kept = match archive.first_difference(survivor_chain) {
        Some(index) if index <= survivor.committed.index => return Err(Diverged(index)),
        Some(replaced) => replaced.0 - 1,
        None => survivor.last.index.0,
    };
    let continued = continuation(kept, archive.segments.iter().cloned());
    let is_behind = kept < continued.max(archive.restorable.0);
    let source = if is_behind { RecoverySource::Archive } else { RecoverySource::Survivor };
    Ok(Choice { source, kept, continued })
}

/// The last entry that archived log reaches without a gap, if it is applied to a state that ends at
/// `from`. `segments` are sorted by their first entries.
fn continuation(from: u64, segments: impl Iterator<Item = RangeInclusive<u64>>) -> u64 {
    segments
        .fold(from, |end, segment| if segment.contains(&(end + 1)) { *segment.end() } else { end })
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::types::Term;

    const ENTRIES: u64 = 6;

    /// A survivor's log from `first` to `last`. It equals the cluster's log up to `shared`.
    #[derive(Clone, Copy, Debug)]
    struct Survivor {
        first: u64,
        committed: u64,
        shared: u64,
        last: u64,
    }

    impl Survivor {
        fn all() -> Vec<Self> {
            let mut all = Vec::new();
            for last in 0..=ENTRIES {
                for (committed, shared) in (0..=last).flat_map(|a| (0..=last).map(move |b| (a, b)))
                {
                    all.extend([0, committed].map(|first| Self { first, committed, shared, last }));
                }
            }
            all
        }

        /// The cluster's entries have the chain hash 0.
        fn choose(self, full: u64, segments: &[RangeInclusive<u64>]) -> Result<Choice, Diverged> {
            let id = |index| LogId { term: Term(1), index: Index(index) };
            let end = SurvivorEnd { last: id(self.last), committed: id(self.committed) };
            let chain = |Index(index)| {
                (self.first..=self.last).contains(&index).then_some(u64::from(index > self.shared))
            };
            let named = segments.iter().map(|it| *it.end()).chain([full]);
            let mut archive = ArchivedLog {
                restorable: Index(continuation(full, segments.iter().cloned())),
                segments: segments.to_vec(),
                chains: named.map(|index| (Index(index), 0)).collect(),
                ..ArchivedLog::default()
            };
            let wanted = entries_to_read(end, chain, &archive).into_iter().flatten();
            for index in wanted.filter(|index| segments.iter().any(|it| it.contains(index))) {
                archive.chains.insert(Index(index), 0);
                if chain(Index(index - 1)) == Some(1) {
                    archive.not_continued.insert(Index(index - 1));
                }
            }
            choose(end, chain, &archive)
        }
    }

    /// Every way to split the entries from `first` on into segments and gaps.
    fn layouts(first: u64) -> Vec<Vec<RangeInclusive<u64>>> {
        if first > ENTRIES {
            return vec![Vec::new()];
        }
        let mut all = layouts(first + 1);
        for last in first..=ENTRIES {
            all.extend(
                layouts(last + 1).into_iter().map(|rest| [vec![first..=last], rest].concat()),
            );
        }
        all
    }

    fn check(survivor: Survivor, full: u64, segments: &[RangeInclusive<u64>]) {
        let Survivor { committed, shared, last, .. } = survivor;
        let case = (survivor, full, segments);
        let has = |index| segments.iter().any(|it| it.contains(&index));
        let reach = |from| (from..=ENTRIES).find(|index| !has(index + 1)).unwrap();
        let is_refuted = |index| index > shared && (index == full || has(index) || has(index + 1));
        let Ok(Choice { source, kept, continued }) = survivor.choose(full, segments) else {
            return assert!(shared < committed, "no fork: {case:?}");
        };
        assert!((shared.max(committed)..=last).contains(&kept), "lost entries: {case:?}");
        assert!(!(committed..=kept).any(is_refuted), "replaced entries: {case:?}");
        assert!(continued == kept || kept == shared, "mixed histories: {case:?}");
        assert!(continued >= reach(shared) || shared < committed, "unused log: {case:?}");
        let is_newest = kept >= reach(full).max(reach(kept));
        assert_eq!(source == RecoverySource::Survivor, is_newest, "{case:?}");
    }

    #[test]
    fn every_small_case_keeps_all_shared_entries_and_none_that_is_provably_replaced() {
        for segments in layouts(1) {
            for survivor in Survivor::all() {
                (0..=ENTRIES).for_each(|full| check(survivor, full, &segments));
            }
        }
    }

    #[test]
    fn archived_log_continues_a_state_up_to_the_next_gap() {
        let end = |from| continuation(from, [1..=3, 6..=9, 7..=8, 10..=12, 14..=15].into_iter());
        assert_eq!([0, 3, 4, 5, 8, 13, 20].map(end), [3, 3, 4, 12, 12, 15, 20]);
    }
}
