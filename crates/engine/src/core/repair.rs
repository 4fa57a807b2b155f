//! Detects and repairs local corruption.
//!
//! * *Corrupt log entries*: the node still knows their indexes and terms, and requests their frames
//!   from one peer after the other. The chain of checksums verifies the frames, so any peer will
//!   do. Until then the protocol knows about the corruption: the node acknowledges and applies
//!   nothing from the first corrupt entry on, and does not lead.
//! * *A lost database*: the file is moved away, and the state is rebuilt. If the log reaches back
//!   to the first entry, it is rebuilt from there, and otherwise from a snapshot of the leader.
//!   Meanwhile the node appends and votes, because its log is intact, but it answers no reads.
//! * *A different state*: at regular indexes all nodes send each other the digest of their state. A
//!   node that finds a majority with one other digest quarantines its database.
//!
//! A single node has no peer to ask, so there a store error ends the process.
//!
//! A node that applies entries more slowly than the cluster commits them is not corrupt, but its
//! clients wait. So that is an alarm too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::Core;
use super::full_disk::Work;
use crate::messages::Channel;
use crate::messages::{APPLY_LAG_MAX, Actions, Outgoing};
use api::findings::Alarm;
use raft::message::{Input, NodeHealth};
use raft::types::{EntryKind, Index, NodeId};
use store::log::frame;
use store::{StoreError, unless_full};
use wire::Maintenance;

/// Ticks between two requests for frames.
const ASK_TICKS: u64 = 10;
/// Failed requests per peer after which the peers are assumed to have truncated the entries.
const ASK_ROUNDS: usize = 3;
/// Ticks between two requests for a whole database.
const ASK_STATE_TICKS: u64 = 80;
/// How many digests are remembered. A peer may be that many digests behind or ahead.
const DIGESTS_MAX: usize = 16;

/// Tolerated wall-clock skew between two nodes, including the latency of heartbeats.
const CLOCK_DIFFERENCE_MAX_MS: u64 = 5000;

/// Known corruption and the progress of its repair.
#[derive(Debug, Default)]
pub(super) struct Health {
    /// The database ends before the first readable entry of the log, so only a snapshot helps.
    pub(super) stateless: bool,
    /// The database is being rebuilt. Readers wait until it has applied this entry.
    pub(super) rebuild_to: Option<Index>,
    /// Why the database must be quarantined, while there is no disk space for its replacement.
    pub(super) condemned: Option<String>,
    /// The health last reported to Raft.
    reported: NodeHealth,
    /// Frames from a peer that wait until the log can be written.
    frames: Option<Bytes>,
    /// The last scrub found corruption.
    pub(super) disk_damage: bool,
    /// The generation of the database that the scrubber reads. Findings in another one are ignored.
    pub(super) scrubbed: u64,
    /// Entries that are corrupt on the disk and intact in memory. They are written again.
    pub(super) rewrite: BTreeSet<Index>,
    /// From this tick on, the database must be rewritten as soon as no defragmentation is running.
    pub(super) rewrite_db_at: Option<u64>,
    /// The tick of the last request for frames.
    asked_at: u64,
    /// Counts the requests, so that each one goes to another peer.
    next_peer: usize,
    asked_for_state_at: u64,
    /// Requests for frames since the last useful answer.
    fruitless_requests: usize,
    /// Digests by entry and node.
    digests: BTreeMap<Index, BTreeMap<NodeId, u128>>,
    /// The index at which digests differ without a quorum for either.
    disputed: Option<Index>,
    /// A committed entry, and a time in microseconds at which it was still unapplied.
    unapplied: Option<(Index, u64)>,
}

impl Health {
    pub(super) fn new(stateless: bool, rebuild_to: Option<Index>) -> Self {
        Self { stateless, rebuild_to, ..Self::default() }
    }

    /// Records that a snapshot has replaced the database.
    pub(super) fn database_installed(&mut self) {
        self.stateless = false;
        if self.condemned.take().is_some() {
            self.digests.clear(); // they would condemn the new database too
        }
    }
}

/// The reason for quarantining a database, as an error.
pub(super) fn bad_database(what: &'static str, why: String) -> StoreError {
    StoreError::Corrupt { file: "the database".into(), what, offset: 0, why }
}

/// How the state of this node compares with the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DigestComparison {
    Same,
    Disputed,
    Diverged,
}

impl<W> Core<W> {
    /// The alarms that the core currently raises.
    pub fn alarms(&self) -> Vec<Alarm> {
        let alarms = [
            (Alarm::LogDamaged, self.log.damaged().is_some()),
            (Alarm::LogLost, self.raft.is_amnesiac()),
            (Alarm::DatabaseDamaged, self.db.is_suspect()),
            (Alarm::DatabaseRebuilding, self.health.rebuild_to.is_some()),
            (Alarm::DiskDamage, self.health.disk_damage),
            (Alarm::DigestMismatch, self.health.disputed.is_some()),
            (Alarm::EntriesReplaced, !self.replaced().is_empty()),
            (Alarm::FilesDisplaced, self.is_displaced()),
            (Alarm::NotAMember, !self.is_member() && !self.replays_older_members()),
            (Alarm::ForeignMember, self.has_foreign_member() && !self.replays_older_members()),
            (Alarm::PeerSilent, self.silence.is_alarm()),
            (Alarm::SnapshotRefused, self.transfers.is_alarm()),
            (Alarm::LearnerStalled, self.learners.is_alarm()),
            (Alarm::ApplyLag, self.apply_lag() >= APPLY_LAG_MAX),
            (Alarm::ClockDiffers, self.clock_differs()),
        ];
        alarms.into_iter().filter(|(_, raised)| *raised).map(|(alarm, _)| alarm).collect()
    }

    /// Do this node and its leader disagree about the wall-clock time?
    fn clock_differs(&self) -> bool {
        !self.raft.is_leader() && self.leader_ahead_ms.unsigned_abs() > CLOCK_DIFFERENCE_MAX_MS
    }

    /// A lower bound on how long the oldest unapplied committed entry has been waiting.
    pub fn apply_lag(&self) -> Duration {
        let waits = self.health.unapplied.filter(|(index, _)| *index > self.applied);
        let since_us = waits.map_or(self.now.mono_us, |(_, since_us)| since_us);
        Duration::from_micros(self.now.mono_us.saturating_sub(since_us))
    }

    /// How many upcoming ticks would be no-ops if no other event arrives. Other tick-driven work,
    /// such as periodic checkpoints and key expiry, tolerates that delay. Returns 0 while any work
    /// is in progress or anything is corrupt.
    pub fn quiet_ticks(&self) -> u32 {
        let is_busy = self.syncing
            || self.checkpoints.is_running()
            || self.defrag.is_some()
            || self.arrived.is_some()
            || self.waits_for_space()
            || self.is_disk_full()
            || self.wants_to_hand_over()
            || self.can_apply()
            || self.page_reads.running() > 0
            || self.next_rules().is_some();
        // Clock skew and stalled learners need no repair work.
        let is_ill = self.health.stateless
            || self.health.rewrite_db_at.is_some()
            || self
                .alarms()
                .iter()
                .any(|it| ![Alarm::ClockDiffers, Alarm::LearnerStalled].contains(it));
        if is_busy || is_ill { 0 } else { self.raft.quiet_ticks().min(self.ticks_to_read()) }
    }

    /// Repairs what can be repaired now, and reports to the protocol what is still missing. Runs at
    /// the start and the end of every step.
    pub(super) fn repair(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        self.quarantine_condemned(actions)?;
        self.rewrite_damaged_entries(actions)?;
        self.repair_from_frames(actions)?;
        if self.health.stateless && !self.lacks_entries() {
            self.health.stateless = false; // a peer did have the frames
        }
        if self.amnesia_noted && !self.raft.is_amnesiac() {
            unless_full(self.log.end_amnesia())?;
            self.amnesia_noted = false;
        }
        if self
            .health
            .rebuild_to
            .is_some_and(|goal| self.has_usable_database() && self.applied >= goal)
        {
            self.health.rebuild_to = None;
            self.db.published().withhold(false);
        }
        self.report_health(actions)
    }

    /// Whether entries can be applied to the database.
    pub(super) fn has_usable_database(&self) -> bool {
        !self.health.stateless && self.health.condemned.is_none()
    }

    /// Whether copies of entries can be appended to the log now.
    pub(super) fn may_repair_log(&self) -> bool {
        !self.syncing && !self.log.has_staged() && self.may_try(Work::Repair)
    }

    /// Repairs the log with the frames that a peer has sent.
    fn repair_from_frames(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        let Some(frames) = self.health.frames.clone() else { return Ok(()) };
        if !self.may_repair_log() {
            return Ok(());
        }
        let repaired = self.log.repair(&frames);
        let Some(repaired) = self.attempted(Work::Repair, repaired)? else { return Ok(()) };
        self.health.frames = None;
        actions.measured.repaired += repaired;
        if repaired > 0 {
            self.health.asked_at = 0; // this peer may have more of the frames
            self.health.fruitless_requests = 0;
            self.report_repaired_configs(&frames, actions)?;
        }
        Ok(())
    }

    /// Reports repaired configurations to the protocol. When this node started, the protocol read
    /// the configurations in the log, except those in corrupt entries. It must know them before
    /// this node may lead again.
    fn report_repaired_configs(
        &mut self,
        frames: &Bytes,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        for entry in frame::Frames::new(frames).flatten() {
            let index = entry.id.index;
            let is_held = self.reader.term_at(index) == Some(entry.id.term);
            if entry.kind == EntryKind::Config
                && index > self.raft.applied()
                && is_held
                && let Ok(membership) = wire::decode_membership(entry.payload)
            {
                self.step_raft(Input::ConfigRepaired { index, membership }, actions)?;
            }
        }
        Ok(())
    }

    /// Whether the next entry to apply is truncated or corrupt.
    fn lacks_entries(&self) -> bool {
        let next = self.db.state().applied.index.next();
        self.log.first() > next || self.damaged_ahead() == Some(next)
    }

    /// The first entry that is not applied yet and cannot be read.
    pub(super) fn damaged_ahead(&self) -> Option<Index> {
        self.log.damaged_from(self.applied.next()).map(|(first, _)| first)
    }

    /// Reports a change of this node's health to the protocol.
    pub(super) fn report_health(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        let health = self.node_health();
        if health == self.health.reported {
            return Ok(());
        }
        self.health.reported = health;
        self.step_raft(Input::NodeHealth(health), actions)
    }

    /// Whether this node has lost its database, and its log is empty after a snapshot. As a
    /// leader it would have nothing to pass on, and no time from which to continue the clock.
    pub(super) fn has_no_data(&self) -> bool {
        self.health.stateless && self.raft.last().index < self.log.first()
    }

    /// Begins the repairs that are due, and requests missing data from the peers. Runs at every
    /// tick.
    pub(super) fn check_health(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        if self.health.unapplied.is_none_or(|(index, _)| index <= self.applied) {
            let commit = self.raft.commit();
            let is_behind = commit > self.applied;
            self.health.unapplied = is_behind.then_some((commit, self.now.mono_us));
        }
        // A single node cannot get its database from a peer, so it continues with what it has.
        if self.db.is_suspect() && !self.others().is_empty() {
            let why = bad_database("page", "a read detected corruption".into());
            self.rebuild_database(why, actions)?;
        }
        if self.health.rewrite_db_at.is_some_and(|at| self.ticks >= at) && self.defrag.is_none() {
            self.health.rewrite_db_at = None;
            self.begin_defrag(None, actions);
        }
        self.request_repairs(actions);
        Ok(())
    }

    /// Requests missing frames or a whole database, if enough time has passed since the last
    /// request.
    fn request_repairs(&mut self, actions: &mut Actions<W>) {
        let since = self.ticks - self.health.asked_at.min(self.ticks);
        if let Some((first, last)) = self.log.damaged()
            && !self.is_waiting(Work::Repair)
        {
            let others = self.others();
            if since >= ASK_TICKS && !others.is_empty() {
                self.health.asked_at = self.ticks;
                self.health.next_peer += 1;
                self.health.fruitless_requests += 1;
                let to = others[self.health.next_peer % others.len()];
                actions.packets.push(self.maintenance_packet(
                    to,
                    Maintenance::Fetch { first, last },
                    Vec::new(),
                ));
            }
        }
        // If no peer has the next entry any more, all of them have applied and truncated it, so a
        // snapshot contains it. `self.commit` stops before corrupt entries, so the commit index of
        // the protocol is used here.
        let is_stuck = self.applied < self.raft.commit() && self.lacks_entries();
        if is_stuck && self.health.fruitless_requests >= ASK_ROUNDS * self.others().len() {
            self.health.stateless = true;
        }
        let since = self.ticks - self.health.asked_for_state_at;
        if self.health.stateless
            && since >= ASK_STATE_TICKS
            && let Some(leader) = self.raft.leader().filter(|leader| *leader != self.us.node)
        {
            self.health.asked_for_state_at = self.ticks;
            actions.packets.push(self.maintenance_packet(
                leader,
                Maintenance::NeedState,
                Vec::new(),
            ));
        }
    }

    /// Handles a peer message that is not part of Raft: repairs, digests, pings and upgrade notices.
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
            Maintenance::NotAMember | Maintenance::Here => Ok(()),
            Maintenance::Finalize => {
                self.lift_hold();
                Ok(())
            }
            Maintenance::Ping { sent_us } => {
                self.receive_ping(from, sent_us, actions);
                Ok(())
            }
            Maintenance::Pong { sent_us, sync_us } => {
                self.receive_pong(from, sent_us, sync_us);
                Ok(())
            }
            Maintenance::Outdated { rules } => self.adopt_rules(rules),
            Maintenance::Replaced { first, last } => self.note_replaced(from, (first, last)),
            Maintenance::Fetch { first, last } => {
                let found = self.reader.frames(first, last, self.options.batch_bytes);
                if let Some((frames, _)) = found {
                    actions.packets.push(self.maintenance_packet(
                        from,
                        Maintenance::Frames,
                        frames,
                    ));
                }
                Ok(())
            }
            Maintenance::Frames => {
                if self.log.damaged().is_some() {
                    self.health.frames = Some(frames);
                }
                Ok(())
            }
            Maintenance::Digest { index, digest } => {
                self.note_digest(index, from, digest);
                self.compare_digests(index, actions)
            }
            Maintenance::NeedState => {
                // The last checkpoint may be older than the start of the peer's log.
                if self.db.durable().index < self.applied {
                    self.checkpoints.request();
                }
                if self.raft.is_leader() && self.transfers.begin(from) {
                    return self.send_snapshot(from, actions);
                }
                Ok(())
            }
        }
    }

    /// All members except this node.
    pub(super) fn others(&self) -> Vec<NodeId> {
        let mut members = self.raft.membership().members();
        members.retain(|id| *id != self.us.node);
        members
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

    /// Moves the database away and begins to rebuild it, because it is corrupt or differs from that
    /// of a majority.
    ///
    /// # Errors
    /// `why` if there is no peer to rebuild it from; `Io`.
    pub(super) fn rebuild_database(
        &mut self,
        why: StoreError,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        if self.others().is_empty() {
            return Err(why);
        }
        let goal = self.health.rebuild_to.unwrap_or_default().max(self.applied);
        self.health.rebuild_to = Some(goal);
        self.db.published().withhold(true);
        self.health.condemned.get_or_insert_with(|| why.to_string());
        self.quarantine_condemned(actions)?;
        self.report_health(actions)
    }

    /// Replaces a condemned database with an empty one, unless a snapshot is about to replace it.
    fn quarantine_condemned(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        if self.health.condemned.is_none() || self.is_installing || !self.may_try(Work::Quarantine)
        {
            return Ok(());
        }
        let moved = self.db.quarantine();
        let Some(kept_in) = self.attempted(Work::Quarantine, moved)? else { return Ok(()) };
        let why = self.health.condemned.take().unwrap_or_default();
        actions.measured.lost_databases.push(format!("{why}; it is kept in {}", kept_in.display()));
        self.health.stateless = self.log.first() > self.db.state().applied.index.next();
        if !self.health.stateless {
            self.applied = self.db.state().applied.index;
        }
        (self.health.asked_at, self.health.asked_for_state_at) = (0, 0);
        self.health.digests.clear();
        Ok(())
    }

    /// The next index at which digests are compared, see [`super::CoreOptions::digest_entries`]. No
    /// batch of entries may go beyond it.
    pub(super) fn next_digest_index(&self) -> Index {
        let every = self.options.digest_entries;
        Index((self.applied.0 / every + 1).saturating_mul(every))
    }

    /// Sends the digest of this node's state to all members if they compare digests at this index.
    pub(super) fn send_digest(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        let index = self.applied;
        if !index.0.is_multiple_of(self.options.digest_entries) {
            return Ok(());
        }
        let digest = state::fingerprint(self.db.state());
        for to in self.others() {
            actions.packets.push(self.maintenance_packet(
                to,
                Maintenance::Digest { index, digest },
                Vec::new(),
            ));
        }
        self.note_digest(index, self.us.node, digest);
        self.compare_digests(index, actions)
    }

    fn note_digest(&mut self, index: Index, node: NodeId, digest: u128) {
        if !index.0.is_multiple_of(self.options.digest_entries) {
            return;
        }
        let digests = &mut self.health.digests;
        digests.entry(index).or_default().insert(node, digest);
        while digests.len() > DIGESTS_MAX {
            digests.pop_first();
        }
    }

    fn compare_digests(
        &mut self,
        index: Index,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        let Some(all) = self.health.digests.get(&index) else { return Ok(()) };
        match compare(all, self.us.node, &self.raft.membership().voters) {
            DigestComparison::Same => {
                if self.health.disputed.is_some_and(|older| older < index) {
                    self.health.disputed = None;
                }
                Ok(())
            }
            DigestComparison::Disputed => {
                self.health.disputed = Some(index);
                actions.measured.digest_mismatches += 1;
                Ok(())
            }
            DigestComparison::Diverged => {
                actions.measured.digest_mismatches += 1;
                let why =
                    format!("this node's state differs from the majority's after entry {index}");
                self.rebuild_database(bad_database("state", why), actions)
            }
        }
    }
}

/// Compares this node's digest with those of others. Only voters count for the majority, but a
/// learner also learns that its state is wrong.
fn compare(all: &BTreeMap<NodeId, u128>, us: NodeId, voters: &[NodeId]) -> DigestComparison {
    let Some(own) = all.get(&us) else { return DigestComparison::Same };
    let quorum = voters.len() / 2 + 1;
    let mut against: BTreeMap<u128, usize> = BTreeMap::new();
    for (node, digest) in all {
        if digest != own {
            *against.entry(*digest).or_default() += usize::from(voters.contains(node));
        }
    }
    if against.values().any(|count| *count >= quorum) {
        DigestComparison::Diverged
    } else if against.is_empty() {
        DigestComparison::Same
    } else {
        DigestComparison::Disputed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_against_it_makes_a_node_give_up() {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        let digests = |all: &[(u64, u128)]| {
            all.iter().map(|(id, digest)| (NodeId(*id), *digest)).collect::<BTreeMap<_, _>>()
        };
        for (all, voters, want, why) in [
            (&[(2, 9), (3, 9)][..], &[1, 2, 3][..], DigestComparison::Same, "we are not there yet"),
            (&[(1, 7), (2, 7)], &[1, 2, 3], DigestComparison::Same, "equal"),
            (&[(1, 7), (2, 9)], &[1, 2, 3], DigestComparison::Disputed, "one against one"),
            (&[(1, 7), (2, 9), (3, 9)], &[1, 2, 3], DigestComparison::Diverged, "two of three"),
            (&[(1, 7), (2, 9), (3, 8)], &[1, 2, 3], DigestComparison::Disputed, "no two agree"),
            (
                &[(1, 7), (2, 7), (3, 8)],
                &[1, 2, 3],
                DigestComparison::Disputed,
                "the other is wrong",
            ),
            (
                &[(1, 7), (2, 9), (3, 9)],
                &[1, 2, 3, 4, 5],
                DigestComparison::Disputed,
                "two of five",
            ),
            (&[(9, 7), (2, 9), (3, 9)], &[1, 2, 3], DigestComparison::Same, "only others speak"),
            (
                &[(1, 7), (8, 9), (9, 9)],
                &[1, 2, 3],
                DigestComparison::Disputed,
                "learners do not count",
            ),
        ] {
            assert_eq!(compare(&digests(all), NodeId(1), &ids(voters)), want, "{why}");
        }
    }
}
