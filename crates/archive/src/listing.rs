//! What a restore knows about an archive from the names and times of its objects alone.

use std::collections::{BTreeMap, BTreeSet};

use crate::clocks::{NEVER, Taken, Upload, is_ahead};
use crate::replay::Target;
use crate::witness_records::Recorded;
use archive_engine::inventory::{Full, Inventory, Listed};
use archive_engine::layout::{Segment, index_in};
use state::is_stamped_after;

#[derive(Clone, Debug)]
pub(crate) struct Listing {
    /// Sorted by name.
    pub(crate) objects: Vec<Listed>,
    /// It has no manifests.
    pub(crate) inventory: Inventory,
    /// The segments among them that are within a witness's records, by name.
    pub(crate) recorded: BTreeMap<String, Recorded>,
    /// The ID of the witness with the latest record, once the records are read.
    pub(crate) latest_witness: Option<u64>,
}

impl Listing {
    pub(crate) fn new(objects: Vec<Listed>) -> Self {
        let inventory = Inventory::new(objects.iter().cloned(), BTreeMap::new(), &BTreeSet::new());
        Self { objects, inventory, recorded: BTreeMap::new(), latest_witness: None }
    }

    /// Whether the destination's clock is behind the leader's at a full backup, and behind every
    /// stamp in the log. Then it is the only clock that disagrees.
    pub(crate) fn is_clock_slow(&self, full: &Full) -> bool {
        let is_early = |it: &Segment| is_ahead(it.time_ms, self.stored_ms(&it.name));
        is_ahead(full.manifest.time_ms, full.stored_ms)
            && self.inventory.segments.iter().filter(|it| it.time_ms != 0).all(is_early)
    }

    pub(crate) fn find(&self, name: &str) -> Option<&Listed> {
        self.objects.get(self.objects.binary_search_by(|it| it.name.as_str().cmp(name)).ok()?)
    }

    /// An object that is not listed may have any size.
    pub(crate) fn bytes(&self, name: &str) -> u64 {
        self.find(name).map_or(u64::MAX, |it| it.bytes)
    }

    /// The name and size of the object to request for a segment. `None` if it is in memory.
    pub(crate) fn object_of<'s>(&'s self, segment: &'s Segment) -> Option<(&'s str, u64)> {
        match self.recorded.get(&segment.name) {
            Some(recorded) => recorded.object(),
            None => Some((&segment.name, segment.bytes)),
        }
    }

    fn stored_ms(&self, name: &str) -> u64 {
        match self.find(name) {
            // S3 rounds down to a second.
            Some(it) if it.stored_ms % 1000 == 0 => it.stored_ms.saturating_add(999),
            Some(it) => it.stored_ms,
            None => NEVER,
        }
    }

    /// The manifests with their log indexes, newest first.
    pub(crate) fn manifests(&self) -> Vec<(u64, &Listed)> {
        let indexed = self.objects.iter().filter_map(|it| Some((index_in("full", &it.name)?, it)));
        let mut all: Vec<_> = indexed.collect();
        all.sort_by_key(|(index, it)| std::cmp::Reverse((*index, it.stored_ms)));
        all
    }

    /// The newest entry in any object; `None` if there is neither log nor a full backup.
    pub(crate) fn newest(&self) -> Option<u64> {
        let full = self.manifests().first().map(|(index, _)| *index);
        self.inventory.newest().map(|(index, _)| index).max(full)
    }

    /// An entry that is probably past `target`, and at most one segment past it.
    pub(crate) fn horizon(&self, target: Target) -> u64 {
        match target {
            Target::Latest => u64::MAX,
            Target::Revision(index) => index.saturating_add(1),
            Target::Time(at) => {
                let stamped = self.inventory.segments.iter().filter(|it| it.time_ms != 0);
                let is_later = |it: &&Segment| {
                    is_stamped_after(it.time_ms, at) && self.stored_ms(&it.name) > at
                };
                stamped.rev().take_while(is_later).last().map_or(u64::MAX, |it| it.last)
            }
        }
    }

    /// About how many bytes of log a replay reads from the entry `index` to `target`.
    pub(crate) fn log_bytes(&self, index: u64, target: Target) -> u64 {
        let horizon = self.horizon(target);
        let is_needed = |it: &&Segment| it.last > index && it.first <= horizon;
        let needed = self.inventory.segments.iter().filter(is_needed);
        needed.map(|it| it.bytes).fold(0, u64::saturating_add)
    }

    pub(crate) fn taken(&self, full: &Full) -> Taken {
        let Full { name, manifest, .. } = full;
        let included = self.inventory.segments.iter().filter(|it| it.last <= manifest.index);
        let newest = || included.map(|it| it.time_ms).max().unwrap_or(0);
        Taken {
            began_ms: manifest.time_ms,
            stored_ms: if self.is_clock_slow(full) { NEVER } else { self.stored_ms(name) },
            stamp_ms: if manifest.stamp_ms == 0 { newest() } else { manifest.stamp_ms },
        }
    }

    /// The segments with entries after a full backup, in the order of a replay.
    pub(crate) fn log_after(&self, full: &Full) -> Vec<(&Segment, Upload)> {
        let index = full.manifest.index;
        let is_clock_slow = self.is_clock_slow(full);
        let mut earliest_later_stored_ms = NEVER;
        let mut earliest_later_stamp_ms = NEVER;
        let mut log = Vec::new();
        for segment in self.inventory.segments.iter().rev().filter(|it| it.last > index) {
            let stored_ms = if is_clock_slow { NEVER } else { self.stored_ms(&segment.name) };
            let upload = Upload { stored_ms, earliest_later_stored_ms, earliest_later_stamp_ms };
            log.push((segment, upload));
            earliest_later_stored_ms = earliest_later_stored_ms.min(stored_ms);
            if segment.time_ms != 0 {
                earliest_later_stamp_ms = earliest_later_stamp_ms.min(segment.time_ms);
            }
        }
        log.reverse();
        log
    }
}
