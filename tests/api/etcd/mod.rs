//! etcd's API on one node.

mod access;
pub(crate) mod calls;
mod clients;
mod leases;
mod range_stream;
mod streams;
