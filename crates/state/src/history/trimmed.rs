//! Where keys were deleted before the history's start, from [`rules::QUIET_RANGES`] on.
//!
//! A live key shows when it was last written, but a deleted key leaves no trace once its event is trimmed.
//! So the state keeps disjoint spans of names, each with the revision of its newest trimmed deletion. A
//! span begins as one name. Beyond [`Limits::trimmed_spans`](crate::Limits), the neighbours that share the
//! longest prefix are merged, so a busy prefix does not spread over a quiet one.
//!
//! The spans belong to the history: backups omit them, and no outcome depends on them. They are in the
//! tree `Replaced`, below the ID that no event has:
//!
//! | key | value |
//! |---|---|
//! | 12 zeros | the history's start when these rules began (u64, little-endian). Absent if 0 |
//! | 12 zeros, the span's last name | its revision (u64, little-endian), and its first name |

use std::cmp::Reverse;
use std::ops::Bound;

use super::{NOWHERE, replaced_key};
use crate::command::KeyRange;
use crate::limits::Limits;
use crate::marks::number;
use crate::rules;
use crate::state::State;
use crate::trees::{Source, as_slices, corrupt, prefix_bounds};
use store::{StoreError, Tree, Txn};

/// Longer names are cut, which only widens their spans.
const NAME_MAX: usize = 256;

fn cut(name: &[u8]) -> &[u8] {
    name.get(..NAME_MAX).unwrap_or(name)
}

fn floor_key() -> Vec<u8> {
    replaced_key(NOWHERE, &[])
}

/// The pairs of the spans that end at `name` or behind it.
fn spans_from(name: &[u8]) -> (Bound<Vec<u8>>, Bound<Vec<u8>>) {
    let start = replaced_key(NOWHERE, cut(name));
    let start = if name.is_empty() { Bound::Excluded(start) } else { Bound::Included(start) };
    (start, prefix_bounds(&floor_key()).1)
}

/// Names from `first` to `last`, inclusive, of which none was deleted between `revision` and the history's start.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Span {
    first: Vec<u8>,
    last: Vec<u8>,
    revision: u64,
}

impl Span {
    fn decode(stored_key: &[u8], stored: &[u8]) -> Option<Self> {
        let (_, last) = super::replaced(stored_key)?;
        let (revision, first) = stored.split_first_chunk()?;
        let revision = u64::from_le_bytes(*revision);
        (first <= last).then(|| Self { first: first.to_vec(), last: last.to_vec(), revision })
    }

    fn stored_key(&self) -> Vec<u8> {
        replaced_key(NOWHERE, &self.last)
    }

    fn encode(&self) -> Vec<u8> {
        [&self.revision.to_le_bytes()[..], &self.first].concat()
    }
}

/// Whether this file can have written a pair of the tree `Replaced`.
pub(crate) fn is_own_pair(stored_key: &[u8], stored: &[u8]) -> bool {
    stored_key.starts_with(&floor_key()) && Span::decode(stored_key, stored).is_some()
}

/// Calls `visit` with each span that ends at `name` or behind it, until it returns `false`.
fn visit_spans(
    source: &mut impl Source,
    name: &[u8],
    mut visit: impl FnMut(Span) -> bool,
) -> Result<(), StoreError> {
    let mut is_valid = true;
    source.visit_pairs(Tree::Replaced, as_slices(&spans_from(name)), false, |key, stored| {
        let span = Span::decode(key, stored);
        is_valid = span.is_some();
        span.is_some_and(&mut visit)
    })?;
    if is_valid { Ok(()) } else { Err(corrupt("trimmed deletion")) }
}

/// Whether a deletion in `range` after `revision` may have left the history.
pub(crate) fn may_have_deletion(
    source: &mut impl Source,
    range: &KeyRange,
    revision: u64,
) -> Result<bool, StoreError> {
    if source.db_state().rules < rules::QUIET_RANGES
        || revision < number(source.value(Tree::Replaced, &floor_key())?.as_deref())
    {
        return Ok(true);
    }
    let mut is_found = false;
    visit_spans(source, &range.start, |span| {
        let overlaps = range.end.as_ref().is_none_or(|end| span.first[..] < end[..]);
        is_found = overlaps && span.revision > revision;
        overlaps && !is_found
    })?;
    Ok(is_found)
}

/// Records that the spans say nothing about what older rules have trimmed.
pub(crate) fn begin(txn: &mut Txn<'_>) -> Result<(), StoreError> {
    let start = txn.state().compact_revision;
    if start == 0 {
        return Ok(());
    }
    let mut state = State::without_request(txn, start, &Limits::PRODUCTION)?;
    state.set(Tree::Replaced, &floor_key(), &start.to_le_bytes(), None)
}

impl State<'_, '_> {
    /// Notes a deletion that the history does not have, for [`Self::store_trimmed`].
    pub(crate) fn note_trimmed(&mut self, key: &[u8], revision: u64) {
        if self.txn.state().rules >= rules::QUIET_RANGES {
            let newest = self.trimmed.entry(cut(key).to_vec()).or_default();
            *newest = revision.max(*newest);
        }
    }

    /// Stores the noted deletions. A replay on a backup has other spans, so this costs no steps.
    pub(crate) fn store_trimmed(&mut self) -> Result<(), StoreError> {
        if self.trimmed.is_empty() {
            return Ok(());
        }
        self.unmetered(|state| {
            let mut deletions = std::mem::take(&mut state.trimmed).into_iter().peekable();
            while let Some((name, revision)) = deletions.next() {
                let mut old = None;
                visit_spans(state.txn, &name, |span| {
                    old = (span.first <= name).then_some(span);
                    false
                })?;
                let mut new = old.clone().unwrap_or_else(|| Span {
                    first: name.clone(),
                    last: name,
                    revision,
                });
                new.revision = new.revision.max(revision);
                while let Some((_, revision)) = deletions.next_if(|(name, _)| *name <= new.last) {
                    new.revision = new.revision.max(revision);
                }
                state.replace_spans(old.as_slice(), &new)?;
            }
            state.merge_spans()
        })
    }

    /// Merges down to three quarters of the limit, so that many deletions share one pass over all spans.
    fn merge_spans(&mut self) -> Result<(), StoreError> {
        let most = self.limits.trimmed_spans;
        if self.txn.count(Tree::Replaced, as_slices(&spans_from(&[])), u64::MAX)? <= most as u64 {
            return Ok(());
        }
        let mut spans = Vec::new();
        visit_spans(self.txn, &[], |span| {
            spans.push(span);
            true
        })?;
        let shared = |gap: &usize| {
            let pairs = spans[*gap].last.iter().zip(&spans[gap + 1].first);
            Reverse(pairs.take_while(|(one, other)| one == other).count())
        };
        let mut gaps: Vec<usize> = (0..spans.len() - 1).collect();
        gaps.sort_by_cached_key(shared);
        gaps.truncate(spans.len() - most * 3 / 4);
        gaps.sort_unstable();
        for run in gaps.chunk_by(|gap, next| gap + 1 == *next) {
            let old = &spans[run[0]..=run[0] + run.len()];
            let new = Span {
                first: old[0].first.clone(),
                last: old[run.len()].last.clone(),
                revision: old.iter().fold(0, |newest, span| span.revision.max(newest)),
            };
            self.replace_spans(old, &new)?;
        }
        Ok(())
    }

    /// The last of the `old` spans ends where the `new` one does.
    fn replace_spans(&mut self, old: &[Span], new: &Span) -> Result<(), StoreError> {
        for span in &old[..old.len().saturating_sub(1)] {
            self.unset(Tree::Replaced, &span.stored_key(), &span.encode())?;
        }
        let replaced = old.last().map(Span::encode);
        self.set(Tree::Replaced, &new.stored_key(), &new.encode(), replaced.as_deref())
    }
}
