//! The interface of a running node to the service layer. Each request goes to the core as a task,
//! and its result returns through a channel. A follower forwards writes to the leader, and its
//! reads wait for a read index.

pub(super) mod handover;
mod leader_probe;
pub(super) mod members;
mod peer_streams;
pub(super) mod renewals;
mod salvage;
pub(super) mod snapshot_receiver;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout_at};

use super::backup::Backup;
use super::bootstrap::initial_member::Founder;
use super::clock::wall_ms;
use super::core::Unavailable;
use super::core::compaction_job::{Compacted, NotCompacted};
use super::messages::Event;
use super::runtime::executor::{Inbox, SubmitError};
use super::runtime::foreign_clusters::ForeignClusters;
use super::runtime::scrub::{ScrubError, ScrubRequest, Scrubbed};
use super::runtime::status::{RoleName, Status};
use super::runtime::task::Task;
use super::runtime::task::{Proposed, Readable, Waiter};
use super::runtime::throttle::DiskPace;
use super::watch::{Changes, WatchPermit};
use crate::peers::{self, ForwardError, Peers, Reply, Seen};
use raft::types::NodeId;
use renewals::Renewals;
use snapshot_receiver::SnapshotPlace;
use state::{Applied, Request, View};
use store::{Disk, Frozen, Published};
use telemetry::logs::Trace;
use wire::Address;

/// How current a read must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// Sees every write that any node acknowledged before the read began (thesis 6.4).
    #[default]
    Linearizable,
    /// The same guarantee without a round trip while the leader's lease is valid. That relies on
    /// clocks (thesis 6.4.1).
    Lease,
    /// Reads the local state, which may be out of date.
    Stale,
}

/// Why a write was not confirmed. Only after [`WriteError::Unknown`] may it have taken effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    #[error("the cluster has no leader that this node can reach")]
    NoLeader,
    #[error("this node is shutting down")]
    Draining,
    #[error(transparent)]
    Unavailable(Unavailable),
    #[error("too many writes are in flight")]
    Overloaded,
    /// The database has reached its quota.
    #[error("the database reached its quota of {limit} bytes with {actual}")]
    Full {
        /// Bytes allowed.
        limit: u64,
        /// Bytes used.
        actual: u64,
    },
    /// The disk of the leader is full, and so are those of the others.
    #[error("the disk is full")]
    NoSpace,
    /// The write was proposed but not confirmed in time. It may have taken effect, or may do so
    /// later.
    #[error("the write was proposed and not confirmed: {0}")]
    Unknown(&'static str),
}

/// Why a read was not served.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("the cluster has no leader that this node can reach")]
    NoLeader,
    #[error("this node is shutting down")]
    Draining,
    #[error(transparent)]
    Unavailable(Unavailable),
    #[error("too many reads are in flight")]
    Overloaded,
    #[error("the read was not confirmed in time")]
    TimedOut,
    #[error("this node's database was damaged and is being made anew")]
    Rebuilding,
}

/// Why a defragmentation failed. The database is unchanged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompactError {
    Refused(NotCompacted),
    /// The node is stopping or has stopped.
    Stopping,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupRefused {
    /// This node's database was corrupt and is being rebuilt.
    Rebuilding,
    /// The node is stopping or has stopped.
    Stopping,
    /// No checkpoint became durable in time.
    TooSlow,
}

/// Largest body of `POST /v1/raft/propose`: a command with the longest key and value.
pub const FORWARDED_MAX: u64 = wire::FRAMES_MAX as u64;
/// Retry interval while there is no leader. A leader change ends the wait early.
const LEADER_POLL: Duration = Duration::from_millis(50);

/// How long a former leader keeps serving after it learns of its successor. Other nodes may learn
/// of it later, or still have commands in flight to this node.
const LEADER_SPREAD: Duration = Duration::from_millis(100);

/// The leader's disk is full. Version 0.1.0 takes it for a quota, of which nothing is in use, and
/// answers 507 too.
const NO_SPACE: Reply = Reply::Full(0, 0);

/// How long a backup waits for a durable checkpoint, and how often it asks for one.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(30);
const CHECKPOINT_POLL: Duration = Duration::from_millis(5);

/// How often the request to finalize an upgrade is repeated, in case it was lost.
const FINALIZE_POLL: Duration = Duration::from_millis(200);

/// A handle to a running node: cheap to clone, safe to share.
#[derive(Clone)]
pub struct Handle {
    pub(super) shared: Arc<Shared>,
    /// The request that uses this handle.
    pub(super) trace: Option<Arc<Trace>>,
}

pub(super) struct Shared {
    pub(super) us: Address,
    pub(super) inbox: Inbox,
    pub(super) status: watch::Receiver<Arc<Status>>,
    /// A copy of the status's term, so that every response can include it without taking a lock.
    pub(super) term: Arc<AtomicU64>,
    pub(super) unavailable: watch::Receiver<Option<Unavailable>>,
    pub(super) published: Published,
    /// The last applied index that is visible to readers.
    pub(super) applied: watch::Receiver<u64>,
    /// The highest revision in a leader's response. This replica may be behind it.
    pub(super) leader_revision: AtomicU64,
    pub(super) peers: Peers,
    pub(super) foreign_clusters: Arc<ForeignClusters>,
    /// The final bootstrap state, served to initial members that start late.
    pub(super) founder: Option<Founder>,
    /// Becomes `true` when the node begins to shut down.
    pub(super) draining: watch::Sender<bool>,
    /// Becomes `true` when client streams must end.
    pub(super) released: watch::Sender<bool>,
    pub(super) quota: u64,
    /// Where received snapshots are written.
    pub(super) disk: Arc<dyn Disk>,
    pub(super) snapshots: SnapshotPlace,
    pub(super) pace: Arc<DiskPace>,
    pub(super) map_max: u64,
    /// The database file.
    pub(super) db: PathBuf,
    /// Becomes `true` when the streams of peers must end.
    pub(super) stopping: watch::Sender<bool>,
    /// Sends requests to the scrubber.
    pub(super) scrubs: std::sync::mpsc::Sender<ScrubRequest>,
    /// Whether the scrubber is reading the disk.
    pub(super) scrubbing: Arc<AtomicBool>,
    pub(super) changes: Arc<Changes>,
    /// The replicated clock in milliseconds.
    pub(super) time_ms: Arc<AtomicU64>,
    pub(super) renewals: Renewals,
}

impl std::fmt::Debug for Handle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Handle").field("us", &self.shared.us).finish_non_exhaustive()
    }
}

impl Handle {
    /// A handle for one request. Requests to other nodes then carry its trace.
    #[must_use]
    pub fn on_behalf_of(&self, trace: Arc<Trace>) -> Self {
        Self { shared: Arc::clone(&self.shared), trace: Some(trace) }
    }

    /// Whether this node rejects all requests because another cluster claims it as a member.
    #[must_use]
    pub fn is_claimed(&self) -> bool {
        self.shared.foreign_clusters.is_isolated()
    }

    /// The cluster's id, in hexadecimal.
    #[must_use]
    pub fn cluster_id(&self) -> String {
        format!("{:032x}", self.shared.us.cluster)
    }

    /// The upper 64 bits of the cluster id.
    #[must_use]
    pub fn short_cluster_id(&self) -> u64 {
        u64::try_from(self.shared.us.cluster >> 64).unwrap_or_default()
    }

    #[must_use]
    pub fn term(&self) -> u64 {
        self.shared.term.load(Ordering::Relaxed)
    }

    /// The state that the initial members agreed on at bootstrap.
    #[must_use]
    pub fn founder(&self) -> Option<Founder> {
        self.shared.founder.clone()
    }

    /// The request that uses this handle, for log lines that are written after it.
    #[must_use]
    pub fn trace(&self) -> Option<Arc<Trace>> {
        self.trace.clone()
    }

    /// Replicates a command and returns its result, once a majority has it on disk and the leader
    /// has applied it. A follower forwards it to the leader, once. While no node leads, the command
    /// waits here, not yet proposed, until `timeout`.
    ///
    /// # Errors
    /// See [`WriteError`]; all but `Unknown` mean that nothing was changed.
    pub async fn propose(
        &self,
        request: impl Into<Request>,
        timeout: Duration,
    ) -> Result<Applied, WriteError> {
        self.propose_seen(request, timeout).await.map(|(applied, _)| applied)
    }

    /// Like [`Handle::propose`], and also returns the revision and time of the state where the
    /// command was applied.
    ///
    /// # Errors
    /// As [`Handle::propose`].
    pub async fn propose_seen(
        &self,
        request: impl Into<Request>,
        timeout: Duration,
    ) -> Result<(Applied, Seen), WriteError> {
        let mut is_uncertain = false;
        let outcome = self.propose_until(request.into(), timeout, &mut is_uncertain).await;
        let unknown = WriteError::Unknown("an earlier attempt may have succeeded");
        outcome.map_err(|error| if is_uncertain { unknown } else { error })
    }

    /// Sets `is_uncertain` when it retries a renewal whose outcome is unknown.
    async fn propose_until(
        &self,
        mut request: Request,
        timeout: Duration,
        is_uncertain: &mut bool,
    ) -> Result<(Applied, Seen), WriteError> {
        if request.command.grows() {
            self.within_quota()?;
        }
        if self.stale_view().takes_time_and_owner() {
            request.wall_ms = wall_ms();
        } else {
            request.owner = None;
        }
        let payload = request.encode();
        let grows = request.command.grows();
        let renewed = self.renewed_by(&request);
        // Free the request, so that a large value is in memory only once during replication.
        drop(request);
        let deadline = Instant::now() + timeout;
        let mut status = self.shared.status.clone();
        loop {
            status.mark_unchanged();
            self.wait_for_room(grows, renewed.is_some(), deadline).await?;
            let proposed = self.propose_or_renew(payload.clone(), renewed.as_deref(), deadline);
            let leader = match proposed.await? {
                Proposed::Applied(Applied::Postponed) => {
                    let seen = self.seen();
                    if self.wait_for_deletions(seen, deadline).await {
                        continue;
                    }
                    return Ok((Applied::Postponed, seen));
                }
                Proposed::Applied(applied) => return Ok((applied, self.seen())),
                Proposed::NotLeader(leader) => {
                    leader.filter(|leader| *leader != self.shared.us.node)
                }
                Proposed::Overloaded => return Err(WriteError::Overloaded),
                // Renewals are safe to retry.
                Proposed::Unknown if renewed.is_some() => {
                    *is_uncertain = true;
                    None
                }
                Proposed::Unknown => {
                    return Err(WriteError::Unknown("leadership changed while it was replicated"));
                }
            };
            if let Some(leader) = leader {
                let left = deadline.saturating_duration_since(Instant::now());
                let (peers, trace) = (&self.shared.peers, self.trace.as_deref());
                // Boxed, so that writes on the leader do not pay for its size.
                let forward = Box::pin(peers.forward(leader, payload.clone(), left, trace));
                let reply = if renewed.is_some() {
                    let reply = Box::pin(self.unless_lost(forward, leader)).await;
                    *is_uncertain |= reply.is_none();
                    reply.unwrap_or(Ok(Reply::NotLeader))
                } else {
                    forward.await
                };
                match reply {
                    Ok(Reply::Applied(applied, seen)) => {
                        self.shared.leader_revision.fetch_max(seen.revision, Ordering::Relaxed);
                        if applied == Applied::Postponed
                            && self.wait_for_deletions(seen, deadline).await
                        {
                            continue;
                        }
                        return Ok((applied, seen));
                    }
                    Ok(Reply::Overloaded) => return Err(WriteError::Overloaded),
                    Ok(Reply::Full(0, 0)) => return Err(WriteError::NoSpace),
                    Ok(Reply::Full(limit, actual)) => {
                        return Err(WriteError::Full { limit, actual });
                    }
                    Ok(Reply::Unknown) => {
                        return Err(WriteError::Unknown("the leader could not confirm it"));
                    }
                    Err(ForwardError::Lost) => {
                        return Err(WriteError::Unknown("the leader did not answer"));
                    }
                    // The command was certainly not applied, so the next leader may get it.
                    Ok(Reply::NotLeader) | Err(ForwardError::Unreachable) => {}
                }
            }
            if let Some(why @ Unavailable::Removed) = self.unavailable() {
                return Err(WriteError::Unavailable(why));
            }
            if !wait_for_leader(&mut status, deadline).await {
                return Err(WriteError::NoLeader);
            }
        }
    }

    /// Waits until the deletions that postponed a command are finished. Returns `false` if that
    /// takes until the deadline.
    async fn wait_for_deletions(&self, seen: Seen, deadline: Instant) -> bool {
        let left = deadline.saturating_duration_since(Instant::now());
        Box::pin(self.until(left, |view| view.has_finished_deletions(seen.revision))).await
    }

    /// Revision and time of the state on this node.
    fn seen(&self) -> Seen {
        let view = self.stale_view();
        Seen { revision: view.revision(), time_ms: view.time_ms() }
    }

    /// The newest revision that this node knows of. It has applied it, or a leader sent it along
    /// with the answer to a forwarded command.
    #[must_use]
    pub fn known_revision(&self) -> u64 {
        self.stale_view().revision().max(self.shared.leader_revision.load(Ordering::Relaxed))
    }

    /// Rejects writes that grow the database, if it has reached its quota. While an operator's
    /// alarm is raised, the quota is 0.
    pub fn within_quota(&self) -> Result<(), WriteError> {
        // The history does not count: it has limits of its own, and a delete must make space at
        // once.
        let view = self.stale_view();
        let actual = self.shared.status.borrow().db_live_bytes.saturating_sub(view.past_bytes());
        let is_stopped = view.alarms().is_ok_and(|raised| !raised.is_empty());
        let limit = if is_stopped { 0 } else { self.shared.quota };
        if actual >= limit { Err(WriteError::Full { limit, actual }) } else { Ok(()) }
    }

    /// Rejects a write if the leader's disk is full. During a leadership transfer the write waits
    /// instead, so that it does not use up the remaining space.
    async fn wait_for_room(
        &self,
        grows: bool,
        only_renews: bool,
        deadline: Instant,
    ) -> Result<(), WriteError> {
        while !self.has_room(grows, only_renews) {
            if self.shared.pace.must_lead() || Instant::now() >= deadline {
                return Err(WriteError::NoSpace);
            }
            tokio::time::sleep(LEADER_POLL).await;
        }
        Ok(())
    }

    /// Whether there is disk space for a command. Always true on a follower, which forwards the
    /// command to a leader that may have space.
    fn has_room(&self, grows: bool, only_renews: bool) -> bool {
        let pace = &self.shared.pace;
        if only_renews || !pace.no_space() {
            return true;
        }
        let status = self.shared.status.borrow();
        let refuses = if grows {
            pace.refuses_growth(status.db_size_bytes, status.db_live_bytes)
        } else {
            pace.is_exhausted()
        };
        !refuses || status.role != RoleName::Leader
    }

    /// Proposes a command locally. On the leader, lease renewals are batched into a shared entry.
    async fn propose_or_renew(
        &self,
        payload: Bytes,
        renewed: Option<&[u64]>,
        deadline: Instant,
    ) -> Result<Proposed, WriteError> {
        match renewed {
            Some(ids) if self.shared.status.borrow().role == RoleName::Leader => {
                self.renew(ids.to_vec(), deadline).await
            }
            Some(_) | None => self.propose_here(payload, deadline).await,
        }
    }

    /// Proposes a command to this node, without forwarding it.
    pub(super) async fn propose_here(
        &self,
        payload: Bytes,
        deadline: Instant,
    ) -> Result<Proposed, WriteError> {
        let (waiter, answer) = Waiter::new(Waiter::Command);
        let task = Task::Propose(waiter, payload);
        self.shared.inbox.submit(task).await.map_err(|error| match error {
            SubmitError::Full => WriteError::Overloaded,
            SubmitError::Stopped => WriteError::Draining,
        })?;
        match timeout_at(deadline, answer).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(_)) => Err(WriteError::Unknown("the node stopped")),
            Err(_) => Err(WriteError::Unknown("not confirmed in time")),
        }
    }

    /// The state to read from. While no node leads, a linearizable read waits until `timeout`.
    pub async fn view(
        &self,
        consistency: Consistency,
        timeout: Duration,
    ) -> Result<View, ReadError> {
        if consistency == Consistency::Stale {
            let withheld = self.shared.published.is_withheld();
            return if withheld { Err(ReadError::Rebuilding) } else { Ok(self.stale_view()) };
        }
        let deadline = Instant::now() + timeout;
        let mut status = self.shared.status.clone();
        loop {
            status.mark_unchanged();
            let (waiter, answer) = Waiter::new(Waiter::Read);
            let task = if consistency == Consistency::Lease {
                Task::LeaseRead(waiter)
            } else {
                Task::Read(waiter)
            };
            self.shared.inbox.submit(task).await.map_err(|error| match error {
                SubmitError::Full => ReadError::Overloaded,
                SubmitError::Stopped => ReadError::Draining,
            })?;
            match timeout_at(deadline, answer).await {
                Ok(Ok(Readable::Yes)) => return Ok(self.stale_view()),
                Ok(Ok(Readable::No)) => {}
                Ok(Err(_)) => return Err(ReadError::Draining),
                Err(_) if status.borrow().leader.is_none() => return Err(ReadError::NoLeader),
                Err(_) => return Err(ReadError::TimedOut),
            }
            if let Some(why) = self.unavailable() {
                return Err(ReadError::Unavailable(why));
            }
            if !wait_for_leader(&mut status, deadline).await {
                return Err(ReadError::NoLeader);
            }
        }
    }

    /// Runs `chore` once on each thread that steps the node, unless the node is overloaded or
    /// stopped.
    pub fn run_on_each_thread(&self, chore: fn()) {
        drop(self.shared.inbox.try_send(Task::Chore(chore)));
    }

    /// Waits until this replica has applied entry `revision`. Returns `false` if that takes longer
    /// than `timeout`.
    pub async fn reached(&self, revision: u64, timeout: Duration) -> bool {
        self.until(timeout, |view| view.applied().0 >= revision).await
    }

    /// Waits until `predicate` holds for the local state. Returns `false` on timeout.
    pub async fn until(&self, timeout: Duration, is: impl Fn(&View) -> bool) -> bool {
        let (deadline, mut applied) = (Instant::now() + timeout, self.applied());
        while !is(&self.stale_view()) {
            if !matches!(timeout_at(deadline, applied.changed()).await, Ok(Ok(()))) {
                return false;
            }
        }
        true
    }

    /// Subscribes to the last applied index.
    #[must_use]
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.shared.applied.clone()
    }

    /// The local state, without waiting for a read index.
    #[must_use]
    pub fn stale_view(&self) -> View {
        View::new(self.shared.published.snapshot()).at(self.shared.time_ms.load(Ordering::Relaxed))
    }

    /// See [`Published::written_bytes`].
    #[must_use]
    pub fn written_bytes(&self) -> u64 {
        self.shared.published.written_bytes()
    }

    #[must_use]
    pub fn status(&self) -> Arc<Status> {
        Arc::clone(&self.shared.status.borrow()).now()
    }

    #[must_use]
    pub fn id(&self) -> u64 {
        self.shared.us.node.0
    }

    /// The URL of the leader, for redirects; `None` if it is unknown.
    #[must_use]
    pub fn leader_url(&self) -> Option<String> {
        let status = self.status();
        let leader = status.leader?;
        status.members.iter().find(|member| member.id == leader).map(|member| member.url.clone())
    }

    /// Defragments this node's database and waits for the result.
    pub async fn compact(&self) -> Result<Compacted, CompactError> {
        let (waiter, answer) = Waiter::new(Waiter::Compaction);
        let task = Task::Event(Event::Compact(waiter));
        self.shared.inbox.send(task).await.map_err(|_| CompactError::Stopping)?;
        let mut stopping = self.shared.stopping.subscribe();
        let answer = tokio::select! {
            answer = answer => answer,
            // Shutdown aborts the defragmentation.
            _ = stopping.wait_for(|stopping| *stopping) => return Err(CompactError::Stopping),
        };
        match answer {
            Ok(outcome) => outcome.map_err(CompactError::Refused),
            Err(_) => Err(CompactError::Stopping),
        }
    }

    /// Reads the whole disk and verifies all checksums. Corruption is repaired if possible.
    pub async fn scrub(&self) -> Result<Scrubbed, ScrubError> {
        if self.shared.scrubbing.swap(true, Ordering::AcqRel) {
            return Err(ScrubError::Busy);
        }
        let (reply, answer) = oneshot::channel();
        self.shared.scrubs.send(ScrubRequest::Run(reply)).map_err(|_| ScrubError::Stopping)?;
        let mut stopping = self.shared.stopping.subscribe();
        tokio::select! {
            answer = answer => answer.unwrap_or(Err(ScrubError::Stopping)),
            _ = stopping.wait_for(|stopping| *stopping) => Err(ScrubError::Stopping),
        }
    }

    /// A backup of everything that this replica has applied by now.
    pub async fn backup(&self) -> Result<Backup, BackupRefused> {
        let deadline = Instant::now() + CHECKPOINT_TIMEOUT;
        let upto = self.stale_view().applied();
        loop {
            if self.is_draining() {
                return Err(BackupRefused::Stopping);
            }
            if self.shared.published.is_withheld() {
                return Err(BackupRefused::Rebuilding);
            }
            let (reply, answer) = oneshot::channel();
            let sent = self.shared.inbox.send(Task::Backup(upto, reply)).await;
            sent.map_err(|_| BackupRefused::Stopping)?;
            match answer.await {
                Ok(Some(pinned)) => return Ok(Backup::new(self.shared.us.cluster, pinned)),
                Ok(None) if Instant::now() >= deadline => return Err(BackupRefused::TooSlow),
                Ok(None) => tokio::time::sleep(CHECKPOINT_POLL).await,
                Err(_) => return Err(BackupRefused::Stopping),
            }
        }
    }

    /// A snapshot of the local state for a long-running reader.
    pub async fn freeze(&self) -> Result<Frozen, ReadError> {
        let (reply, frozen) = oneshot::channel();
        self.shared.inbox.send(Task::Freeze(reply)).await.map_err(|_| ReadError::Draining)?;
        frozen.await.map_err(|_| ReadError::Draining)?.ok_or(ReadError::Rebuilding)
    }

    /// Finalizes an upgrade that members hold. Returns `false` if the newest rules have not begun
    /// within `timeout`. The caller has checked that all members know them.
    pub async fn finalize_upgrade(&self, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        let mut status = self.shared.status.clone();
        while Instant::now() < deadline {
            drop(self.shared.inbox.send(Task::Event(Event::FinalizeUpgrade)).await);
            let begun = status.wait_for(|status| status.rules == state::RULES.0);
            if timeout_at(deadline.min(Instant::now() + FINALIZE_POLL), begun).await.is_ok() {
                return self.status().rules == state::RULES.0;
            }
        }
        false
    }

    /// Why this node serves no clients now.
    #[must_use]
    pub fn unavailable(&self) -> Option<Unavailable> {
        *self.shared.unavailable.borrow()
    }

    /// Subscribes to [`Handle::unavailable`].
    #[must_use]
    pub fn availability(&self) -> watch::Receiver<Option<Unavailable>> {
        self.shared.unavailable.clone()
    }

    /// The last error of the connections to each member that has one.
    #[must_use]
    pub fn peer_errors(&self) -> Vec<(u64, String)> {
        let error = |id| Some((id, self.shared.peers.last_error(NodeId(id))?));
        self.status().members.iter().filter_map(|member| error(member.id)).collect()
    }

    /// A permit for one more watch, if there are fewer than `limit`.
    #[must_use]
    pub fn watch(&self, limit: u32) -> Option<WatchPermit> {
        self.shared.changes.permit(limit)
    }

    /// Waits until the node stops.
    pub async fn stopped(&self) {
        let mut stopping = self.shared.stopping.subscribe();
        // An error means that the node is gone.
        drop(stopping.wait_for(|stopping| *stopping).await);
    }

    #[must_use]
    pub fn is_draining(&self) -> bool {
        *self.shared.draining.borrow()
    }

    /// Waits until clients have to use another node, because this one shuts down or is unavailable.
    pub async fn leaving(&self) -> ReadError {
        let (mut released, mut unavailable) =
            (self.shared.released.subscribe(), self.availability());
        tokio::select! {
            // An error means that the node is gone.
            _ = released.wait_for(|released| *released) => ReadError::Draining,
            why = unavailable.wait_for(Option::is_some) => {
                why.ok().and_then(|why| *why).map_or(ReadError::Draining, ReadError::Unavailable)
            }
        }
    }

    /// Ends watches and the streams of peers. They would otherwise never end by themselves, and the
    /// listener waits for all connections.
    pub fn end_streams(&self) {
        self.release_clients();
        self.shared.stopping.send_replace(true);
    }

    /// Prepares the shutdown: `/readyz` fails and leadership is handed over. Then watches end, so
    /// that they resume on nodes that have a leader. Other requests are still served.
    ///
    /// If this node led, it returns only when its followers had time to learn of the next leader.
    /// If they still had commands on the way to this node when its connections close, the outcome
    /// of those commands would be unknown.
    pub async fn drain(&self) {
        self.shared.draining.send_replace(true);
        self.give_up_leadership().await;
        self.release_clients();
    }

    fn release_clients(&self) {
        self.shared.changes.end();
        self.shared.released.send_replace(true);
    }

    async fn give_up_leadership(&self) {
        let led = self.status().role == RoleName::Leader;
        let step_down = Task::Event(Event::StepDown);
        if self.shared.inbox.send(step_down).await.is_err() {
            return;
        }
        let mut status = self.shared.status.clone();
        let alone = |status: &Arc<Status>| status.members.iter().filter(|m| m.voter).count() < 2;
        let handed_over = status.wait_for(|status| {
            let another = status.role != RoleName::Leader && (!led || status.leader.is_some());
            another || alone(status)
        });
        // If the transfer fails, Raft aborts it and the other nodes elect a leader.
        let outcome = tokio::time::timeout(Duration::from_secs(2), handed_over).await;
        if led && outcome.is_ok_and(|status| status.is_ok_and(|status| !alone(&status))) {
            tokio::time::sleep(LEADER_SPREAD).await;
        }
    }
}

/// Waits until the leader changes, or for a short while. Returns `false` if the deadline has
/// passed.
pub(super) async fn wait_for_leader(
    status: &mut watch::Receiver<Arc<Status>>,
    deadline: Instant,
) -> bool {
    let leader = status.borrow().leader;
    let until = deadline.min(Instant::now() + LEADER_POLL);
    let changed = status.wait_for(|status| status.leader != leader);
    drop(timeout_at(until, changed).await);
    Instant::now() < deadline
}

/// Why a request of a peer failed. The HTTP service turns it into a status code.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The request was meant for another cluster or another node: 421.
    #[error("{0}")]
    Misdirected(String),
    /// The body is not a valid message: 400.
    #[error("{0}")]
    Malformed(String),
    /// A snapshot arrived corrupt: 422.
    #[error("{0}")]
    Damaged(String),
    /// The disk of this node has no space for a snapshot: 507.
    #[error("the disk of this node has no room for the snapshot")]
    NoRoom,
    /// The node cannot do it now, for the given reason: 503.
    #[error("{0}")]
    Unavailable(String),
}

impl Handle {
    /// Handles `POST /v1/raft/propose`, a command that a follower forwarded, and returns the
    /// encoded reply. It is never forwarded again.
    pub async fn peer_propose(&self, body: Bytes) -> Result<Bytes, PeerError> {
        let (payload, timeout) =
            peers::decode_forwarded(self.shared.us, body).ok_or_else(|| {
                PeerError::Misdirected(
                    "not a command forwarded to this node of this cluster".into(),
                )
            })?;
        let request = Request::decode(&payload)
            .ok_or_else(|| PeerError::Malformed("not a command of this version".into()))?;
        if request.command.grows()
            && let Err(WriteError::Full { limit, actual }) = self.within_quota()
        {
            return Ok(peers::encode_reply(&Reply::Full(limit, actual)));
        }
        let deadline = Instant::now() + timeout;
        let renewed = self.renewed_by(&request);
        let grows = request.command.grows();
        if self.wait_for_room(grows, renewed.is_some(), deadline).await.is_err() {
            return Ok(peers::encode_reply(&NO_SPACE));
        }
        let proposed = self.propose_or_renew(payload, renewed.as_deref(), deadline);
        let reply = match proposed.await {
            Ok(Proposed::Applied(applied)) => Reply::Applied(applied, self.seen()),
            Ok(Proposed::NotLeader(_))
            | Err(WriteError::NoLeader | WriteError::Draining | WriteError::Unavailable(_)) => {
                Reply::NotLeader
            }
            Ok(Proposed::Overloaded) | Err(WriteError::Overloaded) => Reply::Overloaded,
            Err(WriteError::Full { limit, actual }) => Reply::Full(limit, actual),
            Err(WriteError::NoSpace) => NO_SPACE,
            Ok(Proposed::Unknown) | Err(WriteError::Unknown(_)) => Reply::Unknown,
        };
        Ok(peers::encode_reply(&reply))
    }
}
