//! Detects nodes of other clusters that send packets to this one, or that answer at the address of
//! one of its members.
//!
//! This happens when an operator forgets an old machine, restores a backup beside the old cluster,
//! or reuses an address. Clients that know both clusters then read old data from one and new data
//! from the other. So both sides raise an alarm.
//!
//! A node that bootstrapped alone may have done so by mistake, because its volume was not mounted
//! and no other node was up to object. If an authenticated node addresses it as a member of another
//! cluster, it stops serving clients until its settings name its cluster (`cluster.id`).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use credentials::auth::SharedAuthStore;
use engine::data_dir::{DataDir, Marker};
use raft::types::ClusterId;
use settings::Config;
use store::StoreError;

/// How long the alarm lasts after the last sign of another cluster.
const ALARM: Duration = Duration::from_secs(10);

/// What this node knows about other clusters nearby.
#[derive(Debug)]
pub(crate) struct ForeignClusters {
    dir: DataDir,
    config: Config,
    access: SharedAuthStore,
    last: Mutex<Option<Instant>>,
    /// Whether this node has stopped serving clients.
    isolated: AtomicBool,
    /// Whether the marker file of that isolation could not be written, for example on a full disk.
    is_unsaved: AtomicBool,
}

impl ForeignClusters {
    /// Restores the isolation from its marker file, unless `cluster.id` has been set since.
    pub(crate) fn new(
        dir: &DataDir,
        config: &Config,
        access: SharedAuthStore,
    ) -> Result<Self, StoreError> {
        let isolated = dir.has(Marker::Claimed)?;
        if isolated && !config.cluster.id.is_empty() {
            dir.remove(Marker::Claimed)?;
        }
        let isolated = AtomicBool::new(isolated && config.cluster.id.is_empty());
        Ok(Self {
            dir: dir.without_locks(),
            config: config.clone(),
            access,
            last: Mutex::default(),
            isolated,
            is_unsaved: AtomicBool::new(false),
        })
    }

    /// Records that a node of `cluster` sent a packet, or answered at the address of a member.
    pub(crate) fn note_foreign(&self, cluster: ClusterId) {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if last.is_none_or(|last| last.elapsed() > ALARM) {
            telemetry::log!(
                WARN,
                cluster = cluster.to_string(),
                "a peer's address is used by a node of another cluster"
            );
        }
        *last = Some(Instant::now());
    }

    /// Isolates this single-node cluster, because a peer addresses it as a member of `cluster`.
    pub(crate) fn note_claim(&self, cluster: ClusterId) {
        let (settings, access) = (&self.config.cluster, &self.access);
        let is_told = !settings.id.is_empty() || !settings.peers.is_empty();
        // Without authentication between nodes, any client could stop this node.
        if is_told || !access.current().knows_nodes() {
            return;
        }
        let id = cluster.to_string();
        let is_new = !self.isolated.swap(true, Ordering::AcqRel);
        if is_new {
            telemetry::log!(
                ERROR,
                "this node bootstrapped a single-node cluster, but other nodes expect it as a \
                 member of cluster {id}, so it rejects all requests: if its volume is not \
                 mounted, stop the node and mount it"
            );
        }
        // The peer's next packet retries.
        if (is_new || self.is_unsaved.swap(false, Ordering::AcqRel))
            && let Err(error) = self.dir.write(Marker::Claimed, id.as_bytes())
        {
            self.is_unsaved.store(true, Ordering::Release);
            if is_new {
                telemetry::log!(ERROR, %error, "cannot persist this state yet; a restart would lose it");
            }
        }
    }

    /// Was there a sign of another cluster lately?
    pub(crate) fn is_alarm(&self) -> bool {
        let last = *self.last.lock().unwrap_or_else(PoisonError::into_inner);
        self.is_isolated() || last.is_some_and(|last| last.elapsed() < ALARM)
    }

    /// Has this node stopped serving clients?
    pub(crate) fn is_isolated(&self) -> bool {
        self.isolated.load(Ordering::Acquire)
    }
}
