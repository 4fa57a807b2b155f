//! A model of the state machine in the simplest form: it copies all keys at each revision, and its
//! queues are lists.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::idempotency::{order_key, owner_of, scoped};
use crate::leases::drawn_ids;

#[derive(Clone, Debug)]
pub(super) struct Event {
    pub(super) revision: u64,
    /// The number of the event within its revision.
    pub(super) nth: u32,
    pub(super) kind: Kind,
    pub(super) reason: Reason,
    by: Option<String>,
    wall_ms: u64,
    pub(super) key: Bytes,
    pub(super) prev: Option<OwnedRecord>,
    record: Option<OwnedRecord>,
    /// If the key did not exist, the event that deleted it.
    deleted: Option<EventId>,
    /// How many events of the key are linked, including this one.
    depth: usize,
    jump: EventId,
}

/// A revision and the number of an event in it.
type EventId = (u64, u32);

#[derive(Clone, Debug)]
pub(super) struct Outcome {
    pub(super) name: Bytes,
    pub(super) fingerprint: u128,
    pub(super) revision: u64,
    pub(super) time_ms: u64,
    pub(super) outcome: Applied,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Model {
    pub(super) rules: Rules,
    pub(super) alarms: BTreeSet<u64>,
    pub(super) now_ms: u64,
    /// The time of day in the current request.
    wall_ms: u64,
    /// The owner of the caller's token.
    owner: Option<Bytes>,
    /// The owner of the leases that the caller creates.
    lease_owner: Bytes,
    /// The caller's name.
    caller: Option<String>,
    /// The newest lease.
    new_lease: u64,
    pub(super) revision: u64,
    pub(super) compact: u64,
    pub(super) keys: Keys,
    /// All keys after each revision.
    pub(super) states: BTreeMap<u64, Keys>,
    pub(super) events: Vec<Event>,
    /// How many events the current entry has so far.
    nth: u32,
    /// The linked events of each key.
    linked: BTreeMap<Bytes, Vec<EventId>>,
    pub(super) leases: BTreeMap<u64, Lease>,
    /// The claims of each lock. The first one holds it.
    pub(super) locks: BTreeMap<Bytes, Vec<Claim>>,
    pub(super) outcomes: Vec<Outcome>,
    /// The largest token of each lock, even if it is free now.
    pub(super) tokens: BTreeMap<Bytes, u64>,
}

/// The stored form of a record.
pub(super) fn stored(record: &OwnedRecord) -> Vec<u8> {
    let mut bytes = Vec::new();
    record.as_record().encode(&mut bytes);
    bytes
}

impl Event {
    pub(super) fn weight(&self) -> u64 {
        let places = if self.kind == Kind::Delete { 64 + self.key.len() } else { 64 };
        let by = self.by.as_ref().map_or(0, String::len);
        (20 + by + self.key.len() + self.before().len() + places) as u64
    }

    fn before(&self) -> Vec<u8> {
        let deleted = || self.deleted.map(encode_event_id).unwrap_or_default();
        self.prev.as_ref().map_or_else(deleted, stored)
    }

    fn at(&self) -> EventId {
        (self.revision, self.nth)
    }
}

fn encode_event_id(at: EventId) -> Vec<u8> {
    [&at.0.to_le_bytes()[..], &at.1.to_le_bytes()].concat()
}

/// Write `sum` as a sum of numbers 2^k - 1, of which only the smallest may occur twice. Returns the
/// smallest.
fn smallest(sum: usize) -> usize {
    let largest = (1..).map(|k| (1 << k) - 1).take_while(|it| *it <= sum).last().unwrap();
    if sum == largest { largest } else { smallest(sum - largest) }
}

impl Outcome {
    pub(super) fn stored(&self) -> Vec<u8> {
        let mut bytes = self.fingerprint.to_le_bytes().to_vec();
        bytes.extend(self.revision.to_le_bytes());
        bytes.extend(self.time_ms.to_le_bytes());
        bytes.extend(self.outcome.encode());
        bytes
    }

    fn weight(&self) -> u64 {
        (2 * self.name.len() + self.stored().len() + 64) as u64
    }
}

impl Model {
    /// The state machine may remove keys later than it deletes them. What it numbers and orders
    /// within a revision then depends on that, so the model has no numbers.
    pub(super) fn defers(&self) -> bool {
        self.rules >= Rules(3)
    }

    pub(super) fn history_bytes(&self) -> u64 {
        self.events.iter().map(Event::weight).sum()
    }

    pub(super) fn session_bytes(&self) -> u64 {
        self.outcomes.iter().map(Outcome::weight).sum()
    }

    /// All keys after a revision.
    pub(super) fn at(&self, revision: u64) -> Keys {
        let state = self.states.range(..=revision).next_back();
        state.map(|(_, keys)| keys.clone()).unwrap_or_default()
    }

    /// The events as changes, with the values that they wrote.
    pub(super) fn changes(&self) -> Vec<Change> {
        let to_change = |event: &Event| Change {
            revision: event.revision,
            kind: event.kind,
            reason: event.reason,
            by: event.by.clone(),
            wall_ms: event.wall_ms,
            key: event.key.clone(),
            record: event.record.clone(),
            prev: event.prev.clone(),
        };
        self.events.iter().filter(|event| event.revision > self.compact).map(to_change).collect()
    }

    pub(super) fn keys_of(&self, lease: u64) -> Vec<Bytes> {
        let of =
            |(key, record): (&Bytes, &OwnedRecord)| (record.lease == lease).then(|| key.clone());
        self.keys.iter().filter_map(of).collect()
    }

    pub(super) fn apply(&mut self, index: u64, time_ms: u64, request: &Request) -> Applied {
        self.now_ms = self.now_ms.max(time_ms);
        self.wall_ms = request.wall_ms;
        self.owner = request.owner.clone();
        self.caller = request.caller.as_ref().map(|it| String::from_utf8(it.to_vec()).unwrap());
        self.lease_owner =
            request.effective_owner.clone().or(self.owner.clone()).unwrap_or_default();
        self.nth = 0;
        let has_default = self.rules >= Rules(12) && request.owner == Some(Bytes::new());
        let owner =
            if has_default { Some(self.lease_owner.clone()) } else { request.owner.clone() };
        let name_of = |idempotency: &Idempotency| scoped(owner.as_ref(), &idempotency.key);
        if let Some(idempotency) = &request.idempotency {
            let known = |name: &Bytes| self.outcomes.iter().find(|known| known.name == *name);
            let is_same = |known: &&Outcome| known.fingerprint == idempotency.fingerprint;
            let own = known(&name_of(idempotency));
            if own.is_some_and(|known| !is_same(&known)) {
                return Applied::OtherRequest;
            }
            let is_operator = request.owner.is_none() && self.rules >= Rules(9);
            let former =
                scoped(request.effective_owner.as_ref().filter(|_| is_operator), &idempotency.key);
            let formers = [former, scoped(request.owner.as_ref(), &idempotency.key)];
            if let Some(first) = own.or_else(|| formers.iter().filter_map(known).find(is_same)) {
                return Applied::Replayed(Box::new(first.outcome.clone()));
            }
        }
        let outcome = self.execute(index, request);
        if let Some(idempotency) = &request.idempotency {
            self.outcomes.push(Outcome {
                name: name_of(idempotency),
                fingerprint: idempotency.fingerprint,
                revision: index,
                time_ms: self.now_ms,
                outcome: outcome.clone(),
            });
        }
        if self.revision == index {
            self.states.insert(index, self.keys.clone());
        }
        for (name, queue) in &self.locks {
            let token = queue[0].token;
            let largest = self.tokens.entry(name.clone()).or_default();
            assert!(token >= *largest, "tokens only grow");
            *largest = token;
        }
        outcome
    }

    fn execute(&mut self, index: u64, request: &Request) -> Applied {
        if let Some(fence) = &request.fence {
            let current = self.locks.get(&fence.name).map(|queue| queue[0].token);
            if current != Some(fence.token) {
                return Applied::Fenced { current };
            }
        }
        match &request.command {
            Command::Put { key, value, content_type, lifetime, conditions, prev } => {
                let content = Content {
                    value: value.clone(),
                    content_type: content_type.clone(),
                    lifetime: *lifetime,
                };
                self.put(index, key, &content, conditions, *prev)
            }
            Command::Delete { key, conditions, prev } => self.delete(index, key, conditions, *prev),
            Command::DeleteRange { range } => {
                let deleted = self.delete_keys(index, range).len() as u64;
                Applied::Deleted { deleted, revision: self.revision, prev: None }
            }
            Command::Touch { key, ttl_ms, conditions } => self.touch(key, *ttl_ms, conditions),
            Command::Grant { id, ttl_ms } => {
                let id = if *id == 0 { self.draw(index) } else { *id };
                if self.leases.contains_key(&id) {
                    return Applied::LeaseExists { id };
                }
                Applied::Granted(self.grant(id, *ttl_ms))
            }
            Command::KeepAlive { ids } => {
                Applied::KeptAlive { ttls_ms: ids.iter().map(|id| self.keep_alive(*id)).collect() }
            }
            Command::Revoke { id } => {
                if !self.is_own(*id) {
                    return Applied::NoLease { id: *id };
                }
                let deleted = self.end(index, *id);
                Applied::Revoked { deleted, revision: self.revision }
            }
            Command::Lock { name, lease, ttl_ms, owner, queue, .. } => {
                self.lock(index, name, *lease, *ttl_ms, owner, *queue)
            }
            Command::Unlock { name, ticket } => self.unlock(index, name, *ticket),
            Command::Txn(txn) => self.transact(index, txn),
            Command::Batch(writes) => {
                let one = |write: &Write| match &write.put {
                    Some(content) => self.put(index, &write.key, content, &write.conditions, false),
                    None => self.delete(index, &write.key, &write.conditions, false),
                };
                Applied::Batch { outcomes: writes.iter().map(one).collect() }
            }
            Command::Sweep(sweep) => self.sweep(index, sweep),
            Command::Compact { revision } => {
                self.compact = self.compact.max(self.revision.min(*revision));
                Applied::Swept { more: true }
            }
            Command::CompactBefore { revision } => {
                self.compact = self.compact.max(self.revision.min(*revision).saturating_sub(1));
                Applied::Swept { more: true }
            }
            Command::Quota { .. } => unreachable!("tests/quotas.rs models quotas"),
            Command::Catalog { .. } => unreachable!("tests/catalog.rs covers the catalog"),
            Command::LockAny { .. } | Command::ServeLine { .. } | Command::LeaveLine { .. } => {
                unreachable!("tests/lines.rs has a model of lines")
            }
            Command::Alarm { member, raised } => {
                let all = &mut self.alarms;
                Applied::Alarmed {
                    changed: if *raised { all.insert(*member) } else { all.remove(member) },
                }
            }
        }
    }

    fn refused(&self, key: &Bytes, conditions: &Conditions) -> Option<Applied> {
        let current = self.keys.get(key).map(|record| record.mod_revision);
        (!conditions.hold(current)).then_some(Applied::ConditionFailed { current })
    }

    fn has_lease(&self, lease: u64) -> bool {
        self.is_own(lease) && self.leases[&lease].expiry_ms != 0
    }

    /// Is there such a lease for the caller?
    fn is_own(&self, lease: u64) -> bool {
        let Some(Lease { owner, .. }) = self.leases.get(&lease) else { return false };
        owner.is_empty() || self.owner.is_none() || *owner == self.lease_owner
    }

    /// The id of a new lease.
    fn draw(&self, index: u64) -> u64 {
        let free = |id: &u64| !self.leases.contains_key(id);
        let ids = drawn_ids(index).into_iter().take(if self.defers() { 8 } else { 1 });
        ids.into_iter().find(free).unwrap_or(index)
    }

    fn check_lease(&self, lifetime: Lifetime) -> Option<Applied> {
        match lifetime {
            Lifetime::Lease(id) if !self.has_lease(id) => Some(Applied::NoLease { id }),
            Lifetime::Lease(_) | Lifetime::Endless | Lifetime::Ttl(_) | Lifetime::NewLease => None,
        }
    }

    fn put(
        &mut self,
        index: u64,
        key: &Bytes,
        content: &Content,
        conditions: &Conditions,
        prev: bool,
    ) -> Applied {
        if let Some(refused) = self.refused(key, conditions) {
            return refused;
        }
        if let Some(refused) = self.check_lease(content.lifetime) {
            return refused;
        }
        Applied::Put(self.write(index, key, content, Keep::NOTHING, prev))
    }

    fn write(
        &mut self,
        index: u64,
        key: &Bytes,
        content: &Content,
        keep: Keep,
        prev: bool,
    ) -> Written {
        let old = self.keys.get(key).cloned();
        let (lease, mut ttl_ms) = match content.lifetime {
            Lifetime::Endless => (0, 0),
            Lifetime::Ttl(ms) => (0, ms),
            Lifetime::Lease(id) => (id, 0),
            Lifetime::NewLease => (self.new_lease, 0),
        };
        let mut record = OwnedRecord {
            create_revision: old.as_ref().map_or(index, |old| old.create_revision),
            mod_revision: index,
            nth: if self.defers() { 0 } else { self.nth },
            version: old.as_ref().map_or(0, |old| old.version) + 1,
            lease,
            wall_ms: self.wall_ms,
            expiry_ms: if ttl_ms == 0 { 0 } else { self.now_ms + ttl_ms },
            content_type: content.content_type.clone(),
            value: content.value.clone(),
        };
        if let Some(old) = old.clone().filter(|_| keep.value) {
            (record.value, record.content_type) = (old.value, old.content_type);
        }
        if let Some(old) = old.as_ref().filter(|_| keep.lifetime) {
            (record.lease, record.expiry_ms) = (old.lease, old.expiry_ms);
            let left = old.expiry_ms.saturating_sub(self.now_ms).max(1);
            ttl_ms = if old.expiry_ms == 0 { 0 } else { left };
        }
        let OwnedRecord { create_revision, version, lease, .. } = record;
        self.keys.insert(key.clone(), record);
        self.event(index, Kind::Put, Reason::Request, key, old.clone());
        let prev = old.filter(|_| prev);
        Written { revision: index, create_revision, version, lease, ttl_ms, prev }
    }

    fn delete(&mut self, index: u64, key: &Bytes, conditions: &Conditions, prev: bool) -> Applied {
        if let Some(refused) = self.refused(key, conditions) {
            return refused;
        }
        let old = self.erase(index, key, Reason::Request);
        let deleted = u64::from(old.is_some());
        Applied::Deleted { deleted, revision: self.revision, prev: old.filter(|_| prev) }
    }

    fn erase(&mut self, index: u64, key: &Bytes, reason: Reason) -> Option<OwnedRecord> {
        let old = self.keys.remove(key)?;
        self.event(index, Kind::Delete, reason, key, Some(old.clone()));
        Some(old)
    }

    fn delete_keys(&mut self, index: u64, range: &KeyRange) -> Vec<(Bytes, OwnedRecord)> {
        let keys: Vec<Bytes> =
            self.keys.keys().filter(|key| range.contains(key)).cloned().collect();
        let mut erased = Vec::new();
        for key in keys {
            let old = self.erase(index, &key, Reason::Request).unwrap();
            erased.push((key, old));
        }
        erased
    }

    fn event(
        &mut self,
        revision: u64,
        kind: Kind,
        reason: Reason,
        key: &Bytes,
        prev: Option<OwnedRecord>,
    ) {
        self.revision = revision;
        let nth = self.nth;
        self.nth += 1;
        let deleted = self.events.iter().rfind(|event| event.key == *key).map(Event::at);
        let deleted = deleted.filter(|_| prev.is_none());
        let linked = self.linked.entry(key.clone()).or_default();
        if linked.last().is_some_and(|last| last.0 <= self.compact) {
            linked.clear();
        }
        linked.push((revision, nth));
        let depth = linked.len();
        let jump = (depth - smallest(depth)).checked_sub(1).map_or((0, 0), |at| linked[at]);
        let jump = if jump.0 > self.compact { jump } else { (0, 0) };
        let (record, key) = (self.keys.get(key).cloned(), key.clone());
        self.events.push(Event {
            revision,
            nth,
            kind,
            reason,
            by: self.caller.clone().filter(|_| reason == Reason::Request),
            wall_ms: self.wall_ms,
            key,
            prev,
            record,
            deleted,
            depth,
            jump,
        });
    }

    fn touch(&mut self, key: &Bytes, ttl_ms: Option<u64>, conditions: &Conditions) -> Applied {
        if let Some(refused) = self.refused(key, conditions) {
            return refused;
        }
        let Some(record) = self.keys.get_mut(key) else { return Applied::NoKey };
        match ttl_ms {
            Some(ttl_ms) => {
                record.lease = 0;
                record.expiry_ms = self.now_ms + ttl_ms;
            }
            None => record.expiry_ms = 0,
        }
        // A touch creates no new version, so it also changes the past states that contain this
        // version.
        let record = record.clone();
        let (mod_revision, lease) = (record.mod_revision, record.lease);
        let nth = record.nth;
        for event in self.events.iter_mut().filter(|event| event.key == *key) {
            if let Some(same) = &mut event.record
                && (same.mod_revision, same.nth) == (mod_revision, nth)
            {
                *same = record.clone();
            }
        }
        for state in self.states.values_mut() {
            if let Some(same) = state.get_mut(key).filter(|it| it.mod_revision == mod_revision) {
                *same = record.clone();
            }
        }
        Applied::Touched { mod_revision, lease, ttl_ms }
    }

    fn grant(&mut self, id: u64, ttl_ms: u64) -> Granted {
        let (expiry_ms, owner) = (self.now_ms + ttl_ms, self.lease_owner.clone());
        self.leases.insert(id, Lease { ttl_ms, expiry_ms, owner });
        self.new_lease = id;
        Granted { id, ttl_ms }
    }

    fn keep_alive(&mut self, id: u64) -> Option<u64> {
        if !self.has_lease(id) {
            return None;
        }
        let lease = self.leases.get_mut(&id)?;
        let credit_ms = if self.rules == Rules(6) { lease.ttl_ms.min(1000) / 20 } else { 0 };
        let earliest_ms = if self.rules >= Rules(7) { lease.expiry_ms } else { 0 };
        lease.expiry_ms = earliest_ms.max(self.now_ms + lease.ttl_ms + credit_ms);
        Some(lease.ttl_ms)
    }

    /// Ends a lease with its keys and locks.
    fn end(&mut self, index: u64, id: u64) -> u64 {
        let keys = self.keys_of(id);
        for key in &keys {
            self.erase(index, key, Reason::Lease);
        }
        self.leases.remove(&id);
        for queue in self.locks.values_mut() {
            queue.retain(|claim| claim.lease != id);
        }
        self.grant_free_locks(index);
        keys.len() as u64
    }

    /// The new first claim acquires the lock.
    fn grant_free_locks(&mut self, index: u64) {
        self.locks.retain(|_, queue| !queue.is_empty());
        for first in self.locks.values_mut().map(|queue| &mut queue[0]) {
            if first.token == 0 {
                first.token = index;
                first.since_ms = (self.rules >= Rules(4)).then_some(self.now_ms);
            }
        }
    }

    fn lock(
        &mut self,
        index: u64,
        name: &Bytes,
        lease: u64,
        ttl_ms: u64,
        owner: &str,
        queue: bool,
    ) -> Applied {
        if lease != 0 && !self.has_lease(lease) {
            return Applied::NoLease { id: lease };
        }
        let claims = self.locks.get(name).cloned().unwrap_or_default();
        if let Some(ours) = claims.iter().find(|claim| claim.lease == lease) {
            let token = Some(ours.token).filter(|token| *token != 0);
            return Applied::Locked { ticket: ours.ticket, token, lease };
        }
        if !claims.is_empty() && !queue {
            return Applied::Held { token: claims[0].token };
        }
        let id = self.draw(index);
        if lease == index || lease == 0 && self.leases.contains_key(&id) {
            return Applied::LeaseExists { id: index };
        }
        let lease = if lease == 0 { self.grant(id, ttl_ms).id } else { lease };
        let token = claims.is_empty().then_some(index);
        let claim = Claim {
            ticket: index,
            token: token.unwrap_or(0),
            lease,
            owner: owner.to_owned(),
            since_ms: (self.rules >= Rules(4)).then_some(self.now_ms),
            etcd: false,
            prefix_len: None,
        };
        self.locks.entry(name.clone()).or_default().push(claim);
        Applied::Locked { ticket: index, token, lease }
    }

    fn unlock(&mut self, index: u64, name: &Bytes, ticket: u64) -> Applied {
        let Some(queue) = self.locks.get_mut(name) else { return Applied::NoLock };
        let ours = queue.iter().position(|claim| [claim.ticket, claim.token].contains(&ticket));
        let Some(ours) = ours.filter(|_| ticket != 0) else { return Applied::NoLock };
        let claim = queue.remove(ours);
        self.grant_free_locks(index);
        if drawn_ids(claim.ticket).contains(&claim.lease) {
            self.end(index, claim.lease);
        }
        Applied::Unlocked { revision: index }
    }

    fn transact(&mut self, index: u64, txn: &Txn) -> Applied {
        if let Some(refused) = self.impossible(index, txn) {
            return refused;
        }
        let before = self.keys.clone();
        let results = self.steps(index, &before, txn);
        Applied::Txn { succeeded: succeeds(&before, txn), revision: self.revision, results }
    }

    fn impossible(&self, index: u64, txn: &Txn) -> Option<Applied> {
        txn.branch(succeeds(&self.keys, txn)).iter().find_map(|op| match op {
            Op::Put { key, keep, .. } if *keep != Keep::NOTHING && !self.keys.contains_key(key) => {
                Some(Applied::NoKey)
            }
            Op::Put { content, keep, .. } => {
                self.check_lease(content.lifetime).filter(|_| !keep.lifetime)
            }
            Op::Grant { .. } if self.leases.contains_key(&self.draw(index)) => {
                Some(Applied::LeaseExists { id: index })
            }
            Op::Txn(inner) => self.impossible(index, inner),
            Op::Grant { .. }
            | Op::Get { .. }
            | Op::Query(_)
            | Op::Delete { .. }
            | Op::Increment(_) => None,
        })
    }

    fn steps(&mut self, index: u64, before: &Keys, txn: &Txn) -> Vec<OpResult> {
        let mut results = Vec::new();
        for op in txn.branch(succeeds(before, txn)) {
            results.push(match op {
                Op::Put { key, content, keep, prev } => {
                    OpResult::Put(self.write(index, key, content, *keep, *prev))
                }
                Op::Query(query) => OpResult::Found(found(&self.keys, query)),
                Op::Txn(inner) => OpResult::Txn {
                    succeeded: succeeds(before, inner),
                    results: self.steps(index, before, inner),
                },
                Op::Delete { range, prev } => {
                    let erased = self.delete_keys(index, range);
                    let deleted = erased.len() as u64;
                    OpResult::Deleted { deleted, prev: if *prev { erased } else { Vec::new() } }
                }
                Op::Get { range, limit } => {
                    let all = self.keys.iter().filter(|(key, _)| range.contains(key));
                    let mut items: Vec<_> =
                        all.map(|(key, record)| (key.clone(), record.clone())).collect();
                    let limit = usize::try_from(*limit).unwrap();
                    let more = items.len() > limit;
                    items.truncate(limit);
                    OpResult::Got { items, more }
                }
                Op::Increment(_) => unreachable!("the simulator's model has increments"),
                Op::Grant { ttl_ms } => OpResult::Granted(self.grant(self.draw(index), *ttl_ms)),
            });
        }
        results
    }

    fn sweep(&mut self, index: u64, sweep: &Sweep) -> Applied {
        let mut more = sweep.expire && self.expire(index);
        let is_over = |model: &Self| {
            model.events.len() as u64 > sweep.history_events
                || model.history_bytes() > sweep.history_bytes
        };
        for _ in 0..SMALL_LIMITS.sweep_pairs {
            if is_over(self) {
                self.compact = self.events.remove(0).revision;
            }
        }
        more |= is_over(self);
        let before = self.now_ms.saturating_sub(sweep.idempotency_ms);
        let (mut forgotten, owners) = (0, self.owners());
        for owner in &owners {
            while forgotten < SMALL_LIMITS.sweep_pairs
                && let Some(first) = self.first_of(owner.as_deref())
                && self.outcomes[first].time_ms < before
            {
                self.outcomes.remove(first);
                forgotten += 1;
            }
        }
        let pairs =
            |model: &Self| 2 * model.outcomes.len() + model.owners().iter().flatten().count();
        while forgotten < SMALL_LIMITS.sweep_pairs
            && (pairs(self) as u64 / 2 > sweep.idempotency_count
                || self.session_bytes() > sweep.idempotency_bytes)
            && let Some(owner) = owners.iter().max_by_key(|owner| self.usage(owner.as_deref()))
            && let Some(first) = self.first_of(owner.as_deref())
        {
            self.outcomes.remove(first);
            forgotten += 1;
        }
        Applied::Swept { more: more || forgotten == SMALL_LIMITS.sweep_pairs }
    }

    /// Nobody, and then all that have outcomes.
    fn owners(&self) -> Vec<Option<Vec<u8>>> {
        let owners =
            self.outcomes.iter().map(|outcome| owner_of(&outcome.name).map(<[u8]>::to_vec));
        let owners: BTreeSet<_> = owners.chain([None]).collect();
        owners.into_iter().collect()
    }

    fn first_of(&self, owner: Option<&[u8]>) -> Option<usize> {
        self.outcomes.iter().position(|outcome| owner_of(&outcome.name) == owner)
    }

    fn usage(&self, owner: Option<&[u8]>) -> u64 {
        let own = self.outcomes.iter().filter(|outcome| owner_of(&outcome.name) == owner);
        own.map(Outcome::weight).sum()
    }

    fn expire(&mut self, index: u64) -> bool {
        enum Due {
            Key(Bytes),
            Lease(u64),
        }
        let mut due: BTreeMap<(u64, u8, Vec<u8>), Due> = BTreeMap::new();
        for (key, record) in self.keys.iter().filter(|(_, record)| record.expiry_ms != 0) {
            due.insert((record.expiry_ms, 0, key.to_vec()), Due::Key(key.clone()));
        }
        for (id, lease) in &self.leases {
            due.insert((lease.expiry_ms, 1, id.to_be_bytes().to_vec()), Due::Lease(*id));
        }
        let now_ms = self.now_ms;
        due.retain(|(time_ms, ..), _| *time_ms <= now_ms);
        let many = due.len() >= SMALL_LIMITS.sweep_pairs;
        let mut room = SMALL_LIMITS.expire_keys;
        for one in due.into_values().take(SMALL_LIMITS.sweep_pairs) {
            if room == 0 {
                return true;
            }
            match one {
                Due::Key(key) => {
                    self.erase(index, &key, Reason::Ttl);
                    room -= 1;
                }
                Due::Lease(id) => {
                    let keys = self.keys_of(id);
                    if keys.len() >= room {
                        for key in &keys[..room] {
                            self.erase(index, key, Reason::Lease);
                        }
                        self.leases.get_mut(&id).unwrap().expiry_ms = 0;
                        return true;
                    }
                    room -= keys.len();
                    self.end(index, id);
                }
            }
        }
        many
    }

    /// The expected content of a tree.
    pub(super) fn tree(&self, tree: Tree) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut pairs = BTreeMap::new();
        let mut add = |key: &[&[u8]], value: &[u8]| {
            assert!(pairs.insert(key.concat(), value.to_vec()).is_none(), "two in one place");
        };
        match tree {
            Tree::Kv => {
                for (key, record) in &self.keys {
                    add(&[key], &stored(record));
                }
            }
            Tree::History => {
                for event in &self.events {
                    let at = [&event.revision.to_be_bytes()[..], &event.nth.to_be_bytes()].concat();
                    let kind = if event.kind == Kind::Put { 1 } else { 2 };
                    let len = u16::try_from(event.key.len()).unwrap().to_le_bytes();
                    // A put has its time in the record.
                    let is_timed = event.kind == Kind::Delete && event.wall_ms != 0;
                    let time = event.wall_ms.to_le_bytes();
                    let time = if is_timed { &time[..] } else { &[] };
                    let head = [kind, event.reason as u8 + 16 * u8::from(is_timed)];
                    let depth = u32::try_from(event.depth).unwrap().to_le_bytes();
                    let link = [&depth[..], &encode_event_id(event.jump)].concat();
                    add(
                        &[&at],
                        &[&head, &len[..], &link, time, &event.key, &event.before()].concat(),
                    );
                }
            }
            Tree::Deleted => {
                let newest: BTreeMap<_, _> =
                    self.events.iter().map(|event| (&event.key, event.at())).collect();
                for (key, at) in newest.iter().filter(|(key, _)| !self.keys.contains_key(**key)) {
                    add(&[key], &encode_event_id(*at));
                }
            }
            Tree::Ttl => {
                for (key, record) in self.keys.iter().filter(|(_, record)| record.expiry_ms != 0) {
                    add(&[&record.expiry_ms.to_be_bytes(), &[0], key], &[]);
                }
                for (id, lease) in &self.leases {
                    add(&[&lease.expiry_ms.to_be_bytes(), &[1], &id.to_be_bytes()], &[]);
                }
            }
            Tree::Session => {
                for outcome in &self.outcomes {
                    add(&[&[0], &outcome.name], &outcome.stored());
                    add(&[&order_key(&outcome.name, outcome.revision)], &outcome.name);
                }
                for owner in self.owners().into_iter().flatten() {
                    add(&[&[2], &owner], &self.usage(Some(&owner)).to_le_bytes());
                }
            }
            Tree::Meta => self.meta(&mut add),
            // Only newer rules use it.
            Tree::Replaced => {}
        }
        pairs.into_iter().collect()
    }

    fn meta(&self, add: &mut impl FnMut(&[&[u8]], &[u8])) {
        for (key, record) in self.keys.iter().filter(|(_, record)| record.lease != 0) {
            add(&[b"K", &record.lease.to_be_bytes(), key], &[]);
        }
        for (id, lease) in &self.leases {
            let numbers = [lease.ttl_ms.to_le_bytes(), lease.expiry_ms.to_le_bytes()];
            add(&[b"L", &id.to_be_bytes()], &[&numbers.concat(), &lease.owner[..]].concat());
        }
        for (name, queue) in &self.locks {
            for (position, claim) in queue.iter().enumerate() {
                let numbers = [claim.ticket, claim.token, claim.lease].map(u64::to_le_bytes);
                let value = [&numbers.concat(), claim.owner.as_bytes()].concat();
                let len = u16::try_from(name.len()).unwrap().to_be_bytes();
                match position {
                    0 => add(&[b"l", name], &value),
                    _ => add(&[b"q", &len, name, &claim.ticket.to_be_bytes()], &value),
                }
                add(&[b"o", &claim.lease.to_be_bytes(), name], &claim.ticket.to_le_bytes());
            }
        }
    }
}
