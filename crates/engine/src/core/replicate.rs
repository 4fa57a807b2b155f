//! Writes staged entries to the log as one batch, and sends entries to the followers.

use bytes::Bytes;

use super::Core;
use super::full_disk::Work;
use crate::messages::Channel;
use crate::messages::{Actions, Outgoing};
use raft::message::{Effects, Envelope, Message, Replicate};
use raft::progress::ReplicationState;
use raft::types::{LogId, Rules};
use store::{StoreError, is_no_space};
use telemetry::logs::target::RAFT;
use wire::{Clocks, Report};

/// Queues an order behind the other orders of its follower. If it continues the last of them, the
/// two are merged, because the follower then needs one write and one sync for both. An order
/// without entries asks whether the follower has everything. It must not wait, so it is never
/// merged.
fn queue(orders: &mut Vec<Replicate>, order: Replicate) {
    let has_entries = |order: &Replicate| order.upto > order.prev.index;
    let continues = |older: &Replicate| {
        older.term == order.term
            && older.upto == order.prev.index
            && has_entries(older)
            && has_entries(&order)
    };
    match orders.iter_mut().rfind(|older| older.to == order.to) {
        Some(older) if continues(older) => *older = Replicate { prev: older.prev, ..order },
        Some(_) | None => orders.push(order),
    }
}

impl<W> Core<W> {
    /// Writes what is staged, unless a sync is running.
    pub(super) fn write(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        if self.syncing
            || !self.log.has_staged()
            || !self.may_try(Work::Log)
            || self.is_log_blocked()
        {
            return Ok(());
        }
        let before = self.log.written().index;
        self.log.set_commit(self.commit);
        let written = self.promise_rules().and_then(|()| self.log.write(self.io));
        if written
            .as_ref()
            .is_err_and(|error| !is_no_space(error) && self.block_log_if_displaced(error))
        {
            return Ok(());
        }
        // Even a failed write may have left a complete batch in the file.
        self.proposals.mark_surviving();
        let Some(job) = self.attempted(Work::Log, written)?.flatten() else { return Ok(()) };
        // The job reports `self.io` as durable, and Raft then acknowledges its whole state.
        let last = self.log.written();
        let hard_state = self.log.written_hard_state();
        assert_eq!(last, self.raft.last(), "the log has written all of Raft's entries");
        assert_eq!(hard_state, self.raft.hard_state(), "the log has written Raft's term and vote");
        self.syncing = true;
        self.note_sync_started();
        self.wrote_at_tick = self.ticks;
        self.wrote_at_us = self.now.mono_us;
        self.checkpoints.log_written(job.bytes());
        actions.measured.batch_entries += last.index.0.saturating_sub(before.0);
        actions.sync = Some(job);
        if self.ticks >= self.spare_at_tick
            && let Some(job) = self.log.spare_wanted()
        {
            actions.spare = Some(job);
        }
        Ok(())
    }

    /// Sends the ordered entries that are written by now and that fit into the follower's window.
    /// The orders of one follower stay in order.
    ///
    /// While the log waits for disk space, staged entries are sent too. Otherwise no follower could
    /// catch up, and this node could not transfer its leadership.
    pub(super) fn send_entries(&mut self, actions: &mut Actions<W>) {
        if self.orders.is_empty() {
            return;
        }
        let orders = std::mem::take(&mut self.orders);
        if !self.raft.is_leader() {
            self.windows.clear();
            return; // this node no longer leads, so its orders are void
        }
        for (to, progress) in self.raft.progress() {
            self.windows.acknowledged(to, progress.matched);
        }
        let available = if self.is_waiting(Work::Log) {
            self.proposals.mark_surviving();
            self.raft.last().index
        } else {
            self.log.written().index
        };
        let mut postponed: Vec<Replicate> = Vec::new();
        for order in orders {
            if order.term != self.raft.term() {
                continue;
            }
            match postponed.iter().find(|earlier| earlier.to == order.to).copied() {
                // An empty order is a probe. If it waited for the window, a window full of lost
                // messages would never drain. So it is sent now, for the entries that were actually
                // sent.
                Some(earlier) if order.upto == order.prev.index => {
                    let upto = earlier.prev.index;
                    self.send_range(Replicate { prev: earlier.prev, upto, ..order }, actions);
                }
                Some(_) => postponed.push(order),
                None if order.upto > available => postponed.push(order),
                None => postponed.extend(self.send_range(order, actions)),
            }
        }
        self.orders = postponed;
    }

    /// Takes the orders of a protocol step. When the protocol probes a follower, or an order does
    /// not continue the last one, the protocol has started again from an earlier entry. Then older
    /// orders and the bytes in flight no longer count. The empty repetition of a probe resets nothing.
    pub(super) fn take_orders(&mut self, effects: &mut Effects) {
        for order in effects.replicate.drain(..) {
            if order.repeats_probe {
                // It goes first, because the rest of the probe may be waiting for the window.
                self.orders.insert(0, order);
                continue;
            }
            let progress = self.raft.progress().find(|(to, _)| *to == order.to);
            let is_replicating = progress
                .is_some_and(|(_, it)| matches!(it.flow, ReplicationState::Replicate { .. }));
            if !is_replicating {
                self.windows.reset(order.to);
            }
            let continues = self.windows.ordered(order.to, order.prev.index, order.upto);
            if !is_replicating || !continues {
                self.orders.retain(|older| older.to != order.to);
            }
            queue(&mut self.orders, order);
        }
        for to in &effects.snapshots {
            self.windows.reset(*to);
        }
    }

    /// Sends the entries of an order. Returns the rest of the order if the window is full.
    fn send_range(&mut self, mut order: Replicate, actions: &mut Actions<W>) -> Option<Replicate> {
        if !self.may_send_to(order.to) {
            return None;
        }
        order = self.permitted(order)?;
        loop {
            let mut frames = Vec::new();
            let mut last = order.prev.index;
            let Replicate { to, prev, upto, .. } = order;
            if prev.index < upto {
                let batch = self.options.batch_bytes;
                let limit = self.options.inflight_bytes;
                if !self.windows.has_capacity(to, batch, limit) {
                    return Some(order);
                }
                let found = self.log.frames(prev.index.next(), upto, batch);
                // The entries may have been truncated. The protocol learns that from
                // `Input::Compacted`.
                (frames, last) = found?;
            }
            let message = Message::Append {
                prev,
                entries: raft::message::EntryRun { last, ..Default::default() },
                commit: order.commit,
                read_seq: order.read_seq,
            };
            let envelope = Envelope { from: self.us.node, to, term: order.term, message };
            telemetry::log!(target: RAFT, TRACE, ?envelope, "message sent");
            let bytes = frames.iter().map(Bytes::len).sum();
            self.windows.sent(to, last, bytes);
            // The follower may have been downgraded since its last message. It rejects packets that
            // need newer rules than it supports.
            let needs = if bytes == 0 { Rules::FIRST } else { self.rules_after(last) };
            let head = wire::encode(self.us, &envelope, bytes, needs);
            actions.packets.push(Outgoing { to, channel: Channel::Bulk, head, frames });
            if last >= upto {
                return None;
            }
            order.prev = LogId { term: self.raft.terms().at(last)?, index: last };
        }
    }

    pub(super) fn outgoing(&self, envelope: &Envelope, report: Option<&Report>) -> Outgoing {
        telemetry::log!(target: RAFT, TRACE, ?envelope, "message sent");
        let channel = match envelope.message {
            Message::PreVote { .. }
            | Message::PreVoteReply { .. }
            | Message::Vote { .. }
            | Message::VoteReply { .. }
            | Message::TimeoutNow => Channel::Vote,
            Message::Append { .. } => Channel::Bulk,
            Message::Accepted { .. }
            | Message::Rejected { .. }
            | Message::Acknowledged { .. }
            | Message::Heartbeat { .. }
            | Message::HeartbeatReply { .. }
            | Message::ReadIndex { .. }
            | Message::ReadIndexReply { .. } => Channel::Control,
        };
        let is_heartbeat = matches!(envelope.message, Message::Heartbeat { .. });
        let head = if is_heartbeat {
            let clocks = Clocks { time_ms: self.clock.counted_ms(), wall_ms: self.now.wall_ms };
            wire::encode_heartbeat(self.us, envelope, clocks, report)
        } else if let Some(report) = report {
            wire::encode_heartbeat_reply(self.us, envelope, report)
        } else {
            wire::encode(self.us, envelope, 0, Rules::FIRST)
        };
        Outgoing { to: envelope.to, channel, head, frames: Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::types::{Index, NodeId, Term};

    /// An order of term 1 for follower 1. The commit index also marks which order it is.
    fn order(after: u64, upto: u64, commit: u64) -> Replicate {
        Replicate {
            to: NodeId(1),
            prev: LogId { term: Term(1), index: Index(after) },
            upto: Index(upto),
            commit: Index(commit),
            read_seq: commit,
            term: Term(1),
            repeats_probe: false,
        }
    }

    fn queued(given: &[Replicate]) -> Vec<Replicate> {
        let mut orders = Vec::new();
        for order in given {
            queue(&mut orders, *order);
        }
        orders
    }

    #[test]
    fn orders_that_wait_become_one_message_for_each_follower() {
        let other = |order| Replicate { to: NodeId(2), ..order };
        let given = [order(4, 5, 1), other(order(4, 5, 1)), order(5, 9, 2), other(order(5, 9, 2))];
        let all = Replicate { prev: order(4, 5, 1).prev, ..order(5, 9, 2) };
        assert_eq!(
            queued(&given),
            [all, other(all)],
            "the merged order has the newest commit index"
        );
    }

    #[test]
    fn an_order_that_does_not_continue_the_last_one_is_not_merged() {
        let later_term = Replicate { term: Term(2), ..order(5, 9, 2) };
        for given in [
            [order(4, 5, 1), order(6, 9, 2)],
            [order(4, 5, 1), later_term],
            [order(4, 5, 1), order(5, 5, 2)],
            [order(5, 5, 1), order(5, 9, 2)],
        ] {
            assert_eq!(queued(&given), given);
        }
    }
}
