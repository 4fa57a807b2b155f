//! How much work one log entry does before it leaves the rest to later entries, or is rejected.

/// The limits determine the stored state, so all nodes of a cluster must use the same ones. They
/// are a value only so that tests and the simulator reach them with a few keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Keys that one entry deletes. A larger deletion is deferred: see `deletions/`.
    pub delete_keys: usize,
    /// Bytes of records that one entry deletes. The first record always fits.
    pub delete_bytes: usize,
    /// Expiries, events and idempotency records that one sweep processes, of each kind. Also the
    /// clients that one entry serves in a line.
    pub sweep_pairs: usize,
    /// Bytes of events that one sweep removes. The last event may exceed this.
    pub sweep_bytes: u64,
    /// Expired keys that one sweep deletes under rules 1 and 2, which defer no deletion.
    pub expire_keys: usize,
    /// From rules 6 on: the [`store::Steps`] of an entry that reads or deletes ranges.
    pub steps: u64,
    /// Further steps for each comparison and step of a transaction.
    pub steps_per_part: u64,
    /// With this many unfinished ranges and leases, another large range has to wait.
    pub unfinished: u64,
    /// With this many unfinished parts, a write no longer splits the deleted range that contains
    /// its key.
    pub split_unfinished: u64,
    /// Existing keys that one entry counts for new quotas.
    pub count_keys: usize,
    /// Spans of names in which deletions have left the history: see `history/trimmed.rs`.
    pub trimmed_spans: usize,
}

impl Limits {
    /// The limits of every real node. Changing one needs a new version of the rules.
    pub const PRODUCTION: Self = Self {
        delete_keys: 1024,
        delete_bytes: 4 << 20,
        sweep_pairs: 1024,
        sweep_bytes: 8 << 20,
        expire_keys: 4096,
        steps: 500_000,
        steps_per_part: 256,
        unfinished: 1024,
        split_unfinished: 64,
        count_keys: 16_384,
        trimmed_spans: 4096,
    };
}

/// The size beyond which `limit` causes a sweep.
pub(super) fn slack(limit: u64) -> u64 {
    limit.saturating_add(limit / 16)
}
