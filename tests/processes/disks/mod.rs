//! Disks that are full, failing, blocked or cold, and files that are corrupt or missing.

mod allocation;
mod blocked_core;
mod cold_cache;
pub(crate) mod database_disk;
mod failed_writes;
pub(crate) mod faults;
pub(crate) mod files;
pub(crate) mod full_disk;
mod lock_files;
pub(crate) mod lost_databases;
mod readers;
mod volumes;
