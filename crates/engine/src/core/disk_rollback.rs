//! Handles a member whose disk was rolled back to an older image.
//!
//! The leader remembers what the member has acknowledged, and sends `Acknowledged` when the member
//! rejects an append (see `raft/src/replication.rs`). Version 0.1.0 would close the stream on that
//! message, so it is not sent to such nodes. If the leader runs 0.1.0, the message is derived from
//! its heartbeats.

use super::Core;
use raft::message::{Envelope, Message};
use raft::types::{LogId, NodeId, Rules};

impl<W> Core<W> {
    /// Records that acknowledged entries up to `lost` are missing. The next write persists this,
    /// and it is cleared when the log has caught up.
    pub(super) fn note_disk_rollback(&mut self, lost: LogId) {
        let last = self.raft.last();
        telemetry::log!(ERROR, %lost, %last, "acknowledged entries are missing from the log: the disk was rolled back to an older \
         state. Fetching them from the other nodes");
        self.log.stage_amnesia(lost);
        self.amnesia_noted = true;
    }

    /// Whether the receiver's version supports this message.
    pub(super) fn understands(&self, envelope: &Envelope) -> bool {
        !matches!(envelope.message, Message::Acknowledged { .. })
            || self.is_newer_than_first(envelope.to)
    }

    /// Is the binary of a member newer than version 0.1.0?
    pub(super) fn is_newer_than_first(&self, id: NodeId) -> bool {
        self.known_rules(id).is_some_and(|rules| rules > Rules::FIRST)
    }
}
