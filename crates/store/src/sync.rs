//! The page table's synchronization primitives. `tests/loom` replaces this module with loom's models.

pub(crate) use std::sync::atomic::AtomicPtr;
pub(crate) use std::sync::{Mutex, MutexGuard};
