//! Verifies a pinned checkpoint incrementally while it is being copied.
//!
//! A chunk cannot be verified by itself, because an overflow page's checksum is stored in the page
//! that references it. The receiver of a snapshot verifies all pages before installing them. A
//! backup must be verified here, because it is read much later, when there may be no other copy.
//!
//! The pages are read from the file, because readers may not reach pages that were replaced since the
//! checkpoint.

use super::meta::Root;
use super::page::{Cell, Kind, OverflowRun, View};
use super::snapshot::PinnedCheckpoint;
use super::tree::{HEIGHT_MAX, corrupt, key_run, value_run};
use crate::checksum::crc32c_append;
use crate::disk::map::PAGE;
use crate::error::StoreError;

/// Bytes of a long value to read at a time.
const WINDOW: usize = 256 << 10;

/// Reads bytes of the database file from an offset on.
pub(crate) type ReadFile<'r> = &'r mut dyn FnMut(u64, &mut [u8]) -> Result<(), StoreError>;

#[derive(Clone, Copy, Debug)]
enum PendingRead {
    Page(TreePage),
    Overflow(OverflowRun),
}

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
        let roots = self.meta.roots.iter().filter_map(TreePage::root);
        PageCheck { left: roots.map(PendingRead::Page).collect() }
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
                PendingRead::Overflow(run) => (run.page, run_is_whole(&run, &mut read)?),
                PendingRead::Page(page) => (page.page, check.enter(page, &mut read)?),
            };
            if !is_whole {
                self.map.suspect();
                return Err(corrupt(self.map.name(), page, "the checksum does not match"));
            }
        }
        Ok(())
    }
}

impl PageCheck {
    /// Verifies a page, and queues the pages that it references.
    fn enter(&mut self, page: TreePage, read: ReadFile<'_>) -> Result<bool, StoreError> {
        let mut bytes = [0; PAGE];
        if !page.read(&mut bytes, read)? {
            return Ok(false);
        }
        for cell in page.cells(View::new(&bytes)) {
            let runs = [key_run(&cell), value_run(&cell)].into_iter().flatten();
            self.left.extend(runs.map(PendingRead::Overflow));
            if page.kind() == Kind::Branch {
                self.left.push(PendingRead::Page(page.child(&cell)));
            }
        }
        Ok(true)
    }
}

/// A page as its parent describes it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TreePage {
    pub(crate) page: u64,
    pub(crate) crc: u32,
    pub(crate) level: u16,
}

impl TreePage {
    /// `None` for an empty tree.
    pub(crate) fn root(root: &Root) -> Option<Self> {
        (root.page != 0).then_some(Self { page: root.page, crc: root.crc, level: root.height })
    }

    pub(crate) fn child(self, cell: &Cell<'_>) -> Self {
        Self { page: cell.child.page, crc: cell.child.crc, level: self.level.saturating_sub(1) }
    }

    pub(crate) fn kind(self) -> Kind {
        if self.level == 1 { Kind::Leaf } else { Kind::Branch }
    }

    /// The cells of `view`, which has this page, up to the first invalid one.
    pub(crate) fn cells(self, view: View<'_>) -> impl Iterator<Item = Cell<'_>> {
        (0..view.count()).map_while(move |index| view.cell(index, self.kind()))
    }

    /// Reads the page, and returns whether it is intact. It is compared with the checksum in its
    /// parent: after a lost write the disk has an old page, whose own checksum matches.
    pub(crate) fn read(
        self,
        bytes: &mut [u8; PAGE],
        read: ReadFile<'_>,
    ) -> Result<bool, StoreError> {
        let Some(at) = self.page.checked_mul(PAGE as u64) else { return Ok(false) };
        read(at, bytes)?;
        let view = View::new(bytes);
        Ok(view.stored_crc() == Some(self.crc)
            && view.is_intact(self.page, 0)
            && view.kind() == Some(self.kind())
            && (1..=HEIGHT_MAX).contains(&self.level)
            && self.cells(view).count() == view.count())
    }
}

/// Verifies consecutive pages against their checksum.
pub(crate) fn run_is_whole(run: &OverflowRun, read: ReadFile<'_>) -> Result<bool, StoreError> {
    let mut bytes = vec![0; run.len.min(WINDOW)];
    let Some(start) = run.page.checked_mul(PAGE as u64) else { return Ok(false) };
    let mut crc = 0;
    let mut at = 0;
    while at < run.len {
        let part = bytes.get_mut(..(run.len - at).min(WINDOW)).unwrap_or_default();
        let Some(from) = start.checked_add(at as u64) else { return Ok(false) };
        read(from, part)?;
        crc = crc32c_append(crc, part);
        at += part.len();
    }
    Ok(crc == run.crc)
}
