//! The threads around the core.
//!
//! | thread | does | why it is a thread of its own |
//! |---|---|---|
//! | `node` | the long steps of the core, and what callers leave to it | callers have requests to serve |
//! | `sync` | runs sync jobs, one at a time | a slow disk must not delay heartbeats |
//! | `checkpoint` | runs checkpoint jobs | they take longer than a sync |
//! | `spare` | makes spare segments, frees written pages | checkpoints must go on meanwhile, or memory would fill |
//! | `compact` | defragments the database | it can take hours |
//! | `unmap` | closes removed files | freeing the blocks of a large one takes seconds |
//! | `scrub` | reads the disk for corruption | it takes hours |
//! | `preload` | reads the database into the page cache | the node serves meanwhile |
//! | `watchdog` | notices a step that blocks | the core cannot notice that itself |
//! | `listener` | accepts connections | it runs no step, so probes get through while one blocks |
//! | `nodes` | connections to and from other nodes | work for clients must not delay heartbeats |
//! | `clients` | connections of clients | |
//!
//! Uncached pages are read by the blocking threads of the last two: for entries, and for clients.
//!
//! Any thread that submits a task may run a step of the node (see `executor.rs`), but only one
//! thread at a time. A step takes the tasks from the inbox, passes them to the core and starts the
//! actions that the core returns. It waits for none of them. The inbox is bounded: when it is full,
//! requests of clients are rejected and the streams of peers wait.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc as std_mpsc;
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::{mpsc, watch};

use super::disk_space::DiskSpace;
use super::executor::{COMMANDS, READS, Remaining, Runnable, Runner};
use super::foreign_clusters::ForeignClusters;
use super::inbox::Inbox;
use super::preloads::Preloads;
use super::scrub::{ScrubRequest, Scrubber};
use super::settings_mirror::SettingsMirror;
use super::status::{MetricsRecorder, Status, role_name};
use super::task::{Task, Waiter};
use super::throttle::{CheckpointThrottle, DiskThrottle};
use super::ticks::Ticks;
use super::watchdog::{StepMarker, Watchdog};
use crate::node::clock::{Clock, StepLimit};
use crate::peers::{Peers, SnapshotOutcome};
use crate::tasks;
use engine::{
    AccountsMirror, Actions, Alarm, Core, DefragJob, Event, Garbage, Measured, PageJob,
    SnapshotTransfer, Unavailable,
};
use raft::types::NodeId;
use store::{CheckpointJob, SpareJob, StoreError, SyncJob};

/// Tasks that one step takes from the inbox.
const STEP_TASKS: usize = 1024;
/// Entries that a caller applies in its step. If there are more, the node's own thread applies
/// them.
const CALLER_APPLIES: u64 = 64;

/// A fatal error. The process must exit without acknowledging anything else.
#[derive(Debug, thiserror::Error)]
pub enum Fatal {
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A thread of the node found a broken invariant.
    #[error("a broken invariant stopped the {0} thread")]
    Panicked(&'static str),
}

/// Where the threads report that they cannot go on.
pub(crate) type FatalSender = mpsc::UnboundedSender<Fatal>;

/// Reports a panic of the thread that drops it.
struct PanicReporter {
    thread: &'static str,
    fatal: FatalSender,
}

impl Drop for PanicReporter {
    fn drop(&mut self) {
        if thread::panicking() {
            drop(self.fatal.send(Fatal::Panicked(self.thread)));
        }
    }
}

/// Starts a thread that runs `body` to its end. An error or a panic is reported to `fatal`.
fn spawn(
    name: &'static str,
    fatal: &FatalSender,
    body: impl FnOnce() -> Result<(), StoreError> + Send + 'static,
) -> Result<thread::JoinHandle<()>, StoreError> {
    let reporter = PanicReporter { thread: name, fatal: fatal.clone() };
    thread::Builder::new()
        .name(name.into())
        .spawn(move || {
            if let Err(error) = body() {
                drop(reporter.fatal.send(Fatal::Store(error)));
            }
        })
        .map_err(StoreError::io("start thread", name))
}

/// What a step needs besides the core.
pub(crate) struct Context {
    /// The receiving end of the inbox.
    pub(crate) tasks: mpsc::Receiver<Task>,
    pub(crate) inbox: Inbox,
    /// The length of a tick, the unit of logical time.
    pub(crate) tick: Duration,
    /// The time after which a step applies no further entry.
    pub(crate) step_limit: Duration,
    pub(crate) preloads: Arc<Preloads>,
    pub(crate) status: watch::Sender<Arc<Status>>,
    pub(crate) term: Arc<AtomicU64>,
    pub(crate) is_initialized: Arc<AtomicBool>,
    pub(crate) leader: watch::Sender<Option<NodeId>>,
    pub(crate) unavailable: watch::Sender<Option<Unavailable>>,
    pub(crate) is_superseded: Arc<AtomicBool>,
    /// The last applied index that is visible to readers.
    pub(crate) applied: watch::Sender<u64>,
    pub(crate) accounts: Arc<AccountsMirror>,
    pub(crate) settings: Arc<SettingsMirror>,
    pub(crate) peers: Peers,
    pub(crate) runtime: tokio::runtime::Handle,
    pub(crate) recorder: MetricsRecorder,
    pub(crate) throttle: Arc<DiskThrottle>,
    pub(crate) space: Arc<DiskSpace>,
    pub(crate) foreign_clusters: Arc<ForeignClusters>,
    pub(crate) fatal: FatalSender,
    pub(crate) witness_jobs: mpsc::UnboundedSender<engine::witness::Job>,
    pub(crate) scrubs: std_mpsc::Sender<ScrubRequest>,
    /// Whether the scrubber is reading the disk.
    pub(crate) scrubbing: Arc<AtomicBool>,
}

impl Context {
    /// Starts a scrub at once, because a peer found corruption in data from this node's disk.
    fn request_scrub(scrubs: &std_mpsc::Sender<ScrubRequest>, scrubbing: &AtomicBool) {
        if !scrubbing.swap(true, Ordering::AcqRel) {
            let (unused, _) = tokio::sync::oneshot::channel();
            drop(scrubs.send(ScrubRequest::Run(unused)));
        }
    }
}

/// Starts the threads of a node. Join the returned handle after sending [`Task::Stop`].
pub(crate) fn start(
    mut core: Core<Waiter>,
    context: Context,
    scrubber: Scrubber,
    watchdog: Watchdog,
) -> Result<thread::JoinHandle<()>, StoreError> {
    let checkpoint_throttle = Arc::new(CheckpointThrottle::new(Arc::clone(&context.throttle)));
    let syncs = spawn_sync(&context)?;
    let checkpoints = spawn_checkpoint(&context, Arc::clone(&checkpoint_throttle))?;
    let spares = spawn_background("spare", &context)?;
    let defrags = spawn_background("compact", &context)?;
    let unmaps = spawn_background("unmap", &context)?;
    spawn("scrub", &context.fatal, move || {
        scrubber.run();
        Ok(())
    })?;
    let (marker, watch_steps) = watchdog.prepare();
    spawn("watchdog", &context.fatal, move || {
        watch_steps();
        Ok(())
    })?;
    preload_if_due(&core, &context);
    let clock = Clock::new();
    core.set_step_timer(Box::new(StepLimit { clock, limit: context.step_limit }));
    let (fatal, inbox, tick) = (context.fatal.clone(), context.inbox.clone(), context.tick);
    let mut node = NodeLoop {
        core,
        context,
        syncs,
        checkpoints,
        checkpoint_throttle,
        spares,
        defrags,
        unmaps,
        hook: None,
        members: BTreeMap::new(),
        clock,
        tasks: Vec::with_capacity(STEP_TASKS),
        actions: None,
        ticks: Ticks::new(tick, Instant::now()),
        marker,
        stopping: false,
        ended: None,
    };
    node.update_peers();
    spawn("node", &fatal, move || match inbox.run_until_end(node) {
        Some(Ended::Stopped) => Ok(()),
        Some(Ended::Failed(error)) => Err(error),
        // The thread that panicked has reported it.
        None => Ok(()),
    })
}

fn preload_if_due(core: &Core<Waiter>, context: &Context) {
    let Some(running) = context.preloads.begin(core.db().size_bytes(), Instant::now()) else {
        return;
    };
    let (preload, throttle) = (core.db().preload(), Arc::clone(&context.throttle));
    // The node also works if the thread cannot be started.
    drop(spawn("preload", &context.fatal, move || {
        preload.run(&*throttle, || running.is_awaited());
        drop(running);
        Ok(())
    }));
}

enum Work<J> {
    Job(J),
    /// See [`Task::ThreadHook`].
    ThreadHook(fn()),
}

/// The sending end of a worker's queue.
type Worker<J> = std_mpsc::Sender<Work<J>>;

/// Creates a worker's queue. The iterator yields jobs and runs thread hooks between them.
fn queue<J>() -> (Worker<J>, impl Iterator<Item = J>) {
    let (worker, queue) = std_mpsc::channel();
    let jobs = queue.into_iter().filter_map(|work| match work {
        Work::Job(job) => Some(job),
        Work::ThreadHook(hook) => {
            hook();
            None
        }
    });
    (worker, jobs)
}

/// Starts the thread that makes the log durable.
fn spawn_sync(context: &Context) -> Result<Worker<SyncJob>, StoreError> {
    let (syncs, sync_queue) = queue::<SyncJob>();
    let (inbox, throttle) = (context.inbox.clone(), Arc::clone(&context.throttle));
    spawn("sync", &context.fatal, move || {
        for job in sync_queue {
            let bytes = job.bytes();
            let done = Task::Event(Event::Synced(job.run()?));
            throttle.log_synced(bytes);
            if inbox.synced(done).is_err() {
                break;
            }
        }
        Ok(())
    })?;
    Ok(syncs)
}

/// Starts the thread that writes checkpoints.
fn spawn_checkpoint(
    context: &Context,
    throttle: Arc<CheckpointThrottle>,
) -> Result<Worker<CheckpointJob>, StoreError> {
    let (checkpoints, checkpoint_queue) = queue::<CheckpointJob>();
    let (inbox, recorder) = (context.inbox.clone(), context.recorder.clone());
    spawn("checkpoint", &context.fatal, move || {
        let clock = Clock::new();
        for job in checkpoint_queue {
            let start = clock.now().mono_us;
            let done = match job.run_throttled(&throttle) {
                Ok(done) => done
                    .map_or(Event::CheckpointGivenUp, |done| Event::Checkpointed(Box::new(done))),
                // Corruption is not fatal here: the core can rebuild the database from other nodes.
                Err(error @ StoreError::Corrupt { .. }) => Event::CheckpointFailed(error),
                Err(error) => return Err(error),
            };
            recorder.checkpoint(clock.now().mono_us - start);
            if inbox.blocking_send(Task::Event(done)).is_err() {
                break;
            }
        }
        Ok(())
    })?;
    Ok(checkpoints)
}

/// Starts a thread for long work that no client waits for.
fn spawn_background(
    name: &'static str,
    context: &Context,
) -> Result<Worker<BackgroundJob>, StoreError> {
    let (background, jobs) = queue::<BackgroundJob>();
    let (inbox, throttle) = (context.inbox.clone(), Arc::clone(&context.throttle));
    spawn(name, &context.fatal, move || {
        for job in jobs {
            match job {
                BackgroundJob::Spare(job) => {
                    let done = job.run(&*throttle)?;
                    if inbox.blocking_send(Task::Event(Event::SpareMade(done))).is_err() {
                        break;
                    }
                }
                BackgroundJob::Defrag(job) => {
                    let done = Task::Event(Event::Defragmented(job.run(&*throttle)?));
                    if inbox.blocking_send(done).is_err() {
                        break;
                    }
                }
                BackgroundJob::Drop(garbage) => drop(garbage),
            }
        }
        Ok(())
    })?;
    Ok(background)
}

/// Long work that no client waits for.
enum BackgroundJob {
    Spare(SpareJob),
    Defrag(Box<DefragJob>),
    Drop(Garbage),
}

/// The core and everything that its steps need.
pub(crate) struct NodeLoop {
    core: Core<Waiter>,
    context: Context,
    syncs: Worker<SyncJob>,
    checkpoints: Worker<CheckpointJob>,
    checkpoint_throttle: Arc<CheckpointThrottle>,
    spares: Worker<BackgroundJob>,
    defrags: Worker<BackgroundJob>,
    unmaps: Worker<BackgroundJob>,
    /// A hook that the node thread has yet to run.
    hook: Option<fn()>,
    /// The members that packets can go to, and their addresses.
    members: BTreeMap<NodeId, String>,
    clock: Clock,
    /// The buffers of `step`, which reuses their memory. Empty between steps.
    tasks: Vec<Task>,
    /// Boxed, because each step moves it.
    actions: Option<Box<Actions<Waiter>>>,
    ticks: Ticks,
    marker: StepMarker,
    stopping: bool,
    /// Set when the node has ended. No step runs after that.
    ended: Option<Ended>,
}

/// How a node ended.
#[derive(Debug)]
pub(crate) enum Ended {
    /// It was asked to stop, and all its work was finished.
    Stopped,
    /// Its store failed.
    Failed(StoreError),
}

impl std::fmt::Debug for NodeLoop {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeLoop").field("ended", &self.ended).finish_non_exhaustive()
    }
}

impl Runnable for NodeLoop {
    type Ended = Ended;

    fn due(&self) -> Instant {
        self.ticks.due()
    }

    /// Runs one step. A store error ends the node, and the node's own thread reports it.
    #[inline(never)] // `benches/instructions.py` counts the serial part of a write by this name
    fn run(&mut self, runner: Runner) -> Remaining {
        let _reporter = PanicReporter { thread: "node", fatal: self.context.fatal.clone() };
        if self.ended.is_some() {
            return Remaining::Work;
        }
        self.marker.begin();
        let stepped = self.step(runner);
        self.marker.end();
        match stepped {
            Ok(remaining) => remaining,
            Err(error) => {
                self.ended = Some(Ended::Failed(error));
                Remaining::Work
            }
        }
    }

    fn batching(&self) -> u8 {
        let commands = if self.core.batches_commands() { COMMANDS } else { 0 };
        let reads = if self.core.batches_reads() { READS } else { 0 };
        commands | reads
    }

    fn has_tasks(&self) -> bool {
        !self.context.tasks.is_empty()
    }

    fn ended(&mut self) -> Option<Ended> {
        self.ended.take()
    }
}

impl NodeLoop {
    /// Runs one step. The core writes and sends in its first half and applies in its second. The
    /// actions of the first half start before the second, so that the disk and the followers work
    /// while this node applies.
    fn step(&mut self, runner: Runner) -> Result<Remaining, StoreError> {
        let mut tasks = std::mem::take(&mut self.tasks);
        let mut actions = self.actions.take().unwrap_or_default();
        while tasks.len() < STEP_TASKS
            && let Ok(task) = self.context.tasks.try_recv()
        {
            tasks.push(task);
        }
        let full = tasks.len() == STEP_TASKS;
        let ticks = self.ticks.take_elapsed(Instant::now(), runner);
        tasks.iter().for_each(|task| self.ticks.note_task(task));
        self.core.set_now(self.clock.now());
        self.core.set_full(self.context.space.get().is_full());
        if ticks > 0 {
            // Before the tick, which may trim the history.
            self.core.limit_history(self.context.settings.refresh());
            self.core.forget_abandoned(Waiter::is_abandoned);
        }
        if self.handle_tasks(ticks, &mut tasks, &mut actions)? {
            self.stopping = true;
            self.context.throttle.end();
            drop(self.context.scrubs.send(ScrubRequest::End));
        }
        self.core.begin_step(&mut actions)?;
        self.context.space.observe(&self.core);
        let syncs = actions.sync.is_some();
        self.update_peers();
        self.perform(&mut actions);
        let runs_second_half = match runner {
            Runner::NodeThread => true,
            Runner::Caller => self.core.end_step_is_short(CALLER_APPLIES),
            Runner::SyncThread => {
                self.core.end_step_is_short(if syncs { 0 } else { CALLER_APPLIES })
            }
        };
        if runs_second_half {
            self.core.end_step(&mut actions)?;
            let applied = self.core.applied().0;
            self.context.accounts.follow(applied);
            let update = |newest: &mut u64| std::mem::replace(newest, applied) != applied;
            self.context.applied.send_if_modified(update);
            if !actions.packets.is_empty() || !actions.snapshots.is_empty() {
                self.update_peers();
            }
            self.perform(&mut actions);
        }
        self.checkpoint_throttle.set_late(self.core.is_checkpoint_late());
        if actions.measured.applied > 0 {
            // A heartbeat does not count as activity, but it can commit entries.
            self.ticks.note_activity();
        }
        let is_status_due = self.ticks.take_status_due(ticks);
        self.context.recorder.record_step(&self.core, &actions.measured, is_status_due);
        if is_status_due {
            preload_if_due(&self.core, &self.context);
        }
        // On a full disk, the sizes in the status admit writes. A tick of writes could otherwise use
        // up the space that deletes need.
        let has_used_space = actions.measured.applied > 0 && self.context.space.get().is_full();
        actions.measured = Measured::default();
        self.publish(is_status_due || has_used_space);
        let remaining = match (actions.again, full) {
            (true, _) => Remaining::Work,
            (false, true) => Remaining::Tasks,
            (false, false) => Remaining::Nothing,
        };
        (self.tasks, self.actions) = (tasks, Some(actions));
        if let Some(hook) = self.hook.take_if(|_| runner == Runner::NodeThread) {
            hook();
        }
        let wakes_node_thread = self.ticks.plan(runner, || self.core.quiet_ticks());
        if wakes_node_thread || self.stopping && runner != Runner::NodeThread {
            return Ok(Remaining::Work);
        }
        if self.stopping && self.core.is_idle() {
            self.core.stop()?;
            self.ended = Some(Ended::Stopped);
        }
        Ok(remaining)
    }

    /// Passes the tasks of one step to the core, in this order:
    ///
    /// 1. Messages of peers, so that after a pause of this process the core sees the leader's
    ///    heartbeats before its election timeout expires.
    /// 2. The last tick. If several ticks have elapsed, the others are known to be no-ops, so they
    ///    come before everything else.
    /// 3. Requests of clients, all proposals as one batch.
    ///
    /// Returns whether the node must stop.
    fn handle_tasks(
        &mut self,
        ticks: u32,
        tasks: &mut Vec<Task>,
        actions: &mut Actions<Waiter>,
    ) -> Result<bool, StoreError> {
        let mut stop = false;
        for _ in 1..ticks {
            self.core.handle(Event::Tick, actions)?;
        }
        let (mut proposals, mut reads, mut lease_reads) = (Vec::new(), Vec::new(), Vec::new());
        for item in tasks.drain(..) {
            match item {
                Task::Propose(waiter, payload) => proposals.push((waiter, payload)),
                Task::Read(waiter) => reads.push(waiter),
                Task::LeaseRead(waiter) => lease_reads.push(waiter),
                Task::Event(event) => self.core.handle(event, actions)?,
                Task::Backup(upto, reply) => {
                    // If the requester is gone, this unpins the pages at once.
                    drop(reply.send(self.core.pin_for_backup(upto)));
                }
                Task::Freeze(reply) => drop(reply.send(self.core.freeze())),
                Task::MemberRecord(claimant, reply) => {
                    drop(reply.send(self.core.member_record(claimant)));
                }
                Task::Refused(refusal, reply) => {
                    let _ = reply.send(self.core.refused(refusal)?);
                }
                Task::ThreadHook(hook) => {
                    drop(self.syncs.send(Work::ThreadHook(hook)));
                    drop(self.checkpoints.send(Work::ThreadHook(hook)));
                    for worker in [&self.spares, &self.defrags, &self.unmaps] {
                        drop(worker.send(Work::ThreadHook(hook)));
                    }
                    self.hook = Some(hook);
                }
                Task::Stop => stop = true,
            }
        }
        if ticks > 0 {
            self.core.handle(Event::Tick, actions)?;
        }
        if !proposals.is_empty() {
            self.core.handle(Event::Propose(proposals), actions)?;
        }
        if !reads.is_empty() {
            self.core.handle(Event::Read(reads), actions)?;
        }
        if !lease_reads.is_empty() {
            self.core.handle(Event::LeaseRead(lease_reads), actions)?;
        }
        Ok(stop)
    }

    /// Adds connections for new members and new addresses. Connections to former members stay: they
    /// cost nothing.
    fn update_peers(&mut self) {
        let us = self.core.raft().id();
        for (id, url) in self.core.addresses() {
            if id != us && self.members.get(&id).is_none_or(|known| known != url) {
                self.context.recorder.peers().add(id);
                self.context.peers.add(id, url);
                self.members.insert(id, url.to_owned());
            }
        }
    }

    /// Starts the actions of the core, the sync first, because the disk is the slowest part.
    fn perform(&mut self, actions: &mut Actions<Waiter>) {
        // If a worker thread has ended, it has reported why, and the process is about to end.
        if let Some(job) = actions.sync.take() {
            drop(self.syncs.send(Work::Job(job)));
        }
        if let Some(job) = actions.witness.take() {
            drop(self.context.witness_jobs.send(job));
        }
        for packet in actions.packets.drain(..) {
            self.context.peers.send(packet.to, packet.channel, packet.head, packet.frames);
        }
        for (waiter, answer) in actions.answers.drain(..) {
            self.context.recorder.answered(&answer);
            waiter.answer(answer);
        }
        if let Some(job) = actions.checkpoint.take() {
            drop(self.checkpoints.send(Work::Job(job)));
        }
        if let Some(scrub) = actions.scrub.take() {
            drop(self.context.scrubs.send(ScrubRequest::Read(Box::new(scrub))));
        }
        let in_background = |job| {
            let worker = match job {
                BackgroundJob::Spare(_) | BackgroundJob::Drop(Garbage::Pages(_)) => &self.spares,
                BackgroundJob::Defrag(_) => &self.defrags,
                BackgroundJob::Drop(Garbage::Db(_) | Garbage::Segment(_)) => &self.unmaps,
            };
            drop(worker.send(Work::Job(job)));
        };
        if let Some(job) = actions.spare.take() {
            in_background(BackgroundJob::Spare(job));
        }
        if let Some(job) = actions.defrag.take() {
            in_background(BackgroundJob::Defrag(Box::new(job)));
        }
        actions.garbage.drain(..).map(BackgroundJob::Drop).for_each(in_background);
        while let Some(job) = actions.page_jobs.pop_front() {
            self.read_pages(job);
        }
        for transfer in actions.snapshots.drain(..) {
            let (peers, inbox) = (self.context.peers.clone(), self.context.inbox.clone());
            let recorder = self.context.recorder.clone();
            let (scrubs, scrubbing) =
                (self.context.scrubs.clone(), Arc::clone(&self.context.scrubbing));
            tasks::spawn_on(&self.context.runtime, async move {
                let SnapshotTransfer { to, term, meta, pinned } = transfer;
                let shipped =
                    peers.send_snapshot(to, term, &meta, pinned, recorder.resumes()).await;
                telemetry::log!(INFO, peer = %to, snapshot = %meta.last, ?shipped, "snapshot sent");
                let outcome = match shipped {
                    SnapshotOutcome::Installed(last) => Event::SnapshotSent(to, Some(last)),
                    SnapshotOutcome::Lost => Event::SnapshotSent(to, None),
                    SnapshotOutcome::Refused => Event::SnapshotRefused(to),
                    SnapshotOutcome::Damaged => {
                        Context::request_scrub(&scrubs, &scrubbing);
                        Event::SnapshotRefused(to)
                    }
                };
                recorder.snapshot_sent(matches!(shipped, SnapshotOutcome::Installed(_)));
                drop(inbox.send(Task::Event(outcome)).await);
            });
        }
    }

    fn read_pages(&self, job: PageJob) {
        telemetry::metrics::install().page_cache.entry_misses.increment(1);
        let miss = self.context.preloads.record_entry_miss();
        let (inbox, purpose) = (self.context.inbox.clone(), job.purpose);
        let _runtime = self.context.runtime.enter();
        let read = tasks::spawn_blocking(|| job.run());
        tasks::spawn(async move {
            drop(read.await);
            drop(miss);
            drop(inbox.send(Task::Event(Event::PagesRead(purpose))).await);
        });
    }

    /// Publishes a new status if one is due, or if the role, the term or the leader has changed.
    fn publish(&mut self, is_due: bool) {
        let is_superseded = self.context.is_superseded.load(Ordering::Relaxed);
        let unavailable =
            if is_superseded { Some(Unavailable::Superseded) } else { self.core.unavailable() };
        if *self.context.unavailable.borrow() != unavailable {
            match unavailable {
                Some(cause) => telemetry::log!(ERROR, %cause, "not serving clients"),
                None => telemetry::log!(INFO, "serving clients again"),
            }
            self.context.unavailable.send_replace(unavailable);
        }
        let old = self.context.status.borrow().clone();
        let raft = self.core.raft();
        let changed = old.term != raft.term().0
            || old.leader != raft.leader().map(|leader| leader.0)
            || old.role != role_name(raft);
        if !changed && !is_due {
            return;
        }
        let mut status = {
            let Context { recorder, peers, .. } = &self.context;
            recorder.status(&self.core, peers, self.clock.now().mono_us)
        };
        if status.leader.is_none() {
            status.leaderless_since = old.leaderless_since.or_else(|| Some(Instant::now()));
        }
        if self.core.is_history_short() {
            status.alarms.push(Alarm::HistoryShort);
        }
        if self.context.space.get().is_full() {
            status.alarms.push(Alarm::NoSpace);
        }
        if self.context.foreign_clusters.is_alarm() {
            status.alarms.push(Alarm::OtherCluster);
        }
        if changed {
            telemetry::log!(
                INFO,
                term = status.term,
                role = ?status.role,
                leader = status.leader,
                last_log_index = status.last_log_index,
                "role or leader changed"
            );
        }
        self.context.term.store(status.term, Ordering::Relaxed);
        let is_initialized = &self.context.is_initialized;
        if !is_initialized.load(Ordering::Relaxed)
            && (status.caught_up || self.core.has_state_of_member())
        {
            is_initialized.store(true, Ordering::Release);
        }
        self.context.status.send_replace(Arc::new(status));
        if changed {
            self.context.leader.send_replace(raft.leader());
        }
    }
}
