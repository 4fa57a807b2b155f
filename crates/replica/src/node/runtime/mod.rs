//! Runs the core on real threads and clocks: feeds it tasks and ticks, performs its actions, and
//! publishes its status. Start reading at `threads.rs`.

pub(super) mod disk_space;
mod executor;
pub(super) mod foreign_clusters;
pub(super) mod inbox;
pub(super) mod preloads;
pub(super) mod scrub;
pub(super) mod settings_mirror;
pub(super) mod status;
pub(super) mod task;
pub(super) mod threads;
pub(super) mod throttle;
mod ticks;
pub(super) mod watchdog;
