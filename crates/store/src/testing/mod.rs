//! Disks for tests: one that can lose its power, and one that tells a test about each operation. Also
//! an empty database and random numbers. A running node never uses them.

mod empty_db;
mod hooked;
mod rng;
mod sim_disk;

pub use empty_db::{empty_db, empty_db_on};
pub use hooked::{CarryOut, Hook, HookedDisk, Op};
pub use rng::Rng;
pub use sim_disk::{SimDisk, Survival};
