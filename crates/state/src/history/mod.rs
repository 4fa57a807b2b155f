//! The history: every change of every key, in order.
//!
//! An event stores the state of its key *before* the change. The state after it is in the next
//! event of the same key or, for the newest event, in the key's record. So the database stores each
//! value once. To find a past state of a key, look at the first event after that time.
//!
//! The key of an event is its revision and its number within that revision. Its value,
//! little-endian:
//!
//! | bytes | field | meaning |
//! |---|---|---|
//! | 0 | kind | 1 put, 2 delete |
//! | 1 | reason | 0 request, 1 the key expired, 2 its lease ended; 16 more if the time follows, 32 more if the caller follows |
//! | 2..4 | key length | |
//! | 4..8 | depth | number of linked events of the key, including this one |
//! | 8..16 | jump revision | of an earlier event of the key, 0: none |
//! | 16..20 | jump number | of that event within its revision |
//! | 20..28 | time | of a delete, in milliseconds since 1970, if it is known; a put has it in its record |
//! | next | caller | length (u8) and name, if the request named its caller |
//! | rest | key, then the state before | see below |
//!
//! If the record before is long, it is in the tree `Replaced`, and 16 is added to the kind. The
//! state before is then the event that wrote the record, in the form of bytes 8..20, and the length
//! of the record (u32).
//!
//! The state before is the record of the key. If the key did not exist, it is the id of the event
//! that deleted it, in the form of bytes 8..20. It is empty if the history contains no such event.
//!
//! **The events of one key** form a list from the newest to the oldest. The newest event is the one
//! that wrote the key's record; for a deleted key, the tree `Deleted` has its id. Each event leads
//! to the previous one through the record that it replaced. It also has a jump, which leads further
//! back (Myers, *An applicative random-access stack*, 1983). Write the depth as a sum of numbers
//! 2^k - 1, of which only the smallest may occur twice. The jump skips as many events as that
//! smallest number. So a search visits about 3 log2 of the events. To link a new event, the state
//! machine reads at most two older ones, and it never updates an event. The list ends at the first
//! id whose revision has been removed from the history.
//!
//! Those two reads are random, and a key that is rarely written needs no jumps. So if the previous
//! event is older than 1/[`RECENT_PART`] of the history, the depth starts at 1 again. A search
//! crosses such a gap in one step, and few of them fit in the history.
//!
//! The caller is in the event and not in the record, so it counts towards no quota, and is removed
//! with the history.
//!
//! There is no index of events by key, because it would cost two random page accesses for each put.

pub(crate) mod changed_keys;
pub(crate) mod past;
mod quiet;
pub(crate) mod reason;
pub(crate) mod trimmed;

use std::num::NonZeroU64;
use std::ops::Bound;

use bytes::Bytes;

use crate::command::KeyRange;
use crate::deletions::Deletions;
use crate::deletions::reads::Unfinished;
use crate::record::{self, OwnedRecord, Record};
use crate::rules;
use crate::trees::{Budgeted, corrupt, tree_key};
use raft::types::Index;
use reason::{Cause, Reason};
use store::{Arena, DbState, Snapshot, StoreError, Tree};

const HEAD: usize = 20;
/// Added to the kind of an event if the record before is in the tree `Replaced`.
const MOVED: u8 = 16;
/// Added to the reason of an event if its time is known.
const TIMED: u8 = 16;
/// Added to the reason of an event if its caller is known.
const NAMED: u8 = 32;
/// How many events are read at once. Most of them then find the state after them in a later event
/// of the same piece.
const PIECE: usize = 64;
/// An event is recent in the newest 1/`RECENT_PART` of the history's revisions, and in the newest
/// `RECENT_MIN` revisions.
const RECENT_PART: u64 = 16;
const RECENT_MIN: u64 = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Put,
    Delete,
}

/// One change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub revision: u64,
    /// Whether the key was written or deleted.
    pub kind: Kind,
    pub reason: Reason,
    /// The name of the caller who requested it, if that is known.
    pub by: Option<String>,
    /// The wall-clock time of the change in Unix milliseconds; 0 if unknown.
    pub wall_ms: u64,
    pub key: Bytes,
    /// The new record; `None`: the key was deleted.
    pub record: Option<OwnedRecord>,
    /// The record before the change; `None`: the key did not exist.
    pub prev: Option<OwnedRecord>,
}

impl Change {
    /// The lease that the key is attached to, or was before it was deleted; 0: none.
    #[must_use]
    pub fn lease(&self) -> u64 {
        self.record.as_ref().or(self.prev.as_ref()).map_or(0, |record| record.lease)
    }

    /// Roughly how many bytes of memory it takes.
    #[must_use]
    pub fn weight(&self) -> usize {
        let value = |record: &Option<OwnedRecord>| record.as_ref().map_or(0, |it| it.value.len());
        let by = self.by.as_ref().map_or(0, String::len);
        128 + by + self.key.len() + value(&self.record) + value(&self.prev)
    }
}

/// The requested revision has been compacted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gone {
    /// The oldest revision that can still be read. The changes after it are in the history.
    pub oldest: u64,
}

/// A cursor in the history. Inside a deferred deletion, it is only valid for one snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangePosition {
    /// All events before this one were read.
    next: EventId,
    /// The last change read from a deferred deletion, whose events are not in the history yet.
    unfinished: Option<UnfinishedPosition>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct UnfinishedPosition {
    /// The last entry in the snapshot.
    applied: Index,
    part: usize,
    key: Bytes,
}

impl ChangePosition {
    /// The position after all changes up to and including `revision`.
    #[must_use]
    pub fn after(revision: u64) -> Self {
        Self { next: (revision.saturating_add(1), 0), unfinished: None }
    }

    /// The revision up to which, inclusive, all changes were read.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.next.0.saturating_sub(1)
    }

    /// Was a part of the next revision read?
    #[must_use]
    pub fn is_within_revision(&self) -> bool {
        self.next.1 > 0 || self.unfinished.is_some()
    }

    /// Whether reading must continue in the same view.
    #[must_use]
    pub fn needs_its_view(&self) -> bool {
        self.unfinished.is_some()
    }

    /// Can the changes after this position be read from a snapshot whose last entry is `applied`?
    pub(crate) fn is_valid_at(&self, applied: Index) -> bool {
        self.unfinished.as_ref().is_none_or(|last| last.applied == applied)
    }

    fn reach(&mut self, revision: u64) {
        self.next = self.next.max((revision, 0));
        self.unfinished = None;
    }
}

/// A read of changes stops when it reaches either number.
#[derive(Clone, Copy, Debug)]
pub struct ChangeLimit {
    /// Events examined, of any key.
    pub events: usize,
    /// Bytes returned.
    pub bytes: usize,
}

impl ChangeLimit {
    pub const NONE: Self = Self { events: usize::MAX, bytes: usize::MAX };
}

/// Limits on a read of changes.
#[derive(Clone, Copy, Debug)]
pub struct ChangeBudget {
    /// Stops the read at the next revision boundary.
    pub between: ChangeLimit,
    /// Stops the read even inside a revision.
    pub within: ChangeLimit,
}

impl From<ChangeLimit> for ChangeBudget {
    fn from(limit: ChangeLimit) -> Self {
        Self { between: limit, within: limit }
    }
}

struct Found {
    changes: Vec<Change>,
    looked: usize,
    weight: usize,
    at: ChangePosition,
}

impl Found {
    /// Counts the next event, which is of `revision`. `false`: the budget is used up.
    fn has_budget(&mut self, revision: u64, budget: ChangeBudget) -> bool {
        let is_next = self.at.next.0 < revision
            || (self.at.next == (revision, 0) && self.at.unfinished.is_none());
        let ChangeLimit { events, bytes } = if is_next { budget.between } else { budget.within };
        if is_next {
            self.at.reach(revision);
        }
        let has_budget = self.looked == 0 || (self.looked < events && self.weight < bytes);
        self.looked += usize::from(has_budget);
        has_budget
    }

    fn push(&mut self, change: Change) {
        self.weight += change.weight();
        self.changes.push(change);
    }
}

/// A revision and the number of an event in it.
pub(crate) type EventId = (u64, u32);

/// The id that means "no event".
pub(crate) const NOWHERE: EventId = (0, 0);

/// A bound after all events of a revision.
pub(crate) fn end_of(revision: u64) -> EventId {
    (revision, u32::MAX)
}

/// The key of an event in the tree `History`.
pub(crate) fn event_key(at: EventId) -> [u8; 12] {
    let mut stored_key = [0; 12];
    stored_key[..8].copy_from_slice(&at.0.to_be_bytes());
    stored_key[8..].copy_from_slice(&at.1.to_be_bytes());
    stored_key
}

/// The reverse of [`event_key`].
pub(crate) fn parse_event_key(stored_key: &[u8]) -> Option<EventId> {
    let (revision, nth) = stored_key.split_first_chunk::<8>()?;
    Some((u64::from_be_bytes(*revision), u32::from_be_bytes(nth.try_into().ok()?)))
}

/// The key in the tree `Replaced` of a record that the event `at` replaced.
pub(crate) fn replaced_key(at: EventId, key: &[u8]) -> Vec<u8> {
    tree_key(&[&event_key(at), key])
}

/// The reverse of [`replaced_key`].
pub(crate) fn replaced(stored_key: &[u8]) -> Option<(EventId, &[u8])> {
    let (at, key) = stored_key.split_at_checked(12)?;
    Some((parse_event_key(at)?, key))
}

/// An event id as part of a value.
pub(crate) fn encode_event_id(at: EventId) -> [u8; 12] {
    let mut bytes = [0; 12];
    bytes[..8].copy_from_slice(&at.0.to_le_bytes());
    bytes[8..].copy_from_slice(&at.1.to_le_bytes());
    bytes
}

/// The reverse of [`encode_event_id`].
pub(crate) fn decode_event_id(bytes: &[u8]) -> Option<EventId> {
    let (revision, nth) = bytes.split_first_chunk::<8>()?;
    Some((u64::from_le_bytes(*revision), u32::from_le_bytes(nth.try_into().ok()?)))
}

/// How an event is linked to earlier ones of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Link {
    pub(crate) depth: u32,
    pub(crate) jump: EventId,
}

impl Link {
    /// The link of an event without a predecessor.
    pub(crate) const FIRST: Self = Self { depth: 1, jump: NOWHERE };

    /// The link of an event whose predecessor has the id `back` and this link. `jump_of` returns
    /// the jump of the event that this link jumps to.
    pub(crate) fn next<E>(
        self,
        back: EventId,
        jump_of: impl FnOnce(EventId) -> Result<EventId, E>,
    ) -> Result<Self, E> {
        let jump = if is_doubled(self.depth) { jump_of(self.jump)? } else { back };
        // If the depth overflows, a new list starts on top of the old one.
        Ok(Self { depth: self.depth.checked_add(1).unwrap_or(1), jump })
    }
}

/// A new event gets [`Link::FIRST`] unless its predecessor is newer than this revision.
pub(crate) fn link_horizon(state: &DbState) -> u64 {
    if state.rules < rules::SPARSE_JUMPS {
        return state.compact_revision;
    }
    let span = state.revision.saturating_sub(state.compact_revision);
    state.compact_revision + span.saturating_sub(RECENT_MIN.max(span / RECENT_PART))
}

/// Write `depth` as a sum of numbers 2^k - 1. Does the smallest of them occur twice?
fn is_doubled(depth: u32) -> bool {
    let mut rest = u64::from(depth);
    while rest != 0 {
        let largest = (1 << (rest + 1).ilog2()) - 1;
        rest -= largest;
        if rest == largest {
            return true;
        }
    }
    false
}

/// The state of a key before an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Before<'a> {
    /// The key did not exist, and the history has no earlier event of it.
    Nothing,
    /// This event had deleted the key.
    Deleted(EventId),
    /// The encoded record.
    Stored(&'a [u8]),
    /// A record that is in the tree `Replaced`.
    Moved {
        /// The event that wrote it.
        written_at: EventId,
        len: u32,
    },
}

impl Before<'_> {
    fn has_record(&self) -> bool {
        matches!(self, Self::Stored(_) | Self::Moved { .. })
    }

    /// The previous event of the key. The history may have dropped it.
    pub(crate) fn written_by(&self) -> Result<EventId, StoreError> {
        match self {
            Self::Nothing => Ok(NOWHERE),
            Self::Deleted(at) | Self::Moved { written_at: at, .. } => Ok(*at),
            Self::Stored(record) => {
                let record = Record::decode(record).ok_or_else(|| corrupt("event"))?;
                Ok(record.written_at())
            }
        }
    }
}

/// An event in its stored form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Event<'a> {
    pub(crate) kind: Kind,
    pub(crate) cause: Cause<'a>,
    pub(crate) key: &'a [u8],
    pub(crate) link: Link,
    pub(crate) before: Before<'a>,
}

impl<'a> Event<'a> {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let kind = match self.kind {
            Kind::Put => 1,
            Kind::Delete => 2,
        };
        let kind = if let Before::Moved { .. } = self.before { kind | MOVED } else { kind };
        let Cause { reason, wall_ms, caller } = self.cause;
        let reason = match reason {
            Reason::Request => 0,
            Reason::Ttl => 1,
            Reason::Lease => 2,
        };
        let time = wall_ms.to_le_bytes();
        let (reason, time) =
            if wall_ms == 0 { (reason, &[][..]) } else { (reason | TIMED, &time[..]) };
        let caller_len = [u8::try_from(caller.len()).expect("checked when decoded")];
        let (reason, caller_len) =
            if caller.is_empty() { (reason, &[][..]) } else { (reason | NAMED, &caller_len[..]) };
        let len = u16::try_from(self.key.len()).expect("keys are short").to_le_bytes();
        let depth = self.link.depth.to_le_bytes();
        let jump = encode_event_id(self.link.jump);
        let mut other = Vec::new();
        let before = match self.before {
            Before::Nothing => &[][..],
            Before::Deleted(at) => {
                other.extend(encode_event_id(at));
                &other
            }
            Before::Moved { written_at, len } => {
                other.extend(encode_event_id(written_at));
                other.extend(len.to_le_bytes());
                &other
            }
            Before::Stored(record) => record,
        };
        tree_key(&[
            &[kind, reason],
            &len,
            &depth,
            &jump,
            time,
            caller_len,
            caller,
            self.key,
            before,
        ])
    }

    pub(crate) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let (head, rest) = bytes.split_first_chunk::<HEAD>()?;
        let &[kind, reason, low, high, ..] = head;
        let is_moved = kind & MOVED != 0;
        let kind = match kind & !MOVED {
            1 => Kind::Put,
            2 => Kind::Delete,
            _ => return None,
        };
        let (wall_ms, rest) = if reason & TIMED == 0 {
            (0, rest)
        } else {
            let (wall_ms, rest) = rest.split_first_chunk()?;
            (NonZeroU64::new(u64::from_le_bytes(*wall_ms))?.get(), rest)
        };
        let (caller, rest) = if reason & NAMED == 0 {
            (&[][..], rest)
        } else {
            let (len, rest) = rest.split_first().filter(|(len, _)| **len > 0)?;
            rest.split_at_checked(usize::from(*len))?
        };
        let reason = match reason & !(TIMED | NAMED) {
            0 => Reason::Request,
            1 => Reason::Ttl,
            2 => Reason::Lease,
            _ => return None,
        };
        let depth = u32::from_le_bytes(*head.get(4..)?.first_chunk()?);
        let link = Link { depth, jump: decode_event_id(head.get(8..)?)? };
        let (key, before) = rest.split_at_checked(usize::from(u16::from_le_bytes([low, high])))?;
        let before = match before.len() {
            _ if is_moved => {
                let (written_at, len) = before.split_at_checked(12)?;
                let len = u32::from_le_bytes(len.try_into().ok()?);
                Before::Moved { written_at: decode_event_id(written_at)?, len }
            }
            0 => Before::Nothing,
            12 => Before::Deleted(decode_event_id(before)?),
            _ => Before::Stored(before),
        };
        Some(Self { kind, cause: Cause { reason, wall_ms, caller }, key, link, before })
    }

    /// The size of the event with its key, for `history_bytes`. A delete counts the key twice,
    /// because the tree `Deleted` contains it too.
    pub(crate) fn weight(&self) -> u64 {
        let before = match self.before {
            Before::Nothing => 0,
            Before::Deleted(_) => 12,
            Before::Stored(record) => record.len(),
            Before::Moved { len, .. } => len as usize,
        };
        let keys = match self.kind {
            Kind::Put => 1,
            Kind::Delete => 2,
        };
        (HEAD + self.cause.caller.len() + keys * self.key.len() + before + 64) as u64
    }

    /// The previous event of the key. The history may have dropped it.
    pub(crate) fn back(&self) -> Result<EventId, StoreError> {
        self.before.written_by()
    }
}

/// Decodes a pair of the tree `History`.
pub(crate) fn decode<'a>(
    stored_key: &[u8],
    event: &'a [u8],
) -> Result<(EventId, Event<'a>), StoreError> {
    parse_event_key(stored_key).zip(Event::decode(event)).ok_or_else(|| corrupt("event"))
}

/// Finds the first event of a key after the event id `after`, searching back from the newest.
pub(crate) fn first_after<'a>(
    key: &[u8],
    newest: EventId,
    after: EventId,
    mut event_at: impl FnMut(EventId) -> Result<Event<'a>, StoreError>,
) -> Result<Option<(EventId, Event<'a>)>, StoreError> {
    let mut at = newest;
    if at <= after {
        return Ok(None);
    }
    loop {
        let event = event_at(at)?;
        let back = event.back()?;
        let jump = event.link.jump;
        if event.key != key || back >= at || jump > back {
            return Err(corrupt("event"));
        }
        at = if jump > after {
            jump
        } else if back > after {
            back
        } else {
            return Ok(Some((at, event)));
        };
    }
}

/// The deletion of a key whose record is still in the tree.
fn deleted(revision: u64, cause: Cause<'_>, key: &[u8], record: &Record<'_>) -> Change {
    let key = Bytes::copy_from_slice(key);
    let prev = Some(record.to_owned());
    let Cause { reason, wall_ms, .. } = cause;
    Change {
        revision,
        kind: Kind::Delete,
        reason,
        by: cause.by(),
        wall_ms,
        key,
        record: None,
        prev,
    }
}

/// A key at one point of the history.
#[derive(Clone, Copy, Debug)]
struct KeyState<'a> {
    /// `None`: the key does not exist.
    record: Option<Record<'a>>,
    /// The event that led to this state. The history may have dropped it.
    event: EventId,
}

/// Reads the history in a snapshot. Records and events that the store has to copy are kept in the
/// caller's arena.
#[derive(Clone, Debug)]
pub(crate) struct History<'a> {
    snapshot: &'a Snapshot,
    deletions: Deletions,
}

impl<'a> History<'a> {
    pub(crate) fn new(snapshot: &'a Snapshot) -> Result<Self, StoreError> {
        Ok(Self { snapshot, deletions: Deletions::of(snapshot)? })
    }

    pub(crate) fn deletions(&self) -> &Deletions {
        &self.deletions
    }

    fn stored<'r>(
        &self,
        tree: Tree,
        key: &[u8],
        arena: &'r Arena,
    ) -> Result<Option<&'r [u8]>, StoreError>
    where
        'a: 'r,
    {
        Ok(self.snapshot.get(tree, key)?.map(|value| arena.keep(value)))
    }

    pub(crate) fn event<'r>(&self, at: EventId, arena: &'r Arena) -> Result<Event<'r>, StoreError>
    where
        'a: 'r,
    {
        let bytes = self.stored(Tree::History, &event_key(at), arena)?;
        bytes.and_then(Event::decode).ok_or_else(|| corrupt("event"))
    }

    /// The record of the key before an event.
    fn before<'r>(
        &self,
        at: EventId,
        event: &Event<'r>,
        arena: &'r Arena,
    ) -> Result<Option<Record<'r>>, StoreError>
    where
        'a: 'r,
    {
        let stored = match event.before {
            Before::Nothing | Before::Deleted(_) => return Ok(None),
            Before::Stored(stored) => Some(stored),
            Before::Moved { .. } => {
                self.stored(Tree::Replaced, &replaced_key(at, event.key), arena)?
            }
        };
        stored.and_then(Record::decode).map(Some).ok_or_else(|| corrupt("event"))
    }

    /// The state of a key after its newest event, ignoring deferred deletions.
    fn newest<'r>(&self, key: &[u8], arena: &'r Arena) -> Result<KeyState<'r>, StoreError>
    where
        'a: 'r,
    {
        if let Some(stored) = self.stored(Tree::Kv, key, arena)? {
            let record = record::decode(key, stored)?;
            return Ok(KeyState { record: Some(record), event: record.written_at() });
        }
        let event = match self.stored(Tree::Deleted, key, arena)? {
            Some(bytes) => decode_event_id(bytes).ok_or_else(|| corrupt("deleted key"))?,
            None => NOWHERE,
        };
        Ok(KeyState { record: None, event })
    }

    /// The state of a key after all events up to `at`.
    fn state_at<'r>(
        &self,
        key: &[u8],
        at: EventId,
        arena: &'r Arena,
    ) -> Result<KeyState<'r>, StoreError>
    where
        'a: 'r,
    {
        let newest = self.newest(key, arena)?;
        if let Some(record) = &newest.record
            && let Some(deleted_at) = self.deletions.deleted_at(key, record)
            && deleted_at <= at.0
        {
            return Ok(KeyState { record: None, event: end_of(deleted_at) });
        }
        let after = at.max(end_of(self.snapshot.state().compact_revision));
        match first_after(key, newest.event, after, |at| self.event(at, arena))? {
            Some((at, next)) => {
                Ok(KeyState { record: self.before(at, &next, arena)?, event: next.back()? })
            }
            None => Ok(newest),
        }
    }

    /// The record of a key after `revision`, which must still be in the history.
    pub(crate) fn at<'r>(
        &self,
        key: &[u8],
        revision: u64,
        arena: &'r Arena,
    ) -> Result<Option<Record<'r>>, StoreError>
    where
        'a: 'r,
    {
        Ok(self.state_at(key, end_of(revision), arena)?.record)
    }

    /// The time of an event of `revision`: that of the record that it wrote, or else of its cause.
    pub(crate) fn stamp_ms(&self, revision: u64, event: &Event<'_>) -> Result<u64, StoreError> {
        let arena = Arena::default();
        let written = self.at(event.key, revision, &arena)?;
        Ok(written.map_or(event.cause.wall_ms, |record| record.wall_ms))
    }

    /// The cause of a key's last change up to and including `revision`, if the history has it.
    pub(crate) fn last_cause<'r>(
        &'r self,
        key: &[u8],
        revision: u64,
        arena: &'r Arena,
    ) -> Result<Option<Cause<'r>>, StoreError> {
        let at = self.state_at(key, end_of(revision), arena)?.event;
        if at.0 <= self.snapshot.state().compact_revision {
            return Ok(None);
        }
        if at != end_of(at.0) {
            return Ok(Some(self.event(at, arena)?.cause));
        }
        // The last change is a deferred deletion, whose event is not written yet.
        let Some(record) = self.newest(key, arena)?.record else { return Ok(None) };
        Ok(self.deletions.find(key, &record).map(|place| self.deletions.cause(place)))
    }

    fn change(
        &self,
        at: EventId,
        event: &Event<'_>,
        after: Option<&Record<'_>>,
    ) -> Result<Change, StoreError> {
        let record = match event.kind {
            Kind::Delete => None,
            Kind::Put => Some(after.ok_or_else(|| corrupt("event"))?.to_owned()),
        };
        Ok(Change {
            revision: at.0,
            kind: event.kind,
            reason: event.cause.reason,
            by: event.cause.by(),
            wall_ms: record.as_ref().map_or(event.cause.wall_ms, |record| record.wall_ms),
            key: Bytes::copy_from_slice(event.key),
            record,
            prev: self.before(at, event, &Arena::default())?.map(|record| record.to_owned()),
        })
    }

    /// Reads the changes after `from` whose keys are `wanted`, in order, until the budget is used
    /// up.
    pub(crate) fn read(
        &self,
        from: &ChangePosition,
        wanted: impl Fn(&[u8]) -> bool,
        budget: ChangeBudget,
    ) -> Result<(Vec<Change>, ChangePosition), StoreError> {
        let mut found = Found { changes: Vec::new(), looked: 0, weight: 0, at: from.clone() };
        let mut scan = self.scan_from(from.next);
        let mut unfinished = self.deletions.after(from.revision()).peekable();
        // Returns `false` if the budget is used up first.
        let mut read_deletions_before = |revision: u64, found: &mut Found| {
            while let Some(deletion) = unfinished.next_if(|(at, _)| *at < revision) {
                if !self.unfinished(&deletion, &wanted, budget, found)? {
                    return Ok(false);
                }
            }
            Ok::<_, StoreError>(true)
        };
        loop {
            let arena = Arena::default();
            let mut piece = Vec::new();
            while piece.len() < PIECE
                && let Some((stored_key, stored)) = scan.next_in(&arena)?
            {
                piece.push(decode(stored_key, stored)?);
            }
            if piece.is_empty() {
                if read_deletions_before(u64::MAX, &mut found)? {
                    found.at.reach(self.snapshot.state().revision.saturating_add(1));
                }
                return Ok((found.changes, found.at));
            }
            for ((at, event), following) in piece.iter().zip(1..) {
                // Deferred deletions of earlier revisions come before this event.
                if !read_deletions_before(at.0, &mut found)? || !found.has_budget(at.0, budget) {
                    return Ok((found.changes, found.at));
                }
                if wanted(event.key) {
                    let arena = Arena::default();
                    let later = piece.get(following..).unwrap_or_default();
                    let after = self.after(*at, event.key, later, &arena)?;
                    found.push(self.change(*at, event, after.as_ref())?);
                }
                found.at.next = (at.0, at.1.saturating_add(1));
            }
        }
    }

    /// Reads the changes of a deletion that are not in the history yet, in the order of their keys.
    /// Returns whether these were all.
    fn unfinished(
        &self,
        (revision, parts): &(u64, Vec<Unfinished>),
        wanted: &impl Fn(&[u8]) -> bool,
        budget: ChangeBudget,
        found: &mut Found,
    ) -> Result<bool, StoreError> {
        let applied = self.snapshot.state().applied.index;
        let (first, mut start) = match found.at.unfinished.take() {
            Some(last) => (last.part, Bytes::from([&last.key[..], &[0]].concat())),
            None => (0, Bytes::new()),
        };
        for (part_nth, part) in parts.iter().enumerate().skip(first) {
            let range = KeyRange { start: std::mem::take(&mut start), end: None };
            let mut add = |key: &[u8], record: Record<'_>| {
                if !found.has_budget(*revision, budget) {
                    return false;
                }
                if wanted(key) {
                    found.push(deleted(*revision, self.deletions.cause(part.place), key, &record));
                }
                let key = Bytes::copy_from_slice(key);
                found.at.unfinished = Some(UnfinishedPosition { applied, part: part_nth, key });
                true
            };
            if !part.visit(
                &self.deletions,
                &mut Budgeted::unlimited(self.snapshot),
                &range,
                &mut add,
            )? {
                return Ok(false);
            }
        }
        found.at.reach(revision.saturating_add(1));
        Ok(true)
    }

    /// The record of a key after its event `at`. `later` has events that follow without a gap. If
    /// one of them is of the same key, it saves a search.
    fn after<'r>(
        &self,
        at: EventId,
        key: &[u8],
        later: &[(EventId, Event<'r>)],
        arena: &'r Arena,
    ) -> Result<Option<Record<'r>>, StoreError>
    where
        'a: 'r,
    {
        if let Some((at, next)) = later.iter().find(|(_, event)| event.key == key) {
            return self.before(*at, next, arena);
        }
        let after = self.state_at(key, at, arena)?;
        if after.event == at { Ok(after.record) } else { Err(corrupt("event")) }
    }

    /// Calls `visit` with each event after `revision`, oldest first.
    pub(crate) fn each_after(
        &self,
        revision: u64,
        mut visit: impl FnMut(EventId, Event<'_>) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let mut scan = self.scan_from((revision.saturating_add(1), 0));
        while let Some((found, bytes)) = scan.next()? {
            let (at, event) = decode(found, bytes)?;
            visit(at, event)?;
        }
        Ok(())
    }

    pub(crate) fn scan_from(&self, first: EventId) -> store::Scan<'a> {
        let start = event_key(first);
        self.snapshot.scan(Tree::History, Bound::Included(&start), Bound::Unbounded, false)
    }

    /// See [`crate::View::history_while`].
    pub(crate) fn of(
        &self,
        key: &[u8],
        before: u64,
        most: usize,
        bytes: usize,
        mut admit: impl FnMut(usize) -> bool,
    ) -> Result<(Vec<Change>, bool), StoreError> {
        let mut changes = Vec::new();
        let mut weight = 0;
        let arena = &Arena::default();
        let KeyState { record: mut after, event: mut at } =
            self.state_at(key, end_of(before.saturating_sub(1)), arena)?;
        if let Some(record) = self.newest(key, arena)?.record
            && let Some(place) = self.deletions.find(key, &record)
            && at == end_of(self.deletions.revision(place))
            && at.0 > self.snapshot.state().compact_revision
        {
            if most == 0 {
                return Ok((changes, true));
            }
            let change = deleted(at.0, self.deletions.cause(place), key, &record);
            weight += change.weight();
            changes.push(change);
            after = Some(record);
            at = record.written_at();
        }
        let gone = end_of(self.snapshot.state().compact_revision);
        while at > gone {
            let event = self.event(at, arena)?;
            let back = event.back()?;
            if event.key != key || back >= at {
                return Err(corrupt("event"));
            }
            let value_len = after.as_ref().map_or(0, |record| record.value.len());
            if changes.len() >= most || weight >= bytes || !admit(value_len) {
                return Ok((changes, true));
            }
            let change = self.change(at, &event, after.as_ref())?;
            weight += change.weight();
            changes.push(change);
            after = self.before(at, &event, arena)?;
            at = back;
        }
        Ok((changes, false))
    }
}
