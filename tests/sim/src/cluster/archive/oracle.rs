//! What a destination really contains, and which points that can restore. The oracle looks at the
//! objects' contents and at the committed log, never at their names.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use store::log::frame::Frames;

use super::history::History;

/// The model of a full backup's part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) index: u64,
    pub(super) chain: u64,
    pub(super) number: u64,
    pub(super) count: u64,
}

impl Part {
    pub(super) fn encode(self) -> Vec<u8> {
        serde_json::to_vec(&[self.index, self.chain, self.number, self.count]).expect("plain data")
    }
}

#[derive(Clone, Debug)]
pub(super) enum Content {
    Segment { first: u64, last: u64, chain: u64 },
    Part(Part),
    Manifest { index: u64, chain: u64, parts: Vec<String> },
    Note { last_shared: u64 },
    Claim,
}

impl Content {
    pub(super) fn parse(plain: &[u8]) -> Self {
        if let Ok([index, chain, number, count]) = serde_json::from_slice::<[u64; 4]>(plain) {
            return Self::Part(Part { index, chain, number, count });
        }
        if let Ok(json) = serde_json::from_slice::<serde_json::Value>(plain) {
            return if let Some((index, chain)) = json["index"].as_u64().zip(json["chain"].as_u64())
            {
                let parts = serde_json::from_value(json["parts"].clone()).expect("names");
                Self::Manifest { index, chain, parts }
            } else if let Some(last_shared) = json["last_shared_revision"].as_u64() {
                Self::Note { last_shared }
            } else {
                Self::Claim
            };
        }
        let frames: Vec<_> = Frames::new(plain).map(|it| it.expect("a valid frame")).collect();
        let last = frames.last().expect("a segment has entries");
        Self::Segment { first: frames[0].id.index.0, last: last.id.index.0, chain: last.chain }
    }

    /// The points that it contributes to a restore, and the chain hash of the last one.
    pub(super) fn extent(&self) -> Option<(RangeInclusive<u64>, u64)> {
        match *self {
            Self::Segment { first, last, chain } => Some((first..=last, chain)),
            Self::Part(Part { index, chain, .. }) | Self::Manifest { index, chain, .. } => {
                Some((index..=index, chain))
            }
            Self::Note { .. } | Self::Claim => None,
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Object {
    pub(super) bytes: Bytes,
    pub(super) content: Content,
    pub(super) stored_us: u64,
    /// When its writer got the response.
    pub(super) acknowledged_us: Option<u64>,
    /// When it was lost or deleted. It stays here, because a status may still rely on it.
    pub(super) removed_us: Option<u64>,
    pub(super) corrupted_us: Option<u64>,
    /// When a cluster with a record first reported it, or its full backup, as corrupt.
    pub(super) reported_us: Option<u64>,
}

impl Object {
    pub(super) fn exists(&self) -> bool {
        self.removed_us.is_none()
    }

    pub(super) fn is_intact(&self) -> bool {
        self.exists() && self.corrupted_us.is_none()
    }
}

/// What one URL contains on one volume.
#[derive(Debug, Default)]
pub(super) struct Volume {
    /// Its directory exists.
    pub(super) is_created: bool,
    pub(super) objects: BTreeMap<String, Object>,
}

impl Volume {
    pub(super) fn existing(&self) -> impl Iterator<Item = (&String, &Object)> {
        self.objects.iter().filter(|(_, object)| object.exists())
    }

    pub(super) fn remove(&mut self, name: &str, now_us: u64) {
        if let Some(object) = self.objects.get_mut(name) {
            object.removed_us.get_or_insert(now_us);
        }
    }

    /// The position of the lowest note of a fork.
    pub(super) fn note(&self) -> Option<u64> {
        let notes = self.existing().filter_map(|(_, object)| match object.content {
            Content::Note { last_shared } => Some(last_shared),
            _ => None,
        });
        notes.min()
    }
}

/// Log indexes, as sorted ranges with gaps between them.
#[derive(Debug, Default)]
pub(super) struct Points(pub(super) Vec<RangeInclusive<u64>>);

impl Points {
    /// The points of `history` that these objects can restore.
    pub(super) fn of<'a>(
        objects: impl IntoIterator<Item = (&'a String, &'a Object)>,
        history: &History,
    ) -> Self {
        let mut parts = BTreeMap::new();
        let mut manifests = Vec::new();
        let mut segments = Vec::new();
        for (name, object) in objects {
            match &object.content {
                Content::Part(part) => drop(parts.insert(name, *part)),
                Content::Manifest { index, chain, parts } if history.has(*index, *chain) => {
                    manifests.push((*index, *chain, parts));
                }
                Content::Segment { first, last, chain } if history.has(*last, *chain) => {
                    segments.push((*first, *last));
                }
                _ => {}
            }
        }
        manifests.sort_unstable();
        segments.sort_unstable();
        let mut points = Self::default();
        for (index, chain, names) in manifests {
            let count = names.len() as u64;
            let is_there =
                |(number, name)| parts.get(name) == Some(&Part { index, chain, number, count });
            if count > 0 && (0..).zip(names).all(is_there) && !points.contains(index..=index) {
                let replay = |at: u64, &(first, last): &(u64, u64)| {
                    if first <= at + 1 { at.max(last) } else { at }
                };
                let last = segments.iter().fold(index, replay);
                let adjacent = points.0.pop_if(|range| range.end() + 1 == index);
                points.0.push(adjacent.map_or(index, |range| *range.start())..=last);
            }
        }
        points
    }

    pub(super) fn contains(&self, wanted: RangeInclusive<u64>) -> bool {
        let covers =
            |it: &RangeInclusive<u64>| it.contains(wanted.start()) && it.contains(wanted.end());
        wanted.is_empty() || self.0.iter().any(covers)
    }
}
