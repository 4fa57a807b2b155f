//! What a running node reports about itself: metrics after each step, and the status behind
//! `/v1/status`.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, Instant};

use super::foreign_clusters::ForeignClusters;
use super::task::Task;
use crate::node::clock::wall_ms;
use crate::peers::{Lost, Peers};
use engine::{
    APPLY_LAG_MAX, Alarm, Answer, Core, DefragError, Event, Measured, Refusal, Replaced,
    SlowLeader, Stall, Stalled, WitnessStatus, WriteError,
};
use raft::types::{ClusterId, Membership, NodeId};
use raft::{Raft, RoleKind, WaitsFor};
use settings::Config;
use state::View;
use store::disk::{FileKind, Observer};
use telemetry::metrics::{self, Metrics, PeerMetrics};

/// The role of a node in the current term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RoleName {
    /// Follows a leader, or waits for one.
    #[default]
    Follower,
    /// Campaigns for leadership, or asks whether it should.
    Candidate,
    Leader,
    /// Receives the log and does not vote.
    Learner,
}

impl From<RoleName> for api::answers::Role {
    fn from(role: RoleName) -> Self {
        match role {
            RoleName::Leader => Self::Leader,
            RoleName::Follower => Self::Follower,
            RoleName::Candidate => Self::Candidate,
            RoleName::Learner => Self::Learner,
        }
    }
}

/// One member, as this node knows it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MemberStatus {
    pub id: u64,
    pub url: String,
    /// Whether it votes. Learners do not.
    pub voter: bool,
    /// Whether it leads, as far as this node knows.
    pub leader: bool,
    /// Whether it is this node.
    pub is_self: bool,
    /// The incarnation of its data directory in hexadecimal; `None` if not known yet.
    pub incarnation: Option<String>,
    /// The last entry known to be on its disk. Only the leader knows it.
    pub match_index: Option<u64>,
    /// The next entry that the leader will send. Only the leader knows it.
    pub next_index: Option<u64>,
    /// How many entries it lacks. Only the leader knows it.
    pub lag: Option<u64>,
    /// Milliseconds since its last message; `None` if not known.
    pub last_contact_ms: Option<u64>,
    /// The version of its binary; `None` before its first message to this node.
    pub version: Option<String>,
    /// The newest rules that its binary knows; `None` before its first message to this node.
    pub knows_rules: Option<u8>,
    /// What blocks its promotion to voter.
    pub waits_for: Option<WaitsFor>,
    /// Its recent sync time. Only the leader knows that of other members.
    pub sync_us: Option<u64>,
    /// The recent round trip to it, if this node measures that.
    pub round_trip_us: Option<u64>,
    pub stalled: Option<Stalled>,
}

/// The status of a node. It is updated when the role or leader changes, at every tick while there
/// is activity, and every few ticks otherwise.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Status {
    pub id: u64,
    /// The cluster's id in hexadecimal.
    pub cluster_id: String,
    pub role: RoleName,
    pub term: u64,
    /// The node that it voted for in that term.
    pub voted_for: Option<u64>,
    /// The leader, if this node knows one.
    pub leader: Option<u64>,
    /// Since when this node has known no leader.
    pub leaderless_since: Option<Instant>,
    /// Last entry known to be committed.
    pub commit_index: u64,
    /// Last entry applied.
    pub applied_index: u64,
    /// The store's revision.
    pub revision: u64,
    /// Last entry in the log.
    pub last_log_index: u64,
    /// First entry in the log.
    pub first_log_index: u64,
    /// Bytes of log files.
    pub log_size_bytes: u64,
    /// Bytes of the database file.
    pub db_size_bytes: u64,
    /// Bytes of the database file that contain live data.
    pub db_live_bytes: u64,
    /// Keys stored.
    pub keys: u64,
    pub alarms: Vec<Alarm>,
    /// Whether it knows a leader and applies what is committed soon enough to serve clients.
    pub caught_up: bool,
    /// Milliseconds since it started.
    pub uptime_ms: u64,
    /// The configuration, while it is a joint one.
    pub joint: Option<Membership>,
    /// The rules that apply to the next entry.
    pub rules: u8,
    /// Whether it holds an upgrade.
    pub upgrade_held: bool,
    /// Committed entries that the cluster has replaced, by the member that still has them.
    pub replaced: Vec<Replaced>,
    pub members: Vec<MemberStatus>,
    /// Members that this node cannot reach.
    pub silent: Vec<u64>,
    pub slow_leader: Option<SlowLeader>,
    /// `None` if the cluster has no witness.
    pub witness: Option<WitnessStatus>,
    /// The other voting node, if this node votes in a cluster with a witness.
    pub(crate) partner: Option<NodeId>,
    /// When this status was made.
    made_at: Option<Instant>,
}

impl Status {
    /// Adds the apply-lag alarm to a stale status. The node publishes no status while it applies an
    /// entry, so a stale one means that applying has fallen behind.
    pub(crate) fn now(self: Arc<Self>) -> Arc<Self> {
        let is_old = self.made_at.is_some_and(|made_at| made_at.elapsed() >= APPLY_LAG_MAX);
        let alarm = Alarm::ApplyLag;
        if !is_old || self.alarms.contains(&alarm) {
            return self;
        }
        let mut status = Self::clone(&self);
        status.caught_up = false;
        status.alarms.push(alarm);
        Arc::new(status)
    }
}

/// Records the metrics of one node.
#[derive(Clone, Debug)]
pub(crate) struct MetricsRecorder {
    metrics: &'static Metrics,
    peers: PeerSeries,
    cluster_id: String,
    tick: Duration,
    last: Last,
}

/// The metrics of each peer. Peers come and go.
#[derive(Clone, Debug)]
pub(crate) struct PeerSeries {
    metrics: &'static Metrics,
    series: Arc<RwLock<BTreeMap<NodeId, PeerMetrics>>>,
}

impl PeerSeries {
    /// The metrics of one peer, if it is known.
    fn of(&self, peer: NodeId) -> Option<PeerMetrics> {
        self.series.read().unwrap_or_else(PoisonError::into_inner).get(&peer).cloned()
    }

    /// Begins to record metrics for this peer.
    pub(crate) fn add(&self, peer: NodeId) {
        let mut series = self.series.write().unwrap_or_else(PoisonError::into_inner);
        series.entry(peer).or_insert_with(|| self.metrics.peer(peer.0));
    }

    /// Sets how many entries each peer lacks. Only the leader knows that, and only for members. All
    /// other peers get 0, because an old value would otherwise stay for ever.
    fn set_lags(&self, lags: &BTreeMap<NodeId, u64>) {
        for (peer, series) in &*self.series.read().unwrap_or_else(PoisonError::into_inner) {
            series.lag_entries.set(metrics::lossy(lags.get(peer).copied().unwrap_or(0)));
        }
    }

    /// Sets for how long each peer has made no progress.
    fn set_stalls(&self, stalled: impl Fn(NodeId) -> Option<Stalled>) {
        for (peer, series) in &*self.series.read().unwrap_or_else(PoisonError::into_inner) {
            let duration = Duration::from_micros(stalled(*peer).map_or(0, |it| it.duration_us));
            series.stalled_seconds.set(duration.as_secs_f64());
        }
    }
}

/// Role and leader after the last step, to detect changes.
#[derive(Clone, Debug, Default)]
struct Last {
    role: RoleName,
    leader: Option<NodeId>,
}

/// The role of this node by its public name.
pub(crate) fn role_name(raft: &Raft) -> RoleName {
    match raft.role() {
        RoleKind::Follower if raft.membership().is_voter(raft.id()) => RoleName::Follower,
        RoleKind::Follower => RoleName::Learner,
        RoleKind::PreCandidate | RoleKind::Candidate => RoleName::Candidate,
        RoleKind::Leader => RoleName::Leader,
    }
}

impl MetricsRecorder {
    pub(crate) fn new(metrics: &'static Metrics, cluster: ClusterId, config: &Config) -> Self {
        metrics.process_start.set(metrics::lossy(wall_ms() / 1000));
        metrics.idempotency_limit.set(metrics::lossy(config.storage.idempotency_bytes));
        let settings = &metrics.settings;
        settings.watches.set(config.limits.watches);
        settings.scrub_interval.set(config.storage.scrub_interval.as_secs_f64());
        metrics.name_node(config.node.id);
        let peers = PeerSeries { metrics, series: Arc::default() };
        let cluster_id = cluster.to_string();
        Self { metrics, peers, cluster_id, tick: config.raft.tick, last: Last::default() }
    }

    pub(crate) fn peers(&self) -> PeerSeries {
        self.peers.clone()
    }

    /// Records what happened in a step. If `gauges` is set, the current values are recorded as
    /// well.
    pub(crate) fn record_step<W>(&mut self, core: &Core<W>, measured: &Measured, gauges: bool) {
        let metrics = self.metrics;
        let raft = core.raft();
        let (role, leader) = (role_name(raft), raft.leader());
        if role != self.last.role {
            match role {
                RoleName::Candidate => metrics.elections_started.increment(1),
                RoleName::Leader => metrics.elections_won.increment(1),
                RoleName::Follower | RoleName::Learner => {}
            }
        }
        if leader.is_some() && leader != self.last.leader {
            metrics.leader_changes.increment(1);
        }
        self.last.role = role;
        self.last.leader = leader.or(self.last.leader);
        if measured.batch_entries > 0 {
            metrics.log_batch_entries.record(metrics::lossy(measured.batch_entries));
        }
        for micros in &measured.commit_latency_us {
            metrics.commit_latency.record(Duration::from_micros(*micros).as_secs_f64());
        }
        for (peer, micros) in &measured.round_trips_us {
            if let Some(series) = self.peers.of(*peer) {
                series.round_trip.record(Duration::from_micros(*micros).as_secs_f64());
            }
        }
        for (peer, is_silent) in &measured.silence {
            if *is_silent {
                telemetry::log!(WARN, %peer, "a member is unreachable; raising the peer-silent alarm");
            } else {
                telemetry::log!(INFO, %peer, "a member is no longer reported as unreachable");
            }
        }
        for (learner, stall) in &measured.stalled_learners {
            let url = core.address(*learner).unwrap_or_default();
            let waits_for = match stall {
                Stall::Unreachable => "a connection from the leader",
                Stall::Behind => "the log",
                Stall::ThirdMember => "a third member",
            };
            telemetry::log!(
                WARN,
                %learner,
                url,
                waits_for,
                "a learner has not been promoted; raising the learner-stalled alarm"
            );
        }
        if measured.applied > 0 {
            metrics.applied_batches.increment(1);
            metrics.applied_entries.increment(measured.applied);
        }
        if measured.installed {
            metrics.snapshots.received.increment(1);
        }
        if let Some(micros) = measured.defrag_us {
            let took = Duration::from_micros(micros).as_secs_f64();
            metrics.db_defrags.duration.record(took);
        }
        metrics.repaired_entries.increment(measured.repaired);
        metrics.digest_mismatches.increment(measured.digest_mismatches);
        for why in &measured.lost_databases {
            metrics.lost_databases.increment(1);
            telemetry::log!(ERROR, %why, "the database was quarantined and is being rebuilt");
        }
        if measured.repaired > 0 {
            telemetry::log!(WARN, entries = measured.repaired, "corrupt log entries were repaired");
        }
        if gauges {
            self.gauges(core);
        }
    }

    fn gauges<W>(&self, core: &Core<W>) {
        let (metrics, raft) = (self.metrics, core.raft());
        let role: u32 = match role_name(raft) {
            RoleName::Follower => 0,
            RoleName::Candidate => 1,
            RoleName::Leader => 2,
            RoleName::Learner => 3,
        };
        metrics.role.set(role);
        metrics.term.set(metrics::lossy(raft.term().0));
        metrics.has_leader.set(u32::from(raft.leader().is_some()));
        metrics.commit_index.set(metrics::lossy(raft.commit().0));
        metrics.applied_index.set(metrics::lossy(core.applied().0));
        let now = Duration::from_millis(wall_ms());
        metrics.caught_up_time.set(now.saturating_sub(core.apply_lag()).as_secs_f64());
        let snapshot = core.published().snapshot();
        metrics.rules.set(u32::from(snapshot.state().rules.0));
        metrics.kv_revision.set(metrics::lossy(snapshot.state().revision));
        metrics.kv_keys.set(metrics::lossy(state::keys(&snapshot)));
        metrics.idempotency_bytes.set(metrics::lossy(snapshot.state().session_bytes));
        // Sweeps and scrubs report a corrupt page.
        if let Ok(overdue_ms) = state::overdue_ms(&snapshot, core.time_ms().load(Ordering::Relaxed))
        {
            metrics.expiry_overdue.set(Duration::from_millis(overdue_ms).as_secs_f64());
        }
        metrics.log_size_bytes.set(metrics::lossy(core.log().size_bytes()));
        metrics.db_size_bytes.set(metrics::lossy(core.db().size_bytes()));
        metrics.db_live_bytes.set(metrics::lossy(core.db().live_bytes()));
        // As `Handle::within_quota` counts them.
        let past = View::new(snapshot).past_bytes();
        let counted = core.db().live_bytes().saturating_sub(past);
        metrics.db_quota_used_bytes.set(metrics::lossy(counted));
        let last = raft.last().index.0;
        let lag = |matched: u64| last.saturating_sub(matched);
        let lags = raft.progress().map(|(id, progress)| (id, lag(progress.matched.0))).collect();
        self.peers.set_lags(&lags);
        self.peers.set_stalls(|peer| core.stalled(peer));
    }

    /// Counts and logs an answer to a client.
    pub(crate) fn answered(&self, answer: &Answer) {
        match answer {
            Answer::Write { result: Ok(_), .. } => self.metrics.proposals_applied.increment(1),
            Answer::Write { result: Err(WriteError::Unknown(_)), .. } => {
                self.metrics.proposals_unknown.increment(1)
            }
            Answer::Write { result: Err(_), .. } => self.metrics.proposals_refused.increment(1),
            Answer::Defragmented(Ok(done)) => {
                self.metrics.db_defrags.done.increment(1);
                telemetry::log!(
                    INFO,
                    before_bytes = done.before_bytes,
                    after_bytes = done.after_bytes,
                    revision = done.revision,
                    "the database was compacted"
                );
            }
            Answer::Defragmented(Err(DefragError::Busy)) => {}
            Answer::Defragmented(Err(why)) => {
                self.metrics.db_defrags.failed.increment(1);
                telemetry::log!(
                    ERROR,
                    ?why,
                    "the database was not compacted; its file is unchanged"
                );
            }
            Answer::Changed(Ok(index)) => {
                telemetry::log!(INFO, %index, "the membership was changed")
            }
            Answer::HandingOver(outcome) => match outcome {
                Ok(to) => telemetry::log!(INFO, %to, "transferring leadership on request"),
                Err(why) => telemetry::log!(INFO, ?why, "leadership transfer failed"),
            },
            Answer::Changed(Err(_))
            | Answer::Readable
            | Answer::NotReadable(_)
            | Answer::Installed(_) => {}
        }
    }

    pub(crate) fn checkpoint(&self, micros: u64) {
        self.metrics.db_checkpoint_duration.record(Duration::from_micros(micros).as_secs_f64());
    }

    /// Counts a snapshot that was sent and installed.
    pub(crate) fn snapshot_sent(&self, installed: bool) {
        if installed {
            self.metrics.snapshots.sent.increment(1);
        }
    }

    /// The counter of snapshots that continued after their connection broke.
    pub(crate) fn resumes(&self) -> &'static ::metrics::Counter {
        &self.metrics.snapshots.resumes
    }

    pub(crate) fn status<W>(&self, core: &Core<W>, peers: &Peers, now_us: u64) -> Status {
        let raft = core.raft();
        let snapshot = core.published().snapshot();
        let leads = raft.is_leader();
        let last = raft.last().index.0;
        let tick_ms = u64::try_from(self.tick.as_millis()).unwrap_or(u64::MAX);
        let membership = raft.membership();
        let members = membership
            .members()
            .into_iter()
            .map(|id| {
                let is_self = id == raft.id();
                let peer =
                    raft.progress().find(|(peer, _)| *peer == id).map(|(_, progress)| progress);
                let matched = if is_self && leads {
                    Some(raft.durable().0)
                } else {
                    peer.map(|peer| peer.matched.0)
                };
                MemberStatus {
                    id: id.0,
                    url: core.address(id).unwrap_or_default().to_owned(),
                    voter: membership.is_voter(id),
                    incarnation: membership
                        .incarnations
                        .get(&id)
                        .map(|incarnation| format!("{incarnation:016x}")),
                    leader: raft.leader() == Some(id),
                    is_self,
                    match_index: matched,
                    next_index: peer.map(|peer| peer.next.0),
                    lag: matched.map(|matched| last.saturating_sub(matched)),
                    last_contact_ms: if is_self {
                        Some(0)
                    } else {
                        peer.map(|peer| u64::from(peer.silent_ticks).saturating_mul(tick_ms))
                    },
                    version: if is_self {
                        Some(metrics::VERSION.to_owned())
                    } else {
                        peers.version(id)
                    },
                    knows_rules: core.known_rules(id).map(|rules| rules.0),
                    waits_for: raft.waits_for(id),
                    sync_us: core.sync_us(id),
                    round_trip_us: core.round_trip_us(id),
                    stalled: core.stalled(id),
                }
            })
            .collect();
        let caught_up = raft.leader().is_some()
            && core.keeps_up()
            && (!leads || raft.terms().at(raft.commit()) == Some(raft.term()));
        Status {
            id: raft.id().0,
            cluster_id: self.cluster_id.clone(),
            role: role_name(raft),
            term: raft.term().0,
            voted_for: raft.voted_for().map(|vote| vote.0),
            leader: raft.leader().map(|leader| leader.0),
            leaderless_since: None,
            commit_index: raft.commit().0,
            applied_index: core.applied().0,
            revision: snapshot.state().revision,
            last_log_index: last,
            first_log_index: core.log().first().0,
            log_size_bytes: core.log().size_bytes(),
            db_size_bytes: core.db().size_bytes(),
            db_live_bytes: core.db().live_bytes(),
            keys: state::keys(&snapshot),
            alarms: core.alarms(),
            caught_up,
            uptime_ms: now_us / 1000,
            joint: membership.is_joint().then(|| membership.clone()),
            rules: snapshot.state().rules.0,
            upgrade_held: core.holds_upgrade(),
            replaced: core.replaced(),
            members,
            silent: core.silent().map(|id| id.0).collect(),
            slow_leader: core.slow_leader(),
            witness: core.witness_status(),
            partner: raft.partner(),
            made_at: Some(Instant::now()),
        }
    }
}

/// Records syncs and mappings of the files.
#[derive(Debug)]
pub(crate) struct FileObserver(pub(crate) &'static Metrics);

impl FileObserver {
    fn file(&self, kind: FileKind) -> &metrics::FileMetrics {
        match kind {
            FileKind::Log => &self.0.log_file,
            FileKind::Db | FileKind::Auxiliary => &self.0.db_file,
        }
    }
}

impl Observer for FileObserver {
    fn synced(&self, kind: FileKind, bytes: u64, took: Duration) {
        self.file(kind).synced(bytes, took);
    }

    fn sync_failed(&self, kind: FileKind) {
        self.file(kind).sync_failed();
    }

    fn mapped(&self, kind: FileKind, bytes: u64) {
        if kind != FileKind::Auxiliary {
            self.file(kind).mapped(bytes);
        }
    }

    fn unmapped(&self, kind: FileKind, bytes: u64) {
        if kind != FileKind::Auxiliary {
            self.file(kind).unmapped(bytes);
        }
    }
}

/// Gets the events of the peer connections: counts packets, and reports lost ones to the node.
#[derive(Debug)]
pub(crate) struct PeerObserver {
    pub(crate) peers: PeerSeries,
    pub(crate) inbox: super::inbox::Inbox,
    pub(crate) foreign_clusters: Arc<ForeignClusters>,
    pub(crate) refusals: tokio::sync::mpsc::Sender<Refusal>,
}

impl Lost for PeerObserver {
    fn lost(&self, peer: NodeId) {
        // If the inbox is full, the event is dropped. The protocol notices the missing answers
        // anyway.
        let event = Event::Unreachable(peer);
        drop(self.inbox.try_send(Task::Event(event)));
    }

    fn other_cluster(&self, cluster: ClusterId) {
        self.foreign_clusters.note_foreign(cluster);
    }

    fn disowned(&self) {
        drop(self.inbox.try_send(Task::Event(Event::Disowned)));
    }

    fn refused(&self, refusal: Refusal) {
        // A dropped refusal is repeated with the next request.
        drop(self.refusals.try_send(refusal));
    }

    fn counted(&self, peer: NodeId, sent: bool) {
        if let Some(series) = self.peers.of(peer) {
            if sent { &series.messages_sent } else { &series.messages_dropped }.increment(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lag of a peer in the text that Prometheus scrapes.
    fn lag(peer: u64) -> String {
        let series = format!("mmapd_raft_peer_lag_entries{{peer=\"{peer}\"}} ");
        let text = metrics::render();
        let number = text.lines().find_map(|line| line.strip_prefix(&series));
        number.expect("a series of the peer").to_owned()
    }

    #[test]
    fn the_lag_of_a_peer_ends_with_leadership_and_with_its_membership() {
        let peers = PeerSeries { metrics: metrics::install(), series: Arc::default() };
        // No other test of this process has peers of these names.
        let [a, b] = [NodeId(7_001), NodeId(7_002)];
        peers.add(a);
        peers.add(b);
        peers.set_lags(&BTreeMap::from([(a, 20_000), (b, 5)]));
        assert_eq!((lag(a.0), lag(b.0)), ("20000".into(), "5".into()));
        peers.set_lags(&BTreeMap::from([(b, 6)]));
        assert_eq!((lag(a.0), lag(b.0)), ("0".into(), "6".into()), "a is no member any more");
        peers.set_lags(&BTreeMap::new());
        assert_eq!((lag(a.0), lag(b.0)), ("0".into(), "0".into()), "this node does not lead");
    }

    #[test]
    fn a_node_that_makes_no_status_is_behind() {
        let made = |ago| {
            let made_at = Instant::now().checked_sub(ago);
            Arc::new(Status { caught_up: true, made_at, ..Status::default() }).now()
        };
        assert!(made(Duration::ZERO).caught_up);
        let old = made(APPLY_LAG_MAX);
        assert_eq!((old.caught_up, &old.alarms[..]), (false, &[Alarm::ApplyLag][..]));
    }
}
