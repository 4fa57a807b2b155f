//! mmapd: a distributed, strongly consistent key-value store served over plain HTTP.
//!
//! Programs use [`client`], the Rust client, and [`linear`], which checks whether a history of
//! requests is linearizable. The hidden modules belong to the server, and may change in any release.
//! `ARCHITECTURE.md` describes them.

#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod cli;
mod exit;
#[doc(hidden)]
pub mod server;

#[doc(inline)]
pub use ::client;
#[doc(inline)]
pub use ::linear;
