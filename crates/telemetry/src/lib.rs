//! What a node tells its operators: [`logs`] and [`metrics`].

#![forbid(unsafe_code)]

pub mod logs;
pub mod metrics;
