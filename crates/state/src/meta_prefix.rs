//! The first byte of every key in the tree `Meta`.
//!
//! Several features share that tree. Their prefixes are variants of one enum, so the compiler
//! rejects a byte that is used twice, and a prefix that `index_check.rs` does not handle. The bytes
//! are part of the stored format.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum MetaPrefix {
    /// The alarms of operators: see `alarms.rs`.
    Alarms = b'A',
    /// A table's version or one of its rows: see `catalog.rs`.
    Catalog = b'C',
    /// An unfinished deletion, by revision: see `deletions/`.
    Deletion = b'D',
    /// The last revision of an offline import: see `marks.rs`.
    Imported = b'I',
    /// A key that is attached to a lease, by lease and key. The value is empty.
    AttachedKey = b'K',
    /// A lease's TTL, expiry and owner, by id.
    Lease = b'L',
    /// The high-water mark of removed members: see `marks.rs`.
    RemovedMember = b'M',
    /// Whether any quota exists or is being counted: see `quotas/`.
    QuotaSummary = b'P',
    /// A storage quota, by key prefix.
    Quota = b'Q',
    /// The high-water mark of compactions: see `marks.rs`.
    OldestRevision = b'R',
    /// Where the recent terms began: see `landmarks.rs`.
    TermStarts = b'T',
    /// The revision since which this cluster has made every change: see `marks.rs`.
    OwnSince = b'W',
    /// Who pays for a lease or claim: see `leases/allowance.rs`.
    Charge = b'c',
    /// An etcd client's key in the queue of a lock: see `leases/contenders.rs`.
    Contender = b'e',
    /// The holder of a lock, by name: see `leases/claims.rs`.
    LockHolder = b'l',
    /// A lease's claim on a lock, by lease and name.
    LeaseLock = b'o',
    /// A lease's place in a line, by lease and prefix.
    LeasePlace = b'p',
    /// A client in a lock's queue, by name and ticket.
    LockWaiter = b'q',
    /// A client that waits for any key of a prefix: see `leases/lines.rs`.
    LineWaiter = b'r',
    /// The sum of one payer's charges.
    ChargeTotal = b'u',
}

impl MetaPrefix {
    /// A prefix that is missing here makes the index check report its keys as unknown.
    const ALL: [Self; 20] = [
        Self::Alarms,
        Self::Catalog,
        Self::Deletion,
        Self::Imported,
        Self::AttachedKey,
        Self::Lease,
        Self::RemovedMember,
        Self::QuotaSummary,
        Self::Quota,
        Self::OldestRevision,
        Self::TermStarts,
        Self::OwnSince,
        Self::Charge,
        Self::Contender,
        Self::LockHolder,
        Self::LeaseLock,
        Self::LeasePlace,
        Self::LockWaiter,
        Self::LineWaiter,
        Self::ChargeTotal,
    ];

    pub(super) const fn bytes(self) -> [u8; 1] {
        [self as u8]
    }

    /// Splits a key into its prefix and the rest. Returns `None` if the prefix is unknown.
    pub(super) fn split(key: &[u8]) -> Option<(Self, &[u8])> {
        let (first, rest) = key.split_first()?;
        let prefix = Self::ALL.into_iter().find(|prefix| *prefix as u8 == *first)?;
        Some((prefix, rest))
    }
}
