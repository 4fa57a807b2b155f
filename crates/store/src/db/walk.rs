//! A full verification of the trees: key order, tree height, the key counts in branches, every
//! checksum, and that each page is either free or referenced exactly once.
//!
//! The walk continues after corruption. A corrupt page loses only the keys below it, and every
//! intact key is reported.

use super::allocator::Bitmap;
use super::layout::Layout;
use super::meta::{BitmapRun, Root, SLOTS};
use super::page::{Child, KeyCount, Kind, OverflowRun, View};
use super::patch::{CHAIN_BYTES, Chain, Patches};
use super::read_ahead::request_values;
use super::tree::{HEIGHT_MAX, Located, key_run, value_run, whole_key, whole_value};
use super::{DbState, Snapshot, Tree};
use crate::checksum::crc32c;
use crate::disk::map::PAGE;
use crate::finding::{Finding, Severity};
use raft::types::Rules;

/// Totals from a walk over one checkpoint.
#[derive(Clone, Debug, Default)]
pub struct Checkpoint {
    /// The checkpoint's sequence number.
    pub seq: u64,
    /// The state of the state machine, except for its trees.
    pub state: DbState,
    /// Length of the file in pages, according to the checkpoint.
    pub pages: u64,
    /// Number of tree pages.
    pub tree_pages: u64,
    /// Number of overflow pages with long keys and values.
    pub run_pages: u64,
    /// Number of keys in all trees.
    pub entries: u64,
    /// Number of keys in [`Tree::Kv`], according to its root.
    pub keys: u64,
    /// Is every page intact?
    pub whole: bool,
}

/// Callbacks for a walk. Returning `false` stops the walk.
pub trait DbVisitor {
    /// An intact key and its value. Within a tree, keys come in order.
    fn pair(&mut self, tree: Tree, key: &[u8], value: &[u8]) -> bool;
    /// Reports corruption.
    fn wrong(&mut self, finding: Finding) -> bool;
    /// Reports that keys in `low..high` were lost to corruption. Some keys in the range may still
    /// be reported, before or after this call.
    fn lost(&mut self, _tree: Tree, _low: &[u8], _high: Option<&[u8]>) -> bool {
        true
    }
    /// `bytes` more bytes were read.
    fn read(&mut self, bytes: u64);
}

pub(crate) struct DbWalk<'a, 's> {
    name: &'a str,
    /// Exclusive upper bound of valid page numbers.
    end: u64,
    snapshot: &'a Snapshot,
    /// Only keys between these bounds are read.
    pub(crate) only: KeyRange<'a>,
    /// The pages that are marked as used; `None`: the bitmap is corrupt.
    used: Option<&'a Bitmap>,
    reached: Bitmap,
    pub(crate) about: Checkpoint,
    last: Option<Vec<u8>>,
    entries: u64,
    /// `None` in the trees of the patches, whose pairs the visitor does not get.
    tree: Option<Tree>,
    is_index: bool,
    /// The patches of the current leaf.
    chain: Chain,
    /// Chains in the index, minus those that were reached from a leaf.
    orphans: i64,
    harm: Severity,
    go_on: bool,
    visitor: &'s mut dyn DbVisitor,
}

pub(crate) type KeyRange<'k> = (Option<&'k [u8]>, Option<&'k [u8]>);

impl<'a, 's> DbWalk<'a, 's> {
    /// A walk over `snapshot`, whose pages are below `end`. `used`: the pages that are marked as
    /// used, if that is known. `harm`: the severity to report for corruption.
    pub(crate) fn new(
        snapshot: &'a Snapshot,
        end: u64,
        used: Option<&'a Bitmap>,
        harm: Severity,
        visitor: &'s mut dyn DbVisitor,
    ) -> Self {
        let about =
            Checkpoint { state: snapshot.state().clone(), whole: true, ..Checkpoint::default() };
        Self {
            name: snapshot.pin.map().name(),
            end,
            snapshot,
            only: (None, None),
            used,
            reached: Bitmap::default(),
            about,
            last: None,
            entries: 0,
            tree: None,
            is_index: false,
            chain: Chain::default(),
            orphans: 0,
            harm,
            go_on: true,
            visitor,
        }
    }

    pub(crate) fn wrong(&mut self, what: &'static str, page: u64, why: &str) {
        let file = self.name.to_owned();
        let offset = page.saturating_mul(PAGE as u64);
        let why = why.to_owned();
        let harm = self.harm;
        self.about.whole = false;
        self.go_on &=
            self.visitor.wrong(Finding { file, offset, what, why, harm, ..Finding::default() });
    }

    /// Walks all trees. `bitmap`: where the pages with the bitmap are.
    pub(crate) fn all(&mut self, bitmap: BitmapRun) {
        for slot in SLOTS {
            self.reached.set(slot);
        }
        if self.used.is_some() {
            self.reach("bitmap", bitmap.page, bitmap.pages);
            self.visitor.read(bitmap.pages * PAGE as u64);
        }
        for (number, root) in self.snapshot.roots.iter().enumerate() {
            self.tree(number, root);
        }
        if self.go_on && self.about.whole && self.orphans != 0 {
            self.wrong(
                "root",
                self.snapshot.patches(Tree::Kv).index.page,
                "has patches that belong to no leaf",
            );
        }
        if !self.go_on || !self.about.whole {
            return;
        }
        let Some(used) = self.used else { return };
        let mut leaks = used.iter().filter(|page| !self.reached.get(*page));
        if let Some(first) = leaks.next() {
            let count = 1 + leaks.count();
            let why = format!("{count} pages are in use but unreferenced");
            self.harm = Severity::Contradiction;
            self.wrong("bitmap", first, &why);
        }
    }

    /// Records that pages are referred to. `false`: they lie outside of the file, or were referred
    /// to before.
    fn reach(&mut self, what: &'static str, page: u64, pages: u64) -> bool {
        let end = match page.checked_add(pages) {
            Some(end) if page != 0 && end <= self.end => end,
            Some(_) | None => {
                self.wrong(what, page, "lies beyond the end of the file");
                return false;
            }
        };
        for page in page..end {
            if self.used.is_some_and(|used| !used.get(page)) {
                self.wrong(what, page, "is referenced but marked as free");
            }
            if !self.go_on {
                return false;
            }
            if !self.reached.set(page) {
                self.wrong(what, page, "is referenced twice");
                return false;
            }
        }
        true
    }

    pub(crate) fn tree(&mut self, number: usize, root: &Root) {
        self.tree = Tree::ALL.get(number).copied();
        self.last = None;
        self.entries = 0;
        self.is_index = number == Tree::ALL.len();
        let pages_before = self.about.tree_pages;
        let before = self.about.whole;
        self.about.whole = true;
        if root.height > HEIGHT_MAX || (root.page == 0) != (root.height == 0) {
            self.wrong("root", root.page, "has an invalid height");
            self.lost((None, None));
        } else if root.page != 0 {
            self.page(root.page, root.crc, root.height, (None, None));
        }
        if self.go_on && self.about.whole && self.entries != root.entries {
            let why = format!("found {} keys, expected {}", self.entries, root.entries);
            self.wrong("root", root.page, &why);
        }
        if self.tree.is_some() {
            self.about.entries += self.entries;
        } else if self.go_on
            && self.about.whole
            && self.about.tree_pages - pages_before != root.pages
        {
            self.wrong("root", root.page, "has a wrong number of pages");
        }
        self.about.whole &= before;
    }

    /// Reports keys that cannot be read.
    fn lost(&mut self, (low, high): KeyRange<'_>) {
        if let Some(tree) = self.tree {
            self.go_on &= self.visitor.lost(tree, low.unwrap_or_default(), high);
        }
    }

    fn patches(&self) -> Patches {
        self.tree.map(|tree| self.snapshot.patches(tree)).unwrap_or_default()
    }

    /// Finds the patches of a leaf. Returns `false` if they are lost, and its keys with them.
    fn enter_leaf(&mut self, leaf: u64, bounds: KeyRange<'_>) -> bool {
        let Ok(chain) = self.patches().chain(self.snapshot, leaf) else {
            self.lost_patch(leaf, &range(bounds));
            self.lost(bounds);
            return false;
        };
        self.chain = chain;
        self.orphans -= i64::from(!chain.is_empty());
        true
    }

    fn lost_patch(&mut self, leaf: u64, keys: &str) {
        self.wrong("page", leaf, &format!("has an unreadable patch; lost with it: {keys}"));
    }

    /// Whether these bounds overlap the requested range.
    fn is_wanted(&self, (low, high): KeyRange<'_>) -> bool {
        let (first, end) = self.only;
        let is_before = high.is_some_and(|high| first.is_some_and(|first| high <= first));
        let is_behind = low.is_some_and(|low| end.is_some_and(|end| end <= low));
        !is_before && !is_behind
    }

    fn page(&mut self, page: u64, crc: u32, level: u16, bounds: KeyRange<'_>) {
        if !self.go_on || !self.is_wanted(bounds) {
            return;
        }
        if !self.reach("page", page, 1) {
            self.lost(bounds);
            return;
        }
        self.about.tree_pages += 1;
        self.visitor.read(PAGE as u64);
        let snapshot = self.snapshot;
        let view = snapshot.pin.bytes(page, PAGE).map(|(bytes, _)| View::new(bytes));
        let kind = if level == 1 { Kind::Leaf } else { Kind::Branch };
        // Pages that are only in memory have no checksum yet.
        let intact =
            view.filter(|view| !snapshot.pin.is_in_file(page) || view.is_intact(page, crc));
        let is_possible = |view: &View<'_>| {
            let is_this = view.page() == Some(page) && view.kind() == Some(kind);
            is_this && view.count() > 0 && view.used() <= PAGE
        };
        let Some(view) = intact.filter(is_possible) else {
            let why = match intact {
                Some(_) => "has an invalid header",
                None => "the checksum does not match",
            };
            let lost = if self.tree.is_some() { range(bounds) } else { "patches".to_owned() };
            let why = format!("{why}; lost with it: {lost}");
            self.wrong("page", page, &why);
            self.lost(bounds);
            return;
        };
        if kind == Kind::Leaf && !self.enter_leaf(page, bounds) {
            return;
        }
        for index in 0..view.count() {
            if !self.cell(&view, index, kind, level, bounds) {
                self.lost(bounds);
                return;
            }
            if !self.go_on {
                return;
            }
        }
    }

    /// Verifies the subtree below a cell of `parent`, and the cell's key count.
    fn child(&mut self, parent: u64, child: Child, level: u16, bounds: KeyRange<'_>) {
        let entries = self.entries;
        let whole = self.about.whole;
        self.about.whole = true;
        self.page(child.page, child.crc, level, bounds);
        let found = self.entries - entries;
        if let Some(counted) = child.keys.exact()
            && counted != found
            && self.go_on
            && self.about.whole
        {
            let why = format!("counts {counted} of {}, but has {found}", range(bounds));
            let harm = std::mem::replace(&mut self.harm, Severity::Contradiction);
            self.wrong("page", parent, &why);
            self.harm = harm;
        }
        self.about.whole &= whole;
    }

    /// Verifies one cell of a page. `false`: the rest of the page cannot be decoded.
    fn cell(
        &mut self,
        view: &View<'_>,
        index: usize,
        kind: Kind,
        level: u16,
        (low, high): KeyRange<'_>,
    ) -> bool {
        let page = view.page().unwrap_or_default();
        let Some(cell) = view.cell(index, kind) else {
            self.wrong("page", page, "a cell is out of bounds");
            return false;
        };
        let snapshot = self.snapshot;
        let long = key_run(&cell);
        let readable = long.is_none_or(|run| self.run(&run, &|| range((low, high))));
        let key = if readable { whole_key(snapshot, &cell.key).ok() } else { None };
        let is_value_intact = value_run(&cell).is_none_or(|run| {
            request_values(snapshot, &run, (index + 1..view.count()).map_while(|it| view.leaf(it)));
            let whose =
                || key.map_or_else(|| range((low, high)), |key| format!("key {}", format_key(key)));
            self.run(&run, &whose)
        });
        if kind == Kind::Branch {
            if key.is_some_and(|key| key.is_empty() != (index == 0)) {
                self.wrong("page", page, "has an empty separator in the wrong place");
            }
            if cell.child.keys != KeyCount::UNKNOWN && self.about.state.rules == Rules::FIRST {
                self.wrong("page", page, "counts keys, which format 2 does not allow");
            }
            let next = view.branch(index + 1);
            let next = next.as_ref().and_then(|next| whole_key(snapshot, &next.key).ok());
            let from = if index == 0 { low } else { key.or(low) };
            self.child(page, cell.child, level.saturating_sub(1), (from, next.or(high)));
            return true;
        }
        if !Layout::of(self.about.state.rules).allows(&cell) {
            self.wrong("page", page, "has a cell that its format does not allow");
        }
        self.entries += 1;
        let Some(key) = key else {
            self.lost((low, high));
            return true;
        };
        let inside = low.is_none_or(|low| low <= key) && high.is_none_or(|high| key < high);
        if !inside || self.last.as_deref().is_some_and(|last| last >= key) {
            self.wrong("page", page, "has keys out of order");
        }
        self.last = Some(key.to_vec());
        if !self.is_wanted((Some(key), None)) || self.only.0.is_some_and(|first| key < first) {
            return true;
        }
        let located = Located { leaf: *view, cell: index, stored: cell.value };
        let current = self.patches().value(snapshot, located, self.chain);
        if current.is_err() {
            self.lost_patch(page, &format!("key {}", format_key(key)));
        }
        match current.and_then(|current| whole_value(snapshot, &current)) {
            Ok(found) if is_value_intact => self.pair(key, &found),
            Ok(_) | Err(_) => self.lost((Some(key), Some(&[key, &[0]].concat()))),
        }
        true
    }

    fn pair(&mut self, key: &[u8], value: &[u8]) {
        if let Some(tree) = self.tree {
            self.go_on &= self.visitor.pair(tree, key, value);
        } else if self.is_index {
            for chain in value.chunks(CHAIN_BYTES).filter_map(Chain::decode) {
                self.orphans += i64::from(!chain.is_empty());
            }
        }
    }

    fn run(&mut self, run: &OverflowRun, whose: &dyn Fn() -> String) -> bool {
        if !self.reach("value", run.page, run.pages()) {
            return false;
        }
        self.about.run_pages += run.pages();
        self.visitor.read(run.pages() * PAGE as u64);
        let bytes = self.snapshot.pin.bytes(run.page, run.len);
        let intact = bytes.is_some_and(|(bytes, _)| crc32c(bytes) == run.crc);
        if intact {
            self.snapshot.pin.set_verified(run.page);
        } else {
            let why = format!("the checksum does not match; lost with it: {}", whose());
            self.wrong("value", run.page, &why);
        }
        intact
    }
}

/// The keys between two bounds, for messages.
fn range((low, high): KeyRange<'_>) -> String {
    match (low.filter(|low| !low.is_empty()), high) {
        (None, None) => "all keys".to_owned(),
        (None, Some(high)) => format!("the keys below {}", format_key(high)),
        (Some(low), None) => format!("the keys from {} on", format_key(low)),
        (Some(low), Some(high)) => {
            format!("the keys from {} to below {}", format_key(low), format_key(high))
        }
    }
}

fn format_key(key: &[u8]) -> String {
    format!("\"{}\"", key.get(..64).unwrap_or(key).escape_ascii())
}
