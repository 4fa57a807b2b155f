//! The node's only source of randomness, for the ids of clusters, data directories and leases.

use raft::types::ClusterId;

/// A random id for a cluster that one node bootstraps alone.
pub(super) fn draw_cluster() -> ClusterId {
    ClusterId(u128::from(random_u64()) << 64 | u128::from(random_u64()))
}

/// Sixty-four unpredictable bits. They come from the keys of the standard library's hasher.
pub fn random_u64() -> u64 {
    use std::hash::BuildHasher;
    std::hash::RandomState::new().hash_one(0)
}
