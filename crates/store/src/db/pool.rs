//! A pool of heap pages.
//!
//! A batch copies every page that it touches and frees as many soon after. Allocating and freeing
//! each of them costs more than copying it, so a few thousand pages are reused.

use super::page;
use crate::disk::heap::{HeapPage, HeapPages};
use crate::disk::map::PAGE;

/// Single pages to be reused.
#[derive(Debug, Default)]
pub(crate) struct Pool(#[expect(clippy::vec_box, reason = "they go as boxes")] Vec<Box<HeapPage>>);

impl Pool {
    /// Largest number of pages in the pool: 8 MiB.
    const MOST: usize = 2048;

    /// A copy of a tree page, without its free space.
    pub(crate) fn copy(&mut self, page: &[u8]) -> Box<HeapPage> {
        match self.0.pop() {
            Some(mut spare) => {
                page::copy(&mut spare, page);
                spare
            }
            None => HeapPage::new(page.into()),
        }
    }

    /// A page with unspecified content.
    pub(crate) fn any(&mut self) -> Box<HeapPage> {
        self.0.pop().unwrap_or_else(|| HeapPage::new(vec![0; PAGE].into_boxed_slice()))
    }

    /// Puts a page that is no longer needed into the pool.
    pub(crate) fn give(&mut self, page: Box<HeapPage>) {
        if page.len() == PAGE && self.0.len() < Self::MOST {
            self.0.push(page);
        }
    }

    /// Moves all pooled pages into `pages`.
    pub(super) fn empty_into(&mut self, pages: &mut HeapPages) {
        pages.0.append(&mut self.0);
    }

    /// Puts pages into the pool until it is full, and frees the rest.
    pub(super) fn take(&mut self, pages: HeapPages) {
        for page in pages.0 {
            self.give(page);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_go_round() {
        let mut pool = Pool::default();
        let page = pool.copy(&[1; PAGE]);
        let place = page.as_ptr();
        pool.give(page);
        let page = pool.any();
        assert_eq!(page.as_ptr(), place);
        pool.give(page);
        assert_eq!(pool.copy(&[7; PAGE])[..], [7; PAGE], "not a page of a tree: all of it");
        let run = HeapPage::new(vec![3; 2 * PAGE].into_boxed_slice());
        pool.take(HeapPages(vec![run]));
        assert!(pool.0.is_empty(), "runs have all lengths");
        for _ in 0..2 * Pool::MOST {
            pool.give(HeapPage::new(vec![0; PAGE].into_boxed_slice()));
        }
        assert_eq!(pool.0.len(), Pool::MOST);
    }
}
