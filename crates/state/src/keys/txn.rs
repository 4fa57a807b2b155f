//! Transactions: if all comparisons hold, one list of steps runs, else another one.
//!
//! The state machine cannot undo part of a batch of entries. So it first makes a [`Plan`] of all
//! steps that will run, and checks whether they are possible.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::meter::{Cost, Meter, Stopped};
use super::prefetch::prefetch;
use super::range_set::RangeSet;
use super::reads::{Picker, weight};
use crate::command::increment::Increment;
use crate::command::query::Query;
use crate::command::{
    Applied, Compare, Content, DELETE_MAX, Keep, KeyRange, Lifetime, Op, OpResult, Relation,
    Subject, Txn,
};
use crate::deletions::Deletions;
use crate::leases::allowance::LEASE_BYTES;
use crate::record::Record;
use crate::state::{Current, State};
use crate::trees::{Budgeted, Source};
use crate::view::View;
use store::{StoreError, Tree};

/// Roughly the most bytes of keys and values that a transaction returns.
pub const ANSWER_MAX: usize = 8 << 20;
/// The limit for results that must not be truncated. The largest value fits.
pub const WHOLE_MAX: usize = 2 * ANSWER_MAX;

/// Does the comparison hold for this record of its key?
fn holds(compare: &Compare, record: Option<&Record<'_>>) -> bool {
    let number = |relation: Relation, of: fn(&Record<'_>) -> u64, wanted: u64| {
        relation.holds(&record.map_or(0, of), &wanted)
    };
    match &compare.what {
        Subject::Exists(exists) => record.is_some() == *exists,
        Subject::Value(relation, wanted) => {
            record.is_some_and(|record| relation.holds(record.value, &wanted[..]))
        }
        Subject::Version(relation, wanted) => number(*relation, |it| it.version, *wanted),
        Subject::CreateRevision(relation, wanted) => {
            number(*relation, |it| it.create_revision, *wanted)
        }
        Subject::ModRevision(relation, wanted) => number(*relation, |it| it.mod_revision, *wanted),
        Subject::Lease(relation, wanted) => {
            relation.holds(&record.map_or(0, |it| it.lease).cast_signed(), &wanted.cast_signed())
        }
    }
}

/// Limits the size of the answer to [`ANSWER_MAX`] bytes.
pub(crate) struct Answers {
    bytes_left: usize,
}

impl Answers {
    fn of(txn: &Txn) -> Self {
        Self { bytes_left: if txn.whole { usize::MAX } else { ANSWER_MAX } }
    }

    /// Charges for a record and returns whether it fits.
    pub(crate) fn fits(&mut self, key: &[u8], record_len: usize) -> bool {
        let weight = key.len() + record_len + 16;
        // The first record always fits.
        let fits = self.bytes_left == ANSWER_MAX || weight <= self.bytes_left;
        self.bytes_left = self.bytes_left.saturating_sub(weight);
        fits
    }
}

/// The keys of a snapshot or of a batch, without those that are deleted but not removed yet.
struct Keys<'a, S> {
    source: &'a mut S,
    deletions: &'a Deletions,
}

impl<S: Source> Keys<'_, S> {
    fn visit(
        &mut self,
        range: &KeyRange,
        visit: impl FnMut(&[u8], Record<'_>) -> Result<bool, Stopped>,
    ) -> Result<(), Stopped> {
        self.deletions.visit(self.source, range, visit)
    }

    fn compare(&mut self, compare: &Compare, meter: &mut Meter<'_>) -> Result<bool, Stopped> {
        meter.hold(0)?;
        let mut held = None;
        self.visit(&compare.range, |_, record| {
            meter.look(&record)?;
            let holds = holds(compare, Some(&record));
            held = Some(holds);
            Ok(holds && !matches!(compare.what, Subject::Exists(_)))
        })?;
        Ok(held.unwrap_or_else(|| holds(compare, None)))
    }

    fn get(
        &mut self,
        range: &KeyRange,
        limit: u64,
        answers: &mut Answers,
        meter: &mut Meter<'_>,
    ) -> Result<OpResult, Stopped> {
        let mut items = Vec::new();
        let mut more = false;
        self.visit(range, |key, record| {
            more = items.len() as u64 >= limit || !answers.fits(key, record.encoded_len());
            if !more {
                meter.hold(weight(key, record.value.len()))?;
                items.push((Bytes::copy_from_slice(key), record.to_owned()));
            }
            Ok(!more)
        })?;
        Ok(OpResult::Got { items, more })
    }
}

/// An increment as the put that carries it out.
struct Sum {
    /// Its position among the steps of the plan.
    place: usize,
    value: i64,
    put: Op,
}

/// The execution path through a transaction and its nested transactions.
#[derive(Default)]
struct Plan<'a> {
    /// The operations to run, with nested transactions flattened.
    steps: Vec<&'a Op>,
    /// The branch taken by each transaction on the path.
    branches: Vec<bool>,
    /// The keys whose create revision one of them compares with 0, as etcd's locks do.
    compared_with_0: BTreeSet<&'a Bytes>,
}

impl<'a> Plan<'a> {
    fn add(
        &mut self,
        txn: &'a Txn,
        keys: &mut Keys<'_, impl Source>,
        meter: &mut Meter<'_>,
    ) -> Result<(), Stopped> {
        let mut succeeded = true;
        for compare in &txn.compares {
            succeeded = succeeded && keys.compare(compare, meter)?;
            if let Subject::CreateRevision(_, 0) = compare.what {
                self.compared_with_0.extend(compare.range.only_key());
            }
        }
        self.branches.push(succeeded);
        for op in txn.branch(succeeded) {
            if let Op::Txn(inner) = op {
                self.add(inner, keys, meter)?
            } else {
                self.steps.push(op)
            }
        }
        Ok(())
    }

    /// The outcome of the transaction, from one result for each step.
    fn outcome(self, txn: &Txn, results: Vec<OpResult>, revision: u64) -> Applied {
        let mut branches = self.branches.into_iter();
        let mut results = results.into_iter();
        let (succeeded, results) = nest(txn, &mut branches, &mut results);
        Applied::Txn { succeeded, revision, results }
    }
}

fn nest(
    txn: &Txn,
    branches: &mut impl Iterator<Item = bool>,
    results: &mut impl Iterator<Item = OpResult>,
) -> (bool, Vec<OpResult>) {
    let succeeded = branches.next() == Some(true);
    let result = |op: &Op| {
        let Op::Txn(inner) = op else { return results.next() };
        let (succeeded, results) = nest(inner, branches, results);
        Some(OpResult::Txn { succeeded, results })
    };
    (succeeded, txn.branch(succeeded).iter().filter_map(result).collect())
}

impl<'d> State<'_, 'd> {
    /// Applies [`Command::Txn`](crate::Command::Txn).
    pub(crate) fn transact(&mut self, txn: &Txn) -> Result<Applied, StoreError> {
        match self.try_transact(txn) {
            Ok(applied) => Ok(applied),
            Err(Stopped::TooCostly) => Ok(Applied::TooLarge),
            Err(Stopped::Store(error)) => Err(error),
        }
    }

    fn try_transact(&mut self, txn: &Txn) -> Result<Applied, Stopped> {
        // The first rules have no read limit, so plain transactions are exempt.
        let is_plain = txn.is_plain();
        let mut allows =
            |cost: Cost| is_plain || (cost.keys <= DELETE_MAX && cost.bytes <= WHOLE_MAX);
        let mut plan = Plan::default();
        let mut meter = Meter::new(&mut allows);
        plan.add(txn, &mut self.keys(), &mut meter)?;
        let sums = match self.sums(&plan.steps, &mut meter)? {
            Ok(sums) => sums,
            Err(refused) => return Ok(refused),
        };
        for Sum { place, put, .. } in &sums {
            plan.steps[*place] = put;
        }
        if let Some(refused) = self.refuse(&plan.steps)? {
            return Ok(refused);
        }
        let contenders = match self.new_contenders(&plan.steps, &plan.compared_with_0)? {
            Ok(contenders) => contenders,
            Err(refused) => return Ok(refused),
        };
        self.measure(&plan.steps, txn.whole, &mut meter)?;
        if let Some(refused) = self.check_txn_quotas(&plan.steps)? {
            return Ok(refused);
        }
        for contender in contenders {
            self.add_contender(contender)?;
        }
        let mut answers = Answers::of(txn);
        let mut results = Vec::with_capacity(plan.steps.len());
        for group in plan.steps.chunks(store::PREFETCH_KEYS) {
            prefetch(self.txn, group.iter().filter_map(|op| op.written_key()));
            for op in group {
                results.push(self.step(op, &mut answers)?);
            }
        }
        for &Sum { place, value, .. } in &sums {
            if let OpResult::Put(written) = &results[place] {
                results[place] = OpResult::Incremented { value, written: written.clone() };
            }
        }
        Ok(plan.outcome(txn, results, self.store_revision()))
    }

    /// Computes all increments, or the rejection of the first that fails. No other step changes their
    /// keys, so they can be computed before any step runs.
    fn sums(
        &mut self,
        ops: &[&Op],
        meter: &mut Meter<'_>,
    ) -> Result<Result<Vec<Sum>, Applied>, Stopped> {
        let mut sums = Vec::new();
        let now_ms = self.now_ms;
        let adds_ttls = self.txn.state().rules >= crate::rules::COUNTER_TTLS;
        for (place, op) in ops.iter().enumerate() {
            let Op::Increment(increment) = op else { continue };
            let key = increment.key.clone();
            let mut existing = None;
            let mut keep = Keep::NOTHING;
            self.keys().visit(&KeyRange::key(&key), |_, record| {
                meter.hold(record.value.len())?;
                let left_ms = record.expiry_ms.saturating_sub(now_ms);
                let sum =
                    increment.sum(record.value, left_ms.max(u64::from(record.expiry_ms != 0)));
                existing = Some((sum, record.content_type.to_owned()));
                keep.lifetime = !adds_ttls || record.expiry_ms != 0 || record.lease != 0;
                Ok(false)
            })?;
            let (sum, content_type) = existing
                .unwrap_or_else(|| (increment.sum(b"0", 0), Increment::CONTENT_TYPE.to_owned()));
            let value = match sum {
                Ok(value) => value,
                Err(fault) => return Ok(Err(Applied::NotIncremented { key, fault })),
            };
            let lifetime = increment.ttl_ms.map_or(Lifetime::Endless, Lifetime::Ttl);
            let content = Content { value: value.to_string().into(), content_type, lifetime };
            sums.push(Sum { place, value, put: Op::Put { key, content, keep, prev: false } });
        }
        Ok(Ok(sums))
    }

    fn keys(&mut self) -> Keys<'_, store::Txn<'d>> {
        Keys { source: self.txn, deletions: &self.deletions }
    }

    /// The length of the value of a key; `None`: there is no such key.
    fn value_len(&mut self, key: &[u8]) -> Result<Option<usize>, Stopped> {
        let mut len = None;
        self.keys().visit(&KeyRange::key(key), |_, record| {
            len = Some(record.value.len());
            Ok(false)
        })?;
        Ok(len)
    }

    /// Returns a rejection if one of the steps is not possible.
    fn refuse(&mut self, ops: &[&Op]) -> Result<Option<Applied>, Stopped> {
        let mut deleted = 0;
        let mut granted = false;
        let mut kept = 0;
        for op in ops {
            match op {
                Op::Put { key, content, keep, .. } => {
                    if *keep != Keep::NOTHING {
                        let Some(len) = self.value_len(key)? else {
                            return Ok(Some(Applied::NoKey));
                        };
                        // Otherwise a short entry could write gigabytes.
                        kept += if keep.value { len } else { 0 };
                        if kept > WHOLE_MAX {
                            return Ok(Some(Applied::TooLarge));
                        }
                    }
                    let exists = keep.lifetime || granted && content.lifetime == Lifetime::NewLease;
                    if !exists && let Some(refused) = self.check_lease(content.lifetime)? {
                        return Ok(Some(refused));
                    }
                }
                Op::Delete { .. } if self.defers() => {}
                Op::Delete { range, .. } => {
                    deleted += self.txn.count(Tree::Kv, range.bounds(), DELETE_MAX + 1)?;
                    if deleted > DELETE_MAX {
                        return Ok(Some(Applied::TooMany { actual: deleted }));
                    }
                }
                Op::Grant { .. } => {
                    if granted || self.draw_lease_id()?.is_none() {
                        return Ok(Some(Applied::LeaseExists { id: self.revision }));
                    }
                    if let Some(rejection) = self.check_allowance(LEASE_BYTES)? {
                        return Ok(Some(rejection));
                    }
                    granted = true;
                }
                Op::Get { .. } | Op::Query(_) | Op::Txn(_) | Op::Increment(_) => {}
            }
        }
        Ok(None)
    }

    /// Charges in advance an upper bound for the results that cannot be truncated. An operation may
    /// see any key that earlier operations write, plus the first keys that they leave unchanged.
    fn measure(&mut self, ops: &[&Op], whole: bool, meter: &mut Meter<'_>) -> Result<(), Stopped> {
        let query = |op: &Op| match op {
            Op::Query(query) => Some(Query::clone(query)),
            Op::Put { key, prev: true, .. } if whole => Some(Query::all(KeyRange::key(key))),
            Op::Delete { range, prev: true } if whole => Some(Query::all(range.clone())),
            Op::Get { range, limit } if whole => {
                Some(Query { limit: *limit, ..Query::all(range.clone()) })
            }
            Op::Put { .. }
            | Op::Delete { .. }
            | Op::Get { .. }
            | Op::Grant { .. }
            | Op::Txn(_)
            | Op::Increment(_) => None,
        };
        let Some(last) = ops.iter().rposition(|op| query(op).is_some()) else { return Ok(()) };
        let mut changed = RangeSet::default();
        let mut written = Vec::<(&Bytes, usize)>::new();
        for op in &ops[..=last] {
            if let Some(query) = query(op).filter(|query| query.limit > 0) {
                let mut picker = Picker::new(&query, false);
                self.keys().visit(&query.range, |key, record| {
                    if changed.contains(key) {
                        meter.look(&record)?;
                        return Ok(true);
                    }
                    picker.offer(key, record, meter)
                })?;
                let within = written.iter().filter(|(key, _)| query.range.contains(key));
                meter.hold(within.map(|(key, len)| weight(key, *len)).sum())?;
            }
            if let Op::Put { key, content, keep, .. } = op {
                let kept = if keep.value { self.value_len(key)? } else { None };
                written.push((key, kept.unwrap_or(content.value.len())));
                changed.add(&KeyRange::key(key));
            } else if let Op::Delete { range, .. } = op {
                changed.add(range);
            }
        }
        Ok(())
    }

    fn step(&mut self, op: &Op, answers: &mut Answers) -> Result<OpResult, Stopped> {
        Ok(match op {
            Op::Put { key, content, keep, prev } => {
                let current = self.current(key)?;
                let len = current.as_ref().map(Current::len);
                let prev = *prev && len.is_some_and(|len| answers.fits(key, len));
                OpResult::Put(self.write(key, content, *keep, current.as_ref(), prev)?)
            }
            Op::Delete { range, prev } => {
                let answers = if *prev { Some(answers) } else { None };
                let deleted = self.delete_keys(range, answers)?;
                OpResult::Deleted { deleted: deleted.count, prev: deleted.prev }
            }
            Op::Get { range, limit } => {
                self.keys().get(range, *limit, answers, &mut Meter::new(&mut |_| true))?
            }
            Op::Query(query) => {
                // `measure` has already charged for this query, and earlier operations cannot be
                // undone.
                let mut allows = |_| true;
                let mut picker = Picker::new(query, false);
                let meter = &mut Meter::new(&mut allows);
                self.keys().visit(&query.range, |key, record| picker.offer(key, record, meter))?;
                OpResult::Found(picker.finish(self.deletions.count(self.txn, &query.range)?, meter))
            }
            Op::Grant { ttl_ms } => {
                let id = self.draw_lease_id()?.unwrap_or(self.revision);
                OpResult::Granted(self.grant(id, *ttl_ms)?)
            }
            Op::Txn(_) | Op::Increment(_) => unreachable!("a plan has other steps in their place"),
        })
    }
}

/// Runs a read-only transaction on a snapshot. It needs no log entry.
///
/// # Panics
/// If the transaction writes. The caller checks that.
pub fn read(view: &View, txn: &Txn, meter: &mut Meter<'_>) -> Result<Applied, Stopped> {
    let source = &mut Budgeted::unlimited(&view.snapshot);
    let mut keys = Keys { source, deletions: &Deletions::of(&view.snapshot)? };
    let mut plan = Plan::default();
    let mut answers = Answers::of(txn);
    plan.add(txn, &mut keys, meter)?;
    let results = plan.steps.iter().map(|op| match op {
        Op::Get { range, limit } => {
            meter.hold(0)?;
            keys.get(range, *limit, &mut answers, meter)
        }
        Op::Query(query) => view.query(query, view.revision(), meter).map(OpResult::Found),
        Op::Put { .. } | Op::Delete { .. } | Op::Grant { .. } | Op::Txn(_) | Op::Increment(_) => {
            panic!("this transaction writes")
        }
    });
    let results = results.collect::<Result<_, _>>()?;
    Ok(plan.outcome(txn, results, view.revision()))
}
