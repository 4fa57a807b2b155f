//! The real node on simulated disks and networks, without threads or a clock.

// glibc's allocator returns each disk image to the kernel, and faults its pages in again.
use allocator as _;

mod addresses;
mod apply_lag;
mod automatic;
mod availability;
mod checkpoints;
mod clock;
mod cluster;
mod corruption;
mod data_dir;
mod defrag;
mod digests;
mod displaced;
mod driver;
mod floor;
mod flow;
mod full_disk;
mod handovers;
mod held_upgrade;
mod idle;
mod io_errors;
mod last_resort;
mod lasting;
mod layouts;
mod learners;
mod log_retention;
mod lost_sectors;
mod old_programs;
mod outcomes;
mod page_reads;
#[path = "../../../crates/raft/tests/protocol/random/quorum.rs"]
mod quorum;
mod ready;
mod renewals;
mod repairs;
mod replaced;
mod rollouts;
mod rot;
mod scripted;
mod search;
mod seeds;
mod snapshot_transfers;
mod strangers;
mod unasked;
mod wiped;
mod zero_sectors;
