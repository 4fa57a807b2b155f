//! Clusters whose nodes are killed, stopped, hung or cut off, or have wrong clocks.

pub(crate) mod clocks;
mod cluster;
pub(crate) mod hung_connection;
mod hung_node;
mod snapshots;
mod stopping;
mod stuck;
mod unavailable;
