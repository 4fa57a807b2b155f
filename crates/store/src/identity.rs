//! The owner of a set of files.

use raft::types::{ClusterId, NodeId};

/// The node and cluster that own a log and a database. Every file records it, so that a node
/// rejects the files of another node or cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Chosen once, when the cluster is bootstrapped.
    pub cluster: ClusterId,
    /// The node's id in its cluster.
    pub node: NodeId,
    /// A random number, chosen when the data directory was created. A node that lost its disk
    /// returns as another incarnation.
    pub incarnation: u64,
}
