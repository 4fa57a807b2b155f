//! Deferred deletions.
//!
//! One entry may delete millions of keys, and no other client may wait for that. So an entry
//! deletes only a few keys at once ([`DeleteBudget`]). Beyond that it records which range or which
//! lease it deletes. For every reader the keys are gone from then on (`reads.rs`). The
//! next sweeps remove them in pieces, and an entry that needs such a key earlier removes it first
//! (`writes.rs`).
//!
//! A record belongs to the first deletion that covers it and is newer than it. Its event gets the
//! revision of that deletion, whenever it is written, and a number from [`LATE`] on. So all keys
//! are deleted at one revision, even for readers of the history.
//!
//! The tree `Meta` has a pair for each entry with such deletions: `D` and the revision. The value,
//! little-endian: how many keys are removed (u32), the wall-clock time of the entry in milliseconds
//! (u64), then 255 and the length (u16) and name of its caller if it has one, and for each range
//! and lease
//!
//! | bytes | field | meaning |
//! |---|---|---|
//! | 0 | kind | 0 a range, 1 a range without end, 2 a lease, 3 a lease from rules 6 on |
//! | 1..9 | left | keys that are still to be removed, or [`UNCOUNTED`] |
//! | 9.. | a range: length (u16) and bytes of its start, the same of its end | |
//! | 9.. | a lease: its id; for kind 3 then length (u16) and bytes of the next pair to visit | |

pub(crate) mod reads;
mod writes;

use bytes::{Buf as _, Bytes};

use crate::command::{CALLER_MAX, KeyRange};
use crate::history::reason::{Cause, Reason};
use crate::leases::claims::Claim;
use crate::limits::Limits;
use crate::meta_prefix::MetaPrefix;
use crate::record::Record;
use crate::trees::{Budgeted, Source, as_slices, corrupt, prefix_bounds, tree_key};
use store::{Snapshot, StoreError, Tree, Txn};

/// The number of the first event that a later entry writes for a revision.
pub(crate) const LATE: u32 = 1 << 31;
/// Precedes the caller in a stored deletion. No range or lease has this kind.
const CALLER: u8 = 255;
/// Keys to read per scan.
pub(crate) const PIECE: usize = 64;
/// The number of keys of a lease, if counting them would have exceeded the budget of its entry.
pub(crate) const UNCOUNTED: u64 = u64::MAX;

/// How many keys, and bytes of records, one entry may still delete at once.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DeleteBudget {
    pub(crate) keys: usize,
    pub(crate) bytes: usize,
    pub(crate) is_unused: bool,
}

impl DeleteBudget {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self { keys: limits.delete_keys, bytes: limits.delete_bytes, is_unused: true }
    }

    /// Charges for a record of `len` bytes, or returns `false` if it exceeds the budget. The first
    /// record always fits.
    pub(crate) fn take(&mut self, len: usize) -> bool {
        let fits = self.keys > 0 && (len <= self.bytes || self.is_unused);
        if fits {
            self.is_unused = false;
            self.keys -= 1;
            self.bytes = self.bytes.saturating_sub(len);
        }
        fits
    }

    pub(crate) fn is_used_up(&self) -> bool {
        self.keys == 0 || self.bytes == 0
    }
}

/// What a deletion covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    /// The part of a range that sweeps have not visited yet.
    Range(KeyRange),
    /// The keys and locks of a lease.
    Lease {
        id: u64,
        /// The `Meta` key at which sweeps resume. From rules 6 on, a new lease may reuse the id
        /// immediately, so sweeps must skip its pairs. `None` under older rules, where the old
        /// lease keeps its id and locks until its last key is removed.
        next: Option<Bytes>,
    },
}

impl Part {
    pub(crate) fn covers(&self, key: &[u8], record: &Record<'_>) -> bool {
        match self {
            Self::Range(range) => range.contains(key),
            Self::Lease { id, .. } => record.lease == *id,
        }
    }

    pub(crate) fn reason(&self) -> Reason {
        match self {
            Self::Range(_) => Reason::Request,
            Self::Lease { .. } => Reason::Lease,
        }
    }
}

/// The unfinished deletions of one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Deletion {
    pub(crate) revision: u64,
    pub(crate) wall_ms: u64,
    /// See [`crate::Request::caller`].
    pub(crate) caller: Option<Bytes>,
    pub(crate) removed: u32,
    /// What is deleted, and how many keys of it are left.
    pub(crate) parts: Vec<(Part, u64)>,
    /// The stored encoding. `None` while the entry that created the deletion is being applied.
    pub(crate) stored: Option<Bytes>,
}

impl Deletion {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = self.removed.to_le_bytes().to_vec();
        bytes.extend(self.wall_ms.to_le_bytes());
        let key = |bytes: &mut Vec<u8>, key: &[u8]| {
            let len = u16::try_from(key.len()).expect("keys are short");
            bytes.extend(len.to_le_bytes());
            bytes.extend_from_slice(key);
        };
        if let Some(caller) = &self.caller {
            bytes.push(CALLER);
            key(&mut bytes, caller);
        }
        for (part, left) in &self.parts {
            let kind = match part {
                Part::Range(KeyRange { end: Some(_), .. }) => 0,
                Part::Range(KeyRange { end: None, .. }) => 1,
                Part::Lease { next: None, .. } => 2,
                Part::Lease { next: Some(_), .. } => 3,
            };
            bytes.push(kind);
            bytes.extend(left.to_le_bytes());
            match part {
                Part::Range(range) => {
                    key(&mut bytes, &range.start);
                    key(&mut bytes, range.end.as_deref().unwrap_or_default());
                }
                Part::Lease { id, next } => {
                    bytes.extend(id.to_le_bytes());
                    if let Some(next) = next {
                        key(&mut bytes, next);
                    }
                }
            }
        }
        bytes
    }

    fn decode(stored_key: &[u8], stored: &[u8]) -> Option<Self> {
        let revision = u64::from_be_bytes(stored_key.get(1..)?.try_into().ok()?);
        let stored = Bytes::copy_from_slice(stored);
        let mut rest = stored.clone();
        let removed = rest.try_get_u32_le().ok()?;
        let wall_ms = rest.try_get_u64_le().ok()?;
        let mut caller = None;
        if rest.first() == Some(&CALLER) {
            rest.advance(1);
            let name = short_key(&mut rest)?;
            if !(1..=CALLER_MAX).contains(&name.len()) {
                return None;
            }
            caller = Some(name);
        }
        let mut parts = Vec::new();
        while let Ok(kind) = rest.try_get_u8() {
            let left = rest.try_get_u64_le().ok()?;
            let part = match kind {
                0 | 1 => {
                    let (start, end) = (short_key(&mut rest)?, short_key(&mut rest)?);
                    Part::Range(KeyRange { start, end: (kind == 0).then_some(end) })
                }
                2 | 3 => {
                    let id = rest.try_get_u64_le().ok()?;
                    let next = if kind == 3 { Some(short_key(&mut rest)?) } else { None };
                    Part::Lease { id, next }
                }
                _ => return None,
            };
            parts.push((part, left));
        }
        Some(Self { revision, wall_ms, caller, removed, parts, stored: Some(stored) })
    }
}

fn short_key(bytes: &mut Bytes) -> Option<Bytes> {
    let len = usize::from(bytes.try_get_u16_le().ok()?);
    (len <= bytes.len()).then(|| bytes.split_to(len))
}

pub(crate) fn deletion_key(revision: u64) -> Vec<u8> {
    tree_key(&[&MetaPrefix::Deletion.bytes(), &revision.to_be_bytes()])
}

/// Can these bytes be a deletion in the tree `Meta`?
pub(crate) fn is_deletion(stored_key: &[u8], stored: &[u8]) -> bool {
    Deletion::decode(stored_key, stored).is_some()
}

/// Identifies a range or lease in [`Deletions`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    /// The index of the deletion.
    deletion: usize,
    /// The index in [`Deletion::parts`].
    part: usize,
}

/// A range or lease of an unfinished deletion.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingPart<'a> {
    /// The revision of the deletion.
    revision: u64,
    pub(crate) part: &'a Part,
    /// The number of keys that are still to be removed, or [`UNCOUNTED`].
    left: u64,
}

/// All unfinished deletions, in the order of their revisions. [`Tree::Kv`] still has keys that
/// they deleted.
#[derive(Clone, Debug, Default)]
pub struct Deletions(pub(crate) Vec<Deletion>);

impl Deletions {
    pub(crate) fn read(txn: &mut Txn<'_>) -> Result<Self, StoreError> {
        if txn.state().deletions == 0 { Ok(Self::default()) } else { Self::all(txn) }
    }

    pub fn of(snapshot: &Snapshot) -> Result<Self, StoreError> {
        if snapshot.state().deletions == 0 {
            return Ok(Self::default());
        }
        Self::all(&mut Budgeted::unlimited(snapshot))
    }

    fn all(source: &mut impl Source) -> Result<Self, StoreError> {
        let mut found = Vec::new();
        let bounds = prefix_bounds(&MetaPrefix::Deletion.bytes());
        source.visit_pairs(Tree::Meta, as_slices(&bounds), false, |key, stored| {
            found.push(Deletion::decode(key, stored));
            true
        })?;
        let found: Option<_> = found.into_iter().collect();
        found.map(Self).ok_or_else(|| corrupt("deletion"))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The deferred deletion that covers this record.
    pub(crate) fn find(&self, key: &[u8], record: &Record<'_>) -> Option<Place> {
        let first = self.0.partition_point(|deletion| deletion.revision <= record.mod_revision);
        let newer = self.0.iter().enumerate().skip(first);
        newer.into_iter().find_map(|(nth, deletion)| {
            let part = deletion.parts.iter().position(|(part, _)| part.covers(key, record))?;
            Some(Place { deletion: nth, part })
        })
    }

    /// The revision of the deferred deletion that covers this record.
    #[must_use]
    pub fn deleted_at(&self, key: &[u8], record: &Record<'_>) -> Option<u64> {
        self.find(key, record).map(|place| self.revision(place))
    }

    pub(crate) fn revision(&self, place: Place) -> u64 {
        self.0[place.deletion].revision
    }

    /// The wall-clock time of the deletion at this revision; 0: unknown.
    pub(crate) fn wall_ms(&self, revision: u64) -> u64 {
        let found = self.0.iter().find(|deletion| deletion.revision == revision);
        found.map_or(0, |deletion| deletion.wall_ms)
    }

    pub(crate) fn cause(&self, place: Place) -> Cause<'_> {
        let Deletion { wall_ms, caller, parts, .. } = &self.0[place.deletion];
        let (part, _) = &parts[place.part];
        Cause::new(part.reason(), *wall_ms, caller.as_deref())
    }

    /// Each range and lease, oldest first.
    pub(crate) fn parts(&self) -> impl Iterator<Item = PendingPart<'_>> {
        self.0.iter().flat_map(|deletion| {
            deletion.parts.iter().map(|(part, left)| PendingPart {
                revision: deletion.revision,
                part,
                left: *left,
            })
        })
    }

    /// The ranges and leases that were deleted up to and including `revision`.
    fn parts_up_to(&self, revision: u64) -> impl Iterator<Item = PendingPart<'_>> {
        self.parts().take_while(move |pending| pending.revision <= revision)
    }

    /// The number of ranges and leases.
    pub(crate) fn len(&self) -> u64 {
        self.0.iter().map(|deletion| deletion.parts.len() as u64).sum()
    }

    /// Is a deletion at or before this revision unfinished?
    pub(crate) fn has_up_to(&self, revision: u64) -> bool {
        self.0.first().is_some_and(|first| first.revision <= revision)
    }

    /// Whether the entry at `revision` deferred a deletion.
    pub(crate) fn has_at(&self, revision: u64) -> bool {
        self.0.last().is_some_and(|last| last.revision == revision)
    }

    /// Whether keys of a lease with this id await removal.
    pub(crate) fn has_keys_of(&self, lease: u64) -> bool {
        self.parts().any(|it| matches!(it.part, Part::Lease { id, .. } if *id == lease))
    }

    /// Has this lease ended before rules 6, so that its id is still taken?
    pub(crate) fn has_lease(&self, id: u64) -> bool {
        self.parts().any(|it| *it.part == Part::Lease { id, next: None })
    }

    /// Has the lease of this claim ended? A lease with very many locks leaves some to the sweeps.
    pub(crate) fn has_claim(&self, claim: &Claim) -> bool {
        self.parts().any(|PendingPart { revision, part, .. }| {
            matches!(part, Part::Lease { id, next: Some(_) } if *id == claim.lease)
                && claim.ticket < revision
        })
    }
}
