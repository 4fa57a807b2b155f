//! Keeps the archive of a running cluster up to date.
//!
//! The leader uploads: one thread the log (`log.rs`), another full backups (`full.rs`), so that a
//! long upload does not add to the lag. The archive itself is the only persistent state. Followers
//! ask the leader how far it got and retain their log from there, so a failover leaves no gap.

mod full;
mod log;
mod status;

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::timeout;

use crate::bucket::{Bucket, runtime};
use crate::destination::Destination;
use crate::encryption::Recipients;
use crate::error::Error;
use crate::inventory::Inventory;
use crate::layout::Segment;
use api::answers::BackupsBody;
use replica::node::{Handle, RoleName};
use replica::tasks;

/// How long a shutdown waits for the last upload.
const FINAL_UPLOAD: Duration = Duration::from_secs(2);

/// Validated `[backup]` settings. Nothing has been contacted yet.
#[derive(Debug)]
pub struct Prepared {
    settings: settings::Backup,
    bucket: Bucket,
    recipients: Recipients,
}

impl Prepared {
    /// Returns `None` if continuous backups are disabled.
    pub fn new(settings: &settings::Backup) -> Result<Option<Self>, Error> {
        if settings.url.is_empty() {
            return Ok(None);
        }
        let bucket = Bucket::open(Destination::new(&settings.url, settings)?)?;
        let recipients = Recipients::parse(&settings.encrypt_to)?;
        Ok(Some(Self { settings: settings.clone(), bucket, recipients }))
    }
}

/// A node's continuous backups. It does nothing until it is started.
#[derive(Clone, Debug, Default)]
pub struct Archiver(Arc<OnceLock<Arc<Shared>>>);

impl Archiver {
    pub fn start(&self, prepared: Prepared, node: Handle) -> std::io::Result<()> {
        let Prepared { settings, bucket, recipients } = prepared;
        let bucket = bucket.below(&node.cluster_id());
        let (state, phase) = (Mutex::default(), watch::Sender::new(Phase::Running));
        let shared = Shared { settings, bucket, recipients, node, state, phase };
        let shared = self.0.get_or_init(|| Arc::new(shared));
        for (name, run) in [("backup-log", log::run as fn(&Shared)), ("backup-full", full::run)] {
            let shared = Arc::clone(shared);
            std::thread::Builder::new().name(name.into()).spawn(move || run(&shared))?;
        }
        tasks::spawn_on(runtime().handle(), status::run(Arc::clone(shared)));
        Ok(())
    }

    /// Uploads the rest of the log, if this node still leads and the destination responds quickly.
    pub async fn stop(&self) {
        let Some(shared) = self.0.get() else { return };
        shared.phase.send_replace(Phase::Stopping);
        let mut phase = shared.phase.subscribe();
        drop(timeout(FINAL_UPLOAD, phase.wait_for(|phase| *phase == Phase::Stopped)).await);
    }

    /// The archive's status, which only the leader knows.
    #[must_use]
    pub fn status(&self) -> BackupsBody {
        self.0.get().map(|shared| status::describe(shared)).unwrap_or_default()
    }

    /// Whether to raise the `backup` alarm.
    #[must_use]
    pub fn is_failing(&self) -> bool {
        self.0.get().is_some_and(|shared| status::problem(shared, &shared.state()).is_some())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Running,
    Stopping,
    Stopped,
}

#[derive(Debug)]
struct Shared {
    settings: settings::Backup,
    bucket: Bucket,
    recipients: Recipients,
    node: Handle,
    /// Never held during I/O.
    state: Mutex<State>,
    phase: watch::Sender<Phase>,
}

#[derive(Debug, Default)]
struct State {
    /// The next upload begins after this entry.
    position: Option<u64>,
    inventory: Inventory,
    /// The segments uploaded since the last listing began, which it may have missed.
    unlisted: Vec<Segment>,
    /// Everything applied before this instant can be restored.
    current_at: Option<Instant>,
    /// The time of the last successful verification, and whether it could only check hashes.
    verified: Option<(u64, bool)>,
    /// The current error of each [`Job`].
    errors: [Option<String>; 3],
}

impl State {
    fn restorable(&self) -> Option<u64> {
        self.inventory.spans().last().map(|span| span.last)
    }
}

#[derive(Clone, Copy, Debug)]
enum Job {
    Log,
    Full,
    Follow,
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The term in which this node leads, if it does.
    fn leadership(&self) -> Option<u64> {
        let status = self.node.status();
        (status.role == RoleName::Leader).then_some(status.term)
    }

    fn applied(&self) -> u64 {
        *self.node.applied().borrow()
    }

    /// Records that the log up to entry `index` is no longer needed.
    fn advance(&self, index: u64) {
        let mut state = self.state();
        let index = index.max(state.position.unwrap_or(0));
        state.position = Some(index);
        self.node.archive_log().release(index);
    }

    /// Waits for `duration`. Returns `false` as soon as the node is stopping.
    async fn pause(&self, duration: Duration) -> bool {
        let mut phase = self.phase.subscribe();
        timeout(duration, phase.wait_for(|phase| *phase != Phase::Running)).await.is_err()
    }

    /// Encrypts and stores an object. Returns its name and size.
    fn upload(&self, stem: &str, plain: Vec<u8>) -> Result<(String, u64), Error> {
        let compress = self.node.status().rules >= state::rules::COMPACT_BACKUPS.0;
        let (name, content) = self.recipients.seal(stem, plain, compress)?;
        let bytes = content.len() as u64;
        self.bucket.put(&name, content)?;
        telemetry::metrics::install().backup.uploaded_bytes.increment(bytes);
        Ok((name, bytes))
    }

    /// Records a job's result, and logs when it begins or ceases to fail.
    fn record(&self, job: Job, result: Result<(), Error>) {
        let error = result.err().map(|error| error.to_string());
        let before = std::mem::replace(&mut self.state().errors[job as usize], error.clone());
        match (before, error) {
            (None, Some(error)) => telemetry::log!(ERROR, ?job, error, "backups are failing"),
            (Some(_), None) => telemetry::log!(INFO, ?job, "backup error cleared"),
            (None, None) | (Some(_), Some(_)) => {}
        }
    }
}
