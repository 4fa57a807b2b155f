//! What a cluster stores about its archive, so that no leader depends on its own memory or files.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::fault::Fault;
use crate::layout::{Claim, Segment, index_in};
use crate::target::Target;
use state::{Table, View};

/// How many claims and damaged objects a record lists.
const CLAIMS_MAX: usize = 64;
const DAMAGED_MAX: usize = 256;

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Record {
    /// Its URL is empty after backups were disabled.
    pub target: Target,
    /// The newest full backup.
    pub full: Option<RecordedFull>,
    /// The ranges that were restorable when that backup was recorded. A new leader compares its first
    /// listing with them.
    pub(crate) ranges: Vec<(u64, u64)>,
    /// `backup.retention` at that time.
    pub(crate) retention_ms: u64,
    /// An operator wants a full backup of a later entry than this one.
    pub requested_after: Option<u64>,
    pub(crate) halt: Option<Halt>,
    /// Manifests, parts and segments that failed verification.
    pub(crate) damaged: BTreeSet<String>,
    /// Stands for the damage that did not fit in `damaged`: no earlier point counts as restorable.
    pub(crate) intact_from: u64,
    /// An event has reported a loss since the newest full backup. Later checks and leaders find the
    /// same loss again.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_loss_reported: bool,
    /// `target` comes from a predecessor, whose archive is at the URL if that is not empty.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_inherited: bool,
    /// The predecessor's URL if a recovery has chosen another, until an operator confirms that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous_url: Option<String>,
    /// The IDs of the newest claims. They outlast a change of the URL, which may be undone.
    claims: Vec<u64>,
    /// How many claims the cluster has committed.
    claim_count: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct RecordedFull {
    pub name: String,
    pub index: u64,
    /// The keys that it is encrypted to.
    pub recipients: String,
}

/// Why the cluster no longer writes to its archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Halt {
    /// The archive had already continued without this cluster.
    Outdated,
    /// Another cluster wrote to it too, after this entry.
    Fork(u64),
}

impl Halt {
    pub(crate) fn explain(self) -> String {
        match self {
            Self::Outdated => {
                "the archive has entries that this cluster lacks, so this cluster is a \
                 copy, or its disks were rolled back: restore from the archive, or run \
                 `mmapctl backups enable` with a new URL"
                    .into()
            }
            Self::Fork(position) => format!(
                "the archive forks after revision {position}, because a copy of this cluster wrote \
                 to it too: stop the copy, then run `mmapctl backups enable` with a new URL"
            ),
        }
    }
}

impl Record {
    /// The name of its row in `Table::Archive`.
    pub const ROW: &[u8] = state::backup::RECORD;

    /// The first record of a restored or recovered cluster.
    #[must_use]
    pub fn inherited(target: Target, previous_url: Option<String>) -> Self {
        Self { target, is_inherited: true, previous_url, ..Self::default() }
    }

    /// The record that a state has, or an empty one.
    pub fn of(view: &View) -> Result<Self, Fault> {
        let row = view.catalog_row(Table::Archive, Self::ROW).map_err(Fault::unavailable)?;
        row.map_or_else(|| Ok(Self::default()), Self::decode)
    }

    pub fn decode(row: &[u8]) -> Result<Self, Fault> {
        serde_json::from_slice(row)
            .map_err(|why| Fault::Config(format!("the archive's record is unreadable: {why}")))
    }

    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("plain data")
    }

    /// The record for `target`. What is known about another URL does not apply to it.
    pub(crate) fn moved_to(&self, target: &Target) -> Self {
        if self.target.url == target.url {
            return Self { target: target.clone(), ..self.clone() };
        }
        Self {
            target: target.clone(),
            requested_after: self.requested_after,
            claims: self.claims.clone(),
            claim_count: self.claim_count,
            ..Self::default()
        }
    }

    /// Returns the new claim's sequence number.
    pub(crate) fn add_claim(&mut self, id: u64) -> u64 {
        self.claims.push(id);
        self.claims.drain(..self.claims.len().saturating_sub(CLAIMS_MAX));
        self.claim_count += 1;
        self.claim_count - 1
    }

    /// Whether another cluster made this claim. The record must be newer than the listing.
    pub(crate) fn is_foreign(&self, claim: &Claim) -> bool {
        let forgotten = self.claim_count.saturating_sub(self.claims.len() as u64);
        claim.sequence >= forgotten && !self.claims.contains(&claim.id)
    }

    pub(crate) fn add_damage(&mut self, name: &str) {
        // The first full backup that a restore can use without the object.
        let unaffected = |name: &str| match Segment::parse(name, 0) {
            Some(segment) => segment.last,
            None => index_in("full", name).or(index_in("parts", name)).map_or(0, |it| it + 1),
        };
        self.damaged.insert(name.to_owned());
        if self.damaged.len() > DAMAGED_MAX
            && let Some(oldest) = self.damaged.iter().min_by_key(|name| unaffected(name)).cloned()
        {
            self.intact_from = self.intact_from.max(unaffected(&oldest));
            self.damaged.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inventory::tests::{part_name, segment_name};

    #[test]
    fn a_claim_that_was_forgotten_is_not_foreign() {
        let mut record = Record::default();
        let claim = |sequence, id| Claim { position: 0, sequence, id };
        let own: Vec<_> = (0..100).map(|id| claim(record.add_claim(id), id)).collect();
        let record = record.moved_to(&Target { url: "elsewhere".into(), ..Target::default() });
        assert!(!own.iter().any(|claim| record.is_foreign(claim)));
        assert!(record.is_foreign(&claim(99, 1000)) && record.is_foreign(&claim(100, 1000)));
    }

    #[test]
    fn damage_beyond_the_limit_gives_up_the_oldest_points() {
        let mut record = Record::default();
        for first in (1..=300).rev() {
            record.add_damage(&segment_name(first * 10, first * 10 + 9));
        }
        assert_eq!((record.damaged.len(), record.intact_from), (DAMAGED_MAX, 449));
        assert_eq!(Record::decode(&record.encode()), Ok(record));
    }

    #[test]
    fn a_damaged_part_beyond_the_limit_gives_up_its_full_backup() {
        let mut record = Record::default();
        for index in 1..=300 {
            record.add_damage(&part_name(index));
        }
        assert_eq!((record.damaged.len(), record.intact_from), (DAMAGED_MAX, 45));
    }
}
