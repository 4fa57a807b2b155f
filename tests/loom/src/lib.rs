//! The store's own files, compiled with loom's atomics and mutexes in place of those of `std`.
//!
//! The product imports these types from `crate::sync`, so a crate with another `sync` can include
//! its files unchanged. `tests/executor.rs` does the same for the executor.
#![allow(dead_code, unused_imports, reason = "the rest of the store is missing")]

#[path = "../../../crates/store/src/c_runtime.rs"]
mod c_runtime;
#[path = "../../../crates/store/src/checksum.rs"]
mod checksum;
#[path = "../../../crates/store/src/disk/mod.rs"]
pub mod disk;
#[path = "../../../crates/store/src/error.rs"]
pub mod error;
#[path = "../../../crates/store/src/finding.rs"]
pub mod finding;
#[path = "../../../crates/store/src/platform.rs"]
mod platform;
pub mod sync;

pub use disk::heap::HeapPage;

impl disk::heap::HeapPages {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
