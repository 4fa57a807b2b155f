//! The settings of a node, and the state that it restores from its disk.

use super::types::{HardState, Index, LogId, Membership, NodeId};

/// Heartbeat intervals before an early election: enough for a running leader to be heard.
const EARLY_HEARTBEATS: u32 = 5;

/// The settings of a node. Time is counted in ticks, whose length the driver chooses.
#[derive(Clone, Debug)]
pub struct Config {
    /// The id of this node.
    pub id: NodeId,
    /// Ticks without a leader before a follower campaigns. The timeout is drawn from
    /// `election_ticks .. 2 * election_ticks` at every change of role (Raft 5.2).
    pub election_ticks: u32,
    /// Ticks between heartbeats of a leader.
    pub heartbeat_ticks: u32,
    /// Maximum appends in flight to one follower.
    pub max_inflight: usize,
    /// Maximum entries in one [`super::message::Replicate`].
    pub max_batch_entries: u64,
    /// Maximum uncommitted payload bytes. The leader rejects further proposals.
    pub max_uncommitted_bytes: u64,
    /// The length of a lease, on the clock of [`super::message::Input::Clock`]. `None` switches
    /// leases off. It must be shorter than the shortest election timeout: see
    /// [`super::Raft::holds_lease`].
    pub lease: Option<u64>,
    /// Seeds the election timeouts and read request ids. It must differ on every start, so that a
    /// late response to an earlier process matches no request.
    pub seed: u64,
    /// The incarnation of this node's data directory. A node does not campaign if the cluster knows
    /// another incarnation of it, because that one may have voted.
    pub incarnation: Option<u64>,
}

impl Config {
    /// The defaults. They suit ticks of 25 ms.
    #[must_use]
    pub fn new(id: NodeId, seed: u64) -> Self {
        Self {
            id,
            election_ticks: 20,
            heartbeat_ticks: 4,
            max_inflight: 256,
            max_batch_entries: 1024,
            max_uncommitted_bytes: 64 << 20,
            lease: None,
            seed,
            incarnation: None,
        }
    }

    /// The election timeout of a node that has just started. With leases, such a node may have
    /// promised to wait for the whole timeout.
    pub(super) fn early_election_ticks(&self) -> u32 {
        if self.lease.is_some() {
            return self.election_ticks;
        }
        self.heartbeat_ticks.saturating_mul(EARLY_HEARTBEATS).min(self.election_ticks)
    }

    pub(super) fn check(&self) {
        assert!(self.id != NodeId(0), "0 is not a valid node id");
        assert!(self.heartbeat_ticks >= 1, "a leader must be heard");
        assert!(
            self.election_ticks > self.heartbeat_ticks,
            "one heartbeat must fit into an election time-out"
        );
        assert!(self.max_inflight >= 1, "a window of nothing never moves");
        assert!(self.max_batch_entries >= 1, "a batch of nothing never moves");
    }
}

/// The durable state of a node when it starts.
#[derive(Clone, Debug, Default)]
pub struct Restored {
    /// Term and vote.
    pub hard_state: HardState,
    /// The entry before the first one in the log.
    pub base: LogId,
    /// The configuration as of `base`.
    pub base_membership: Membership,
    /// First entry of each stretch of equal terms after `base`.
    pub runs: Vec<LogId>,
    /// The last entry of the log, or `base` if the log is empty.
    pub last: LogId,
    /// Configurations after `base`, committed or not, by index.
    pub configs: Vec<(Index, Membership)>,
    /// The last entry that the state machine has applied.
    pub applied: Index,
    /// The last entry that is known to be committed. The log must be intact up to it.
    pub commit: Index,
    /// Set if this node lost entries that it had acknowledged: none of them was later than this
    /// one. It is [`LogId::end_of`] a term if only the term is known.
    pub amnesia: Option<LogId>,
}
