//! Runs the real `plan` and `fill` of a recovery on a directory, and compares the result with a model.
//!
//! `SIM_SEED=7 cargo test --profile quick --test recovery no_seed` runs one seed. `SIM_SEEDS=1000` runs
//! that many, from seed 1 or from `SIM_FIRST`.

#![expect(clippy::unwrap_used, reason = "clippy does not see that helpers of tests are tests")]

extern crate mmapd_archive as archive;

mod checks;
mod files;
mod model;
mod scripted;
mod seeds;
mod witness;
