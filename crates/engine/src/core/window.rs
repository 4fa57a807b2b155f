//! Limits the bytes of entries that are in flight to one follower.
//!
//! The protocol limits the number of messages but knows no payloads. So the bytes are counted here,
//! where the frames are read. What exceeds the limit stays queued for that follower alone. A limit
//! in the queue of the connection would not do: that queue can only drop messages, after which the
//! protocol starts to probe.
//!
//! A single message may be of any size. Otherwise a large entry could never be sent.

use std::collections::{BTreeMap, VecDeque};

use raft::types::{Index, NodeId};

/// The messages in flight, by follower, in order: the last entry and the bytes of each.
#[derive(Debug, Default)]
pub(super) struct Windows(BTreeMap<NodeId, Window>);

#[derive(Debug, Default)]
struct Window {
    /// The last entry that was ordered, whether it was sent or not.
    ordered: Index,
    in_flight: VecDeque<(Index, usize)>,
    bytes: usize,
}

impl Windows {
    /// May another message of up to `bytes` be sent to `to`?
    pub(super) fn has_capacity(&self, to: NodeId, bytes: usize, limit: usize) -> bool {
        let used = self.0.get(&to).map_or(0, |window| window.bytes);
        used == 0 || used.saturating_add(bytes) <= limit
    }

    /// Records that a message with entries up to `last` was sent.
    pub(super) fn sent(&mut self, to: NodeId, last: Index, bytes: usize) {
        if bytes > 0 {
            let window = self.0.entry(to).or_default();
            window.in_flight.push_back((last, bytes));
            window.bytes += bytes;
        }
    }

    /// Records that the follower has every entry up to `matched`.
    pub(super) fn acknowledged(&mut self, to: NodeId, matched: Index) {
        let Some(window) = self.0.get_mut(&to) else { return };
        while let Some(&(last, bytes)) = window.in_flight.front()
            && last <= matched
        {
            window.in_flight.pop_front();
            window.bytes -= bytes;
        }
    }

    /// Records that the protocol wants the entries after `prev` up to `upto` sent. Returns whether
    /// that continues the last order. If not, the protocol has started again, and nothing counts as
    /// in flight.
    pub(super) fn ordered(&mut self, to: NodeId, prev: Index, upto: Index) -> bool {
        let window = self.0.entry(to).or_default();
        let continues = window.ordered == prev;
        if !continues {
            *window = Window::default();
        }
        window.ordered = upto;
        continues
    }

    /// Forgets the messages in flight to this follower, which are considered lost.
    pub(super) fn reset(&mut self, to: NodeId) {
        self.0.remove(&to);
    }

    /// Forgets all messages in flight.
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_gets_no_more_than_the_limit_and_one_message_of_any_size() {
        let (a, b) = (NodeId(1), NodeId(2));
        let mut windows = Windows::default();
        assert!(windows.has_capacity(a, 1000, 100), "alone, it may be of any size");
        windows.sent(a, Index(5), 1000);
        assert!(!windows.has_capacity(a, 1, 100), "full");
        assert!(windows.has_capacity(b, 60, 100), "other followers are not limited by it");
        windows.sent(b, Index(5), 60);
        windows.sent(b, Index(6), 40);
        assert!(!windows.has_capacity(b, 1, 100));
        windows.acknowledged(b, Index(5));
        assert!(windows.has_capacity(b, 60, 100) && !windows.has_capacity(b, 61, 100));
        windows.acknowledged(a, Index(4));
        assert!(!windows.has_capacity(a, 1, 100), "only a part was acknowledged");
        windows.reset(a);
        assert!(windows.has_capacity(a, 100, 100));
    }

    #[test]
    fn an_order_that_does_not_continue_starts_again() {
        let a = NodeId(1);
        let mut windows = Windows::default();
        assert!(!windows.ordered(a, Index(5), Index(9)), "the first");
        windows.sent(a, Index(9), 100);
        assert!(windows.ordered(a, Index(9), Index(12)));
        assert!(!windows.has_capacity(a, 1, 100), "what was sent still counts");
        assert!(!windows.ordered(a, Index(7), Index(12)), "back to 7: the rest was lost");
        assert!(windows.has_capacity(a, 100, 100));
    }
}
