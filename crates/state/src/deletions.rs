//! Deletions that take more than one entry.
//!
//! One entry may delete millions of keys, and no other client may wait for that. So an entry
//! deletes only a few keys at once ([`Room`]). Beyond that it records which range or which lease
//! it deletes. For every reader the keys are gone from then on. The next sweeps remove them in
//! pieces. An entry that needs such a key earlier removes it first.
//!
//! A record belongs to the first deletion that covers it and is newer than it. Its event gets the
//! revision of that deletion, whenever it is written, and a number from [`LATE`] on. So all keys
//! are deleted at one revision, also for those who read the history.
//!
//! The tree `Meta` has a pair for each entry with such deletions: `D` and the revision. The value,
//! little-endian: how many keys are removed (u32), the time of day of the entry in milliseconds
//! (u64), and for each range and lease
//!
//! | bytes | field | meaning |
//! |---|---|---|
//! | 0 | kind | 0 a range, 1 a range without end, 2 a lease |
//! | 1..9 | left | keys that are still to be removed |
//! | 9.. | a lease: its id; a range: length (u16) and bytes of its start, the same of its end | |

use std::cell::Cell;
use std::ops::Bound;

use bytes::Bytes;

use super::command::KeyRange;
use super::decode;
use super::history::Reason;
use super::leases::{ENDING, attached_key, attached_prefix, corrupt};
use super::limits::Limits;
use super::locks::lease_locks_prefix;
use super::record::{OwnedRecord, Record};
use super::state::{Current, State, as_slices, prefix_bounds, tree_key};
use super::txn::Answers;
use store::{Snapshot, StoreError, Tree, Txn};

/// The number of the first event that a later entry writes for a revision.
const LATE: u32 = 1 << 31;
/// How many keys are looked at in one go.
const PIECE: usize = 64;

/// How many keys, and bytes of records, one entry may still delete at once.
#[derive(Clone, Copy, Debug)]
pub(super) struct Room {
    keys: usize,
    bytes: usize,
    is_unused: bool,
}

impl Room {
    pub(super) fn new(limits: &Limits) -> Self {
        Self { keys: limits.delete_keys, bytes: limits.delete_bytes, is_unused: true }
    }

    /// Makes use of the room for a record with this length. `false`: it is used up. One record
    /// always fits.
    pub(super) fn take(&mut self, len: usize) -> bool {
        let fits = self.keys > 0 && (len <= self.bytes || self.is_unused);
        if fits {
            self.is_unused = false;
            self.keys -= 1;
            self.bytes = self.bytes.saturating_sub(len);
        }
        fits
    }

    pub(super) fn is_used_up(&self) -> bool {
        self.keys == 0 || self.bytes == 0
    }
}

/// What a deletion covers.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    /// The keys of a range that were not looked at yet.
    Range(KeyRange),
    /// The keys of a lease.
    Lease(u64),
}

impl Part {
    fn covers(&self, key: &[u8], record: &Record<'_>) -> bool {
        match self {
            Self::Range(range) => range.contains(key),
            Self::Lease(id) => record.lease == *id,
        }
    }

    /// Counts the keys within `range` that it covers, deleted or not.
    fn count(&self, source: &mut impl Source, range: &KeyRange) -> Result<u64, StoreError> {
        match self {
            _ if range.is_empty() => Ok(0),
            Self::Range(part) => {
                let both = part.common(range);
                if both.is_empty() { Ok(0) } else { source.count_pairs(Tree::Kv, both.bounds()) }
            }
            Self::Lease(id) => {
                source.count_pairs(Tree::Meta, as_slices(&attached_bounds(*id, range)))
            }
        }
    }

    fn reason(&self) -> Reason {
        match self {
            Self::Range(_) => Reason::Request,
            Self::Lease(_) => Reason::Lease,
        }
    }
}

/// The bounds of the pairs in the tree `Meta` that attach keys of a range to a lease.
fn attached_bounds(id: u64, range: &KeyRange) -> (Bound<Vec<u8>>, Bound<Vec<u8>>) {
    let end = match &range.end {
        Some(end) => Bound::Excluded(attached_key(id, end)),
        None => prefix_bounds(&attached_prefix(id)).1,
    };
    (Bound::Included(attached_key(id, &range.start)), end)
}

/// The unfinished deletions of one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Deletion {
    revision: u64,
    wall_ms: u64,
    removed: u32,
    /// What is deleted, and how many keys of it are left.
    parts: Vec<(Part, u64)>,
    /// Its value in the tree; `None`: the entry is being applied.
    stored: Option<Vec<u8>>,
}

impl Deletion {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = self.removed.to_le_bytes().to_vec();
        bytes.extend(self.wall_ms.to_le_bytes());
        let key = |bytes: &mut Vec<u8>, key: &[u8]| {
            let len = u16::try_from(key.len()).expect("keys are short");
            bytes.extend(len.to_le_bytes());
            bytes.extend_from_slice(key);
        };
        for (part, left) in &self.parts {
            let kind = match part {
                Part::Range(KeyRange { end: Some(_), .. }) => 0,
                Part::Range(KeyRange { end: None, .. }) => 1,
                Part::Lease(_) => 2,
            };
            bytes.push(kind);
            bytes.extend(left.to_le_bytes());
            match part {
                Part::Range(range) => {
                    key(&mut bytes, &range.start);
                    key(&mut bytes, range.end.as_deref().unwrap_or_default());
                }
                Part::Lease(id) => bytes.extend(id.to_le_bytes()),
            }
        }
        bytes
    }

    fn decode(stored_key: &[u8], stored: &[u8]) -> Option<Self> {
        let revision = u64::from_be_bytes(stored_key.get(1..)?.try_into().ok()?);
        let (removed, rest) = stored.split_first_chunk::<4>()?;
        let (wall_ms, mut rest) = rest.split_first_chunk::<8>()?;
        let mut parts = Vec::new();
        while let Some((kind, after)) = rest.split_first() {
            let (left, after) = after.split_first_chunk::<8>()?;
            let part = if *kind == 2 {
                let (id, after) = after.split_first_chunk::<8>()?;
                rest = after;
                Part::Lease(u64::from_le_bytes(*id))
            } else {
                let (start, after) = short_key(after)?;
                let (end, after) = short_key(after)?;
                rest = after;
                Part::Range(KeyRange { start, end: (*kind == 0).then_some(end) })
            };
            parts.push((part, u64::from_le_bytes(*left)));
        }
        let (removed, wall_ms) = (u32::from_le_bytes(*removed), u64::from_le_bytes(*wall_ms));
        Some(Self { revision, wall_ms, removed, parts, stored: Some(stored.to_vec()) })
    }
}

fn short_key(bytes: &[u8]) -> Option<(Bytes, &[u8])> {
    let (len, rest) = bytes.split_first_chunk::<2>()?;
    let (key, rest) = rest.split_at_checked(usize::from(u16::from_le_bytes(*len)))?;
    Some((Bytes::copy_from_slice(key), rest))
}

fn deletion_key(revision: u64) -> Vec<u8> {
    tree_key(&[b"D", &revision.to_be_bytes()])
}

/// Can these bytes be a deletion in the tree `Meta`?
pub(super) fn is_deletion(stored_key: &[u8], stored: &[u8]) -> bool {
    Deletion::decode(stored_key, stored).is_some()
}

/// Where to read pairs: a snapshot, or a batch of entries.
pub(super) trait Source {
    fn count_pairs(&mut self, tree: Tree, bounds: Bounds<'_>) -> Result<u64, StoreError>;

    fn visit_pairs(
        &mut self,
        tree: Tree,
        bounds: Bounds<'_>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreError>;
}

type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

impl Source for &Snapshot {
    fn count_pairs(&mut self, tree: Tree, bounds: Bounds<'_>) -> Result<u64, StoreError> {
        self.count(tree, bounds.0, bounds.1)
    }

    fn visit_pairs(
        &mut self,
        tree: Tree,
        bounds: Bounds<'_>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreError> {
        let mut scan = self.scan(tree, bounds.0, bounds.1, false);
        while let Some((key, value)) = scan.next()? {
            if !visit(key, value) {
                break;
            }
        }
        Ok(())
    }
}

impl Source for Txn<'_> {
    fn count_pairs(&mut self, tree: Tree, bounds: Bounds<'_>) -> Result<u64, StoreError> {
        self.count(tree, bounds, u64::MAX)
    }

    fn visit_pairs(
        &mut self,
        tree: Tree,
        bounds: Bounds<'_>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreError> {
        self.visit(tree, bounds, visit)
    }
}

/// The place of a range or lease in [`Deletions`].
pub(super) type Place = (usize, usize);

/// All unfinished deletions, in the order of their revisions. [`Tree::Kv`] still has keys that
/// they deleted.
#[derive(Clone, Debug, Default)]
pub struct Deletions(Vec<Deletion>);

impl Deletions {
    /// Reads those of a batch.
    pub(super) fn read(txn: &mut Txn<'_>) -> Result<Self, StoreError> {
        if txn.state().deletions == 0 { Ok(Self::default()) } else { Self::all(txn) }
    }

    /// Reads those of a snapshot.
    ///
    /// # Errors
    /// Errors of the store, such as damaged pages.
    pub fn of(snapshot: &Snapshot) -> Result<Self, StoreError> {
        let mut source = snapshot;
        if source.state().deletions == 0 { Ok(Self::default()) } else { Self::all(&mut source) }
    }

    fn all(source: &mut impl Source) -> Result<Self, StoreError> {
        let mut found = Vec::new();
        source.visit_pairs(Tree::Meta, as_slices(&prefix_bounds(b"D")), &mut |key, stored| {
            found.push(Deletion::decode(key, stored));
            true
        })?;
        let found: Option<_> = found.into_iter().collect();
        found.map(Self).ok_or_else(|| corrupt("deletion"))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The deletion that has still to remove this record.
    pub(super) fn find(&self, key: &[u8], record: &Record<'_>) -> Option<Place> {
        let first = self.0.partition_point(|deletion| deletion.revision <= record.mod_revision);
        let newer = self.0.iter().enumerate().skip(first);
        newer.into_iter().find_map(|(nth, deletion)| {
            let part = deletion.parts.iter().position(|(part, _)| part.covers(key, record))?;
            Some((nth, part))
        })
    }

    /// The revision at which this record was deleted, if a deletion has still to remove it.
    #[must_use]
    pub fn deleted_at(&self, key: &[u8], record: &Record<'_>) -> Option<u64> {
        self.find(key, record).map(|place| self.revision(place))
    }

    pub(super) fn revision(&self, (nth, _): Place) -> u64 {
        self.0[nth].revision
    }

    /// The time of day of the deletion at this revision; 0: unknown.
    pub(super) fn wall_ms(&self, revision: u64) -> u64 {
        let found = self.0.iter().find(|deletion| deletion.revision == revision);
        found.map_or(0, |deletion| deletion.wall_ms)
    }

    pub(super) fn reason(&self, (nth, part): Place) -> Reason {
        self.0[nth].parts[part].0.reason()
    }

    /// The revisions after `revision` whose deletions are not finished, and why the keys that are
    /// left were deleted.
    pub(super) fn after(&self, revision: u64) -> impl Iterator<Item = (u64, Vec<Unfinished>)> {
        let first = self.0.partition_point(|deletion| deletion.revision <= revision);
        self.0.iter().enumerate().skip(first).map(|(nth, deletion)| {
            let parts = deletion
                .parts
                .iter()
                .enumerate()
                .map(|(place, (part, _))| Unfinished { place: (nth, place), part: part.clone() });
            (deletion.revision, parts.collect())
        })
    }

    /// Does a deletion have still to remove keys of this lease?
    pub(super) fn has_lease(&self, id: u64) -> bool {
        let mut parts = self.0.iter().flat_map(|deletion| &deletion.parts);
        parts.any(|(part, _)| *part == Part::Lease(id))
    }

    /// Calls `visit` with each key of a range in order, without deleted ones, until it returns
    /// `false`.
    pub(super) fn visit<E: From<StoreError>>(
        &self,
        source: &mut impl Source,
        range: &KeyRange,
        mut visit: impl FnMut(&[u8], Record<'_>) -> Result<bool, E>,
    ) -> Result<(), E> {
        let mut goes_on = Ok(true);
        source.visit_pairs(Tree::Kv, range.bounds(), &mut |key, stored| {
            goes_on = match decode(key, stored) {
                Ok(record) if self.find(key, &record).is_some() => Ok(true),
                Ok(record) => visit(key, record),
                Err(error) => Err(error.into()),
            };
            matches!(goes_on, Ok(true))
        })?;
        goes_on.map(drop)
    }

    /// Counts the keys of a range, without deleted ones.
    pub(super) fn count(
        &self,
        source: &mut impl Source,
        range: &KeyRange,
    ) -> Result<u64, StoreError> {
        self.count_at(source, range, u64::MAX)
    }

    /// Counts the keys of a range that are in the tree, without those deleted up to `revision`.
    pub(super) fn count_at(
        &self,
        source: &mut impl Source,
        range: &KeyRange,
        revision: u64,
    ) -> Result<u64, StoreError> {
        if range.is_empty() {
            return Ok(0);
        }
        let mut count = source.count_pairs(Tree::Kv, range.bounds())?;
        let earlier = self.after(0).take_while(|(at, _)| *at <= revision);
        for part in earlier.flat_map(|(_, parts)| parts) {
            count = count.saturating_sub(part.left_in(self, source, range)?);
        }
        Ok(count)
    }
}

/// A range or lease whose keys are not all removed.
#[derive(Clone, Debug)]
pub(super) struct Unfinished {
    place: Place,
    part: Part,
}

impl Unfinished {
    pub(super) fn reason(&self) -> Reason {
        self.part.reason()
    }

    /// Counts the keys of a range that are still to be removed.
    pub(super) fn left_in(
        &self,
        deletions: &Deletions,
        source: &mut impl Source,
        range: &KeyRange,
    ) -> Result<u64, StoreError> {
        let (_, left) = deletions.0[self.place.0].parts[self.place.1];
        let all = KeyRange::prefix(b"");
        let is_inside = match &self.part {
            Part::Range(part) => range.includes(part),
            Part::Lease(_) => range.includes(&all),
        };
        if is_inside {
            return Ok(left);
        }
        if self.part.count(source, &all)? == left {
            // It has still to remove every key that it covers.
            return self.part.count(source, range);
        }
        // Some keys are newer, or an earlier deletion removes them. Only their records tell which.
        let mut count = 0;
        self.visit(deletions, source, range, &mut |_, _| {
            count += 1;
            true
        })?;
        Ok(count)
    }

    /// Calls `visit` with each record within `range` that is still to be removed, in order, until it
    /// returns `false`. The result says whether it never did.
    pub(super) fn visit(
        &self,
        deletions: &Deletions,
        source: &mut impl Source,
        range: &KeyRange,
        visit: &mut dyn FnMut(&[u8], Record<'_>) -> bool,
    ) -> Result<bool, StoreError> {
        let (mut failed, is_stopped) = (None, Cell::new(false));
        let mut check = |key: &[u8], stored: &[u8]| {
            match decode(key, stored) {
                Ok(record) if deletions.find(key, &record) == Some(self.place) => {
                    is_stopped.set(!visit(key, record));
                }
                Ok(_) => {}
                Err(error) => {
                    failed = Some(error);
                    is_stopped.set(true);
                }
            }
            !is_stopped.get()
        };
        match &self.part {
            Part::Range(part) => {
                let both = part.common(range);
                if !both.is_empty() {
                    source.visit_pairs(Tree::Kv, both.bounds(), &mut check)?;
                }
            }
            Part::Lease(id) => {
                let prefix = attached_prefix(*id);
                let (mut next, end) = attached_bounds(*id, range);
                while !range.is_empty() && !is_stopped.get() {
                    let mut keys = Vec::new();
                    let bounds = (next.clone(), end.clone());
                    source.visit_pairs(Tree::Meta, as_slices(&bounds), &mut |attached, _| {
                        keys.push(attached.to_vec());
                        keys.len() < PIECE
                    })?;
                    let Some(last) = keys.last() else { break };
                    next = Bound::Excluded(last.clone());
                    for attached in &keys {
                        if is_stopped.get() {
                            break;
                        }
                        let key = attached.get(prefix.len()..).unwrap_or_default();
                        let only = (Bound::Included(key), Bound::Included(key));
                        source.visit_pairs(Tree::Kv, only, &mut check)?;
                    }
                }
            }
        }
        failed.map_or(Ok(!is_stopped.get()), Err)
    }
}

impl State<'_, '_> {
    /// Deletes all keys of a range. Returns their number, and the records that fit the answer, if
    /// there is one.
    pub(super) fn delete_keys(
        &mut self,
        range: &KeyRange,
        answers: Option<&mut Answers>,
    ) -> Result<(u64, Vec<(Bytes, OwnedRecord)>), StoreError> {
        if range.is_empty() {
            return Ok((0, Vec::new()));
        }
        if self.defers() && !self.has_room_for(range)? {
            return self.delete_later(range, answers);
        }
        let (mut answers, mut deleted, mut before) = (answers, 0, Vec::new());
        loop {
            // The previous piece is deleted, so the next one begins at the start of the range.
            let mut keys = Vec::new();
            self.txn.visit_sizes(Tree::Kv, range.bounds(), |key, _| {
                keys.push(key.to_vec());
                keys.len() < PIECE
            })?;
            if keys.is_empty() {
                return Ok((deleted, before));
            }
            for key in keys {
                let Some(current) = self.current(&key)? else { continue };
                if answers.as_mut().is_some_and(|answers| answers.fits(&key, current.len())) {
                    before.push((Bytes::copy_from_slice(&key), self.whole(&key, &current)?));
                }
                self.erase(&key, &current, Reason::Request)?;
                deleted += 1;
            }
        }
    }

    /// Can this entry delete the range at once? Makes use of the room if so.
    fn has_room_for(&mut self, range: &KeyRange) -> Result<bool, StoreError> {
        let (mut room, mut fits) = (self.room, true);
        self.txn.visit_sizes(Tree::Kv, range.bounds(), |_, len| {
            fits = room.take(len);
            fits
        })?;
        if fits {
            self.room = room;
        }
        Ok(fits)
    }

    /// Records that a range is deleted. The records in the answer are the first ones.
    fn delete_later(
        &mut self,
        range: &KeyRange,
        answers: Option<&mut Answers>,
    ) -> Result<(u64, Vec<(Bytes, OwnedRecord)>), StoreError> {
        let mut before = Vec::new();
        if let Some(answers) = answers {
            self.deletions.visit::<StoreError>(self.txn, range, |key, record| {
                let fits = answers.fits(key, record.encoded_len());
                if fits {
                    before.push((Bytes::copy_from_slice(key), record.to_owned()));
                }
                Ok(fits)
            })?;
        }
        let count = self.deletions.count(self.txn, range)?;
        // Otherwise earlier deletions have still to remove all of them.
        if count > 0 {
            self.defer(Part::Range(range.clone()), count);
        }
        Ok((count, before))
    }

    fn defer(&mut self, part: Part, count: u64) {
        let state = self.txn.state_mut();
        state.deleted_keys += count;
        if count > 0 {
            state.revision = self.revision;
        }
        let (revision, wall_ms) = (self.revision, self.wall_ms);
        let deletions = &mut self.deletions.0;
        match deletions.last_mut() {
            Some(last) if last.revision == revision => last.parts.push((part, count)),
            Some(_) | None => {
                let parts = vec![(part, count)];
                deletions.push(Deletion { revision, wall_ms, removed: 0, parts, stored: None });
            }
        }
    }

    /// Ends a lease: deletes its keys and releases its locks. Returns the number of keys; `None`:
    /// there is no such lease, or it has ended before.
    pub(super) fn end(&mut self, id: u64) -> Result<Option<u64>, StoreError> {
        let lease = self.any_lease(id)?.filter(|_| !self.deletions.has_lease(id));
        let Some(lease) = lease else { return Ok(None) };
        if !self.defers() || self.has_room_for_lease(id)? {
            return self.end_lease(id, usize::MAX);
        }
        let mut count = 0;
        if self.deletions.is_empty() {
            let bounds = prefix_bounds(&attached_prefix(id));
            count = self.txn.count(Tree::Meta, as_slices(&bounds), u64::MAX)?;
        } else {
            // The place that it is about to get.
            let mut deletions = self.deletions.clone();
            let parts = vec![(Part::Lease(id), 0)];
            let place = (deletions.0.len(), 0);
            let revision = u64::MAX;
            let pushed = Deletion { revision, wall_ms: 0, removed: 0, parts, stored: None };
            deletions.0.push(pushed);
            let unfinished = Unfinished { place, part: Part::Lease(id) };
            let all = KeyRange::prefix(b"");
            unfinished.visit(&deletions, self.txn, &all, &mut |_, _| {
                count += 1;
                true
            })?;
        }
        self.end_at(id, &lease, ENDING)?;
        self.defer(Part::Lease(id), count);
        Ok(Some(count))
    }

    fn has_room_for_lease(&mut self, id: u64) -> Result<bool, StoreError> {
        let (prefix, mut room) = (attached_prefix(id), self.room);
        for (attached, _) in self.collect_prefix(Tree::Meta, &prefix, room.keys + 1)? {
            let key = attached.get(prefix.len()..).unwrap_or_default();
            let len = self.txn.size(Tree::Kv, key)?.unwrap_or(0);
            if !room.take(len) {
                return Ok(false);
            }
        }
        for _ in self.collect_prefix(Tree::Meta, &lease_locks_prefix(id), room.keys + 1)? {
            if !room.take(0) {
                return Ok(false);
            }
        }
        self.room = room;
        Ok(true)
    }

    /// Removes a key that was deleted before.
    pub(super) fn remove_deleted(
        &mut self,
        (nth, part): Place,
        key: &[u8],
        current: &Current,
    ) -> Result<(), StoreError> {
        let deletion = &mut self.deletions.0[nth];
        let (at, wall_ms) = ((deletion.revision, LATE + deletion.removed), deletion.wall_ms);
        deletion.removed += 1;
        let (part, left) = &mut deletion.parts[part];
        *left = left.saturating_sub(1);
        let reason = part.reason();
        let state = self.txn.state_mut();
        state.deleted_keys = state.deleted_keys.saturating_sub(1);
        self.erase_at(at, wall_ms, key, current, reason)
    }

    /// Removes keys of the unfinished deletions, the oldest first, as far as there is room. Returns
    /// whether there are more.
    pub(super) fn continue_deletions(&mut self) -> Result<bool, StoreError> {
        while let Some(nth) = self.deletions.0.iter().position(|it| !it.parts.is_empty()) {
            let finished = match self.deletions.0[nth].parts[0].0.clone() {
                Part::Range(range) => self.remove_range(nth, &range)?,
                Part::Lease(id) => self.remove_lease(id)?,
            };
            if !finished {
                return Ok(true);
            }
            self.deletions.0[nth].parts.remove(0);
        }
        Ok(false)
    }

    /// Removes keys of the first range of a deletion. Returns whether none is left.
    fn remove_range(&mut self, nth: usize, range: &KeyRange) -> Result<bool, StoreError> {
        let (mut room, mut keys, mut fits) = (self.room, Vec::new(), true);
        self.txn.visit_sizes(Tree::Kv, range.bounds(), |key, len| {
            fits = room.take(len);
            if fits {
                keys.push(key.to_vec());
            }
            fits
        })?;
        self.room = room;
        for key in &keys {
            let Some(current) = self.unfiltered(key)? else { continue };
            let place = self.deletions.find(key, &current.record(key)?);
            // Other keys were written after the deletion.
            if let Some(place) = place {
                self.remove_deleted(place, key, &current)?;
            }
        }
        if let Some(last) = keys.pop() {
            let start = Bytes::from([&last[..], &[0]].concat());
            let end = range.end.clone();
            self.deletions.0[nth].parts[0].0 = Part::Range(KeyRange { start, end });
        }
        Ok(fits)
    }

    /// Removes keys and locks of a lease, and the lease after the last one. Returns whether it is
    /// gone.
    fn remove_lease(&mut self, id: u64) -> Result<bool, StoreError> {
        let prefix = attached_prefix(id);
        loop {
            let attached = self.collect_prefix(Tree::Meta, &prefix, PIECE)?;
            if attached.is_empty() {
                break;
            }
            for (attached, _) in attached {
                let key = attached.get(prefix.len()..).unwrap_or_default();
                let current = self.unfiltered(key)?.ok_or_else(|| corrupt("key of a lease"))?;
                if !self.room.take(current.len()) {
                    return Ok(false);
                }
                let place = self.deletions.find(key, &current.record(key)?);
                let place = place.ok_or_else(|| corrupt("key of a lease"))?;
                self.remove_deleted(place, key, &current)?;
            }
        }
        while !self.collect_prefix(Tree::Meta, &lease_locks_prefix(id), 1)?.is_empty() {
            if !self.room.take(0) {
                return Ok(false);
            }
            self.release_claims(id, 1)?;
        }
        let lease = self.any_lease(id)?.ok_or_else(|| corrupt("lease"))?;
        self.remove_lease_itself(id, &lease)?;
        Ok(true)
    }

    /// Stores what this entry has changed in the unfinished deletions.
    pub(super) fn close(mut self) -> Result<(), StoreError> {
        for deletion in std::mem::take(&mut self.deletions.0) {
            let stored_key = deletion_key(deletion.revision);
            let old = deletion.stored.as_deref();
            if deletion.parts.is_empty() {
                if let Some(old) = old {
                    self.unset(Tree::Meta, &stored_key, old)?;
                    self.txn.state_mut().deletions -= 1;
                }
                continue;
            }
            let new = deletion.encode();
            if old != Some(&new) {
                self.set(Tree::Meta, &stored_key, &new, old)?;
                self.txn.state_mut().deletions += u32::from(old.is_none());
            }
        }
        Ok(())
    }
}
