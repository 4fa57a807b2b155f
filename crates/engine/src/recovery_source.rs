//! Chooses whether a recovery takes its data from a surviving node or from the archive.
//!
//! The archive has only committed entries. A survivor's log may continue with entries that only the
//! lost nodes knew to be committed, or with entries that a later leader has replaced. A chain hash
//! covers the terms, indexes and contents of all entries up to its own, so it tells these apart.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use raft::types::{Index, LogId};

/// Where a survivor's log ends. Of several survivors, take the one with the greatest `last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SurvivorEnd {
    pub last: LogId,
    /// The last entry that the survivor knows to be committed.
    pub committed: LogId,
}

/// What the archive of the survivor's cluster can restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchiveEnd {
    /// The last restorable entry.
    pub last: Index,
    /// The chain hashes of `last`, and of any other archived entries.
    pub chains: BTreeMap<Index, u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoverySource {
    Survivor,
    Archive,
}

/// The survivor and the archive have different committed entries, at this index or before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Diverged(pub Index);

/// Returns the source that has every committed entry of the other. If both do, that is the survivor,
/// which needs no download. `survivor_chain` returns `None` for entries outside the survivor's log.
pub fn choose(
    survivor: SurvivorEnd,
    survivor_chain: impl Fn(Index) -> Option<u64>,
    archive: &ArchiveEnd,
) -> Result<RecoverySource, Diverged> {
    let differs = |(index, chain): (&Index, &u64)| {
        survivor_chain(*index).is_some_and(|own| own != *chain).then_some(*index)
    };
    match archive.chains.iter().find_map(differs) {
        Some(index) if index <= survivor.committed.index => Err(Diverged(index)),
        // A later leader has replaced the end of the survivor's log.
        Some(index) if index <= archive.last => Ok(RecoverySource::Archive),
        Some(_) | None if survivor.last.index < archive.last => Ok(RecoverySource::Archive),
        Some(_) | None => Ok(RecoverySource::Survivor),
    }
}

/// The last entry that archived log reaches without a gap, if it is applied to a state that ends at
/// `from`. `segments` are sorted by their first entries.
pub fn continuation(from: u64, segments: impl Iterator<Item = RangeInclusive<u64>>) -> u64 {
    segments
        .fold(from, |end, segment| if segment.contains(&(end + 1)) { *segment.end() } else { end })
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::types::Term;

    /// Each letter is an entry's chain hash, and `_` is a compacted entry.
    fn chosen(log: &str, committed: u64, archived: &str) -> Result<RecoverySource, Diverged> {
        let chains = |text: &str| -> BTreeMap<_, _> {
            let known = (1..).zip(text.bytes()).filter(|(_, letter)| *letter != b'_');
            known.map(|(index, letter)| (Index(index), u64::from(letter))).collect()
        };
        let id = |index| LogId { term: Term(1), index: Index(index) };
        let survivor = SurvivorEnd { last: id(log.len() as u64), committed: id(committed) };
        let archive = ArchiveEnd { last: Index(archived.len() as u64), chains: chains(archived) };
        choose(survivor, |index| chains(log).get(&index).copied(), &archive)
    }

    #[test]
    fn the_longer_copy_of_one_history_is_chosen() {
        assert_eq!(chosen("ab", 2, "abc"), Ok(RecoverySource::Archive));
        assert_eq!(chosen("abc", 2, "abc"), Ok(RecoverySource::Survivor));
        assert_eq!(chosen("abcd", 2, "abc"), Ok(RecoverySource::Survivor));
        assert_eq!(chosen("___d", 4, "ab"), Ok(RecoverySource::Survivor));
    }

    #[test]
    fn the_longer_log_of_a_deposed_leader_is_not_newer() {
        assert_eq!(chosen("abxyz", 2, "abc"), Ok(RecoverySource::Archive));
    }

    #[test]
    fn archived_log_continues_a_state_up_to_the_next_gap() {
        let end = |from| continuation(from, [1..=3, 6..=9, 7..=8, 10..=12, 14..=15].into_iter());
        assert_eq!([0, 3, 4, 5, 8, 13, 20].map(end), [3, 3, 4, 12, 12, 15, 20]);
    }

    #[test]
    fn different_committed_entries_are_an_error() {
        assert_eq!(chosen("abxyz", 3, "abc"), Err(Diverged(Index(3))));
        assert_eq!(chosen("ax", 2, "abc"), Err(Diverged(Index(2))));
    }
}
