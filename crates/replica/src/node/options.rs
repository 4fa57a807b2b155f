//! Turns the settings into options of the files and the core, and takes the locks that keep other
//! processes away from the files.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raft::types::{Membership, NodeId};
use state::{Limits, Sweep};
use store::disk::{LinuxDisk, Observer, parent};
use store::inspect::readonly::ReadOnlyDisk;
use store::{DbOptions, Disk, Identity, LogOptions, Reserve, Shrink, StoreError};

use super::random::{draw_cluster, random_u64};
use super::runtime::settings_mirror::history_limits;
use engine::data_dir::{ClusterSettings, DataDir, Joined};
use engine::{CoreOptions, OpenOptions, node_ids};
use settings::{CHECKPOINT_DIRTY_BYTES, Config, Storage};

/// How long the log retains entries for an unresponsive member.
const ABSENT_TIMEOUT: Duration = Duration::from_mins(5);

/// Threads that read uncached pages for entries. As many read them for clients.
pub(super) const PAGE_READERS: usize = 32;

/// Nodes compare their states at every multiple of this index.
const DIGEST_ENTRIES: u64 = 4096;
/// How many bytes the database file grows by at a time. What a checkpoint does not use of them, it
/// fills with zeros.
const DB_GROW: u64 = 4 << 20;

/// Creates, opens and locks the data directories. Everything that is written through the result
/// reaches them, wherever their paths lead later.
pub fn lock(config: &Config) -> Result<DataDir, StoreError> {
    lock_observed(config, None)
}

pub(super) fn lock_observed(
    config: &Config,
    observer: Option<Arc<dyn Observer>>,
) -> Result<DataDir, StoreError> {
    let Storage { db, log, .. } = &config.storage;
    store::refuse_foreign_files(db, log)?;
    let directories = [&*parent(db), log];
    let disk = LinuxDisk::new(None);
    for directory in directories {
        disk.make_dir(directory)?;
        // If it belongs to another user, the error should name it, and not the log inside it.
        disk.list(directory)?;
    }
    DataDir::lock(Arc::new(LinuxDisk::anchored(observer, &directories)?), db, log)
}

/// A read-only view of wherever the paths lead at the moment.
#[must_use]
pub fn peek(config: &Config) -> DataDir {
    DataDir::unlocked(Arc::new(ReadOnlyDisk), &config.storage.db, &config.storage.log)
}

pub(super) fn cluster_settings(config: &Config) -> ClusterSettings {
    let cluster = &config.cluster;
    ClusterSettings {
        id: config.node.id,
        name: cluster.name.clone(),
        members: config.members(),
        lists_peers: !cluster.peers.is_empty(),
        is_automatic: cluster.automatic,
        joins: !cluster.join.is_empty(),
        names_cluster: !cluster.id.is_empty(),
        is_networked: config.is_networked(),
    }
}

pub(super) fn open_options(config: &Config, joined: Option<Joined>) -> OpenOptions {
    let members = node_ids(&config.members());
    let node = NodeId(config.node.id);
    let mut raft = raft::config::Config::new(node, random_u64());
    raft.election_ticks = config.raft.election_ticks();
    raft.heartbeat_ticks = config.raft.heartbeat_ticks();
    raft.max_inflight = usize::try_from(config.raft.max_inflight).unwrap_or(usize::MAX);
    raft.max_uncommitted_bytes = config.raft.max_uncommitted;
    let micros = |range: Duration| u64::try_from(range.as_micros()).unwrap_or(u64::MAX);
    raft.lease = config.raft.lease_span().map(micros);
    let fresh = match &joined {
        Some(joined) => Identity { cluster: joined.cluster, node, incarnation: joined.incarnation },
        None => Identity { cluster: draw_cluster(), node, incarnation: random_u64() },
    };
    OpenOptions {
        fresh,
        log: LogOptions {
            dir: config.storage.log.clone(),
            segment_bytes: config.storage.segment,
            repairable: members.len() > 1 || joined.is_some(),
        },
        members,
        joined: joined.map(|joined| joined.membership),
        db: db_options(config),
        raft,
        rules: state::RULES,
    }
}

/// The configured member list, for [`engine::Core::list_members`]. etcd's list has no IDs, so those
/// of the other members are guessed; each corrects its address when it is reached.
pub(super) fn listed_members(config: &Config, stored: &Membership) -> BTreeMap<NodeId, String> {
    let urls = &config.etcd.peer_urls;
    if urls.is_empty() {
        return config.cluster.peers.iter().map(|it| (NodeId(it.id), it.url.clone())).collect();
    }
    let own = (NodeId(config.node.id), config.node.advertise.clone());
    let is_stored = |url: &String| stored.addresses.values().any(|it| it == url);
    // kubeadm's first node lists only itself, however large its cluster has become.
    if urls.len() < 2 || !urls.contains(&own.1) || urls.iter().any(is_stored) {
        return BTreeMap::new();
    }
    let ids = stored.members().into_iter().filter(|id| *id != own.0);
    let others = urls.iter().filter(|url| **url != own.1).cloned();
    ids.zip(others).chain([own.clone()]).collect()
}

pub(super) fn db_options(config: &Config) -> DbOptions {
    DbOptions {
        path: config.storage.db.clone(),
        map_max: config.storage.map_max,
        patch_from: store::db::PATCH_FROM,
        grow_step: DB_GROW,
        shrink: Shrink::default(),
    }
}

/// On a full disk the database file grows into the reserve, and must leave space there for the log.
pub(super) fn grow_step_within(reserve: &Reserve) -> u64 {
    reserve.bytes().map_or(DB_GROW, |bytes| (bytes / 2).min(DB_GROW))
}

pub(super) fn core_options(config: &Config) -> CoreOptions {
    let tick = config.raft.tick.as_millis().max(1);
    let interval = config.storage.checkpoint_interval.as_millis() / tick;
    let history = history_limits(&config.storage);
    let idempotency_ms =
        u64::try_from(config.storage.idempotency_window.as_millis()).unwrap_or(u64::MAX);
    CoreOptions {
        batch_bytes: usize::try_from(config.raft.max_batch).unwrap_or(usize::MAX),
        inflight_bytes: usize::try_from(config.raft.max_inflight_bytes).unwrap_or(usize::MAX),
        checkpoint_log_bytes: config.storage.checkpoint_log,
        checkpoint_dirty_bytes: CHECKPOINT_DIRTY_BYTES,
        checkpoint_ample_bytes: config.checkpoint_ample_bytes(),
        checkpoint_ticks: u64::try_from(interval).unwrap_or(u64::MAX),
        removed_ticks: 2 * config.raft.election_ticks(),
        page_read_ticks: 20 * config.raft.election_ticks(),
        absent_ticks: u32::try_from(ABSENT_TIMEOUT.as_millis() / tick).unwrap_or(u32::MAX),
        election_timeout_us: u64::try_from(config.raft.election_timeout.as_micros())
            .unwrap_or(u64::MAX),
        mark_ticks: u64::try_from(50_u128.div_ceil(tick)).map_or(2, |ticks| ticks.max(2)),
        log_retain_bytes: config.storage.log_retain,
        log_max_bytes: if config.storage.log_retain == 0 {
            0
        } else {
            let extra = config.storage.extra_segments.saturating_mul(config.storage.segment);
            config.storage.log_retain.saturating_add(extra)
        },
        page_readers: PAGE_READERS,
        digest_entries: DIGEST_ENTRIES,
        history_age_us: history.age_us,
        limits: Limits::PRODUCTION,
        sweep: Sweep {
            young: None,
            expire: true,
            history_events: history.events,
            history_bytes: history.bytes,
            idempotency_ms,
            idempotency_min_ms: Some(idempotency_ms.min(state::OUTCOME_MIN_MS)),
            idempotency_count: u64::MAX,
            idempotency_bytes: config.storage.idempotency_bytes,
        },
    }
}
