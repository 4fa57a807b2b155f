//! Bounds the space that each caller's leases and lock claims take, from rules 7 on.
//!
//! A lease or claim is charged to the caller that creates it, until it ends. The limit is part of
//! the request, so all nodes decide alike whatever their settings are.
//!
//! | key in `Meta` | value (u64, little-endian) |
//! |---|---|
//! | `c`, the key of a lease or of a lease's claim | the payer, and the bytes that it was charged |
//! | `u`, payer | the sum of its charges. Absent if it has none |

use crate::command::{Allowance, Applied};
use crate::meta_prefix::MetaPrefix;
use crate::rules;
use crate::state::State;
use crate::trees::{corrupt, tree_key};
use store::{StoreError, Tree};

/// The charge for a lease: about the size of its pairs.
pub(crate) const LEASE_BYTES: u64 = 128;

/// The charge for a claim, whose name is part of three keys.
pub(crate) fn claim_bytes(name: &[u8], owner: &str) -> u64 {
    LEASE_BYTES + (3 * name.len() + owner.len()) as u64
}

/// What a lease or claim costs, and who pays for it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Charge {
    pub(crate) payer: u64,
    pub(crate) bytes: u64,
}

impl Charge {
    pub(crate) fn decode(stored: &[u8]) -> Option<Self> {
        let (payer, bytes) = stored.split_first_chunk()?;
        Some(Self {
            payer: u64::from_le_bytes(*payer),
            bytes: u64::from_le_bytes(bytes.try_into().ok()?),
        })
    }
}

fn charge_key(charged: &[u8]) -> Vec<u8> {
    tree_key(&[&MetaPrefix::Charge.bytes(), charged])
}

fn total_key(payer: u64) -> Vec<u8> {
    tree_key(&[&MetaPrefix::ChargeTotal.bytes(), &payer.to_be_bytes()])
}

impl State<'_, '_> {
    /// Returns a rejection if the caller's allowance lacks `growth` bytes.
    pub(crate) fn check_allowance(&mut self, growth: u64) -> Result<Option<Applied>, StoreError> {
        let Some(Allowance { payer, limit }) = self.request.allowance else { return Ok(None) };
        let actual = self.total_of(payer)? + growth;
        if actual > limit {
            return Ok(Some(Applied::OverAllowance { limit, actual }));
        }
        Ok(None)
    }

    /// Charges the caller for the new pair with the key `charged`.
    pub(crate) fn charge_for(&mut self, charged: &[u8], bytes: u64) -> Result<(), StoreError> {
        let Some(Allowance { payer, .. }) = self.request.allowance else { return Ok(()) };
        self.add_charge(charged, Charge { payer, bytes })
    }

    /// Makes the payer of a removed pair pay for its successor. The limit does not apply.
    pub(crate) fn move_charge(
        &mut self,
        from: &[u8],
        to: &[u8],
        bytes: u64,
    ) -> Result<(), StoreError> {
        let Some(Charge { payer, .. }) = self.remove_charge(from)? else { return Ok(()) };
        self.add_charge(to, Charge { payer, bytes })
    }

    fn add_charge(
        &mut self,
        charged: &[u8],
        Charge { payer, bytes }: Charge,
    ) -> Result<(), StoreError> {
        let charge = [payer, bytes].map(u64::to_le_bytes);
        self.set(Tree::Meta, &charge_key(charged), charge.as_flattened(), None)?;
        let total = self.total_of(payer)?;
        self.replace_total(payer, total, total + bytes)
    }

    /// Refunds the charge for a removed pair, if it had one.
    pub(crate) fn refund(&mut self, charged: &[u8]) -> Result<(), StoreError> {
        self.remove_charge(charged).map(drop)
    }

    fn remove_charge(&mut self, charged: &[u8]) -> Result<Option<Charge>, StoreError> {
        if self.txn.state().rules < rules::ALLOWANCES {
            return Ok(None);
        }
        let key = charge_key(charged);
        let Some(stored) = self.unmetered(|state| state.txn.get(Tree::Meta, &key))? else {
            return Ok(None);
        };
        let Charge { payer, bytes } = Charge::decode(&stored).ok_or_else(|| corrupt("charge"))?;
        self.unset(Tree::Meta, &key, &stored)?;
        let total = self.total_of(payer)?;
        self.replace_total(payer, total, total.saturating_sub(bytes))?;
        Ok(Some(Charge { payer, bytes }))
    }

    fn total_of(&mut self, payer: u64) -> Result<u64, StoreError> {
        let stored = self.unmetered(|state| state.txn.get(Tree::Meta, &total_key(payer)))?;
        let Some(stored) = stored else { return Ok(0) };
        stored.try_into().map(u64::from_le_bytes).map_err(|_| corrupt("charge"))
    }

    fn replace_total(&mut self, payer: u64, old: u64, new: u64) -> Result<(), StoreError> {
        let key = total_key(payer);
        let stored = old.to_le_bytes();
        if new == 0 {
            return self.unset(Tree::Meta, &key, &stored);
        }
        let replaced = if old == 0 { None } else { Some(&stored[..]) };
        self.set(Tree::Meta, &key, &new.to_le_bytes(), replaced)
    }
}
