//! The executor's synchronization primitives. `tests/loom` replaces this module with loom's models.

pub(crate) use std::sync::atomic::{AtomicBool, AtomicU8, fence};
pub(crate) use std::sync::{Mutex, MutexGuard};
pub(crate) use std::thread;
