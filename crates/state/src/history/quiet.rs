//! Proves that a watch has missed nothing, although its revision has left the history.
//!
//! No key of its range may have a change between that revision and the history's start. A key that is live,
//! or was deleted within the history, shows its last change before that start. For all other keys, the proof
//! is in `trimmed.rs`.

use super::{EventId, History, KeyState, end_of, first_after, trimmed};
use crate::command::KeyRange;
use crate::trees::{Budgeted, Source as _};
use crate::view::View;
use store::{Arena, Steps, StoreError, Tree};

/// The budget of one proof, which is enough for about 15,000 keys.
const PROOF_STEPS: u64 = 250_000;

/// What a key shows about the history's start.
struct KeyAtStart {
    existed: bool,
    /// Its last change up to the start. 0 if it shows none.
    changed: u64,
    /// Its first change after the start.
    next_change: Option<u64>,
}

impl History<'_> {
    fn key_at_start(&self, key: &[u8], steps: &mut Steps) -> Result<KeyAtStart, StoreError> {
        let arena = &Arena::default();
        let start = self.snapshot.state().compact_revision;
        let KeyState { record, event: newest } = self.newest(key, arena)?;
        steps.charge(Steps::SEEK)?;
        steps.charge_pair(record.map_or(&[], |record| record.value))?;
        let event_at = |at: EventId| steps.charge(Steps::SEEK).and_then(|()| self.event(at, arena));
        if let Some((at, event)) = first_after(key, newest, end_of(start), event_at)? {
            let existed = event.before.has_record();
            return Ok(KeyAtStart { existed, changed: event.back()?.0, next_change: Some(at.0) });
        }
        Ok(match record.and_then(|record| self.deletions.deleted_at(key, &record)) {
            Some(at) if at <= start => {
                KeyAtStart { existed: false, changed: at, next_change: None }
            }
            next_change => KeyAtStart { existed: record.is_some(), changed: newest.0, next_change },
        })
    }
}

impl View {
    /// For a watch whose `revision` has left the history. If no key of `range` has changed between that and
    /// the history's start, returns the last revision before the range's next change. `None` also means that
    /// the proof would take too long.
    pub fn unchanged_until(
        &self,
        range: &KeyRange,
        revision: u64,
    ) -> Result<Option<u64>, StoreError> {
        if !self.continues_from(revision)? {
            return Ok(None);
        }
        if range.is_empty() {
            return Ok(Some(self.revision()));
        }
        match self.prove_unchanged(range, revision) {
            Err(StoreError::OverBudget) => Ok(None),
            result => result,
        }
    }

    fn prove_unchanged(&self, range: &KeyRange, revision: u64) -> Result<Option<u64>, StoreError> {
        let history = History::new(&self.snapshot)?;
        let imported = self.imported_revision()?;
        let source = &mut Budgeted { snapshot: &self.snapshot, steps: Steps::at_most(PROOF_STEPS) };
        let mut steps = Steps::at_most(PROOF_STEPS);
        let mut last = self.revision();
        let mut has_existing_key = false;
        for tree in [Tree::Kv, Tree::Deleted] {
            let mut is_unchanged = Ok(true);
            source.visit_keys(tree, range.bounds(), |key| {
                is_unchanged = history.key_at_start(key, &mut steps).map(|it| {
                    has_existing_key |= it.existed;
                    last = it.next_change.map_or(last, |next| last.min(next - 1));
                    it.changed <= revision && !(it.existed && it.changed <= imported)
                });
                matches!(is_unchanged, Ok(true))
            })?;
            if !is_unchanged? {
                return Ok(None);
            }
        }
        // A key that existed at `revision` and at the start, unchanged, was not deleted in between.
        let is_complete = has_existing_key && range.only_key().is_some();
        if !is_complete && trimmed::may_have_deletion(source, range, revision)? {
            return Ok(None);
        }
        Ok(Some(last))
    }
}
