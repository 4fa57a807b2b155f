//! Reads the settings again while the node runs: on SIGHUP, and when somebody has replaced a
//! certificate, a key, the tokens or the secrets.
//!
//! Renewal tools often send no signal, so the node polls these files once a minute. A change must
//! pass the same checks as on SIGHUP, or nothing is reloaded.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::{Interval, MissedTickBehavior, interval};

use super::private;
use super::serve::warn_of_settings;
use crate::exit::Fatal;
use credentials::Credentials;
use credentials::auth::Certificate;
use service::Resources;
use settings::{Config, Loaded, Sources, load};
use telemetry::metrics;

const LOOK: Duration = Duration::from_mins(1);

/// Identifies a version of a file: device, inode, length, and mtime in seconds and nanoseconds.
/// `None` if the file is missing.
type Stamp = Option<(u64, u64, u64, i64, i64)>;

/// The stamp of the file that a path leads to in the end, through all symbolic links.
fn stamp(path: &Path) -> Stamp {
    let about = fs::metadata(path).ok()?;
    Some((about.dev(), about.ino(), about.len(), about.mtime(), about.mtime_nsec()))
}

/// The files with credentials, as they were when the node read them last.
#[derive(Debug)]
struct CredentialFiles(Vec<(PathBuf, Stamp)>);

impl CredentialFiles {
    fn of(config: &Config) -> Self {
        let named = config.paths().into_iter().filter(|(key, path)| {
            ["auth.", "tls.", "clients."].iter().any(|section| key.starts_with(section))
                && !path.as_os_str().is_empty()
                // These files are read for each use.
                && *key != "auth.kubernetes_credentials"
        });
        Self(named.map(|(_, path)| (path.to_owned(), stamp(path))).collect())
    }

    fn stamps(&self) -> Vec<Stamp> {
        self.0.iter().map(|(path, _)| stamp(path)).collect()
    }

    fn are(&self, stamps: &[Stamp]) -> bool {
        self.0.iter().map(|(_, stamp)| stamp).eq(stamps)
    }

    fn note(&mut self, stamps: Vec<Stamp>) {
        for ((_, old), new) in self.0.iter_mut().zip(stamps) {
            *old = new;
        }
    }
}

/// Reloads the settings that can change at run time.
#[derive(Debug)]
pub(super) struct Reloader {
    look: Interval,
    /// The settings at startup, before the node adjusted any.
    started_with: Config,
    resources: Resources,
    files: CredentialFiles,
    /// The files that were inconsistent at the last poll, perhaps because they were being replaced.
    unfit: Option<Vec<Stamp>>,
}

impl Reloader {
    /// For a node that has just read `config`. Call it inside a tokio runtime.
    pub(super) fn new(config: Config, resources: Resources) -> Self {
        let mut look = interval(LOOK);
        look.set_missed_tick_behavior(MissedTickBehavior::Delay);
        export_expiry(&resources.credentials);
        Self {
            look,
            resources,
            files: CredentialFiles::of(&config),
            started_with: config,
            unfit: None,
        }
    }

    /// Waits until it is time for [`Reloader::look`].
    pub(super) async fn due(&mut self) {
        self.look.tick().await;
    }

    /// Reloads the credential files if they were replaced.
    pub(super) fn look(&mut self, sources: &Sources, config: &Config) {
        let stamps = self.files.stamps();
        if self.files.are(&stamps) {
            return;
        }
        let reloads = &metrics::install().config_reloads;
        match load_again(sources, config, &self.resources.credentials) {
            Ok(next) => {
                self.apply(&next);
                reloads.done.increment(1);
                tracing::info!("credentials reloaded");
            }
            Err(Fatal { message: error, .. }) if self.unfit.as_ref() == Some(&stamps) => {
                self.files.note(stamps);
                self.unfit = None;
                reloads.failed.increment(1);
                tracing::error!("credentials not reloaded, the previous ones stay in use: {error}");
            }
            Err(_) => self.unfit = Some(stamps),
        }
    }

    /// Loads the settings again and applies those that can change while the process runs. If there
    /// is any mistake, nothing changes.
    pub(super) fn reload(&mut self, sources: &Sources, config: &Config) {
        // Log rotation sends this signal, whatever the settings file has in it.
        self.resources.audit.reopen();
        let stamps = self.files.stamps();
        let reloads = &metrics::install().config_reloads;
        match load_again(sources, config, &self.resources.credentials) {
            Ok(next) => {
                let level = next.config.log.level;
                self.resources.log_filter.configure(level.filter());
                self.apply(&next);
                for setting in self.started_with.changes_needing_restart(&next.config) {
                    let unless = if next.config.cluster_values().contains_key(&setting) {
                        "unless the cluster stores a value for it, "
                    } else {
                        ""
                    };
                    tracing::warn!(%setting, "{unless}a changed setting takes effect only after a restart");
                }
                reloads.done.increment(1);
                tracing::info!(
                    level = level.as_str(),
                    tokens = self.resources.credentials.access.current().len(),
                    "configuration reloaded: log level, tokens, peer secrets, certificates, hosts and origins"
                );
            }
            Err(Fatal { message: error, .. }) => {
                self.files.note(stamps); // the next look need not say it again
                reloads.failed.increment(1);
                tracing::error!("configuration not reloaded: {error}");
            }
        }
    }

    fn apply(&mut self, next: &Loaded) {
        self.resources.credentials.access.replace_with(&next.credentials.access);
        self.resources.credentials.certificates.replace_with(&next.credentials.certificates);
        self.resources
            .credentials
            .client_certificates
            .replace_with(&next.credentials.client_certificates);
        self.resources.admin_secrets.send_replace(next.admin_secrets.clone());
        private::warn_of_readable(&next.config);
        export_expiry(&next.credentials);
        (self.files, self.unfit) = (CredentialFiles::of(&next.config), None);
    }
}

fn load_again(
    sources: &Sources,
    config: &Config,
    credentials: &Credentials,
) -> Result<Loaded, Fatal> {
    let loaded = load(sources)?;
    super::managed::integrity::verify(&loaded.config)?;
    loaded.check_safe()?;
    loaded.may_replace(config, credentials)?;
    warn_of_settings(&loaded.warnings);
    Ok(loaded)
}

/// Exports the expiry of this node's certificate as a metric.
fn export_expiry(credentials: &Credentials) {
    let identities = [credentials.certificates.now(), credentials.client_certificates.now()];
    if let Some(end) =
        identities.iter().flatten().map(|it| Certificate::read(it.certificate()).end()).min()
    {
        metrics::install().certificate_end.set(end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As Kubernetes does it: the name leads to a file in a directory that is exchanged as a whole.
    #[test]
    fn a_file_behind_exchanged_links_is_another_one() {
        let dir = tempfile::tempdir().expect("a folder");
        let at = |name: &str| dir.path().join(name);
        for folder in ["old", "new"] {
            fs::create_dir(at(folder)).expect("a folder");
            fs::write(at(folder).join("cert"), "same length").expect("a file");
        }
        std::os::unix::fs::symlink("old", at("data")).expect("a link");
        std::os::unix::fs::symlink("data/cert", at("cert")).expect("a link");
        let mut config = Config::default();
        config.tls.cert = at("cert");
        let mut files = CredentialFiles::of(&config);
        assert!(files.are(&files.stamps()));
        std::os::unix::fs::symlink("new", at("next")).expect("a link");
        fs::rename(at("next"), at("data")).expect("exchanged");
        let stamps = files.stamps();
        assert!(!files.are(&stamps));
        files.note(stamps);
        assert!(files.are(&files.stamps()));
        fs::remove_file(at("new/cert")).expect("it is gone");
        assert!(!files.are(&files.stamps()));
    }
}
