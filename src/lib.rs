//! mmapd: a distributed, strongly consistent key-value store served over plain HTTP.
//!
//! Programs use the crate `mmapd-client`. This library's modules belong to the server, and may change in
//! any release. `ARCHITECTURE.md` describes them.

#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod cli;
mod exit;
#[doc(hidden)]
pub mod server;
