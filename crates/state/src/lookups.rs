//! Predicts the lookups of a command, so that their pages can be read before it is applied.
//!
//! Nothing here changes the state, and a wrong prediction only costs a page fault. Locks, quotas and the
//! catalog are left out: they are small and often used.

use std::convert::Infallible;
use std::sync::Arc;

use crate::command::query::Order;
use crate::command::{Command, Content, KeyRange, Op, Request, Sweep, Txn};
use crate::deletions::{DeleteBudget, Deletions, Part};
use crate::expiry::{self, Expiring, Queue, key_expiry_key};
use crate::history::{Event, EventId, NOWHERE, event_key, link_horizon};
use crate::idempotency::{outcome_key, scoped};
use crate::leases::{attached_key, attached_prefix};
use crate::limits::Limits;
use crate::record::{Record, header_len};
use crate::sweep::probe_history;
use crate::trees::{as_slices, prefix_bounds};
use crate::view::View;
use store::{Probe, Tree};

impl View {
    /// Whether reading this key is known to wait for the disk.
    #[must_use]
    pub fn would_block(&self, key: &[u8]) -> bool {
        self.snapshot.would_block(|probe| read(probe, key))
    }

    /// Reads the pages of these keys into the page cache, with overlapping requests. It blocks.
    pub fn read_pages(&self, keys: &[&[u8]]) {
        let lookups = |probe: &Probe<'_>| keys.iter().for_each(|key| read(probe, key));
        if self.snapshot.would_block(lookups) {
            store::read_pages(&|| Arc::clone(&self.snapshot), &lookups);
        }
    }
}

fn read(probe: &Probe<'_>, key: &[u8]) {
    if probe.sample_key() {
        probe.get(Tree::Kv, key);
    }
}

impl Request {
    /// Probes the pages that applying this request at `now_ms` is likely to read.
    pub fn probe(&self, probe: &Probe<'_>, now_ms: u64, limits: &Limits) {
        if let Some(idempotency) = &self.idempotency
            && probe.sample_key()
        {
            let owner = self.outcome_owner(probe.snapshot().state().rules);
            probe.get(Tree::Session, &outcome_key(&scoped(owner, &idempotency.key)));
        }
        let budget = DeleteBudget::new(limits);
        let header = header_len(self.wall_ms);
        let mut lookups = Lookups { probe, budget, header };
        match &self.command {
            Command::Put { key, value, content_type, .. } => {
                lookups.write(key, Some(content_type.len() + value.len()));
            }
            Command::Delete { key, .. } => {
                lookups.write(key, None);
            }
            Command::Touch { key, .. } => read(probe, key),
            Command::DeleteRange { range } => lookups.delete_range(range),
            Command::Revoke { id } => lookups.revoke(*id),
            Command::Txn(txn) => lookups.txn(txn),
            Command::Batch(writes) => {
                for write in writes {
                    lookups.write(&write.key, write.put.as_ref().map(content_len));
                }
            }
            Command::LockAny { prefix, .. } | Command::ServeLine { prefix } => {
                // The search reads no values, and the locked keys are cached.
                probe.scan(Tree::Kv, KeyRange::prefix(prefix).bounds(), false, |_, _, _| false);
            }
            Command::Sweep(sweep) => lookups.sweep(sweep, now_ms, limits),
            Command::Grant { .. }
            | Command::KeepAlive { .. }
            | Command::Lock { .. }
            | Command::Unlock { .. }
            | Command::LeaveLine { .. }
            | Command::Compact { .. }
            | Command::CompactBefore { .. }
            | Command::Alarm { .. }
            | Command::Quota { .. }
            | Command::Catalog { .. } => {}
        }
    }
}

fn content_len(content: &Content) -> usize {
    content.content_type.len() + content.value.len()
}

struct Lookups<'a> {
    probe: &'a Probe<'a>,
    budget: DeleteBudget,
    /// The bytes that a new record has besides its content.
    header: usize,
}

impl Lookups<'_> {
    /// A put of `len` bytes of content, or a delete. Returns the old record's length, if it is known.
    fn write(&self, key: &[u8], len: Option<usize>) -> Option<usize> {
        let probe = self.probe;
        if !probe.sample_key() {
            return None;
        }
        probe.change(Tree::Kv, key, len.map(|len| self.header + len));
        let stored = probe.get(Tree::Kv, key);
        if stored.is_none() || len.is_none() {
            probe.get(Tree::Deleted, key);
        }
        let old = Record::decode(stored.as_ref()?)?;
        if old.expiry_ms != 0 {
            probe.change(Tree::Ttl, &key_expiry_key(old.expiry_ms, key), None);
        }
        if old.lease != 0 {
            probe.change(Tree::Meta, &attached_key(old.lease, key), None);
        }
        self.link(old.written_at());
        Some(old.encoded_len())
    }

    /// The events that a key's next event is linked to.
    fn link(&self, newest: EventId) -> Option<()> {
        if newest.0 <= link_horizon(self.probe.snapshot().state()) {
            return None;
        }
        let stored = self.probe.get(Tree::History, &event_key(newest))?;
        let Ok(_) = Event::decode(&stored)?.link.next::<Infallible>(NOWHERE, |jump| {
            self.probe.get(Tree::History, &event_key(jump));
            Ok(NOWHERE)
        });
        Some(())
    }

    /// Returns whether the entry may delete more.
    fn delete(&mut self, key: &[u8]) -> bool {
        self.budget.take(self.write(key, None).unwrap_or(0))
    }

    fn delete_range(&mut self, range: &KeyRange) {
        if let Some(key) = range.only_key() {
            self.delete(key);
        } else {
            self.probe.scan(Tree::Kv, range.bounds(), false, |key, len, _| {
                self.write(key, None);
                self.budget.take(len)
            });
        }
    }

    fn revoke(&mut self, lease: u64) {
        let prefix = attached_prefix(lease);
        self.probe.scan(Tree::Meta, as_slices(&prefix_bounds(&prefix)), false, |key, _, _| {
            self.delete(key.get(prefix.len()..).unwrap_or_default())
        });
    }

    /// A read looks at one key beyond its limit.
    fn read_range(&self, range: &KeyRange, reverse: bool, limit: u64) {
        if let Some(key) = range.only_key() {
            return read(self.probe, key);
        }
        let mut left = 0..limit;
        self.probe.scan(Tree::Kv, range.bounds(), reverse, |key, _, _| {
            read(self.probe, key);
            left.next().is_some()
        });
    }

    /// Takes both branches, because earlier entries may change the result of a comparison.
    fn txn(&mut self, txn: &Txn) {
        for compare in &txn.compares {
            self.read_range(&compare.range, false, u64::MAX);
        }
        for op in txn.then.iter().chain(&txn.otherwise) {
            match op {
                Op::Put { key, content, .. } => {
                    self.write(key, Some(content_len(content)));
                }
                Op::Increment(increment) => {
                    self.write(&increment.key, Some(crate::Increment::VALUE_MAX));
                }
                Op::Delete { range, .. } => self.delete_range(range),
                Op::Get { range, limit } => self.read_range(range, false, *limit),
                Op::Query(query) if query.order == Order::Key => {
                    self.read_range(&query.range, query.descending, query.limit);
                }
                Op::Query(query) => self.read_range(&query.range, false, u64::MAX),
                Op::Txn(inner) => self.txn(inner),
                Op::Grant { .. } => {}
            }
        }
    }

    fn sweep(&mut self, sweep: &Sweep, now_ms: u64, limits: &Limits) {
        // Every entry reads the unfinished deletions, so they are cached.
        let deletions = Deletions::of(self.probe.snapshot()).unwrap_or_default();
        for (part, _) in deletions.0.iter().flat_map(|it| &it.parts) {
            match part {
                _ if self.budget.is_used_up() => break,
                Part::Range(range) => self.delete_range(range),
                Part::Lease { id, .. } => self.revoke(*id),
            }
        }
        probe_history(self.probe, sweep, limits);
        if sweep.expire {
            for queue in Queue::all(self.probe.snapshot().state()) {
                self.budget = DeleteBudget::new(limits);
                self.expire(*queue, now_ms, limits.sweep_pairs);
            }
        }
    }

    fn expire(&mut self, queue: Queue, now_ms: u64, most: usize) {
        let bounds = queue.between(0, now_ms);
        let mut left = 1..most;
        self.probe.scan(Tree::Ttl, as_slices(&bounds), false, |due, _, _| {
            match expiry::decode(due).map(|(_, expiring)| expiring) {
                Some(Expiring::Key(key)) if !self.delete(key) => return false,
                Some(Expiring::Lease(id)) => self.revoke(id),
                Some(_) | None => {}
            }
            left.next().is_some() && !self.budget.is_used_up()
        });
    }
}
