//! How much one log entry deletes before it leaves the rest to later entries.

/// The limits determine the stored state, so all nodes of a cluster must use the same ones. They are
/// a value only so that tests and the simulator reach them with a few keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Keys that one entry deletes. A larger deletion is deferred: see `deletions.rs`.
    pub delete_keys: usize,
    /// Bytes of records that one entry deletes. The first record always fits.
    pub delete_bytes: usize,
    /// Expiries, events and idempotency records that one sweep processes, of each kind.
    pub sweep_pairs: usize,
    /// Bytes of events that one sweep removes. The last event may exceed this.
    pub sweep_bytes: u64,
    /// Expired keys that one sweep deletes under rules 1 and 2, which defer no deletion.
    pub expire_keys: usize,
}

impl Limits {
    /// The limits of every real node. Changing one needs a new version of the rules.
    pub const PRODUCTION: Self = Self {
        delete_keys: 1024,
        delete_bytes: 4 << 20,
        sweep_pairs: 1024,
        sweep_bytes: 8 << 20,
        expire_keys: 4096,
    };
}
