//! Checks that the indexes agree with the data that they are built from.
//!
//! Each pair of a tree implies other pairs that must exist. The check hashes the implied pairs and
//! the existing ones and compares the sums. So it needs one pass, in any order, and little memory.
//!
//! Each event implies one other thing: the next event of its key, the key's record, or the key's
//! tombstone. A second pass checks the jump of each event.
//!
//! The digest shows that a node stores the same as the other nodes. This check shows that they are
//! not all wrong in the same way.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::deletions::{Deletions, is_deletion};
use super::digest::digest;
use super::expiry::{self, Expiring, key_expiry_key, lease_expiry_key};
use super::history::{self, Before, Event, EventId, History};
use super::idempotency;
use super::leases::allowance::Charge;
use super::leases::claims::{Claim, lease_lock_key};
use super::leases::contenders::Contender;
use super::leases::lines::lease_place_key;
use super::leases::{Lease, attached_key};
use super::meta_prefix::MetaPrefix;
use super::quotas::{self, Quota};
use super::record::Record;
use store::{Snapshot, StoreError, Tree};

/// The indexes that are checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    KeyEnds,
    LeaseEnds,
    LeaseKeys,
    Locks,
    Events,
    Outcomes,
    Replaced,
}

const KINDS: [(Kind, &str); 7] = [
    (Kind::KeyEnds, "key expiries"),
    (Kind::LeaseEnds, "lease expiries"),
    (Kind::LeaseKeys, "keys by lease"),
    (Kind::Locks, "locks by lease"),
    (Kind::Events, "the newest event of each key"),
    (Kind::Outcomes, "idempotency keys by age"),
    (Kind::Replaced, "long values that were replaced"),
];

/// The check of one database. It is given all pairs, one at a time.
#[derive(Debug)]
pub struct Indexes<'a> {
    snapshot: &'a Snapshot,
    /// The first readable event. Earlier ones are compacted, but may not be swept yet.
    first: EventId,
    /// For each [`Kind`]: the hashes of the existing pairs minus those of the expected ones.
    sums: [u128; KINDS.len()],
    /// Leases that have attached keys but whose own pair has not been seen yet.
    leases: BTreeSet<u64>,
    history_bytes: u64,
    session_bytes: u64,
    /// The summed outcome sizes per owner. Removed when the matching usage pair is seen.
    usage: BTreeMap<Vec<u8>, u64>,
    /// The summed charges per payer. Removed when the matching total is seen.
    charges: BTreeMap<u64, u64>,
    /// The first pair that the state machine cannot have written.
    foreign: Option<String>,
}

impl<'a> Indexes<'a> {
    /// Starts a check of `snapshot`. Pass all of its pairs to [`Indexes::pair`].
    #[must_use]
    pub fn new(snapshot: &'a Snapshot) -> Self {
        let all = (Bound::Unbounded, Bound::Unbounded);
        let first = snapshot.scan(Tree::History, all.0, all.1, false).next_size();
        // If the page cannot be read, the caller's own scan reports it.
        let first =
            first.ok().flatten().and_then(|(stored_key, _)| history::parse_event_key(stored_key));
        let compacted = history::end_of(snapshot.state().compact_revision);
        Self {
            snapshot,
            first: first.unwrap_or((u64::MAX, u32::MAX)).max(compacted),
            sums: [0; KINDS.len()],
            leases: BTreeSet::new(),
            history_bytes: 0,
            session_bytes: 0,
            usage: BTreeMap::new(),
            charges: BTreeMap::new(),
            foreign: None,
        }
    }

    /// Adds a pair. The pairs of one tree must come in order.
    pub fn pair(&mut self, tree: Tree, key: &[u8], value: &[u8]) {
        let known = match tree {
            Tree::Kv => self.record(key, value),
            Tree::History => self.event(key, value),
            Tree::Ttl => self.end(key),
            Tree::Session => self.outcome(key, value),
            Tree::Meta => self.meta(key, value),
            Tree::Deleted => self.deleted(key, value),
            Tree::Replaced => self.replaced(key, value),
        };
        if known.is_none() && self.foreign.is_none() {
            self.foreign = Some(format!("{tree:?} \"{}\"", key.escape_ascii()));
        }
    }

    /// Describes all disagreements.
    #[must_use]
    pub fn wrong(&self) -> Vec<String> {
        let state = self.snapshot.state();
        let mut wrong = Vec::new();
        for (sum, (_, what)) in self.sums.iter().zip(&KINDS) {
            if *sum != 0 {
                wrong.push(format!("the index of {what} disagrees with the data"));
            }
        }
        if let Some(foreign) = &self.foreign {
            wrong.push(format!("{foreign} is an unknown record"));
        }
        if !self.usage.is_empty() {
            wrong.push("the size of an owner's idempotency records is not counted".into());
        }
        if !self.charges.is_empty() {
            wrong.push("the size of a caller's leases and locks is not counted".into());
        }
        let deletions = Deletions::of(self.snapshot).unwrap_or_default();
        if let Some(lease) = self.leases.iter().find(|id| !deletions.has_keys_of(**id)) {
            wrong.push(format!("keys are attached to lease {lease}, which does not exist"));
        }
        for (what, is, should) in [
            ("the history", self.history_bytes, state.history_bytes),
            ("idempotency records", self.session_bytes, state.session_bytes),
        ] {
            if is != should {
                wrong.push(format!("{what} take {is} bytes, and should take {should}"));
            }
        }
        match quotas::first_inaccurate(self.snapshot) {
            Ok(None) => {}
            Ok(Some(prefix)) => wrong.push(format!(
                "the usage counter of quota \"{}\" disagrees with its keys",
                prefix.escape_ascii()
            )),
            Err(error) => wrong.push(format!("quotas cannot be checked: {error}")),
        }
        match first_bad_link(self.snapshot) {
            Ok(None) => {}
            Ok(Some((revision, nth))) => {
                wrong.push(format!(
                    "event {nth} of revision {revision} is not linked to those before it"
                ));
            }
            Err(error) => wrong.push(format!("events cannot be followed: {error}")),
        }
        wrong
    }

    fn add_actual(&mut self, kind: Kind, tree: Tree, key: &[u8], value: &[u8]) {
        let sum = &mut self.sums[kind as usize];
        *sum = sum.wrapping_add(digest(tree, key, value));
    }

    fn add_expected(&mut self, kind: Kind, tree: Tree, key: &[u8], value: &[u8]) {
        let sum = &mut self.sums[kind as usize];
        *sum = sum.wrapping_sub(digest(tree, key, value));
    }

    fn record(&mut self, key: &[u8], value: &[u8]) -> Option<()> {
        let record = Record::decode(value)?;
        if record.expiry_ms != 0 {
            self.add_expected(
                Kind::KeyEnds,
                Tree::Ttl,
                &key_expiry_key(record.expiry_ms, key),
                &[],
            );
        }
        if record.lease != 0 {
            self.add_expected(Kind::LeaseKeys, Tree::Meta, &attached_key(record.lease, key), &[]);
        }
        if record.written_at() >= self.first {
            self.add_expected_event(key, record.written_at(), history::Kind::Put);
        }
        Some(())
    }

    fn deleted(&mut self, key: &[u8], value: &[u8]) -> Option<()> {
        // The tombstone and its event are removed together, so the event must exist.
        self.add_expected_event(key, history::decode_event_id(value)?, history::Kind::Delete);
        Some(())
    }

    /// Expects the event that a record, tombstone or later event refers to.
    fn add_expected_event(&mut self, key: &[u8], at: EventId, kind: history::Kind) {
        if at.0 > self.snapshot.state().compact_revision {
            self.add_expected(Kind::Events, Tree::History, key, &event_summary(at, kind));
        }
    }

    fn event(&mut self, key: &[u8], value: &[u8]) -> Option<()> {
        let at = history::parse_event_key(key)?;
        let event = Event::decode(value)?;
        if at >= self.first {
            self.add_actual(Kind::Events, Tree::History, event.key, &event_summary(at, event.kind));
        }
        let back = event.back().ok().filter(|back| *back < at)?;
        if back >= self.first {
            let kind = match event.before {
                Before::Stored(_) | Before::Moved { .. } => history::Kind::Put,
                Before::Nothing | Before::Deleted(_) => history::Kind::Delete,
            };
            self.add_expected_event(event.key, back, kind);
        }
        if let Before::Moved { len, .. } = event.before {
            let moved = history::replaced_key(at, event.key);
            self.add_expected(Kind::Replaced, Tree::Meta, &moved, &len.to_le_bytes());
        }
        self.history_bytes += event.weight();
        Some(())
    }

    fn replaced(&mut self, key: &[u8], value: &[u8]) -> Option<()> {
        if history::trimmed::is_own_pair(key, value) {
            return Some(());
        }
        Record::decode(value)?;
        let len = u32::try_from(value.len()).ok()?;
        self.add_actual(Kind::Replaced, Tree::Meta, key, &len.to_le_bytes());
        Some(())
    }

    fn end(&mut self, key: &[u8]) -> Option<()> {
        match expiry::decode(key)? {
            (_, Expiring::Key(_)) => self.add_actual(Kind::KeyEnds, Tree::Ttl, key, &[]),
            // A lease must be in exactly one of the two queues.
            (expiry_ms, Expiring::Lease(id)) => {
                self.add_actual(Kind::LeaseEnds, Tree::Ttl, &lease_expiry_key(expiry_ms, id), &[]);
            }
        }
        Some(())
    }

    fn outcome(&mut self, key: &[u8], value: &[u8]) -> Option<()> {
        let (first, name) = key.split_first()?;
        match first {
            0 => {
                let order = idempotency::order_key(name, idempotency::revision(value)?);
                self.add_expected(Kind::Outcomes, Tree::Session, &order, name);
                let weight = idempotency::weight(name, value);
                self.session_bytes += weight;
                if let Some(owner) = idempotency::owner_of(name) {
                    *self.usage.entry(owner.to_vec()).or_default() += weight;
                }
            }
            1 | 3 => self.add_actual(Kind::Outcomes, Tree::Session, key, value),
            2 => {
                let bytes = u64::from_le_bytes(value.try_into().ok()?);
                require(self.usage.remove(name) == Some(bytes))?;
            }
            _ => return None,
        }
        Some(())
    }

    fn meta(&mut self, key: &[u8], value: &[u8]) -> Option<()> {
        let (prefix, rest) = MetaPrefix::split(key)?;
        match prefix {
            MetaPrefix::AttachedKey => {
                self.add_actual(Kind::LeaseKeys, Tree::Meta, key, value);
                self.leases.insert(u64::from_be_bytes(*rest.first_chunk()?));
            }
            MetaPrefix::Lease => {
                let id = u64::from_be_bytes(rest.try_into().ok()?);
                let lease = Lease::decode(value)?;
                self.add_expected(
                    Kind::LeaseEnds,
                    Tree::Ttl,
                    &lease_expiry_key(lease.expiry_ms, id),
                    &[],
                );
                self.leases.remove(&id);
            }
            MetaPrefix::Contender => {
                let contender_key = rest.get(size_of::<u16>()..)?;
                let stored = self.snapshot.get(Tree::Kv, contender_key).ok()??;
                let contender = Contender::of(contender_key, Record::decode(&stored)?.lease)?;
                require(contender.stored_key() == key && value.is_empty())?;
            }
            MetaPrefix::LockHolder => self.claim(lease_lock_key, rest, value)?,
            MetaPrefix::LockWaiter => self.claim(lease_lock_key, counted_name(rest)?, value)?,
            MetaPrefix::LineWaiter => self.claim(lease_place_key, counted_name(rest)?, value)?,
            MetaPrefix::LeaseLock | MetaPrefix::LeasePlace => {
                self.add_actual(Kind::Locks, Tree::Meta, key, value);
            }
            MetaPrefix::Charge => {
                let Charge { payer, bytes } = Charge::decode(value)?;
                let sum = self.charges.entry(payer).or_default();
                *sum = sum.saturating_add(bytes);
                require(!rest.is_empty() && self.snapshot.get(Tree::Meta, rest).ok()?.is_some())?;
            }
            MetaPrefix::ChargeTotal => {
                let sum = self.charges.remove(&u64::from_be_bytes(rest.try_into().ok()?))?;
                require(value == sum.to_le_bytes())?;
            }
            MetaPrefix::Alarms => {
                require(rest.is_empty() && value.len().is_multiple_of(size_of::<u64>()))?
            }
            MetaPrefix::RemovedMember
            | MetaPrefix::OldestRevision
            | MetaPrefix::OwnSince
            | MetaPrefix::Imported => require(rest.is_empty() && value.len() == size_of::<u64>())?,
            MetaPrefix::TermStarts => {
                require(rest.is_empty() && super::landmarks::decode(value).is_ok())?
            }
            MetaPrefix::Catalog => require(!rest.is_empty())?,
            MetaPrefix::Deletion => require(is_deletion(key, value))?,
            MetaPrefix::QuotaSummary => require(rest.is_empty() && matches!(value, [0 | 1]))?,
            MetaPrefix::Quota => drop(Quota::decode(key, value)?),
        }
        Some(())
    }

    fn claim(
        &mut self,
        by_lease: fn(u64, &[u8]) -> Vec<u8>,
        name: &[u8],
        value: &[u8],
    ) -> Option<()> {
        let claim = Claim::decode(value)?;
        let owned = by_lease(claim.lease, name);
        self.add_expected(Kind::Locks, Tree::Meta, &owned, &claim.ticket.to_le_bytes());
        Some(())
    }
}

/// The name at the start of `bytes`, after its length.
fn counted_name(bytes: &[u8]) -> Option<&[u8]> {
    let (len, rest) = bytes.split_first_chunk()?;
    rest.get(..usize::from(u16::from_be_bytes(*len)))
}

fn require(is_valid: bool) -> Option<()> {
    is_valid.then_some(())
}

/// The hashed value of an event.
fn event_summary(at: EventId, kind: history::Kind) -> Vec<u8> {
    [&history::encode_event_id(at)[..], &[kind as u8]].concat()
}

/// Returns the first event whose link to the earlier events of its key is wrong.
fn first_bad_link(snapshot: &Snapshot) -> Result<Option<EventId>, StoreError> {
    let history = History::new(snapshot)?;
    let compact = snapshot.state().compact_revision;
    let mut found = None;
    history.each_after(0, |at, event| {
        if found.is_none() && !is_linked(&history, compact, &event)? {
            found = Some(at);
        }
        Ok(())
    })?;
    Ok(found)
}

fn is_linked(history: &History<'_>, compact: u64, event: &Event<'_>) -> Result<bool, StoreError> {
    let back = event.back()?;
    let link = event.link;
    if back.0 <= compact {
        // The previous event was removed from the history, before or after this event was written.
        // So both kinds of links are possible.
        return Ok(link.depth > 0 && link.jump <= back);
    }
    let arena = store::Arena::default();
    let before = history.event(back, &arena)?;
    if link == history::Link::FIRST {
        return Ok(before.key == event.key);
    }
    let wanted = before.link.next(back, |jump| {
        if jump.0 > compact { Ok(history.event(jump, &arena)?.link.jump) } else { Ok(jump) }
    })?;
    // A jump is empty if its target had been removed when the event was written.
    let is_jump = link.jump == wanted.jump || wanted.jump.0 <= compact && link.jump <= wanted.jump;
    Ok(before.key == event.key && link.depth == wanted.depth && is_jump)
}
