//! Leases. A lease expires unless it is renewed in time, which deletes its keys and releases its
//! locks.
//!
//! A lease belongs to the owner that the request for it names. For other owners it does not exist:
//! they can neither renew nor revoke it, nor attach keys and locks to it. Operators may use every
//! lease, and a lease without an owner belongs to everyone.

pub(crate) mod allowance;
pub(crate) mod claims;
pub(crate) mod contenders;
pub(crate) mod lines;
mod locks;
mod writes;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::meta_prefix::MetaPrefix;
use crate::trees::tree_key;

/// The expiry of a lease that has ended before rules 6 but still has keys to delete.
pub(crate) const ENDING: u64 = 0;

/// Candidate ids for a server-generated lease, which takes the first free one. The fallbacks are
/// needed only if a client has chosen this revision as its lease id.
pub(crate) fn drawn_ids(revision: u64) -> [u64; 8] {
    let other = |nth: u64| {
        let bytes = [revision.to_le_bytes(), nth.to_le_bytes()];
        1 << 52 | xxh3_64(bytes.as_flattened()) >> 12
    };
    std::array::from_fn(|nth| if nth == 0 { revision } else { other(nth as u64) })
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    /// How long it lasts after its last renewal, in milliseconds.
    pub ttl_ms: u64,
    /// When it expires, in milliseconds of the replicated clock; 0: it has ended, and its keys are
    /// being deleted.
    pub expiry_ms: u64,
    /// The owner of its creator; empty: everyone.
    pub owner: Bytes,
}

impl Lease {
    pub(crate) fn encode(&self) -> Vec<u8> {
        self.encode_with(self.expiry_ms)
    }

    fn encode_with(&self, expiry_ms: u64) -> Vec<u8> {
        tree_key(&[&self.ttl_ms.to_le_bytes(), &expiry_ms.to_le_bytes(), &self.owner])
    }

    /// Whether the lease is visible to this caller. See [`crate::Request::lease_scope`].
    #[must_use]
    pub fn belongs_to(&self, owner: Option<&Bytes>) -> bool {
        self.owner.is_empty() || owner.is_none_or(|owner| *owner == self.owner)
    }

    /// The remaining time that clients are told. It never exceeds the TTL, even with a
    /// [`crate::rules::RENEWAL_CREDIT`].
    #[must_use]
    pub fn left_ms(&self, now_ms: u64) -> u64 {
        self.expiry_ms.saturating_sub(now_ms).min(self.ttl_ms)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (ttl, rest) = bytes.split_first_chunk::<8>()?;
        let (expiry, owner) = rest.split_first_chunk::<8>()?;
        Some(Self {
            ttl_ms: u64::from_le_bytes(*ttl),
            expiry_ms: u64::from_le_bytes(*expiry),
            owner: Bytes::copy_from_slice(owner),
        })
    }
}

pub(crate) fn lease_key(id: u64) -> [u8; 9] {
    let mut key = [MetaPrefix::Lease as u8; 9];
    key[1..].copy_from_slice(&id.to_be_bytes());
    key
}

/// The common prefix of [`attached_key`] for all keys of a lease.
pub(crate) fn attached_prefix(id: u64) -> Vec<u8> {
    tree_key(&[&MetaPrefix::AttachedKey.bytes(), &id.to_be_bytes()])
}

/// The pair that records that a key is attached to a lease.
pub(crate) fn attached_key(id: u64, key: &[u8]) -> Vec<u8> {
    tree_key(&[&MetaPrefix::AttachedKey.bytes(), &id.to_be_bytes(), key])
}
