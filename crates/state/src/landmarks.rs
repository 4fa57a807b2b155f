//! Where the recent terms began, from [`rules::TERM_STARTS`] on.
//!
//! A snapshot has no entries that its receiver could compare with its own. These few let it notice
//! that the cluster has another history, before it overwrites the only copy of its own.
//!
//! They are one pair in the tree `Meta`. Its value has a term, an index and a chain for each, as
//! little-endian u64, oldest first. The first one may be the entry that activated these rules.

use super::meta_prefix::MetaPrefix;
use super::state::State;
use super::trees::corrupt;
use super::{Limits, rules};
use raft::types::{Index, LogId, Term};
use store::{Entry, Snapshot, StoreError, Tree, Txn};

const KEY: [u8; 1] = MetaPrefix::TermStarts.bytes();
/// How many terms are recorded.
const TERMS_MAX: usize = 128;
const ENCODED_BYTES: usize = 24;

/// An applied entry. Equal chains imply equal logs up to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Landmark {
    pub id: LogId,
    pub chain: u64,
}

/// What a state knows about the log that led to it.
#[derive(Clone, Debug)]
pub struct Landmarks {
    /// The first entries of consecutive terms of the log, up to the term of `last`.
    starts: Vec<Landmark>,
    /// The last applied entry.
    pub last: Landmark,
}

impl Landmarks {
    /// # Errors
    /// Those of the store.
    pub fn of(snapshot: &Snapshot) -> Result<Self, StoreError> {
        let starts = decode(snapshot.get(Tree::Meta, &KEY)?.as_deref().unwrap_or_default())?;
        let state = snapshot.state();
        Ok(Self { starts, last: Landmark { id: state.applied, chain: state.chain } })
    }

    pub fn iter(&self) -> impl Iterator<Item = Landmark> {
        self.starts.iter().copied().chain([self.last])
    }

    /// Whether the log is known to have had an entry of another term at this index.
    #[must_use]
    pub fn contradicts(&self, id: LogId) -> bool {
        let before = self.iter().take_while(|it| it.id.index <= id.index).last();
        id.index <= self.last.id.index && before.is_some_and(|it| it.id.term != id.term)
    }

    /// The first entry in which the logs of two states are known to differ.
    #[must_use]
    pub fn first_conflict(&self, other: &Self) -> Option<Index> {
        let first = |one: &Self, another: &Self| {
            let is_forked = |landmark: &Landmark| {
                another.iter().any(|twin| twin.id == landmark.id && twin.chain != landmark.chain)
            };
            one.iter().find(|landmark| another.contradicts(landmark.id) || is_forked(landmark))
        };
        first(self, other).into_iter().chain(first(other, self)).map(|it| it.id.index).min()
    }
}

pub(super) fn decode(value: &[u8]) -> Result<Vec<Landmark>, StoreError> {
    if !value.len().is_multiple_of(ENCODED_BYTES) {
        return Err(corrupt("the record of terms"));
    }
    let landmark = |numbers: &[[u8; 8]; 3]| {
        let [term, index, chain] = numbers.map(u64::from_le_bytes);
        Landmark { id: LogId { term: Term(term), index: Index(index) }, chain }
    };
    Ok(value.as_chunks().0.as_chunks().0.iter().map(landmark).collect())
}

/// Records an entry, unless its term is recorded. Call it for each kind that can begin a term.
pub(super) fn record(txn: &mut Txn<'_>, entry: &Entry, limits: &Limits) -> Result<(), StoreError> {
    if txn.state().rules < rules::TERM_STARTS {
        return Ok(());
    }
    let old = txn.get(Tree::Meta, &KEY)?;
    let recorded = old.as_deref().unwrap_or_default();
    if decode(recorded)?.last().is_some_and(|last| last.id.term == entry.id.term) {
        return Ok(());
    }
    let dropped = recorded.len().saturating_sub((TERMS_MAX - 1) * ENCODED_BYTES);
    let added = [entry.id.term.0, entry.id.index.0, entry.chain].map(u64::to_le_bytes);
    let value = [&recorded[dropped..], added.as_flattened()].concat();
    State::without_request(txn, entry.id.index.0, limits)?.set(
        Tree::Meta,
        &KEY,
        &value,
        old.as_deref(),
    )
}

/// Removes the record from a restored state, which begins another log.
///
/// # Errors
/// Those of the store.
pub fn forget_terms(txn: &mut Txn<'_>) -> Result<(), StoreError> {
    let Some(old) = txn.get(Tree::Meta, &KEY)? else { return Ok(()) };
    let revision = txn.state().revision;
    State::without_request(txn, revision, &Limits::PRODUCTION)?.unset(Tree::Meta, &KEY, &old)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From terms, indexes and chains. The last one is the last applied entry.
    fn landmarks(numbers: &[[u64; 3]]) -> Landmarks {
        let bytes: Vec<u8> =
            numbers.as_flattened().iter().flat_map(|it| it.to_le_bytes()).collect();
        let mut starts = decode(&bytes).unwrap();
        let last = starts.pop().unwrap();
        Landmarks { starts, last }
    }

    #[test]
    fn only_proof_is_a_conflict() {
        let leader = landmarks(&[[3, 10, 1], [5, 20, 2], [5, 30, 3]]);
        for (case, follower, first) in [
            ("behind", &[[3, 10, 1], [3, 19, 9]][..], None),
            ("ahead", &[[5, 20, 2], [6, 31, 9], [6, 40, 9]], None),
            ("older than the record", &[[2, 5, 9], [2, 9, 9]], None),
            ("no record", &[[5, 25, 9]], None),
            ("recorded since the middle of a term", &[[3, 15, 9], [3, 17, 9]], None),
            ("its term went on", &[[3, 10, 1], [3, 25, 9]], Some(20)),
            ("an earlier term went on", &[[2, 5, 9], [2, 12, 9]], Some(10)),
            ("a term that the leader lacks", &[[3, 10, 1], [4, 15, 9], [4, 16, 9]], Some(15)),
            ("a reused term", &[[3, 10, 1], [5, 20, 9], [5, 25, 9]], Some(20)),
            ("a reused term that began later", &[[3, 10, 1], [5, 22, 9], [5, 25, 9]], Some(20)),
            ("another last entry", &[[5, 30, 9]], Some(30)),
        ] {
            let follower = landmarks(follower);
            assert_eq!(follower.first_conflict(&leader), first.map(Index), "{case}");
            assert_eq!(leader.first_conflict(&follower), first.map(Index), "{case}");
        }
    }
}
