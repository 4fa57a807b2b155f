//! Scans the trees of a pinned checkpoint.
//!
//! The pages are read from the file, because the map hides those that were replaced since the
//! checkpoint. Every page is verified, even if a reader of the map has verified it before.

use std::cell::RefCell;
use std::ops::Bound;

use super::Tree;
use super::allocator::PageTable;
use super::arena::Arena;
use super::page::{OverflowRun, View};
use super::patch::Patches;
use super::scan::Cursor;
use super::snapshot::PinnedCheckpoint;
use super::tree::{PageSource, corrupt};
use crate::checksum::crc32c;
use crate::disk::map::{PAGE, PageMap};
use crate::disk::page_cache::PageCache;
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
        let arena = Arena::default();
        let pages = FilePages { map: &self.map, arena: &arena, cache: RefCell::default() };
        let root = self.meta.roots[tree as usize];
        let patches = Patches::of(&self.meta.roots, tree);
        let mut cursor = Cursor::new(&pages, root, patches, (start, Bound::Unbounded), false);
        while let Some((key, value)) = cursor.next()? {
            if !visit(key, value) {
                break;
            }
        }
        Ok(())
    }
}

struct FilePages<'a> {
    map: &'a PageMap,
    /// Owns the pages that were read.
    arena: &'a Arena,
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
        Ok(self.arena.keep(bytes.into()))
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

    fn cache_of(&self, _: u64) -> Option<PageCache<'_>> {
        Some(self.map.cache())
    }

    fn name(&self) -> &str {
        self.map.name()
    }
}
