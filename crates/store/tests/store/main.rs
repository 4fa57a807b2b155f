//! Tests of the log and the database through their public interface, mostly on simulated disks.
//! They need no node and no process: `cargo test --test store crash_log` runs one
//! module. One program, so that a change of the store links once.

#![expect(clippy::unwrap_used, reason = "clippy does not see that helpers of tests are tests")]

extern crate mmapd_store as store;

// glibc's allocator returns each disk image to the kernel, and faults its pages in again.
use allocator as _;

/// With debug assertions the searches for crashes and corruption take much longer. Such a build
/// does about a tenth of them, so that `cargo test` stays quick. With `--release`, as in CI, they
/// are complete.
const QUICK: bool = cfg!(debug_assertions);

mod anchors;
#[cfg(target_os = "linux")]
mod cold_cache;
mod crash_db;
mod crash_log;
mod full_disk;
mod layout;
mod patches;
mod scrub;
mod tree_model;
mod writes;
