//! Decides when, and from which peer, a node requests the frames of its corrupt log entries.

use bytes::Bytes;

use raft::types::NodeId;

/// Ticks between two requests.
const REQUEST_TICKS: u64 = 10;
/// Failed requests per peer after which the peers are assumed to have truncated the entries.
const REQUEST_ROUNDS: usize = 3;

#[derive(Debug, Default)]
pub(super) struct FrameRequests {
    /// Frames from a peer that wait until the log can be written.
    received: Option<Bytes>,
    /// The tick of the last request.
    requested_at: u64,
    /// Counts the requests, so that each one goes to another peer.
    next_peer: usize,
    /// Requests since the last useful response.
    fruitless: usize,
}

impl FrameRequests {
    /// The peer to ask now, if a request is due.
    pub(super) fn next_request(&mut self, peers: &[NodeId], tick: u64) -> Option<NodeId> {
        if tick.saturating_sub(self.requested_at) < REQUEST_TICKS || peers.is_empty() {
            return None;
        }
        self.requested_at = tick;
        self.next_peer += 1;
        self.fruitless += 1;
        Some(peers[self.next_peer % peers.len()])
    }

    /// Makes the next request due at once.
    pub(super) fn hurry(&mut self) {
        self.requested_at = 0;
    }

    /// Whether this many peers have had their chances.
    pub(super) fn is_hopeless(&self, peers: usize) -> bool {
        self.fruitless >= REQUEST_ROUNDS * peers
    }

    pub(super) fn receive(&mut self, frames: Bytes) {
        self.received = Some(frames);
    }

    pub(super) fn received(&self) -> Option<Bytes> {
        self.received.clone()
    }

    /// Records how many entries the received frames have repaired.
    pub(super) fn used(&mut self, repaired: u64) {
        self.received = None;
        if repaired > 0 {
            self.hurry(); // the peers may have more of the frames
            self.fruitless = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_peer_is_asked_three_times_unless_one_has_helped() {
        let peers = [NodeId(2), NodeId(3)];
        let mut requests = FrameRequests::default();
        let mut asked = Vec::new();
        for tick in 1..=6 * REQUEST_TICKS {
            assert!(!requests.is_hopeless(peers.len()));
            asked.extend(requests.next_request(&peers, tick).map(|peer| peer.0));
        }
        assert_eq!(asked, [3, 2, 3, 2, 3, 2]);
        requests.used(0);
        assert!(requests.is_hopeless(peers.len()));
        requests.used(1);
        assert!(!requests.is_hopeless(peers.len()));
        assert!(requests.next_request(&peers, 6 * REQUEST_TICKS).is_some(), "it does not wait");
    }
}
