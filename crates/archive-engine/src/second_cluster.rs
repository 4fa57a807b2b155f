//! Finds a second cluster by its archive. Both sides of a partition often reach the archive, although
//! they cannot reach each other.
//!
//! An idle cluster uploads nothing, so silence proves nothing. And an archive may be a copy, so it
//! never stops a running cluster.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::lineage::Summary;

const WINDOW_MAX_MS: u64 = 30_000;

/// How long a recovery watches the archive at a time, given `backup.interval`.
#[must_use]
pub fn window_ms(interval_ms: u64) -> u64 {
    interval_ms.saturating_mul(3).min(WINDOW_MAX_MS)
}

/// What a recovery has seen in the archive of the cluster that it is about to replace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Growth {
    None,
    /// A last upload has arrived, which the recovery must include.
    Stopped,
    /// The cluster is running, or the archive is still being copied.
    Continues,
}

/// `ends` has the archive's last entry at the start, and after each window. `None` asks for another
/// window.
#[must_use]
pub fn growth(ends: &[u64]) -> Option<Growth> {
    match *ends {
        [first, second] if second <= first => Some(Growth::None),
        [] | [_] | [_, _] => None,
        [.., second, third] if third <= second => Some(Growth::Stopped),
        [..] => Some(Growth::Continues),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relationship {
    Successor,
    /// Another recovery of the same predecessor.
    Sibling,
    /// It has writes from after the recovery.
    Predecessor,
}

/// A cluster that clients may take for this one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConflictingCluster {
    pub cluster: String,
    pub relationship: Relationship,
    last: u64,
    written_ms: u64,
}

impl ConflictingCluster {
    /// Of `own`, only the ID and the predecessors matter.
    #[must_use]
    pub fn of(own: &Summary, other: &Summary) -> Option<Self> {
        let predecessor = own.predecessors.iter().find(|it| it.cluster == other.cluster);
        let relationship = if let Some(known) = predecessor {
            // A survivor's uncommitted entries can reach beyond the predecessor's later writes.
            let has_written = other.written_ms > known.replaced_ms? || other.last > known.index;
            has_written.then_some(Relationship::Predecessor)?
        } else if other.replaces(&own.cluster) {
            Relationship::Successor
        } else {
            let mut replaced = own.predecessors.iter().filter(|it| it.replaced_ms.is_some());
            let is_sibling = replaced.any(|it| other.replaces(&it.cluster));
            (is_sibling && other.cluster != own.cluster).then_some(Relationship::Sibling)?
        };
        let Summary { cluster, last, written_ms, .. } = other;
        Some(Self { cluster: cluster.clone(), relationship, last: *last, written_ms: *written_ms })
    }

    /// The conflicting clusters among `others`. Of an archive and its replicas, the newest counts.
    pub fn among<'a>(own: &Summary, others: impl Iterator<Item = &'a Summary>) -> Vec<Self> {
        let mut found: Vec<_> = others.filter_map(|other| Self::of(own, other)).collect();
        found.sort_by(|a, b| (&a.cluster, b.last).cmp(&(&b.cluster, a.last)));
        found.dedup_by(|a, b| a.cluster == b.cluster);
        found
    }
}

impl std::fmt::Display for ConflictingCluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let what = match self.relationship {
            Relationship::Successor => "has replaced this one",
            Relationship::Sibling => "was recovered from the same cluster as this one",
            Relationship::Predecessor => {
                "has archived log entries that this cluster, its successor, lacks"
            }
        };
        write!(f, "cluster {} {what}", self.cluster)
    }
}

/// The clusters that incidents have named, by ID. The cluster stores them with its events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct ReportedClusters(BTreeMap<String, Reported>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
struct Reported {
    /// The cluster's last archived entry at the time of the incident.
    last: u64,
    acknowledged_ms: Option<u64>,
}

impl ReportedClusters {
    /// An unreadable row counts as empty, so that its clusters are reported again.
    #[must_use]
    pub fn decode(row: Option<&[u8]>) -> Self {
        row.and_then(|row| serde_json::from_slice(row).ok()).unwrap_or_default()
    }

    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("plain data")
    }

    /// Returns whether there is a new incident: a cluster is unknown, or has written since it was
    /// acknowledged.
    pub fn add(&mut self, clusters: &[ConflictingCluster]) -> bool {
        let mut is_incident = false;
        for &ConflictingCluster { ref cluster, last, written_ms, .. } in clusters {
            // The stamp excuses writes that were listed late, and the index a clock that is ahead.
            let has_written = |known: &Reported| {
                last > known.last && known.acknowledged_ms.is_some_and(|at| written_ms > at)
            };
            if self.0.get(cluster).is_none_or(has_written) {
                self.0.insert(cluster.clone(), Reported { last, acknowledged_ms: None });
                is_incident = true;
            }
        }
        is_incident
    }

    pub fn acknowledge(&mut self, wall_ms: u64) {
        for reported in self.0.values_mut() {
            reported.acknowledged_ms.get_or_insert(wall_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::Predecessor;

    /// Each letter is a cluster, followed by its predecessors. Capitals were replaced at time 100, and
    /// the others copied. All end at entry 10.
    fn archive(line: &str) -> Summary {
        let predecessor = |letter: char| Predecessor {
            cluster: letter.to_ascii_lowercase().into(),
            index: 10,
            kept: None,
            replaced_ms: letter.is_uppercase().then_some(100),
        };
        let predecessors = line.chars().skip(1).map(predecessor).collect();
        Summary { cluster: line[..1].into(), last: 10, predecessors, ..Summary::default() }
    }

    #[test]
    fn only_recoveries_create_conflicting_clusters() {
        for (own, other, last, written_ms, expected) in [
            ("a", "bA", 10, 0, Some(Relationship::Successor)),
            ("a", "cBA", 10, 0, Some(Relationship::Successor)),
            ("a", "cBa", 10, 0, None),
            ("dBA", "cA", 10, 0, Some(Relationship::Sibling)),
            ("bA", "bA", 10, 0, None),
            ("bA", "ca", 10, 0, None),
            ("ba", "cA", 10, 0, None),
            ("cBA", "bA", 10, 100, None),
            ("bA", "a", 11, 100, Some(Relationship::Predecessor)),
            ("bA", "a", 9, 101, Some(Relationship::Predecessor)),
            ("ba", "a", 11, 101, None),
        ] {
            let found = ConflictingCluster::of(
                &archive(own),
                &Summary { last, written_ms, ..archive(other) },
            );
            assert_eq!(
                found.map(|it| it.relationship),
                expected,
                "{own} {other} {last} {written_ms}"
            );
        }
    }

    #[test]
    fn an_outdated_replica_does_not_hide_its_original() {
        let copies = [11, 13, 12].map(|last| Summary { last, ..archive("a") });
        let found = ConflictingCluster::among(&archive("bA"), copies.iter());
        assert_eq!(found.iter().map(|it| it.last).collect::<Vec<_>>(), [13]);
    }

    #[test]
    fn only_a_later_write_reopens_an_acknowledged_incident() {
        let found = |last, written_ms| {
            [ConflictingCluster {
                cluster: "b".into(),
                relationship: Relationship::Sibling,
                last,
                written_ms,
            }]
        };
        let mut reported = ReportedClusters::default();
        assert!(reported.add(&found(10, 100)));
        assert!(!reported.add(&found(20, 200)));
        reported.acknowledge(300);
        assert!(!reported.add(&found(30, 300)));
        assert!(reported.add(&found(31, 9000)));
        reported.acknowledge(400);
        assert!(!reported.add(&found(31, 9000)));
    }
}
