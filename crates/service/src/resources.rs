//! The live objects that startup builds from the settings. [`Config`] itself is plain data.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::watch;

use crate::admission::Memory;
use crate::monitor::Monitor;
use credentials::Credentials;
use credentials::auth::AdminSecrets;
use credentials::pki::host_of;
use settings::Config;
use settings::cluster::Origins;
use telemetry::logs::{Audit, Switch};

/// What can change while the process runs. Clones share their state, so a reload affects all.
#[derive(Clone, Debug)]
pub struct Resources {
    pub credentials: Credentials,
    /// Starts with `log.level`. An operator can change it.
    pub log_filter: Switch,
    /// Does nothing until it is started.
    pub audit: Audit,
    pub backup_threads: archive::BackupThreads,
    pub health: Monitor,
    pub memory: Arc<Memory>,
    /// Empty unless the settings were loaded from files.
    pub origins: Origins,
    /// The secret files, as they were last read.
    pub admin_secrets: watch::Sender<AdminSecrets>,
    /// Why the administrator from the secret files is not stored yet.
    pub administrator_obstacle: Obstacle,
    /// Why the cluster does not admit this node, with automatic membership.
    pub admission_obstacle: Obstacle,
    /// Which voter may still have an old address for this node.
    pub reachability_obstacle: Obstacle,
}

impl Resources {
    #[must_use]
    pub fn new(config: &Config, credentials: Credentials) -> Self {
        Self {
            credentials,
            log_filter: Switch::new(config.log.level.filter()),
            audit: Audit::default(),
            backup_threads: archive::BackupThreads::default(),
            health: Monitor::default(),
            memory: Memory::new(config),
            origins: Origins::new(),
            admin_secrets: watch::Sender::default(),
            administrator_obstacle: Obstacle(Arc::new(Mutex::new(
                config
                    .auth
                    .names_administrator()
                    .then(|| "the administrator is not stored yet".into()),
            ))),
            admission_obstacle: Obstacle::default(),
            reachability_obstacle: Obstacle(Arc::new(Mutex::new(
                may_have_moved(config).then(|| "checking that the voters reach this node".into()),
            ))),
        }
    }
}

/// Whether an orchestrator may have given the node's host name a new address.
fn may_have_moved(config: &Config) -> bool {
    config.cluster.automatic && host_of(&config.node.advertise).parse::<IpAddr>().is_err()
}

/// A reason why the node is not ready, which a background task maintains.
#[derive(Clone, Debug, Default)]
pub struct Obstacle(Arc<Mutex<Option<String>>>);

impl Obstacle {
    pub fn set(&self, why: Option<String>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = why;
    }

    pub(crate) fn get(&self) -> Option<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
