//! A model of the keys below [`PREFIX`], their leases and locks, compaction, alarms and quotas.
//!
//! Equal digests only prove that all nodes do the same. The model shows that they do the right
//! thing: it applies the committed commands of `commands.rs` to a plain map and deletes at once.
//! Its keys and leases never expire, because the moment of an expiry depends on the limits.

#[path = "../../../../crates/state/src/tests/reference.rs"]
mod reference;
#[path = "../../../../crates/state/src/tests/reference_lines.rs"]
mod reference_lines;

use std::collections::BTreeSet;

use reference::{Keys, SMALL_LIMITS, found, succeeds, usage};
use reference_lines::Lines;
use state::{
    ChangeBudget, ChangeLimit, ChangePosition, Compare, CounterFault, Found, Granted, Increment,
    KeyLock, Kind, Meter, OpResult, Order, OverQuota, OwnedRecord, Query, Stopped, Subject,
    TTL_MAX_MS, Usage, View,
};

use super::events::EventModel;
use super::*;

/// No other client writes keys with this prefix.
pub(super) const PREFIX: &str = "m/";
pub(crate) const SMALL: Limits = SMALL_LIMITS;

/// The modelled state after an entry.
#[derive(Clone, Debug, Default)]
pub(super) struct Version {
    pub(super) keys: Keys,
    pub(super) leases: BTreeSet<u64>,
    lines: Lines,
    alarms: BTreeSet<u64>,
    /// Limits by prefix. Each allows no new key or any number, so that a rejection does not depend
    /// on the progress of sweeps.
    quotas: BTreeMap<Bytes, Usage>,
    compacted: u64,
    /// The entry that last changed a key.
    pub(super) revision: u64,
    /// The caller that this entry names.
    by: Option<String>,
}

#[derive(Debug)]
pub(super) struct Model {
    /// The last entry that the model has seen.
    pub(super) applied: u64,
    pub(super) rules: Rules,
    pub(super) events: EventModel,
    /// The state after each modelled entry, by index.
    versions: BTreeMap<u64, Version>,
    /// The index and result of each entry, by its payload without the caller. Only these payloads
    /// are modelled.
    results: BTreeMap<Bytes, Vec<(u64, Applied)>>,
    /// Results that clients have received, each with its node's applied index. The model lags while
    /// that node's copy of an entry is corrupt.
    pub(super) unchecked: Vec<(u64, Command, Applied)>,
}

impl Default for Model {
    fn default() -> Self {
        let versions = [(0, Version::default())].into();
        Self {
            applied: 0,
            rules: Rules::FIRST,
            events: EventModel::default(),
            versions,
            results: BTreeMap::new(),
            unchecked: Vec::new(),
        }
    }
}

impl Model {
    pub(super) fn at(&self, index: u64) -> &Version {
        self.versions.range(..=index).next_back().expect("version 0 exists").1
    }

    /// Registers a command before it is proposed.
    pub(super) fn expect(&mut self, command: &Command) {
        self.results.entry(command.encode()).or_default();
    }

    pub(super) fn apply(&mut self, entry: &store::Entry) {
        self.applied = entry.id.index.0;
        if entry.kind == EntryKind::Rules {
            self.rules = self.rules.max(Rules::decode(&entry.payload).expect("rules"));
        }
        let request = Request::decode(&entry.payload).filter(|_| entry.kind == EntryKind::Command);
        let Some(mut request) = request else { return };
        let caller = request.caller.take();
        let payload = request.encode();
        if !self.results.contains_key(&payload) {
            return;
        }
        let command = request.command;
        let (index, mut version) = (self.applied, self.at(self.applied).clone());
        version.by = caller.map(|name| String::from_utf8_lossy(&name).into_owned());
        let is_known = command.rules() <= self.rules;
        let result = if is_known { version.execute(index, &command) } else { Applied::Unknown };
        self.versions.insert(index, version);
        self.results.entry(payload).or_default().push((index, result));
    }

    /// Checks the results whose entries the model has seen.
    pub(super) fn check_results(&mut self) -> Result<(), String> {
        let due: Vec<_> = self.unchecked.extract_if(.., |it| it.0 <= self.applied).collect();
        due.iter().try_for_each(|(_, command, actual)| self.check_result(command, actual))
    }

    /// The same command may have been sent several times.
    fn check_result(&self, command: &Command, actual: &Applied) -> Result<(), String> {
        let results = &self.results[&command.encode()];
        if results.iter().any(|(index, result)| normalize(actual.clone(), *index) == *result) {
            return Ok(());
        }
        Err(format!("{command:?} returned {actual:?}, the model {:?}", results.last()))
    }

    /// Compares the keys, a query of the past and the history of a node with the model. Returns the
    /// first difference.
    pub(super) fn compare(
        &self,
        view: &View,
        query: &Query,
        back: u64,
    ) -> Result<Option<String>, Stopped> {
        let now = self.at(view.applied().0);
        let past = view.revision().saturating_sub(back).max(view.compact_revision());
        let all = Query::all(KeyRange::prefix(PREFIX.as_bytes()));
        for (query, revision) in [(&all, view.revision()), (query, view.revision()), (query, past)]
        {
            let mut actual = view.query(query, revision, &mut Meter::new(&mut |_| true))?;
            clear_event_numbers(&mut actual.items);
            let expected = found(&self.at(revision).keys, query);
            if actual != expected {
                return Ok(Some(format!("{query:?} at {revision}: {actual:?}, not {expected:?}")));
            }
        }
        let budget = ChangeBudget::from(ChangeLimit::NONE);
        let changes =
            view.changes_of(&ChangePosition::after(past), |_| true, budget)?.0.into_iter();
        let mut actual: Vec<_> = changes
            .filter(|change| all.range.contains(&change.key))
            .map(|change| (change.revision, change.key, change.kind == Kind::Put, change.by))
            .collect();
        actual.sort();
        let expected = self.changes(past, view.revision());
        Ok(if actual != expected {
            Some(format!("the changes after {past} are {actual:?}, not {expected:?}"))
        } else if view.count(&all.range)? != now.keys.len() as u64 {
            Some(format!("the number of keys is not {}", now.keys.len()))
        } else if view.compact_revision() < now.compacted {
            Some(format!("the history is not compacted up to {}", now.compacted))
        } else if !now.has_quotas_of(view)? {
            Some(format!("the quotas are {:?}, with limits {:?}", view.quotas()?, now.quotas))
        } else if !view.alarms()?.iter().eq(&now.alarms) {
            Some(format!("the alarms are not {:?}", now.alarms))
        } else {
            now.lines.difference(view, &now.keys, &all.range)?
        })
    }

    /// Resumes watches of `ranges` from a revision that has left the history. Returns how many may continue
    /// although they watch no single existing key, or else a change that one of them would miss.
    pub(super) fn resume_watches(
        &self,
        view: &View,
        ranges: &[KeyRange],
        start: u64,
    ) -> Result<Result<u64, String>, StoreError> {
        let changes = self.changes(start, view.revision());
        let mut resumed = 0;
        for range in ranges {
            let Some(last) = view.unchanged_until(range, start)? else { continue };
            if let Some(missed) =
                changes.iter().find(|(revision, key, ..)| *revision <= last && range.contains(key))
            {
                return Ok(Err(format!(
                    "a watch of {range:?} skips from {start} to {last}, and misses {missed:?}"
                )));
            }
            resumed += u64::from(
                range.only_key().is_none_or(|key| !self.at(start).keys.contains_key(key)),
            );
        }
        Ok(Ok(resumed))
    }

    /// Revision, key, whether it was written, and caller, for each change after `after` up to `last`.
    fn changes(&self, after: u64, last: u64) -> Vec<(u64, Bytes, bool, Option<String>)> {
        let (mut changes, mut before) = (Vec::new(), &self.at(after).keys);
        let versions = self.versions.range(after + 1..).take_while(|(index, _)| **index <= last);
        for (index, Version { keys, by, .. }) in versions {
            let both: BTreeSet<_> = before.keys().chain(keys.keys()).collect();
            let changed = both.into_iter().filter(|key| before.get(*key) != keys.get(*key));
            changes.extend(
                changed.map(|key| (*index, key.clone(), keys.contains_key(key), by.clone())),
            );
            before = keys;
        }
        changes
    }
}

impl Version {
    /// The next command of the workers that lock any key with one of these prefixes.
    pub(super) fn draw_for_worker(&self, rng: &mut Rng, prefixes: &[Bytes]) -> Command {
        self.lines.draw(rng, prefixes)
    }

    /// A result has revision 0 if the entry changed no key: see [`normalize`].
    fn execute(&mut self, index: u64, command: &Command) -> Applied {
        if let Some(result) = self.lines.execute(index, &self.keys, command) {
            return result;
        }
        match command {
            Command::Batch(writes) => {
                let write = |write| self.within_quotas(|version| version.write(index, write));
                Applied::Batch { outcomes: writes.iter().map(write).collect() }
            }
            Command::DeleteRange { range } => {
                let deleted = self.delete(index, |key, _| range.contains(key)).len() as u64;
                Applied::Deleted { deleted, revision: self.changed_at(index), prev: None }
            }
            Command::Grant { id, ttl_ms } => {
                self.leases.insert(*id);
                Applied::Granted(Granted { id: *id, ttl_ms: *ttl_ms })
            }
            Command::Revoke { id } if self.leases.remove(id) => {
                let deleted = self.delete(index, |_, record| record.lease == *id).len() as u64;
                Applied::Revoked { deleted, revision: self.changed_at(index) }
            }
            Command::Revoke { id } => Applied::NoLease { id: *id },
            Command::Txn(txn) => {
                self.counter_fault(txn).or_else(|| self.rejection(txn)).unwrap_or_else(|| {
                    self.within_quotas(|version| {
                        let (succeeded, results) =
                            version.transact(index, &version.keys.clone(), txn);
                        Applied::Txn { succeeded, revision: version.changed_at(index), results }
                    })
                })
            }
            Command::Quota { prefix, limit } => {
                let existed = self.quotas.remove(prefix).is_some();
                self.quotas.extend(limit.map(|limit| (prefix.clone(), limit)));
                Applied::QuotaSet { existed }
            }
            Command::Compact { revision } | Command::CompactBefore { revision } => {
                self.compacted = self.compacted.max(*revision);
                Applied::Swept { more: true }
            }
            Command::Alarm { member, raised } => {
                let all = &mut self.alarms;
                let changed = if *raised { all.insert(*member) } else { all.remove(member) };
                Applied::Alarmed { changed }
            }
            other => panic!("{other:?} is not modelled"),
        }
    }

    /// Runs `change`, and undoes it if it exceeds a quota.
    fn within_quotas(&mut self, change: impl FnOnce(&mut Self) -> Applied) -> Applied {
        if self.quotas.values().all(|limit| limit.keys > 0) {
            return change(self);
        }
        let before = self.clone();
        let result = change(self);
        for (prefix, limit) in before.quotas.iter().rev() {
            let growth = (usage(&self.keys, prefix) - usage(&before.keys, prefix)).keys;
            if growth > limit.keys {
                self.clone_from(&before);
                return Applied::OverQuota(Box::new(OverQuota {
                    prefix: prefix.clone(),
                    is_keys: true,
                    limit: 0,
                    used: 0,
                    growth,
                    is_reclaiming: false,
                }));
            }
        }
        result
    }

    /// Compares the limits, and the counters that wait for no sweep.
    fn has_quotas_of(&self, view: &View) -> Result<bool, StoreError> {
        let (quotas, is_swept) = (view.quotas()?, view.has_finished_deletions(view.revision()));
        let mut settled = quotas.iter().filter(|it| is_swept && it.uncounted.is_none());
        Ok(quotas.iter().map(|it| (&it.prefix, &it.limit)).eq(&self.quotas)
            && settled.all(|it| it.used == usage(&self.keys, &it.prefix)))
    }

    fn changed_at(&self, index: u64) -> u64 {
        if self.revision == index { index } else { 0 }
    }

    fn missing_lease(&self, content: &Content) -> Option<Applied> {
        let Lifetime::Lease(id) = content.lifetime else { return None };
        (!self.leases.contains(&id)).then_some(Applied::NoLease { id })
    }

    fn write(&mut self, index: u64, Write { key, put, conditions }: &Write) -> Applied {
        let current = self.keys.get(key).map(|record| record.mod_revision);
        if !conditions.hold(current) {
            return Applied::ConditionFailed { current };
        }
        let Some(content) = put else {
            let deleted = self.delete(index, |other, _| other == key).len() as u64;
            return Applied::Deleted { deleted, revision: self.changed_at(index), prev: None };
        };
        let rejection = self.missing_lease(content);
        rejection
            .unwrap_or_else(|| Applied::Put(self.put(index, key, content, Keep::NOTHING, false)))
    }

    fn put(
        &mut self,
        index: u64,
        key: &Bytes,
        content: &Content,
        keep: Keep,
        prev: bool,
    ) -> Written {
        let old = self.keys.get(key).cloned();
        let new_lease = if let Lifetime::Lease(id) = content.lifetime { id } else { 0 };
        let kept = |is_kept: bool| old.as_ref().filter(|_| is_kept);
        let record = OwnedRecord {
            create_revision: old.as_ref().map_or(index, |old| old.create_revision),
            mod_revision: index,
            nth: 0,
            version: old.as_ref().map_or(1, |old| old.version + 1),
            lease: kept(keep.lifetime).map_or(new_lease, |old| old.lease),
            expiry_ms: 0,
            wall_ms: 0,
            content_type: kept(keep.value)
                .map_or(&content.content_type, |old| &old.content_type)
                .clone(),
            value: kept(keep.value).map_or(&content.value, |old| &old.value).clone(),
        };
        let OwnedRecord { create_revision, version, lease, .. } = record;
        self.keys.insert(key.clone(), record);
        self.revision = index;
        let prev = old.filter(|_| prev);
        Written { revision: index, create_revision, version, lease, ttl_ms: 0, prev }
    }

    fn delete(
        &mut self,
        index: u64,
        selects: impl Fn(&Bytes, &OwnedRecord) -> bool,
    ) -> Vec<(Bytes, OwnedRecord)> {
        let deleted: Vec<_> =
            self.keys.extract_if(.., |key, record| selects(key, record)).collect();
        if !deleted.is_empty() {
            self.revision = index;
        }
        deleted
    }

    /// The values here are `a`s, digits or sums, without white space.
    fn sum(&self, Increment { key, by, min, max, .. }: &Increment) -> Result<i64, CounterFault> {
        let stored = self.keys.get(key).map_or("0".into(), |it| String::from_utf8_lossy(&it.value));
        let value: i64 = stored.parse().map_err(|_| {
            if stored.starts_with(['1', '9']) {
                CounterFault::Overflow
            } else {
                CounterFault::NotInteger
            }
        })?;
        let sum = value + by;
        let is_beyond = if *by > 0 { sum > max.unwrap_or(sum) } else { sum < min.unwrap_or(sum) };
        if is_beyond { Err(CounterFault::Bound { value, ttl_ms: 0 }) } else { Ok(sum) }
    }

    fn counter_fault(&self, txn: &Txn) -> Option<Applied> {
        txn.branch(succeeds(&self.keys, txn)).iter().find_map(|op| match op {
            Op::Increment(it) => {
                Some(Applied::NotIncremented { key: it.key.clone(), fault: self.sum(it).err()? })
            }
            Op::Txn(inner) => self.counter_fault(inner),
            _ => None,
        })
    }

    fn increment(&mut self, index: u64, increment: &Increment) -> OpResult {
        let value = self.sum(increment).expect("faults reject the transaction");
        let old_type = self.keys.get(&increment.key).map(|it| it.content_type.clone());
        let content_type = old_type.unwrap_or_else(|| "application/json".into());
        let content =
            Content { value: value.to_string().into(), content_type, lifetime: Lifetime::Endless };
        let keep = Keep { value: false, lifetime: true };
        OpResult::Incremented {
            value,
            written: self.put(index, &increment.key, &content, keep, false),
        }
    }

    fn rejection(&self, txn: &Txn) -> Option<Applied> {
        txn.branch(succeeds(&self.keys, txn)).iter().find_map(|op| match op {
            Op::Put { key, keep, .. } if *keep != Keep::NOTHING && !self.keys.contains_key(key) => {
                Some(Applied::NoKey)
            }
            Op::Put { content, keep, .. } if !keep.lifetime => self.missing_lease(content),
            Op::Txn(inner) => self.rejection(inner),
            _ => None,
        })
    }

    /// Comparisons at every depth see the keys `before` the outermost transaction.
    fn transact(&mut self, index: u64, before: &Keys, txn: &Txn) -> (bool, Vec<OpResult>) {
        let succeeded = succeeds(before, txn);
        let step = |op: &Op| match op {
            Op::Put { key, content, keep, prev } => {
                OpResult::Put(self.put(index, key, content, *keep, *prev))
            }
            Op::Delete { range, prev } => {
                let records = self.delete(index, |key, _| range.contains(key));
                let deleted = records.len() as u64;
                OpResult::Deleted { deleted, prev: if *prev { records } else { Vec::new() } }
            }
            Op::Get { range, limit } => {
                let query = Query { limit: *limit, ..Query::all(range.clone()) };
                let Found { items, count, .. } = found(&self.keys, &query);
                OpResult::Got { items, more: count > *limit }
            }
            Op::Query(query) => OpResult::Found(found(&self.keys, query)),
            Op::Txn(inner) => {
                let (succeeded, results) = self.transact(index, before, inner);
                OpResult::Txn { succeeded, results }
            }
            Op::Increment(increment) => self.increment(index, increment),
            Op::Grant { .. } => panic!("{op:?} is not modelled"),
        };
        (succeeded, txn.branch(succeeded).iter().map(step).collect())
    }
}

/// Clears what the model does not know in the result of entry `index`: the revision of the store,
/// which other clients advance too, the numbers of events, and the progress of sweeps.
fn normalize(mut applied: Applied, index: u64) -> Applied {
    if let Applied::Deleted { revision, .. }
    | Applied::Revoked { revision, .. }
    | Applied::Txn { revision, .. } = &mut applied
        && *revision < index
    {
        *revision = 0;
    }
    match &mut applied {
        Applied::OverQuota(over) => (over.used, over.is_reclaiming) = (0, false),
        Applied::Txn { results, .. } => results.iter_mut().for_each(normalize_step),
        Applied::Batch { outcomes } => {
            *outcomes = outcomes.drain(..).map(|outcome| normalize(outcome, index)).collect();
        }
        _ => {}
    }
    applied
}

fn normalize_step(result: &mut OpResult) {
    match result {
        OpResult::Put(written) => written.prev.iter_mut().for_each(|record| record.nth = 0),
        OpResult::Deleted { prev: items, .. }
        | OpResult::Got { items, .. }
        | OpResult::Found(Found { items, .. }) => clear_event_numbers(items),
        OpResult::Txn { results, .. } => results.iter_mut().for_each(normalize_step),
        OpResult::Granted(_) | OpResult::Incremented { .. } => {}
    }
}

fn clear_event_numbers(items: &mut [(Bytes, OwnedRecord)]) {
    items.iter_mut().for_each(|(_, record)| record.nth = 0);
}
