//! What a node tells its operators: [`logs`] and [`metrics`].
//!
//! Log lines name their target, since operators filter by paths that begin with `mmapd::`.

#![forbid(unsafe_code)]

pub mod logs;
pub mod metrics;
