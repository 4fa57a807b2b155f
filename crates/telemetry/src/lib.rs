//! Observability: [`logs`] and [`metrics`].
//!
//! The library crates of `mmapd` log through [`log!`].

#![forbid(unsafe_code)]

pub mod logs;
pub mod metrics;
