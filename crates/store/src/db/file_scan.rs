//! Scans the trees of a pinned checkpoint.
//!
//! The pages are read from the file, because the map hides those that were replaced since the
//! checkpoint. Every page is verified, even if a reader of the map has verified it before.

use std::cell::{Cell, OnceCell, RefCell};
use std::ops::Bound;

use super::Tree;
use super::allocator::PageTable;
use super::page::{OverflowRun, View};
use super::patch::Patches;
use super::scan::Cursor;
use super::snapshot::PinnedCheckpoint;
use super::tree::{PageSource, corrupt};
use crate::checksum::crc32c;
use crate::disk::map::{PAGE, PageMap};
use crate::error::StoreError;

impl PinnedCheckpoint {
    /// Calls `visit` with the pairs of a tree from `start` on, until it returns `false`. All pages
    /// that were read stay in memory until then.
    pub(super) fn visit(
        &self,
        tree: Tree,
        start: Bound<&[u8]>,
        mut visit: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreError> {
        let buffers = Buffers::default();
        let pages =
            FilePages { map: &self.map, end: Cell::new(&buffers), cache: RefCell::default() };
        let roots = (self.meta.roots[tree as usize], Patches::of(&self.meta.roots, tree));
        let mut cursor = Cursor::new(&pages, roots, (start, Bound::Unbounded), false);
        while cursor.next()?.is_some_and(|(key, value)| visit(key, value)) {}
        Ok(())
    }
}

/// A list that can grow while its elements are borrowed.
#[derive(Default)]
struct Buffers(OnceCell<Box<(Vec<u8>, Buffers)>>);

impl Drop for Buffers {
    /// Iterates, because recursion could overflow the stack.
    fn drop(&mut self) {
        let mut next = self.0.take();
        while let Some(mut element) = next {
            next = element.1.0.take();
        }
    }
}

struct FilePages<'a> {
    map: &'a PageMap,
    /// The empty end of the list that owns the pages.
    end: Cell<&'a Buffers>,
    /// Tree pages. Each lookup of a patch passes the same branches.
    cache: RefCell<PageTable<&'a [u8]>>,
}

impl<'a> FilePages<'a> {
    fn read(
        &self,
        page: u64,
        len: usize,
        is_intact: impl FnOnce(&[u8]) -> bool,
    ) -> Result<&'a [u8], StoreError> {
        let mut bytes = vec![0; len];
        self.map.read_at(page.saturating_mul(PAGE as u64), &mut bytes)?;
        if !is_intact(&bytes) {
            self.map.suspect();
            return Err(corrupt(self.name(), page, "the checksum does not match"));
        }
        let element = self.end.get().0.get_or_init(|| Box::new((bytes, Buffers::default())));
        self.end.set(&element.1);
        Ok(&element.0)
    }
}

impl PageSource for FilePages<'_> {
    fn page(&self, page: u64, crc: u32) -> Result<&[u8], StoreError> {
        if let Some(bytes) = self.cache.borrow().get(&page).copied() {
            return Ok(bytes);
        }
        let bytes = self.read(page, PAGE, |bytes| View::new(bytes).is_intact(page, crc))?;
        self.cache.borrow_mut().insert(page, bytes);
        Ok(bytes)
    }

    fn run(&self, run: &OverflowRun) -> Result<&[u8], StoreError> {
        self.read(run.page, run.len, |bytes| crc32c(bytes) == run.crc)
    }

    fn name(&self) -> &str {
        self.map.name()
    }
}
