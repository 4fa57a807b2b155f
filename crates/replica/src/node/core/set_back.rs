//! A member whose disk was set back to an older image of itself.
//!
//! Its leader remembers what the member has acknowledged, and says so when the member refuses an
//! append (see `replication.rs` of the protocol). Nodes of version 0.1.0 do not know that message
//! and would close the stream. So it is not sent to them. What a leader of that version leaves out
//! is derived from its heartbeats.

use super::Core;
use raft::message::{Envelope, Message};
use raft::types::{LogId, NodeId, Rules};

impl<W> Core<W> {
    /// Notes that this node lacks entries up to `lost` that it had acknowledged. The files say so
    /// from the next write on, until the log is as new again.
    pub(super) fn note_set_back(&mut self, lost: LogId) {
        let last = self.raft.last();
        telemetry::log!(ERROR, %lost, %last, "entries that this node had acknowledged are not in its log: its \
            disk was set back to an older state. It gets them from the other nodes");
        self.log.stage_amnesia(lost);
        self.amnesia_noted = true;
    }

    /// Does the program of the receiver know this message?
    pub(super) fn understands(&self, envelope: &Envelope) -> bool {
        !matches!(envelope.message, Message::Acknowledged { .. })
            || self.is_newer_than_first(envelope.to)
    }

    /// Is the program of a member newer than version 0.1.0?
    pub(super) fn is_newer_than_first(&self, id: NodeId) -> bool {
        self.known_rules(id).is_some_and(|rules| rules > Rules::FIRST)
    }
}
