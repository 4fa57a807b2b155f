//! What is left of a lost cluster, and which of its entries a recovery can reach.

use std::ops::RangeInclusive;

use archive::Target;
use raft::types::ClusterId;

/// The time between two entries. All clocks agree.
pub(crate) const TICK_MS: u64 = 100;
/// When a cluster with a predecessor began. Its revisions begin at that time in microseconds.
const SUCCESSION_MS: u64 = 1_700_000_000_000;
pub(crate) const SUCCESSOR_BASE: u64 = SUCCESSION_MS * 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Object {
    Intact,
    Deleted,
    Corrupt,
    Truncated,
}

#[derive(Clone, Debug)]
pub(crate) struct Full {
    pub(crate) index: u64,
    pub(crate) manifest: Object,
    pub(crate) part: Object,
}

/// The files of a node that outlasted its cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Survivor {
    /// The log begins after this entry.
    pub(crate) compacted: u64,
    pub(crate) checkpoint: u64,
    pub(crate) committed: u64,
    /// Later entries differ from the cluster's. If they are committed, a copy of the cluster has run.
    pub(crate) shared: u64,
    pub(crate) last: u64,
    pub(crate) has_log: bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Cluster {
    /// The log begins after this index.
    pub(crate) base: u64,
    pub(crate) last: u64,
    /// The entries with which a new leader began. The first entry sets the feature version, and each
    /// of the others writes a key of its own.
    pub(crate) elections: Vec<u64>,
    /// Before feature version 7, a full backup has pages and includes the history.
    pub(crate) is_old: bool,
    pub(crate) fulls: Vec<Full>,
    pub(crate) segments: Vec<(RangeInclusive<u64>, Object)>,
    pub(crate) survivor: Option<Survivor>,
    pub(crate) predecessor: Option<Box<Self>>,
}

impl Cluster {
    pub(crate) fn id(&self) -> ClusterId {
        ClusterId(if self.base == 0 { 0xa } else { 0xb })
    }

    pub(crate) fn time_ms(&self, index: u64) -> u64 {
        let began_ms = if self.base == 0 { SUCCESSION_MS - 60_000 } else { SUCCESSION_MS };
        began_ms + (index - self.base) * TICK_MS
    }

    pub(crate) fn is_write(&self, index: u64) -> bool {
        index > self.base + 1 && !self.elections.contains(&index)
    }

    /// The time of the last write up to this entry; 0 if there is none.
    pub(crate) fn changed_ms(&self, index: u64) -> u64 {
        (self.base..=index).rfind(|it| self.is_write(*it)).map_or(0, |it| self.time_ms(it))
    }

    /// The first write after this entry, which the cluster may not have reached.
    pub(crate) fn next_write(&self, index: u64) -> u64 {
        (index + 1..).find(|it| self.is_write(*it)).unwrap()
    }

    /// The last entry that `target` includes. `None` if it is from before this cluster began.
    pub(crate) fn index_of(&self, target: Target) -> Option<u64> {
        match target {
            Target::Latest => Some(u64::MAX),
            Target::Revision(index) => (index > self.base).then_some(index),
            Target::Time(at) => {
                at.checked_sub(self.time_ms(self.base)).map(|ms| self.base + ms / TICK_MS)
            }
        }
    }

    /// The last entry in the name of a manifest or a segment.
    pub(crate) fn archive_end(&self) -> Option<u64> {
        let fulls = self.fulls.iter().map(|it| (it.index, it.manifest));
        let objects = self.segments.iter().map(|(range, it)| (*range.end(), *it)).chain(fulls);
        objects.filter(|(_, it)| *it != Object::Deleted).map(|(index, _)| index).max()
    }

    /// Whether an object is listed, but cannot be read.
    pub(crate) fn has_corruption(&self) -> bool {
        let fulls = self.fulls.iter().flat_map(|it| [it.manifest, it.part]);
        let mut objects = self.segments.iter().map(|(_, it)| *it).chain(fulls);
        objects.any(|it| matches!(it, Object::Corrupt | Object::Truncated))
    }

    pub(crate) fn has_manifest(&self) -> bool {
        self.fulls.iter().any(|it| it.manifest == Object::Intact)
    }

    /// The full backups that look intact until they are read.
    pub(crate) fn complete_fulls(&self) -> impl Iterator<Item = u64> {
        let is_complete = |it: &&Full| {
            it.manifest == Object::Intact && matches!(it.part, Object::Intact | Object::Corrupt)
        };
        self.fulls.iter().filter(is_complete).map(|it| it.index)
    }

    pub(crate) fn intact_fulls(&self) -> impl Iterator<Item = u64> {
        let is_intact = |it: &&Full| it.manifest == Object::Intact && it.part == Object::Intact;
        self.fulls.iter().filter(is_intact).map(|it| it.index)
    }

    fn is_archived(&self, index: u64) -> bool {
        self.segments.iter().any(|(range, it)| *it == Object::Intact && range.contains(&index))
    }

    /// Whether the archive shows this entry's chain hash: in a name, a manifest, the entry itself or
    /// the next one.
    fn shows_chain(&self, index: u64) -> bool {
        self.segments.iter().any(|(range, it)| *it != Object::Deleted && *range.end() == index)
            || self.fulls.iter().any(|it| it.manifest == Object::Intact && it.index == index)
            || self.is_archived(index)
            || self.is_archived(index + 1)
    }

    /// The survivor's first entry that the archive proves to differ from the cluster's.
    fn first_refuted(&self) -> Option<u64> {
        let Survivor { compacted, shared, last, .. } = self.survivor?;
        (compacted.max(shared + 1)..=last).find(|it| self.shows_chain(*it))
    }

    /// Whether the archive contradicts an entry that the survivor knows to be committed.
    pub(crate) fn has_fork(&self) -> bool {
        self.survivor.zip(self.first_refuted()).is_some_and(|(it, index)| index <= it.committed)
    }

    /// The survivor's last entry that may have been acknowledged. `None` after a fork.
    pub(crate) fn kept(&self) -> Option<u64> {
        let last = self.survivor.filter(|_| !self.has_fork())?.last;
        Some(self.first_refuted().map_or(last, |it| it - 1))
    }

    /// Whether the survivor's log supplies this entry. It only fills gaps within the archive.
    fn is_in_survivor_log(&self, index: u64) -> bool {
        self.survivor.zip(self.kept()).is_some_and(|(it, kept)| {
            it.compacted < index && index <= kept && Some(index) <= self.archive_end()
        })
    }

    /// The last entry that is common to the state at `index` and the cluster's log.
    pub(crate) fn shared_at(&self, index: u64) -> u64 {
        let is_source = |it: &Survivor| it.compacted <= index && Some(index) <= self.kept();
        self.survivor.filter(is_source).map_or(index, |it| it.shared)
    }

    /// The points that each intact full backup reaches without the survivor.
    pub(crate) fn archived_ranges(&self) -> impl Iterator<Item = RangeInclusive<u64>> {
        self.intact_fulls().map(|first| reach(first, |it| self.is_archived(it)))
    }

    /// The points that each intact state reaches with all intact entries.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = RangeInclusive<u64>> {
        let has_entry = |index| self.is_archived(index) || self.is_in_survivor_log(index);
        self.intact_fulls().chain(self.kept()).map(move |first| reach(first, has_entry))
    }

    /// The last point up to `index` that can be recovered.
    pub(crate) fn last_reachable(&self, index: u64) -> Option<u64> {
        self.ranges().filter(|it| *it.start() <= index).map(|it| index.min(*it.end())).max()
    }
}

fn reach(first: u64, has_entry: impl Fn(u64) -> bool) -> RangeInclusive<u64> {
    first..=(first..).find(|index| !has_entry(index + 1)).unwrap()
}
