//! Handles the packets that peers send to `/v1/raft/*`. Snapshots are in `snapshot_receiver.rs`.

use std::pin::pin;

use bytes::{Bytes, BytesMut};
use futures_util::TryStreamExt as _;

use super::leader_probe::LeaderProbe;
use super::{ByteStream, Handle, PeerError};
use crate::node::runtime::task::Task;
use crate::peers::{IncomingError, Sender};
use engine::{Event, Process};
use raft::message::Message;
use raft::types::NodeId;
use store::is_no_space;
use wire::WireError;

impl From<WireError> for PeerError {
    fn from(error: WireError) -> Self {
        match error {
            WireError::Malformed(_) | WireError::Newer(_) => Self::Malformed(error.to_string()),
            WireError::Misdirected { .. } => Self::Misdirected(error.to_string()),
        }
    }
}

impl From<IncomingError> for PeerError {
    fn from(error: IncomingError) -> Self {
        match error {
            IncomingError::Wire(error) => error.into(),
            IncomingError::Malformed(why) => Self::Malformed(why),
            IncomingError::Damaged(why) => Self::Damaged(why),
            IncomingError::Store(error) if is_no_space(&error) => Self::NoSpace,
            IncomingError::Store(error) => Self::Unavailable(error.to_string()),
        }
    }
}

impl Handle {
    /// Handles `POST /v1/raft/append`, a stream of packets (appends, heartbeats and their replies).
    /// It lasts until the peer ends it or this node stops. An idle peer sends nothing, so only the
    /// kernel's probes end the stream of a machine that is gone. Nothing waits for that.
    pub async fn peer_stream(
        &self,
        mut body: impl ByteStream,
        sender: Sender,
    ) -> Result<(), PeerError> {
        self.admit_peer(&sender).await?;
        let process = sender.process;
        let mut sender = Some(sender);
        let mut stopped = pin!(self.stopped());
        let mut buffer = BytesMut::new();
        let mut probe = LeaderProbe::new(self.clone());
        loop {
            let chunk = tokio::select! {
                chunk = body.try_next() => chunk,
                () = &mut stopped => return Ok(()),
            };
            let chunk = match chunk {
                Ok(Some(chunk)) => chunk,
                Ok(None) if !buffer.is_empty() => {
                    return Err(PeerError::Malformed("the stream ended within a packet".into()));
                }
                Ok(None) => {
                    probe.has_ended_cleanly = true;
                    return Ok(());
                }
                Err(_) => return Ok(()),
            };
            if let Some(process) = process {
                self.hear(process)?;
            }
            buffer.extend_from_slice(&chunk);
            self.shared.arrivals.advanced(buffer.len());
            while let Some(packet) = self.decode(&mut buffer, process)? {
                probe.from = Some(packet.from);
                // Trust the request headers only after a packet addressed to this cluster and node.
                if let Some(sender) = sender.take() {
                    self.note_sender(&packet, sender).await?;
                }
                self.deliver(Event::Packet(packet)).await?;
            }
        }
    }

    /// Handles `POST /v1/raft/vote`, one message of an election. Returns `true` if the cluster does
    /// not know the sender. The message is handled all the same, because the sender may know a
    /// newer membership.
    pub async fn peer_vote(&self, body: Bytes, sender: Sender) -> Result<bool, PeerError> {
        let mut buffer = BytesMut::from(&body[..]);
        let packet = self
            .decode(&mut buffer, sender.process)?
            .filter(|_| buffer.is_empty())
            .ok_or_else(|| PeerError::Malformed("expected exactly one packet".into()))?;
        let wire::Content::Protocol(envelope) = &packet.content else {
            return Err(PeerError::Malformed("not an election message".into()));
        };
        self.admit_peer(&sender).await?;
        let is_unknown_sender = self.is_unknown_sender(packet.from, packet.incarnation);
        self.note_sender(&packet, sender).await?;
        match envelope.message {
            Message::PreVote { .. }
            | Message::PreVoteReply { .. }
            | Message::Vote { .. }
            | Message::VoteReply { .. }
            | Message::TimeoutNow => self.deliver(Event::Packet(packet)).await?,
            Message::Append { .. }
            | Message::Accepted { .. }
            | Message::Rejected { .. }
            | Message::Acknowledged { .. }
            | Message::Heartbeat { .. }
            | Message::HeartbeatReply { .. }
            | Message::ReadIndex { .. }
            | Message::ReadIndexReply { .. } => {
                return Err(PeerError::Malformed("not an election message".into()));
            }
        }
        Ok(is_unknown_sender)
    }

    /// Decodes one packet. A packet for another cluster means that its sender considers this node a
    /// member of that cluster.
    fn decode(
        &self,
        buffer: &mut BytesMut,
        process: Option<Process>,
    ) -> Result<Option<wire::Packet>, WireError> {
        let us = self.shared.us;
        let before = buffer.len();
        let mut decoded = wire::decode(us, buffer);
        if let Ok(Some(packet)) = &mut decoded {
            packet.process = process.map(|process| process.number);
            telemetry::metrics::etcd::Traffic::From(packet.from.0).count(before - buffer.len());
        }
        if let Err(WireError::Misdirected { .. }) = &decoded
            && let Some((cluster, to)) = wire::addressee(buffer)
            && cluster != us.cluster
        {
            self.shared.foreign_clusters.note_foreign(cluster);
            if to == us.node && self.shared.status.borrow().members.len() == 1 {
                self.shared.foreign_clusters.note_claim(cluster);
            }
        }
        decoded
    }

    /// Records what a peer says about itself: its version and its address.
    async fn note_sender(&self, packet: &wire::Packet, sender: Sender) -> Result<(), PeerError> {
        let (from, incarnation, url) = (packet.from, packet.incarnation, sender.url.clone());
        self.shared.peers.learn(from, sender);
        match url {
            Some(url) => self.deliver(Event::Located(from, incarnation, url)).await,
            None => Ok(()),
        }
    }

    /// Is this node unknown to the cluster, or known with another incarnation?
    fn is_unknown_sender(&self, id: NodeId, incarnation: u64) -> bool {
        let status = self.shared.status.borrow();
        let member = status.members.iter().find(|member| member.id == id.0);
        let known = member.map(|member| &member.incarnation);
        let is_other = |known: &Option<String>| {
            known.as_ref().is_some_and(|known| *known != format!("{incarnation:016x}"))
        };
        known.map_or(!status.members.is_empty(), is_other)
    }

    pub(super) async fn deliver(
        &self,
        event: Event<crate::node::runtime::task::Waiter>,
    ) -> Result<(), PeerError> {
        self.shared
            .inbox
            .send(Task::Event(event))
            .await
            .map_err(|_| PeerError::Unavailable("the node stopped".into()))
    }
}
