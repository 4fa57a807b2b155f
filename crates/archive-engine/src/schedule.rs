//! Decides what the leader does next: when to check, what a check has found, and what to upload or
//! read back.

use std::ops::Bound;

use crate::inventory::{Full, Inventory};
use crate::layout::{COMPACT_FORMAT, Segment};
use crate::record::Record;
use crate::retention;

/// Durations in milliseconds, and a threshold.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// `backup.interval`
    pub interval: u64,
    /// `backup.full_interval`
    pub full_interval: u64,
    /// `backup.retention`
    pub retention: u64,
    /// `backup.verify_interval`
    pub verify_interval: u64,
    /// How long a process prunes nothing after its first claim, in which time a copy is noticed.
    pub prune_hold: u64,
    /// Up to this many segments, each check lists all of them.
    pub listed_segments: usize,
}

/// Leaves time for the check itself, so that a loss is reported within a minute.
const CHECK_MAX: u64 = 45_000;
const ROUND_MAX: u64 = 1000;
const RETRY_MAX: u64 = 300_000;
/// A large archive is listed completely at every so many checks.
const CHECKS_PER_LISTING: u64 = 20;
/// Reading the older objects takes this many times `verify_interval`.
const INTERVALS_PER_PASS: u64 = 4;

impl Timing {
    pub const PRUNE_HOLD: u64 = 600_000;
    /// S3 lists 1000 objects per request.
    pub const LISTED_SEGMENTS: usize = 5000;

    /// The pause between two rounds of the [`crate::Maintainer`].
    #[must_use]
    pub fn round(&self) -> u64 {
        self.interval.min(ROUND_MAX)
    }

    /// The time between two checks of the archive.
    #[must_use]
    pub fn check(&self) -> u64 {
        self.interval.saturating_mul(10).min(CHECK_MAX)
    }

    /// How long the alarm lasts after a loss, even if a new full backup has replaced the objects.
    pub(crate) fn loss_alarm(&self) -> u64 {
        2 * self.check()
    }

    /// A retry may pin a checkpoint and upload a lot, so retries slow down as an outage lasts.
    pub(crate) fn retry(&self, failing_for: u64) -> u64 {
        (failing_for / 4).clamp(self.round(), RETRY_MAX)
    }

    /// The time between reading two older objects.
    pub(crate) fn older_gap(&self, inventory: &Inventory) -> u64 {
        let objects = inventory.fulls.len() + inventory.segments.len();
        self.verify_interval.saturating_mul(INTERVALS_PER_PASS) / objects.max(1) as u64
    }

    #[cfg(test)]
    pub(crate) fn example() -> Self {
        Self {
            interval: 3,
            full_interval: 100,
            retention: 700,
            verify_interval: 25,
            prune_hold: 0,
            listed_segments: 2,
        }
    }
}

/// The first segment that the next check lists. `None` lists the whole archive.
pub(crate) fn first_listed<'a>(
    inventory: &'a Inventory,
    timing: &Timing,
    since_whole_listing: u64,
) -> Option<&'a Segment> {
    let is_large = inventory.segments.len() > timing.listed_segments;
    if !is_large || since_whole_listing >= CHECKS_PER_LISTING * timing.check() {
        return None;
    }
    let newest = inventory.usable_fulls().next_back()?.manifest.index;
    inventory.segments.iter().find(|segment| segment.last >= newest)
}

/// What an inventory could restore from entry `retained` on.
#[derive(Debug, Default)]
pub(crate) struct Coverage {
    ranges: Vec<(u64, u64)>,
    fulls: Vec<String>,
}

impl Coverage {
    pub(crate) fn of(inventory: &Inventory, retained: u64) -> Self {
        let spans = inventory.spans().into_iter().filter(|span| span.last >= retained);
        let fulls = inventory.usable_fulls().filter(|full| full.manifest.index >= retained);
        Self {
            ranges: spans.map(|span| (span.first.max(retained), span.last)).collect(),
            fulls: fulls.map(|full| full.name.clone()).collect(),
        }
    }

    /// What a first listing must have: the recorded ranges unless they may have been pruned, and
    /// all of the log after the recorded full backup.
    pub(crate) fn recorded(record: &Record, listed: &Inventory, timing: &Timing) -> Self {
        let Some(full) = &record.full else { return Self::default() };
        // The recorded ranges may have been pruned before `backup.retention` was raised.
        let retention = timing.retention.min(record.retention_ms);
        let retained = retention::oldest_retained(listed, full.index, retention);
        let newest = listed.segments.last().map_or(0, |segment| segment.last).max(full.index);
        let ranges = record.ranges.iter().copied().chain([(full.index, newest)]);
        let ranges = ranges.filter(|(_, last)| *last >= retained);
        Self {
            ranges: ranges.map(|(first, last)| (first.max(retained), last)).collect(),
            fulls: Vec::new(),
        }
    }

    /// Describes what `now` lacks of it, or of the recorded full backup.
    pub(crate) fn loss(&self, now: &Inventory, record: &Record) -> Option<String> {
        let spans = now.spans();
        for &(old_first, old_last) in &self.ranges {
            let kept = spans.iter().find(|span| (span.first..=span.last).contains(&old_first));
            let first = kept.map_or(old_first, |span| span.last + 1);
            let next = spans.iter().find(|span| span.first > first);
            let last = next.map_or(old_last, |span| old_last.min(span.first - 1));
            if first <= last {
                return Some(format!("revisions {first} to {last} can no longer be restored"));
            }
        }
        let mut fulls = self.fulls.iter().chain(record.full.as_ref().map(|full| &full.name));
        let lost = fulls.find(|name| !now.usable_fulls().any(|full| full.name == **name))?;
        Some(format!("the full backup {lost} can no longer be restored"))
    }
}

/// The recorded full backup, if it is usable.
pub(crate) fn recorded_full<'a>(inventory: &'a Inventory, record: &Record) -> Option<&'a Full> {
    let name = &record.full.as_ref()?.name;
    inventory.usable_fulls().find(|full| full.name == *name)
}

/// What a leader knows besides the inventory and the record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress {
    pub(crate) applied: u64,
    /// The log up to this entry was uploaded or dropped.
    pub(crate) position: u64,
    pub(crate) wall_ms: u64,
}

/// Why a full backup is due, if it is.
pub(crate) fn full_reason(
    inventory: &Inventory,
    record: &Record,
    timing: &Timing,
    progress: Progress,
) -> Option<&'static str> {
    let Some(recorded) = &record.full else { return Some("the first one") };
    let Some(Full { manifest, .. }) = recorded_full(inventory, record) else {
        return Some("the newest one is missing or corrupt");
    };
    let restorable = inventory.spans().last().map_or(0, |span| span.last);
    // Recording a full backup takes one entry, which must not make an idle cluster take the next.
    let has_changed = progress.applied > manifest.index + 1;
    let is_old = progress.wall_ms.abs_diff(manifest.time_ms) >= timing.full_interval;
    let reasons = [
        (record.requested_after.is_some(), "requested"),
        (recorded.recipients != record.target.recipients, "new recipients"),
        (manifest.format < COMPACT_FORMAT, "new format"),
        (restorable < progress.position, "the log has a gap"),
        (is_old && has_changed, "scheduled"),
    ];
    reasons.into_iter().find(|(holds, _)| *holds).map(|(_, reason)| reason)
}

/// The manifest or segment that the slow pass reads after the one named `cursor`.
///
/// It covers what the verification of the full backup at `newest` does not, and the damaged objects,
/// which somebody may have repaired.
pub(crate) fn next_older<'a>(
    inventory: &'a Inventory,
    newest: u64,
    cursor: &str,
) -> Option<&'a str> {
    let fulls = inventory.usable_fulls().filter(|full| full.manifest.index < newest);
    let fulls = fulls.map(|full| &full.name).filter(|name| name.as_str() > cursor);
    let start = Segment::parse(cursor, u64::MAX).map_or(Bound::Unbounded, Bound::Excluded);
    let segment = inventory.segments.range((start, Bound::Unbounded)).next();
    let segment = segment.filter(|segment| segment.first <= newest).map(|segment| &segment.name);
    let damaged = inventory.corrupt.iter().find(|name| name.as_str() > cursor);
    fulls.chain(segment).chain(damaged).min().map(String::as_str)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inventory::tests::{example, full_name, segment_name};
    use crate::record::RecordedFull;

    fn record() -> Record {
        let mut record = Record::default();
        record.full =
            Some(RecordedFull { name: full_name(40), index: 40, recipients: String::new() });
        record
    }

    #[test]
    fn a_loss_counts_only_within_the_retained_range() {
        let loss = |retained, without: &[String]| {
            Coverage::of(&example(&[], &[]), retained).loss(&example(without, &[]), &record())
        };
        assert_eq!(loss(0, &[segment_name(12, 14), segment_name(27, 30)]), None);
        assert_eq!(loss(15, &[full_name(5), segment_name(3, 10)]), None);
        for (retained, without, expected) in [
            (0, segment_name(3, 10), "revisions 6 to 14 "),
            (15, segment_name(38, 50), "revisions 41 to 50 "),
            (0, full_name(15), "the full backup full/00000000000000000015"),
        ] {
            assert!(
                loss(retained, &[without]).is_some_and(|it| it.starts_with(expected)),
                "{expected}"
            );
        }
        assert!(Coverage::default().loss(&example(&[full_name(40)], &[]), &record()).is_some());
    }

    #[test]
    fn a_first_listing_is_compared_with_the_record() {
        let mut record = record();
        record.ranges = vec![(5, 25)];
        let mut loss = |retention_ms, without: &[String]| {
            record.retention_ms = retention_ms;
            let listed = example(without, &[segment_name(51, 52)]);
            Coverage::recorded(&record, &listed, &Timing::example()).loss(&listed, &record)
        };
        assert_eq!(loss(700, &[]), None);
        assert_eq!(loss(30, &[full_name(5)]), None);
        assert!(loss(700, &[full_name(5)]).is_some_and(|it| it.starts_with("revisions 5 to 14 ")));
        assert!(
            loss(700, &[segment_name(38, 50)])
                .is_some_and(|it| it.starts_with("revisions 41 to 52 "))
        );
    }

    #[test]
    fn a_full_backup_is_due_for_a_reason() {
        let inventory = example(&[], &[]);
        let idle = Progress { applied: 40, position: 40, wall_ms: 1000 };
        let reason = |record: &Record, progress| {
            full_reason(&inventory, record, &Timing::example(), progress)
        };
        assert_eq!(reason(&record(), idle), None);
        assert_eq!(reason(&record(), Progress { applied: 42, wall_ms: 50, ..idle }), None);
        assert_eq!(reason(&record(), Progress { applied: 41, ..idle }), None);
        assert_eq!(reason(&record(), Progress { applied: 42, ..idle }), Some("scheduled"));
        assert_eq!(reason(&record(), Progress { position: 51, ..idle }), Some("the log has a gap"));
        let mut plain = inventory.clone();
        plain.fulls.iter_mut().for_each(|it| it.manifest.format = crate::layout::PLAIN_FORMAT);
        assert_eq!(full_reason(&plain, &record(), &Timing::example(), idle), Some("new format"));
        let mut encrypted = record();
        encrypted.target.recipients = "age1".into();
        assert_eq!(reason(&encrypted, idle), Some("new recipients"));
    }

    #[test]
    fn the_slow_pass_visits_each_older_object_once() {
        let mut inventory = example(&[], &[]);
        inventory.exclude(&[segment_name(12, 14)].into());
        let visited = std::iter::successors(Some(""), |it| next_older(&inventory, 15, it));
        let log =
            [(3, 10), (11, 20), (12, 14), (13, 25)].map(|(first, last)| segment_name(first, last));
        assert!(visited.skip(1).eq([full_name(5)].iter().chain(&log)));
    }

    #[test]
    fn a_large_archive_is_mostly_listed_from_its_newest_full_backup() {
        let inventory = example(&[], &[]);
        let first = |since| first_listed(&inventory, &Timing::example(), since).map(|it| it.first);
        assert_eq!((first(30), first(600)), (Some(38), None));
    }
}
