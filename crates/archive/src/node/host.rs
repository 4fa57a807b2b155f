//! The archiver's access to its node. The methods block the calling thread.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;

use super::destination::ClusterBucket;
use crate::bucket::{Bucket, runtime};
use crate::destination::{Destination, access_settings};
use api::answers::{BackupsBody, NodeBackups};
use archive_engine::layout::{OBJECT_BYTES, Predecessor};
use archive_engine::{Configured, Fault, Host, Observed, Record, Snapshot, Target, Timing};
use replica::node::backup::Backup;
use replica::node::{Alarm, Consistency, Handle, NodeId, RoleName, random_u64, wall_ms};
use settings::Config;
use settings::cluster::{Stored, decode};
use state::{Applied, ClusterEvent, Command, Request, Table, View};

const QUORUM_TIMEOUT: Duration = Duration::from_secs(10);
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// A full backup may pin its checkpoint for this long, plus one second per MiB.
const PIN_GRACE: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct NodeHost {
    pub(super) node: Handle,
    /// The node's own settings.
    pub(super) config: Config,
    started: Instant,
    is_stopping: AtomicBool,
    decoded: Mutex<Option<Arc<Decoded>>>,
    /// The last bucket, so that its connections are reused.
    opened: Mutex<Option<(settings::Backup, Bucket)>>,
    /// The archiver's bucket. `opened` may be a destination that was only tested.
    in_use: Mutex<Option<Bucket>>,
}

/// The contents of the tables at their versions.
#[derive(Debug)]
struct Decoded {
    settings_version: u64,
    record_version: u64,
    record: Option<Arc<Record>>,
    configured: Arc<Configured>,
    backup: settings::Backup,
}

/// A full backup that is being read from the database.
pub(super) struct FullBackup {
    /// `None` after its end, which releases the checkpoint.
    backup: Option<Backup>,
    began: Instant,
    bytes: u64,
}

impl NodeHost {
    pub(super) fn new(config: &Config, node: Handle) -> Self {
        Self {
            node,
            config: config.clone(),
            started: Instant::now(),
            is_stopping: AtomicBool::new(false),
            decoded: Mutex::default(),
            opened: Mutex::default(),
            in_use: Mutex::default(),
        }
    }

    pub(super) fn stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    /// The local state. It never blocks.
    pub(super) fn observe(&self) -> Result<Observed, Fault> {
        self.describe(&self.node.local_view().map_err(Fault::unavailable)?)
    }

    fn describe(&self, view: &View) -> Result<Observed, Fault> {
        let decoded = self.decode(view)?;
        let status = self.node.status();
        let leads = status.role == RoleName::Leader && status.term == view.applied_term();
        let ms = |duration: Duration| duration.as_millis().try_into().unwrap_or(u64::MAX);
        Ok(Observed {
            leads: leads.then_some(status.term),
            applied: view.applied().0,
            voters: status.members.iter().filter(|member| member.voter).count(),
            is_voter: status.members.iter().any(|member| member.voter && member.is_self),
            record: decoded.record.clone(),
            record_version: decoded.record_version,
            configured: Arc::clone(&decoded.configured),
            timing: Timing {
                interval: ms(decoded.backup.interval),
                full_interval: ms(decoded.backup.full_interval),
                retention: ms(decoded.backup.retention),
                verify_interval: ms(decoded.backup.verify_interval),
                prune_hold: Timing::PRUNE_HOLD,
                listed_segments: Timing::LISTED_SEGMENTS,
            },
        })
    }

    fn decode(&self, view: &View) -> Result<Arc<Decoded>, Fault> {
        let settings_version = view.catalog_version(Table::Settings).map_err(Fault::unavailable)?;
        let record_version = view.catalog_version(Table::Archive).map_err(Fault::unavailable)?;
        let mut cached = self.decoded.lock().unwrap_or_else(PoisonError::into_inner);
        let is_current = |it: &&Arc<Decoded>| {
            it.settings_version == settings_version && it.record_version == record_version
        };
        if let Some(decoded) = cached.as_ref().filter(is_current) {
            return Ok(Arc::clone(decoded));
        }
        let stored = decode(&view.catalog(Table::Settings).map_err(Fault::unavailable)?.rows);
        let row = view.catalog_row(Table::Archive, Record::ROW).map_err(Fault::unavailable)?;
        let decoded = Decoded {
            settings_version,
            record_version,
            record: row.map(Record::decode).transpose()?.map(Arc::new),
            configured: Arc::new(self.configured(&stored)),
            backup: self.config.with_stored(&stored).backup,
        };
        Ok(Arc::clone(cached.insert(Arc::new(decoded))))
    }

    pub(super) fn configured(&self, stored: &Stored) -> Configured {
        let effective = self.config.with_stored(stored);
        let access = access_settings(&effective.backup, stored);
        let settings::Backup { url, encrypt_to, .. } = effective.backup;
        Configured {
            stored_url: (stored.contains_key("backup.url") && !self.config.overrides("backup.url"))
                .then_some(url),
            stored_encrypt_to: stored.contains_key("backup.encrypt_to").then_some(encrypt_to),
            file_url: self.config.backup.url.clone(),
            file_encrypt_to: self.config.backup.encrypt_to.clone(),
            access,
        }
    }

    /// This cluster's archive at `target`, with this node's credentials.
    pub(super) fn bucket(&self, target: &Target) -> Result<Bucket, Fault> {
        let mut settings = self.config.with_stored(&target.access).backup;
        settings.url.clone_from(&target.url);
        let mut opened = self.opened.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, bucket)) = opened.as_ref().filter(|(known, _)| *known == settings) {
            return Ok(bucket.clone());
        }
        let destination = Destination::new(&target.url, &settings)?;
        destination.check_writable(&settings)?;
        let warning = destination.proxy_warning();
        let bucket = Bucket::open(destination)?;
        if let Some(warning) = warning {
            telemetry::log!(WARN, "{warning}");
        }
        Ok(opened.insert((settings, bucket.below(&self.node.cluster_id()))).1.clone())
    }

    pub(super) fn sas_expires_ms(&self) -> Option<u64> {
        self.in_use.lock().unwrap_or_else(PoisonError::into_inner).as_ref()?.sas_expires_ms()
    }

    async fn ask<T: DeserializeOwned>(&self, id: u64, path: &str) -> Option<T> {
        let request = self.node.relay(NodeId(id), "GET", path, Bytes::new(), PEER_TIMEOUT);
        serde_json::from_slice(&request.await.ok()?.body).ok()
    }
}

impl Host for NodeHost {
    type Bucket = ClusterBucket;
    type Backup = FullBackup;

    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis().try_into().unwrap_or(u64::MAX)
    }

    fn wall_ms(&self) -> u64 {
        wall_ms()
    }

    fn random(&self) -> u64 {
        random_u64()
    }

    fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    async fn local(&self) -> Result<Observed, Fault> {
        self.observe()
    }

    async fn read(&self) -> Result<Observed, Fault> {
        let view = runtime().block_on(self.node.view(Consistency::Linearizable, QUORUM_TIMEOUT));
        // Without a quorum this node soon stops leading, and other alarms apply.
        self.describe(&view.map_err(|_| Fault::Interrupted)?)
    }

    async fn commit(
        &self,
        version: u64,
        record: &Record,
        event: Option<ClusterEvent>,
    ) -> Result<bool, Fault> {
        let changes = vec![(Bytes::from_static(Record::ROW), Some(record.encode().into()))];
        let command = Command::Catalog { table: Table::Archive, version, changes };
        let request = Request { event: event.map(Box::new), ..command.into() };
        runtime().block_on(async {
            let proposed = self.node.propose_with_position(request, QUORUM_TIMEOUT).await;
            let failed =
                |why| Fault::unavailable(format!("cannot store the archive's record: {why}"));
            let (Applied::Cataloged { version }, _) = proposed.map_err(failed)? else {
                return Ok(false);
            };
            self.node.reached(version, QUORUM_TIMEOUT).await;
            Ok(true)
        })
    }

    async fn ask_voters(&self) -> Vec<NodeBackups> {
        let status = self.node.status();
        let others = status.members.iter().filter(|member| member.voter && !member.is_self);
        let reports = others.map(async |member| {
            let report: NodeBackups = self.ask(member.id, "/v1/backups/node").await?;
            Some(report).filter(|report| report.node == member.id)
        });
        runtime().block_on(join_all(reports)).into_iter().flatten().collect()
    }

    async fn ask_leader(&self) -> Option<BackupsBody> {
        let leader = self.node.status().leader.filter(|id| *id != self.node.id())?;
        runtime().block_on(self.ask(leader, "/v1/backups"))
    }

    async fn chain(&self, index: u64) -> Option<u64> {
        self.node.archive_log().chain(index)
    }

    async fn read_log(&self, first: u64, last: u64) -> Vec<u8> {
        self.node.archive_log().read(first, last, OBJECT_BYTES)
    }

    async fn retain_log(&self, position: Option<u64>) {
        let decoded = self.decoded.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let most = decoded.as_ref().map_or(&self.config.backup, |it| &it.backup).log_retain;
        self.node.archive_log().retain(position, most);
    }

    fn cluster_name(&self) -> &str {
        &self.config.cluster.name
    }

    fn predecessors(&self) -> Result<Vec<Predecessor>, Fault> {
        let view = self.node.local_view().map_err(Fault::unavailable)?;
        let ancestors = view.ancestors().map_err(Fault::unavailable)?;
        Ok(Predecessor::all(&ancestors, &view.origins().map_err(Fault::unavailable)?))
    }

    async fn begin_backup(&self) -> Result<(Snapshot, FullBackup), Fault> {
        let backup = runtime()
            .block_on(self.node.backup())
            .map_err(|why| Fault::unavailable(format!("no checkpoint is available: {why:?}")))?;
        let description = backup.description();
        let snapshot = Snapshot {
            index: description.applied.index.0,
            term: description.applied.term.0,
            chain: description.chain,
            stamp_ms: backup.newest_stamp_ms(),
        };
        Ok((snapshot, FullBackup { backup: Some(backup), began: Instant::now(), bytes: 0 }))
    }

    async fn next_part(&self, full: &mut FullBackup) -> Result<Option<Vec<u8>>, Fault> {
        let Some(backup) = &mut full.backup else { return Ok(None) };
        if full.began.elapsed() > PIN_GRACE + Duration::from_secs(full.bytes >> 20) {
            return Err(Fault::unavailable("full backup aborted: slower than 1 MiB/s"));
        }
        if full.bytes > 0 && self.node.status().alarms.contains(&Alarm::NoSpace) {
            return Err(Fault::unavailable("full backup aborted: the node's disk is full"));
        }
        let mut part = Vec::new();
        while part.len() < OBJECT_BYTES {
            let Some(piece) = backup.piece().map_err(Fault::unavailable)? else {
                full.backup = None;
                break;
            };
            part.extend_from_slice(&piece);
        }
        full.bytes += part.len() as u64;
        Ok(Some(part).filter(|part| !part.is_empty()))
    }

    fn open(&self, target: &Target) -> Result<ClusterBucket, Fault> {
        let bucket = self.bucket(target)?;
        *self.in_use.lock().unwrap_or_else(PoisonError::into_inner) = Some(bucket.clone());
        ClusterBucket::new(bucket, &target.recipients)
    }
}
