//! When a restarted node may report that it is ready, although name caches can be outdated.
//!
//! A follower catches up as soon as the leader reaches it. Another follower may still resolve its
//! name to the old address. If a rollout then stopped the leader, those two could elect no new one.

use std::collections::BTreeSet;
use std::time::Duration;

/// Kubernetes' name servers cache an address for 30 s. A member that is unreachable for longer has
/// another problem, which must not keep this node out of service.
pub const WAIT_MAX: Duration = Duration::from_secs(45);

/// What a node has observed in one round of requests, after it has caught up.
#[derive(Debug)]
pub struct Round {
    pub uptime: Duration,
    pub is_leader: bool,
    pub other_voters: BTreeSet<u64>,
    /// The members that have reached this node at its URL, or respond but are too old to check that.
    pub confirmed: BTreeSet<u64>,
}

impl Round {
    /// A member that the node must still wait for. After the first `None`, it never waits again.
    #[must_use]
    pub fn awaited(&self) -> Option<u64> {
        // After a restart of all nodes but a lost one, clients need at least one ready node.
        if self.is_leader || self.uptime >= WAIT_MAX {
            return None;
        }
        self.other_voters.difference(&self.confirmed).next().copied()
    }
}
