//! The node without threads, clocks and sockets: events go in, actions come out.
//!
//! [`Core`] owns the Raft protocol, the log and the database. Only here do decisions of one part
//! have effects on another. Its caller (`threads.rs`, or the simulator) passes events to
//! [`Core::handle`], calls [`Core::step`] once to complete the step, and then carries out the
//! [`Actions`].
//!
//! # The order of effects
//!
//! 1. *Events.* The protocol decides what to append, save and send. Terms, votes and entries are
//!    only staged for the log. Messages are handed out at once.
//! 2. *Write.* If no sync is running, everything staged is written as one batch and becomes
//!    readable. A sync job then makes it durable. While a sync runs, the next batch fills up, so
//!    group commit needs no timer.
//! 3. *Replicate.* Written entries are sent to the followers before they are durable here, so that
//!    all disks work at the same time (thesis 10.2.1). On a full disk, staged ones are sent too.
//! 4. *Apply.* Entries that are committed and durable here are applied, and then the clients are
//!    answered.
//!
//! # Why it is safe
//!
//! * The protocol withholds every message until the term and the vote that it depends on are
//!   durable, and every acknowledgement until its entries are. So sending messages at once promises
//!   nothing that a crash could undo.
//! * The leader counts its own copy of an entry only when the sync job has returned. So an entry
//!   that was sent early is not committed early.
//! * A client is answered only after its entry was applied, which is after it was committed.
//!
//! Slow work is returned as a job in the actions, and its result comes back as an event. So a step
//! blocks only on a write to the page cache, or on a page that no job has read in time.
//!
//! # The files
//!
//! | subject | files |
//! |---|---|
//! | a request's path | `proposals`, `reads`, `protocol`, `replicate`, `window`, `apply`, `page_reads`, `page_job`, `abandoned` |
//! | who leads, and who serves | `leadership`, `witness`, `progress`, `round_trips`, `availability`, `ready`, `silence`, `alarms` |
//! | members and upgrades | `changes`, `members`, `addresses`, `learners`, `rules`, `cluster_events`, `maintenance` |
//! | time and expiry | `clock`, `sweep`, `sweep_rounds` |
//! | the files on disk | `checkpoints`, `log_retention`, `snapshot_transfers`, `installation`, `defrag`, `defrag_job`, `full_disk` |
//! | corruption | `repair`, `rebuild`, `frame_requests`, `scrub`, `digests` |
//! | files that were moved, copied or rolled back | `displaced`, `duplicate`, `disk_rollback`, `replaced`, `ending` |

mod abandoned;
mod addresses;
mod alarms;
mod apply;
mod availability;
mod changes;
mod checkpoints;
mod clock;
mod cluster_events;
mod defrag;
pub(super) mod defrag_job;
mod digests;
mod disk_rollback;
mod displaced;
pub(super) mod duplicate;
mod ending;
mod frame_requests;
mod full_disk;
mod installation;
mod invariants;
mod leadership;
mod learners;
mod log_retention;
mod maintenance;
mod members;
pub(super) mod page_job;
mod page_reads;
pub(super) mod progress;
mod proposals;
mod protocol;
mod reads;
mod ready;
mod rebuild;
mod repair;
mod replaced;
mod replicate;
mod round_trips;
mod rules;
mod scrub;
mod silence;
mod snapshot_transfers;
pub(super) mod sweep;
mod sweep_rounds;
mod window;
pub(super) mod witness;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use super::backlog::Backlog;
pub use apply::StepTimer;
pub use checkpoints::peak_dirty_bytes;
use checkpoints::{CheckpointScheduler, Triggers};
use clock::ReplicatedClock;
use frame_requests::FrameRequests;
use learners::Learners;
use members::Incarnations;
use page_job::PagesFor;
use page_reads::PageReads;
use proposals::Proposals;
use reads::PendingReads;
use ready::Readiness;
use rebuild::Rebuild;
pub use rules::WAYS_TO_UPGRADE;
use silence::Silence;
use snapshot_transfers::SnapshotTransfers;

use super::messages::{Actions, Arrived, Event, Garbage, Now};
use super::open::Parts;
use raft::message::{Effects, Input, IoToken, NodeHealth, Replicate};
use raft::types::{Index, NodeId, Rules, Term};
use raft::{Raft, Standing};
use state::{Limits, Sweep};
use store::{Db, Disk, Log, LogReader, Published, StoreError, unless_full};
use wire::Address;

/// Ticks between two attempts to make a spare segment when the disk has no space for it.
const SPARE_TICKS: u64 = 400;

#[derive(Clone, Debug)]
pub struct CoreOptions {
    /// Largest number of bytes of entries in one message.
    pub batch_bytes: usize,
    /// Largest number of bytes of entries in flight to one follower.
    pub inflight_bytes: usize,
    /// Bytes written to the log after which a checkpoint is due.
    pub checkpoint_log_bytes: u64,
    /// Bytes of changed pages in memory after which a checkpoint is due.
    pub checkpoint_dirty_bytes: u64,
    /// Replaces `checkpoint_dirty_bytes` for scattered writes, if it is larger and disk space is ample.
    pub checkpoint_ample_bytes: u64,
    /// Ticks after which a checkpoint is due even if little has changed.
    pub checkpoint_ticks: u64,
    /// Ticks without a leader after which a node that is no member rejects requests. A lagging peer
    /// may wrongly report a new member as removed, so this must allow time for an election.
    pub removed_ticks: u32,
    /// Ticks after which the core stops waiting for a job that reads pages, and reads them itself.
    /// If the disk hangs, the core then hangs too, and another node becomes the leader.
    pub page_read_ticks: u32,
    /// Ticks without an answer after which the log no longer keeps entries for a member.
    pub absent_ticks: u32,
    /// In microseconds. It is also the longest step of the replicated clock.
    pub election_timeout_us: u64,
    /// Ticks without a write after which a mark is written to the log. The mark proves that the
    /// last write was durable. Without it, corruption of that write looks like a torn write, which
    /// may be cut off.
    pub mark_ticks: u64,
    /// Bytes of log that are kept for slow followers although checkpoints cover them.
    pub log_retain_bytes: u64,
    /// Members that lack entries never extend the log beyond this, because each segment is an open file.
    pub log_max_bytes: u64,
    /// How many entries may have their pages read at the same time.
    pub page_readers: usize,
    /// Nodes compare the digests of their states at every multiple of this index.
    pub digest_entries: u64,
    /// What the leader removes: expired keys, old history, old idempotency records.
    pub sweep: Sweep,
    /// Changes younger than this are exempt from the limit on the number of events.
    pub history_age_us: u64,
    /// How much one entry deletes. All nodes of a cluster must have the same limits.
    pub limits: Limits,
}

/// The state machine of a node, see the module.
#[derive(Debug)]
pub struct Core<W> {
    /// Its `rules` are those that this node announces.
    us: Address,
    /// The newest rules that this binary knows.
    program_rules: Rules,
    hold: Option<rules::Hold>,
    backlog: Arc<Backlog>,
    archive_log: Option<super::archive_log::ArchiveLog>,
    options: CoreOptions,
    raft: Raft,
    log: Log,
    reader: LogReader,
    db: Db,
    disk: Arc<dyn Disk>,
    /// Boxed, because each step of the protocol moves it.
    effects: Option<Box<Effects>>,
    now: Now,
    ticks: u64,
    /// The tick of the last write to the log.
    wrote_at_tick: u64,
    /// The time of that write, in microseconds.
    wrote_at_us: u64,
    /// The last tick at which this node was a member or had a leader.
    member_at_tick: u64,
    /// The newest token that the protocol has issued. It covers everything that is staged.
    io: IoToken,
    /// The newest write that is on the disk.
    synced_io: IoToken,
    syncing: bool,
    checkpoints: CheckpointScheduler,
    defrag: Option<defrag::Defrag<W>>,
    /// The last entry that is committed and durable here.
    commit: Index,
    applied: Index,
    step_timer: Option<Box<dyn StepTimer>>,
    page_reads: PageReads,
    /// How many entries the last step applied, if they used up its budget of work or time.
    yielded_after: Option<u64>,
    /// Until this tick, clients are expected to send more costly entries.
    costly_until_tick: u64,
    /// Replication orders whose entries are not written yet or do not fit in the follower's window.
    orders: Vec<Replicate>,
    windows: window::Windows,
    round_trips: BTreeMap<NodeId, round_trips::RoundTrips>,
    proposals: Proposals<W>,
    /// Membership changes that wait for evidence.
    changes: Vec<changes::ChangeRequest<W>>,
    reads: PendingReads<W>,
    /// A received snapshot, which is installed when no job is running.
    arrived_snapshot: Option<Arrived<W>>,
    /// Raft has accepted `arrived_snapshot`, and waits for its installation.
    is_installing: bool,
    /// No spare segment is made before this tick, because the disk had no space for the last one.
    spare_at_tick: u64,
    disk_space: full_disk::DiskSpace,
    /// Set while the paths do not lead to the open files.
    displacement: Option<displaced::Displacement>,
    clock: ReplicatedClock,
    /// By how much the leader's wall-clock time was ahead of this node's at its last heartbeat.
    leader_ahead_ms: i64,
    rebuild: Rebuild,
    frame_requests: FrameRequests,
    findings: scrub::Findings,
    digests: digests::Digests,
    /// What Raft was last told.
    reported_health: NodeHealth,
    apply_lag: alarms::ApplyLag,
    readiness: Readiness,
    monitor: progress::WorkMonitor,
    leadership: leadership::Leadership,
    witness: witness::Witness,
    incarnations: Incarnations,
    /// The newest rules that each member knows.
    member_rules: rules::MemberRules,
    sweep_state: sweep::SweepState,
    /// The hard state records that this node may have lost acknowledged entries.
    amnesia_noted: bool,
    snapshot_transfers: SnapshotTransfers,
    silence: Silence,
    learners: Learners,
    /// Members whose committed entries were replaced.
    replaced_members: replaced::Reports,
    /// Set when the process must exit.
    ending: Option<ending::Ending>,
    addresses: addresses::Addresses,
    upgrade_request: cluster_events::UpgradeRequest,
}

/// The term and time of the last written entry. If the log is empty or that entry is corrupt, the
/// time is that of the database.
fn last_entry_time(log: &Log, db: &Db) -> (Term, u64) {
    let last = log.written();
    (last.term, log.reader().entry(last.index).map_or(db.state().time_ms, |entry| entry.time_ms))
}

impl<W> Core<W> {
    /// Makes a node from files that [`super::open()`] has opened and made consistent.
    pub fn new(parts: Parts, options: CoreOptions) -> Self {
        let Parts { us, mut raft, log, db, disk, lost } = parts;
        raft.leave_stalls_to_driver();
        let stateless = db.state().applied.index.next() < log.first();
        let applied = db.state().applied.index.max(log.first().prev());
        // A database that is being rebuilt must not answer reads before it has caught up with the
        // commit index.
        let is_behind = lost.is_some() && applied < raft.commit();
        let rebuild_to = if stateless {
            Some(applied)
        } else if is_behind {
            Some(raft.commit())
        } else {
            None
        };
        db.published().withhold(rebuild_to.is_some());
        let triggers = Triggers {
            dirty_bytes: options.checkpoint_dirty_bytes,
            ample_bytes: options.checkpoint_ample_bytes,
            log_bytes: options.checkpoint_log_bytes,
            ticks: options.checkpoint_ticks,
        };
        Self {
            leader_ahead_ms: 0,
            clock: ReplicatedClock::new(last_entry_time(&log, &db), options.election_timeout_us),
            spare_at_tick: 0,
            disk_space: full_disk::DiskSpace::default(),
            displacement: None,
            amnesia_noted: raft.is_amnesiac(),
            rebuild: Rebuild::new(stateless, rebuild_to),
            frame_requests: FrameRequests::default(),
            findings: scrub::Findings::default(),
            digests: digests::Digests::default(),
            reported_health: NodeHealth::default(),
            apply_lag: alarms::ApplyLag::default(),
            readiness: Readiness::default(),
            monitor: progress::WorkMonitor::new(options.election_timeout_us),
            leadership: leadership::Leadership::default(),
            witness: witness::Witness::default(),
            snapshot_transfers: SnapshotTransfers::default(),
            silence: Silence::default(),
            learners: Learners::default(),
            replaced_members: replaced::Reports::load(&*disk, &db),
            ending: None,
            addresses: addresses::Addresses::default(),
            upgrade_request: cluster_events::UpgradeRequest::default(),
            incarnations: Incarnations::default(),
            member_rules: rules::MemberRules::new(),
            sweep_state: sweep::SweepState::default(),
            checkpoints: CheckpointScheduler::new(triggers, db.free_bytes()),
            us,
            program_rules: us.rules,
            hold: None,
            backlog: Arc::default(),
            archive_log: None,
            options,
            reader: log.reader(),
            raft,
            log,
            db,
            disk,
            effects: None,
            now: Now::default(),
            ticks: 0,
            wrote_at_tick: 0,
            wrote_at_us: 0,
            member_at_tick: 0,
            io: IoToken::default(),
            synced_io: IoToken::default(),
            syncing: false,
            defrag: None,
            commit: applied,
            applied,
            step_timer: None,
            page_reads: PageReads::default(),
            yielded_after: None,
            costly_until_tick: 0,
            orders: Vec::new(),
            windows: window::Windows::default(),
            round_trips: BTreeMap::new(),
            proposals: Proposals::new(),
            changes: Vec::new(),
            reads: PendingReads::new(),
            arrived_snapshot: None,
            is_installing: false,
        }
    }

    /// Sets the time for the events that follow.
    pub fn set_now(&mut self, now: Now) {
        self.now = now;
    }

    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    pub fn log(&self) -> &Log {
        &self.log
    }

    pub fn db(&self) -> &Db {
        &self.db
    }

    /// Gives readers access to the newest state.
    pub fn published(&self) -> Published {
        self.db.published()
    }

    pub fn applied(&self) -> Index {
        self.applied
    }

    /// The replicated clock in milliseconds, for readers on other threads.
    pub fn time_ms(&self) -> Arc<AtomicU64> {
        self.clock.published()
    }

    /// Retains the snapshots that watches still need.
    pub fn backlog(&self) -> Arc<Backlog> {
        Arc::clone(&self.backlog)
    }

    /// Has this node applied everything that it knows to be committed?
    pub fn is_caught_up(&self) -> bool {
        self.applied >= self.raft.commit() && !self.is_rebuilding()
    }

    /// Is the database being rebuilt after corruption or loss?
    pub fn is_rebuilding(&self) -> bool {
        self.rebuild.is_running()
    }

    /// Handles one event. Nothing is written before [`Core::step`].
    ///
    /// # Errors
    /// Those of the store. All of them are fatal.
    pub fn handle(&mut self, event: Event<W>, actions: &mut Actions<W>) -> Result<(), StoreError> {
        let Some(event) = self.filter_while_ending(event, actions)? else { return Ok(()) };
        if self.raft.standing() == Some(Standing::Solo) {
            // Whether it may confirm a read alone depends on the time, which no tick reports after a pause.
            self.step_raft(Input::Clock { now: self.now.mono_us }, actions)?;
        }
        match event {
            Event::Tick => self.tick(actions),
            Event::Packet(packet) => self.receive(packet, actions),
            Event::ChangeMembers(waiter, change, author, patience) => {
                self.change_members(waiter, change, author, patience, actions)
            }
            Event::Propose(batch) => self.propose(batch, actions),
            Event::Read(waiters) => {
                self.submit_reads(waiters, actions, |token| Input::Read { token })
            }
            Event::LeaseRead(waiters) => {
                // The clock was read after these requests arrived. So a lease that is valid at
                // that time was valid when they arrived.
                self.step_raft(Input::Clock { now: self.now.mono_us }, actions)?;
                self.submit_reads(waiters, actions, |token| Input::LeaseRead { token })
            }
            Event::Synced(synced) => {
                self.syncing = false;
                let before = std::mem::replace(&mut self.synced_io, self.log.synced(synced));
                let io = if self.log.stage_needed_proof() { before } else { self.synced_io };
                self.step_raft(Input::Durable { io }, actions)?;
                self.note_sync_completed(actions)
            }
            Event::Checkpointed(done) => {
                self.checkpoints.finish();
                let pages = self.db.finish_checkpoint(*done)?;
                actions.garbage.push(Garbage::Pages(pages));
                self.truncate_log(actions)
            }
            Event::CheckpointGivenUp => {
                self.checkpoints.abort();
                Ok(())
            }
            Event::Defragment(waiter) => {
                self.begin_defrag(Some(waiter), actions);
                Ok(())
            }
            Event::SpareMade(done) => {
                if !done.is_made() {
                    self.spare_at_tick = self.ticks + SPARE_TICKS;
                }
                self.log.spare_ready(done);
                Ok(())
            }
            Event::Defragmented(done) => self.defragmented(done, actions),
            Event::PagesRead(purpose) => {
                self.page_reads.finish(purpose);
                self.sweep_state.more |= purpose == PagesFor::NextSweep;
                Ok(())
            }
            Event::Unreachable(peer) => self.step_raft(Input::Unreachable { peer }, actions),
            Event::PeerGone(peer) => {
                self.note_peer_gone(peer);
                self.step_raft(Input::LeaderGone { peer }, actions)
            }
            Event::Witness(done) => self.witness_responded(*done, actions),
            Event::Located(id, incarnation, url) => {
                self.locate(id, incarnation, url);
                Ok(())
            }
            Event::Displaced(path) => {
                self.set_displaced(path);
                Ok(())
            }
            Event::Disowned => {
                self.disowned();
                Ok(())
            }
            Event::SnapshotArrived(arrived) => {
                self.snapshot_arrived(*arrived, actions);
                Ok(())
            }
            Event::SnapshotSent(to, installed) => self.snapshot_sent(to, installed, actions),
            Event::SnapshotRefused(to) => self.snapshot_refused(to, actions),
            Event::CheckpointFailed(why) => {
                self.checkpoints.finish();
                self.rebuild_database(why, actions)
            }
            Event::ScrubWanted => {
                self.begin_scrub(actions);
                Ok(())
            }
            Event::Damaged(finding) => {
                self.handle_finding(&finding);
                Ok(())
            }
            Event::Scrubbed { clean } => {
                self.findings.scrub_finished(clean);
                Ok(())
            }
            Event::HandOver(to, waiter) => self.hand_over(to, waiter, actions),
            Event::FinalizeUpgrade(author) => {
                self.finalize_upgrade(author, actions);
                Ok(())
            }
            Event::StepDown => self.begin_stopping(actions),
        }
    }

    fn tick(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        self.ticks += 1;
        self.observe_progress();
        self.apply_lag.observe(self.applied, self.raft.commit(), self.now.mono_us);
        self.begin_due_repairs(actions)?;
        self.reclaim_space_when_full(actions)?;
        // The tick may send heartbeats, and a lease is counted from the time when they are sent.
        self.step_raft(Input::Clock { now: self.now.mono_us }, actions)?;
        self.step_raft(Input::Tick, actions)?;
        // A transfer that has timed out is followed up before new entries arrive. On slow disks, no target
        // could catch up otherwise.
        if self.wants_to_hand_over() {
            self.judge_leadership(actions)?;
        }
        self.check_readiness(actions)?;
        self.check_availability(actions);
        self.end_pauses(actions)?;
        self.expire_page_reads();
        self.detect_silent_peers(actions);
        self.detect_stalled_learners(actions);
        self.clock.count(self.served_until(), self.now.mono_us);
        self.record_members(actions)?;
        self.announce_address(actions);
        self.begin_rules_when_due(actions)?;
        self.sweep_when_due(actions)?;
        if !self.syncing && self.ticks - self.wrote_at_tick >= self.options.mark_ticks {
            // It is written at the end of this step. A second mark would prove nothing, so an idle
            // node writes one and stays idle.
            self.log.stage_mark();
        }
        Ok(())
    }

    /// Completes a step: writes, sends and applies what the events since the last call led to. It
    /// runs both halves, [`Core::begin_step`] and [`Core::end_step`].
    ///
    /// # Errors
    /// Those of the store. All of them are fatal: the process must end without answering anyone.
    pub fn step(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        self.begin_step(actions)?;
        self.end_step(actions)
    }

    /// The first half: writes what is staged and sends entries to the followers. The caller may
    /// carry out the actions of this half before it runs the second, so that disks and networks
    /// work while this node applies entries.
    ///
    /// # Errors
    /// As [`Core::step`].
    pub fn begin_step(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        self.repair(actions)?;
        self.write_markers()?;
        self.install_arrived(actions)?;
        self.continue_changes(actions)?;
        self.advance_witness(actions)?;
        self.write(actions)?;
        self.send_entries(actions);
        actions.again = true;
        Ok(())
    }

    /// The second half: applies committed entries, and begins checkpoints when they are due. The
    /// caller may leave it to a later step. Until then `actions.again` is set.
    ///
    /// # Errors
    /// As [`Core::step`].
    pub fn end_step(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        self.apply(actions)?;
        if self.sweep_state.more {
            self.sweep_when_due(actions)?;
        }
        self.swap_defragmented(actions)?;
        self.checkpoint_when_due(actions)?;
        self.remove_segment(actions)?;
        // Applying entries can lead the protocol to new decisions that must be written.
        self.write(actions)?;
        self.send_entries(actions);
        self.repair(actions)?;
        actions.again = self.can_apply()
            || self.can_remove_segment()
            || (self.can_swap() && !self.checkpoints.is_running());
        if cfg!(debug_assertions) {
            self.assert_invariants();
        }
        Ok(())
    }

    /// Would [`Core::end_step`] now take no longer than applying `entries` entries? A thread that
    /// has other work uses this to decide whether to leave the second half to the node's own
    /// thread.
    pub fn end_step_is_short(&self, entries: u64) -> bool {
        let applies = if self.can_apply() { self.commit.0 - self.applied.0 } else { 0 };
        let is_cheap = applies == 0 || self.ticks >= self.costly_until_tick;
        applies <= entries
            && is_cheap
            && !self.is_swapping()
            && !self.is_checkpoint_due()
            && !self.can_remove_segment()
    }

    /// Does this node lead while a sync is running? Then new commands wait for the next batch.
    pub fn batches_commands(&self) -> bool {
        self.syncing && self.raft.is_leader()
    }

    /// Does this node lead while a round of heartbeats confirms reads? Then new reads wait for the
    /// next round.
    pub fn batches_reads(&self) -> bool {
        self.raft.has_open_round()
    }

    /// Records a clean shutdown. Call it last, when no job is running. If the disk is too full for
    /// that, the next start recovers as after a crash.
    pub fn stop(&mut self) -> Result<(), StoreError> {
        if self.log.has_staged() {
            return Ok(()); // none of it was acknowledged
        }
        self.log.set_commit(self.commit);
        unless_full(self.log.mark_clean()).map(drop)
    }

    /// Is no job running? Only then may [`Core::stop`] be called.
    pub fn is_idle(&self) -> bool {
        !self.syncing && !self.checkpoints.is_running() && !self.is_copying()
    }
}
