//! Keys and scans of the database's trees, shared by all parts of the state machine.

use std::ops::Bound;

use store::{DbState, Snapshot, Steps, StoreError, Tree, Txn};

/// Joins the parts of a key of a tree.
pub(super) fn tree_key(parts: &[&[u8]]) -> Vec<u8> {
    parts.concat()
}

/// The range of all keys that begin with `prefix`.
pub(super) fn prefix_bounds(prefix: &[u8]) -> (Bound<Vec<u8>>, Bound<Vec<u8>>) {
    (Bound::Included(prefix.to_vec()), store::db::scan::prefix_end(prefix))
}

pub(super) fn as_slices(bounds: &(Bound<Vec<u8>>, Bound<Vec<u8>>)) -> (Bound<&[u8]>, Bound<&[u8]>) {
    (bounds.0.as_ref().map(Vec::as_slice), bounds.1.as_ref().map(Vec::as_slice))
}

pub(super) fn corrupt(what: &'static str) -> StoreError {
    StoreError::Corrupt {
        file: "the database".into(),
        what,
        offset: 0,
        why: "invalid encoding".into(),
    }
}

type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// Where to read pairs: a snapshot, or a batch of entries.
pub(super) trait Source {
    fn db_state(&self) -> &DbState;

    /// Charges for work other than reads.
    fn charge(&mut self, steps: u64) -> Result<(), StoreError>;

    fn value(&mut self, tree: Tree, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError>;

    fn count_pairs(&mut self, tree: Tree, bounds: Bounds<'_>) -> Result<u64, StoreError>;

    /// Like [`Self::visit_pairs`], without reading long values.
    fn visit_keys(
        &mut self,
        tree: Tree,
        bounds: Bounds<'_>,
        visit: impl FnMut(&[u8]) -> bool,
    ) -> Result<(), StoreError>;

    fn visit_pairs(
        &mut self,
        tree: Tree,
        bounds: Bounds<'_>,
        reverse: bool,
        visit: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreError>;
}

/// A snapshot that charges for reads as a store transaction does.
pub(super) struct Budgeted<'a> {
    pub(super) snapshot: &'a Snapshot,
    pub(super) steps: Steps,
}

impl<'a> Budgeted<'a> {
    pub(super) fn unlimited(snapshot: &'a Snapshot) -> Self {
        Self { snapshot, steps: Steps::UNLIMITED }
    }
}

impl Source for Budgeted<'_> {
    fn db_state(&self) -> &DbState {
        self.snapshot.state()
    }

    fn charge(&mut self, steps: u64) -> Result<(), StoreError> {
        self.steps.charge(steps)
    }

    fn value(&mut self, tree: Tree, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.steps.charge(Steps::SEEK)?;
        Ok(self.snapshot.get(tree, key)?.map(|value| value.to_vec()))
    }

    fn visit_keys(
        &mut self,
        tree: Tree,
        bounds: Bounds<'_>,
        mut visit: impl FnMut(&[u8]) -> bool,
    ) -> Result<(), StoreError> {
        self.steps.charge(Steps::SEEK)?;
        let mut scan = self.snapshot.scan(tree, bounds.0, bounds.1, false);
        while let Some((key, _)) = scan.next_size()? {
            self.steps.charge(1)?;
            if !visit(key) {
                break;
            }
        }
        Ok(())
    }

    fn count_pairs(&mut self, tree: Tree, bounds: Bounds<'_>) -> Result<u64, StoreError> {
        self.steps.charge(Steps::COUNT)?;
        self.snapshot.count(tree, bounds.0, bounds.1)
    }

    fn visit_pairs(
        &mut self,
        tree: Tree,
        bounds: Bounds<'_>,
        reverse: bool,
        mut visit: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreError> {
        self.steps.charge(Steps::SEEK)?;
        let mut scan = self.snapshot.scan(tree, bounds.0, bounds.1, reverse);
        while let Some((key, value)) = scan.next()? {
            self.steps.charge_pair(value)?;
            if !visit(key, value) {
                break;
            }
        }
        Ok(())
    }
}

impl Source for Txn<'_> {
    fn db_state(&self) -> &DbState {
        self.state()
    }

    fn charge(&mut self, steps: u64) -> Result<(), StoreError> {
        self.steps().charge(steps)
    }

    fn value(&mut self, tree: Tree, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.get(tree, key)
    }

    fn visit_keys(
        &mut self,
        tree: Tree,
        bounds: Bounds<'_>,
        mut visit: impl FnMut(&[u8]) -> bool,
    ) -> Result<(), StoreError> {
        self.visit_sizes(tree, bounds, |key, _| visit(key))
    }

    fn count_pairs(&mut self, tree: Tree, bounds: Bounds<'_>) -> Result<u64, StoreError> {
        self.count(tree, bounds, u64::MAX)
    }

    fn visit_pairs(
        &mut self,
        tree: Tree,
        bounds: Bounds<'_>,
        reverse: bool,
        visit: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreError> {
        self.visit(tree, bounds, reverse, visit)
    }
}
