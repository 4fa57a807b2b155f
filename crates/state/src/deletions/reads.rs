//! Reads that hide keys whose deletion is deferred.
//!
//! A deleted range without newer keys is skipped with one seek. Elsewhere the cursor must inspect
//! each record, and its [`Source`] charges for that.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use super::{Deletions, PIECE, Part, PendingPart, Place, UNCOUNTED};
use crate::command::KeyRange;
use crate::leases::{attached_key, attached_prefix};
use crate::record::{Record, decode};
use crate::trees::{Source, as_slices, prefix_bounds};
use store::{StoreError, Tree};

/// Range comparisons that cost as much as one step.
const PARTS_PER_STEP: u64 = 8;
/// The price of adding a range or a lease to a sorted map.
const INSERT_STEPS: u64 = 4;
/// A sentinel revision for a segment in which every key is deleted.
const ALL_DELETED: u64 = u64::MAX;

/// The bounds of the pairs in the tree `Meta` that attach keys of a range to a lease.
fn attached_bounds(id: u64, range: &KeyRange) -> (Bound<Vec<u8>>, Bound<Vec<u8>>) {
    let end = match &range.end {
        Some(end) => Bound::Excluded(attached_key(id, end)),
        None => prefix_bounds(&attached_prefix(id)).1,
    };
    (Bound::Included(attached_key(id, &range.start)), end)
}

fn count_attached(source: &mut impl Source, id: u64, range: &KeyRange) -> Result<u64, StoreError> {
    source.count_pairs(Tree::Meta, as_slices(&attached_bounds(id, range)))
}

/// Visits each record of a range, deleted or not. Returns `false` if `visit` stopped the scan.
fn visit_records<E: From<StoreError>>(
    source: &mut impl Source,
    range: &KeyRange,
    reverse: bool,
    mut visit: impl FnMut(&[u8], Record<'_>) -> Result<bool, E>,
) -> Result<bool, E> {
    let mut goes_on = Ok(true);
    source.visit_pairs(Tree::Kv, range.bounds(), reverse, |key, stored| {
        goes_on = decode(key, stored).map_err(E::from).and_then(|record| visit(key, record));
        matches!(goes_on, Ok(true))
    })?;
    goes_on
}

/// Like [`visit_records`], for the records that are attached to a lease.
fn visit_attached(
    source: &mut impl Source,
    id: u64,
    range: &KeyRange,
    reverse: bool,
    mut visit: impl FnMut(&[u8], Record<'_>) -> Result<bool, StoreError>,
) -> Result<bool, StoreError> {
    let prefix = attached_prefix(id);
    let mut bounds = attached_bounds(id, range);
    loop {
        let mut keys = Vec::new();
        source.visit_pairs(Tree::Meta, as_slices(&bounds), reverse, |attached, _| {
            keys.push(attached.to_vec());
            keys.len() < PIECE
        })?;
        for attached in &keys {
            let key = KeyRange::key(attached.get(prefix.len()..).unwrap_or_default());
            if !visit_records(source, &key, false, &mut visit)? {
                return Ok(false);
            }
        }
        let Some(last) = keys.pop() else { return Ok(true) };
        let (low, high) = &mut bounds;
        if reverse {
            *high = Bound::Excluded(last);
        } else {
            *low = Bound::Excluded(last);
        }
    }
}

impl Part {
    /// Counts the keys within `range` that it covers, deleted or not.
    fn count(&self, source: &mut impl Source, range: &KeyRange) -> Result<u64, StoreError> {
        match self {
            Self::Range(part) if part.overlaps(range) => {
                source.count_pairs(Tree::Kv, part.common(range).bounds())
            }
            Self::Lease { id, .. } if !range.is_empty() => count_attached(source, *id, range),
            Self::Range(_) | Self::Lease { .. } => Ok(0),
        }
    }

    /// Whether every key that this part covers is still its to remove. False if some keys are newer
    /// or belong to an earlier deletion.
    pub(crate) fn owns_all(&self, left: u64, source: &mut impl Source) -> Result<bool, StoreError> {
        Ok(self.count(source, &KeyRange::ALL)? == left)
    }

    /// How many of this part's `left` keys are in `range`. `None` if that requires reading the
    /// records.
    fn left_in(
        &self,
        left: u64,
        source: &mut impl Source,
        range: &KeyRange,
    ) -> Result<Option<u64>, StoreError> {
        let is_inside = match self {
            Self::Range(part) => range.includes(part),
            Self::Lease { .. } => left != UNCOUNTED && range.includes(&KeyRange::ALL),
        };
        if is_inside {
            return Ok(Some(left));
        }
        let covered = self.count(source, range)?;
        if covered == 0 || self.owns_all(left, source)? { Ok(Some(covered)) } else { Ok(None) }
    }
}

/// A subrange in which records older than `deleted_at` are deleted. 0 means that none are.
pub(crate) struct Segment {
    pub(crate) range: KeyRange,
    deleted_at: u64,
}

/// Assigns `revision` to `range` in an interval map keyed by segment start.
fn paint(starts: &mut BTreeMap<Bytes, u64>, range: &KeyRange, revision: u64) {
    let mut end = Bound::Unbounded;
    if let Some(key) = &range.end {
        let behind = starts.range::<Bytes, _>(..=key).next_back().map_or(0, |(_, it)| *it);
        starts.insert(key.clone(), behind);
        end = Bound::Excluded(key.clone());
    }
    starts.extract_if((Bound::Included(range.start.clone()), end), |_, _| true).for_each(drop);
    starts.insert(range.start.clone(), revision);
}

impl Deletions {
    /// Splits a range by the newest deletion up to `revision` that covers each key. Leaves out the
    /// segments in which every key is deleted.
    pub(crate) fn segments(
        &self,
        source: &mut impl Source,
        range: &KeyRange,
        revision: u64,
    ) -> Result<Vec<Segment>, StoreError> {
        source.charge(self.len() / PARTS_PER_STEP)?;
        let mut starts = BTreeMap::from([(range.start.clone(), 0)]);
        let mut empty = Vec::new();
        for PendingPart { revision: at, part, left } in self.parts_up_to(revision) {
            let Part::Range(deleted) = part else { continue };
            if !deleted.overlaps(range) {
                continue;
            }
            source.charge(INSERT_STEPS)?;
            // An entry never writes a key within a range that it deletes.
            if at >= source.db_state().revision || part.owns_all(left, source)? {
                empty.push(deleted.common(range));
            } else {
                paint(&mut starts, &deleted.common(range), at);
            }
        }
        for deleted in &empty {
            paint(&mut starts, deleted, ALL_DELETED);
        }
        let ends = starts.keys().skip(1).cloned().map(Some).chain([range.end.clone()]);
        let segments = starts.iter().zip(ends).map(|((start, deleted_at), end)| Segment {
            range: KeyRange { start: start.clone(), end },
            deleted_at: *deleted_at,
        });
        Ok(segments.filter(|it| it.deleted_at != ALL_DELETED && !it.range.is_empty()).collect())
    }

    /// The newest revision up to `revision` at which each lease ended.
    fn ended_leases(
        &self,
        source: &mut impl Source,
        revision: u64,
    ) -> Result<BTreeMap<u64, u64>, StoreError> {
        let mut ended = BTreeMap::new();
        for PendingPart { revision: at, part, .. } in self.parts_up_to(revision) {
            if let Part::Lease { id, .. } = part {
                source.charge(INSERT_STEPS)?;
                ended.insert(*id, at);
            }
        }
        Ok(ended)
    }

    /// Calls `visit` with each key of a range in order, without deleted ones, until it returns
    /// `false`.
    pub(crate) fn visit<E: From<StoreError>>(
        &self,
        source: &mut impl Source,
        range: &KeyRange,
        visit: impl FnMut(&[u8], Record<'_>) -> Result<bool, E>,
    ) -> Result<(), E> {
        self.visit_at(source, range, u64::MAX, false, visit)
    }

    /// Like [`Deletions::visit`], but reads long values only if a deletion is unfinished.
    pub(crate) fn visit_keys(
        &self,
        source: &mut impl Source,
        range: &KeyRange,
        mut visit: impl FnMut(&[u8]) -> bool,
    ) -> Result<(), StoreError> {
        if self.is_empty() {
            return source.visit_keys(Tree::Kv, range.bounds(), visit);
        }
        self.visit(source, range, |key, _| Ok(visit(key)))
    }

    /// Like [`Deletions::visit`], without the keys deleted up to `revision`, and in any direction.
    pub(crate) fn visit_at<E: From<StoreError>>(
        &self,
        source: &mut impl Source,
        range: &KeyRange,
        revision: u64,
        reverse: bool,
        mut visit: impl FnMut(&[u8], Record<'_>) -> Result<bool, E>,
    ) -> Result<(), E> {
        if self.is_empty() || range.only_key().is_some() {
            source.charge(self.len() / PARTS_PER_STEP)?;
            let live = |key: &[u8], record: Record<'_>| match self.deleted_at(key, &record) {
                Some(at) if at <= revision => Ok(true),
                Some(_) | None => visit(key, record),
            };
            return visit_records(source, range, reverse, live).map(drop);
        }
        let leases = self.ended_leases(source, revision)?;
        let mut segments = self.segments(source, range, revision)?;
        if reverse {
            segments.reverse();
        }
        for segment in segments {
            let live = |key: &[u8], record: Record<'_>| {
                if segment.hides(&leases, &record) { Ok(true) } else { visit(key, record) }
            };
            if !visit_records(source, &segment.range, reverse, live)? {
                break;
            }
        }
        Ok(())
    }

    /// Counts the keys of a range, without deleted ones.
    pub(crate) fn count(
        &self,
        source: &mut impl Source,
        range: &KeyRange,
    ) -> Result<u64, StoreError> {
        self.count_at(source, range, u64::MAX)
    }

    /// Counts the keys of a range that are in the tree, without those deleted up to `revision`.
    pub(crate) fn count_at(
        &self,
        source: &mut impl Source,
        range: &KeyRange,
        revision: u64,
    ) -> Result<u64, StoreError> {
        if range.is_empty() {
            return Ok(0);
        }
        source.charge(self.len() / PARTS_PER_STEP)?;
        let mut count = source.count_pairs(Tree::Kv, range.bounds())?;
        for PendingPart { part, left, .. } in self.parts_up_to(revision) {
            match part.left_in(left, source, range)? {
                Some(left) => count = count.saturating_sub(left),
                None => return self.count_records(source, range, revision),
            }
        }
        Ok(count)
    }

    /// Like [`Deletions::count_at`], in one pass over the records that may be deleted.
    fn count_records(
        &self,
        source: &mut impl Source,
        range: &KeyRange,
        revision: u64,
    ) -> Result<u64, StoreError> {
        let leases = self.ended_leases(source, revision)?;
        let mut count = 0;
        for segment in self.segments(source, range, revision)? {
            if segment.deleted_at == 0 && leases.is_empty() {
                count += source.count_pairs(Tree::Kv, segment.range.bounds())?;
                continue;
            }
            visit_records::<StoreError>(source, &segment.range, false, |_, record| {
                count += u64::from(!segment.hides(&leases, &record));
                Ok(true)
            })?;
        }
        Ok(count)
    }

    /// An upper bound on a lease's keys, which may include keys in deleted ranges. Keys of earlier
    /// leases with the same id are subtracted if they were counted.
    pub(crate) fn lease_keys_at_most(
        &self,
        source: &mut impl Source,
        lease: u64,
    ) -> Result<u64, StoreError> {
        let attached = count_attached(source, lease, &KeyRange::ALL)?;
        let earlier = self.earlier_leases(lease).filter(|left| *left != UNCOUNTED);
        Ok(attached.saturating_sub(earlier.sum()))
    }

    /// How many keys are left of each lease that had this id.
    fn earlier_leases(&self, lease: u64) -> impl Iterator<Item = u64> {
        self.parts().filter_map(move |PendingPart { part, left, .. }| {
            matches!(part, Part::Lease { id, .. } if *id == lease).then_some(left)
        })
    }

    /// Counts the keys of a lease, without deleted ones.
    pub(crate) fn count_lease(
        &self,
        source: &mut impl Source,
        lease: u64,
    ) -> Result<u64, StoreError> {
        let at_most = self.lease_keys_at_most(source, lease)?;
        if at_most == 0 || self.is_empty() {
            return Ok(at_most);
        }
        let segments = self.segments(source, &KeyRange::ALL, u64::MAX)?;
        let mut uncovered = 0;
        for segment in segments.iter().filter(|it| it.deleted_at == 0) {
            uncovered += count_attached(source, lease, &segment.range)?;
        }
        if uncovered == count_attached(source, lease, &KeyRange::ALL)?
            && self.earlier_leases(lease).all(|left| left != UNCOUNTED)
        {
            return Ok(at_most);
        }
        let leases = self.ended_leases(source, u64::MAX)?;
        let is_reused = leases.contains_key(&lease);
        let mut count = if is_reused { 0 } else { uncovered };
        for segment in segments.iter().filter(|it| is_reused || it.deleted_at != 0) {
            visit_attached(source, lease, &segment.range, false, |_, record| {
                count += u64::from(!segment.hides(&leases, &record));
                Ok(true)
            })?;
        }
        Ok(count)
    }

    /// Calls `visit` with each key of a lease in `range`, in order and without deleted ones, until it
    /// returns `false`.
    pub(crate) fn visit_lease(
        &self,
        source: &mut impl Source,
        lease: u64,
        range: &KeyRange,
        mut visit: impl FnMut(&[u8]) -> bool,
    ) -> Result<(), StoreError> {
        let leases = self.ended_leases(source, u64::MAX)?;
        let prefix = attached_prefix(lease);
        let mut goes_on = true;
        for segment in self.segments(source, range, u64::MAX)? {
            if segment.deleted_at == 0 && !leases.contains_key(&lease) {
                let bounds = attached_bounds(lease, &segment.range);
                source.visit_pairs(Tree::Meta, as_slices(&bounds), false, |attached, _| {
                    goes_on = visit(attached.get(prefix.len()..).unwrap_or_default());
                    goes_on
                })?;
            } else {
                goes_on = visit_attached(source, lease, &segment.range, false, |key, record| {
                    Ok(segment.hides(&leases, &record) || visit(key))
                })?;
            }
            if !goes_on {
                break;
            }
        }
        Ok(())
    }

    /// The unfinished deletions after `revision`, with their remaining parts.
    pub(crate) fn after(&self, revision: u64) -> impl Iterator<Item = (u64, Vec<Unfinished>)> {
        let first = self.0.partition_point(|deletion| deletion.revision <= revision);
        self.0.iter().enumerate().skip(first).map(|(nth, deletion)| {
            let parts = deletion.parts.iter().enumerate().map(|(index, (part, left))| Unfinished {
                place: Place { deletion: nth, part: index },
                part: part.clone(),
                left: *left,
            });
            (deletion.revision, parts.collect())
        })
    }
}

impl Segment {
    /// Is this record of the segment deleted? `leases` says when each lease ended.
    fn hides(&self, leases: &BTreeMap<u64, u64>, record: &Record<'_>) -> bool {
        let ended_at = leases.get(&record.lease).copied().unwrap_or(0);
        record.mod_revision < self.deleted_at.max(ended_at)
    }
}

/// A range or lease whose keys are not all removed.
#[derive(Clone, Debug)]
pub(crate) struct Unfinished {
    pub(crate) place: Place,
    part: Part,
    left: u64,
}

impl Unfinished {
    /// Counts the keys of a range that are still to be removed.
    pub(crate) fn left_in(
        &self,
        deletions: &Deletions,
        source: &mut impl Source,
        range: &KeyRange,
    ) -> Result<u64, StoreError> {
        if let Some(left) = self.part.left_in(self.left, source, range)? {
            return Ok(left);
        }
        let mut count = 0;
        self.visit(deletions, source, range, &mut |_, _| {
            count += 1;
            true
        })?;
        Ok(count)
    }

    /// Visits, in order, each record in `range` that awaits removal. Returns `false` if `visit`
    /// stopped the scan.
    pub(crate) fn visit(
        &self,
        deletions: &Deletions,
        source: &mut impl Source,
        range: &KeyRange,
        visit: &mut dyn FnMut(&[u8], Record<'_>) -> bool,
    ) -> Result<bool, StoreError> {
        self.visit_in_order(deletions, source, range, false, visit)
    }

    /// Like [`Self::visit`], in any direction.
    pub(crate) fn visit_in_order(
        &self,
        deletions: &Deletions,
        source: &mut impl Source,
        range: &KeyRange,
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], Record<'_>) -> bool,
    ) -> Result<bool, StoreError> {
        let own = |key: &[u8], record: Record<'_>| {
            Ok(deletions.find(key, &record) != Some(self.place) || visit(key, record))
        };
        match &self.part {
            Part::Range(part) if part.overlaps(range) => {
                visit_records(source, &part.common(range), reverse, own)
            }
            Part::Lease { id, .. } if !range.is_empty() => {
                visit_attached(source, *id, range, reverse, own)
            }
            Part::Range(_) | Part::Lease { .. } => Ok(true),
        }
    }
}
