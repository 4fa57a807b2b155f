//! Looks up many keys together to load their pages into the CPU caches.
//!
//! One search waits for memory several times on each level of the tree, and each address depends on
//! the read before it. The searches for different keys do not depend on each other. So they go down
//! the tree together, in short loops whose reads the processor overlaps (group prefetching).
//!
//! The batch remembers where it found the keys, so that reading and patching them needs no further
//! search.

use std::hint::black_box;

use super::meta::Root;
use super::page::{Key, Kind, Value, View};
use super::patch::{Chain, Patch, Patches, chain_position, key_of};
use super::tree::{self, Located, PageSource, TreeWriter, child_index, search};
use crate::checksum::crc32c;
use crate::error::StoreError;

/// Maximum number of keys worth prefetching together. With more, their pages evict each other from
/// the cache.
pub const PREFETCH_KEYS: usize = 32;

/// Where the last prefetch found keys of [`Tree::Kv`](super::Tree::Kv). It covers only published
/// leaves, which are immutable.
#[derive(Debug, Default)]
pub(crate) struct Locations(Vec<Location>);

#[derive(Debug)]
struct Location {
    key_hash: u32,
    leaf: u64,
    cell: usize,
    chain: Chain,
}

/// A search for the current value of a cell along the patches of its leaf.
struct ChainSearch<'a> {
    /// The number of the next patch to read; 0: the search has ended.
    patch: u64,
    cell: usize,
    /// The value in the leaf, which is current if no patch is for this cell.
    stored: Value<'a>,
}

impl Locations {
    /// Must be called when a page leaves the tree, and when its patches change.
    pub(super) fn invalidate(&mut self, page: u64) {
        self.0.retain(|it| it.leaf != page);
    }
}

impl<B: PageSource> TreeWriter<'_, B> {
    /// Calls `found` with the inline values of the keys. Returns `None` at a corrupt page and leaves
    /// the error to the actual lookup.
    pub(super) fn prefetch(
        &self,
        root: &Root,
        keys: &[impl AsRef<[u8]>],
        mut found: impl FnMut(&[u8]),
    ) -> Option<Locations> {
        let located = locate_all(self, root, keys, View::touch)?;
        let mut cells = Vec::new();
        for (key, located) in keys.iter().zip(located) {
            if let Some(located) = located
                && let Some(leaf) = located.leaf.page()
            {
                cells.push((key, located, leaf));
            }
        }
        let chains = self.patches.chains(self, cells.iter().map(|(_, _, leaf)| *leaf))?;
        let mut locations = Vec::with_capacity(cells.len());
        let mut patched = Vec::new();
        for ((key, Located { cell, stored, .. }, leaf), chain) in cells.into_iter().zip(chains) {
            if chain.mask & Chain::bit(cell) != 0 {
                patched.push(ChainSearch { patch: chain.newest, cell, stored });
            } else if let Value::Short(value) = stored {
                found(value);
            }
            if !self.batch.pages.contains_key(&leaf) {
                locations.push(Location { key_hash: crc32c(key.as_ref()), leaf, cell, chain });
            }
        }
        self.patches.prefetch_log(self, patched, found)?;
        Some(Locations(locations))
    }

    /// Finds a key of [`Tree::Kv`](super::Tree::Kv), and the patches of its leaf.
    pub(super) fn locate_prefetched(
        &self,
        root: &Root,
        key: &[u8],
    ) -> Result<Option<(Located<'_>, Chain)>, StoreError> {
        let key_hash = crc32c(key);
        if let Some(known) = self.batch.locations.0.iter().find(|it| it.key_hash == key_hash) {
            // The prefetch has verified the page.
            let view = View::new(self.base.page(known.leaf, 0)?);
            if let Some(cell) = view.leaf(known.cell)
                && matches!(cell.key, Key::Short(stored) if stored == key)
            {
                let located = Located { leaf: view, cell: known.cell, stored: cell.value };
                return Ok(Some((located, known.chain)));
            }
        }
        let Some(located) = tree::locate(self, root, key)? else { return Ok(None) };
        Ok(Some((located, self.patches.chain_of(self, &located.leaf)?)))
    }
}

impl Patches {
    /// The chains of these leaves.
    fn chains(
        &self,
        source: &impl PageSource,
        leaves: impl Iterator<Item = u64>,
    ) -> Option<Vec<Chain>> {
        let (keys, offsets): (Vec<_>, Vec<_>) = leaves.map(chain_position).unzip();
        let chain = |(group, offset): (Option<Located<'_>>, usize)| match group {
            Some(group) => {
                Chain::decode(tree::whole_value(source, &group.stored).ok()?.get(offset..)?)
            }
            None => Some(Chain::default()),
        };
        locate_all(source, &self.index, &keys, View::touch)?
            .into_iter()
            .zip(offsets)
            .map(chain)
            .collect()
    }

    /// Runs the searches together, and passes the current value of each cell to `found`.
    fn prefetch_log(
        &self,
        source: &impl PageSource,
        mut searches: Vec<ChainSearch<'_>>,
        mut found: impl FnMut(&[u8]),
    ) -> Option<()> {
        while !searches.is_empty() {
            let keys: Vec<_> = searches.iter().map(|search| key_of(search.patch)).collect();
            let patches = locate_all(source, &self.log, &keys, View::touch_keys)?;
            for (search, located) in searches.iter_mut().zip(patches) {
                let Value::Short(bytes) = located?.stored else { return None };
                let patch = Patch::decode(bytes).filter(|patch| patch.previous < search.patch)?;
                search.patch = patch.previous;
                if search.cell == usize::from(patch.cell) {
                    found(patch.value);
                    search.patch = 0;
                } else if search.patch == 0
                    && let Value::Short(value) = search.stored
                {
                    found(value);
                }
            }
            searches.retain(|search| search.patch != 0);
        }
        Some(())
    }
}

/// [`tree::locate`] for many keys. `touch_leaf` reads the parts of a leaf that will be needed.
fn locate_all<'a>(
    source: &'a impl PageSource,
    root: &Root,
    keys: &[impl AsRef<[u8]>],
    touch_leaf: impl Fn(&View<'a>) -> u8,
) -> Option<Vec<Option<Located<'a>>>> {
    if root.page == 0 {
        return Some(vec![None; keys.len()]);
    }
    let mut views = vec![View::new(source.page(root.page, root.crc).ok()?); keys.len()];
    let mut children = Vec::with_capacity(keys.len());
    for level in (1..root.height).rev() {
        if !all_are(&views, Kind::Branch) {
            return None;
        }
        for (view, key) in views.iter().zip(keys) {
            children.push(view.child(child_index(source, view, key.as_ref()).ok()?)?);
        }
        for (view, child) in views.iter_mut().zip(children.drain(..)) {
            *view = View::new(source.page(child.page, child.crc).ok()?);
        }
        // The headers come first, because they say where the cells are.
        black_box(views.iter().map(View::count).sum::<usize>());
        for same in views.chunk_by(|a, b| std::ptr::eq(a.bytes(), b.bytes())) {
            // The few branches directly below the root are usually cached.
            if level == 1 {
                black_box(touch_leaf(&same[0]));
            } else if level + 1 < root.height {
                black_box(same[0].touch());
            }
        }
    }
    if !all_are(&views, Kind::Leaf) {
        return None;
    }
    let mut all = Vec::with_capacity(keys.len());
    for (view, key) in views.into_iter().zip(keys) {
        all.push(match search(source, &view, Kind::Leaf, key.as_ref()).ok()? {
            Ok(index) => Some(Located { leaf: view, cell: index, stored: view.leaf(index)?.value }),
            Err(_) => None,
        });
    }
    Some(all)
}

/// The check of [`tree::load`]. Calling that for each page would serialize the cache misses.
fn all_are(views: &[View<'_>], kind: Kind) -> bool {
    views.iter().all(|view| view.kind() == Some(kind))
}
