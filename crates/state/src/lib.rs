//! The replicated state machine: the commands, and how each one changes the database.
//!
//! The state machine is deterministic. [`apply`] reads only the database and one entry. It uses no
//! clock, no random numbers and no unordered maps. So two nodes that applied the same entries store
//! the same bytes, and their digests are equal.
//!
//! A **revision** is the log index of the entry that made a change. It is unique, it grows, and it
//! is the same on every node. An entry that changes no key does not change the revision.
//!
//! **The work of an entry is bounded**, because every node waits for it. A command that reads or
//! deletes ranges runs from a savepoint with a budget of [`store::Steps`], which the store charges
//! for every read. Beyond the budget it is rolled back. All other commands touch a number of keys
//! that their size or [`Limits`] bounds.
//!
//! Authorization and timeouts belong to the HTTP layer, not here.

#![expect(clippy::big_endian_bytes, reason = "big-endian numbers in keys sort by value")]

mod alarms;
pub mod auto_join;
mod awaited;
pub mod backup;
mod catalog;
mod command;
mod deletions;
mod digest;
pub mod events;
mod expiry;
mod history;
mod idempotency;
mod index_check;
mod keys;
mod landmarks;
mod leases;
mod limits;
mod lookups;
mod marks;
mod meta_prefix;
mod quotas;
mod record;
pub mod rules;
mod seed;
mod state;
mod sweep;
mod trees;
mod view;

#[cfg(test)]
mod tests;

pub use awaited::Awaited;
pub use catalog::Catalog;
pub use command::event::{ClusterEvent, EventKind};
pub use command::increment::{CounterFault, Increment};
pub use command::query::{Found, Order, Query};
pub use command::table::{ROW_NAME_MAX, Table};
pub use command::usage::{OverQuota, QUOTA_PREFIX_MAX, Usage};
pub use command::{
    Allowance, Applied, CALLER_MAX, CONTENT_TYPE_MAX, Command, Compare, Conditions, Content,
    DELETE_MAX, ETCD_USERS, Fence, Granted, IDEMPOTENCY_KEY_MAX, Idempotency, KEY_MAX, Keep,
    KeyLock, KeyRange, LOCK_NAME_MAX, Lifetime, NESTING_MAX, OWNER_MAX, Op, OpResult, Relation,
    Request, Subject, Sweep, TTL_MAX_MS, Tags, Txn, Write, Written,
};
pub use deletions::Deletions;
pub use digest::digest;
pub use expiry::overdue_ms;
pub use history::changed_keys::ChangedKeys;
pub use history::past::{RevisionSummary, is_stamped_after};
pub use history::reason::Reason;
pub use history::{Change, ChangeBudget, ChangeLimit, ChangePosition, Gone, Kind};
pub use idempotency::retention::{ExcessOutcomes, OUTCOME_MIN_MS};
pub use index_check::Indexes;
pub use keys::meter::{Cost, Meter, Stopped};
pub use keys::range::Range;
pub use keys::txn::{ANSWER_MAX, WHOLE_MAX, read};
pub use keys::txn_check::BadTxn;
pub use landmarks::{Landmark, Landmarks, forget_terms};
pub use leases::Lease;
pub use leases::claims::Claim;
pub use leases::contenders::contender_key;
pub use limits::Limits;
pub use marks::begin_own_revisions;
pub use quotas::{QUOTAS_MAX, Quota};
pub use record::{OwnedRecord, Record};
pub use rules::{PREVIOUS_RULES, RULES, fingerprint};
pub use seed::Seed;
pub use sweep::is_due;
pub use view::{Item, LeaseView, LockView, View, keys};

use bytes::Bytes;

use command::codec;
use keys::prefetch::{growing_groups, prefetch};
use marks::Mark;
use raft::types::{EntryKind, Rules};
use state::{Current, State};
use store::{Entry, PREFETCH_KEYS, Snapshot, StoreError, Tree};

/// Applies one committed entry to the state, inside the batch `txn`. Returns what the command did,
/// if the entry is a command. Entries change the state in no other way. An entry that may have to
/// be rolled back publishes the entries before it.
///
/// # Errors
/// Errors of the store. All are fatal: a replica that cannot apply an entry must stop.
pub fn apply(
    txn: &mut store::Txn<'_>,
    entry: &Entry,
    limits: &Limits,
) -> Result<Option<Applied>, StoreError> {
    apply_decoded(txn, entry, request_of(entry).as_ref(), limits)
}

/// Like [`apply`] for each of these entries, but faster.
///
/// # Errors
/// As for [`apply`].
pub fn apply_all(
    txn: &mut store::Txn<'_>,
    entries: &[Entry],
    limits: &Limits,
) -> Result<Vec<Option<Applied>>, StoreError> {
    let mut outcomes = Vec::with_capacity(entries.len());
    apply_some(
        txn,
        entries,
        limits,
        |_, _, _| true,
        |_| false,
        |_, outcome, _| outcomes.push(outcome),
    )?;
    Ok(outcomes)
}

/// Like [`apply_all`], but stops after an entry if `is_enough` holds for [`store::Txn::work`].
/// It stops before a command that is not ready. `is_ready` is called before any of its pages are read,
/// with a state that may lack the preceding entries.
/// Passes each applied entry to `done`, with its outcome and the steps that it took.
///
/// # Errors
/// As for [`apply`].
pub fn apply_some(
    txn: &mut store::Txn<'_>,
    entries: &[Entry],
    limits: &Limits,
    mut is_ready: impl FnMut(&Snapshot, &Entry, &Request) -> bool,
    mut is_enough: impl FnMut(u64) -> bool,
    mut done: impl FnMut(&Entry, Option<Applied>, u64),
) -> Result<(), StoreError> {
    for group in growing_groups(entries) {
        let mut requests: Vec<Option<Request>> = group.iter().map(request_of).collect();
        let waiting = group.iter().zip(&requests).position(|(entry, request)| {
            request.as_ref().is_some_and(|request| !is_ready(txn.base(), entry, request))
        });
        requests.truncate(waiting.unwrap_or(group.len()));
        prefetch(txn, requests.iter().filter_map(|request| request.as_ref()?.command.likely_key()));
        for (entry, request) in group.iter().zip(&requests) {
            let before = txn.work();
            let outcome = apply_decoded(txn, entry, request.as_ref(), limits)?;
            done(entry, outcome, txn.work() - before);
            if is_enough(txn.work()) {
                return Ok(());
            }
        }
        if waiting.is_some() {
            break;
        }
    }
    Ok(())
}

/// May this entry remove changes from the history?
#[must_use]
pub fn trims_history(entry: &Entry) -> bool {
    entry.kind == EntryKind::Command && codec::trims_history(&entry.payload)
}

/// The request in an entry, if that is a command which this binary knows.
#[must_use]
pub fn request_of(entry: &Entry) -> Option<Request> {
    if entry.kind == EntryKind::Command { Request::decode(&entry.payload) } else { None }
}

fn apply_decoded(
    txn: &mut store::Txn<'_>,
    entry: &Entry,
    request: Option<&Request>,
    limits: &Limits,
) -> Result<Option<Applied>, StoreError> {
    let applied = match entry.kind {
        EntryKind::Command => Some(apply_command(txn, entry, request, limits)?),
        EntryKind::Config => {
            let (event, membership) = wire::split_event(&entry.payload);
            let old = std::mem::replace(&mut txn.state_mut().membership, membership.to_vec());
            events::record_attached(txn, entry, event, limits)?;
            auto_join::record_removals(txn, &old, entry, limits)?;
            let highest = marks::highest_member(&old);
            if txn.state().rules >= rules::HIGH_WATER_MARKS
                && highest > marks::highest_member(&entry.payload)
            {
                let mut state = State::without_request(txn, entry.id.index.0, limits)?;
                state.raise(Mark::RemovedMember, highest)?;
                state.close()?;
            }
            None
        }
        EntryKind::Rules => {
            let (old, new) = (txn.state().rules, Rules::decode(&entry.payload).unwrap_or_default());
            txn.state_mut().rules = old.max(new);
            if old < rules::QUIET_WATCHES {
                begin_own_revisions(txn)?;
            } else if new == old {
                // Only the end of an import by 0.8.0 repeats the active rules.
                marks::set_to_revision(txn, Mark::Imported)?;
            }
            if old < rules::QUIET_RANGES && new >= rules::QUIET_RANGES {
                history::trimmed::begin(txn)?;
            }
            events::record_attached(
                txn,
                entry,
                entry.payload.get(1..).unwrap_or_default(),
                limits,
            )?;
            landmarks::record(txn, entry, limits)?;
            None
        }
        EntryKind::Noop => {
            landmarks::record(txn, entry, limits)?;
            None
        }
        EntryKind::Expire => None,
    };
    let state = txn.state_mut();
    (state.applied, state.chain) = (entry.id, entry.chain);
    // Entries of every kind advance the clock. A snapshot that replaces them contains that time.
    state.time_ms = state.time_ms.max(entry.time_ms);
    Ok(applied)
}

fn apply_command(
    txn: &mut store::Txn<'_>,
    entry: &Entry,
    request: Option<&Request>,
    limits: &Limits,
) -> Result<Applied, StoreError> {
    let rules = txn.state().rules;
    // An older binary cannot decode a command that needs newer rules, and all nodes must agree.
    let request = request.filter(|it| {
        it.rules() <= rules
            && (it.effective_owner.is_none() || rules >= rules::EFFECTIVE_OWNER)
            && (it.caller.is_none() || rules >= rules::CALLER_NAMES)
            && (it.allowance.is_none() || rules >= rules::ALLOWANCES)
            && it.optional_rules() <= rules
    });
    let Some(request) = request else { return Ok(Applied::Unknown) };
    if let Some(authorized) = request.accounts_version {
        let version = catalog::table_version(txn, Table::Accounts)?;
        if version > authorized {
            return Ok(Applied::AccountsChanged { version });
        }
    }
    let parts = match request.command.budgeted_parts() {
        Some(parts) if rules >= rules::BOUNDED_WORK => parts,
        Some(_) | None => return apply_request(txn, entry, request, limits),
    };
    txn.savepoint()?;
    let steps = limits.steps + parts * limits.steps_per_part;
    match txn.within(steps, |txn| apply_request(txn, entry, request, limits)) {
        Err(StoreError::OverBudget) => {
            txn.roll_back();
            Ok(if txn.state().deletions > 0 { Applied::Postponed } else { Applied::TooLarge })
        }
        outcome => outcome,
    }
}

fn apply_request(
    txn: &mut store::Txn<'_>,
    entry: &Entry,
    request: &Request,
    limits: &Limits,
) -> Result<Applied, StoreError> {
    let state = txn.state_mut();
    state.time_ms = state.time_ms.max(entry.time_ms);
    let mut state = State::new(txn, entry.id.index.0, request, limits)?;
    if let Some(idempotency) = &request.idempotency
        && let Some(outcome) = state.stored_outcome(idempotency)?
    {
        return Ok(outcome);
    }
    let outcome = state.execute(request)?;
    // A retry must be able to succeed once the quota has room.
    if let Some(idempotency) = &request.idempotency
        && !matches!(outcome, Applied::OverQuota(_) | Applied::OverAllowance { .. })
    {
        state.store_outcome(idempotency, &outcome)?;
    }
    state.close()?;
    Ok(outcome)
}

impl State<'_, '_> {
    fn execute(&mut self, request: &Request) -> Result<Applied, StoreError> {
        if let Some(fence) = &request.fence
            && let Err(current) = self.fenced(fence)?
        {
            return Ok(Applied::Fenced { current });
        }
        let actual = request.command.steps();
        if actual > DELETE_MAX {
            return Ok(Applied::TooMany { actual });
        }
        match &request.command {
            Command::Put { key, value, content_type, lifetime, conditions, prev } => {
                let value = value.clone();
                let content_type = content_type.clone();
                let lifetime = *lifetime;
                self.put(key, &Content { value, content_type, lifetime }, conditions, *prev)
            }
            Command::Delete { key, conditions, prev } => self.delete(key, conditions, *prev),
            Command::DeleteRange { range } => self.delete_range(range),
            Command::Touch { key, ttl_ms, conditions } => self.touch_key(key, *ttl_ms, conditions),
            Command::Grant { id, ttl_ms } => self.grant_as(*id, *ttl_ms),
            Command::KeepAlive { ids } => self.keep_alive(ids),
            Command::Revoke { id } => self.revoke(*id),
            Command::Lock { name, lease, ttl_ms, owner, queue, etcd } => {
                self.lock(name, *lease, *ttl_ms, owner, *queue, *etcd)
            }
            Command::Unlock { name, ticket } => self.unlock(name, *ticket),
            Command::LockAny { prefix, lease, ttl_ms, owner, queue } => {
                self.lock_any(prefix, *lease, *ttl_ms, owner, *queue)
            }
            Command::ServeLine { prefix } => self.serve_line(prefix).map(|_| Applied::LineServed),
            Command::LeaveLine { prefix, lease, ticket } => {
                self.leave_line(prefix, *lease, *ticket)
            }
            Command::Txn(txn) => self.transact(txn),
            Command::Batch(writes) => {
                let mut outcomes = Vec::with_capacity(writes.len());
                for group in writes.chunks(PREFETCH_KEYS) {
                    prefetch(self.txn, group.iter().map(|write| &write.key[..]));
                    for write in group {
                        outcomes.push(self.apply_write(write)?);
                    }
                }
                Ok(Applied::Batch { outcomes })
            }
            Command::Sweep(sweep) => self.sweep(sweep),
            Command::Compact { revision } => Ok(self.compact_history(*revision)),
            Command::CompactBefore { revision } => {
                let revision = self.txn.state().revision.min(*revision);
                self.raise(Mark::OldestRevision, revision)?;
                Ok(self.compact_history(revision.saturating_sub(1)))
            }
            Command::Alarm { member, raised } => self.alarm(*member, *raised),
            Command::Quota { prefix, limit } => self.set_quota(prefix, *limit),
            Command::Catalog { table, version, changes } => {
                let outcome = self.change_catalog(*table, *version, changes)?;
                if let (Applied::Cataloged { .. }, Some(event)) = (&outcome, &request.event) {
                    self.record_event(event)?;
                }
                Ok(outcome)
            }
        }
    }

    fn put(
        &mut self,
        key: &Bytes,
        content: &Content,
        conditions: &Conditions,
        prev: bool,
    ) -> Result<Applied, StoreError> {
        let current = self.current(key)?;
        if let Some(refused) = refused(key, current.as_ref(), conditions)? {
            return Ok(refused);
        }
        if let Some(refused) = self.check_lease(content.lifetime)? {
            return Ok(refused);
        }
        if let Some(refused) = self.check_put_quotas(key, content, current.as_ref())? {
            return Ok(refused);
        }
        self.write(key, content, Keep::NOTHING, current.as_ref(), prev).map(Applied::Put)
    }

    fn delete(
        &mut self,
        key: &Bytes,
        conditions: &Conditions,
        prev: bool,
    ) -> Result<Applied, StoreError> {
        let current = self.current(key)?;
        if let Some(refused) = refused(key, current.as_ref(), conditions)? {
            return Ok(refused);
        }
        let Some(current) = current else {
            let revision = self.store_revision();
            return Ok(Applied::Deleted { deleted: 0, revision, prev: None });
        };
        let prev = if prev { Some(self.whole(key, &current)?) } else { None };
        self.erase(key, &current, Reason::Request)?;
        Ok(Applied::Deleted { deleted: 1, revision: self.revision, prev })
    }

    fn delete_range(&mut self, range: &KeyRange) -> Result<Applied, StoreError> {
        if !self.defers() {
            let actual = self.txn.count(Tree::Kv, range.bounds(), DELETE_MAX + 1)?;
            if actual > DELETE_MAX {
                return Ok(Applied::TooMany { actual });
            }
        }
        let deleted = self.delete_keys(range, None)?.count;
        Ok(Applied::Deleted { deleted, revision: self.store_revision(), prev: None })
    }

    fn touch_key(
        &mut self,
        key: &Bytes,
        ttl_ms: Option<u64>,
        conditions: &Conditions,
    ) -> Result<Applied, StoreError> {
        let current = self.current(key)?;
        if let Some(refused) = refused(key, current.as_ref(), conditions)? {
            return Ok(refused);
        }
        let Some(current) = current else { return Ok(Applied::NoKey) };
        self.touch(key, ttl_ms.map_or(0, |ttl| self.now_ms.saturating_add(ttl)))?;
        let old = current.record(key)?;
        let lease = if ttl_ms.is_some() { 0 } else { old.lease };
        Ok(Applied::Touched { mod_revision: old.mod_revision, lease, ttl_ms })
    }

    fn apply_write(&mut self, write: &Write) -> Result<Applied, StoreError> {
        match &write.put {
            Some(content) => self.put(&write.key, content, &write.conditions, false),
            None => self.delete(&write.key, &write.conditions, false),
        }
    }

    /// Returns a rejection if a key is to be attached to a lease that does not exist.
    fn check_lease(&mut self, lifetime: Lifetime) -> Result<Option<Applied>, StoreError> {
        match lifetime {
            Lifetime::Lease(id) if self.lease(id)?.is_none() => Ok(Some(Applied::NoLease { id })),
            // Only a transaction can create a lease and use it.
            Lifetime::NewLease => Ok(Some(Applied::NoLease { id: self.revision })),
            Lifetime::Endless | Lifetime::Ttl(_) | Lifetime::Lease(_) => Ok(None),
        }
    }
}

/// Returns a rejection if the conditions do not hold.
fn refused(
    key: &[u8],
    current: Option<&Current>,
    conditions: &Conditions,
) -> Result<Option<Applied>, StoreError> {
    let current = current.map(|current| current.record(key)).transpose()?;
    let current = current.map(|record| record.mod_revision);
    if conditions.hold(current) {
        return Ok(None);
    }
    Ok(Some(Applied::ConditionFailed { current }))
}
