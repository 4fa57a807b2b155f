//! What a node tells its operators: [`logs`] and [`metrics`].
//!
//! Crates below `mmapd` write their lines with [`log!`].

#![forbid(unsafe_code)]

pub mod logs;
pub mod metrics;
