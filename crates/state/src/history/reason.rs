//! Why a key changed. Deletions determine it, and the history records it.

/// The cause of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// A client requested it.
    Request,
    /// The key's TTL expired.
    Ttl,
    /// The key's lease expired or was revoked.
    Lease,
}
