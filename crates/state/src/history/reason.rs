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

/// Why and when a key changed, and at whose request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cause<'a> {
    pub(crate) reason: Reason,
    /// When a delete happened, by the wall-clock time; 0: unknown, or not a delete.
    pub(crate) wall_ms: u64,
    /// Empty if unknown.
    pub(super) caller: &'a [u8],
}

impl<'a> Cause<'a> {
    /// An expiry and the end of a lease have no caller, whichever entry caused them.
    pub(crate) fn new(reason: Reason, wall_ms: u64, caller: Option<&'a [u8]>) -> Self {
        let caller = if reason == Reason::Request { caller.unwrap_or_default() } else { &[] };
        Self { reason, wall_ms, caller }
    }

    /// See [`Change::by`](crate::Change::by).
    pub(crate) fn by(&self) -> Option<String> {
        (!self.caller.is_empty()).then(|| String::from_utf8_lossy(self.caller).into_owned())
    }
}
