//! The objects of one cluster's archive: what they can restore, and which are no longer needed.

use std::collections::BTreeSet;

use crate::bucket::{Bucket, Listed};
use crate::error::Error;
use crate::layout::{Manifest, Segment, index_in};
use api::answers::{BackupRange, BackupsBody, FullBackup};
use api::moment;

#[derive(Clone, Debug)]
pub(crate) struct Full {
    pub(crate) name: String,
    pub(crate) manifest: Manifest,
    stored_ms: u64,
}

/// Every log index from `first` to `last` can be restored.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    pub(crate) first: u64,
    pub(crate) last: u64,
    pub(crate) from_ms: u64,
    pub(crate) to_ms: u64,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Inventory {
    /// Oldest first.
    pub(crate) fulls: Vec<Full>,
    pub(crate) segments: BTreeSet<Segment>,
    /// Manifests and segments that cannot be used.
    pub(crate) corrupt: BTreeSet<String>,
    parts: BTreeSet<String>,
    /// When the newest object was stored.
    stored_ms: u64,
}

impl Inventory {
    /// Lists the archive, and ignores objects with foreign names. `corrupt` are earlier findings.
    pub(crate) fn load(bucket: &Bucket, corrupt: &BTreeSet<String>) -> Result<Self, Error> {
        let mut found = Self::default();
        for Listed { name, bytes, stored_ms } in bucket.list()? {
            found.stored_ms = found.stored_ms.max(stored_ms);
            if corrupt.contains(&name) {
                found.corrupt.insert(name);
            } else if index_in("parts", &name).is_some() {
                found.parts.insert(name);
            } else if index_in("full", &name).is_some() {
                match bucket.get(&name).and_then(|content| Manifest::decode(&name, &content)) {
                    Err(Error::Corrupt { .. }) => drop(found.corrupt.insert(name)),
                    manifest => found.fulls.push(Full { name, manifest: manifest?, stored_ms }),
                }
            } else {
                found.segments.extend(Segment::parse(&name, bytes));
            }
        }
        found.fulls.sort_by_key(|full| (full.manifest.index, full.stored_ms));
        Ok(found)
    }

    /// The restorable ranges, oldest first. There is a gap between any two.
    pub(crate) fn spans(&self) -> Vec<Span> {
        let (mut spans, mut segments) = (Vec::<Span>::new(), self.segments.iter().peekable());
        for &Full { manifest: Manifest { index, time_ms, .. }, .. } in &self.fulls {
            if let Some(span) = spans.last_mut().filter(|span| index <= span.last) {
                span.to_ms = span.to_ms.max(time_ms);
                continue;
            }
            let mut span = Span { first: index, last: index, from_ms: time_ms, to_ms: time_ms };
            while let Some(segment) = segments.next_if(|it| it.first <= span.last + 1) {
                if segment.last > span.last {
                    (span.last, span.to_ms) = (segment.last, span.to_ms.max(segment.time_ms));
                }
            }
            spans.push(span);
        }
        spans
    }

    /// The index and chain hash of the newest entry, even if a gap precedes it.
    pub(crate) fn newest(&self) -> Option<(u64, u64)> {
        let fulls = self.fulls.iter().map(|full| (full.manifest.index, full.manifest.chain));
        self.segments.iter().map(|segment| (segment.last, segment.chain)).chain(fulls).max()
    }

    /// The newest full backup from before the retention period, which its oldest points need. The
    /// node's and the destination's clocks must agree on that, so one wrong clock deletes nothing.
    pub(crate) fn retention_base(&self, now_ms: u64, retention_ms: u64) -> Option<&Full> {
        let is_old = |full: &&Full| {
            now_ms.saturating_sub(full.manifest.time_ms) >= retention_ms
                && self.stored_ms.saturating_sub(full.stored_ms) >= retention_ms
        };
        self.fulls.iter().rfind(is_old)
    }

    /// The manifests, and the other objects, that only points before entry `base` need.
    pub(crate) fn before(&self, base: u64) -> [Vec<String>; 2] {
        let is_older =
            |directory, name: &str| index_in(directory, name).is_some_and(|it| it < base);
        let manifests = self.fulls.iter().map(|full| &full.name).chain(&self.corrupt);
        let parts = self.parts.iter().filter(|name| is_older("parts", name));
        let segments = self.segments.iter().filter(|it| it.last <= base).map(|it| &it.name);
        let corrupt = self.corrupt.iter().filter(|name| is_older("log", name));
        [
            manifests.filter(|name| is_older("full", name)).cloned().collect(),
            parts.chain(segments).chain(corrupt).cloned().collect(),
        ]
    }

    /// The parts of interrupted uploads.
    pub(crate) fn orphans(&self) -> Vec<String> {
        let used: BTreeSet<_> = self.fulls.iter().flat_map(|full| &full.manifest.parts).collect();
        let unknown: Vec<_> = self.corrupt.iter().map(|name| index_in("full", name)).collect();
        let is_orphan =
            |part: &&String| !used.contains(part) && !unknown.contains(&index_in("parts", part));
        self.parts.iter().filter(is_orphan).cloned().collect()
    }

    pub(crate) fn describe(&self, url: &str) -> BackupsBody {
        let range = |span: Span| BackupRange {
            from_revision: span.first,
            to_revision: span.last,
            from: moment::utc(span.from_ms),
            to: moment::utc(span.to_ms),
        };
        let full = |Full { manifest, .. }: &Full| FullBackup {
            revision: manifest.index,
            at: moment::utc(manifest.time_ms),
            bytes: manifest.bytes,
            encrypted: manifest.is_encrypted(),
        };
        BackupsBody {
            url: Some(url.to_owned()),
            ranges: self.spans().into_iter().map(range).collect(),
            full: self.fulls.iter().map(full).collect(),
            log_bytes: self.segments.iter().map(|segment| segment.bytes).sum(),
            corrupt: self.corrupt.iter().cloned().collect(),
            ..BackupsBody::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::name;

    /// Entry N was written at time N.
    fn inventory(fulls: &[u64], segments: &[(u64, u64)]) -> Inventory {
        let full = |&index: &u64| Full {
            name: name(&format!("full/{index}"), b"", ".json"),
            manifest: Manifest {
                format: 1,
                index,
                chain: 0,
                time_ms: index,
                bytes: 0,
                parts: vec![],
            },
            stored_ms: index,
        };
        let segment = |(first, last): &(u64, u64)| {
            Segment::parse(&name(&format!("log/{first}-{last}-{last}-0"), b"", ""), 0).unwrap()
        };
        let (fulls, segments) =
            (fulls.iter().map(full).collect(), segments.iter().map(segment).collect());
        Inventory { fulls, segments, stored_ms: 50, ..Inventory::default() }
    }

    fn example() -> Inventory {
        inventory(&[5, 15, 40], &[(3, 10), (11, 20), (12, 14), (13, 25), (27, 30), (38, 50)])
    }

    fn points(inventory: &Inventory) -> BTreeSet<u64> {
        inventory.spans().iter().flat_map(|span| span.first..=span.last).collect()
    }

    #[test]
    fn overlaps_join_and_a_gap_lasts_until_the_next_full_backup() {
        assert_eq!(points(&example()), (5..=25).chain(40..=50).collect());
    }

    #[test]
    fn retention_keeps_every_point_in_its_period_even_with_a_wrong_clock() {
        for (now, retention) in (0..60).flat_map(|it| [(50, it), (u64::MAX, it), (0, it)]) {
            let mut pruned = example();
            let base = pruned.retention_base(now, retention).map_or(0, |it| it.manifest.index);
            let deleted = pruned.before(base).concat();
            pruned.fulls.retain(|it| !deleted.contains(&it.name));
            pruned.segments.retain(|it| !deleted.contains(&it.name));
            let kept = points(&example()).split_off(&50_u64.saturating_sub(retention));
            assert!(kept.is_subset(&points(&pruned)), "{now} {retention}");
            assert!(now == 0 || retention > 10 || pruned.fulls.len() == 1);
        }
    }
}
