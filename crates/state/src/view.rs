//! Reads the state from a snapshot of the database.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use super::command::KeyRange;
use super::deletions::Deletions;
use super::history::changed_keys::{ChangedKeys, Comparison};
use super::history::{Change, ChangeBudget, ChangePosition, Gone, History};
use super::keys::range::Range;
use super::leases::claims::{self, Claim};
use super::leases::{self, Lease, contenders};
use super::meta_prefix::MetaPrefix;
use super::record::{Record, decode};
use super::trees::{Budgeted, as_slices, corrupt, prefix_bounds};
use raft::types::{Index, Rules};
use store::{Arena, Snapshot, Steps, StoreError, Tree};

/// The state at one revision. It is cheap to clone. While it exists, no page of its snapshot can be
/// reused, so memory and the file grow with every write. Drop it at the end of the request.
#[derive(Debug)]
pub struct View {
    pub(super) snapshot: Arc<Snapshot>,
    time_ms: u64,
    /// The records that lookups had to copy. Scans keep nothing here.
    arena: Arena,
}

impl Clone for View {
    fn clone(&self) -> Self {
        Self {
            snapshot: Arc::clone(&self.snapshot),
            time_ms: self.time_ms,
            arena: Arena::default(),
        }
    }
}

/// A key with its record.
#[derive(Clone, Debug)]
pub struct Item<'a> {
    pub key: &'a [u8],
    pub record: Record<'a>,
}

/// A lease with the number of its keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseView {
    pub id: u64,
    /// Its time to live and its expiry.
    pub lease: Lease,
    /// How many keys are attached to it.
    pub keys: u64,
}

/// A lock with its queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockView {
    /// The client that holds it.
    pub holder: Claim,
    /// The queue, in order.
    pub waiting: Vec<Claim>,
}

/// The number of keys in a snapshot.
#[must_use]
pub fn keys(snapshot: &Snapshot) -> u64 {
    snapshot.entries(Tree::Kv).saturating_sub(snapshot.state().deleted_keys)
}

impl View {
    #[must_use]
    pub fn new(snapshot: Arc<Snapshot>) -> Self {
        let time_ms = snapshot.state().time_ms;
        Self { snapshot, time_ms, arena: Arena::default() }
    }

    /// The same view at a later time. The snapshot knows only the time of its last entry.
    #[must_use]
    pub fn at(self, time_ms: u64) -> Self {
        Self { time_ms: self.time_ms.max(time_ms), ..self }
    }

    /// The time since the last entry by which a restart of all nodes would prolong keys and leases. It is
    /// 0 if nothing can expire.
    #[must_use]
    pub fn unsaved_ms(&self) -> u64 {
        if self.snapshot.entries(Tree::Ttl) == 0 {
            return 0;
        }
        self.time_ms - self.snapshot.state().time_ms
    }

    /// The revision of the last change in the snapshot.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.snapshot.state().revision
    }

    /// The index of the last entry in the snapshot.
    #[must_use]
    pub fn applied(&self) -> Index {
        self.snapshot.state().applied.index
    }

    /// The digest of the trees. It is equal on all nodes that applied the same entries.
    #[must_use]
    pub fn digest(&self) -> u128 {
        self.snapshot.state().digest
    }

    /// The term of the last entry in the snapshot.
    #[must_use]
    pub fn applied_term(&self) -> u64 {
        self.snapshot.state().applied.term.0
    }

    /// The active rules.
    #[must_use]
    pub fn rules(&self) -> Rules {
        self.snapshot.state().rules
    }

    /// The applied membership. `None`: no configuration has been stored yet.
    #[must_use]
    pub fn membership(&self) -> Option<raft::types::Membership> {
        wire::decode_membership(&self.snapshot.state().membership).ok()
    }

    #[must_use]
    pub fn keys(&self) -> u64 {
        keys(&self.snapshot)
    }

    /// The value of a pair, which stays valid as long as the view.
    #[inline]
    pub(super) fn stored(&self, tree: Tree, key: &[u8]) -> Result<Option<&[u8]>, StoreError> {
        Ok(self.snapshot.get(tree, key)?.map(|value| self.arena.keep(value)))
    }

    /// Returns the record of a key. If the store has to copy it, the copy stays until the view is
    /// dropped. To read an unbounded number of keys, use [`View::scan`] or several views.
    pub fn get(&self, key: &[u8]) -> Result<Option<Record<'_>>, StoreError> {
        let Some(bytes) = self.stored(Tree::Kv, key)? else { return Ok(None) };
        let record = decode(key, bytes)?;
        let is_deleted = Deletions::of(&self.snapshot)?.find(key, &record).is_some();
        Ok(if is_deleted { None } else { Some(record) })
    }

    /// Returns the value of a key without a copy, if all of it is in pages of its own.
    /// The result keeps the pages of the snapshot in use.
    pub fn held(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let Some(held) = Snapshot::hold(&self.snapshot, Tree::Kv, key)? else { return Ok(None) };
        let stored = Bytes::from_owner(held);
        let len = decode(key, &stored)?.value.len();
        Ok(Some(stored.slice(stored.len() - len..)))
    }

    /// Calls `visit` with each item of `range` in order until it returns `false`.
    pub fn scan(
        &self,
        range: &Range,
        visit: impl FnMut(Item<'_>) -> bool,
    ) -> Result<(), StoreError> {
        self.scan_without(&Deletions::of(&self.snapshot)?, u64::MAX, range, visit)
    }

    /// Like [`View::scan`], without the keys that these deletions deleted up to `revision`.
    fn scan_without(
        &self,
        deletions: &Deletions,
        revision: u64,
        range: &Range,
        mut visit: impl FnMut(Item<'_>) -> bool,
    ) -> Result<(), StoreError> {
        let source = &mut Budgeted::unlimited(&self.snapshot);
        deletions.visit_at(source, &range.keys(), revision, range.reverse, |key, record| {
            Ok(visit(Item { key, record }))
        })
    }

    /// Like [`View::scan`], and charges `steps` for it, including the deleted keys on the way.
    ///
    /// # Errors
    /// `OverBudget`, and errors of the store.
    pub fn scan_within(
        &self,
        steps: &mut Steps,
        range: &KeyRange,
        mut visit: impl FnMut(Item<'_>) -> bool,
    ) -> Result<(), StoreError> {
        let mut source = Budgeted { snapshot: &self.snapshot, steps: *steps };
        let visit = |key: &[u8], record: Record<'_>| Ok(visit(Item { key, record }));
        let scanned = Deletions::of(&self.snapshot)?.visit(&mut source, range, visit);
        *steps = source.steps;
        scanned
    }

    /// The number of keys in a range. Reads no values.
    pub fn count(&self, range: &KeyRange) -> Result<u64, StoreError> {
        Deletions::of(&self.snapshot)?.count(&mut Budgeted::unlimited(&self.snapshot), range)
    }

    /// The replicated clock in milliseconds. Keys and leases expire by it.
    #[must_use]
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// Roughly the bytes that `storage.quota` does not count: the history, the stored outcomes, and
    /// the patches, whose old values are still counted.
    #[must_use]
    pub fn past_bytes(&self) -> u64 {
        let trees = Tree::PAST.into_iter().map(|tree| self.snapshot.tree_bytes(tree));
        trees.sum::<u64>() + self.snapshot.patch_bytes()
    }

    /// The history no longer contains changes up to and including this revision.
    #[must_use]
    pub fn compact_revision(&self) -> u64 {
        self.snapshot.state().compact_revision
    }

    /// Checks that the history still contains the state after `revision`.
    ///
    /// # Errors
    /// [`Gone`] with the oldest revision that it contains.
    pub fn kept(&self, revision: u64) -> Result<(), Gone> {
        let oldest = self.compact_revision();
        if revision < oldest { Err(Gone { oldest }) } else { Ok(()) }
    }

    /// Returns the record of a key as it was after `revision`. The caller has checked the revision
    /// with [`View::kept`].
    pub fn get_at(&self, key: &[u8], revision: u64) -> Result<Option<Record<'_>>, StoreError> {
        if revision >= self.revision() {
            return self.get(key);
        }
        History::new(&self.snapshot)?.at(key, revision, &self.arena)
    }

    /// Like [`View::scan`], with the records as they were after `revision`. The caller has checked
    /// the revision with [`View::kept`]. All scans of one listing share `changed`.
    pub fn scan_at(
        &self,
        range: &Range,
        revision: u64,
        changed: &mut ChangedKeys,
        mut visit: impl FnMut(Item<'_>) -> bool,
    ) -> Result<(), StoreError> {
        if revision >= self.revision() {
            return self.scan(range, visit);
        }
        let history = History::new(&self.snapshot)?;
        let comparison = Comparison { applied: self.applied(), past_revision: revision };
        let mut rest = Some(range.clone());
        while let Some(range) = rest {
            let (known, next) = changed.split(&history, comparison, &range)?;
            let keys = changed.within(&known);
            if !self.scan_changed(&history, &known, revision, keys, &mut visit)? {
                break;
            }
            rest = next;
        }
        Ok(())
    }

    /// Calls `visit` with each item of `range` as it was after `revision`, until it returns
    /// `false`. `changed` has the keys that changed since, in order. Returns `false` if `visit`
    /// stopped the scan.
    fn scan_changed<'k>(
        &self,
        history: &History<'_>,
        range: &Range,
        revision: u64,
        mut changed: impl Iterator<Item = &'k [u8]>,
        mut visit: impl FnMut(Item<'_>) -> bool,
    ) -> Result<bool, StoreError> {
        // Merges two lists: keys that changed since `revision` come from the history, all others
        // from the current state.
        let is_before =
            |one: &[u8], other: &[u8]| if range.reverse { one > other } else { one < other };
        let mut due = changed.next();
        let mut error = None;
        let mut going = true;
        let mut visit_past = |key: &[u8], visit: &mut dyn FnMut(Item<'_>) -> bool| {
            let arena = Arena::default();
            match history.at(key, revision, &arena) {
                Ok(Some(record)) => visit(Item { key, record }),
                Ok(None) => true,
                Err(wrong) => {
                    error = Some(wrong);
                    false
                }
            }
        };
        self.scan_without(history.deletions(), revision, range, |item| {
            while let Some(key) = due.filter(|key| is_before(key, item.key)) {
                going = visit_past(key, &mut visit);
                due = changed.next();
                if !going {
                    return false;
                }
            }
            going = if due == Some(item.key) {
                due = changed.next();
                visit_past(item.key, &mut visit)
            } else {
                visit(item)
            };
            going
        })?;
        while going && let Some(key) = due {
            going = visit_past(key, &mut visit);
            due = changed.next();
        }
        error.map_or(Ok(going), Err)
    }

    /// Returns the changes after `from` whose keys are `wanted`, in order, and the position up to
    /// which the result is complete. The caller has checked the revision of `from` with
    /// [`View::kept`], and the position with [`View::continues`].
    pub fn changes_of(
        &self,
        from: &ChangePosition,
        wanted: impl Fn(&[u8]) -> bool,
        budget: ChangeBudget,
    ) -> Result<(Vec<Change>, ChangePosition), StoreError> {
        History::new(&self.snapshot)?.read(from, wanted, budget)
    }

    /// Can the changes after this position be read from this view?
    #[must_use]
    pub fn continues(&self, position: &ChangePosition) -> bool {
        position.is_valid_at(self.applied())
    }

    /// Returns the changes of a key before the revision `before`, newest first, and whether there
    /// are more. It stops after `most` changes, or once they take `bytes`.
    pub fn history(
        &self,
        key: &[u8],
        before: u64,
        most: usize,
        bytes: usize,
    ) -> Result<(Vec<Change>, bool), StoreError> {
        self.history_while(key, before, (most, bytes), |_| true)
    }

    /// Like [`Self::history`], and also stops if `admit` rejects the length of the next value.
    pub fn history_while(
        &self,
        key: &[u8],
        before: u64,
        (most, bytes): (usize, usize),
        admit: impl FnMut(usize) -> bool,
    ) -> Result<(Vec<Change>, bool), StoreError> {
        History::new(&self.snapshot)?.of(key, before, most, bytes, admit)
    }

    pub fn lease(&self, id: u64) -> Result<Option<LeaseView>, StoreError> {
        let deletions = Deletions::of(&self.snapshot)?;
        let stored = self.stored(Tree::Meta, &leases::lease_key(id))?;
        if deletions.has_lease(id) {
            return Ok(None);
        }
        stored.map(|bytes| self.lease_of(&deletions, id, bytes)).transpose()
    }

    /// The owner of a lease, without counting its keys. `None`: the lease does not exist.
    pub fn lease_owner(&self, id: u64) -> Result<Option<Bytes>, StoreError> {
        Ok(self.stored_lease(id)?.map(|lease| lease.owner))
    }

    /// The time until a lease expires, without counting its keys. `None`: it does not exist.
    pub fn lease_left_ms(&self, id: u64) -> Result<Option<u64>, StoreError> {
        Ok(self.stored_lease(id)?.map(|lease| lease.left_ms(self.time_ms)))
    }

    /// Whether a lease is hidden from a caller with this [`super::Request::lease_scope`]. A lease
    /// that cannot be read counts as hidden.
    #[must_use]
    pub fn is_foreign(&self, id: u64, scope: Option<&Bytes>) -> bool {
        if scope.is_none() {
            return false;
        }
        match self.stored_lease(id) {
            Ok(Some(lease)) => !lease.belongs_to(scope),
            Ok(None) => false,
            Err(_) => true,
        }
    }

    fn stored_lease(&self, id: u64) -> Result<Option<Lease>, StoreError> {
        let stored = self.stored(Tree::Meta, &leases::lease_key(id))?;
        stored.map(|bytes| Lease::decode(bytes).ok_or_else(|| corrupt("lease"))).transpose()
    }

    /// Returns up to `most` leases of the caller with ids above `after`, in the order of their ids.
    pub fn leases(
        &self,
        after: u64,
        most: usize,
        owner: Option<&Bytes>,
    ) -> Result<Vec<LeaseView>, StoreError> {
        let low = leases::lease_key(after);
        let end = prefix_bounds(&MetaPrefix::Lease.bytes()).1;
        let bounds = (Bound::Excluded(&low[..]), end.as_ref().map(Vec::as_slice));
        let mut scan = self.snapshot.scan(Tree::Meta, bounds.0, bounds.1, false);
        let mut found = Vec::new();
        let deletions = Deletions::of(&self.snapshot)?;
        while found.len() < most
            && let Some((stored_key, bytes)) = scan.next()?
        {
            let id = stored_key.last_chunk::<8>().ok_or_else(|| corrupt("lease"))?;
            let id = u64::from_be_bytes(*id);
            let is_own = Lease::decode(bytes).is_some_and(|lease| lease.belongs_to(owner));
            if is_own && !deletions.has_lease(id) {
                found.push(self.lease_of(&deletions, id, bytes)?);
            }
        }
        Ok(found)
    }

    fn lease_of(
        &self,
        deletions: &Deletions,
        id: u64,
        bytes: &[u8],
    ) -> Result<LeaseView, StoreError> {
        let lease = Lease::decode(bytes).ok_or_else(|| corrupt("lease"))?;
        let keys = deletions.count_lease(&mut Budgeted::unlimited(&self.snapshot), id)?;
        Ok(LeaseView { id, lease, keys })
    }

    /// Calls `visit` with each key of a lease, in order and starting at `from`, until it returns
    /// `false`.
    pub fn lease_keys(
        &self,
        id: u64,
        from: &[u8],
        visit: impl FnMut(&[u8]) -> bool,
    ) -> Result<(), StoreError> {
        let source = &mut Budgeted::unlimited(&self.snapshot);
        let range = KeyRange { start: Bytes::copy_from_slice(from), end: None };
        Deletions::of(&self.snapshot)?.visit_lease(source, id, &range, visit)
    }

    /// Like [`Self::lease_keys`], for the names of the locks that a lease holds or waits for.
    pub fn lease_locks(
        &self,
        id: u64,
        from: &[u8],
        mut visit: impl FnMut(&[u8]) -> bool,
    ) -> Result<(), StoreError> {
        let prefix = claims::lease_locks_prefix(id);
        let bounds = (Bound::Included(claims::lease_lock_key(id, from)), prefix_bounds(&prefix).1);
        let (low, high) = as_slices(&bounds);
        let mut scan = self.snapshot.scan(Tree::Meta, low, high, false);
        while let Some((stored_key, _)) = scan.next()? {
            if !visit(stored_key.get(prefix.len()..).unwrap_or_default()) {
                break;
            }
        }
        Ok(())
    }

    /// Returns a lock that is held, with up to `most` clients of its queue.
    pub fn lock(&self, name: &[u8], most: usize) -> Result<Option<LockView>, StoreError> {
        let held = self.stored(Tree::Meta, &claims::lock_key(name))?;
        let deletions = Deletions::of(&self.snapshot)?;
        let Some(held) = held else { return Ok(None) };
        let holder = Claim::parse(held)?;
        if deletions.has_claim(&holder) {
            return Ok(None);
        }
        let bounds = prefix_bounds(&claims::queue_prefix(name));
        let (low, high) = as_slices(&bounds);
        let mut scan = self.snapshot.scan(Tree::Meta, low, high, false);
        let mut waiting = Vec::new();
        while waiting.len() < most
            && let Some((_, bytes)) = scan.next()?
        {
            let claim = Claim::parse(bytes)?;
            if !deletions.has_claim(&claim) {
                waiting.push(claim);
            }
        }
        Ok(Some(LockView { holder, waiting }))
    }

    /// Whether an etcd client holds or awaits a lock.
    pub fn has_contender(&self, name: &[u8]) -> Result<bool, StoreError> {
        let source = &mut Budgeted::unlimited(&self.snapshot);
        contenders::has_contender(source, &Deletions::of(&self.snapshot)?, name)
    }

    /// Finds the claim with this ticket: the holder of the lock, or a client in its queue, whose
    /// token is 0.
    pub fn claim(&self, name: &[u8], ticket: u64) -> Result<Option<Claim>, StoreError> {
        for stored_key in [claims::lock_key(name), claims::waiting_key(name, ticket)] {
            let Some(bytes) = self.stored(Tree::Meta, &stored_key)? else { continue };
            let claim = Claim::parse(bytes)?;
            if claim.ticket == ticket {
                let has_ended = Deletions::of(&self.snapshot)?.has_claim(&claim);
                return Ok(if has_ended { None } else { Some(claim) });
            }
        }
        Ok(None)
    }

    /// Returns the first `most` held locks whose names are in a range.
    pub fn locks(&self, names: &KeyRange, most: usize) -> Result<Vec<(Bytes, Claim)>, StoreError> {
        let low = claims::lock_key(&names.start);
        let end = prefix_bounds(&MetaPrefix::LockHolder.bytes()).1;
        let bounds = (Bound::Included(&low[..]), end.as_ref().map(Vec::as_slice));
        let mut scan = self.snapshot.scan(Tree::Meta, bounds.0, bounds.1, false);
        let mut found = Vec::new();
        let deletions = Deletions::of(&self.snapshot)?;
        while found.len() < most
            && let Some((stored_key, bytes)) = scan.next()?
        {
            let name = Bytes::copy_from_slice(stored_key.get(1..).unwrap_or_default());
            if !names.contains(&name) {
                break;
            }
            let claim = Claim::parse(bytes)?;
            if !deletions.has_claim(&claim) {
                found.push((name, claim));
            }
        }
        Ok(found)
    }
}
