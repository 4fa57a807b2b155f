//! Observability: [`logs`] and [`metrics`].
//!
//! The library crates of `mmapd` log through [`log!`].

#![allow(missing_docs, reason = "internal crate: items are documented where that helps")]
#![forbid(unsafe_code)]

pub mod logs;
pub mod metrics;
