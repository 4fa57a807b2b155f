//! Verifies a pinned checkpoint incrementally while it is being copied.
//!
//! A chunk cannot be verified by itself, because an overflow page's checksum is stored in the page
//! that references it. The receiver of a snapshot verifies all pages before installing them. A
//! backup must be verified here, because it is read much later, when there may be no other copy.
//!
//! The pages are read from the file, because readers may not reach pages that were replaced since the
//! checkpoint.

use super::snapshot::PinnedCheckpoint;
use super::tree::corrupt;
use crate::disk::map::PAGE;
use crate::error::StoreError;
use crate::inspect::scrub::{PendingRead, page_below, run_is_whole};

/// The pages that are not verified yet.
#[derive(Debug)]
pub struct PageCheck {
    left: Vec<PendingRead>,
}

impl PinnedCheckpoint {
    /// Has a reader found a corrupt page in the database?
    #[must_use]
    pub fn is_suspect(&self) -> bool {
        self.map.is_suspect()
    }

    /// Starts a verification at the tree roots.
    #[must_use]
    pub fn begin_check(&self) -> PageCheck {
        PageCheck { left: PendingRead::roots(&self.meta).collect() }
    }

    /// Verifies at least `pages` more pages, or all that are left.
    ///
    /// # Errors
    /// `Corrupt` if one is corrupt. The database is then suspect as well. `Io`.
    pub fn check_some(&self, check: &mut PageCheck, pages: u64) -> Result<(), StoreError> {
        let mut bytes = 0;
        while bytes / (PAGE as u64) < pages
            && let Some(next) = check.left.pop()
        {
            let mut read = |at, into: &mut [u8]| {
                bytes += into.len() as u64;
                self.map.read_at(at, into)
            };
            let (page, is_whole) = match next {
                // Meta pages are not reachable from the roots. Only the scrubber reads them.
                PendingRead::Meta => continue,
                PendingRead::Overflow(run) => (run.page, run_is_whole(&run, &mut read)?),
                PendingRead::Page { page, crc, level } => {
                    (page, page_below((page, crc, level), &mut check.left, &mut read)?)
                }
            };
            if !is_whole {
                self.map.suspect();
                return Err(corrupt(self.map.name(), page, "the checksum does not match"));
            }
        }
        Ok(())
    }
}
