//! Tracks which writes are durable, and holds back the messages that depend on them.
//!
//! The driver writes to the disk in order, and each write has a token. This file answers two
//! questions:
//!
//! 1. *Up to which index is the log durable?* A finished sync covers the log as it was when its
//!    write began. A later write may have replaced some of these entries since, even more than
//!    once, and the sync says nothing about the new ones.
//! 2. *Which messages may be sent?* A vote or an acknowledgement promises that its sender remembers
//!    it after a crash. So it waits here until its write is durable. Of the messages of one kind
//!    that wait for the same write, each node gets only one, so a stalled disk costs no memory.

use std::mem::discriminant;

use super::message::{Envelope, IoToken, Message};
use super::types::Index;

/// One write that the disk has not confirmed.
#[derive(Clone, Copy, Debug)]
struct Write {
    token: IoToken,
    /// The lowest index that it replaces or adds. `None` for a write of term and vote only.
    first: Option<Index>,
    /// The last index of the log after this write.
    last: Index,
    /// The tick in which it began, as [`PendingWrites::tick`] counts them.
    since: u64,
}

/// The writes in progress and the messages that wait for them.
#[derive(Clone, Debug)]
pub(super) struct PendingWrites {
    issued: IoToken,
    confirmed: IoToken,
    /// The newest write of a term and vote.
    hard_state: IoToken,
    pending: Vec<Write>,
    durable: Index,
    /// The first entry whose bytes are damaged.
    damaged: Option<Index>,
    ticks: u64,
    /// The tick in which a write last extended the durable log.
    stored_at: u64,
    waiting: Vec<(IoToken, Envelope)>,
}

impl PendingWrites {
    /// A log that is durable up to `durable`.
    pub(super) fn new(durable: Index) -> Self {
        Self {
            issued: IoToken::default(),
            confirmed: IoToken::default(),
            hard_state: IoToken::default(),
            pending: Vec::new(),
            durable,
            damaged: None,
            ticks: 0,
            stored_at: 0,
            waiting: Vec::new(),
        }
    }

    /// The log is on disk and undamaged up to this index.
    pub(super) fn durable(&self) -> Index {
        self.damaged.map_or(self.durable, |first| self.durable.min(first.prev()))
    }

    /// Sets the first damaged entry, if there is one.
    pub(super) fn set_damaged(&mut self, first: Option<Index>) {
        self.damaged = first;
    }

    /// Counts one unit of time.
    pub(super) fn tick(&mut self) {
        self.ticks += 1;
    }

    /// The age in ticks of the oldest pending write, or 0 if there is none.
    pub(super) fn oldest_age(&self) -> u32 {
        let age = self.pending.first().map_or(0, |oldest| self.ticks - oldest.since);
        u32::try_from(age).unwrap_or(u32::MAX)
    }

    /// Ticks since the disk last confirmed a new entry.
    pub(super) fn ticks_since_stored(&self) -> u32 {
        u32::try_from(self.ticks - self.stored_at).unwrap_or(u32::MAX)
    }

    /// The last entry of the log after the oldest write, if a write is in progress.
    pub(super) fn oldest_last(&self) -> Option<Index> {
        self.pending.first().map(|oldest| oldest.last)
    }

    /// Are the newest term and vote on disk?
    pub(super) fn is_hard_state_durable(&self) -> bool {
        self.hard_state <= self.confirmed
    }

    /// Begins a write, with `first` and `last` as in [`Write`].
    pub(super) fn submit(
        &mut self,
        hard_state: bool,
        first: Option<Index>,
        last: Index,
    ) -> IoToken {
        self.issued = IoToken(self.issued.0 + 1);
        if hard_state {
            self.hard_state = self.issued;
        }
        if let Some(first) = first {
            self.durable = self.durable.min(first.prev());
        }
        self.pending.push(Write { token: self.issued, first, last, since: self.ticks });
        self.issued
    }

    /// Records that all writes up to `token` are durable, and adds the messages that waited for
    /// them to `out`, in their order.
    pub(super) fn confirm(&mut self, token: IoToken, out: &mut Vec<Envelope>) {
        assert!(token <= self.issued, "the disk confirms what it was given");
        let done = self.pending.partition_point(|write| write.token <= token);
        if let Some(newest) = self.pending[..done].last().copied() {
            let replaced = self.pending[done..].iter().filter_map(|write| write.first).min();
            let safe = match replaced {
                Some(first) => newest.last.min(first.prev()),
                None => newest.last,
            };
            if safe > self.durable {
                (self.durable, self.stored_at) = (safe, self.ticks);
            }
        }
        self.pending.drain(..done);
        self.confirmed = self.confirmed.max(token);
        let confirmed = self.confirmed;
        for (_, envelope) in self.waiting.extract_if(.., |(needs, _)| *needs <= confirmed) {
            release(envelope, out);
        }
    }

    /// Sends `envelope` once the state it depends on is durable: the newest term and vote and, for
    /// an acknowledgement, the entries.
    pub(super) fn send_when_durable(&mut self, mut envelope: Envelope, out: &mut Vec<Envelope>) {
        // Damaged entries are not acknowledged. The leader asks again with its next heartbeat.
        if let Message::Accepted { matched, .. } = &mut envelope.message
            && let Some(first) = self.damaged
        {
            *matched = (*matched).min(first.prev());
        }
        let entries = match envelope.message {
            Message::Accepted { matched, .. } => matched > self.durable(),
            Message::PreVote { .. }
            | Message::PreVoteReply { .. }
            | Message::Vote { .. }
            | Message::VoteReply { .. }
            | Message::Append { .. }
            | Message::Rejected { .. }
            | Message::Acknowledged { .. }
            | Message::Heartbeat { .. }
            | Message::HeartbeatReply { .. }
            | Message::ReadIndex { .. }
            | Message::ReadIndexReply { .. }
            | Message::TimeoutNow => false,
        };
        let needs = if entries { self.issued } else { self.hard_state };
        if needs <= self.confirmed {
            release(envelope, out);
        } else {
            self.hold_back(needs, envelope);
        }
    }

    /// Keeps `envelope` until the write `needs` is durable, in place of an earlier message of its kind.
    /// A message that waits for an earlier write stays, or a busy follower would never acknowledge.
    fn hold_back(&mut self, needs: IoToken, mut envelope: Envelope) {
        let kind = (needs, envelope.to, discriminant(&envelope.message));
        let is_same =
            |(needs, it): &(_, Envelope)| (*needs, it.to, discriminant(&it.message)) == kind;
        if let Some(at) = self.waiting.iter().rposition(is_same) {
            let (_, earlier) = self.waiting.remove(at);
            // The response to a stale append acknowledges less. The term is the same, because a new
            // term is a new write.
            if let Message::Accepted { matched: before, .. } = earlier.message
                && let Message::Accepted { matched, .. } = &mut envelope.message
            {
                *matched = before.max(*matched);
            }
        }
        self.waiting.push((needs, envelope));
    }

    /// Records that a snapshot up to `last` is durable, and whether the log was dropped for it.
    pub(super) fn install(&mut self, last: Index, dropped: bool) {
        if dropped {
            // The entries of the writes in progress are no longer part of the log.
            for write in &mut self.pending {
                write.first = None;
                write.last = write.last.min(last);
            }
            self.durable = last;
        }
        self.durable = self.durable.max(last);
        // The snapshot replaces the damaged entries that it covers. The driver reports any later
        // ones next.
        self.damaged = self.damaged.filter(|first| *first > last);
    }
}

/// Adds `envelope` to `out`. An acknowledgement replaces the one before it to the same leader,
/// because it covers the same entries and more.
fn release(envelope: Envelope, out: &mut Vec<Envelope>) {
    if let Message::Accepted { matched, .. } = envelope.message
        && let Some(last) = out.last_mut()
        && let Message::Accepted { matched: earlier, .. } = last.message
        && (last.to, last.term) == (envelope.to, envelope.term)
        && earlier <= matched
    {
        *last = envelope;
    } else {
        out.push(envelope);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{NodeId, Term};

    /// Scenario 119: index 5 is written, replaced and replaced again while the
    /// first sync still runs.
    #[test]
    fn an_old_answer_does_not_vouch_for_replaced_entries() {
        let mut writes = PendingWrites::new(Index(4));
        let mut out = Vec::new();
        let first = writes.submit(false, Some(Index(5)), Index(7));
        let second = writes.submit(false, Some(Index(6)), Index(6));
        let third = writes.submit(false, Some(Index(7)), Index(8));
        writes.confirm(first, &mut out);
        assert_eq!(writes.durable(), Index(5), "6 and 7 are being replaced");
        writes.confirm(second, &mut out);
        assert_eq!(writes.durable(), Index(6), "7 is being added");
        writes.confirm(third, &mut out);
        assert_eq!(writes.durable(), Index(8));
        writes.submit(false, Some(Index(3)), Index(3));
        assert_eq!(writes.durable(), Index(2), "what is replaced is not durable at once");
    }

    /// A vote is being written when a snapshot takes the place of a longer log that contradicts it:
    /// when the disk has the vote, that says nothing about places behind the snapshot.
    #[test]
    fn a_write_under_way_vouches_for_nothing_behind_a_snapshot() {
        let mut writes = PendingWrites::new(Index(7));
        let vote = writes.submit(true, None, Index(7));
        writes.install(Index(5), true);
        writes.confirm(vote, &mut Vec::new());
        assert_eq!(writes.durable(), Index(5), "the log ends there");
    }

    #[test]
    fn a_reply_replaces_only_one_that_waits_for_the_same_write() {
        let accepted = |matched, read_seq| {
            let message = Message::Accepted { matched: Index(matched), read_seq };
            Envelope { from: NodeId(2), to: NodeId(1), term: Term(1), message }
        };
        let (mut writes, mut out) = (PendingWrites::new(Index(4)), Vec::new());
        let first = writes.submit(false, Some(Index(5)), Index(5));
        writes.send_when_durable(accepted(5, 1), &mut out);
        let second = writes.submit(false, Some(Index(6)), Index(7));
        for (matched, read_seq) in [(7, 2), (7, 3), (6, 4)] {
            writes.send_when_durable(accepted(matched, read_seq), &mut out);
        }
        assert_eq!(writes.waiting.len(), 2);
        writes.confirm(first, &mut out);
        assert_eq!(std::mem::take(&mut out), [accepted(5, 1)]);
        writes.confirm(second, &mut out);
        assert_eq!(out, [accepted(7, 4)]);
    }

    #[test]
    fn a_snapshot_replaces_the_damage_that_it_covers() {
        for (last, durable) in [(3, 4), (4, 4), (5, 9), (6, 9)] {
            let mut writes = PendingWrites::new(Index(9));
            writes.set_damaged(Some(Index(5)));
            writes.install(Index(last), false);
            assert_eq!(writes.durable(), Index(durable), "up to {last}");
        }
    }
}
