//! How much space keys take. Quotas and usage reports measure it in the same way.

use std::ops::{Add, Sub};

use bytes::Bytes;

/// The longest prefix of a quota, in bytes.
pub const QUOTA_PREFIX_MAX: usize = 256;

/// A number of keys and their size: that of the keys and their stored records, without history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub bytes: u64,
    pub keys: u64,
}

impl Usage {
    pub const NONE: Self = Self { bytes: 0, keys: 0 };
    pub const UNLIMITED: Self = Self { bytes: u64::MAX, keys: u64::MAX };

    /// The usage of one key.
    #[must_use]
    pub fn of(key: &[u8], record_len: usize) -> Self {
        Self { bytes: (key.len() + record_len) as u64, keys: 1 }
    }
}

impl Add for Usage {
    type Output = Self;

    fn add(self, Self { bytes, keys }: Self) -> Self {
        Self { bytes: self.bytes.saturating_add(bytes), keys: self.keys.saturating_add(keys) }
    }
}

/// Saturates at zero.
impl Sub for Usage {
    type Output = Self;

    fn sub(self, Self { bytes, keys }: Self) -> Self {
        Self { bytes: self.bytes.saturating_sub(bytes), keys: self.keys.saturating_sub(keys) }
    }
}

/// The quota that rejected a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OverQuota {
    pub prefix: Bytes,
    /// Whether the numbers count keys instead of bytes.
    pub is_keys: bool,
    pub limit: u64,
    pub used: u64,
    /// What the write would add.
    pub growth: u64,
    /// `used` may include deleted keys that sweeps are about to remove.
    pub is_reclaiming: bool,
}
