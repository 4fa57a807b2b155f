//! Pages of the database that are in memory and not in the file yet.

use std::ops::{Deref, DerefMut};

use memmap2::MmapMut;

use super::map::PAGE;

/// Runs of at least this size are mapped directly, so their memory returns to the operating system
/// on drop. The allocator would retain it until the allocating thread allocates again.
const MAPPED_MIN: usize = 256 << 10;

#[derive(Debug)]
enum Memory {
    Heap(Box<[u8]>),
    Mapped(MmapMut),
}

/// One page, or a run of pages. It can be changed while it is owned as a box. Once it is in a
/// [`super::map::PageMap`], readers share it and it never changes.
#[derive(Debug)]
pub struct HeapPage {
    memory: Memory,
}

impl HeapPage {
    #[must_use]
    pub fn new(bytes: Box<[u8]>) -> Box<Self> {
        Box::new(Self { memory: Memory::Heap(bytes) })
    }

    /// Copies `bytes` into a run of pages, padded with zeros.
    #[must_use]
    pub fn run(bytes: &[u8]) -> Box<Self> {
        let len = bytes.len().next_multiple_of(PAGE);
        let map = (len >= MAPPED_MIN).then(|| MmapMut::map_anon(len).ok()).flatten();
        let memory = match map {
            Some(mut map) => {
                map[..bytes.len()].copy_from_slice(bytes);
                Memory::Mapped(map)
            }
            None => {
                let mut pages = Vec::with_capacity(len);
                pages.extend_from_slice(bytes);
                pages.resize(len, 0);
                Memory::Heap(pages.into_boxed_slice())
            }
        };
        Box::new(Self { memory })
    }
}

impl Deref for HeapPage {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match &self.memory {
            Memory::Heap(bytes) => bytes,
            Memory::Mapped(bytes) => bytes,
        }
    }
}

impl DerefMut for HeapPage {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        match &mut self.memory {
            Memory::Heap(bytes) => bytes,
            Memory::Mapped(bytes) => bytes,
        }
    }
}

/// Heap pages that no reader can reach any more. Dropping many of them takes milliseconds, so the
/// caller decides on which thread that happens.
#[derive(Debug, Default)]
pub struct HeapPages(
    #[expect(clippy::vec_box, reason = "they come as boxes")] pub(crate) Vec<Box<HeapPage>>,
);
