//! A log and a copy-on-write B+tree in memory-mapped files. Only this crate opens, maps, writes
//! and syncs data files.

#![warn(missing_docs)]
#![doc = include_str!("../README.md")]

mod c_runtime;
pub mod checksum;
pub mod db;
pub mod disk;
pub mod error;
pub mod finding;
mod foreign_files;
mod identity;
pub mod inspect;
pub mod log;
mod platform;
mod sync;

// The crate `testing` links against the regular build of this crate, whose types differ from those
// of the unit test build. Unit tests therefore compile its sources as a module.
#[cfg(test)]
extern crate self as store;
#[cfg(test)]
#[path = "../../testing/src/lib.rs"]
pub mod testing;

pub use c_runtime::{look_up_without_modules, share_c_arena, trim_heap};
pub use db::arena::Arena;
pub use db::check::CheckSummary;
pub use db::checkpoint::{CheckpointDone, CheckpointJob};
pub use db::defrag::DefragCopy;
pub use db::frozen::Frozen;
pub use db::page_check::PageCheck;
pub use db::pair_stream::{PairHeader, PairReceiver, PairStream, Selection};
pub use db::pinned::PinnedValue;
pub use db::prefetch::PREFETCH_KEYS;
pub use db::probe::{Probe, read_pages};
pub use db::scan::Scan;
pub use db::snapshot::{PinnedCheckpoint, Receiver};
pub use db::txn::{Pairs, Txn};
pub use db::{Db, DbOptions, DbState, NextWrite, Published, Shrink, Snapshot, Steps, Tree};
pub use disk::Disk;
pub use disk::heap::HeapPages;
pub use disk::reserve::Reserve;
pub use disk::resident::{ResidentBytes, major_faults};
pub use disk::threads::KernelThread;
pub use disk::throttle::{Throttle, Unthrottled};
pub use error::{StoreError, is_no_space, unless_full};
pub use foreign_files::{Peeked, peek_database, refuse_foreign_files};
pub use identity::Identity;
pub use inspect::scrub::{Finding, Scrub, ScrubProgress};
pub use log::hard_state::{NotedMembers, PendingInstall};
pub use log::reader::{Entry, LogReader};
pub use log::spare::{SpareDone, SpareJob};
pub use log::{Log, LogOptions, Recovered, SyncJob, Synced};
