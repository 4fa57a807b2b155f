//! Verification of a database that is in use, or about to be. Stops at the first corruption.
//!
//! Out of scope: repair. A corrupt database is replaced by a copy from another node.

use super::allocator::Bitmap;
use super::meta::BitmapRun;
use super::walk::{DbVisitor, DbWalk};
use super::{Db, Snapshot, Tree};
use crate::error::StoreError;
use crate::finding::{Finding, Severity};

/// Totals from a verification.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckSummary {
    /// Tree pages.
    pub tree_pages: u64,
    /// Overflow pages with long keys and values.
    pub run_pages: u64,
    /// Keys in all trees.
    pub entries: u64,
}

impl Db {
    /// Makes the next reader verify this page again, because the copy on disk is corrupt and the
    /// one in memory may be as well.
    pub fn doubt(&self, page: u64) {
        self.map.set_doubtful(page);
    }

    /// Verifies the newest state and compares it with the allocator. An error also makes
    /// [`Db::is_suspect`] true.
    ///
    /// # Errors
    /// `Corrupt` with the first damage found.
    pub fn check(&self) -> Result<CheckSummary, StoreError> {
        verify(&self.current, self.space.live(), self.bitmap).inspect_err(|_| self.map.suspect())
    }
}

/// A visitor that keeps the first finding and stops.
#[derive(Default)]
struct First(Option<Finding>);

impl DbVisitor for First {
    fn pair(&mut self, _: Tree, _: &[u8], _: &[u8]) -> bool {
        true
    }

    fn wrong(&mut self, finding: Finding) -> bool {
        self.0.get_or_insert(finding);
        false
    }

    fn read(&mut self, _: u64) {}
}

/// Verifies `snapshot`. `used` are the pages that are marked as used, `bitmap` those with the
/// bitmap itself.
pub(crate) fn verify(
    snapshot: &Snapshot,
    used: &Bitmap,
    bitmap: BitmapRun,
) -> Result<CheckSummary, StoreError> {
    let mut first = First::default();
    // No page limit is needed, because the allocator's bitmap lists the valid pages.
    let mut walk = DbWalk::new(snapshot, u64::MAX, Some(used), Severity::Keys, &mut first);
    walk.all(bitmap);
    let about = walk.about;
    match first.0 {
        Some(finding) => {
            let why = finding.why_without_keys();
            let Finding { file, offset, what, .. } = finding;
            Err(StoreError::Corrupt { file, what, offset, why })
        }
        None => Ok(CheckSummary {
            tree_pages: about.tree_pages,
            run_pages: about.run_pages,
            entries: about.entries,
        }),
    }
}
