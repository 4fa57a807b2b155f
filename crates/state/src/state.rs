//! The changes of one log entry. Every write of the state machine goes through [`State`], which
//! keeps the digest, the history and the indexes consistent with the keys.
//!
//! The trees contain:
//!
//! | tree | key | value |
//! |---|---|---|
//! | `Kv` | the key | a [`Record`] |
//! | `History` | revision, number of the event in it | an event: see `history/` |
//! | `Deleted` | a deleted key whose delete event is still in the history | the id of that event |
//! | `Replaced` | revision, number of the event that replaced it, key | a long [`Record`] |
//! | `Replaced` | 0, 0, name | a span of trimmed deletions: see `history/trimmed.rs` |
//! | `Ttl` | a place in a queue of `expiry.rs` | nothing |
//! | `Session` | 0, idempotency key | the outcome: see `idempotency/` |
//! | `Session` | 1, revision | the idempotency key |
//! | `Session` | 3, owner, 0, revision | the same, if it has an owner |
//! | `Session` | 2, owner | how many bytes its outcomes take |
//! | `Meta` | a prefix of `meta_prefix.rs`, ... | leases, locks, deletions, quotas, alarms, marks, recent terms and the catalog |
//!
//! Numbers in keys are big-endian, so that the tree sorts them by value.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use super::command::usage::Usage;
use super::command::{Command, Content, Keep, Lifetime, Request, Written};
use super::deletions::{DeleteBudget, Deletions};
use super::digest::digest;
use super::expiry::key_expiry_key;
use super::history::reason::{Cause, Reason};
use super::history::{self, Before, Event, EventId, Kind, Link, NOWHERE};
use super::leases;
use super::limits::Limits;
use super::quotas::QuotaCache;
use super::record::{OwnedRecord, Record, decode};
use super::rules;
use super::trees::{as_slices, corrupt, prefix_bounds};
use store::{Pairs, Steps, StoreError, Tree, Txn};

/// A longer record moves to [`Tree::Replaced`] when it is replaced, instead of being copied into the
/// event. This determines the stored pairs, so it must not follow the store's page layout.
const LONG_RECORD: usize = 1024;

/// The state while one entry is applied.
pub(super) struct State<'t, 'd> {
    pub(super) txn: &'t mut Txn<'d>,
    /// The log index of the entry.
    pub(super) revision: u64,
    /// The replicated clock, in milliseconds.
    pub(super) now_ms: u64,
    /// See [`super::Request::wall_ms`].
    pub(super) wall_ms: u64,
    /// The request in the entry, which names the caller's owner.
    pub(super) request: &'t Request,
    /// The id of the lease that this entry has created.
    pub(super) new_lease: u64,
    /// How many events this entry has recorded so far.
    events: u32,
    /// The unfinished deletions of this entry and of earlier ones.
    pub(super) deletions: Deletions,
    /// What this entry may still delete at once.
    pub(super) budget: DeleteBudget,
    pub(super) limits: &'t Limits,
    pub(super) quotas: QuotaCache,
    /// The names and revisions of deletions that leave the history with this entry.
    pub(super) trimmed: BTreeMap<Vec<u8>, u64>,
}

/// A key's current record. Of a long record, only the metadata is loaded.
pub(super) struct Current {
    bytes: Vec<u8>,
    /// The length of the whole record.
    len: usize,
}

impl Current {
    /// The record; a long value is empty.
    pub(super) fn record(&self, key: &[u8]) -> Result<Record<'_>, StoreError> {
        decode(key, &self.bytes)
    }

    /// The length of the whole record.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn usage(current: Option<&Self>, key: &[u8]) -> Usage {
        current.map_or(Usage::NONE, |current| Usage::of(key, current.len))
    }

    fn is_long(&self) -> bool {
        self.bytes.len() < self.len
    }
}

impl<'t, 'd> State<'t, 'd> {
    pub(super) fn new(
        txn: &'t mut Txn<'d>,
        revision: u64,
        request: &'t Request,
        limits: &'t Limits,
    ) -> Result<Self, StoreError> {
        let now_ms = txn.state().time_ms;
        let deletions = Deletions::read(txn)?;
        let budget = DeleteBudget::new(limits);
        Ok(Self {
            txn,
            revision,
            now_ms,
            wall_ms: request.wall_ms,
            request,
            new_lease: revision,
            events: 0,
            deletions,
            budget,
            limits,
            quotas: QuotaCache::default(),
            trimmed: BTreeMap::new(),
        })
    }

    /// For changes that no client has asked for.
    pub(super) fn without_request(
        txn: &'t mut Txn<'d>,
        revision: u64,
        limits: &'t Limits,
    ) -> Result<Self, StoreError> {
        static NONE: LazyLock<Request> = LazyLock::new(|| Command::Batch(Vec::new()).into());
        Self::new(txn, revision, &NONE, limits)
    }

    /// Do large deletions take several entries, and do long values move to the history?
    pub(super) fn defers(&self) -> bool {
        self.txn.state().rules >= rules::DEFERRED_DELETIONS
    }

    /// Is the work of an entry bounded, and does a lease end completely in one entry?
    pub(super) fn is_bounded(&self) -> bool {
        self.txn.state().rules >= rules::BOUNDED_WORK
    }

    /// The revision of the last change of any key.
    pub(super) fn store_revision(&self) -> u64 {
        self.txn.state().revision
    }

    /// Runs a lookup outside the entry's budget of steps, so that it cannot make the entry fail.
    pub(super) fn unmetered<T>(&mut self, lookup: impl FnOnce(&mut Self) -> T) -> T {
        let steps = std::mem::replace(self.txn.steps(), Steps::UNLIMITED);
        let result = lookup(self);
        *self.txn.steps() = steps;
        result
    }

    /// Runs a lookup that depends on what the history contains. A replay on a backup has another
    /// history, so the lookup must not count towards the budget. A change needs at most three.
    fn history_lookup<T>(&mut self, lookup: impl FnOnce(&mut Self) -> T) -> T {
        let is_free = self.txn.state().rules >= rules::COMPACT_BACKUPS;
        if is_free { self.unmetered(lookup) } else { lookup(self) }
    }

    /// Stores a pair. `old` is the value that it replaces, if there is one.
    pub(super) fn set(
        &mut self,
        tree: Tree,
        key: &[u8],
        value: &[u8],
        old: Option<&[u8]>,
    ) -> Result<(), StoreError> {
        self.txn.put(tree, key, value)?;
        let state = self.txn.state_mut();
        if let Some(old) = old {
            state.digest = state.digest.wrapping_sub(digest(tree, key, old));
        }
        state.digest = state.digest.wrapping_add(digest(tree, key, value));
        Ok(())
    }

    /// Removes an existing pair, whose value is `old`.
    pub(super) fn unset(&mut self, tree: Tree, key: &[u8], old: &[u8]) -> Result<(), StoreError> {
        self.txn.delete(tree, key)?;
        let state = self.txn.state_mut();
        state.digest = state.digest.wrapping_sub(digest(tree, key, old));
        Ok(())
    }

    /// Returns up to `most` pairs whose keys begin with `prefix`.
    pub(super) fn collect_prefix(
        &mut self,
        tree: Tree,
        prefix: &[u8],
        most: usize,
    ) -> Result<Pairs, StoreError> {
        self.txn.collect(tree, as_slices(&prefix_bounds(prefix)), most)
    }

    /// A key's current record. If a deferred deletion covers the key, removes it now and returns
    /// `None`.
    pub(super) fn current(&mut self, key: &[u8]) -> Result<Option<Current>, StoreError> {
        let Some(current) = self.unfiltered(key)? else { return Ok(None) };
        let place = self.deletions.find(key, &current.record(key)?);
        let Some(place) = place else { return Ok(Some(current)) };
        self.remove_deleted(place, key, &current)?;
        Ok(None)
    }

    /// A key's stored record, ignoring deferred deletions.
    pub(super) fn unfiltered(&mut self, key: &[u8]) -> Result<Option<Current>, StoreError> {
        let splits = self.defers();
        let current = self.txn.with_value(Tree::Kv, key, |bytes| {
            let len = bytes.len();
            let head = Record::decode(bytes).map_or(len, |record| len - record.value.len());
            let kept = if splits && len > LONG_RECORD { head } else { len };
            Current { bytes: bytes.get(..kept).unwrap_or(bytes).to_vec(), len }
        })?;
        Ok(current)
    }

    /// The current record of a key with its value.
    pub(super) fn whole(
        &mut self,
        key: &[u8],
        current: &Current,
    ) -> Result<OwnedRecord, StoreError> {
        if !current.is_long() {
            return Ok(current.record(key)?.to_owned());
        }
        let owned = |bytes: &[u8]| decode(key, bytes).map(|record| record.to_owned());
        self.txn.with_value(Tree::Kv, key, owned)?.ok_or_else(|| corrupt("record"))?
    }

    /// Writes a key. The caller has checked that the lease exists.
    pub(super) fn write(
        &mut self,
        key: &[u8],
        content: &Content,
        keep: Keep,
        current: Option<&Current>,
        prev: bool,
    ) -> Result<Written, StoreError> {
        let old = current.map(|current| current.record(key)).transpose()?;
        let before = match current {
            Some(current) if prev || keep.value => Some(self.whole(key, current)?),
            Some(_) | None => None,
        };
        let (value, content_type) = match &before {
            Some(before) if keep.value => (&before.value, &before.content_type),
            Some(_) | None => (&content.value, &content.content_type),
        };
        let revision = self.revision;
        let (lease, expiry_ms) = match content.lifetime {
            _ if keep.lifetime => old.map_or((0, 0), |old| (old.lease, old.expiry_ms)),
            Lifetime::Endless => (0, 0),
            Lifetime::Ttl(ms) => (0, self.now_ms.saturating_add(ms)),
            Lifetime::Lease(id) => (id, 0),
            Lifetime::NewLease => (self.new_lease, 0),
        };
        let record = Record {
            create_revision: old.map_or(revision, |record| record.create_revision),
            mod_revision: revision,
            nth: self.events,
            version: old.map_or(1, |record| record.version + 1),
            lease,
            expiry_ms,
            wall_ms: self.wall_ms,
            content_type,
            value,
        };
        if let Some(old) = old {
            self.detach(key, &old, lease)?;
        }
        self.attach(key, lease, expiry_ms)?;
        let mut bytes = Vec::new();
        record.encode(&mut bytes);
        self.account(key, Current::usage(current, key), Usage::of(key, bytes.len()))?;
        let at = (revision, self.events);
        let before_event = match current {
            Some(current) if current.is_long() => {
                self.move_to_history(at, key, current, Some(&bytes))?
            }
            Some(current) => {
                self.set(Tree::Kv, key, &bytes, Some(&current.bytes))?;
                Before::Stored(&current.bytes)
            }
            None => {
                self.exclude(key)?;
                self.set(Tree::Kv, key, &bytes, None)?;
                self.history_lookup(|state| state.undelete(key))?
                    .map_or(Before::Nothing, Before::Deleted)
            }
        };
        // A put's timestamp is in its record, not its event.
        let cause = Cause::new(Reason::Request, 0, self.request.caller.as_deref());
        self.event(at, Kind::Put, cause, key, before_event)?;
        self.events += 1;
        let ttl_ms = match content.lifetime {
            Lifetime::Ttl(ms) if !keep.lifetime => ms,
            Lifetime::Ttl(_) | Lifetime::Endless | Lifetime::Lease(_) | Lifetime::NewLease => {
                expiry_ms.saturating_sub(self.now_ms).max(u64::from(expiry_ms != 0))
            }
        };
        Ok(Written {
            revision,
            create_revision: record.create_revision,
            version: record.version,
            lease,
            ttl_ms,
            prev: if prev { before } else { None },
        })
    }

    /// Deletes a key with this entry.
    pub(super) fn erase(
        &mut self,
        key: &[u8],
        current: &Current,
        reason: Reason,
    ) -> Result<(), StoreError> {
        let at = (self.revision, self.events);
        self.events += 1;
        let cause = Cause::new(reason, self.wall_ms, self.request.caller.as_deref());
        self.erase_at(at, cause, key, current)
    }

    /// Deletes a key and records the event at `at`, unless that revision is already compacted.
    pub(super) fn erase_at(
        &mut self,
        at: EventId,
        cause: Cause<'_>,
        key: &[u8],
        current: &Current,
    ) -> Result<(), StoreError> {
        let old = current.record(key)?;
        self.detach(key, &old, 0)?;
        self.account(key, Usage::of(key, current.len), Usage::NONE)?;
        if !self.is_kept(at) {
            self.note_trimmed(key, at.0);
            return self.history_lookup(|state| state.discard(Tree::Kv, key));
        }
        let before = if current.is_long() {
            self.move_to_history(at, key, current, None)?
        } else {
            self.unset(Tree::Kv, key, &current.bytes)?;
            Before::Stored(&current.bytes)
        };
        self.event(at, Kind::Delete, cause, key, before)?;
        self.set(Tree::Deleted, key, &history::encode_event_id(at), None)
    }

    /// Moves a long record to the event that replaces it. The key gets the record `successor`, or is
    /// deleted.
    fn move_to_history(
        &mut self,
        at: EventId,
        key: &[u8],
        current: &Current,
        successor: Option<&[u8]>,
    ) -> Result<Before<'static>, StoreError> {
        let to = history::replaced_key(at, key);
        if !self.txn.move_value((Tree::Kv, key), (Tree::Replaced, &to), successor)? {
            return Err(corrupt("long record"));
        }
        if let Some(record) = successor {
            let state = self.txn.state_mut();
            state.digest = state.digest.wrapping_add(digest(Tree::Kv, key, record));
        }
        let len = u32::try_from(current.len).map_err(|_| corrupt("long record"))?;
        Ok(Before::Moved { written_at: current.record(key)?.written_at(), len })
    }

    /// Removes an existing pair, whatever its value is.
    pub(super) fn discard(&mut self, tree: Tree, key: &[u8]) -> Result<(), StoreError> {
        let sum = self.txn.with_value(tree, key, |value| digest(tree, key, value))?;
        self.txn.delete(tree, key)?;
        let state = self.txn.state_mut();
        state.digest = state.digest.wrapping_sub(sum.unwrap_or(0));
        Ok(())
    }

    /// Changes only the expiry of a key; 0 removes it. A new expiry also detaches the key from its
    /// lease.
    pub(super) fn touch(&mut self, key: &[u8], expiry_ms: u64) -> Result<(), StoreError> {
        let stored = self.txn.get(Tree::Kv, key)?.ok_or_else(|| corrupt("record"))?;
        let old = decode(key, &stored)?;
        let lease = if expiry_ms == 0 { old.lease } else { 0 };
        self.detach(key, &old, lease)?;
        self.attach(key, lease, expiry_ms)?;
        let mut bytes = Vec::new();
        Record { lease, expiry_ms, ..old }.encode(&mut bytes);
        self.set(Tree::Kv, key, &bytes, Some(&stored))
    }

    pub(super) fn attach(
        &mut self,
        key: &[u8],
        lease: u64,
        expiry_ms: u64,
    ) -> Result<(), StoreError> {
        if expiry_ms != 0 {
            self.set(Tree::Ttl, &key_expiry_key(expiry_ms, key), &[], None)?;
        }
        if lease != 0 {
            self.set(Tree::Meta, &leases::attached_key(lease, key), &[], None)?;
        }
        Ok(())
    }

    /// Removes a key's `old` record from the indexes. `next_lease` is that of its successor, or 0.
    fn detach(&mut self, key: &[u8], old: &Record<'_>, next_lease: u64) -> Result<(), StoreError> {
        let Record { lease, expiry_ms, .. } = *old;
        if expiry_ms != 0 {
            self.unset(Tree::Ttl, &key_expiry_key(expiry_ms, key), &[])?;
        }
        if lease != 0 {
            self.unset(Tree::Meta, &leases::attached_key(lease, key), &[])?;
            if lease != next_lease {
                self.remove_contender(key, lease)?;
            }
        }
        Ok(())
    }

    /// Removes a key's tombstone. Returns its delete event if that is still in the history.
    fn undelete(&mut self, key: &[u8]) -> Result<Option<EventId>, StoreError> {
        if self.txn.entries(Tree::Deleted) == 0 {
            return Ok(None);
        }
        let Some(bytes) = self.txn.get(Tree::Deleted, key)? else { return Ok(None) };
        self.unset(Tree::Deleted, key, &bytes)?;
        history::decode_event_id(&bytes).map(Some).ok_or_else(|| corrupt("deleted key"))
    }

    /// Records a change of a key in the history, with the state before it.
    fn event(
        &mut self,
        at: EventId,
        kind: Kind,
        cause: Cause<'_>,
        key: &[u8],
        before: Before<'_>,
    ) -> Result<(), StoreError> {
        let back = before.written_by()?;
        let link = self.history_lookup(|state| state.link_after(back))?;
        let event = Event { kind, cause, key, link, before };
        self.set(Tree::History, &history::event_key(at), &event.encode(), None)?;
        let state = self.txn.state_mut();
        state.revision = state.revision.max(at.0);
        state.history_bytes += event.weight();
        Ok(())
    }

    /// Builds the link of a new event of a key whose newest event so far is `back`.
    fn link_after(&mut self, back: EventId) -> Result<Link, StoreError> {
        if back.0 <= history::link_horizon(self.txn.state()) {
            return Ok(Link::FIRST);
        }
        let link = self.link_of(back)?.next(back, |jump| {
            if self.is_kept(jump) { Ok(self.link_of(jump)?.jump) } else { Ok(NOWHERE) }
        })?;
        Ok(if self.is_kept(link.jump) { link } else { Link { jump: NOWHERE, ..link } })
    }

    /// Is this event still in the history?
    fn is_kept(&self, at: EventId) -> bool {
        at.0 > self.txn.state().compact_revision
    }

    fn link_of(&mut self, at: EventId) -> Result<Link, StoreError> {
        let stored_key = history::event_key(at);
        let link = self.txn.with_value(Tree::History, &stored_key, |bytes| {
            Event::decode(bytes).map(|event| event.link)
        })?;
        link.flatten().ok_or_else(|| corrupt("event"))
    }
}
