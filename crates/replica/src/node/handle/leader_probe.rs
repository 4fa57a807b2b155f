//! Notices that the leader's process has ended. The kernel closes the connections of a dead process
//! at once, so its followers need not wait for their election timeout.
//!
//! A connection may also end because a network device dropped it while the leader still works. So
//! the end of a stream alone proves nothing. The protocol is notified only if the leader's address
//! refuses connections. If the whole machine is down or cut off, there is no such refusal, and the
//! election timeout decides.
//!
//! With a witness, each of the two nodes watches the other, even after a clean end of its stream. Neither
//! commits without its partner until it has asked for the witness's vote.

use std::time::Duration;

use super::Handle;
use crate::node::runtime::task::Task;
use crate::tasks;
use engine::Event;
use raft::types::NodeId;

/// Pauses before each attempt to connect. A dying process may close its listener after its
/// connections, so at first it may still seem to listen.
const PAUSES: [Duration; 4] = [
    Duration::ZERO,
    Duration::from_millis(5),
    Duration::from_millis(20),
    Duration::from_millis(50),
];

/// Watches one stream from a peer. The server drops the future that reads the stream as soon as the
/// connection ends, and this value with it.
pub(super) struct LeaderProbe {
    handle: Handle,
    /// The peer that sends on the stream, once known.
    pub(super) from: Option<NodeId>,
    /// The peer has ended the stream itself, so it has not crashed.
    pub(super) has_ended_cleanly: bool,
}

impl LeaderProbe {
    pub(super) fn new(handle: Handle) -> Self {
        Self { handle, from: None, has_ended_cleanly: false }
    }

    /// The sender, if the protocol needs to know that it is gone.
    fn watched(&self) -> Option<NodeId> {
        let (peer, shared) = (self.from?, &self.handle.shared);
        let status = shared.status.borrow();
        let may_be_crashed_leader = status.leader == Some(peer.0) && !self.has_ended_cleanly;
        let is_watched = may_be_crashed_leader || status.partner == Some(peer);
        (is_watched && !*shared.stopping.borrow()).then_some(peer)
    }
}

impl Drop for LeaderProbe {
    fn drop(&mut self) {
        let (Some(peer), Ok(runtime)) = (self.watched(), tokio::runtime::Handle::try_current())
        else {
            return;
        };
        let handle = self.handle.clone();
        tasks::spawn_on(&runtime, async move {
            for pause in PAUSES {
                tokio::time::sleep(pause).await;
                if handle.shared.peers.is_refused(peer).await {
                    if handle.status().partner == Some(peer) {
                        telemetry::log!(INFO, %peer, "the other node's process is gone");
                    } else {
                        telemetry::log!(INFO, %peer, "the leader's process is gone");
                    }
                    let gone = Task::Event(Event::PeerGone(peer));
                    drop(handle.shared.inbox.send(gone).await);
                    return;
                }
            }
        });
    }
}
