//! The stored form of locks: the claims of holders and of waiting clients.
//!
//! In the tree `Meta`:
//!
//! | key | value |
//! |---|---|
//! | `l`, name | the [`Claim`] of the holder |
//! | `q`, length of the name (u16), name, ticket | the [`Claim`] of a client in the queue |
//! | `o`, lease, name | the ticket of the lease's claim |
//!
//! A claim is its ticket, its token and its lease (u64, little-endian), and then its owner. Since
//! rules 4 the byte [`TIMED`] and a time (u64) come before the owner. Since rules 12 the byte
//! [`ETCD`], or [`ANY`] and a length (u16), may precede these.

use crate::meta_prefix::MetaPrefix;
use crate::trees::{corrupt, tree_key};
use store::StoreError;

/// Marks a claim with a timestamp. The byte is invalid in UTF-8, so no owner starts with it.
const TIMED: u8 = 0xff;
/// Marks a claim with [`Claim::etcd`]. This byte is invalid in UTF-8 too.
const ETCD: u8 = 0xfe;
/// Marks a claim with [`Claim::prefix_len`]. This byte is invalid in UTF-8 too.
const ANY: u8 = 0xfd;

/// The holder of a lock, or a client in its queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The revision of the request. It orders the queue.
    pub ticket: u64,
    /// The revision at which the lock was acquired; 0: still in the queue.
    pub token: u64,
    /// The claim ends with this lease.
    pub lease: u64,
    /// A description of the client, for people.
    pub owner: String,
    /// The replicated time at which the client acquired the lock or joined the queue. `None` for
    /// claims from before rules 4.
    pub since_ms: Option<u64>,
    /// The client also queues as etcd's clients do, once it has this lock: see `contenders.rs`.
    pub etcd: bool,
    /// The client has asked for any key with a prefix of this length: see `lines.rs`.
    pub prefix_len: Option<usize>,
}

impl Claim {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let numbers = [self.ticket, self.token, self.lease].map(u64::to_le_bytes);
        let time = self.since_ms.map(|ms| [&[TIMED][..], &ms.to_le_bytes()].concat());
        let etcd: &[u8] = if self.etcd { &[ETCD] } else { &[] };
        let any = self.prefix_len.map(|len| {
            [&[ANY][..], &u16::try_from(len).expect("names are short").to_le_bytes()].concat()
        });
        let (any, time) = (any.unwrap_or_default(), time.unwrap_or_default());
        [numbers.as_flattened(), etcd, &any, &time, self.owner.as_bytes()].concat()
    }

    /// Like [`Self::decode`], for a pair that must be a claim.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, StoreError> {
        Self::decode(bytes).ok_or_else(|| corrupt("lock"))
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (ticket, rest) = bytes.split_first_chunk::<8>()?;
        let (token, rest) = rest.split_first_chunk::<8>()?;
        let (lease, rest) = rest.split_first_chunk::<8>()?;
        let (etcd, rest) = rest.strip_prefix(&[ETCD]).map_or((false, rest), |rest| (true, rest));
        let (prefix_len, rest) = match rest.strip_prefix(&[ANY]) {
            Some(rest) => {
                let (len, rest) = rest.split_first_chunk()?;
                (Some(usize::from(u16::from_le_bytes(*len))), rest)
            }
            None => (None, rest),
        };
        let (since_ms, owner) = match rest.strip_prefix(&[TIMED]) {
            Some(rest) => {
                let (time, owner) = rest.split_first_chunk::<8>()?;
                (Some(u64::from_le_bytes(*time)), owner)
            }
            None => (None, rest),
        };
        Some(Self {
            ticket: u64::from_le_bytes(*ticket),
            token: u64::from_le_bytes(*token),
            lease: u64::from_le_bytes(*lease),
            owner: String::from_utf8(owner.to_vec()).ok()?,
            since_ms,
            etcd,
            prefix_len,
        })
    }
}

/// The pair that contains the holder of a lock.
pub(crate) fn lock_key(name: &[u8]) -> Vec<u8> {
    tree_key(&[&MetaPrefix::LockHolder.bytes(), name])
}

/// The common prefix of [`waiting_key`] for the queue of a lock.
pub(crate) fn queue_prefix(name: &[u8]) -> Vec<u8> {
    let len = u16::try_from(name.len()).expect("names are short");
    tree_key(&[&MetaPrefix::LockWaiter.bytes(), &len.to_be_bytes(), name])
}

/// The pair that contains a client in the queue.
pub(crate) fn waiting_key(name: &[u8], ticket: u64) -> Vec<u8> {
    tree_key(&[&queue_prefix(name), &ticket.to_be_bytes()])
}

/// The common prefix of [`lease_lock_key`] for all locks of a lease.
pub(crate) fn lease_locks_prefix(lease: u64) -> Vec<u8> {
    tree_key(&[&MetaPrefix::LeaseLock.bytes(), &lease.to_be_bytes()])
}

pub(crate) fn lease_lock_key(lease: u64, name: &[u8]) -> Vec<u8> {
    tree_key(&[&MetaPrefix::LeaseLock.bytes(), &lease.to_be_bytes(), name])
}
