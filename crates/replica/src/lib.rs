//! One member of a cluster: the [`node`] that keeps log and database, and its connections to its
//! [`peers`]. The crate `mmapd` serves it over HTTP.
//!
//! [`tasks`] and [`repoll`] spawn and poll the futures of both crates.

#![forbid(unsafe_code)]

pub mod node;
pub mod peers;
mod platform;
pub mod repoll;
mod sync;
pub mod tasks;
