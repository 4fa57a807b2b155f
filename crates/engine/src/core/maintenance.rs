//! The messages between nodes that are not part of Raft: repairs, digests, pings and upgrade notices.

use bytes::Bytes;

use super::Core;
use crate::messages::{Actions, Channel, Outgoing};
use raft::types::NodeId;
use store::StoreError;
use wire::Maintenance;

impl<W> Core<W> {
    pub(super) fn receive_maintenance(
        &mut self,
        from: NodeId,
        message: Maintenance,
        frames: Bytes,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        if message == Maintenance::NotAMember {
            self.disowned();
            return Ok(());
        }
        if !self.others().contains(&from) {
            return Ok(());
        }
        match message {
            Maintenance::NotAMember | Maintenance::Here => {}
            Maintenance::Finalize => self.lift_hold(),
            Maintenance::Ping { sent_us } => self.receive_ping(from, sent_us, actions),
            Maintenance::Pong { sent_us, sync_us } => self.receive_pong(from, sent_us, sync_us),
            Maintenance::Outdated { rules } => self.adopt_rules(rules)?,
            Maintenance::Replaced { first, last } => self.note_replaced(from, (first, last))?,
            Maintenance::Fetch { first, last } => self.send_frames(from, first, last, actions),
            Maintenance::Frames => self.receive_frames(frames),
            Maintenance::Digest { index, digest } => {
                self.compare_digest(index, from, digest, actions)?
            }
            Maintenance::NeedState => self.send_state(from, actions)?,
        }
        Ok(())
    }

    pub(super) fn maintenance_packet(
        &self,
        to: NodeId,
        message: Maintenance,
        frames: Vec<Bytes>,
    ) -> Outgoing {
        let channel = if frames.is_empty() { Channel::Control } else { Channel::Bulk };
        let bytes = frames.iter().map(Bytes::len).sum();
        let head = wire::encode_maintenance(self.us, to, message, bytes);
        Outgoing { to, channel, head, frames }
    }
}
