//! Clusters whose faults last while they are judged. `cluster` heals slow disks and links first, so it
//! cannot see a member that answers heartbeats and does no work.

mod expiry;
mod handovers;
mod members;
mod memory;
mod stalls;
mod targets;
mod world;

use crate::search::{catch, run_many};

/// Runs the selected seeds, and prints the largest result.
fn each_seed(default: u64, run: impl Fn(u64) -> u64 + Sync) {
    run_many(
        default,
        |seed| catch(|| run(seed)),
        |largest, result| *largest = *result.max(largest),
    );
}
