//! The checksums of files and packets.
//!
//! A fuzzer cannot find inputs with a valid checksum, so it would never reach the code behind the
//! check. In builds with `cfg(fuzzing)`, which only the fuzzer sets, a thread can therefore turn
//! checksums off.

#[cfg(not(fuzzing))]
pub(crate) use xxhash_rust::xxh3::xxh3_64;

#[cfg(not(fuzzing))]
pub use crc32c::{crc32c, crc32c_append};
#[cfg(fuzzing)]
pub use fuzzing::*;

#[cfg(fuzzing)]
mod fuzzing {
    use std::cell::Cell;

    thread_local! {
        static BLIND: Cell<bool> = const { Cell::new(false) };
    }

    /// Turns the checksums of this thread off (every checksum is 0) or on again.
    pub fn set_blind(blind: bool) {
        BLIND.set(blind);
    }

    /// The CRC-32C of `bytes`.
    #[must_use]
    pub fn crc32c(bytes: &[u8]) -> u32 {
        crc32c_append(0, bytes)
    }

    /// Extends the CRC-32C `crc` with `bytes`.
    #[must_use]
    pub fn crc32c_append(crc: u32, bytes: &[u8]) -> u32 {
        if BLIND.get() { 0 } else { crc32c::crc32c_append(crc, bytes) }
    }

    pub(crate) fn xxh3_64(bytes: &[u8]) -> u64 {
        if BLIND.get() { 0 } else { xxhash_rust::xxh3::xxh3_64(bytes) }
    }
}
