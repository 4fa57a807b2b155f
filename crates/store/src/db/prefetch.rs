//! Looks up many keys together to load their pages into the CPU caches.
//!
//! One search waits for memory several times on each level of the tree, and each address depends on
//! the read before it. The searches for different keys do not depend on each other. So they go down
//! the tree together, in short loops whose reads the processor overlaps (group prefetching).

use std::hint::black_box;

use super::meta::Root;
use super::page::{Kind, Value, View};
use super::patch::Patches;
use super::tree::{PageSource, child_index, search};

/// Maximum number of keys worth prefetching together. With more, their pages evict each other from
/// the cache.
pub const PREFETCH_KEYS: usize = 32;

/// Calls `found` with each existing key's value, except for values in overflow pages. Returns
/// `None` at a corrupt page and leaves the error to the actual lookup.
pub(super) fn prefetch(
    source: &impl PageSource,
    root: &Root,
    patches: &Patches,
    keys: &[impl AsRef<[u8]>],
    mut found: impl FnMut(&[u8]),
) -> Option<()> {
    if root.page == 0 {
        return Some(());
    }
    let mut views = vec![View::new(source.page(root.page, root.crc).ok()?); keys.len()];
    let mut children = Vec::with_capacity(keys.len());
    for _ in 1..root.height {
        for (view, key) in views.iter().zip(keys) {
            children.push(view.child(child_index(source, view, key.as_ref()).ok()?)?);
        }
        for (view, child) in views.iter_mut().zip(children.drain(..)) {
            *view = View::new(source.page(child.page, child.crc).ok()?);
        }
        // The headers come first, because they say where the cells are.
        black_box(views.iter().map(View::count).sum::<usize>());
        for same in views.chunk_by(|a, b| std::ptr::eq(a.bytes(), b.bytes())) {
            black_box(same[0].touch());
        }
    }
    for (view, key) in views.iter().zip(keys) {
        if let Ok(index) = search(source, view, Kind::Leaf, key.as_ref()).ok()?
            && let Value::Short(value) = patches
                .value(
                    source,
                    (view, patches.chain_of(source, view).ok()?),
                    index,
                    view.leaf(index)?.value,
                )
                .ok()?
        {
            found(value);
        }
    }
    Some(())
}
