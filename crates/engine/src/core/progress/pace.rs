//! Estimates the *commit delay*: the time in which this node would commit an entry as the leader.
//!
//! A leader waits for its own sync, and for the round trip and sync of its nearest quorum. Queueing
//! adds to both, and is worst on the leader because it has the most work. Another leader would queue
//! just as much. So the estimates use the fastest sample of each second, and a second in which the
//! node's own work kept it busy proves nothing.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use raft::quorum::Quorum;
use raft::types::{Membership, NodeId};

/// The period of the estimates.
pub(super) const SECOND_US: u64 = 1_000_000;
/// A follower's delay must be shorter by this much, and by the factor [`GAIN_TIMES`]. Followers
/// measure their round trips only while the leader's delay is longer.
pub(super) const GAIN_US: u64 = 25_000;
const GAIN_TIMES: u64 = 4;
/// A peer without a round trip for this long is not part of any quorum.
const PEER_EXPIRY_US: u64 = 3 * SECOND_US;
/// Late ticks in a second with this many requests mean saturation, and not a lack of CPU time.
const SATURATING_REQUESTS: u64 = 500;
const SATURATED_LATENESS_US: u64 = 5000;

/// What makes a leader slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bottleneck {
    Disk,
    Cpu,
    Link,
}

impl Bottleneck {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Disk => "disk",
            Self::Cpu => "cpu",
            Self::Link => "link",
        }
    }
}

/// A commit delay, and its main cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Delay {
    pub(super) us: u64,
    pub(super) bottleneck: Bottleneck,
}

/// The fastest sample of the last second that had any.
#[derive(Clone, Copy, Debug, Default)]
struct Fastest {
    current: Option<u64>,
    last: Option<u64>,
}

impl Fastest {
    fn record(&mut self, us: u64) {
        self.current = Some(self.current.map_or(us, |current| current.min(us)));
    }

    fn end_second(&mut self) {
        self.last = self.current.take().or(self.last);
    }

    fn get(self) -> Option<u64> {
        self.last.or(self.current)
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Peer {
    round_trip: Fastest,
    measured_at_us: u64,
    sync_us: u64,
}

#[derive(Debug, Default)]
pub(super) struct Pace {
    sync: Fastest,
    /// By how much a tick was late on average, in the last second.
    lateness_us: u64,
    peers: BTreeMap<NodeId, Peer>,
    /// The start of the current second, and its ticks and client requests so far.
    began_us: u64,
    ticks: u64,
    requests: u64,
}

impl Pace {
    pub(super) fn record_sync(&mut self, us: u64) {
        self.sync.record(us);
    }

    pub(super) fn record_requests(&mut self, count: usize) {
        self.requests += count as u64;
    }

    pub(super) fn record_round_trip(&mut self, peer: NodeId, us: u64, now_us: u64) {
        let peer = self.peers.entry(peer).or_default();
        peer.round_trip.record(us);
        peer.measured_at_us = now_us;
    }

    pub(super) fn record_peer_sync(&mut self, peer: NodeId, us: u64) {
        self.peers.entry(peer).and_modify(|peer| peer.sync_us = us);
    }

    /// Counts a tick that should have taken `tick_us`. If it ends a second, returns whether the node
    /// was saturated in it.
    pub(super) fn tick(&mut self, now_us: u64, tick_us: u64) -> Option<bool> {
        self.ticks += 1;
        if now_us / SECOND_US == self.began_us / SECOND_US {
            return None;
        }
        self.lateness_us = ((now_us - self.began_us) / self.ticks).saturating_sub(tick_us);
        let is_saturated =
            self.requests >= SATURATING_REQUESTS && self.lateness_us >= SATURATED_LATENESS_US;
        self.began_us = now_us;
        self.ticks = 0;
        self.requests = 0;
        self.sync.end_second();
        self.peers.retain(|_, peer| now_us - peer.measured_at_us < PEER_EXPIRY_US);
        self.peers.values_mut().for_each(|peer| peer.round_trip.end_second());
        Some(is_saturated)
    }

    pub(super) fn sync_us(&self) -> u64 {
        self.sync.get().unwrap_or(0)
    }

    pub(super) fn round_trip_us(&self, peer: NodeId) -> Option<u64> {
        self.peers.get(&peer)?.round_trip.get()
    }

    /// The part of the delay that does not depend on other nodes.
    pub(super) fn own_delay(&self) -> Delay {
        let bottleneck =
            if self.lateness_us > self.sync_us() { Bottleneck::Cpu } else { Bottleneck::Disk };
        Delay { us: self.sync_us() + self.lateness_us, bottleneck }
    }

    /// The commit delay of node `id`. `None` without round trips to a quorum.
    pub(super) fn delay(&self, id: NodeId, membership: &Membership) -> Option<Delay> {
        let acknowledges_after = |voter| {
            if voter == id {
                return Some(Reverse(0));
            }
            let peer = self.peers.get(&voter)?;
            Some(Reverse(peer.round_trip.get()?.saturating_add(peer.sync_us)))
        };
        // A witness is equally far from both nodes, and is not used while both run.
        let Reverse(quorum_us) = Quorum::of(membership).reached(None, acknowledges_after)?;
        let own = self.own_delay();
        // Late ticks and slow syncs of this node also lengthen its round trips.
        let bottleneck = if quorum_us / 2 > own.us { Bottleneck::Link } else { own.bottleneck };
        Some(Delay { us: own.us.max(quorum_us), bottleneck })
    }
}

/// In which of the last ten seconds with writes a follower would have been a much faster leader. Idle
/// seconds are skipped, so that a single slow write moves nothing, but rare ones add up.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Wins(u16);

impl Wins {
    const SECONDS: u32 = 10;
    const NEEDED: u32 = 8;

    pub(super) fn record(&mut self, leader_us: Option<u64>, follower_us: Option<u64>) {
        let is_win = leader_us.zip(follower_us).is_some_and(|(leader_us, follower_us)| {
            follower_us <= leader_us / GAIN_TIMES && follower_us + GAIN_US <= leader_us
        });
        self.0 = (self.0 << 1 | u16::from(is_win)) & ((1 << Self::SECONDS) - 1);
    }

    /// Whether it has won enough seconds, including the last.
    pub(super) fn are_enough(self) -> bool {
        self.0 & 1 == 1 && self.0.count_ones() >= Self::NEEDED
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_is_the_longer_of_the_own_sync_and_the_nearest_quorum() {
        let five = Membership { voters: (1..=5).map(NodeId).collect(), ..Membership::default() };
        let delay = |pace: &Pace| pace.delay(NodeId(1), &five).map(|it| (it.us, it.bottleneck));
        let mut pace = Pace::default();
        pace.record_sync(30);
        pace.record_round_trip(NodeId(2), 10, 0);
        assert_eq!(delay(&pace), None);
        pace.record_round_trip(NodeId(3), 900, 0);
        pace.record_round_trip(NodeId(4), 20, 0);
        assert_eq!(delay(&pace), Some((30, Bottleneck::Disk)));
        pace.record_peer_sync(NodeId(4), 500);
        assert_eq!(delay(&pace), Some((520, Bottleneck::Link)));
        pace.tick(PEER_EXPIRY_US, 25_000);
        assert_eq!((delay(&pace), pace.own_delay().bottleneck), (None, Bottleneck::Cpu));
    }

    #[test]
    fn a_follower_must_be_much_faster_in_eight_of_ten_seconds() {
        let is_enough = |follower_ms: &[u64], leader_ms: u64| {
            let mut wins = Wins::default();
            for ms in follower_ms {
                wins.record(Some(1000 * leader_ms), Some(1000 * ms));
            }
            wins.are_enough()
        };
        assert!(is_enough(&[25; 8], 100) && is_enough(&[1; 8], 26));
        assert!(
            !is_enough(&[25; 7], 100) && !is_enough(&[26; 10], 100) && !is_enough(&[1; 10], 25)
        );
        assert!(is_enough(&[1, 99, 99, 1, 1, 1, 1, 1, 1, 1], 100));
        assert!(!is_enough(&[1, 99, 99, 99, 1, 1, 1, 1, 1, 1, 1], 100));
        assert!(!is_enough(&[1, 1, 1, 1, 1, 1, 1, 1, 1, 99], 100));
    }
}
