//! Which points the archive has to keep, and which objects it no longer needs.

use crate::inventory::{Full, Inventory};
use crate::layout::{Segment, index_in};

/// The newest full backup from before the retention period, which the period's oldest points need.
///
/// The node's and the destination's clocks must agree on its age, so one wrong clock deletes
/// nothing. It is never newer than `recorded`, the full backup that the members look for.
pub(crate) fn base(
    inventory: &Inventory,
    recorded: u64,
    now_ms: u64,
    retention_ms: u64,
) -> Option<&Full> {
    inventory.usable_fulls().rfind(|full| {
        full.manifest.index <= recorded
            && now_ms.saturating_sub(full.manifest.time_ms) >= retention_ms
            && inventory.stored_ms.saturating_sub(full.stored_ms) >= retention_ms
    })
}

/// The oldest entry that the archive must still contain. An earlier leader's clock may have been
/// ahead of this node's, so only the destination's clock limits what that leader has pruned.
pub(crate) fn oldest_retained(inventory: &Inventory, recorded: u64, retention_ms: u64) -> u64 {
    base(inventory, recorded, u64::MAX, retention_ms).map_or(0, |full| full.manifest.index)
}

/// Objects to delete. Manifests go first, so that an interruption leaves none without its parts.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Expired {
    pub(crate) manifests: Vec<String>,
    pub(crate) data: Vec<String>,
}

impl Expired {
    pub(crate) fn is_empty(&self) -> bool {
        self.manifests.is_empty() && self.data.is_empty()
    }
}

/// The objects that only the points before entry `base` need.
pub(crate) fn expired(inventory: &Inventory, base: u64) -> Expired {
    let is_older = |directory, name: &str| index_in(directory, name).is_some_and(|it| it < base);
    let intact = inventory.fulls.iter().map(|full| &full.name);
    let manifests =
        intact.filter(|name| !inventory.corrupt.contains(*name)).chain(&inventory.corrupt);
    let parts = inventory.parts.keys().filter(|name| is_older("parts", name));
    let segments = inventory.segments.iter().take_while(|segment| segment.first <= base);
    let segments = segments.filter(|segment| segment.last <= base).map(|segment| &segment.name);
    // A damaged segment may be repaired, or be readable with other keys.
    let corrupt = inventory.corrupt.iter();
    let corrupt = corrupt.filter(|name| Segment::parse(name, 0).is_some_and(|it| it.last <= base));
    // The newest claim stays, because it tells an outdated copy of the cluster what it is.
    let newest = inventory.claims.values().map(|claim| claim.sequence).max();
    let claims = inventory.claims.iter();
    let claims = claims.filter(|(_, claim)| claim.position < base && Some(claim.sequence) < newest);
    let notes = inventory.outdated.iter().filter(|(_, position)| **position < base);
    let claims = claims.map(|(name, _)| name).chain(notes.map(|(name, _)| name));
    let mut manifests: Vec<_> = manifests.filter(|name| is_older("full", name)).cloned().collect();
    // A bucket's retention policy releases the oldest first.
    manifests.sort_unstable();
    Expired {
        manifests,
        data: parts.chain(segments).chain(corrupt).chain(claims).cloned().collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inventory::tests::{example, points};

    #[test]
    fn retention_keeps_every_point_in_its_period_even_with_a_wrong_clock() {
        let whole = example(&[], &[]);
        for (now, retention) in (0..60).flat_map(|it| [(50, it), (u64::MAX, it), (0, it)]) {
            let base = base(&whole, 40, now, retention).map_or(0, |it| it.manifest.index);
            let Expired { manifests, data } = expired(&whole, base);
            let pruned = example(&[manifests, data].concat(), &[]);
            let kept = points(&whole).split_off(&50_u64.saturating_sub(retention));
            assert!(kept.is_subset(&points(&pruned)), "{now} {retention}");
            assert!(now == 0 || retention > 10 || pruned.fulls.len() == 1);
        }
    }

    #[test]
    fn the_recorded_full_backup_is_kept() {
        let whole = example(&[], &[]);
        assert_eq!(base(&whole, 15, 50, 0).map(|full| full.manifest.index), Some(15));
    }
}
