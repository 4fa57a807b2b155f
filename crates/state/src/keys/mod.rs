//! Reads and transactions over keys, and the limits on their cost.

pub(crate) mod meter;
pub(crate) mod prefetch;
pub(crate) mod range;
pub(crate) mod range_set;
pub(crate) mod reads;
pub(crate) mod txn;
pub(crate) mod txn_check;
