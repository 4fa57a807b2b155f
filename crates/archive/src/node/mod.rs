//! Runs the crate `archive-engine` on a node: its loops on threads of their own, so that a hung
//! destination never delays a request.

mod destination;
mod forecast;
mod host;
mod neighbours;
mod predecessors;
mod probe;
mod race;
mod witness;

use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use crate::bucket::Bucket;
use crate::destination::Destination;
use crate::encryption::Recipients;
use api::answers::{Archives, BackupsBody, NodeBackups};
use api::health::BackupEvidence;
use archive_engine::second_cluster::ConflictingCluster;
use archive_engine::{Fault, Host, Maintainer, Observed, Timing, Uploader};
use destination::ClusterBucket;
use forecast::Forecast;
use host::NodeHost;
use replica::node::{Alarm, Handle};
use settings::Config;

pub use probe::{Probe, is_location};
pub use race::Race;

/// How long a shutdown waits for a leader's first steps, and how often it looks.
const START_TIMEOUT: Duration = Duration::from_secs(5);
const START_POLL: Duration = Duration::from_millis(20);
/// How long it waits for the last upload.
const FINAL_UPLOAD: Duration = Duration::from_secs(10);
/// The longest sleep of a thread, after which it sees a change of the settings.
const POLL: Duration = Duration::from_secs(1);

/// Validates `[backup]` without contacting the destination.
pub fn check_settings(settings: &settings::Backup) -> Result<(), Fault> {
    if !settings.restore_from.is_empty() {
        let opened = Destination::new(&settings.restore_from, settings).and_then(Bucket::open);
        opened.map_err(|why| Fault::Config(format!("cannot use backup.restore_from: {why}")))?;
    }
    if settings.url.is_empty() {
        return Ok(());
    }
    let opened = Destination::new(&settings.url, settings).and_then(|destination| {
        destination.check_writable(settings)?;
        Bucket::open(destination)
    });
    opened.map_err(|why| Fault::Config(format!("cannot use backup.url: {why}")))?;
    Recipients::parse(&settings.encrypt_to).map(drop)
}

/// A node's continuous backups. It does nothing until it is started.
#[derive(Clone, Debug, Default)]
pub struct BackupThreads(Arc<OnceLock<Arc<Shared>>>);

#[derive(Debug)]
struct Shared {
    host: NodeHost,
    archiver: archive_engine::Archiver<ClusterBucket>,
    forecast: Mutex<Forecast>,
    /// Signals each listing of the other archives.
    listed: Notify,
    /// Counts the calls of [`Shared::wake`].
    wakeups: Mutex<u64>,
    woken: Condvar,
    has_finished: watch::Sender<bool>,
}

impl BackupThreads {
    /// Starts the threads. They also run while backups are disabled, which a command can change.
    pub fn start(&self, config: &Config, node: Handle) -> std::io::Result<()> {
        let shared = self.0.get_or_init(|| {
            Arc::new(Shared {
                host: NodeHost::new(config, node),
                archiver: archive_engine::Archiver::default(),
                forecast: Mutex::default(),
                listed: Notify::new(),
                wakeups: Mutex::default(),
                woken: Condvar::new(),
                has_finished: watch::Sender::new(false),
            })
        });
        let loops = [
            ("backup-log", Shared::upload as fn(&Shared)),
            ("backup-full", Shared::maintain),
            ("backup-forecast", Shared::keep_forecast),
            ("witness", Shared::serve_witness),
        ];
        for (name, run) in loops {
            let shared = Arc::clone(shared);
            std::thread::Builder::new().name(name.into()).spawn(move || run(&shared))?;
        }
        Ok(())
    }

    /// Makes this node act on a change at once.
    pub fn wake(&self) {
        self.0.get().inspect(|shared| shared.wake());
    }

    /// Before a leader hands over, lets it claim the archive and finish a first full backup. Without
    /// them, its last writes could not be restored.
    pub async fn prepare_stop(&self) {
        let Some(shared) = self.0.get() else { return };
        let is_starting = || shared.host.observe().is_ok_and(|it| shared.archiver.is_starting(&it));
        let started = async {
            while is_starting() {
                shared.wake();
                sleep(START_POLL).await;
            }
        };
        if timeout(START_TIMEOUT, started).await.is_err() {
            telemetry::log!(WARN, "stopping before the archive is known to have a full backup");
        }
    }

    /// Where backups go, as far as this node knows.
    #[must_use]
    pub fn target(&self) -> Option<archive_engine::Target> {
        let Shared { host, archiver, .. } = &**self.0.get()?;
        archiver.target(&host.observe().ok()?)
    }

    /// Uploads the rest of the log, unless the destination is too slow.
    pub async fn stop(&self) {
        let Some(shared) = self.0.get() else { return };
        shared.host.stop();
        shared.wake();
        let mut has_finished = shared.has_finished.subscribe();
        if timeout(FINAL_UPLOAD, has_finished.wait_for(|it| *it)).await.is_err() {
            telemetry::log!(WARN, "the last writes could not be uploaded to the archive in time");
        }
    }

    /// The archive's status, which only the leader knows.
    #[must_use]
    pub fn status(&self) -> BackupsBody {
        let describe = |shared: &Shared| {
            let Shared { host, archiver, .. } = shared;
            let seen = match host.observe() {
                Ok(seen) => seen,
                Err(why) => {
                    return Some(BackupsBody {
                        error: Some(why.to_string()),
                        ..Default::default()
                    });
                }
            };
            let target = archiver.target(&seen)?;
            let url = format!("{}/{}", target.url, host.node.cluster_id());
            let mut body = archiver.describe(&seen, &url, host.now_ms());
            let access = |name| target.access.get(name).filter(|it| !it.is_empty()).cloned();
            body.encrypt_to = target.recipients.split_terminator(',').map(str::to_owned).collect();
            body.endpoint = access("backup.endpoint");
            body.region = access("backup.region");
            body.error = body.error.or_else(|| shared.hidden_archive(&seen));
            let own = body.warning.or_else(|| Destination::warning(&target.url));
            let warnings: Vec<_> = own.into_iter().chain(shared.predecessor_warnings()).collect();
            body.warning = (!warnings.is_empty()).then(|| warnings.join("; "));
            Some(body)
        };
        self.0.get().and_then(|shared| describe(shared)).unwrap_or_default()
    }

    /// The archives at the backup URL, which only the leader knows.
    #[must_use]
    pub fn archives(&self) -> Archives {
        let list = |shared: &Arc<Shared>| Some(shared.archives(&shared.host.observe().ok()?));
        self.0.get().and_then(list).unwrap_or_default()
    }

    /// Waits until this node, as the leader, has listed the other archives again. `None` unless the
    /// archiver was started.
    pub async fn next_conflicting_clusters(&self) -> Option<Vec<ConflictingCluster>> {
        let shared = self.0.get()?;
        shared.listed.notified().await;
        Some(shared.conflicting_clusters())
    }

    /// This node's own settings, and why it raises the `backup` alarm.
    #[must_use]
    pub fn node_status(&self) -> Option<NodeBackups> {
        let host = &self.0.get()?.host;
        let settings::Backup { url, encrypt_to, .. } = host.config.backup.clone();
        Some(NodeBackups { node: host.node.id(), url, encrypt_to, error: self.problem() })
    }

    /// Why to raise the `backup` alarm.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        let shared = self.0.get()?;
        shared.problem(&shared.host.observe().ok()?)
    }

    /// What this node knows about the archive. `None` if backups are disabled.
    #[must_use]
    pub fn evidence(&self) -> Option<BackupEvidence> {
        let Shared { host, archiver, .. } = &**self.0.get()?;
        // Without its state, the node cannot tell that backups are disabled.
        let Ok(seen) = host.observe() else { return Some(BackupEvidence::default()) };
        archiver.target(&seen)?;
        Some(BackupEvidence {
            problem: self.0.get()?.problem(&seen),
            restorable: archiver.newest_span(&seen).is_some(),
            checked_ms: archiver.checked_ms(&seen),
            verified_ms: archiver.verified_ms(&seen),
            verify_interval_ms: seen.timing.verify_interval,
            sas_expires_ms: host.sas_expires_ms(),
            restore: Some(self.0.get()?.restore_evidence(&seen)),
        })
    }

    pub fn publish_metrics(&self) {
        let Some(Shared { host, archiver, .. }) = self.0.get().map(|it| &**it) else { return };
        let Ok(seen) = host.observe() else { return };
        let metrics = &telemetry::metrics::install().backup;
        let seconds = |ms: Option<u64>| Duration::from_millis(ms.unwrap_or(0));
        let span = archiver.newest_span(&seen);
        metrics.lag.set(seconds(seen.leads.map(|_| archiver.lag_ms(&seen, host.now_ms()))));
        metrics.oldest.set(seconds(span.map(|span| span.from_ms)));
        metrics.newest.set(seconds(span.map(|span| span.to_ms)));
        metrics.verified.set(seconds(archiver.verified_ms(&seen)));
    }
}

impl Shared {
    fn problem(&self, seen: &Observed) -> Option<String> {
        self.archiver.problem(seen, self.host.now_ms()).or_else(|| self.hidden_archive(seen))
    }

    /// With automatic membership, a cluster that loses all nodes would start empty beside such an
    /// archive.
    fn hidden_archive(&self, seen: &Observed) -> Option<String> {
        let config = &self.host.config;
        let url = config.cluster.automatic.then(|| self.archiver.target(seen))??.url;
        (url != config.backup.url.trim().trim_end_matches('/')).then(|| {
            format!(
                "backups go to {url}, where empty nodes would not look: set backup.url in every \
                 node's configuration, or run `mmapctl backups disable`"
            )
        })
    }

    fn wake(&self) {
        *self.wakeups.lock().unwrap_or_else(PoisonError::into_inner) += 1;
        self.woken.notify_all();
    }

    /// Sleeps unless there was a wakeup since `known`, which it updates.
    fn sleep(&self, duration: Duration, known: &mut u64) {
        let wakeups = self.wakeups.lock().unwrap_or_else(PoisonError::into_inner);
        let woken = self.woken.wait_timeout_while(wakeups, duration, |count| count == known);
        *known = *woken.unwrap_or_else(PoisonError::into_inner).0;
    }

    fn period(&self, ms: fn(&Timing) -> u64) -> Duration {
        self.host.observe().map_or(POLL, |seen| Duration::from_millis(ms(&seen.timing)))
    }

    fn maintain(&self) {
        let mut maintainer = Maintainer::default();
        let mut wakeups = 0;
        while !self.host.is_stopping() {
            complete(maintainer.round(&self.host, &self.archiver));
            self.sleep(self.period(Timing::round), &mut wakeups);
        }
    }

    fn upload(&self) {
        let mut uploader = Uploader::default();
        let mut wakeups = 0;
        let mut began = Instant::now();
        while !self.host.is_stopping() {
            let rest = self.period(|it| it.interval).saturating_sub(began.elapsed());
            if self.host.node.status().alarms.contains(&Alarm::FilesDisplaced) {
                // This process may have the only copy, and the cluster no leader.
                complete(uploader.finish(&self.host, &self.archiver));
                self.sleep(POLL, &mut wakeups);
            } else if rest.is_zero() {
                began = Instant::now();
                complete(uploader.round(&self.host, &self.archiver));
            } else {
                self.sleep(rest.min(POLL), &mut wakeups);
            }
        }
        complete(uploader.finish(&self.host, &self.archiver));
        self.has_finished.send_replace(true);
    }
}

/// The methods of [`NodeHost`] block instead of suspending.
fn complete(round: impl Future<Output = ()>) {
    round.now_or_never().expect("a round never suspends on a node");
}
