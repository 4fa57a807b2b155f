//! Maintains the counters of storage quotas, and reads quotas and usage from a view.

use std::ops::Bound;

use bytes::Bytes;

use super::{QUOTAS, QUOTAS_MAX, Quota, SUMMARY, all, quota_key};
use crate::command::usage::{QUOTA_PREFIX_MAX, Usage};
use crate::command::{Applied, KeyRange};
use crate::keys::range::Range;
use crate::state::State;
use crate::trees::{Budgeted, corrupt};
use crate::view::View;
use store::{StoreError, Tree};

impl State<'_, '_> {
    pub(crate) fn has_quotas(&mut self) -> Result<bool, StoreError> {
        if let Some(exist) = self.quotas.exist {
            return Ok(exist);
        }
        let exist = self.txn.entries(Tree::Meta) > 0
            && self.unmetered(|state| state.txn.size(Tree::Meta, SUMMARY))?.is_some();
        self.quotas.exist = Some(exist);
        Ok(exist)
    }

    /// The quotas that cover `key`, innermost first.
    pub(crate) fn quotas_of(&mut self, key: &[u8]) -> Result<Vec<Quota>, StoreError> {
        let mut found = Vec::new();
        let mut longest = Some(key.len().min(QUOTA_PREFIX_MAX));
        while let Some(len) = longest
            && let Some(quota) = self.unmetered(|state| state.last_quota_up_to(&key[..len]))?
        {
            // Any earlier quota that covers the key is a prefix of this quota too.
            let shared = quota.prefix.iter().zip(key).take_while(|(a, b)| a == b).count();
            longest = Some(shared);
            if shared == quota.prefix.len() {
                longest = shared.checked_sub(1);
                found.push(self.quotas.changed.get(&quota.prefix).cloned().unwrap_or(quota));
            }
        }
        Ok(found)
    }

    fn last_quota_up_to(&mut self, prefix: &[u8]) -> Result<Option<Quota>, StoreError> {
        let end = quota_key(prefix);
        let mut found = None;
        let bounds = (Bound::Included(QUOTAS), Bound::Included(&end[..]));
        self.txn.visit(Tree::Meta, bounds, true, |key, stored| {
            found = Some(Quota::decode(key, stored).ok_or_else(|| corrupt("quota")));
            false
        })?;
        found.transpose()
    }

    /// Updates the counters for a record that is written or removed.
    pub(crate) fn account(&mut self, key: &[u8], old: Usage, new: Usage) -> Result<(), StoreError> {
        if old == new || !self.has_quotas()? {
            return Ok(());
        }
        for mut quota in self.quotas_of(key)? {
            if quota.uncounted.as_deref().is_none_or(|uncounted| key < uncounted) {
                quota.used = quota.used + new - old;
                self.quotas.changed.insert(quota.prefix.clone(), quota);
            }
        }
        Ok(())
    }

    pub(crate) fn store_quota_counters(&mut self) -> Result<(), StoreError> {
        while let Some((_, quota)) = self.quotas.changed.pop_first() {
            self.store_quota(&quota)?;
        }
        Ok(())
    }

    fn store_quota(&mut self, quota: &Quota) -> Result<(), StoreError> {
        self.replace_meta(&quota_key(&quota.prefix), &quota.encode())
    }

    fn replace_meta(&mut self, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        let old = self.unmetered(|state| state.txn.get(Tree::Meta, key))?;
        self.set(Tree::Meta, key, value, old.as_deref())
    }

    /// Applies [`Command::Quota`](crate::Command::Quota).
    pub(crate) fn set_quota(
        &mut self,
        prefix: &Bytes,
        limit: Option<Usage>,
    ) -> Result<Applied, StoreError> {
        let quotas = all(self.txn)?;
        let old = quotas.iter().find(|quota| quota.prefix == prefix);
        match (limit, old) {
            (None, _) => self.discard(Tree::Meta, &quota_key(prefix))?,
            (Some(limit), Some(old)) => self.store_quota(&Quota { limit, ..old.clone() })?,
            (Some(_), None) if quotas.len() >= QUOTAS_MAX => return Ok(Applied::TooLarge),
            (Some(limit), None) => {
                let prefix = prefix.clone();
                let uncounted = Some(prefix.clone());
                self.store_quota(&Quota { prefix, limit, used: Usage::NONE, uncounted })?;
            }
        }
        self.count_slice()?;
        Ok(Applied::QuotaSet { existed: old.is_some() })
    }

    /// Continues to count new quotas. Returns whether work remains.
    pub(crate) fn continue_counting(&mut self) -> Result<bool, StoreError> {
        let is_counting = self.has_quotas()?
            && self.txn.with_value(Tree::Meta, SUMMARY, |summary| summary == [1])? == Some(true);
        Ok(is_counting && self.count_slice()?)
    }

    /// Counts one slice of keys and updates the summary. Returns whether work remains.
    fn count_slice(&mut self) -> Result<bool, StoreError> {
        self.store_quota_counters()?;
        let mut quotas = all(self.txn)?;
        let mut left = self.limits.count_keys;
        for quota in &mut quotas {
            if left == 0 {
                break;
            }
            let Some(start) = quota.uncounted.take() else { continue };
            let range = KeyRange { start, ..KeyRange::prefix(&quota.prefix) };
            self.txn.visit_sizes(Tree::Kv, range.bounds(), |key, len| {
                if left == 0 {
                    quota.uncounted = Some(Bytes::copy_from_slice(key));
                    return false;
                }
                left -= 1;
                quota.used = quota.used + Usage::of(key, len);
                true
            })?;
            self.store_quota(quota)?;
        }
        let more = quotas.iter().any(|quota| quota.uncounted.is_some());
        if quotas.is_empty() {
            self.discard(Tree::Meta, SUMMARY)?;
        } else {
            self.replace_meta(SUMMARY, &[more.into()])?;
        }
        Ok(more)
    }
}

impl View {
    /// All storage quotas, ordered by prefix.
    pub fn quotas(&self) -> Result<Vec<Quota>, StoreError> {
        all(&mut Budgeted::unlimited(&self.snapshot))
    }

    /// Calls `visit` with each key of `range` and its usage, in order, until it returns `false`.
    pub fn scan_usage(
        &self,
        range: &KeyRange,
        mut visit: impl FnMut(&[u8], Usage) -> bool,
    ) -> Result<(), StoreError> {
        // Only a key's record tells whether a deferred deletion covers it.
        if self.snapshot.state().deletions > 0 {
            return self.scan(&Range::of(range), |item| {
                visit(item.key, Usage::of(item.key, item.record.encoded_len()))
            });
        }
        let (start, end) = range.bounds();
        let mut scan = self.snapshot.scan(Tree::Kv, start, end, false);
        while let Some((key, len)) = scan.next_size()? {
            if !visit(key, Usage::of(key, len)) {
                break;
            }
        }
        Ok(())
    }
}
