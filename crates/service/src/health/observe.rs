//! What this node observes about itself.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use crate::peer_requests::{PaddedStatusRequest, StatusRequest, ask_within};
use crate::{RequestContext, accounts, cluster, cluster_settings};
use api::health::{DiskSpace, Observations, SlowLeader, Validity, WitnessEvidence, WitnessVote};
use api::show_duration;
use credentials::auth::Certificate;
use credentials::pki::CLOCK_SKEW;
use replica::node::{Holder, WitnessStatus, wall_ms};
use replica::tasks;
use store::disk::parent;
use telemetry::metrics::{self, lossy};

const DISK_TIMEOUT: Duration = Duration::from_secs(1);
const LINK_TIMEOUT: Duration = Duration::from_millis(1200);
/// Small requests that must overtake a large one, and the pause before each.
const OVERTAKING_PROBES: u32 = 3;
const OVERTAKING_PAUSE: Duration = Duration::from_millis(250);
/// The two directories are measured one after the other, so their free space can differ although
/// they share a file system.
const SAME_DISK_TOLERANCE: u64 = 16 << 20;

pub(super) fn millis(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX)
}

/// Reveals nothing that needs more than `observe`.
pub async fn observations(context: &RequestContext) -> Observations {
    let (disks, links) = tokio::join!(disks(context), links(context));
    let voters_with =
        |state| links.iter().filter(|(_, link)| *link == state).map(|(id, _)| *id).collect();
    let (raft, status) = (&context.config.raft, context.handle.status());
    let raft_settings = [
        ("raft.election_timeout", show_duration(raft.election_timeout)),
        ("raft.lease", raft.lease.to_string()),
    ];
    let auth = accounts::status(context);
    let settings = cluster_settings::own(context).settings;
    Observations {
        node: context.handle.id(),
        disks,
        memory_bytes: metrics::resident_memory_bytes(),
        certificate: certificate(context),
        sync_ms: metrics::install().log_file.recent_sync_time().map(millis),
        election_timeout_ms: millis(raft.election_timeout),
        unavailable: context.handle.unavailable().map(|cause| cause.to_string()),
        silent: status.silent.clone(),
        unreachable: voters_with(Link::Down),
        loses_large_packets: voters_with(Link::LosesLargePackets),
        authenticates: auth.enabled,
        tokens_file: auth.tokens_file,
        cluster_settings: settings.into_iter().map(|it| (it.name, it.value)).collect(),
        raft_settings: raft_settings.map(|(name, value)| (name.to_owned(), value)).into(),
        backups: context.backup_threads.evidence(),
        writers: context.activity.writers(Instant::now()),
        connections: Some(context.connections.usage(&context.config)),
        stalled: status.members.iter().find(|it| it.is_self).and_then(cluster::stalled),
        is_catching_up: status.leader.is_some_and(|id| id != status.id) && !status.caught_up,
        slow_leader: status.slow_leader.map(|it| SlowLeader {
            delay_ms: it.delay_us / 1000,
            bottleneck: it.bottleneck.as_str().to_owned(),
            faster: it.faster.0,
            faster_delay_ms: it.faster_delay_us / 1000,
        }),
        witness: status.witness.as_ref().map(|it| witness(it, status.id)),
        time_ms: wall_ms(),
    }
}

fn witness(status: &WitnessStatus, own: u64) -> WitnessEvidence {
    let vote = match status.holder {
        None => WitnessVote::NoRecord,
        Some(Holder::Nobody) => WitnessVote::Revoked,
        Some(Holder::Solo(solo)) if solo.node.0 != own => WitnessVote::OtherNode,
        Some(_) if status.lacks_last => WitnessVote::LogBehind,
        Some(_) if status.grants_vote => WitnessVote::Granted,
        Some(_) => WitnessVote::Restarted,
    };
    WitnessEvidence {
        id: cluster::witness(status).id,
        is_ready: status.is_ready,
        names_both: status.names_both,
        vote,
        failure: status.failure.clone(),
        loss: status.loss.map(|loss| loss.to_string()),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Link {
    Works,
    Down,
    LosesLargePackets,
}

/// Followers send each other nothing, so a broken link between them shows only in an election.
async fn links(context: &RequestContext) -> Vec<(u64, Link)> {
    let status = context.handle.status();
    let voters = status.members.iter().filter(|it| it.voter && !it.is_self).map(|it| it.id);
    join_all(voters.map(|id| async move { (id, probe_link(context, id).await) })).await
}

async fn probe_link(context: &RequestContext, id: u64) -> Link {
    let began = Instant::now();
    if ask_within(context, id, &StatusRequest, LINK_TIMEOUT).await.is_err() {
        return Link::Down;
    }
    // A busy peer delays small requests too, so the large one is lost only if several overtake it.
    let overtaken = async {
        for _ in 0..OVERTAKING_PROBES {
            sleep(OVERTAKING_PAUSE).await;
            ask_within(context, id, &StatusRequest, OVERTAKING_PAUSE).await.ok()?;
        }
        Some(Link::LosesLargePackets)
    };
    let left = LINK_TIMEOUT.saturating_sub(began.elapsed());
    tokio::select! {
        _ = ask_within(context, id, &PaddedStatusRequest, left) => Link::Works,
        link = overtaken => link.unwrap_or(Link::Works),
    }
}

fn certificate(context: &RequestContext) -> Option<Validity> {
    let identities = [context.certificates.now(), context.client_certificates.now()];
    let all = identities.iter().flatten().map(|it| (it, Certificate::read(it.first_to_expire())));
    let (identity, first) = all.min_by_key(|(_, certificate)| certificate.end())?;
    let backdated_ms = if context.config.tls.managed { millis(CLOCK_SKEW) } else { 0 };
    Some(Validity {
        from_ms: u64::from(first.start()) * 1000 + backdated_ms,
        until_ms: u64::from(first.end()) * 1000,
        is_ca: identity.first_to_expire() != identity.certificate(),
    })
}

/// Measures the disks, and updates their trends and metrics. Empty if that fails or hangs.
pub(super) async fn disks(context: &RequestContext) -> Vec<DiskSpace> {
    let handle = context.handle.clone();
    let storage = &context.config.storage;
    let metrics = metrics::install();
    let places = [
        ("database", parent(&storage.db), &metrics.db_file),
        ("log", storage.log.clone(), &metrics.log_file),
    ];
    let measured = async {
        let mut trends = Arc::clone(&context.health.trends).lock_owned().await;
        let measure = move || {
            let mut disks = Vec::new();
            for ((name, directory, metrics), trend) in places.iter().zip(trends.iter_mut()) {
                let (free_bytes, total_bytes) = handle.disk_space(directory)?;
                metrics.disk_free_bytes.set(lossy(free_bytes));
                metrics.disk_size_bytes.set(lossy(total_bytes));
                let full_in_seconds =
                    trend.record(Instant::now(), free_bytes).map(|it| it.as_secs());
                let holds = vec![(*name).to_owned()];
                disks.push(DiskSpace { holds, free_bytes, total_bytes, full_in_seconds });
            }
            Some(disks)
        };
        tasks::spawn_blocking(measure).await.ok().flatten()
    };
    let mut disks = timeout(DISK_TIMEOUT, measured).await.ok().flatten().unwrap_or_default();
    disks.dedup_by(|log, database| {
        let tolerance = SAME_DISK_TOLERANCE.min(log.total_bytes / 100);
        let is_same = log.total_bytes == database.total_bytes
            && log.free_bytes.abs_diff(database.free_bytes) <= tolerance;
        if is_same {
            database.holds.append(&mut log.holds);
        }
        is_same
    });
    disks
}
