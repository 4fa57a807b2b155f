//! The objects of one cluster's archive, and what they can restore.

use std::collections::{BTreeMap, BTreeSet};

use crate::layout::{Claim, ENCRYPTED, Manifest, Note, Segment, index_in};
use api::answers::{BackupRange, BackupsBody, FullBackup};
use api::moment;

/// An object in a listing.
#[derive(Clone, Debug)]
pub struct Listed {
    pub name: String,
    pub bytes: u64,
    /// When the object was stored, by the destination's clock.
    pub stored_ms: u64,
}

#[derive(Clone, Debug)]
pub struct Full {
    pub name: String,
    pub manifest: Manifest,
    pub stored_ms: u64,
    /// All its parts are listed with their size, and none is known to be damaged.
    pub is_usable: bool,
}

impl Full {
    /// The names of its parts and of its manifest.
    pub(crate) fn objects(&self) -> impl Iterator<Item = &String> {
        self.manifest.parts.iter().chain([&self.name])
    }
}

/// Every log index from `first` to `last` can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    pub first: u64,
    pub last: u64,
    pub from_ms: u64,
    pub to_ms: u64,
}

#[derive(Clone, Debug, Default)]
pub struct Inventory {
    /// The full backups with a readable manifest, oldest first.
    pub fulls: Vec<Full>,
    pub segments: BTreeSet<Segment>,
    /// Manifests and segments that are damaged or unreadable, and manifests with a damaged part.
    pub corrupt: BTreeSet<String>,
    /// The last entry before two clusters wrote different histories to the archive.
    pub fork: Option<u64>,
    pub claims: BTreeMap<String, Claim>,
    /// The positions in the notes of outdated clusters.
    pub(crate) outdated: BTreeMap<String, u64>,
    /// The listed size of each manifest.
    pub(crate) manifest_bytes: BTreeMap<String, u64>,
    /// The size of each part of a full backup.
    pub(crate) parts: BTreeMap<String, u64>,
    /// When the newest object was stored.
    pub(crate) stored_ms: u64,
}

impl Inventory {
    /// Ignores objects with foreign names. A listed manifest that is not in `manifests` counts as
    /// corrupt, like the names in `damaged`.
    #[must_use]
    pub fn new(
        listed: impl IntoIterator<Item = Listed>,
        mut manifests: BTreeMap<String, Manifest>,
        damaged: &BTreeSet<String>,
    ) -> Self {
        let mut found = Self::default();
        for Listed { name, bytes, stored_ms } in listed {
            found.stored_ms = found.stored_ms.max(stored_ms);
            if index_in("parts", &name).is_some() {
                found.parts.insert(name, bytes);
            } else if let Some(manifest) = manifests.remove(&name) {
                found.manifest_bytes.insert(name.clone(), bytes);
                found.fulls.push(Full { name, manifest, stored_ms, is_usable: false });
            } else if index_in("full", &name).is_some() {
                found.corrupt.insert(name);
            } else if let Some(claim) = Claim::parse(&name) {
                found.claims.insert(name, claim);
            } else if let Some(position) = Note::Fork.position_in(&name) {
                found.fork = Some(position.min(found.fork.unwrap_or(position)));
            } else if let Some(position) = Note::Outdated.position_in(&name) {
                found.outdated.insert(name, position);
            } else {
                found.segments.extend(Segment::parse(&name, bytes));
            }
        }
        for full in &mut found.fulls {
            let add = |sum: u64, part| sum.checked_add(*found.parts.get(part)?);
            full.is_usable =
                full.manifest.parts.iter().try_fold(0, add) == Some(full.manifest.bytes);
        }
        found.fulls.sort_by_key(|full| (full.manifest.index, full.stored_ms));
        found.exclude(damaged);
        found
    }

    /// Stops relying on the objects with these names. A part can belong to several full backups,
    /// because a retry at the same entry uploads the same parts with a new manifest.
    pub(crate) fn exclude(&mut self, damaged: &BTreeSet<String>) {
        for full in &mut self.fulls {
            if full.objects().any(|name| damaged.contains(name)) {
                full.is_usable = false;
                self.corrupt.insert(full.name.clone());
            }
        }
        let segments = self.segments.extract_if(.., |segment| damaged.contains(&segment.name));
        self.corrupt.extend(segments.map(|segment| segment.name));
    }

    /// Forgets objects that were deleted.
    pub(crate) fn remove(&mut self, names: &BTreeSet<String>) {
        self.fulls.retain(|full| !names.contains(&full.name));
        self.segments.retain(|segment| !names.contains(&segment.name));
        self.corrupt.retain(|name| !names.contains(name));
        self.claims.retain(|name, _| !names.contains(name));
        self.outdated.retain(|name, _| !names.contains(name));
        self.parts.retain(|name, _| !names.contains(name));
    }

    /// The full backups that a restore can begin with, oldest first.
    pub fn usable_fulls(&self) -> impl DoubleEndedIterator<Item = &Full> {
        let end = self.fork.unwrap_or(u64::MAX);
        self.fulls.iter().filter(move |full| full.is_usable && full.manifest.index <= end)
    }

    /// The restorable ranges, oldest first. There is a gap between any two.
    #[must_use]
    pub fn spans(&self) -> Vec<Span> {
        let end = self.fork.unwrap_or(u64::MAX);
        let mut segments = self.segments.iter().filter(|segment| segment.last <= end).peekable();
        let mut spans = Vec::<Span>::new();
        for &Full { manifest: Manifest { index, time_ms, .. }, .. } in self.usable_fulls() {
            if let Some(span) = spans.last_mut().filter(|span| index <= span.last) {
                span.to_ms = span.to_ms.max(time_ms);
                continue;
            }
            let mut span = Span { first: index, last: index, from_ms: time_ms, to_ms: time_ms };
            while let Some(segment) = segments.next_if(|it| it.first <= span.last + 1) {
                if segment.last > span.last {
                    span.last = segment.last;
                    span.to_ms = span.to_ms.max(segment.time_ms);
                }
            }
            spans.push(span);
        }
        spans
    }

    /// The segments whose size in `now` differs from the known one.
    pub(crate) fn resized(&self, now: &Self) -> Vec<String> {
        let changed = now.segments.difference(&self.segments).filter(|segment| {
            let [low, high] = [0, u64::MAX].map(|bytes| Segment { bytes, ..(*segment).clone() });
            self.segments.range(low..=high).next().is_some()
        });
        changed.map(|segment| segment.name.clone()).collect()
    }

    /// Whether it has no object that a cluster uploads.
    pub(crate) fn is_empty(&self) -> bool {
        self.newest().is_none()
            && self.parts.is_empty()
            && self.claims.is_empty()
            && self.corrupt.is_empty()
    }

    /// Whether any data is encrypted. The newest objects do not tell: if the archive's volume is
    /// mounted late, it receives clear text until the next check.
    pub(crate) fn is_encrypted(&self) -> bool {
        let segments = self.segments.iter().map(|segment| &segment.name);
        segments.chain(self.parts.keys()).any(|name| name.ends_with(ENCRYPTED))
            || self.fulls.iter().any(|full| full.manifest.is_encrypted())
    }

    /// Why the state after entry `index` may be that of a copy of the cluster, if it may.
    #[must_use]
    pub fn copy_warning(&self, index: u64) -> Option<String> {
        let position = self.outdated.values().filter(|position| **position < index).max()?;
        Some(format!(
            "a second cluster with this ID started from revision {position} and was not archived: \
             if that one is the original, the later points are the data of a copy"
        ))
    }

    /// The index and chain hash of the newest entry, even if a gap or a fork precedes it.
    #[must_use]
    pub fn newest(&self) -> Option<(u64, u64)> {
        let fulls = self.fulls.iter().map(|full| (full.manifest.index, full.manifest.chain));
        self.segments.iter().map(|segment| (segment.last, segment.chain)).chain(fulls).max()
    }

    #[must_use]
    pub fn describe(&self, url: &str) -> BackupsBody {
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
            full: self.usable_fulls().map(full).collect(),
            log_bytes: self.segments.iter().map(|segment| segment.bytes).sum(),
            corrupt: self.corrupt.iter().cloned().collect(),
            fork_revision: self.fork,
            warning: self.copy_warning(u64::MAX),
            ..BackupsBody::default()
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::layout::{Note, name};

    pub(crate) fn full_name(index: u64) -> String {
        name(&format!("full/{index:020}"), b"", ".json")
    }

    pub(crate) fn segment_name(first: u64, last: u64) -> String {
        name(&format!("log/{first:020}-{last:020}-{last}-0"), b"", "")
    }

    pub(crate) fn part_name(index: u64) -> String {
        name(&format!("parts/{index:020}-0"), b"", "")
    }

    /// Entry N was written and stored at time N. The objects in `without` are missing.
    pub(crate) fn example(without: &[String], with: &[String]) -> Inventory {
        let mut objects: Vec<_> = with.iter().map(|name| (name.clone(), 0)).collect();
        let mut manifests = BTreeMap::new();
        for index in [5, 15, 40] {
            let parts = vec![part_name(index)];
            let manifest = Manifest {
                format: crate::layout::COMPACT_FORMAT,
                index,
                chain: 0,
                time_ms: index,
                stamp_ms: 0,
                bytes: 1,
                parts,
                ..Manifest::default()
            };
            manifests.insert(full_name(index), manifest);
            objects.extend([(full_name(index), index), (part_name(index), index)]);
        }
        let segments = [(3, 10), (11, 20), (12, 14), (13, 25), (27, 30), (38, 50)];
        objects.extend(segments.map(|(first, last)| (segment_name(first, last), last)));
        objects.retain(|(name, _)| !without.contains(name));
        let listed =
            objects.into_iter().map(|(name, stored_ms)| Listed { name, bytes: 1, stored_ms });
        Inventory::new(listed, manifests, &BTreeSet::new())
    }

    pub(crate) fn points(inventory: &Inventory) -> BTreeSet<u64> {
        inventory.spans().iter().flat_map(|span| span.first..=span.last).collect()
    }

    #[test]
    fn overlaps_join_and_a_gap_lasts_until_the_next_full_backup() {
        assert_eq!(points(&example(&[], &[])), (5..=25).chain(40..=50).collect());
    }

    #[test]
    fn a_full_backup_without_its_parts_restores_nothing() {
        assert_eq!(points(&example(&[part_name(5), part_name(40)], &[])), (15..=25).collect());
    }

    #[test]
    fn a_damaged_part_excludes_every_full_backup_that_has_it() {
        let mut inventory = example(&[], &[]);
        let retried = name(&format!("full/{:020}", 40), b"retried", ".json");
        inventory.fulls.push(Full { name: retried.clone(), ..inventory.fulls[2].clone() });

        inventory.exclude(&[full_name(40)].into());
        assert_eq!(points(&inventory), (5..=25).chain(40..=50).collect());

        inventory.exclude(&[part_name(40)].into());
        assert_eq!(points(&inventory), (5..=25).collect());
        assert_eq!(inventory.corrupt, BTreeSet::from([full_name(40), retried]));
    }

    #[test]
    fn newer_clear_text_does_not_hide_encrypted_objects() {
        let mut inventory = example(&[], &[]);
        assert!(!inventory.is_encrypted());
        inventory.fulls[0].manifest.parts[0] += ENCRYPTED;
        assert!(inventory.is_encrypted());
        for name in [part_name(1), segment_name(1, 2)] {
            assert!(example(&[], &[name + ENCRYPTED]).is_encrypted());
        }
    }

    #[test]
    fn nothing_after_a_fork_is_restorable() {
        let notes = [Note::Fork.encode(30).0, Note::Fork.encode(20).0];
        assert_eq!(points(&example(&[], &notes)), (5..=20).collect());
    }
}
