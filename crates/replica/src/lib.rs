//! One member of a cluster: the [`node`] that keeps log and database, and its connections to its
//! [`peers`]. The crate `mmapd` serves it over HTTP.
//!
//! [`tasks`] and [`repoll`] are how both crates run their futures.

#![forbid(unsafe_code)]

pub mod node;
pub mod peers;
pub mod repoll;
pub mod tasks;
