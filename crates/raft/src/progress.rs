//! What a leader knows about the log of one follower.
//!
//! * *Probe*: the leader does not know where the logs agree. It sends one append with entries, and
//!   then only empty ones until it has a response. On a narrow link, copies would queue up faster than
//!   they arrive.
//! * *Replicate*: the match point is known. The leader pipelines appends, up to the window size.
//! * *Snapshot*: the entries that the follower needs are compacted. A snapshot is in progress.

use std::collections::VecDeque;

use super::types::Index;

/// How entries are sent to a follower.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicationState {
    /// The leader sends one append at a time.
    Probe {
        /// An append is in flight, so the leader waits for the response.
        sent: bool,
        /// The entries of that append, unless it has none or they were lost.
        entries: Option<ProbeEntries>,
    },
    /// The leader pipelines appends.
    Replicate {
        /// The last index of each append in flight, oldest first.
        inflight: VecDeque<Index>,
    },
    /// A snapshot is being sent.
    Snapshot {
        /// The snapshot ends at this index or later.
        pending: Index,
    },
}

/// The entries of a probe in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProbeEntries {
    last: Index,
    /// The probe was repeated without them.
    pub(super) is_repeated: bool,
}

/// What a leader knows about one follower or learner.
///
/// Invariants: `matched < next`; `matched` never shrinks while the leader leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Progress {
    /// Up to this index the follower has the leader's log, durably.
    pub matched: Index,
    /// The index of the next entry to send.
    pub next: Index,
    /// How entries are sent.
    pub flow: ReplicationState,
    /// Ticks since the follower's last message.
    pub silent_ticks: u32,
    /// Ticks since `matched` last grew.
    pub(super) ticks_since_stored: u32,
    /// Whether it has responded in this term. A new leader counts silent ticks from its election, so
    /// a dead follower seems as recent as a live one.
    pub(super) has_responded: bool,
    /// The newest read round that it has confirmed.
    pub(super) read_seq: u64,
    /// The newest commit index sent to the follower, capped at the entries that it has.
    pub(super) sent_commit: Index,
    /// The newest heartbeat only announced a commit, when the follower had all entries.
    pub(super) was_current: bool,
    /// The commits that were announced to it since the last tick.
    pub(super) announcements: u32,
    /// See [`crate::Raft::set_distance`].
    pub(super) distance: u64,
    /// See [`crate::Raft::set_fit`].
    pub(super) is_fit: bool,
}

impl Progress {
    /// A follower of which nothing is known. `next` is the first entry to try.
    pub(super) fn new(next: Index) -> Self {
        Self {
            matched: Index(0),
            next,
            flow: ReplicationState::Probe { sent: false, entries: None },
            silent_ticks: 0,
            ticks_since_stored: 0,
            has_responded: false,
            read_seq: 0,
            sent_commit: Index(0),
            was_current: false,
            announcements: 0,
            distance: 0,
            is_fit: true,
        }
    }

    /// Orders the targets of a transfer: a fit one, then the longest log, then the nearest. A new leader knows
    /// no logs yet, and prefers the voters that took part in its election.
    #[must_use]
    pub fn rank(&self) -> impl Ord + use<> {
        (self.is_fit, self.matched, self.has_responded, std::cmp::Reverse(self.distance))
    }

    /// Whether the follower was sent this commit index, capped at its match index.
    pub(super) fn knows_commit(&self, commit: Index) -> bool {
        self.sent_commit >= commit.min(self.matched)
    }

    /// Must the leader wait before it sends more?
    pub(super) fn is_paused(&self, max_inflight: usize) -> bool {
        match &self.flow {
            ReplicationState::Probe { sent, .. } => *sent,
            ReplicationState::Replicate { inflight } => inflight.len() >= max_inflight,
            ReplicationState::Snapshot { .. } => true,
        }
    }

    /// Records that an append up to `upto` was sent.
    pub(super) fn sent(&mut self, upto: Index) {
        match &mut self.flow {
            ReplicationState::Probe { sent, entries } => {
                *sent = true;
                let probed = ProbeEntries { last: upto, is_repeated: false };
                *entries = (upto >= self.next).then_some(probed);
            }
            ReplicationState::Replicate { inflight } => {
                if upto >= self.next {
                    inflight.push_back(upto);
                    self.next = upto.next();
                }
            }
            ReplicationState::Snapshot { .. } => {
                unreachable!("no appends while a snapshot is on its way")
            }
        }
    }

    /// The part of an acknowledgement that counts. If the probe was lost, a response to its repetition
    /// may cover entries that the follower has never compared with this leader's. They can differ if a
    /// rolled-back cluster has reused a term, so the entries are sent once more.
    pub(super) fn verified_part(&self, matched: Index) -> Index {
        let is_unverified =
            self.probe_entries().is_some_and(|it| it.is_repeated && matched > it.last);
        if is_unverified { self.next.prev() } else { matched }
    }

    pub(super) fn probe_entries(&self) -> Option<ProbeEntries> {
        if let ReplicationState::Probe { entries, .. } = self.flow { entries } else { None }
    }

    /// Records that the follower has the log up to `matched`. The leader's log begins after `base`.
    pub(super) fn accepted(&mut self, matched: Index, base: Index) {
        if matched > self.matched {
            self.ticks_since_stored = 0;
        }
        self.matched = self.matched.max(matched);
        let caught = self.matched;
        let is_probe_answer = matched.next() >= self.next;
        let answers_empty_probe = matched.next() == self.next;
        self.next = self.next.max(caught.next());
        match &mut self.flow {
            // A stale response does not complete the probe.
            ReplicationState::Probe { entries, .. } => {
                // If it answers the repetition, the entries of the probe were probably lost.
                entries.take_if(|it| it.is_repeated && answers_empty_probe);
                if is_probe_answer {
                    self.replicate();
                }
            }
            ReplicationState::Replicate { inflight } => {
                while inflight.front().is_some_and(|&upto| upto <= caught) {
                    inflight.pop_front();
                }
            }
            ReplicationState::Snapshot { .. } => {
                if caught >= base {
                    self.replicate();
                }
            }
        }
    }

    /// Starts pipelining the entries after `matched`, or after those of the probe, of which a
    /// response may cover only a part.
    fn replicate(&mut self) {
        let probed = self.probe_entries().map(|it| it.last).filter(|last| *last > self.matched);
        self.next = probed.unwrap_or(self.matched).next();
        self.flow = ReplicationState::Replicate { inflight: VecDeque::from_iter(probed) };
    }

    /// Starts probing for the match point at `next`.
    pub(super) fn probe(&mut self, next: Index) {
        self.next = next.max(self.matched.next());
        self.flow = ReplicationState::Probe { sent: false, entries: None };
    }

    /// Sends nothing more until the follower's next heartbeat response, and probes then.
    pub(super) fn pause(&mut self) {
        self.flow = ReplicationState::Probe { sent: true, entries: None };
    }

    /// Whether this rejection of the append after `prev` is current. A stale one would undo
    /// progress. `hint`, the last entry that the logs may share, exposes some stale rejections: it
    /// is below the match index only if the follower sent it earlier.
    pub(super) fn is_fresh_refusal(&self, prev: Index, hint: Index) -> bool {
        if prev <= self.matched || hint < self.matched {
            return false;
        }
        match self.flow {
            ReplicationState::Probe { sent, .. } => sent && prev.next() == self.next,
            ReplicationState::Replicate { .. } => prev < self.next,
            ReplicationState::Snapshot { .. } => false,
        }
    }
}
