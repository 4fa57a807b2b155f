//! etcd's API on clusters.

mod batched_reads;
mod failover;
