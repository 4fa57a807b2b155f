//! Test support: a simulated disk that can lose power, a disk that intercepts each operation, an
//! empty database, seeded random numbers, signed JWTs, and values of critical lengths.
//!
//! This is a dev-dependency and not a feature of the store, because a feature would make
//! `cargo build` recompile the workspace after `cargo test`.

mod empty_db;
mod hooked;
mod io_fault;
// The unit tests of the store include this file by its path, without the dependencies.
#[cfg(not(test))]
pub mod jwt;
mod memory_pool;
mod rng;
mod sim_disk;
mod values;

pub use empty_db::{checkpoint, empty_db, empty_db_on};
pub use hooked::{CarryOut, Hook, HookedDisk, Op};
pub use io_fault::{Errno, FailedCall, IoFault, SpaceReturns, Stored, Then};
pub use rng::Rng;
pub use sim_disk::{PageReads, SimDisk, Survival};
pub use values::{patterned, threshold_len, threshold_lens};
