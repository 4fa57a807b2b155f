//! The limits on time and size that directories and S3 share.

use std::time::Duration;

use archiver::{Fault, layout};

/// How long an operation may make no progress.
pub(crate) const STALL: Duration = Duration::from_secs(30);
/// The progress of bytes that wait in the kernel's buffers is invisible. They are assumed to drain
/// at least this fast.
const BUFFERED_BYTES_PER_SECOND: f64 = 32_768.0;

/// How long `bytes` may take to leave the kernel's buffers.
pub(crate) fn time_to_drain(bytes: usize) -> Duration {
    Duration::from_secs_f64(bytes as f64 / BUFFERED_BYTES_PER_SECOND)
}

/// An empty buffer for the object `name`, which has `size` bytes.
pub(crate) fn buffer_for(name: &str, size: u64) -> Result<Vec<u8>, Fault> {
    let capacity = usize::try_from(size).ok().filter(|_| size <= layout::OBJECT_MAX);
    capacity.map(Vec::with_capacity).ok_or_else(|| Fault::corrupt(name, "it is too large"))
}
