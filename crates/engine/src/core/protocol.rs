//! Passes inputs and packets to Raft, and carries out or stages what it decides.

use bytes::Bytes;

use super::Core;
use crate::messages::Actions;
use raft::message::{Append, AppendSource, Effects, Input, Message};
use raft::types::{EntryKind, Index, LogId};
use store::StoreError;
use store::log::frame::Verified;
use telemetry::logs::target::RAFT;

/// What the log needs for the entries that an input may append. Raft sees only their sizes.
#[derive(Clone, Copy, Debug)]
pub(super) enum AppendContent<'a> {
    None,
    /// The frames in a peer's packet.
    Received(&'a Verified<'a>),
    /// The kind and the payloads of proposed entries.
    Proposed(EntryKind, &'a [Bytes]),
    /// Who has requested a membership change.
    Author(&'a str),
}

impl<W> Core<W> {
    /// Passes an input without content to the protocol.
    pub(super) fn step_raft(
        &mut self,
        input: Input,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        self.step_raft_with(input, AppendContent::None, actions)
    }

    pub(super) fn step_raft_with(
        &mut self,
        input: Input,
        content: AppendContent<'_>,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        let mut effects = self.effects.take().unwrap_or_default();
        let is_tick = matches!(input, Input::Tick);
        self.raft.step(input, &mut effects);
        // A node that forgets its vote could vote twice in one term. So term and vote come first
        // in the batch, and the protocol keeps back what depends on them until they are durable.
        if let Some(lost) = effects.amnesia.take() {
            self.note_disk_rollback(lost);
        }
        if let Some(state) = effects.hard_state.take() {
            telemetry::log!(target: RAFT, TRACE, ?state, "term or vote changed");
            self.log.stage_hard_state(state);
        }
        for append in effects.appends.drain(..) {
            if append.source == AppendSource::Received {
                self.release_unwritten(append.first, actions);
            }
            self.stage(append, content)?;
        }
        if let Some(io) = effects.io.take() {
            self.io = io;
        }
        self.take_orders(&mut effects);
        for envelope in effects.messages.drain(..) {
            if let Message::Heartbeat { read_seq, .. } = envelope.message {
                if !self.may_send_to(envelope.to) {
                    continue;
                }
                let round_trips = self.round_trips.entry(envelope.to).or_default();
                round_trips.sent((envelope.term, read_seq), self.now.mono_us);
            }
            let report = self.report_for(&envelope, is_tick);
            actions.packets.push(self.outgoing(&envelope, report.as_ref()));
        }
        for to in effects.snapshots.drain(..) {
            self.send_snapshot(to, actions)?;
        }
        if let Some(commit) = effects.commit.take() {
            assert!(commit >= self.commit, "the commit index never goes back");
            telemetry::log!(target: RAFT, TRACE, index = commit.0, "commit index advanced");
            self.commit = commit;
        }
        for (token, outcome) in effects.reads.drain(..) {
            self.read_decided(token, outcome, actions);
        }
        self.effects = Some(effects);
        Ok(())
    }

    /// The effects that [`Self::step_raft_with`] leaves to its caller.
    pub(super) fn effects(&mut self) -> &mut Effects {
        self.effects.get_or_insert_default()
    }

    /// Stages the entries of one append for the next write.
    fn stage(&mut self, append: Append, content: AppendContent<'_>) -> Result<(), StoreError> {
        let first = LogId { term: append.term, index: append.first };
        let now_us = self.now.mono_us;
        match append.source {
            AppendSource::Noop => {
                // The last entry may have been corrupt when this node started.
                if let Some(last) = self.reader.entry(append.first.prev()) {
                    self.clock.note_last_entry((last.id.term, last.time_ms));
                }
                self.clock.lead(append.term, now_us, self.now.wall_ms);
                self.locate_self();
                let (kind, payload) = self.first_entry_of_term();
                self.log.stage_own(first, kind, &payload, self.clock.stamp(now_us));
            }
            AppendSource::Evidence => {
                self.log.stage_own(first, EntryKind::Noop, &[], self.clock.stamp(now_us));
            }
            AppendSource::Config => {
                // Raft also appends a configuration by itself, to complete a joint change.
                let author = if let AppendContent::Author(author) = content { author } else { "" };
                let config = self.config_payload(append.first, author);
                self.log.stage_own(first, EntryKind::Config, &config, self.clock.stamp(now_us));
            }
            AppendSource::Proposed => {
                let AppendContent::Proposed(kind, payloads) = content else {
                    unreachable!("Raft appends a proposal in the step that receives it")
                };
                let time_ms = self.clock.stamp(now_us);
                for (index, payload) in (append.first.0..=append.last.0).zip(payloads) {
                    let id = LogId { term: append.term, index: Index(index) };
                    self.log.stage_own(id, kind, payload, time_ms);
                }
            }
            AppendSource::Received => {
                let AppendContent::Received(frames) = content else {
                    unreachable!("Raft appends a peer's entries in the step that receives them")
                };
                self.log.stage_frames(append.first, frames)?;
                if let Some(last) = frames.frames().last() {
                    self.clock.note_last_entry((last.id.term, last.time_ms));
                }
            }
        }
        Ok(())
    }

    /// Raft does not care what a new leader's first entry contains. So it begins the next rules if
    /// there are any, and otherwise names this process by its random seed: see `replaced.rs`.
    fn first_entry_of_term(&self) -> (EntryKind, Vec<u8>) {
        if let Some(rules) = self.next_rules() {
            return (EntryKind::Rules, self.rules_payload(rules));
        }
        if self.rules_after(self.raft.last().index) < state::rules::TERM_STARTS {
            return (EntryKind::Noop, Vec::new());
        }
        (EntryKind::Noop, self.raft.config().seed.to_le_bytes().to_vec())
    }

    /// Handles a packet of a peer.
    pub(super) fn receive(
        &mut self,
        packet: wire::Packet,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        self.silence.heard(packet.from, self.ticks);
        if !self.accepts_sender(&packet, actions) {
            return Ok(());
        }
        self.note_rules(&packet, actions);
        if packet.rules < self.floor() {
            return Ok(());
        }
        self.note_process(&packet, actions)?;
        let wire::Packet { from, content, clocks, report, frames, .. } = packet;
        let mut envelope = match content {
            wire::Content::Protocol(envelope) => envelope,
            wire::Content::Maintenance(message) => {
                return self.receive_maintenance(from, message, frames, actions);
            }
        };
        // A leader keeps its own clock until Raft has made it step down.
        if let Some(clocks) = clocks
            && envelope.term >= self.raft.term()
            && !self.raft.is_leader()
        {
            self.clock.hear(envelope.term, clocks.time_ms);
            self.clock.note_leader(envelope.term);
            self.leader_ahead_ms = clocks.wall_ms.cast_signed() - self.now.wall_ms.cast_signed();
        }
        if let Message::HeartbeatReply { read_seq } = envelope.message
            && let Some(round_trips) = self.round_trips.get_mut(&envelope.from)
            && let Some((took, distance)) =
                round_trips.replied((envelope.term, read_seq), self.now.mono_us)
        {
            self.raft.set_distance(envelope.from, distance);
            self.note_round_trip(envelope.from, took);
            actions.measured.round_trips_us.push((envelope.from, took));
        }
        if let Some(report) = report {
            self.receive_report(&envelope, *report, actions)?;
        }
        // An append with corrupt frames is dropped here, before it reaches the log.
        let Ok(frames) = Verified::new(&frames) else { return Ok(()) };
        let term = envelope.term;
        if let Message::Append { prev, entries, .. } = &mut envelope.message {
            match crate::open::describe(*prev, &frames) {
                Some(run) => *entries = run,
                None => return Ok(()),
            }
            // A displaced node must not exit, because its entries would be gone with it.
            if let Some((first, last)) = self.conflicting_entries(term, *prev, entries, &frames) {
                if self.is_displaced() {
                    return Ok(());
                }
                self.end_replaced(first, last, actions);
                return Ok(());
            }
        }
        if self.drops_while_displaced(&envelope.message) {
            return Ok(());
        }
        telemetry::log!(target: RAFT, TRACE, ?envelope, "message received");
        self.step_raft_with(Input::Receive(envelope), AppendContent::Received(&frames), actions)
    }
}
