//! Answers a [`Query`]: in a view, or as a step of a transaction.

use bytes::Bytes;

use super::meter::{Meter, Stopped};
use super::range::Range;
use crate::command::query::{Found, Order, Query};
use crate::history::changed_keys::ChangedKeys;
use crate::record::Record;
use crate::view::View;

/// What an item counts in [`Cost::bytes`](crate::Cost::bytes).
pub(crate) fn weight(key: &[u8], value_len: usize) -> usize {
    128 + key.len() + value_len
}

/// Collects a query's result from a scan, holding at most twice the limit in memory.
pub(crate) struct Picker<'a> {
    query: &'a Query,
    limit: usize,
    /// The scan order is already the result order.
    is_sorted: bool,
    found: Found,
}

impl<'a> Picker<'a> {
    /// `reverse`: the keys will come from the last to the first.
    pub(crate) fn new(query: &'a Query, reverse: bool) -> Self {
        let is_sorted = query.order == Order::Key && query.descending == reverse;
        let limit = usize::try_from(query.limit).unwrap_or(usize::MAX);
        Self { query, limit, is_sorted, found: Found::default() }
    }

    /// Returns whether further keys can change the result.
    pub(crate) fn offer(
        &mut self,
        key: &[u8],
        mut record: Record<'_>,
        meter: &mut Meter<'_>,
    ) -> Result<bool, Stopped> {
        let Query { created, modified, keys_only, order, .. } = self.query;
        if self.limit == 0 {
            return Ok(false);
        }
        meter.look(&record)?;
        if !created.contains(&record.create_revision) || !modified.contains(&record.mod_revision) {
            return Ok(true);
        }
        self.found.more |= self.found.items.len() >= self.limit;
        if self.found.more && self.is_sorted {
            return Ok(false);
        }
        if *keys_only && *order != Order::Value {
            record.value = &[];
        }
        meter.hold(weight(key, record.value.len()))?;
        self.found.items.push((Bytes::copy_from_slice(key), record.to_owned()));
        if self.found.items.len() / 2 >= self.limit {
            self.keep_first(meter);
        }
        Ok(true)
    }

    fn keep_first(&mut self, meter: &mut Meter<'_>) {
        let query = self.query;
        let items = &mut self.found.items;
        items.sort_by(|(key, one), (other_key, other)| {
            let order = match query.order {
                Order::Key => key.cmp(other_key),
                Order::Version => one.version.cmp(&other.version),
                Order::CreateRevision => one.create_revision.cmp(&other.create_revision),
                Order::ModRevision => one.mod_revision.cmp(&other.mod_revision),
                Order::Value => one.value.cmp(&other.value),
            };
            if query.descending { order.reverse() } else { order }
        });
        for (key, record) in items.drain(self.limit.min(items.len())..) {
            meter.release(weight(&key, record.value.len()));
        }
    }

    pub(crate) fn finish(mut self, count: u64, meter: &mut Meter<'_>) -> Found {
        if !self.is_sorted {
            self.keep_first(meter);
        }
        if self.query.keys_only {
            self.found.items.iter_mut().for_each(|(_, record)| record.value = Bytes::new());
        }
        Found { count, ..self.found }
    }
}

impl View {
    /// Answers a query from the state after `revision`. The caller has checked the revision with
    /// [`View::kept`].
    pub fn query(
        &self,
        query: &Query,
        revision: u64,
        meter: &mut Meter<'_>,
    ) -> Result<Found, Stopped> {
        // Check the meter even if no key gets charged, because counting also takes time.
        meter.hold(0)?;
        let reverse = query.order == Order::Key && query.descending;
        let mut picker = Picker::new(query, reverse);
        let mut count = 0;
        if let Some(key) = query.range.only_key() {
            if let Some(record) = self.get_at(key, revision)? {
                count = 1;
                picker.offer(key, record, meter)?;
            }
        } else if !query.range.is_empty() {
            let range = Range { reverse, ..Range::of(&query.range) };
            let mut goes_on = Ok(true);
            self.scan_at(&range, revision, &mut ChangedKeys::default(), |item| {
                count += 1;
                goes_on = picker.offer(item.key, item.record, meter);
                matches!(goes_on, Ok(true))
            })?;
            if !goes_on? {
                count = self.counts_at(std::slice::from_ref(&query.range), revision)?[0];
            }
        }
        Ok(picker.finish(count, meter))
    }
}
