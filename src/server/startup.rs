//! Takes a node from its bound port to its start. While it waits for its data or its cluster, the port
//! answers requests with the reason.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::http::{Probes, serve_waiting};
use super::notify::notify;
use super::path_slips::check_shared_log;
use crate::exit::{Exit, Fatal};
use credentials::Credentials;
use mmapd_http::connection::Listeners;
use replica::node::bootstrap::{
    MissingData, Startup, StartupAction, StartupError, Waiting, is_survivor, recover, rejoin,
    startup_action,
};
use replica::node::offline::{Files, Repair, meaning};
use replica::node::{DataDir, Marker, Node, node_ids, offline, peek};
use replica::tasks;
use settings::Config;
use store::disk::LinuxDisk;
use store::{Disk, StoreError};
use telemetry::metrics::Metrics;

/// The grace period for requests that are still open when the node joins its cluster.
const LAST_ANSWERS: Duration = Duration::from_millis(200);
/// How long a node waits until a tool has read its files, such as `mmapd check`.
const READER_MAX: Duration = Duration::from_secs(30);
/// How often a waiting node looks at its directory.
const POLL: Duration = Duration::from_millis(100);

pub(super) struct Started {
    pub(super) node: Node,
    /// Whether the node had to bootstrap, join or wait for its data.
    pub(super) is_new: bool,
}

pub(super) struct Starter<'a> {
    config: &'a Config,
    credentials: &'a Credentials,
    listeners: &'a Listeners,
    probes: Option<&'a Probes>,
    waiting: Arc<Waiting>,
    /// The HTTP service of a waiting node, and its stop signal.
    server: Option<(JoinHandle<()>, watch::Sender<bool>)>,
}

impl<'a> Starter<'a> {
    pub(super) fn new(
        config: &'a Config,
        credentials: &'a Credentials,
        listeners: &'a Listeners,
        probes: Option<&'a Probes>,
    ) -> Self {
        let waiting = Arc::new(Waiting::new(config));
        Self { config, credentials, listeners, probes, waiting, server: None }
    }

    /// Starts the node on the runtime `nodes`. Returns `None` if its paths lead to another directory
    /// by now. The process then restarts, which also ends a restore into the old one.
    pub(super) async fn start(
        mut self,
        metrics: &'static Metrics,
        nodes: &Handle,
    ) -> Result<Option<Started>, Fatal> {
        let paths = peek(self.config);
        if let Err(slip) = check_shared_log(self.config) {
            // A store that is in use has its own exit code.
            let _lock = LinuxDisk::new(None).lock_parent(&paths.log().join("LOCK"))?;
            return Err(slip);
        }
        // Locking would create the directories that the operator is about to put in place.
        if let Ok(action @ StartupAction::Data(_)) = startup_action(&paths, self.config) {
            self.settle(&paths, action).await?;
        }
        let dir = lock(self.config, metrics).await?;
        let displaced = tokio::select! {
            started = self.start_in(&dir, metrics, nodes) => match (started, dir.disk().displaced()) {
                (Ok(started), _) => return Ok(Some(started)),
                (Err(_), Some(path)) => path,
                (Err(StartupError::Store(error)), None) => {
                    return Err(explain(error, &dir, self.config));
                }
                (Err(error), None) => return Err(error.into()),
            },
            path = until_displaced(&dir) => path,
        };
        let path = displaced.display();
        tracing::warn!(%path, "the data directory has changed; restarting");
        let is_copy = paths.inspect().is_ok_and(|it| it.restored_archive().is_some());
        if paths.has_data()? && !paths.has_all_data()? && !is_copy {
            self.settle(&paths, StartupAction::Data(MissingData::OneVolume)).await?;
        }
        Ok(None)
    }

    async fn start_in(
        &mut self,
        dir: &DataDir,
        metrics: &'static Metrics,
        nodes: &Handle,
    ) -> Result<Started, StartupError> {
        let config = self.config;
        let can_rejoin = config.cluster.automatic && config.cluster.peers.len() > 1;
        offline::repair_markers(dir)?;
        dir.finish()?;
        loop {
            if is_survivor(dir, config)? {
                self.serve()?;
                recover(self.startup(dir), archive::draft_successor).await?;
            }
            dir.remove(Marker::Frozen)?;
            let action = startup_action(dir, config)?;
            let is_new = action != StartupAction::Nothing;
            self.settle(dir, action).await?;
            self.stop_serving().await;
            dir.check_in_place()?;
            let started = {
                let _context = nodes.enter();
                Node::start_in(dir, config, self.credentials, metrics)
            };
            match started {
                Err(error @ StoreError::Corrupt { .. }) if can_rejoin => {
                    self.serve()?;
                    rejoin(self.startup(dir), &error).await?;
                }
                Err(error) => return Err(error.into()),
                Ok(node) => {
                    if let Err(error) = offline::note_paths(dir) {
                        tracing::warn!(%error, "cannot note the database's path beside the log");
                    }
                    return Ok(Started { node, is_new });
                }
            }
        }
    }

    fn startup<'s>(&'s self, dir: &'s DataDir) -> Startup<'s> {
        Startup { dir, config: self.config, credentials: self.credentials, waiting: &self.waiting }
    }

    async fn settle(
        &mut self,
        dir: &DataDir,
        mut action: StartupAction,
    ) -> Result<(), StartupError> {
        self.startup(dir).announce(&mut action)?;
        if !matches!(action, StartupAction::Nothing | StartupAction::Alone { listens: false }) {
            self.serve()?;
        }
        self.startup(dir).settle(action, archive::prepare_bootstrap).await
    }

    /// Begins to answer requests as a waiting node.
    fn serve(&mut self) -> Result<(), StoreError> {
        if self.server.is_some() {
            return Ok(());
        }
        if let Some(probes) = self.probes {
            probes.show_waiting(self.waiting.clone(), self.config, self.credentials);
        }
        let listeners = self.listeners.try_clone().map_err(StoreError::io("dup", "the port"))?;
        let (stop, stopping) = watch::channel(false);
        let config = self.config.clone();
        let server = serve_waiting(
            listeners,
            self.waiting.clone(),
            config,
            self.credentials.clone(),
            stopping,
        );
        self.server = Some((tasks::spawn(server), stop));
        // Without this, a supervisor would take the waiting process for one that hangs.
        notify("READY=1\nSTATUS=waiting for its cluster");
        Ok(())
    }

    /// Finishes the current requests, but does not wait for streams.
    async fn stop_serving(&mut self) {
        if let Some((server, stop)) = self.server.take() {
            let _ = stop.send(true);
            let _ = tokio::time::timeout(LAST_ANSWERS, server).await;
        }
    }
}

/// If a tool is reading the files, this waits until the tool is done.
async fn lock(config: &Config, metrics: &'static Metrics) -> Result<DataDir, StoreError> {
    let begun = Instant::now();
    let mut is_logged = false;
    loop {
        match Node::lock(config, metrics) {
            Err(why @ StoreError::BeingRead { .. }) if begun.elapsed() < READER_MAX => {
                if !std::mem::replace(&mut is_logged, true) {
                    tracing::warn!(%why, "waiting for another command to release the data files");
                }
                sleep(POLL).await;
            }
            locked => return locked,
        }
    }
}

async fn until_displaced(dir: &DataDir) -> PathBuf {
    loop {
        sleep(POLL).await;
        if let Some(path) = dir.disk().displaced() {
            return path;
        }
    }
}

/// Explains why the node cannot start with its files. A single node cannot recover from peers, so
/// it must not be told to remove them. The advice depends on which files are intact.
fn explain(error: StoreError, dir: &DataDir, config: &Config) -> Fatal {
    let StoreError::Corrupt { .. } = &error else { return error.into() };
    let checked = Files::within(dir).check(&node_ids(&config.members()), &mut |_| {});
    let Ok(checked) = checked else { return error.into() };
    let findings = &checked.findings.list;
    let worst = findings.iter().find(|finding| meaning(finding, &checked).0 != Repair::Here);
    let Some(worst) = worst.filter(|_| checked.alone) else { return error.into() };
    let message = format!(
        "{}, byte {}: {}: {}; {}. `mmapd check` shows everything that is wrong",
        worst.file,
        worst.offset,
        worst.what,
        worst.why_without_keys(),
        meaning(worst, &checked).1
    );
    Fatal { exit: Exit::Corrupt, message }
}
