//! The allocator of database pages. In memory it is a handful of bitmaps. On disk each checkpoint
//! has one, written like any other run of pages and named by the meta page.
//!
//! A page is free if it is in none of these:
//!
//! * `live`: the pages of the newest trees, including the batch that is being applied;
//! * `busy`: replaced pages that a snapshot or a borrowed slice may still use;
//! * `kept`: the pages of the last two durable checkpoints, of the one that is being written, and
//!   of those that are being streamed.
//!
//! Out of scope: bitmaps in fixed places that are updated in place. Writing the whole bitmap costs
//! 32 KiB per GiB and checkpoint, and it needs no extra rule to survive a crash.
//!
//! Under heavy writes the file grows although it has free pages, because small holes cost a write each.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::{Arc, Weak};

use crate::disk::map::PAGE;

/// A hash function for page numbers: one multiplication spreads them well enough.
#[derive(Debug, Default)]
pub(crate) struct PageHasher(u64);

impl Hasher for PageHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(u64::from(*byte));
        }
    }

    fn write_u64(&mut self, page: u64) {
        self.0 = (self.0 ^ page).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(32);
    }
}

pub(crate) type PageTable<T> = HashMap<u64, T, BuildHasherDefault<PageHasher>>;

/// One bit for each page. Pages beyond its end are free.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Bitmap {
    words: Vec<u64>,
}

impl Bitmap {
    pub(crate) fn from_bytes(bytes: &[u8]) -> Self {
        let words = bytes.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word)).collect();
        Self { words }
    }

    /// The bitmap as `pages` whole pages.
    pub(crate) fn to_bytes(&self, pages: u64) -> Vec<u8> {
        // Cleared bits at the end may belong to an earlier, longer file.
        let used = usize::try_from(self.end().div_ceil(64)).expect("it has so many");
        let mut bytes: Vec<u8> =
            self.words.iter().take(used).flat_map(|word| word.to_le_bytes()).collect();
        let len = usize::try_from(pages).expect("pages fit memory") * PAGE;
        assert!(bytes.len() <= len, "the caller made room");
        bytes.resize(len, 0);
        bytes
    }

    fn word(&self, index: usize) -> u64 {
        self.words.get(index).copied().unwrap_or(0)
    }

    fn place(page: u64) -> (usize, u64) {
        (usize::try_from(page / 64).expect("page fits memory"), 1 << (page % 64))
    }

    pub(crate) fn get(&self, page: u64) -> bool {
        let (word, bit) = Self::place(page);
        self.word(word) & bit != 0
    }

    /// Sets a bit. Returns whether it was clear.
    pub(crate) fn set(&mut self, page: u64) -> bool {
        let (word, bit) = Self::place(page);
        if word >= self.words.len() {
            self.words.resize(word + 1, 0);
        }
        let was = self.words[word] & bit != 0;
        self.words[word] |= bit;
        !was
    }

    /// Clears a bit. Returns whether it was set.
    pub(crate) fn clear(&mut self, page: u64) -> bool {
        let was = self.get(page);
        if was {
            let (word, bit) = Self::place(page);
            self.words[word] &= !bit;
        }
        was
    }

    pub(crate) fn count(&self) -> u64 {
        self.words.iter().map(|word| u64::from(word.count_ones())).sum()
    }

    /// The page after the last one that is set.
    pub(crate) fn end(&self) -> u64 {
        let last = self.words.iter().rposition(|word| *word != 0);
        last.map_or(0, |at| at as u64 * 64 + 64 - u64::from(self.words[at].leading_zeros()))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = u64> {
        self.iter_from(0)
    }

    /// The pages that are set, from `from` on.
    pub(crate) fn iter_from(&self, from: u64) -> impl Iterator<Item = u64> {
        let (first, bit) = Self::place(from);
        self.words.iter().enumerate().skip(first).flat_map(move |(index, &word)| {
            let mut left = if index == first { word & !(bit - 1) } else { word };
            std::iter::from_fn(move || {
                if left == 0 {
                    return None;
                }
                let bit = u64::from(left.trailing_zeros());
                left &= left - 1;
                Some(index as u64 * 64 + bit)
            })
        })
    }
}

/// Capacity of the list of recently freed pages. Further pages are found by the bitmap search.
const RECENT_MAX: usize = 4096;
/// Under heavy writes, holes of fewer pages are skipped, because each hole takes a write of its own.
const EXTENT_MIN: u64 = 4;
/// The file grows for that only while fewer than one in this many pages is free. After that,
/// the largest remaining holes are used first.
const SLACK_PART: u64 = 4;

#[derive(Debug)]
pub(crate) struct Allocator {
    live: Bitmap,
    live_pages: u64,
    /// Cumulative number of allocated pages.
    allocated: u64,
    busy: Bitmap,
    busy_pages: u64,
    kept: Vec<Arc<Bitmap>>,
    pinned: Vec<Weak<Bitmap>>,
    /// Recently freed single pages that belonged to no checkpoint, mostly earlier copies of dirty
    /// pages. Reusing them needs no search and leaves no gaps between dirty pages, so a checkpoint
    /// issues fewer, longer writes.
    recent: Vec<u64>,
    /// Where the next search begins.
    next: u64,
    /// Pages that the file has, or will have after the next checkpoint.
    limit: u64,
    capacity: u64,
    step: u64,
    /// Holes of fewer pages are skipped. See [`EXTENT_MIN`].
    extent_min: u64,
    searched: Searched,
}

/// For each length, the page below which no hole has that length. Without it, each search for a rare
/// length would cover most of the file.
#[derive(Debug, Default)]
struct Searched(BTreeMap<u64, u64>);

impl Searched {
    /// The first page at which a hole of `pages` pages may begin.
    fn start(&self, pages: u64) -> u64 {
        let end = self.0.range(..=pages).map(|(_, end)| *end).max();
        end.unwrap_or(0).saturating_sub(pages - 1)
    }

    fn record(&mut self, pages: u64, end: u64) {
        self.0.retain(|longer, its_end| *longer < pages || *its_end > end);
        self.0.entry(pages).or_insert(end);
    }

    fn forget_from(&mut self, page: u64) {
        self.0.values_mut().for_each(|end| *end = page.min(*end));
    }
}

impl Allocator {
    pub(crate) fn new(live: Bitmap, limit: u64, capacity: u64, step: u64) -> Self {
        let live_pages = live.count();
        Self {
            live,
            live_pages,
            allocated: 0,
            busy: Bitmap::default(),
            busy_pages: 0,
            kept: Vec::new(),
            pinned: Vec::new(),
            recent: Vec::new(),
            next: 0,
            limit,
            capacity,
            step,
            extent_min: 1,
            searched: Searched::default(),
        }
    }

    pub(crate) fn live(&self) -> &Bitmap {
        &self.live
    }

    pub(crate) fn live_pages(&self) -> u64 {
        self.live_pages
    }

    pub(crate) fn allocated(&self) -> u64 {
        self.allocated
    }

    /// Adds `pages` to the cumulative count.
    pub(crate) fn count_from(&mut self, pages: u64) {
        self.allocated += pages;
    }

    /// Freed pages that cannot be reallocated yet because a reader may still use them.
    pub(crate) fn busy_pages(&self) -> u64 {
        self.busy_pages
    }

    pub(crate) fn limit(&self) -> u64 {
        self.limit
    }

    /// Releases the free pages at the end of the file, if they are at least `least` pages and at
    /// least one `part`th of the file. The next checkpoint records the new length, and the one
    /// after it truncates the file. One spare growth step is kept, so that the next change does not
    /// extend the file again.
    pub(crate) fn lower(&mut self, least: u64, part: u64) {
        self.recent.clear();
        if self.live_pages < self.limit / 2 {
            // Much of the file is free. Allocating from its front lets the end become empty.
            self.next = 0;
        }
        let pinned = self.pinned.iter().filter_map(Weak::upgrade).map(|map| map.end());
        let kept = self.kept.iter().map(|map| map.end()).chain(pinned).max().unwrap_or(0);
        let end = kept.max(self.live.end()).max(self.busy.end());
        let target = (end + self.step).next_multiple_of(self.step);
        let free = self.limit.saturating_sub(target);
        if free > 0 && free >= least && free >= self.limit / part.max(1) {
            self.limit = target;
            self.next = 0;
        }
    }

    /// Sets whether allocations skip holes smaller than [`EXTENT_MIN`].
    pub(super) fn skip_holes(&mut self, skips: bool) {
        self.extent_min = if skips { EXTENT_MIN } else { 1 };
    }

    /// Sets the checkpoints whose pages must not be allocated.
    pub(crate) fn keep(&mut self, kept: Vec<Arc<Bitmap>>) {
        for old in std::mem::replace(&mut self.kept, kept) {
            // The checkpoint may still be streamed to another node. Only those that are no longer
            // kept get a weak reference: upgrading one takes atomic instructions, which stall on
            // the preceding page copy.
            if !self.kept.iter().any(|kept| Arc::ptr_eq(kept, &old)) {
                self.pinned.push(Arc::downgrade(&old));
            }
        }
        self.searched = Searched::default();
        self.pinned.retain(|old| old.strong_count() > 0);
    }

    fn taken(&self, index: usize) -> u64 {
        let kept = self.kept.iter().map(|map| map.word(index));
        let pinned = self.pinned.iter().filter_map(Weak::upgrade).map(|map| map.word(index));
        kept.chain(pinned).fold(self.live.word(index) | self.busy.word(index), |a, b| a | b)
    }

    /// Allocates `pages` consecutive pages. `None`: the reserved address space is used up.
    pub(crate) fn allocate(&mut self, pages: u64) -> Option<u64> {
        let first = match self.reuse(pages) {
            Some(first) => first,
            None => self.next_fit(pages)?,
        };
        for page in first..first + pages {
            assert!(self.live.set(page), "page {page} was free");
        }
        self.live_pages += pages;
        self.allocated += pages;
        Some(first)
    }

    fn reuse(&mut self, pages: u64) -> Option<u64> {
        // The bitmap search may have allocated the page in the meantime.
        while pages == 1
            && let Some(page) = self.recent.pop()
        {
            if self.is_free(page) {
                return Some(page);
            }
        }
        None
    }

    fn is_free(&self, page: u64) -> bool {
        let (word, bit) = Bitmap::place(page);
        page < self.limit && self.taken(word) & bit == 0
    }

    /// Searches for free pages from where the last search ended, or else extends the file.
    fn next_fit(&mut self, pages: u64) -> Option<u64> {
        let continues = self.find(self.next, self.limit.min(self.next + pages), pages);
        let least = pages.max(self.extent_min);
        let found = continues.or_else(|| self.search(least));
        if found.is_none() && least > pages && !self.may_grow_for_extents() {
            self.extent_min -= 1;
            return self.next_fit(pages);
        }
        let first = match found {
            Some(first) => first,
            None => {
                let first = self.limit;
                let limit = (first + pages).next_multiple_of(self.step).min(self.capacity);
                if first + pages > limit {
                    // A pinned checkpoint may have been dropped since the earlier searches.
                    self.searched = Searched::default();
                    self.search(pages)?
                } else {
                    self.limit = limit;
                    first
                }
            }
        };
        self.next = first + pages;
        Some(first)
    }

    /// The next hole of `pages` pages. At the end of the file, the search wraps around.
    fn search(&mut self, pages: u64) -> Option<u64> {
        let start = self.searched.start(pages);
        self.find(self.next.max(start), self.limit, pages).or_else(|| {
            let found = self.find(start, self.limit.min(self.next + pages), pages);
            self.searched.record(pages, found.unwrap_or(self.limit));
            found
        })
    }

    fn may_grow_for_extents(&self) -> bool {
        let words = 0..Bitmap::place(self.limit).0;
        let free = words.map(|word| u64::from(self.taken(word).count_zeros()));
        self.limit < self.capacity / 2 && free.sum::<u64>() < self.limit / SLACK_PART
    }

    fn find(&self, from: u64, to: u64, pages: u64) -> Option<u64> {
        let mut at = from;
        let mut run = 0;
        let mut index = usize::MAX;
        let mut taken = 0;
        while at < to {
            let word = usize::try_from(at / 64).ok()?;
            if word != index {
                index = word;
                taken = self.taken(word);
            }
            let rest = taken >> (at % 64);
            if rest & 1 == 0 {
                run += 1;
                at += 1;
                if run == pages {
                    return Some(at - pages);
                }
            } else {
                run = 0;
                at += u64::from(rest.trailing_ones()).min(64 - at % 64);
            }
        }
        None
    }

    /// Frees pages that were never published.
    pub(crate) fn untake(&mut self, page: u64, pages: u64) {
        self.clear_live(page, pages);
        self.note_free(page);
    }

    fn note_free(&mut self, page: u64) {
        if self.is_free(page) {
            self.searched.forget_from(page);
        }
    }

    fn clear_live(&mut self, page: u64, pages: u64) {
        for page in page..page + pages {
            assert!(self.live.clear(page), "page {page} was taken");
        }
        self.live_pages -= pages;
    }

    /// Frees pages that snapshots may still read. They can be allocated again after
    /// [`Allocator::free`].
    pub(crate) fn retire(&mut self, page: u64, pages: u64) {
        self.clear_live(page, pages);
        for page in page..page + pages {
            self.busy_pages += u64::from(self.busy.set(page));
        }
    }

    pub(crate) fn free(&mut self, page: u64, pages: u64) {
        for page in page..page + pages {
            self.busy_pages -= u64::from(self.busy.clear(page));
        }
        if pages == 1 && self.recent.len() < RECENT_MAX && self.is_free(page) {
            self.recent.push(page);
        } else {
            self.note_free(page);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_holes_are_skipped_until_a_quarter_of_the_file_is_free() {
        for (skips_holes, one_free_in, expected) in [(false, 8, 1), (true, 8, 640), (true, 2, 1)] {
            let mut live = Bitmap::default();
            for page in (0..640).filter(|page| page % one_free_in != 1) {
                live.set(page);
            }
            let mut space = Allocator::new(live, 640, 10_000, 64);
            space.skip_holes(skips_holes);
            assert_eq!(space.allocate(1), Some(expected));
        }
    }

    #[test]
    fn a_failed_search_is_repeated_only_after_pages_are_freed_or_when_the_map_is_full() {
        let mut space = Allocator::new(Bitmap::default(), 8, 32, 8);
        assert_eq!([space.allocate(8), space.allocate(8)], [Some(0), Some(8)]);
        // Only a search can find this hole.
        space.clear_live(0, 8);
        assert_eq!(space.allocate(8), Some(16));
        space.keep(Vec::new());
        assert_eq!([space.allocate(8), space.allocate(8)], [Some(0), Some(24)]);
        space.clear_live(0, 8);
        assert_eq!([space.allocate(8), space.allocate(8)], [Some(0), None]);
    }

    #[test]
    fn a_search_that_wraps_around_skips_what_earlier_ones_have_covered() {
        let mut space = Allocator::new(Bitmap::default(), 64, 1000, 8);
        space.allocate(64);
        space.untake(40, 2);
        assert_eq!([space.allocate(2), space.allocate(8)], [Some(40), Some(64)]);
        // Only a search from the start can find this hole.
        space.clear_live(0, 8);
        space.untake(30, 3);
        assert_eq!([space.allocate(3), space.allocate(1)], [Some(30), Some(0)]);
    }

    #[test]
    fn a_file_that_may_not_grow_uses_its_largest_holes_first() {
        let mut live = Bitmap::default();
        for page in (0..64).filter(|page| ![5, 10, 11, 20, 21, 22].contains(page)) {
            live.set(page);
        }
        let mut space = Allocator::new(live, 64, 64, 64);
        space.skip_holes(true);
        let pages: Vec<_> = std::iter::from_fn(|| space.allocate(1)).collect();
        assert_eq!(pages, [20, 21, 22, 10, 11, 5]);
    }
}
