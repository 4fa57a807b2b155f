//! Rejects writes that would exceed a storage quota, before they change anything.
//!
//! Only growth is rejected, so a prefix that is over its quota can always shrink. A transaction is
//! judged by its net effect.

use std::collections::BTreeMap;

use super::Quota;
use crate::command::usage::{OverQuota, Usage};
use crate::command::{Applied, Content, KeyRange, Op};
use crate::deletions::Part;
use crate::keys::range_set::RangeSet;
use crate::record::header_len;
use crate::state::{Current, State};
use store::StoreError;

/// The effect of a command on one quota.
struct Effect {
    quota: Quota,
    added: Usage,
    freed: Usage,
}

impl Effect {
    /// By how much the growth exceeds what is left of the quota.
    fn excess(&self) -> Usage {
        (self.added - self.freed) - (self.quota.limit - self.quota.used)
    }
}

impl State<'_, '_> {
    /// Returns a rejection if a single put would exceed a quota.
    pub(crate) fn check_put_quotas(
        &mut self,
        key: &[u8],
        content: &Content,
        current: Option<&Current>,
    ) -> Result<Option<Applied>, StoreError> {
        let added = self.usage_after(key, content.content_type.len() + content.value.len());
        let freed = Current::usage(current, key);
        if added.bytes <= freed.bytes || !self.has_quotas()? {
            return Ok(None);
        }
        let mut quotas = self.quotas_of(key)?.into_iter();
        Ok(quotas.find_map(|quota| self.rejection(Effect { quota, added, freed })))
    }

    /// Returns a rejection if the steps of a transaction would exceed a quota. They write each key
    /// at most once, and delete none that they write.
    pub(crate) fn check_txn_quotas(&mut self, ops: &[&Op]) -> Result<Option<Applied>, StoreError> {
        if !self.has_quotas()? {
            return Ok(None);
        }
        let mut puts = Vec::new();
        for op in ops {
            let Op::Put { key, content, keep, .. } = op else { continue };
            // This may remove a deleted record, so the counters are read afterwards.
            let current = self.current(key)?;
            let len = match &current {
                Some(old) if keep.value => old.len() - header_len(old.record(key)?.wall_ms),
                Some(_) | None => content.content_type.len() + content.value.len(),
            };
            puts.push((key, self.usage_after(key, len), Current::usage(current.as_ref(), key)));
        }
        let mut effects = BTreeMap::new();
        for (key, added, freed) in puts {
            for quota in self.quotas_of(key)? {
                let entry = effects.entry(quota.prefix.clone());
                let sum = entry.or_insert(Effect { quota, added: Usage::NONE, freed: Usage::NONE });
                sum.added = sum.added + added;
                sum.freed = sum.freed + freed;
            }
        }
        for mut effect in effects.into_values().rev() {
            self.credit_deletions(ops, &mut effect)?;
            if let Some(rejection) = self.rejection(effect) {
                return Ok(Some(rejection));
            }
        }
        Ok(None)
    }

    /// The usage of a key that this entry writes with `len` bytes of content type and value.
    fn usage_after(&self, key: &[u8], len: usize) -> Usage {
        Usage::of(key, header_len(self.wall_ms) + len)
    }

    /// Credits the keys that the steps delete, but reads only as many as the puts need to fit.
    fn credit_deletions(&mut self, ops: &[&Op], effect: &mut Effect) -> Result<(), StoreError> {
        let mut credited = RangeSet::default();
        for op in ops {
            if effect.excess() == Usage::NONE {
                break;
            }
            let Op::Delete { range, .. } = op else { continue };
            let range = range.common(&KeyRange::prefix(&effect.quota.prefix));
            if range.is_empty() {
                continue;
            }
            self.deletions.visit::<StoreError>(self.txn, &range, |key, record| {
                if !credited.contains(key) {
                    effect.freed = effect.freed + Usage::of(key, record.encoded_len());
                }
                Ok(effect.excess() != Usage::NONE)
            })?;
            credited.add(&range);
        }
        Ok(())
    }

    fn rejection(&self, effect: Effect) -> Option<Applied> {
        let excess = effect.excess();
        if excess == Usage::NONE {
            return None;
        }
        let is_keys = excess.keys > 0;
        let Effect { quota: Quota { prefix, limit, used, .. }, added, freed } = effect;
        let [limit, used, growth] =
            [limit, used, added - freed].map(|it| if is_keys { it.keys } else { it.bytes });
        let covered = KeyRange::prefix(&prefix);
        let is_reclaiming = self.deletions.parts().any(|pending| match pending.part {
            Part::Range(range) => range.overlaps(&covered),
            Part::Lease { .. } => true,
        });
        let over = OverQuota { prefix, is_keys, limit, used, growth, is_reclaiming };
        Some(Applied::OverQuota(Box::new(over)))
    }
}
