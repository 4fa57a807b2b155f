//! Comparisons and queries on a plain map, and small limits. The model of this crate and the model of
//! the simulator (`tests/sim/src/cluster/model.rs`) both include this file.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Compare, Found, Limits, Order, OwnedRecord, Query, Subject, Txn, Usage};

/// A few keys reach each of the limits named here.
pub(super) const SMALL_LIMITS: Limits = Limits {
    delete_keys: 3,
    delete_bytes: 4000,
    sweep_pairs: 16,
    sweep_bytes: 10_000,
    expire_keys: 4,
    split_unfinished: 3,
    count_keys: 2,
    trimmed_spans: 8,
    // The models do not predict rejections. `bounded_work.rs` tests those.
    ..Limits::PRODUCTION
};

pub(super) type Keys = BTreeMap<Bytes, OwnedRecord>;

pub(super) fn succeeds(keys: &Keys, txn: &Txn) -> bool {
    let holds = |what: &Subject, record: Option<&OwnedRecord>| {
        let number = |of: fn(&OwnedRecord) -> u64| record.map_or(0, of);
        match what {
            Subject::Exists(exists) => record.is_some() == *exists,
            Subject::Value(relation, it) => record.is_some_and(|r| relation.holds(&r.value, it)),
            Subject::Version(relation, it) => relation.holds(&number(|r| r.version), it),
            Subject::CreateRevision(relation, it) => {
                relation.holds(&number(|r| r.create_revision), it)
            }
            Subject::ModRevision(relation, it) => relation.holds(&number(|r| r.mod_revision), it),
            Subject::Lease(relation, it) => relation.holds(&number(|r| r.lease), it),
        }
    };
    txn.compares.iter().all(|Compare { range, what }| {
        let mut records = keys.iter().filter(|(key, _)| range.contains(key)).map(|it| it.1);
        holds(what, records.next()) && records.all(|record| holds(what, Some(record)))
    })
}

pub(super) fn found(keys: &Keys, query: &Query) -> Found {
    let mut items: Vec<_> =
        keys.clone().into_iter().filter(|it| query.range.contains(&it.0)).collect();
    let count = items.len() as u64;
    items.retain(|(_, it)| {
        query.created.contains(&it.create_revision) && query.modified.contains(&it.mod_revision)
    });
    let rank = |(key, record): &(Bytes, OwnedRecord)| match query.order {
        Order::Key => (0, key.clone()),
        Order::Value => (0, record.value.clone()),
        Order::Version => (record.version, Bytes::new()),
        Order::CreateRevision => (record.create_revision, Bytes::new()),
        Order::ModRevision => (record.mod_revision, Bytes::new()),
    };
    if query.descending {
        items.sort_by_key(|item| std::cmp::Reverse(rank(item)));
    } else {
        items.sort_by_key(rank);
    }
    let more = query.limit > 0 && items.len() as u64 > query.limit;
    items.truncate(usize::try_from(query.limit).unwrap_or(usize::MAX));
    for (_, record) in items.iter_mut().filter(|_| query.keys_only) {
        record.value.clear();
    }
    Found { items, count, more }
}

pub(super) fn usage(keys: &Keys, prefix: &[u8]) -> Usage {
    let within = keys.iter().filter(|(key, _)| key.starts_with(prefix));
    within.fold(Usage::NONE, |sum, (key, it)| sum + Usage::of(key, it.as_record().encoded_len()))
}
