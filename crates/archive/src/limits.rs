//! The limits on time and size that directories and clouds share.

use std::time::Duration;

use archive_engine::{Fault, layout};

/// How long an operation of a backup or a restore may make no progress.
pub(crate) const STALL: Duration = Duration::from_secs(30);
/// The same for the witness, for which clients may be waiting.
const WITNESS_STALL: Duration = Duration::from_secs(2);
/// The progress of bytes that wait in the kernel's buffers is invisible. They are assumed to drain
/// at least this fast.
const BUFFERED_BYTES_PER_SECOND: f64 = 32_768.0;

/// Whose operations a directory or a connection serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Backups,
    Witness,
}

impl Purpose {
    /// How long an operation may make no progress.
    pub(crate) fn stall(self) -> Duration {
        match self {
            Self::Backups => STALL,
            Self::Witness => WITNESS_STALL,
        }
    }
}

/// How a restore divides its memory. The rest is for the object that is being decrypted,
/// decompressed and applied, and for what the allocator retains.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Budget {
    /// For objects that are read ahead.
    pub(crate) ahead_bytes: u64,
    /// For modified pages.
    pub(crate) dirty_bytes: u64,
}

impl Budget {
    pub(crate) const MAX: Self = Self { ahead_bytes: 64 << 20, dirty_bytes: 128 << 20 };

    /// The budget for `limits.memory`, where 0 is no limit.
    pub(crate) fn within(limit: u64) -> Self {
        let share = if limit == 0 { u64::MAX } else { limit / 10 };
        Self {
            ahead_bytes: Self::MAX.ahead_bytes.min(share),
            dirty_bytes: Self::MAX.dirty_bytes.min(share),
        }
    }
}

/// How long `bytes` may take to leave the kernel's buffers.
pub(crate) fn time_to_drain(bytes: usize) -> Duration {
    Duration::from_secs_f64(bytes as f64 / BUFFERED_BYTES_PER_SECOND)
}

/// An empty buffer for the object `name`, which has `size` bytes.
pub(crate) fn buffer_for(name: &str, size: u64) -> Result<Vec<u8>, Fault> {
    let capacity = usize::try_from(size).ok().filter(|_| size <= layout::OBJECT_MAX);
    capacity.map(Vec::with_capacity).ok_or_else(|| Fault::corrupt(name, "it is too large"))
}
